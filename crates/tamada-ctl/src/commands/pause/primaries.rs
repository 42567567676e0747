//! Before a resume: looks for a primary without the leader lock, which the resume would demote, and for one
//! without an agent, which it would leave running.

use std::time::Duration;

use hyper::Method;
use serde_json::Value;
use tamada_diagnose::Unfenced;
use tamada_model::{Member, MemberName, Role};

use crate::commands::reload::{loop_wait, ttl};
use crate::context::{Context, Request};
use crate::failure::Failure;
use crate::follower::{self, Follower, Poll};
use crate::members::NamedCluster;

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The time to read a warning and to interrupt. A prompt would stop the scripts that resume.
const UNFENCED_DELAY: Duration = Duration::from_secs(15);

/// Warns of each such primary. A leader that was just renamed gets the lock when that of its former name expires, so it
/// is waited for.
pub async fn check(ctx: &mut Context, named: &mut NamedCluster) -> Result<(), Failure> {
    if let Some(unfenced) = Unfenced::find(&named.cluster, named.mode()) {
        ctx.console.print_error(&format!("Warning: {}", unfenced.warning()));
        ctx.console.print_error(&format!("Resuming in {} s. Interrupt to stay paused", UNFENCED_DELAY.as_secs()));
        follower::delay(UNFENCED_DELAY).await;
        *named = ctx.read_again(named).await?;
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

/// The key may be that of a former name, so the agent is asked too.
async fn runs_as_primary(ctx: &Context, name: &MemberName, member: &Member) -> bool {
    if member.role != Some(Role::Primary) {
        return false;
    }
    let request = Request { method: Method::GET, path: "/patroni", body: None, timeout: STATUS_TIMEOUT };
    let Ok(response) = ctx.call(member, request).await else { return false };
    let status: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let is_primary = matches!(status["role"].as_str(), Some("primary" | "master")) && status["state"] == "running";
    is_primary && status["patroni"]["name"] == name.as_str()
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
