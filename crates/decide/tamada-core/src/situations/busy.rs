//! A job is running. The leader keeps renewing its lock meanwhile, and a job that needs the lock is cancelled when the
//! lock is lost.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Cluster, FailoverKind, Job, Role, StopMode, Wait, WriteOutcome};

use crate::rules::race::{Candidacy, candidacy};
use crate::rules::slots::is_status_due;
use crate::rules::switchover::{SuccessorQuery, Successors, find_successors, request_for_now};
use crate::types::decision::{Decision, Housekeeping, Ineligible, Note, Reason, Step, Verdict};
use crate::types::lease::LeaseState;
use crate::types::state::DemotionMode;
use crate::types::view::{ActiveJob, JobView, View};

pub fn decide(view: &View<'_>, cluster: &Arc<Cluster>, work: ActiveJob<'_>) -> Step {
    if work.job.is_stop() {
        return stopping(view, Some(cluster), Some(work));
    }
    if !view.has_lock() && holds_failsafe_lease(view, cluster) {
        return super::dcs_unreachable::decide(view, LOCK_IS_FREE, Some(work));
    }
    if !view.has_lock() {
        return without_lock(view, cluster, work);
    }
    if let Some(step) = renew(view) {
        return match step {
            Renewal::Send(step) => step,
            Renewal::Lost => without_lock(view, cluster, work),
            Renewal::Indeterminate(reason) => super::dcs_unreachable::decide(view, &reason, Some(work)),
        };
    }
    with_lock(view, cluster, work)
}

/// The lock has expired, but this member still holds a failsafe lease. It keeps extending that lease until it can take
/// the lock again. Otherwise a restart that began during a DCS outage would be cancelled when the DCS returns, because
/// a busy member cannot acquire the lock.
pub fn holds_failsafe_lease(view: &View<'_>, cluster: &Cluster) -> bool {
    cluster.is_unlocked() && view.state.leads_by_failsafe(view.now.mono)
}

/// Each write costs a flush on every voter.
const LOCK_WRITE_INTERVAL: Duration = Duration::from_secs(30);

pub const LOCK_IS_FREE: &str = "the leader lock has expired and will be taken again";

/// The promotion has made no progress within its limit, and nothing in its way could be cleared. Giving up the lock lets
/// the next candidate try, or this member after a restart. A point-in-time recovery has no other candidate.
pub fn promotion_is_overdue(view: &View<'_>) -> bool {
    let is_overdue =
        view.postgres().waits.iter().any(|waiting| waiting.wait == Wait::Promotion && waiting.is_overdue());
    is_overdue && !view.settings.pause && view.cluster().is_some_and(|cluster| cluster.active_pitr().is_none())
}

/// Why the lock holder cannot act as the leader yet.
pub enum Renewal {
    Send(Step),
    /// The DCS says that the lock is not this member's.
    Lost,
    /// The renewal failed, or its result is unknown.
    Indeterminate(String),
}

/// Returns `None` if the lease is valid and needs no renewal now. A renewal that succeeded, one that was refused and
/// one with an unknown result are always handled separately.
pub fn renew(view: &View<'_>) -> Option<Renewal> {
    let lease_state = view.state.lease.map(|lease| lease.state(view.now.mono));
    match (&view.observed.gathered.renewal, lease_state) {
        (Some(WriteOutcome::Conflict), _) => Some(Renewal::Lost),
        (Some(WriteOutcome::Indeterminate(reason) | WriteOutcome::Failed(reason)), _) => {
            Some(Renewal::Indeterminate(reason.clone()))
        }
        (None, Some(LeaseState::Held)) if view.state.leads_by_failsafe(view.now.mono) || is_write_due(view) => {
            Some(Renewal::Send(Decision::new(Verdict::Renew, Reason::LeaseDue).into()))
        }
        (Some(WriteOutcome::Done), _) | (None, Some(LeaseState::Held)) => None,
        (None, None | Some(LeaseState::Due | LeaseState::Ending | LeaseState::Expired)) => {
            Some(Renewal::Send(Decision::new(Verdict::Renew, Reason::LeaseDue).into()))
        }
    }
}

/// Extensions write nothing. The `renewal` key still shows other members that the holder is alive, `/failsafe` must
/// follow the members, and `/status` the position, which a renewal publishes unless a job runs.
fn is_write_due(view: &View<'_>) -> bool {
    let Some((lease, cluster)) = view.state.lease.zip(view.cluster()) else { return false };
    let is_failsafe =
        view.settings.failsafe_mode.is_on() || cluster.failsafe.as_ref().is_some_and(|key| !key.is_empty());
    let unwritten = lease.requested_at.since(lease.written_at);
    let has_news = || view.observed.job == JobView::Idle && is_status_due(view, cluster, lease.written_at);
    unwritten >= LOCK_WRITE_INTERVAL || unwritten >= view.settings.loop_wait && (is_failsafe || has_news())
}

fn with_lock(view: &View<'_>, cluster: &Cluster, work: ActiveJob<'_>) -> Step {
    let elapsed = view.now.mono.since(work.since);
    if *work.job == Job::CrashRecovery && elapsed >= view.settings.primary_start_timeout {
        let wanted =
            SuccessorQuery { candidate: None, site: None, must_have: None, kind: FailoverKind::ManualFailover };
        match find_successors(view, cluster, wanted) {
            Successors::Ask(fact) => return Step::gather(fact),
            Successors::Yes(found) => {
                let verdict = Verdict::CancelAndDemote(DemotionMode::Immediate);
                return Decision::new(verdict, Reason::CrashRecoveryTooLong)
                    .note(Note::info("Demoting self because crash recovery is taking too long"))
                    .notes(found.notes)
                    .into();
            }
            Successors::No(_) => {}
        }
    }
    if let Some(step) = during_operation(view, cluster, work) {
        return step;
    }
    Decision::stay(Reason::LockRenewedDuring { action: view.state.job_name(work.job) }).into()
}

fn during_operation(view: &View<'_>, cluster: &Cluster, work: ActiveJob<'_>) -> Option<Step> {
    super::pitr::cancel_obsolete_job(view, cluster, work)
        .or_else(|| super::upgrade::during_job(view, cluster, work.job))
}

fn without_lock(view: &View<'_>, cluster: &Cluster, work: ActiveJob<'_>) -> Step {
    let action = view.state.job_name(work.job);
    if view.state.bootstrap.stage.is_some() || view.settings.pause {
        return Decision::stay(Reason::ActionInProgress { action }).into();
    }
    let demotion = Verdict::CancelAndDemote(DemotionMode::ImmediateNoLock);
    match work.job {
        Job::Promote { .. } => Decision::new(demotion, Reason::LostLeaderBeforePromote).into(),
        Job::ReadArchive { .. } => awaiting_repository(view, cluster)
            .unwrap_or_else(|| Decision::new(Verdict::Cancel, Reason::LostLeaderBeforePromote).into()),
        Job::Pitr(_) if work.job.makes_primary() => Decision::new(demotion, Reason::LostLockDuring { action }).into(),
        Job::Pitr(_) | Job::Upgrade(_) => during_operation(view, cluster, work)
            .unwrap_or_else(|| Decision::stay(Reason::ActionInProgress { action }).into()),
        Job::StartPrimary { .. } | Job::Restart { .. } if work.makes_primary(view) => {
            let note = Note::info(format!("Demoting primary during {action}"));
            Decision::new(demotion, Reason::LostLockDuring { action }).note(note).into()
        }
        Job::StartPrimary { .. }
        | Job::Restart { .. }
        | Job::Bootstrap
        | Job::PostBootstrap
        | Job::Clone { .. }
        | Job::Reinitialize { .. }
        | Job::StartStandby { .. }
        | Job::Detach
        | Job::ChangeUpstream { .. }
        | Job::CopySlots { .. }
        | Job::CrashRecovery
        | Job::Rewind { .. }
        | Job::Stop(_)
        | Job::AbandonBootstrap => {
            let decision = Decision::stay(Reason::ActionInProgress { action });
            if cluster.is_unlocked() {
                decision.note(Note::info("not healthy enough for leader race")).into()
            } else {
                decision.into()
            }
        }
    }
}

/// The repository is read without the lock for as long as nothing else keeps this member from taking it.
fn awaiting_repository(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    if !cluster.is_unlocked() || crate::rules::archive::objection(view, cluster).is_none() {
        return None;
    }
    match candidacy(view, cluster) {
        Candidacy::Ask(fact) => Some(Step::gather(fact)),
        Candidacy::Ineligible(reason @ Ineligible::RepositoryUnread { .. }, _) => {
            Some(Decision::stay(Reason::NotHealthiest { was_primary: false, reason }).into())
        }
        Candidacy::Ineligible(..) | Candidacy::Eligible(_) => None,
    }
}

/// PostgreSQL is being stopped. The lock is released as soon as pg_control says "shut down" and a standby has the
/// shutdown checkpoint, so that a slow archiver does not prolong the outage. Until then the lock is renewed.
pub fn stopping(view: &View<'_>, cluster: Option<&Arc<Cluster>>, work: Option<ActiveJob<'_>>) -> Step {
    let action = work.map(|work| view.state.job_name(work.job)).unwrap_or_default();
    let (Some(cluster), Some(demotion)) = (cluster, &view.state.demotion) else {
        return Decision::stay(Reason::ActionInProgress { action }).into();
    };
    let holds = view.has_lock() && view.state.lease.is_some() && demotion.released_at.is_none();
    if !holds {
        return escalate_stop(view, work).unwrap_or_else(|| Decision::stay(Reason::ActionInProgress { action }).into());
    }
    match renew(view) {
        Some(Renewal::Send(step)) => return step,
        Some(Renewal::Lost | Renewal::Indeterminate(_)) => {
            return escalate_stop(view, work)
                .unwrap_or_else(|| Decision::stay(Reason::ActionInProgress { action }).into());
        }
        None => {}
    }
    let position = work.and_then(|work| work.shut_down).filter(|_| demotion.mode.releases_key());
    let Some(position) = position else {
        return Decision::stay(Reason::LockRenewedDuring { action }).into();
    };
    let request = request_for_now(view, cluster).filter(|_| demotion.mode == DemotionMode::Graceful);
    let wanted = SuccessorQuery::after_shutdown(request, position.into());
    match find_successors(view, cluster, wanted) {
        Successors::Ask(fact) => Step::gather(fact),
        Successors::Yes(_) => Decision::new(Verdict::Release(Some(position)), Reason::ReleasingKey)
            .with_task(Housekeeping::SetRole(Role::Demoted))
            .into(),
        Successors::No(notes) => {
            let reason = Reason::ShutDownAwaitingStandby { action, needed: position.checkpoint };
            Decision::stay(reason).notes(notes).into()
        }
    }
}

/// How long a fast shutdown may take when it began without a lease because the DCS is unreachable.
const GRACE: Duration = Duration::from_secs(1);

/// Switches to an immediate shutdown if the lock is gone while a fast shutdown is running and PostgreSQL may still be
/// writable.
pub fn escalate_stop(view: &View<'_>, work: Option<ActiveJob<'_>>) -> Option<Step> {
    let work = work.filter(|work| is_fast_stop_in_progress(work))?;
    let demotion = view.state.demotion.as_ref()?;
    let in_time = match demotion.mode {
        DemotionMode::ImmediateNoLock => return None,
        DemotionMode::Offline => view.now.mono.since(work.since) < GRACE,
        DemotionMode::Graceful
        | DemotionMode::StandbyCluster
        | DemotionMode::Upgrade
        | DemotionMode::Immediate
        | DemotionMode::Shutdown => false,
    };
    let may_stay_writable =
        in_time || demotion.released_at.is_some() || view.state.valid_lease(view.now.mono).is_some();
    (view.role().is_primary() && !may_stay_writable).then(|| {
        let verdict = Verdict::CancelAndDemote(DemotionMode::ImmediateNoLock);
        Decision::new(verdict, Reason::LostLockDuring { action: "demotion".into() }).into()
    })
}

/// A fast shutdown that has not written its shutdown checkpoint yet.
fn is_fast_stop_in_progress(work: &ActiveJob<'_>) -> bool {
    matches!(work.job, Job::Stop(stop) if stop.mode == StopMode::Fast) && work.shut_down.is_none()
}
