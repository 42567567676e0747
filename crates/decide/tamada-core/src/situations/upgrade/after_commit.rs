//! From the commit to the first primary of the new version, and back to the reserve.

use std::time::Duration;

use tamada_model::{
    Cluster, Live, MemberName, Operation, Status, SyncState, SynchronousMode, SystemId, Upgrade, UpgradePhase,
    UpgradeStep, UpgradeTask,
};

use crate::rules::upgrade::{awaited_standbys, linked_standbys};
use crate::rules::{slots, synchronous};
use crate::situations::operation::{awaited_leader, may_sustain_a_primary, unless_eligible, unstopped};
use crate::types::action::DcsWrite;
use crate::types::decision::{Housekeeping, Step, Verdict};
use crate::types::state::StateUpdate;
use crate::types::upgrade::UpgradeStatus;
use crate::types::view::View;

use super::{Key, decision, enter, enter_with_error, has_lasted, in_next_phase, report, stay, stop, wait, write};

/// How long the promotion waits for the linked standbys to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the members wait for each other to stop or to take the lock, beyond the expiry of a lease.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(60);

/// All members that have the new data are equal, and none has started it, so any of them may take a free lock. If
/// none does, the old data still has every commit.
pub fn committed(view: &View<'_>, cluster: &Cluster, key: &Key) -> Step {
    let may_lead = view.has_lock() || !view.me.tags.nofailover();
    let leader = &key.value.leader;
    let yields = returns_from_rollback(key) && *leader != view.me.name && cluster.member(leader).is_some();
    let has_turn = may_lead && (!yields || view.has_lock() || has_lasted(view, view.settings.ttl));
    if let Some(id) = key.value.new_system_id.filter(|id| has_turn && view.system_id() == Some(*id)) {
        return take_over(view, cluster, key, id, UpgradePhase::Starting);
    }
    if let Some(step) = stop(view) {
        return step;
    }
    // A standby that has stopped at the shutdown checkpoint and could not link is as good as a reserve.
    let mut key = key.clone();
    if may_lead && key.value.step_of(&view.me.name) == Some(UpgradeStep::Stopped) {
        key.value.reserve.get_or_insert_with(|| view.me.name.clone());
    }
    match is_reserve(view, &key) && cluster.is_unlocked() && is_overdue(view) {
        true => enter_with_error(view, &key, UpgradePhase::RollingBack, "no member can lead with the new data".into()),
        false => wait(&key),
    }
}

/// In `committed`: the new version may have run, so only its last primary is sure to have every commit.
fn returns_from_rollback(key: &Key) -> bool {
    key.value.error.is_some()
}

fn is_reserve(view: &View<'_>, key: &Key) -> bool {
    key.value.reserve.as_ref() == Some(&view.me.name) && view.system_id() == Some(key.value.old_system_id)
}

fn is_overdue(view: &View<'_>) -> bool {
    has_lasted(view, view.settings.ttl + HANDOVER_TIMEOUT)
}

/// Takes the lock, makes the other keys describe the local data, and enters the phase in which it is started.
fn take_over(view: &View<'_>, cluster: &Cluster, key: &Key, id: SystemId, phase: UpgradePhase) -> Step {
    if let Some(step) = stop(view).filter(|_| view.is_running()) {
        return step;
    }
    if cluster.is_unlocked() {
        return may_not_lead(view, cluster)
            .unwrap_or_else(|| decision(Verdict::Acquire, UpgradeStatus::TakingLock).into());
    }
    let Some(control) = view.present().and_then(|present| present.control.as_ref()).filter(|_| view.has_lock()) else {
        return wait(key);
    };
    let retain_slots = cluster.status.retain_slots.clone();
    let (current_site, switchback) = (view.me.site.clone(), cluster.status.switchback.clone());
    let status = Status {
        optime: control.checkpoint,
        timeline: control.timeline(),
        retain_slots,
        // A successor must know what it lacks, also if this member is lost before it runs.
        logical_slots: cluster.status.logical_slots.clone(),
        undeclared_slots: cluster.status.undeclared_slots.clone(),
        lost_slots: cluster.status.lost_slots.clone(),
        current_site,
        switchback,
        ..Status::default()
    };
    let sync_version = cluster.sync.as_ref().map(|sync| sync.version.clone());
    let sync = match synchronous::is_on(view.settings) {
        true => Some(DcsWrite::SetSync { sync: first_sync(view, cluster, key), expected_version: sync_version }),
        false => sync_version.map(DcsWrite::DeleteSync),
    };
    let mut writes = vec![
        DcsWrite::Renew { status: Some(status), failsafe: None },
        DcsWrite::SetHistory(Vec::new()),
        DcsWrite::SetInitialize { id, expected_version: cluster.initialize.as_ref().map(|key| key.version.clone()) },
    ];
    writes.extend(sync);
    let operation = Operation::Upgrade(Box::new(in_next_phase(view, key, phase)));
    writes.push(DcsWrite::SetOperation { operation, expected_version: key.version.clone() });
    decision(Verdict::ResetKeys(writes), UpgradeStatus::Entering(phase)).update(StateUpdate::PotentialLoss(None)).into()
}

fn may_not_lead(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    unless_eligible(view, cluster, |cause| stay(UpgradeStatus::MayNotLead(cause)))
}

/// Lists the standbys whose data equals this member's. The new primary derives `synchronous_standby_names` from it.
fn first_sync(view: &View<'_>, cluster: &Cluster, key: &Key) -> SyncState {
    let mut linked = linked_standbys(view, cluster, &key.value);
    let are_equal = key.value.phase.is_committed() && !returns_from_rollback(key);
    linked.retain(|(_, member)| are_equal && !member.tags.nosync());
    linked.sort_by_key(|(_, member)| (member.tags.nofailover(), -member.tags.sync_priority()));
    let count = view.settings.synchronous_node_count as usize;
    view.settings
        .synchronous_cross_site
        .select(view.me.site.as_ref(), count, &mut linked, |(name, _)| cluster.site_of(name));
    if synchronous::mode(view.settings) != SynchronousMode::Quorum {
        linked.truncate(count);
    }
    let mut standbys: Vec<MemberName> = linked.into_iter().map(|(name, _)| name.clone()).collect();
    standbys.sort();
    let quorum = standbys.len().saturating_sub(count) as u32;
    SyncState { leader: Some(view.me.name.clone()), quorum, standbys, ..SyncState::default() }
}

/// If the lock holder needs a promotion, the standbys connect first. Their slots then precede its checkpoint, and they
/// learn its timeline at once, so that a failover does not choose the same ID again.
pub fn starting(view: &View<'_>, cluster: &Cluster, key: &Key) -> Option<Step> {
    let live = view.live().filter(|_| view.has_lock() && view.system_id() == key.value.new_system_id)?;
    let awaited = awaited_standbys(view, cluster);
    if live.is_primary() {
        let serves_clients = awaited.is_empty() && !view.postgres().logins_fail;
        return serves_clients.then(|| enter(view, key, UpgradePhase::Finishing));
    }
    let has_begun = view.is_promoting() || view.state.leader.preparing_since.is_some();
    (!awaited.is_empty() && !has_begun && !has_lasted(view, CONNECT_TIMEOUT)).then(|| {
        let slots = slots::plan(view, cluster).map(Housekeeping::SyncSlots);
        decision(Verdict::Stay, UpgradeStatus::WaitingFor(awaited)).with_tasks(slots).into()
    })
}

pub fn finishing(view: &View<'_>, key: &Key) -> Option<Step> {
    let leads = view.has_lock() && view.live().is_some_and(Live::is_primary);
    let end =
        view.state.upgrade.task_end.as_ref().filter(|end| leads && matches!(end.task, UpgradeTask::Finish { .. }))?;
    Some(match &end.result {
        Ok(found) => {
            let next = in_next_phase(view, key, UpgradePhase::Completed);
            write(key, Upgrade { follow_ups: found.follow_ups.clone(), ..next }).into()
        }
        Err(error) => {
            enter_with_error(view, key, UpgradePhase::Completed, format!("{} failed: {error}", end.task.text()))
        }
    })
}

/// Why the rollback is given up, if it is.
fn rollback_failure(view: &View<'_>, cluster: &Cluster, key: &Key) -> Option<String> {
    let cause = match key.value.reserve.as_ref().filter(|reserve| cluster.member(reserve).is_some()) {
        None => "is absent",
        Some(reserve) if *reserve == view.me.name && !is_reserve(view, key) => "cannot read its old data",
        Some(_) => is_overdue(view).then_some("could not take over in time")?,
    };
    Some(format!("the rollback was given up, because the reserve {cause}"))
}

/// Nothing is changed in this phase, so the new version starts again if the reserve does not take over.
pub fn stopping_for_rollback(view: &View<'_>, cluster: &Cluster, key: &Key) -> Step {
    let upgrade = &key.value;
    let may_write = view.has_lock() || !view.is_primary() && !view.is_promoting();
    if let Some(error) = rollback_failure(view, cluster, key).filter(|_| may_write) {
        return enter_with_error(view, key, UpgradePhase::Completed, error);
    }
    if let Some(leader) = awaited_leader(view, cluster) {
        return stay(UpgradeStatus::WaitingFor(vec![leader.clone()]));
    }
    if let Some(step) = stop(view) {
        return step;
    }
    let has_stopped = |name: &MemberName| upgrade.members.get(name).is_some_and(|report| report.stopped_for_rollback);
    if !is_reserve(view, key) {
        return match has_stopped(&view.me.name) || may_sustain_a_primary(view) {
            true => wait(key),
            false => report(view, key, upgrade.clone(), |own| own.stopped_for_rollback = true),
        };
    }
    match unstopped(view, cluster, has_stopped) {
        members if !members.is_empty() => stay(UpgradeStatus::WaitingFor(members)),
        _ => may_not_lead(view, cluster).unwrap_or_else(|| enter(view, key, UpgradePhase::RollingBack)),
    }
}

/// The reserve has not started yet, so a member with the new data can still go back to it. `committed` resets the keys
/// that the reserve may have written.
pub fn rolling_back(view: &View<'_>, cluster: &Cluster, key: &Key) -> Step {
    if is_reserve(view, key) {
        return take_over(view, cluster, key, key.value.old_system_id, UpgradePhase::RolledBack);
    }
    let can_lead = view.system_id() == key.value.new_system_id && !view.me.tags.nofailover();
    stop(view).unwrap_or_else(|| match rollback_failure(view, cluster, key).filter(|_| can_lead) {
        Some(error) => enter_with_error(view, key, UpgradePhase::Committed, error),
        None => wait(key),
    })
}
