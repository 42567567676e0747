//! Before any end of a pause: looks for a primary without the leader lock, which the resume would demote, and for
//! one without an agent, which it would leave running.

use std::time::Duration;

use tamada_diagnose::Unfenced;
use tamada_model::{HarmName, Member, MemberName, Role, State};

use super::agentless::{self, Answer};
use crate::accept;
use crate::cli::Args;
use crate::commands::reload::{loop_wait, ttl};
use crate::context::Context;
use crate::failure::Failure;
use crate::follower::{self, Follower, Poll};
use crate::members::NamedCluster;

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The time to read a warning and to interrupt. A prompt would stop the scripts that resume.
const UNFENCED_DELAY: Duration = Duration::from_secs(15);

/// Refuses beside a server that has no agent and answers as a primary, unless the operator accepts that, and warns of the
/// other cases. A leader that was just renamed gets the lock when that of its former name expires, so it is waited for.
pub async fn check(ctx: &mut Context, args: &Args, named: &mut NamedCluster, is_forced: bool) -> Result<(), Failure> {
    let is_accepted = accept::accepted(args).contains(&HarmName::TwoPrimaries) || is_forced && ctx.is_patronictl();
    for (name, answer) in agentless::ask(ctx, &named.cluster).await {
        let cause = format!("PostgreSQL on {name} answers as a primary, and no agent responds there to fence it");
        match answer {
            Answer::Primary if is_accepted => ctx.console.print_error(&format!("Warning: {cause}")),
            Answer::Primary => return Err(two_primaries(ctx, named, &cause)),
            Answer::Refused(why) => ctx.console.print_error(&format!(
                "Warning: PostgreSQL on {name} runs without an agent, and cannot be asked whether it is a primary: {why}"
            )),
            Answer::Standby | Answer::Silent => {}
        }
    }
    if let Some(unfenced) = Unfenced::find(&named.cluster, named.mode()) {
        ctx.console.print_error(&format!("Warning: {}", unfenced.warning()));
        if !is_accepted && !is_forced {
            ctx.console.print_error(&format!("Resuming in {} s. Interrupt to stay paused", UNFENCED_DELAY.as_secs()));
            follower::delay(UNFENCED_DELAY).await;
            *named = ctx.read_again(named).await?;
        }
    }
    let cluster = &named.cluster;
    // A primary takes a free lock, unless it is ineligible.
    let Some(holder) = cluster.leader_name() else { return Ok(()) };
    for (name, member) in cluster.members.iter().filter(|(name, _)| *name != holder) {
        if !runs_as_primary(ctx, name, member).await {
            continue;
        }
        let may_be_renamed = cluster.member(holder).is_none_or(|key| key.conn_url == member.conn_url);
        if !(may_be_renamed && wait_for_lock(ctx, named, name, holder).await?) {
            ctx.console
                .print_error(&format!("Warning: {name} is a primary without the leader lock; the resume demotes it"));
        }
    }
    Ok(())
}

fn two_primaries(ctx: &Context, named: &NamedCluster, cause: &str) -> Failure {
    Failure::Command(format!("The cluster stays paused, because there could be two primaries: {cause}")).with_hints([
        "start the agent there, stop PostgreSQL with pg_ctl and remove any virtual IP, or power off the host"
            .to_owned(),
        accept::hint(ctx, [HarmName::TwoPrimaries])
            .unwrap_or_else(|| format!("to accept that risk, run: {} --force", ctx.ctl(named).command("resume"))),
    ])
}

/// The key may be that of a former name, so the agent is asked too.
async fn runs_as_primary(ctx: &Context, name: &MemberName, member: &Member) -> bool {
    let Some(client) = ctx.client().filter(|_| member.role == Some(Role::Primary)) else { return false };
    let status = client.status_of(name, member, STATUS_TIMEOUT).await.unwrap_or_default();
    status.role() == Some(Role::Primary) && status.is(State::Running) && status.name.as_deref() == Some(name.as_str())
}

/// Whether `name` has got the lock in time.
async fn wait_for_lock(
    ctx: &mut Context,
    named: &NamedCluster,
    name: &MemberName,
    holder: &MemberName,
) -> Result<bool, Failure> {
    let seconds = ttl(named).as_secs().saturating_add(loop_wait(named));
    ctx.console.print_error(&format!(
        "Warning: {name} is a primary, but the leader lock names {holder}, as after a rename. A resume would demote \
         {name}, so it waits up to {seconds} s for {name} to take the lock. Interrupt to stay paused"
    ));
    let check = async |_: &mut Context, now: NamedCluster| {
        Ok(if now.cluster.leader_name() == Some(name) { Poll::Done(true) } else { Poll::Incomplete(false) })
    };
    Follower::new(Duration::from_secs(seconds)).until(ctx, named, check).await
}
