//! Translates a decision into actions. Actions run in order, and a DCS write that does not succeed ends the plan, so
//! that no action relies on a lock or key that was not obtained.

use std::collections::BTreeMap;
use std::time::Duration;

use tamada_model::{
    CheckpointFirst, CloneSource, FailoverRequest, Job, KeyVersion, MemberName, RemoteMember, Role, Status, Stop,
    StopMode, SynchronousMode, SystemId, Upstream,
};

use crate::rules::divergence::rewind::rewind_allowed;
use crate::rules::switchover::request_for_now;
use crate::rules::upstream::leads_standby_cluster;
use crate::rules::{slots, synchronous};
use crate::types::action::{Command, DcsWrite};
use crate::types::decision::{Decision, Exit, Housekeeping, Note, Reason, Verdict, needs_immediate_cycle};
use crate::types::state::{CaughtUp, DemotionMode, StateUpdate};
use crate::types::status_message;
use crate::types::view::{JobView, View};

#[derive(Clone, PartialEq, Debug)]
pub enum Action {
    Dcs(DcsWrite),
    Command(Command),
    Start(Job),
    Cancel,
    /// Send SIGQUIT to the postmaster at once.
    Fence,
    Exit(Exit),
}

#[derive(Clone, PartialEq, Debug, Default)]
pub struct Plan {
    /// Each action runs only if the previous one succeeded.
    pub actions: Vec<Action>,
    /// These run after the actions, whatever their outcome. A later cycle retries a failed one.
    pub housekeeping: Vec<Action>,
    pub updates: Vec<StateUpdate>,
    pub notes: Vec<Note>,
    pub status_message: Option<String>,
    pub then: Then,
}

/// What follows the plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Then {
    #[default]
    Wait,
    /// Decide once more on the same view, with the outcome of the renewal.
    DecideAgain,
    /// The same if a renewal between two cycles has failed; otherwise the last decision stands.
    DecideIfFailed,
    /// The plan changed the DCS or PostgreSQL: start a new cycle at once.
    ObserveAgain,
}

pub fn plan(decision: &Decision, view: &View<'_>) -> Plan {
    let mut plan = Plan {
        actions: actions(&decision.verdict, view),
        housekeeping: decision.housekeeping.iter().map(|wanted| housekeeping_action(wanted, view)).collect(),
        updates: decision.updates.clone(),
        notes: decision.notes.clone(),
        status_message: status_message::status_message(&decision.reason, view.me.name.as_str()),
        then: then(decision),
    };
    match &decision.verdict {
        Verdict::Demote(mode) => demote(&mut plan, *mode),
        Verdict::FenceAndDemote => demote(&mut plan, DemotionMode::Immediate),
        // This verdict is repeated in every cycle until the job has ended.
        Verdict::CancelAndDemote(mode) if current_demotion(view) == Some(*mode) => {}
        Verdict::CancelAndDemote(mode) => demote(&mut plan, *mode),
        Verdict::Stay
        | Verdict::Fence
        | Verdict::Renew
        | Verdict::Publish(_)
        | Verdict::Acquire
        | Verdict::TakeOver(_)
        | Verdict::Promote(_)
        | Verdict::Release(_)
        | Verdict::BeginBootstrap
        | Verdict::FinishBootstrap(_)
        | Verdict::AbandonBootstrap
        | Verdict::ClearInitialize
        | Verdict::ClaimInitialize(_)
        | Verdict::Run(_)
        | Verdict::Repoint { .. }
        | Verdict::Exit(_)
        | Verdict::SetOperation { .. }
        | Verdict::ResetKeys(_)
        | Verdict::Cancel => {}
    }
    // A divergence check is pointless if the member may neither rewind nor be cloned again.
    plan.updates.retain(|update| *update != StateUpdate::SuspectDivergence || rewind_allowed(view));
    if has_outdated_replacement(view) {
        plan.housekeeping.push(Action::Command(Command::ForgetReplacement));
    }
    plan
}

/// A job records the replacement before the agent's state shows it.
fn has_outdated_replacement(view: &View<'_>) -> bool {
    let is_recorded = view.present().is_some_and(|present| present.replaced.is_some());
    is_recorded && view.state.postgres.caught_up == CaughtUp::Yes && view.observed.job == JobView::Idle
}

fn current_demotion(view: &View<'_>) -> Option<DemotionMode> {
    view.state.demotion.as_ref().map(|demote| demote.mode)
}

fn demote(plan: &mut Plan, mode: DemotionMode) {
    plan.updates.push(StateUpdate::SuspectDivergence);
    plan.updates.push(StateUpdate::Demoting(mode));
    if mode != DemotionMode::Shutdown {
        plan.notes.push(Note::info(format!("Demoting self ({})", mode.text())));
    }
}

fn then(decision: &Decision) -> Then {
    match &decision.verdict {
        Verdict::Renew => Then::DecideAgain,
        Verdict::Acquire
        | Verdict::Publish(_)
        | Verdict::TakeOver(_)
        | Verdict::Release(_)
        | Verdict::FinishBootstrap(_)
        | Verdict::ClearInitialize
        | Verdict::SetOperation { .. }
        | Verdict::ResetKeys(_)
        | Verdict::ClaimInitialize(_) => Then::ObserveAgain,
        Verdict::Stay if ends_a_stage(&decision.reason) || decision.housekeeping.iter().any(needs_immediate_cycle) => Then::ObserveAgain,
        Verdict::Stay
        // The next regular cycle checks the reload. An immediate one would loop if the reload has no effect.
        | Verdict::Repoint { .. }
        | Verdict::Promote(_)
        | Verdict::Demote(_)
        | Verdict::FenceAndDemote
        | Verdict::Fence
        | Verdict::BeginBootstrap
        | Verdict::AbandonBootstrap
        | Verdict::Run(_)
        | Verdict::CancelAndDemote(_)
        | Verdict::Cancel
        | Verdict::Exit(_) => Then::Wait,
    }
}

/// Whether the decision only noted that a stage has ended, so that the next cycle has work to do.
fn ends_a_stage(reason: &Reason) -> bool {
    matches!(
        reason,
        Reason::ClusterInitialized
            | Reason::Demoted
            | Reason::SwitchoverAbandoned { .. }
            | Reason::ForeignSystemId { .. }
    )
}

/// `/initialize` is written and deleted only at the version that was read. A member that abandons its bootstrap first
/// deletes the key that it created, however long it was disconnected.
///
/// Otherwise its delayed write could arrive after another member has bootstrapped, and name a system identifier that no
/// member has. Every member would then stop.
fn set_initialize(view: &View<'_>, id: SystemId) -> Action {
    Action::Dcs(DcsWrite::SetInitialize { id, expected_version: initialize_version(view) })
}

fn delete_initialize(expected_version: KeyVersion) -> Action {
    Action::Dcs(DcsWrite::DeleteInitialize(expected_version))
}

fn initialize_version(view: &View<'_>) -> Option<KeyVersion> {
    view.cluster()?.initialize.as_ref().map(|key| key.version.clone())
}

/// The version of the empty key that this member's unfinished bootstrap created.
fn our_initialize(view: &View<'_>) -> Option<KeyVersion> {
    let is_bootstrapping = view.cluster()?.is_bootstrapping();
    initialize_version(view)
        .filter(|seen| is_bootstrapping && Some(seen) == view.state.bootstrap.initialize_version.as_ref())
}

fn actions(verdict: &Verdict, view: &View<'_>) -> Vec<Action> {
    match verdict {
        Verdict::Stay => Vec::new(),
        Verdict::Renew => vec![Action::Dcs(DcsWrite::Renew { status: status(view), failsafe: failsafe(view) })],
        Verdict::Publish(status) => {
            vec![Action::Dcs(DcsWrite::Renew { status: Some((**status).clone()), failsafe: failsafe(view) })]
        }
        Verdict::Acquire => acquire(view, DcsWrite::Acquire),
        Verdict::TakeOver(takeover) => acquire(view, DcsWrite::TakeOver(takeover.clone())),
        Verdict::Promote(lease) => {
            // The decision required a valid lease; assert it again where the promotion starts.
            assert!(view.now.mono < lease.ends_at(), "promoting without a running lease");
            let wait = view.settings.loop_wait.max(Duration::from_secs(1));
            let is_handed_over =
                view.state.race.won && view.state.leader.handover.as_ref().is_some_and(|it| it.is_complete);
            vec![Action::Start(Job::Promote { wait, is_handed_over })]
        }
        Verdict::Demote(mode) => vec![Action::Start(Job::Stop(stop(*mode, view)))],
        Verdict::Fence => vec![Action::Fence],
        Verdict::FenceAndDemote => vec![Action::Fence, Action::Start(Job::Stop(stop(DemotionMode::Immediate, view)))],
        Verdict::Release(last) => vec![Action::Dcs(DcsWrite::Release { last: *last })],
        Verdict::BeginBootstrap => vec![Action::Dcs(DcsWrite::BeginBootstrap), Action::Start(bootstrap(view))],
        Verdict::FinishBootstrap(id) => finish_bootstrap(view, *id),
        Verdict::ClearInitialize => initialize_version(view).map(delete_initialize).into_iter().collect(),
        Verdict::AbandonBootstrap => {
            // Another member may bootstrap as soon as the key is deleted.
            let fence = view.is_running().then_some(Action::Fence);
            let key = our_initialize(view).map(delete_initialize);
            fence.into_iter().chain(key).chain([Action::Start(Job::AbandonBootstrap)]).collect()
        }
        Verdict::ClaimInitialize(id) => vec![set_initialize(view, *id)],
        Verdict::Run(job) => vec![Action::Start(job.clone())],
        Verdict::CancelAndDemote(mode) => cancel(*mode, view),
        Verdict::Repoint { upstream, role } => {
            vec![Action::Command(Command::Repoint { upstream: upstream.clone(), role: *role })]
        }
        Verdict::Exit(how) => vec![Action::Exit(*how)],
        Verdict::SetOperation { operation, expected_version } => {
            vec![Action::Dcs(DcsWrite::SetOperation {
                operation: operation.clone(),
                expected_version: expected_version.clone(),
            })]
        }
        Verdict::ResetKeys(writes) => writes.iter().cloned().map(Action::Dcs).collect(),
        Verdict::Cancel => vec![Action::Cancel],
    }
}

/// Only an idle leader publishes its position: a renewal during a job leaves `/status` unchanged.
fn status(view: &View<'_>) -> Option<Status> {
    let cluster = view.cluster()?;
    match &view.observed.job {
        JobView::Idle if view.is_primary() || leads_standby_cluster(view) => slots::status(view, cluster),
        JobView::Idle | JobView::Running { .. } => None,
    }
}

/// The `/failsafe` key accompanies every renewal, also during jobs, and is written if it has changed. It is emptied
/// when the mode is off, because while it lists members, they assume that this leader may continue without the DCS.
fn failsafe(view: &View<'_>) -> Option<BTreeMap<MemberName, String>> {
    let is_named = |members: &&BTreeMap<MemberName, String>| !members.is_empty();
    match view.settings.failsafe_mode.is_on() {
        true => Some(view.state.failsafe.members.to_write(view.cluster()?, view.me, view.settings.ttl, view.now.mono)),
        false => view.cluster()?.failsafe.as_ref().filter(is_named).map(|_| BTreeMap::new()),
    }
}

/// The winner clears the `/failover` key. In pause the candidate stays in it until it is a primary, because a paused
/// standby that the key does not name releases the lock. So does a standby while `/sync` is outdated.
fn acquire(view: &View<'_>, lock: DcsWrite) -> Vec<Action> {
    let needs_request = view.settings.pause || view.cluster().is_some_and(|cluster| cluster.is_sync_outdated());
    let request = view.cluster().and_then(|cluster| cluster.failover.as_ref());
    let update = request.and_then(|request| {
        let (value, version) = (&request.value, request.version.clone());
        match &value.candidate {
            Some(_) if view.settings.pause && value.leader.is_some() => {
                let request = FailoverRequest { leader: None, ..value.clone() };
                Some(DcsWrite::SetFailover { request, expected_version: Some(version) })
            }
            Some(candidate) if needs_request && *candidate == view.me.name => None,
            Some(_) | None => Some(DcsWrite::ClearFailover(version)),
        }
    });
    [lock].into_iter().chain(update).map(Action::Dcs).collect()
}

/// A standby cluster is bootstrapped by cloning its source.
fn bootstrap(view: &View<'_>) -> Job {
    let copy = |source: &RemoteMember| Job::Clone {
        source: CloneSource::Remote(source.clone().into()),
        then_follow: Upstream::Remote(source.clone().into()),
    };
    view.settings.standby_cluster.as_ref().map_or(Job::Bootstrap, copy)
}

fn finish_bootstrap(view: &View<'_>, id: SystemId) -> Vec<Action> {
    let (role, callback) = match view.settings.standby_cluster {
        None => (Role::Primary, Command::FireOnStart),
        Some(_) => (Role::StandbyLeader, Command::FireRoleChange(Role::StandbyLeader)),
    };
    let actions = [
        set_initialize(view, id),
        Action::Dcs(DcsWrite::SetConfig(view.dynamic.clone())),
        Action::Dcs(DcsWrite::Take),
        Action::Command(Command::SetRole(role)),
    ];
    actions.into_iter().chain(view.is_running().then_some(Action::Command(callback))).collect()
}

/// A stop job is never cancelled, only escalated. Any other job is cancelled, and PostgreSQL is stopped after it has
/// ended.
fn cancel(mode: DemotionMode, view: &View<'_>) -> Vec<Action> {
    let stopping = match &view.observed.job {
        JobView::Running { job: Job::Stop(_), .. } => true,
        JobView::Running { .. } | JobView::Idle => false,
    };
    match mode {
        DemotionMode::ImmediateNoLock | DemotionMode::Immediate if stopping => vec![Action::Fence],
        DemotionMode::ImmediateNoLock | DemotionMode::Immediate => vec![Action::Fence, Action::Cancel],
        DemotionMode::Offline
        | DemotionMode::Graceful
        | DemotionMode::StandbyCluster
        | DemotionMode::Upgrade
        | DemotionMode::Shutdown => {
            if stopping {
                Vec::new()
            } else {
                vec![Action::Cancel]
            }
        }
    }
}

/// How to stop PostgreSQL for this kind of demotion.
fn stop(mode: DemotionMode, view: &View<'_>) -> Stop {
    let (stop_mode, checkpoint, purpose) = match mode {
        DemotionMode::Graceful => (StopMode::Fast, CheckpointFirst::Yes, requested_by(view)),
        DemotionMode::Offline => (StopMode::Fast, CheckpointFirst::No, "demotion".into()),
        DemotionMode::StandbyCluster => (StopMode::Fast, CheckpointFirst::No, "demoting to a standby cluster".into()),
        DemotionMode::Upgrade => (StopMode::Fast, CheckpointFirst::Yes, "stop for a major upgrade".into()),
        DemotionMode::Shutdown => (StopMode::Fast, CheckpointFirst::No, "shutdown".into()),
        DemotionMode::Immediate | DemotionMode::ImmediateNoLock => {
            (StopMode::Immediate, CheckpointFirst::No, "starting after demotion".into())
        }
    };
    let synchronous = synchronous::mode(view.settings) != SynchronousMode::Off;
    let timeout = Some(view.settings.primary_stop_timeout).filter(|timeout| synchronous && !timeout.is_zero());
    Stop { mode: stop_mode, checkpoint, timeout, report_shutdown: mode.releases_key(), purpose }
}

fn requested_by(view: &View<'_>) -> String {
    let request = view.cluster().and_then(|cluster| request_for_now(view, cluster));
    request.map_or("demotion".into(), |request| format!("{}: demote", request.value.kind().full_name()))
}

fn housekeeping_action(wanted: &Housekeeping, view: &View<'_>) -> Action {
    match wanted {
        Housekeeping::ClearFailover(version) => Action::Dcs(DcsWrite::ClearFailover(version.clone())),
        Housekeeping::RequestSwitchover(request) => {
            let expected_version = view.cluster().and_then(|cluster| cluster.cleared_failover.clone());
            Action::Dcs(DcsWrite::SetFailover { request: request.clone(), expected_version })
        }
        Housekeeping::WriteHistory(entries) => Action::Dcs(DcsWrite::SetHistory(entries.clone())),
        Housekeeping::RepairInitialize(id) => set_initialize(view, *id),
        Housekeeping::RepairConfig(config) => Action::Dcs(DcsWrite::SetConfig(config.clone())),
        Housekeeping::SetRole(role) => Action::Command(Command::SetRole(*role)),
        Housekeeping::FireRoleChange(role) => Action::Command(Command::FireRoleChange(*role)),
        Housekeeping::FireOnStart => Action::Command(Command::FireOnStart),
        Housekeeping::CheckpointAfterPromote => Action::Command(Command::CheckpointAfterPromote),
        Housekeeping::ReconnectNow => Action::Command(Command::ReconnectNow),
        Housekeeping::ResumeReplay => Action::Command(Command::ResumeReplay),
        Housekeeping::TerminateConflicts => Action::Command(Command::TerminateConflicts),
        Housekeeping::MoveHistoryFilesAside => Action::Command(Command::MoveHistoryFilesAside),
        Housekeeping::SetSync { sync, expected_version } => {
            Action::Dcs(DcsWrite::SetSync { sync: sync.clone(), expected_version: expected_version.clone() })
        }
        Housekeeping::DeleteSync(expected_version) => Action::Dcs(DcsWrite::DeleteSync(expected_version.clone())),
        Housekeeping::SetSyncNames(names) => Action::Command(Command::SetSyncNames(names.clone())),
        Housekeeping::SyncSlots(plan) => Action::Command(Command::SyncSlots(plan.clone())),
    }
}
