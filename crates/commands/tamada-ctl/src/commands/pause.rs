//! `pause` and `resume`: turn automatic failover off and on.

mod agentless;
pub(super) mod primaries;

use std::time::Duration;

use serde_json::json;
use tamada_api::client::Response;
use tamada_api::routes;
use tamada_model::MemberName;

use crate::cli::{Args, FORCE, WAIT};
use crate::commands::flush::leader_first;
use crate::commands::reload::{loop_wait, ttl};
use crate::context::Context;
use crate::failure::Failure;
use crate::follower::{Follower, Poll};
use crate::members::NamedCluster;
use crate::outcome::{describe_call_error, print_causes};
use crate::selection::join_names;

/// The member needs one DCS write to change the configuration.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Pause,
    Resume,
}

impl Action {
    fn verb(self) -> &'static str {
        match self {
            Action::Pause => "pause",
            Action::Resume => "resume",
        }
    }

    fn pauses(self) -> bool {
        self == Action::Pause
    }
}

pub async fn run(ctx: &mut Context, args: &Args, action: Action) -> Result<(), Failure> {
    let mut named = ctx.read_one(args).await?;
    if named.mode().pause == action.pauses() {
        if ctx.is_strict() {
            wait_for_all(ctx, &named, action).await?;
        }
        let state = if action.pauses() { "already paused" } else { "not paused" };
        return Err(Failure::Already(format!("Cluster is {state}")));
    }
    if action == Action::Resume {
        primaries::check(ctx, args, &mut named, args.flag(FORCE)).await?;
    }
    let body = json!({"pause": action.pauses().then_some(true)});
    for (name, member) in leader_first(&named) {
        match ctx.call(name, member, routes::PatchConfig::request(&body).within(REQUEST_TIMEOUT)).await {
            Err(error) => {
                ctx.console.warn(format_args!("Member {name} is not accessible: {}", describe_call_error(error)))
            }
            Ok(response) => return report(ctx, args, &named, action, &response).await,
        }
    }
    Err(Failure::command("Can not find accessible cluster member"))
}

/// Reports the first response. The configuration is shared, so no other member is tried.
async fn report(
    ctx: &mut Context,
    args: &Args,
    named: &NamedCluster,
    action: Action,
    response: &Response,
) -> Result<(), Failure> {
    let verb = action.verb();
    if response.status != 200 {
        let (status, body) = (response.status, response.text());
        ctx.console.print_failure(format_args!("Failed: {verb} cluster management status code={status}, ({body})"));
        print_causes(&mut ctx.console, response);
        return if args.flag(WAIT) { Err(Failure::Reported) } else { Ok(()) };
    }
    if args.flag(WAIT) || ctx.is_strict() {
        ctx.console.print(format_args!("'{verb}' request sent, waiting until it is recognized by all nodes"));
        wait_for_all(ctx, named, action).await?;
    }
    ctx.console.print(format_args!("Success: cluster management is {verb}d"));
    Ok(())
}

/// Waits for all members to publish the new state in their member keys.
async fn wait_for_all(ctx: &mut Context, before: &NamedCluster, action: Action) -> Result<(), Failure> {
    let verb = action.verb();
    // A busy member can miss a cycle. After `ttl` it has either written its key or lost it.
    let seconds = if ctx.is_strict() { ttl(before).as_secs() } else { loop_wait(before) };
    let check = async |_: &mut Context, now| {
        let behind = behind(before, &now, action);
        Ok(if behind.is_empty() { Poll::Done(behind) } else { Poll::Incomplete(behind) })
    };
    let stored = format!("the {verb} is stored: some members may follow it already, and all do when the DCS is back");
    let mut follower = Follower::new(Duration::from_secs(seconds.saturating_add(1))).with_outage_hint(stored);
    let behind = follower.until(ctx, before, check).await?;
    if behind.is_empty() {
        return Ok(());
    }
    // This is a failure: a member whose key does not change may be dead, but it may also be hung and still act on the
    // old state.
    let behind = join_names(&behind);
    ctx.console.print(format_args!("{behind} members didn't recognized pause state after {seconds} seconds"));
    Err(Failure::Reported)
}

/// The members from before the request that have not published the new state yet.
fn behind(before: &NamedCluster, now: &NamedCluster, action: Action) -> Vec<MemberName> {
    let was_there = |name| before.cluster.members.get(name).is_some_and(|member| member.api_url.is_some());
    let members =
        now.cluster.members.iter().filter(|(name, member)| was_there(*name) && member.pause != action.pauses());
    members.map(|(name, _)| name.clone()).collect()
}
