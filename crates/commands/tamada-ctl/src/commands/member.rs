//! `member remove`: takes a database host or a witness out of the cluster.
//!
//! The command keeps no state beside its claim. Each step does nothing if its result is there, so a second run completes
//! the first.

mod plan;

use std::time::Duration;

use serde_json::json;
use tamada_api::routes;
use tamada_dcs::{Change, DcsError, UpdateError, key};
use tamada_model::{DcsConfig, MemberName, Removal, State};
use tamada_os::clock::Deadline;
use tamada_raft::{MemberChange, StoreError};

use super::switchover;
use crate::cli::{Args, CLUSTER, FORCE, NAME};
use crate::context::{Context, require_done, update_failure};
use crate::failure::Failure;
use crate::follower::{Follower, LastLine, Poll};
use crate::members::NamedCluster;
use crate::outcome::{describe_call_error, warnings};
use crate::{claim, clock, selection, store};
use plan::{Node, Target};

/// For what normally takes a moment: a switchover in progress, or a standby's return to `/sync`.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);
/// For a change of the voters or of the roster.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(45);

pub async fn remove(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let scope = ctx.scope(args.text(CLUSTER))?;
    let mut named = ctx.read(&scope, ctx.group_or_own(args)).await?;
    // In `member remove db1 db2`, the node of db2 would count as a witness of the cluster db1.
    if named.cluster.config.is_none()
        && named.cluster.members.is_empty()
        && ctx.configured_scope()?.as_ref() != Some(&scope)
    {
        return Err(Failure::Command(format!("The cluster {scope} does not exist")));
    }
    let label = crate::formation::label(&scope, named.group);
    let word = args.text(NAME).unwrap_or_default();
    let (target, nodes) = check(ctx, &mut named, word).await?;
    if named.cluster.leader_name() == Some(&target.name) {
        let candidates = switchover::open_race(&named, None);
        let check = switchover::harm::Check::fresh(ctx, &named.cluster, &candidates).await;
        check.require_accepted(ctx, args, &candidates)?;
        check.warn(ctx, &candidates);
    }
    if !args.flag(FORCE) {
        plan::steps(&named, &target).iter().for_each(|step| ctx.console.print(step));
        ctx.console.print_warnings(plan::warnings(&named, &plan::nodes_afterwards(&nodes, &target), &target));
        let question = format!("Are you sure you want to remove {} from cluster {label}?", target.name);
        selection::confirm(ctx, args, &question, "Aborted removal").await?;
    }
    claim::take(ctx, &named, target.action(), &target.command(), target.leaving_node()).await?;
    // Another command may have run until now.
    named = ctx.read_again(&named).await?;
    let (target, nodes) = check(ctx, &mut named, word).await?;
    let repeat =
        [format!("to complete the removal, run: {} {}", ctx.ctl(&named).command("member remove"), target.name)];
    ctx.if_interrupted = Some(Failure::command("Interrupted").with_hints(repeat.clone()));
    perform(ctx, &mut named, &target).await.map_err(|failure| failure.with_hints(repeat))?;
    let nodes = settled_nodes(ctx, &named, &nodes).await?;
    ctx.console.print(format_args!("Success: {} is removed from cluster {label}", target.name));
    ctx.console.print_warnings(plan::warnings(&named, &nodes, &target));
    Ok(())
}

/// Everything that can refuse the removal. It changes nothing.
async fn check(ctx: &mut Context, named: &mut NamedCluster, word: &str) -> Result<(Target, Vec<Node>), Failure> {
    let nodes = nodes(ctx, named).await?;
    let target = plan::find(named, &nodes, word)?;
    claim::check(ctx, named, &target.command())?;
    if target.is_database {
        wait(ctx, named, SETTLE_TIMEOUT, plan::leader_change).await?;
    }
    plan::check(named, &nodes, &target)?;
    if target.node.is_none() && !target.is_database && !nodes.is_empty() {
        let statuses = ctx.store_with_majority().await?;
        statuses.of_majority().map_or(Ok(()), |status| plan::check_not_rejoining(named, status, &target))?;
    }
    if let Some(leader) = named.cluster.leader_name().filter(|_| target.is_database) {
        if state(ctx, named, leader).await.as_deref() != Some(State::Running.text()) {
            let cause = format!("the leader {leader} does not respond, or its PostgreSQL is not running");
            return Err(target.refusal(&cause, "wait for the failover, or repair the leader"));
        }
        if target.ignores_roster(named) && state(ctx, named, &target.name).await.is_some() {
            let hint = "stop its service and disable it, after a switchover if it is the leader";
            return Err(target.refusal("it runs Patroni or an older Tamada, which would not stop", hint));
        }
    }
    Ok((target, nodes))
}

/// The state of the member's PostgreSQL. `None` if its agent does not respond.
async fn state(ctx: &Context, named: &NamedCluster, name: &MemberName) -> Option<String> {
    Some(ctx.status_of(name, named.cluster.member(name)?).await?.state.unwrap_or_default())
}

async fn perform(ctx: &mut Context, named: &mut NamedCluster, target: &Target) -> Result<(), Failure> {
    if !target.is_database {
        // Without its node, only the record tells a second run that the witness existed.
        record(ctx, named, target).await?;
        return remove_node(ctx, named, target).await;
    }
    let (name, timeout) = (&target.name, plan::departure_timeout(named));
    switch_over(ctx, named, name).await?;
    // A member key on Kubernetes lasts as long as the pod, which stays while its node is down.
    let is_pod = matches!(ctx.setup.dcs_config()?, DcsConfig::Kubernetes(_)) && named.cluster.member(name).is_some();
    if is_pod && state(ctx, named, name).await.is_none() {
        require_done(ctx.delete_member_key(named, name).await?, "Deleting the member key")?;
    }
    // The agents would take that key for the member's return.
    let old_key =
        |now: &NamedCluster| target.ignores_roster(now).then(|| format!("the member key of {name} to expire"));
    wait(ctx, named, timeout, old_key).await?;
    // The record stops the agent and its voter, whose vote the change of the voters may need.
    claim::keep_for_agents(ctx, true);
    remove_node(ctx, named, target).await?;
    record(ctx, named, target).await?;
    claim::keep_for_agents(ctx, false);
    await_departure(ctx, named, name).await
}

/// Until the member has left `/sync`, a failover can make it the leader. Only another switchover ends that.
async fn await_departure(ctx: &mut Context, named: &mut NamedCluster, name: &MemberName) -> Result<(), Failure> {
    let timeout = plan::departure_timeout(named);
    let deadline = Deadline::after(timeout);
    let leads = |now: &NamedCluster| now.cluster.leader_name() == Some(name);
    loop {
        wait(ctx, named, timeout, |now| plan::remainder(now, name).filter(|_| !leads(now))).await?;
        if !leads(named) {
            return Ok(());
        }
        if deadline.has_passed() {
            let failure = Failure::Command(format!("{name} has become the leader during its removal"));
            return Err(failure.with_hints([ctx.see_why(&named.scope)]));
        }
        ctx.console.print_now(format_args!("{name} has become the leader, and switches over"));
        switch_over(ctx, named, name).await?;
    }
}

/// Reads the cluster until `awaited` names nothing more to wait for.
async fn wait(
    ctx: &mut Context,
    named: &mut NamedCluster,
    timeout: Duration,
    awaited: impl Fn(&NamedCluster) -> Option<String>,
) -> Result<(), Failure> {
    let mut line = LastLine::default();
    let check = async |ctx: &mut Context, now| {
        let Some(what) = awaited(&now) else { return Ok(Poll::Done(now)) };
        line.show(ctx, format!("Waiting for {what}"));
        let failure = Failure::Command(format!("Timed out after {} s waiting for {what}", timeout.as_secs()));
        Ok(Poll::Waiting(failure.with_hints([ctx.see_why(&now.scope)])))
    };
    *named = Follower::new(timeout).until(ctx, named, check).await?;
    Ok(())
}

async fn switch_over(ctx: &mut Context, named: &mut NamedCluster, name: &MemberName) -> Result<(), Failure> {
    let body = json!({"leader": name.as_str()});
    let failed = |reason| Failure::Command(format!("The switchover from {name} failed: {reason}"));
    let attempt = async |ctx: &mut Context, now: NamedCluster| {
        if now.cluster.leader_name() != Some(name) {
            return Ok(Poll::Done(()));
        }
        let request = routes::Switchover::request(&body).within(switchover::request_timeout(&now));
        let response = ctx.call(name, selection::member(&now.cluster, name)?, request).await;
        let response = response.map_err(|error| failed(describe_call_error(error)))?;
        let timeout = plan::departure_timeout(&now);
        if let Some(outcome) = switchover::outcome(ctx, &now, &response, timeout, switchover::switched_over).await {
            ctx.console.print_now(outcome.map_err(failed)?);
            return Ok(Poll::Done(()));
        }
        let causes: String = warnings(&response).map(|cause| format!("\n{cause}")).collect();
        let failure = failed(format!("{}{causes}", response.text()));
        // With 412, the request was refused before anything was stopped.
        if response.status == 412 { Ok(Poll::Waiting(failure)) } else { Err(failure) }
    };
    Follower::new(SETTLE_TIMEOUT).until(ctx, named, attempt).await?;
    let successor = |now: &NamedCluster| {
        now.cluster
            .running_leader()
            .is_none_or(|leader| leader == name)
            .then(|| "the new leader's promotion".to_owned())
    };
    wait(ctx, named, plan::departure_timeout(named), successor).await
}

/// Writes the removal to the roster, from which the agents learn of it.
async fn record(ctx: &mut Context, named: &mut NamedCluster, target: &Target) -> Result<(), Failure> {
    let (node, node_id) = target.node.as_ref().map(|node| (node.address.clone(), node.id)).unzip();
    // A node that is in the store despite a record may have been added again, so this is another removal.
    let outdated = named.cluster.removal(&target.name).filter(|_| node.is_some()).map(|old| old.at);
    let add_removal = async |_: &Context, now: NamedCluster| {
        if now.cluster.removal(&target.name).is_some_and(|removal| Some(removal.at) != outdated) {
            return Ok(Change::Keep(Poll::Done(now)));
        }
        // Another removal may have been recorded meanwhile.
        plan::check_database(&now, target)?;
        let mut roster = now.cluster.roster.as_ref().map(|key| key.value.clone()).unwrap_or_default();
        roster.remove(&target.name, Removal { at: clock::now(), node: node.clone(), node_id });
        // The next poll reads the record.
        Ok(Change::Write(roster, Poll::Incomplete(now)))
    };
    // The change recognizes its own record, so it is also repeated after a write of unknown outcome. The removal of the
    // Raft leader causes such writes.
    let attempt = async |ctx: &mut Context, now: NamedCluster| {
        use UpdateError::{Declined, ReadFailed, WriteFailed};
        ctx.update(&now, key::Roster, &add_removal).await.or_else(|error| {
            let is_final =
                matches!(error, Declined(_) | ReadFailed(DcsError::Refused(_)) | WriteFailed(DcsError::Refused(_)));
            let failure = update_failure(error, "Recording the removal");
            if is_final { Err(failure) } else { Ok(Poll::Waiting(failure)) }
        })
    };
    *named = Follower::new(CHANGE_TIMEOUT).until(ctx, named, attempt).await?;
    Ok(())
}

/// Empty unless the DCS is the embedded store.
async fn nodes(ctx: &mut Context, named: &NamedCluster) -> Result<Vec<Node>, Failure> {
    if ctx.setup.dcs_config()?.raft().is_none() {
        return Ok(Vec::new());
    }
    Ok(Node::all(&ctx.store_with_majority().await?, &ctx.setup.key_prefix(&named.scope, named.group)?))
}

/// The nodes after the election that the removal of the Raft leader causes. During it, no voter reports a majority.
async fn settled_nodes(ctx: &mut Context, named: &NamedCluster, before: &[Node]) -> Result<Vec<Node>, Failure> {
    let check = async || {
        Ok(match nodes(ctx, named).await {
            Ok(now) if plan::has_settled(before, &now) => Poll::Done(now),
            Ok(now) => Poll::Incomplete(now),
            Err(failure) => Poll::Waiting(failure),
        })
    };
    Follower::new(SETTLE_TIMEOUT).until_reported(check).await
}

/// A Raft leader that removes itself may not respond, so the membership shows whether the change was made.
async fn remove_node(ctx: &mut Context, named: &NamedCluster, target: &Target) -> Result<(), Failure> {
    let Some(Node { address, .. }) = &target.node else { return Ok(()) };
    ctx.console.print_now(format_args!("Removing {address} from the DCS"));
    let (deadline, mut last) = (Deadline::after(CHANGE_TIMEOUT), None);
    let attempt = async || {
        let statuses = match ctx.store_with_majority().await {
            Ok(statuses) => statuses,
            Err(failure) => return Ok(Poll::Waiting(failure)),
        };
        let mut nodes =
            statuses.of_majority().into_iter().flat_map(|status| status.members.iter().chain(&status.former));
        if nodes.all(|node| node.address != *address) {
            return Ok(Poll::Done(()));
        }
        if deadline.has_passed() || matches!(last, Some(StoreError::Refused(_))) {
            let reason = last.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
            return Err(Failure::Command(format!("{address} is still a node of the DCS{reason}")));
        }
        // This step cannot be undone, and a blocked terminal may have held the command until its claim lapsed.
        plan::check_database(&ctx.read_again(named).await?, target)?;
        let client = statuses.client().ok_or_else(|| store::failure(&statuses))?;
        ctx.console.report.note_change(true);
        last = client.change(MemberChange::Remove { address: address.clone() }, deadline.left()).await.err();
        // Only the next poll shows the result, so that one ends the wait at the deadline.
        Ok(Poll::Working)
    };
    Follower::new(CHANGE_TIMEOUT).until_reported(attempt).await
}
