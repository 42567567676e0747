//! A disk or the server makes no progress. The leader fences PostgreSQL and releases the lock, if another member can
//! take over. Neither step waits for a job, because any job may be waiting for the same disk.
//!
//! Failing logins and a crash loop may follow the lock to the next leader, so [`stall::remedy`] tries each cure once.

use std::time::Duration;

use tamada_model::{Cluster, FailoverKind, MemberName, Overdue, Role};

use crate::rules::stall::Remedy;
use crate::rules::switchover::{Handling, Successors, on_leader, request_for_now, successors_of_stalled};
use crate::rules::synchronous::Write;
use crate::rules::{hung_wal, stall};
use crate::types::decision::{Decision, Housekeeping, Note, Reason, Step, Verdict};
use crate::types::state::{DemotionMode, StateUpdate};
use crate::types::view::{ActiveJob, View};

use super::busy::{Renewal, renew};
use super::classify::{active_job, regular_situation};
use super::leading::with_housekeeping;

/// A manual failover accepts the loss of the last commits, so it waits only this long for a clean shutdown to progress.
const MANUAL_FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// `check` has waited longest. It may be overdue without the member being stalled yet.
pub fn decide(view: &View<'_>, cluster: &Cluster, check: &Overdue) -> Step {
    let check = stall::of(view.postgres(), view.settings).filter(|_| check.awaited.may_replicate()).unwrap_or(check);
    let busy = active_job(view);
    let is_fencing = view.state.demotion.as_ref().is_some_and(|demotion| demotion.mode == DemotionMode::Immediate);
    if !view.has_lock() || view.state.has_released() {
        // A leader race needs the position of a standby that still answers.
        let restart = restart(view, check, busy).filter(|_| !view.is_primary() && !cluster.is_unlocked());
        return restart.unwrap_or_else(|| meanwhile(view, busy));
    }
    if is_fencing {
        let step = complete_sync_key(view, cluster, busy).or_else(|| release(view, busy));
        return step.unwrap_or_else(|| meanwhile(view, busy));
    }
    match renew(view) {
        Some(Renewal::Send(step)) => return step,
        Some(Renewal::Lost | Renewal::Indeterminate(_)) => return meanwhile(view, busy),
        None => {}
    }
    if let Some(step) = requested(view, cluster, check, busy).or_else(|| restart(view, check, busy)) {
        return step;
    }
    // A server that is down is not started on a stalled disk, so waiting longer would serve no client.
    let is_down = is_at_rest(view, busy) && !view.settings.pause && check.waited >= stall::threshold(view.settings);
    let is_due =
        is_down && !check.awaited.may_replicate() || stall::time_left(check, view.settings) == Some(Duration::ZERO);
    if !is_due || stall::remedy(check, view) != Remedy::HandOver {
        return meanwhile(view, busy);
    }
    let completed = hung_wal::completed_key(view, cluster).map(|key| Cluster { sync: Some(key), ..cluster.clone() });
    match successors_of_stalled(view, completed.as_ref().unwrap_or(cluster), check) {
        Successors::Ask(fact) => Step::gather(fact),
        Successors::Yes(found) => fence(busy, None, found.notes),
        Successors::No(notes) => with_housekeeping(meanwhile(view, busy), Vec::new(), notes),
    }
}

/// The server is killed, because a backend that waits for an LWLock ignores a fast shutdown.
fn restart(view: &View<'_>, check: &Overdue, busy: Option<ActiveJob<'_>>) -> Option<Step> {
    let is_due = stall::remedy(check, view) == Remedy::Restart && stall::time_left(check, view.settings)?.is_zero();
    let is_idle = busy.is_none() && view.state.demotion.is_none() && !view.state.exit.shutting_down;
    (is_due && is_idle && view.is_running()).then(|| {
        let update = StateUpdate::RestartingStalled(view.postgres().process.clone());
        Decision::new(Verdict::Fence, Reason::RestartingStalled).update(update).into()
    })
}

/// A stalled server cannot shut down cleanly, so a request fences it, also in pause.
fn requested(view: &View<'_>, cluster: &Cluster, check: &Overdue, busy: Option<ActiveJob<'_>>) -> Option<Step> {
    let is_manual = request_for_now(view, cluster)?.value.kind() == FailoverKind::ManualFailover;
    let is_stalled = stall::of(view.postgres(), view.settings).is_some();
    if !(is_stalled || is_manual && check.waited >= MANUAL_FAILOVER_TIMEOUT) {
        return None;
    }
    match on_leader(view, cluster) {
        Handling::Ask(fact) => Some(Step::gather(fact)),
        Handling::Demote { kind, notes, .. } => Some(fence(busy, Some(kind), notes)),
        Handling::Nothing | Handling::Wait(_) | Handling::Drop(..) => None,
    }
}

fn fence(busy: Option<ActiveJob<'_>>, requested: Option<FailoverKind>, notes: Vec<Note>) -> Step {
    let verdict = match busy {
        Some(_) => Verdict::CancelAndDemote(DemotionMode::Immediate),
        None => Verdict::FenceAndDemote,
    };
    Decision::new(verdict, Reason::FencingStalledLeader { requested }).notes(notes).into()
}

/// Between the fencing and the release, makes the standbys electable that have every commit.
fn complete_sync_key(view: &View<'_>, cluster: &Cluster, busy: Option<ActiveJob<'_>>) -> Option<Step> {
    if view.is_running() || busy.is_some_and(|job| job.makes_primary(view)) {
        return None;
    }
    let key = hung_wal::completed_key(view, cluster)?;
    let names: Vec<&str> = key.value.standbys.iter().map(MemberName::as_str).collect();
    let note =
        Note::info(format!("Adding [{}] to /sync: they have all WAL that the hung disk flushed", names.join(", ")));
    let write = Write::Key { sync: key.value, expected_version: Some(key.version) };
    Some(Decision::stay(Reason::Stalled).notes(vec![note]).write_sync(write).into())
}

/// Releases the lock once PostgreSQL is gone. A killed process counts as gone even while it waits for the disk, because
/// it cannot acknowledge a commit any more.
///
/// A job that would start a primary when the disk returns must end first. The lock is not renewed meanwhile, so it
/// expires, and the guard stays armed.
fn release(view: &View<'_>, busy: Option<ActiveJob<'_>>) -> Option<Step> {
    if view.is_running() || view.state.lease.is_none() {
        return None;
    }
    if busy?.makes_primary(view) {
        return Some(Decision::stay(Reason::Stalled).into());
    }
    let decision = Decision::new(Verdict::Release(None), Reason::ReleasingKey);
    Some(decision.with_task(Housekeeping::SetRole(Role::Demoted)).into())
}

/// The regular decision, except that a stopped PostgreSQL is not started, rewound or removed until the stall has ended.
fn meanwhile(view: &View<'_>, busy: Option<ActiveJob<'_>>) -> Step {
    let has_duties = view.state.exit.shutting_down || view.settings.pause && view.has_lock();
    if is_at_rest(view, busy)
        && !has_duties
        && stall::of(view.postgres(), view.settings).is_some_and(stall::delays_start)
    {
        return Decision::stay(Reason::Stalled).into();
    }
    super::dispatch(view, regular_situation(view))
}

fn is_at_rest(view: &View<'_>, busy: Option<ActiveJob<'_>>) -> bool {
    !view.is_running() && busy.is_none() && view.state.demotion.is_none()
}
