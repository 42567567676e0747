//! Whether a switchover or failover has succeeded. For a strict command, the leader at the end decides.

use std::time::Duration;

use tamada_model::{Cluster, FailoverRequest, MemberName, Role, Site, State};

use crate::cli::{Args, CANDIDATE, LEADER, SCHEDULED, SITE};
use crate::clock::When;
use crate::commands::reload::ttl;
use crate::context::Context;
use crate::failure::Failure;
use crate::follower::{Follower, Poll};
use crate::members::NamedCluster;

/// Ends the command if its options ask for the present leader.
pub async fn end_if_reached(ctx: &mut Context, args: &Args, named: &NamedCluster) -> Result<(), Failure> {
    let [leader, candidate] = [LEADER, CANDIDATE].map(|id| args.text(id).map(MemberName::new));
    let goal = FailoverRequest { leader, candidate, site: args.text(SITE).and_then(Site::new), ..Default::default() };
    let cluster = &named.cluster;
    // A misspelt name never leads, and the script would go on to reboot the primary.
    let is_known =
        |name: &MemberName| cluster.has_member(name) || cluster.absent_members().any(|slot| name.slot_name() == slot);
    if let Some(name) = goal.leader.as_ref().filter(|name| !is_known(name)) {
        return Err(Failure::Command(format!("Cluster {} has no member {name}", named.scope)));
    }
    // A stored request may replace the present leader before the given time.
    if matches!(args.text(SCHEDULED).map(When::parse).transpose()?, Some(When::At(_))) && cluster.failover.is_some() {
        return Ok(());
    }
    if goal == FailoverRequest::default() || !cluster.leader_name().is_some_and(|name| accepts(&goal, name, cluster)) {
        return Ok(());
    }
    let leader = confirm(ctx, named, &goal).await?;
    Err(Failure::Already(format!("Member {leader} is already the leader of cluster {}", named.scope)))
}

pub fn accepts(goal: &FailoverRequest, leader: &MemberName, cluster: &Cluster) -> bool {
    goal.leader.as_ref() != Some(leader) && goal.is_for(leader, cluster)
}

/// Waits until a leader runs and no request is about to replace it. Fails unless it is the wanted one.
pub async fn confirm(ctx: &mut Context, named: &NamedCluster, goal: &FailoverRequest) -> Result<MemberName, Failure> {
    let hint = ctx.see_why(&named.scope);
    let failure = |cause: &str| Failure::command(cause).with_hints([hint.clone()]);
    let check = async |ctx: &mut Context, NamedCluster { cluster, .. }| {
        ctx.console.report.set("leader", cluster.leader_name().map(MemberName::as_str));
        if cluster.failover.as_ref().is_some_and(|key| key.value.scheduled_at.is_none()) {
            return Ok(Poll::Waiting(failure(
                "A request for another leader is still in the DCS, and may take effect later",
            )));
        }
        let Some((name, member)) = cluster.running_leader().zip(cluster.leader_member()) else {
            return Ok(Poll::Waiting(failure("The cluster has no running leader")));
        };
        if !accepts(goal, name, &cluster) {
            return Err(failure(&format!("The leader is {name}, which is not what was requested")));
        }
        // The keys of a lost leader stay until they expire.
        Ok(match ctx.status_of(name, member).await.is_some_and(|status| status.is(State::Running)) {
            true => Poll::Done(name.clone()),
            false => Poll::Waiting(failure(&format!("The leader {name} does not confirm that PostgreSQL runs"))),
        })
    };
    // A request in the DCS takes effect only when the lock of a lost leader has expired.
    Follower::new(super::request_timeout(named) + ttl(named)).until(ctx, named, check).await
}

/// A member reports success when the successor has the lock, which precedes its promotion. `timeout` counts from the
/// last progress of its replay. Where the DCS shows no change of the leader, the member's report stands.
pub async fn await_promotion(ctx: &mut Context, before: &NamedCluster, timeout: Duration) -> Result<(), String> {
    let (mut successor, mut replayed, mut has_changed) = (None::<MemberName>, None, false);
    let check = async |ctx: &mut Context, NamedCluster { cluster, .. }| {
        has_changed |= cluster.leader_name() != before.cluster.leader_name();
        if !has_changed {
            return Ok(Poll::Done(Ok(())));
        }
        let Some(leader) = cluster.leader_name() else {
            return Ok(Poll::Incomplete(Err("the cluster has no leader".to_owned())));
        };
        let cause = |name: &str, why: &str| format!("{name} was not promoted ({why}); its agent's log has the cause");
        let first = successor.get_or_insert_with(|| leader.clone());
        if first != leader || before.cluster.leader_name() == Some(leader) {
            let name = if first == leader { "the candidate" } else { first.as_str() };
            return Ok(Poll::Done(Err(cause(name, &format!("{leader} is the leader now")))));
        }
        let status = match cluster.leader_member() {
            Some(member) => ctx.status_of(leader, member).await,
            None => None,
        };
        let leads = status.as_ref().map_or(cluster.running_leader().is_some(), |status| {
            status.is(State::Running) && matches!(status.role(), Some(Role::Primary | Role::StandbyLeader))
        });
        let now = status.and_then(|status| status.replayed_location).max(replayed);
        Ok(match leads {
            true => Poll::Done(Ok(())),
            false if std::mem::replace(&mut replayed, now) < now => Poll::Working,
            false => Poll::Incomplete(Err(cause(leader.as_str(), &format!("no progress for {} s", timeout.as_secs())))),
        })
    };
    let follower = &mut Follower::new(timeout).every(Duration::from_millis(100));
    follower.until(ctx, before, check).await.unwrap_or_else(|_| Err("the DCS could not be read".to_owned()))
}
