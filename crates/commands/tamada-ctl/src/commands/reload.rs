//! `reload`: members read their configuration again.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use tamada_api::client::RouteError;
use tamada_api::routes;
use tamada_model::document::scalar_text;
use tamada_model::{Member, MemberName, Settings};
use tamada_os::clock::Stopwatch;
use tamada_wire::rest::MemberStatus;

use crate::cli::Args;
use crate::commands::apply::members::has_applied;
use crate::context::Context;
use crate::failure::Failure;
use crate::follower::{self, Follower, LastLine, Poll};
use crate::members::NamedCluster;
use crate::outcome::Outcomes;
use crate::selection::{self, Clusters, Selection, choose_by_role, join_names};

/// On top of `ttl`, in which a member either runs an HA cycle or loses its key.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
/// A wait for a member that ends sooner is not mentioned.
const QUIET_TIME: Duration = Duration::from_secs(2);
const RESULT_TIMEOUT: Duration = Duration::from_secs(30);

/// The time that Patroni gets to reload a configuration that it has read, and to find what is pending.
const RELOAD_TIME: Duration = Duration::from_secs(1);

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let Selection { clusters, members } = choose_by_role(ctx, args).await?;
    let question = format!("Are you sure you want to reload members {}?", join_names(&members));
    selection::confirm(ctx, args, &question, "Aborted reload").await?;
    let mut outcomes = Outcomes::of("reload");
    let mut accepted = Vec::new();
    for name in &members {
        let result = ctx.call(name, clusters.member(name), routes::Reload::request()).await;
        let Some(response) = outcomes.record(&mut ctx.console, name, result) else { continue };
        accepted.extend((response.status == 202).then(|| name.clone()));
        match response.status {
            200 => ctx.console.print(format_args!("No changes to apply on member {name}")),
            202 => ctx.console.print(format_args!(
                "Reload request received for member {name} and will be processed within {} seconds",
                loop_wait(clusters.of(name))
            )),
            _ => outcomes.print_failure(&mut ctx.console, name, &response),
        }
    }
    outcomes.finish()?;
    if ctx.is_strict() {
        await_next_cycle(ctx, &clusters, &accepted).await?;
        if !await_confirmations(ctx, &clusters, &accepted).await?.is_empty() {
            follower::delay(RELOAD_TIME).await;
        }
        for name in accepted {
            let (member, status) = await_status(ctx, clusters.of(&name), &name, |_| true).await?;
            for cause in
                rejection(ctx, &name, &member).await.into_iter().chain(status.pending_configuration.into_values())
            {
                ctx.fail_if_strict(format!("The reload of {name} has failed: {cause}"));
            }
        }
    }
    Ok(())
}

/// Why the agent may still run with its previous file. Patroni does not report that.
async fn rejection(ctx: &Context, name: &MemberName, member: &Member) -> Option<String> {
    member.agent.as_ref()?;
    match ctx.ask(name, member, routes::FullDiagnostics::request().untyped().within(RESULT_TIMEOUT)).await {
        Ok(facts) => facts["restricted"]["rejected_reload"].as_str().map(str::to_owned),
        Err(RouteError::Unsupported | RouteError::Malformed(..)) => None,
        Err(RouteError::Denied(response) | RouteError::Failed(response)) => {
            Some(format!("it does not report the result (status {})", response.status))
        }
        Err(RouteError::NoResponse(error)) => Some(format!("it does not report the result ({error})")),
    }
}

/// Each member's status once it has applied the stored configuration. Right after `edit-config`, a status
/// still shows what was pending before.
pub async fn settled(
    ctx: &mut Context,
    clusters: &Clusters,
    names: &[MemberName],
) -> Result<BTreeMap<MemberName, MemberStatus>, Failure> {
    let unconfirmed = await_confirmations(ctx, clusters, names).await?;
    if !unconfirmed.is_empty() {
        await_next_cycle(ctx, clusters, &unconfirmed).await?;
        follower::delay(RELOAD_TIME).await;
    }
    let mut statuses = BTreeMap::new();
    for name in names {
        statuses.insert(name.clone(), await_status(ctx, clusters.of(name), name, |_| true).await?.1);
    }
    Ok(statuses)
}

/// Waits until each member confirms the stored configuration, and returns those that cannot, such as Patroni.
async fn await_confirmations(
    ctx: &mut Context,
    clusters: &Clusters,
    names: &[MemberName],
) -> Result<Vec<MemberName>, Failure> {
    let (mut unconfirmed, mut follower, began) = (Vec::new(), None, Stopwatch::start());
    let mut last_line = LastLine::default();
    for name in names {
        let check = async |ctx: &mut Context, now: NamedCluster| {
            Ok(match has_applied(ctx, &now, name).await {
                Some(false) => {
                    if began.time() > QUIET_TIME {
                        last_line.show(ctx, format!("Waiting until {name} has applied the configuration"));
                    }
                    Poll::Incomplete(Some(false))
                }
                answer => Poll::Done(answer),
            })
        };
        let named = clusters.of(name);
        let follower = follower.get_or_insert_with(|| Follower::new(ttl(named) + CONFIRM_TIMEOUT));
        match follower.until(ctx, named, check).await? {
            Some(true) => {}
            // The command goes on, because a restart may be the cure.
            Some(false) => {
                ctx.fail_if_strict(format!("{name} has not applied the configuration; see {} doctor", ctx.prog))
            }
            None => unconfirmed.push(name.clone()),
        }
    }
    Ok(unconfirmed)
}

/// A member takes up a reload or a new configuration in its next HA cycle.
async fn await_next_cycle(ctx: &mut Context, clusters: &Clusters, names: &[MemberName]) -> Result<(), Failure> {
    let mut last_seen = BTreeMap::new();
    for name in names {
        last_seen.insert(name, await_status(ctx, clusters.of(name), name, |_| true).await?.1.dcs_last_seen);
    }
    for (name, before) in last_seen {
        await_status(ctx, clusters.of(name), name, |now| now.dcs_last_seen != before).await?;
    }
    Ok(())
}

/// Reads the member's key for each request, because a reload can move its REST API.
async fn await_status(
    ctx: &mut Context,
    named: &NamedCluster,
    name: &MemberName,
    is_awaited: impl Fn(&MemberStatus) -> bool,
) -> Result<(Member, MemberStatus), Failure> {
    let check = async |ctx: &mut Context, now: NamedCluster| {
        let member = selection::member(&now.cluster, name)?;
        Ok(match ctx.status_of(name, member).await.filter(&is_awaited) {
            Some(status) => Poll::Done((member.clone(), status)),
            None => {
                Poll::Waiting(Failure::Command(format!("{name} has not confirmed that it has read its configuration")))
            }
        })
    };
    Follower::new(ttl(named) + CONFIRM_TIMEOUT).until(ctx, named, check).await
}

/// `ttl` of the dynamic configuration.
pub fn ttl(named: &NamedCluster) -> Duration {
    let seconds = named.config_in_force().get("ttl").and_then(|ttl| scalar_text(ttl).parse::<u32>().ok());
    seconds.map_or(Settings::default().ttl, |seconds| Duration::from_secs(seconds.into()))
}

/// `loop_wait` of the dynamic configuration, in seconds.
pub fn loop_wait(named: &NamedCluster) -> u64 {
    let default = Settings::default().loop_wait.as_secs();
    named.config_in_force().get("loop_wait").and_then(Value::as_u64).unwrap_or(default)
}
