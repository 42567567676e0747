//! PostgreSQL is not running. The lock holder restarts it as the primary; any other member checks for divergence and
//! starts it as a standby, unless it [resumes](super::resume) as the leader.

use std::sync::Arc;

use tamada_model::{
    Cluster, ControlState, DataDirInfo, Divergence, FailoverKind, Job, PgMajor, ReadError, RemoteMember, Role, Upstream,
};

use crate::rules::divergence::follow_check::{FollowPermission, Target, detached_findings, may_follow, target};
use crate::rules::divergence::rewind::{
    DivergenceCheck, Remedy, RewindOutcome, check_divergence, control_note, is_beyond_rewind, remedy_for_divergence,
    removal_after_failure, retry_after_failure, rewind_allowed, rewind_outcome, with_findings,
};
use crate::rules::fencing::pending_device;
use crate::rules::switchover::{SuccessorQuery, Successors, find_successors};
use crate::rules::{reclone, synchronous, upgrade, upstream};
use crate::types::decision::{
    Decision, Fact, Housekeeping, InStandbyCluster, Note, Reason, RewindResumes, Step, Verdict,
};
use crate::types::state::{DemotionMode, RestartAs, Rewind, StateUpdate};
use crate::types::status_message::status_message;
use crate::types::upgrade::UpgradeStatus;
use crate::types::view::{CompareWith, View};

use super::busy::{Renewal, renew};

pub fn decide(view: &View<'_>, cluster: &Arc<Cluster>, present: &DataDirInfo) -> Step {
    if view.settings.pause {
        return paused(view, cluster, present);
    }
    if view.state.start.outcome_pending {
        if view.has_lock() || !view.state.divergence.rewind.is_pending() {
            return start_failed(view);
        }
        // A rewind is about to change the data, so the failure of the last start does not count.
        return ignoring_last_start(as_standby(view, cluster, present));
    }
    if let Some(step) = super::leaderless::claim_initialize(view, cluster) {
        return step;
    }
    if view.has_lock() {
        return renew_then_start(view, cluster, present);
    }
    super::resume::race(view, cluster).unwrap_or_else(|| as_standby(view, cluster, present))
}

/// The lock names this member. Renews it before starting anything.
fn renew_then_start(view: &View<'_>, cluster: &Cluster, present: &DataDirInfo) -> Step {
    match renew(view) {
        Some(Renewal::Send(step)) => step,
        Some(Renewal::Indeterminate(reason)) => Decision::stay(Reason::DcsUnreachable { reason }).into(),
        // The lock is lost: start as a standby.
        Some(Renewal::Lost) => as_standby(view, cluster, present),
        None => with_lock(view, cluster, present),
    }
}

fn ignoring_last_start(step: Step) -> Step {
    match step {
        Step::Gather(facts) => Step::Gather(facts),
        Step::Decided(mut decision) => {
            decision.updates.insert(0, StateUpdate::StartOutcomeHandled);
            decision.into()
        }
    }
}

/// In pause a stopped PostgreSQL stays down, with two exceptions. After a switchover the agent restarts what it
/// stopped: as a standby, or as the primary if the switchover was abandoned. A standby leader also restarts after a
/// rewind, because no other member may take the lock in pause and the cluster would receive no WAL.
fn paused(view: &View<'_>, cluster: &Cluster, present: &DataDirInfo) -> Step {
    let restart_as = view.state.start.restart_as;
    let rewind = view.state.divergence.rewind;
    let to_be_rewound = rewind == Rewind::Done || (rewind.is_pending() && rewind_allowed(view));
    let resumes_following =
        view.settings.standby_cluster.is_some() && (to_be_rewound || restart_as == RestartAs::Standby);
    if view.has_lock() && (restart_as == RestartAs::Leader || resumes_following) {
        return if view.state.start.outcome_pending {
            start_failed(view)
        } else {
            renew_then_start(view, cluster, present)
        };
    }
    if view.has_lock() {
        return Decision::new(Verdict::Release(None), Reason::NotRunningWhilePaused { had_lock: true }).into();
    }
    if to_be_rewound || restart_as == RestartAs::Standby { as_standby(view, cluster, present) } else { not_running() }
}

fn not_running() -> Step {
    Decision::stay(Reason::NotRunningWhilePaused { had_lock: false }).into()
}

/// PostgreSQL was started and is not running. The lock holder remembers the failure until it has released the lock.
fn start_failed(view: &View<'_>) -> Step {
    let had_lock = view.has_lock() && view.state.lease.is_some();
    let reason = Reason::StartFailed { had_lock };
    if !had_lock {
        return Decision::stay(reason).update(StateUpdate::StartOutcomeHandled).into();
    }
    let decision = Decision::new(Verdict::Release(None), reason);
    match view.role() {
        Role::Primary | Role::StandbyLeader => decision
            .with_task(Housekeeping::SetRole(Role::Demoted))
            .with_task(Housekeeping::FireRoleChange(Role::Demoted))
            .into(),
        Role::Replica | Role::Promoted | Role::Demoted | Role::Uninitialized => decision.into(),
    }
}

/// This member holds the lock, and has just renewed it.
fn with_lock(view: &View<'_>, cluster: &Cluster, present: &DataDirInfo) -> Step {
    if view.state.leader.release_indeterminate {
        return Decision::new(Verdict::Release(None), Reason::ReleasingKey).into();
    }
    let is_primary_cluster = view.settings.standby_cluster.is_none();
    if let Some(step) = super::leading::without_fencing(view).filter(|_| is_primary_cluster) {
        return step;
    }
    let timeout = view.settings.primary_start_timeout;
    if is_primary_cluster && upgrade::resumes_as_primary(view, cluster, present) {
        let job = Job::StartPrimary { timeout, sync_names: synchronous::names_for_start(view, cluster) };
        return start_primary(view, present, job, Reason::Upgrade(UpgradeStatus::StartingPrimary));
    }
    let restarts = !timeout.is_zero() && may_restart_as_primary(view, present);
    if !restarts
        && !view.state.postgres.crashed
        && let Some(step) = super::resume::with_lock(view, cluster, present)
    {
        return step;
    }
    // A stop by the agent is not a crash: an abandoned switchover, or a standby leader that was stopped for a demotion
    // of the cluster or for a rewind.
    let was_stopped = view.state.start.restart_as == RestartAs::Standby || view.state.divergence.rewind == Rewind::Done;
    let has_crashed = view.state.start.restart_as != RestartAs::Leader && (is_primary_cluster || !was_stopped);
    if timeout.is_zero() && has_crashed {
        match any_successor(view, cluster) {
            Successors::Ask(fact) => return Step::gather(fact),
            Successors::Yes(found) => {
                return Decision::new(Verdict::Demote(DemotionMode::Immediate), Reason::FailingOverAfterCrash)
                    .note(Note::info("Primary crashed. Failing over."))
                    .notes(found.notes)
                    .into();
            }
            Successors::No(_) => {}
        }
    }
    if !is_primary_cluster {
        return release_unless_starting(view, cluster, as_standby(view, cluster, present));
    }
    if restarts {
        let job = Job::StartPrimary { timeout, sync_names: None };
        return start_primary(view, present, job, Reason::StartingPrimaryAfterFailure);
    }
    // A crashed former primary is started in recovery and then promoted, since its WAL is the newest in the cluster.
    // Patroni runs single-user crash recovery first, which only costs time. A former standby leader keeps that role, so
    // that it checks for a better member before it is promoted.
    let role = if view.role() == Role::StandbyLeader { Role::StandbyLeader } else { Role::Replica };
    let job = Job::StartStandby { upstream: Upstream::None, role, timeout: None };
    Decision::run(job, Reason::StartingReadOnlyWithLock)
        .update(StateUpdate::Rewind(Rewind::Unchecked))
        .update(StateUpdate::Recovering)
        .notes(control_note(present))
        .into()
}

fn any_successor(view: &View<'_>, cluster: &Cluster) -> Successors {
    let wanted = SuccessorQuery { candidate: None, site: None, must_have: None, kind: FailoverKind::ManualFailover };
    find_successors(view, cluster, wanted)
}

/// A standby leader that stays down leaves the lock to a member that can lead. Without one it keeps the lock, and goes
/// on trying the source.
fn release_unless_starting(view: &View<'_>, cluster: &Cluster, mut step: Step) -> Step {
    if let Step::Decided(decision) = &mut step
        && decision.verdict == Verdict::Stay
        && !matches!(decision.reason, Reason::WaitingForLeadersCheckpoint { .. })
    {
        match any_successor(view, cluster) {
            Successors::Ask(fact) => return Step::gather(fact),
            Successors::Yes(_) => decision.verdict = Verdict::Release(None),
            Successors::No(_) => {}
        }
    }
    step
}

pub fn start_primary(view: &View<'_>, present: &DataDirInfo, job: Job, reason: Reason) -> Step {
    if let Some(watcher) = pending_device(view) {
        return Decision::stay(Reason::WaitingFor(watcher)).into();
    }
    Decision::run(job, reason)
        .update(StateUpdate::Rewind(Rewind::Unchecked))
        .update(StateUpdate::Recovering)
        .update(StateUpdate::StartTimeout(Some(view.settings.primary_start_timeout)))
        .notes(control_note(present))
        .into()
}

/// The same instance may restart as the primary if this agent saw it crash, or stopped it for an abandoned switchover.
/// If it may have a successor, it starts in recovery, and the other members are asked before its promotion.
fn may_restart_as_primary(view: &View<'_>, present: &DataDirInfo) -> bool {
    let state_fits = present
        .control
        .as_ref()
        .is_some_and(|control| control.state.is_dirty_primary() || control.state == ControlState::ShutDown);
    let ours = view.state.postgres.crashed || view.state.start.restart_as == RestartAs::Leader;
    let was_primary = view.role() == Role::Primary && !present.recovery_configured;
    state_fits && ours && was_primary && !view.may_have_successor()
}

/// Checks for divergence, then starts PostgreSQL as a standby.
fn as_standby(view: &View<'_>, cluster: &Cluster, present: &DataDirInfo) -> Step {
    if view.has_unfinished_rewind() {
        return interrupted_rewind(view, cluster);
    }
    if let Some(step) = crash_recovery(view, present) {
        return step;
    }
    let check = check_divergence(view, cluster);
    if let DivergenceCheck::Decided(step) = check {
        return step;
    }
    if let Some(step) = reclone::step(view) {
        return step;
    }
    match (start(view, cluster, present), check) {
        (Start::Ask(fact), _) => Step::gather(fact),
        (Start::Never(step), _) => step,
        (Start::Now(start), DivergenceCheck::NotDiverged(notes)) => {
            start.update(StateUpdate::Rewind(Rewind::NotNeeded)).notes(notes).into()
        }
        // PostgreSQL runs as a standby until the check can be completed.
        (Start::Now(start), DivergenceCheck::Inconclusive(_)) => start.update(StateUpdate::SuspectDivergence).into(),
        // Diverged data will not stream, but clients can still read it.
        (Start::Now(start), DivergenceCheck::None) => match rewind_outcome(view, cluster) {
            RewindOutcome::Effective => start.into(),
            RewindOutcome::Ineffective => start.update(StateUpdate::Rewind(Rewind::Failed)).into(),
            RewindOutcome::Ask(fact) => Step::gather(fact),
        },
        (Start::Now(start), DivergenceCheck::Decided(_)) => start.into(),
    }
}

/// A partly rewound data directory is never started. It is rewound again, or reinitialized if the configuration allows
/// that. Otherwise the status message tells the operator.
fn interrupted_rewind(view: &View<'_>, cluster: &Cluster) -> Step {
    let failed = view.state.divergence.rewind == Rewind::Failed;
    let remedy = match reclone::step(view) {
        Some(step) => Remedy::Now(step),
        None if failed => removal_after_failure(view, cluster).or_else(|| retry_after_failure(view, cluster)).into(),
        None => remedy_for_divergence(view, cluster),
    };
    let leader = cluster.leader_name().filter(|leader| **leader != view.me.name).cloned();
    let until = match (remedy, leader) {
        (Remedy::Now(step), _) => return step,
        (Remedy::None, _) if failed || is_beyond_rewind(view) => RewindResumes::Never,
        (Remedy::NotYet(reason), Some(leader)) => RewindResumes::OnceLeaderIsReachable { leader, reason },
        (Remedy::None, Some(leader)) => RewindResumes::OnceLeaderIsPrimary { leader },
        (Remedy::NotYet(_) | Remedy::None, None) => RewindResumes::OnceThereIsALeader,
    };
    Decision::stay(Reason::RewindInterrupted(until)).into()
}

enum Start {
    Ask(Fact),
    Now(Decision),
    Never(Step),
}

/// Starts with the intended upstream, or without one until following it is known to be safe.
fn start(view: &View<'_>, cluster: &Cluster, present: &DataDirInfo) -> Start {
    let wanted = match target(view, cluster) {
        Target::Ask(fact) => return Start::Ask(fact),
        Target::Is(upstream) => upstream,
    };
    let (upstream, notes) = match may_follow(view, cluster, &wanted) {
        FollowPermission::Ask(fact) => return Start::Ask(fact),
        FollowPermission::Never(reason) => {
            let (updates, notes) = detached_findings(view);
            return Start::Never(with_findings(Decision::stay(reason).into(), updates, notes));
        }
        FollowPermission::Allowed => (wanted, None),
        FollowPermission::NotYet(reason) => {
            (Upstream::None, status_message(&reason, view.me.name.as_str()).map(Note::info))
        }
    };
    let job = Job::StartStandby { upstream, role: upstream::role(view), timeout: None };
    let reason = match upstream::source(view, cluster).map(RemoteMember::name) {
        Some(source) if view.has_lock() => Reason::InStandbyCluster(InStandbyCluster::StartingAsLeader { source }),
        Some(source) => Reason::InStandbyCluster(InStandbyCluster::StartingFromSource { source }),
        None => Reason::StartingAsSecondary,
    };
    let decision = Decision::run(job, reason).update(StateUpdate::Recovering);
    Start::Now(decision.notes(control_note(present)).notes(notes))
}

/// Runs crash recovery in single-user mode, once, to prepare a crashed primary for pg_rewind.
///
/// It writes a checkpoint, so the comparison must have shown that the WAL reaches the leader's fork. Any other crashed
/// primary starts as a standby, which writes nothing. Its host may have been put back to a snapshot: a checkpoint would
/// fork its timeline where no history file shows it, and put it ahead of members that have the later commits.
fn crash_recovery(view: &View<'_>, present: &DataDirInfo) -> Option<Step> {
    let is_at_fork = view.divergence(CompareWith::Leader) == Some(&Divergence::ReadError(ReadError::CrashedAtFork));
    // Rewound or cloned data recovers from its `backup_label` instead.
    let recovers_from_label = present.backup_label && present.major >= Some(PgMajor::of(15));
    if !is_at_fork || !view.postgres().can_rewind || view.state.start.crash_recovery_tried || recovers_from_label {
        return None;
    }
    let decision = Decision::run(Job::CrashRecovery, Reason::CrashRecovery).update(StateUpdate::CrashRecoveryTried);
    Some(decision.notes(control_note(present)).into())
}
