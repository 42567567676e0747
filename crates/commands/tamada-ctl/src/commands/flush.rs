//! `flush`: cancels scheduled restarts or a scheduled switchover.

use tamada_api::routes;
use tamada_model::{FailoverRequest, Member, MemberName};

use crate::cli::{Args, CLUSTER, FLUSH_TARGET};
use crate::clock;
use crate::context::{Context, require_done};
use crate::failure::Failure;
use crate::members::NamedCluster;
use crate::outcome::{Outcomes, describe_call_error, print_causes};
use crate::selection::{self, Selection, choose_by_role, join_names};

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    // The parser accepts only `restart` and `switchover`.
    match args.text(FLUSH_TARGET) {
        Some("restart") => flush_restarts(ctx, args).await,
        Some(_) | None => flush_switchover(ctx, args).await,
    }
}

async fn flush_restarts(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let Selection { clusters, members } = choose_by_role(ctx, args).await?;
    let question = format!("Are you sure you want to flush members {}?", join_names(&members));
    selection::confirm(ctx, args, &question, "Aborted flush").await?;
    let mut outcomes = Outcomes::of("flush scheduled restart");
    for name in &members {
        let member = clusters.member(name);
        // The member key shows a new schedule only after an HA cycle.
        if member.scheduled_restart.is_none() && !ctx.is_strict() {
            ctx.console.print(format_args!("No scheduled restart for member {name}"));
            continue;
        }
        let result = ctx.call(name, member, routes::CancelRestart::request()).await;
        if result.is_err() && member.scheduled_restart.is_none() && !ctx.needs_every_check() {
            ctx.console.print_warnings([format!("{name} does not respond; its key shows no scheduled restart")]);
            continue;
        }
        let Some(response) = outcomes.record(&mut ctx.console, name, result) else { continue };
        match response.status {
            200 => ctx.console.print(format_args!("Success: flush scheduled restart for member {name}")),
            404 if ctx.is_strict() => ctx.console.print(format_args!("No scheduled restart for member {name}")),
            _ => outcomes.print_failure(&mut ctx.console, name, &response),
        }
    }
    outcomes.finish()
}

async fn flush_switchover(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let group = ctx.group(args)?;
    let scope = ctx.scope(args.text(CLUSTER))?;
    let named = ctx.read(&scope, group).await?;
    if named.cluster.failover.as_ref().is_none_or(|request| request.value.scheduled_at.is_none()) {
        ctx.console.print("No pending scheduled switchover");
        return Ok(());
    }
    for (name, member) in leader_first(&named) {
        match ctx.call(name, member, routes::CancelSwitchover::request()).await {
            Err(error) => {
                ctx.console.warn(format_args!("Member {name} is not accessible: {}", describe_call_error(error)))
            }
            Ok(response) => match (response.status, response.text()) {
                (status @ (200 | 404), body) => {
                    let outcome = if status == 200 { "Success" } else { "Failed" };
                    ctx.console.print(format_args!("{outcome}: {body}"));
                    if status == 404 {
                        ctx.fail_if_strict(format!("The switchover was not cancelled, and may have begun: {body}"));
                    }
                    return Ok(());
                }
                (status, body) => {
                    ctx.console.print(format_args!("Failed: member={name}, status_code={status}, ({body})"));
                    print_causes(&mut ctx.console, &response);
                }
            },
        }
    }
    clear_in_dcs(ctx, &named).await
}

/// The members that have an `api_url`, the leader first.
pub fn leader_first(named: &NamedCluster) -> impl Iterator<Item = (&MemberName, &Member)> {
    let leader = named.cluster.leader_name();
    let (first, others): (Vec<_>, Vec<_>) = named.cluster.members.iter().partition(|(name, _)| Some(*name) == leader);
    let ordered = first.into_iter().chain(others).map(|(name, member)| (name, member.as_ref()));
    ordered.filter(|(_, member)| member.api_url.is_some())
}

async fn clear_in_dcs(ctx: &mut Context, named: &NamedCluster) -> Result<(), Failure> {
    ctx.console.warn("Failing over to DCS");
    let time = clock::precise_timestamp();
    ctx.console.print(format_args!("{time} Could not find any accessible member of cluster {}", named.scope));
    let expected_version = named.cluster.failover.as_ref().map(|request| request.version.clone());
    let cleared = FailoverRequest::default();
    let written = ctx.write(named, |dcs, timeout| {
        Box::pin(async move { dcs.set_failover(&cleared, expected_version.as_ref(), timeout).await })
    });
    require_done(written.await?, "Cancelling the scheduled switchover")
}
