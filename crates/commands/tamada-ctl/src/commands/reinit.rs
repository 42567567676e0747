//! `reinit`: replicas delete their data directory and take a new base backup.

mod progress_bar;
mod wait;

use serde_json::json;
use tamada_api::routes;
use tamada_diagnose::host_hint::reinit_may_discard;
use tamada_model::{Member, MemberName};

use crate::cli::{Args, FORCE, FROM_LEADER, MEMBERS, WAIT};
use crate::context::Context;
use crate::failure::Failure;
use crate::outcome::Outcomes;
use crate::roles::RoleFilter;
use crate::selection::{self, Selection, choose, join_names};

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let Selection { clusters, members } = choose(ctx, args, RoleFilter::Replica, "replica").await?;
    let chosen = match args.texts(MEMBERS) {
        [] if args.flag(FORCE) => Vec::new(),
        [] => vec![ask_member(ctx, members).await?],
        _ => members,
    };
    let waits = args.flag(WAIT) || ctx.is_strict();
    if chosen.is_empty() {
        ctx.fail_if_strict("Nothing was changed, because no member was named");
    } else {
        if !args.flag(FORCE) && !ctx.is_patronictl() {
            let diverged = chosen.iter().filter(|name| reinit_may_discard(&clusters.of(name).cluster, name));
            ctx.console.print_warnings(diverged.map(|name| {
                format!(
                    "this discards any commits that only {name} has. It does not stream, so the leader may lack some"
                )
            }));
        }
        let question = format!("Are you sure you want to reinitialize members {}?", join_names(&chosen));
        selection::confirm(ctx, args, &question, "Aborted reinitialize").await?;
    }
    let mut outcomes = Outcomes::of("reinitialize");
    let mut started = Vec::new();
    for name in &chosen {
        let member = clusters.member(name);
        let watched = if waits { Some(wait::Watched::new(ctx, name, member).await) } else { None };
        if reinitialize(ctx, args, member, name, &mut outcomes).await? {
            started.extend(watched);
        }
    }
    let completed = wait::until_finished(ctx, &clusters, started).await?;
    outcomes.finish()?;
    if waits && completed < chosen.len() {
        return Err(Failure::Reported);
    }
    Ok(())
}

async fn ask_member(ctx: &mut Context, replicas: Vec<MemberName>) -> Result<MemberName, Failure> {
    let question = format!("Which member do you want to reinitialize [{}]?", join_names(&replicas));
    let result = ctx.console.prompt_or(&question, "").await?;
    match replicas.into_iter().find(|name| name.as_str() == result) {
        Some(name) => Ok(name),
        None => Err(Failure::Command(format!("{result} is not a member of cluster"))),
    }
}

/// If the member is busy with another job, offers to cancel that job.
/// Returns whether the member has begun.
async fn reinitialize(
    ctx: &mut Context,
    args: &Args,
    member: &Member,
    name: &MemberName,
    outcomes: &mut Outcomes,
) -> Result<bool, Failure> {
    let mut force = args.flag(FORCE);
    loop {
        let body = json!({"force": force, "from_leader": args.flag(FROM_LEADER)});
        let result = ctx.call(name, member, routes::Reinitialize::request(&body)).await;
        let Some(response) = outcomes.record(&mut ctx.console, name, result) else { return Ok(false) };
        if response.status == 200 {
            ctx.console.print(format_args!("Success: reinitialize for member {name}"));
            return Ok(true);
        }
        outcomes.print_failure(&mut ctx.console, name, &response);
        let is_busy = !args.flag(FORCE) && response.text().ends_with(tamada_model::Reply::IN_PROGRESS);
        if !is_busy || !ctx.console.confirm("Do you want to cancel it and reinitialize anyway?").await? {
            return Ok(false);
        }
        ctx.console.report.retry();
        force = true;
    }
}
