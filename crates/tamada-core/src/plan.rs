//! From a decision to what is done to the world. Acts happen one after the other; a store write that does not succeed
//! ends the plan, so that nothing is done on a right we did not get.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    CheckpointFirst, CloneSource, Document, FailoverRequest, HistoryEntry, Job, MemberName, RemoteMember, Role,
    ShutdownPosition, SlotPlan, Stamp, Status, Stop, StopMode, SyncNames, SyncState, SynchronousMode, SystemId,
    Upstream,
};

use crate::decide::rewind_allowed;
use crate::decision::{Chore, Decision, Leave, Note, Reason, Verdict};
use crate::memory::{Mark, StepDownMode};
use crate::phrase;
use crate::plant::{Plant, is_planted};
use crate::switchover::request_for_now;
use crate::upstream::leads_standby_cluster;
use crate::view::{JobView, View};
use crate::{slots, synchronous};

/// A write to the store, as the port knows it.
#[derive(Clone, PartialEq, Debug)]
pub enum DcsWrite {
    Acquire,
    /// `failsafe`: who may take the lock when it is free, with their `api_url`s.
    Renew {
        status: Option<Status>,
        failsafe: Option<BTreeMap<MemberName, String>>,
    },
    Take,
    Release {
        last: Option<ShutdownPosition>,
    },
    BeginBootstrap,
    SetInitialize {
        id: SystemId,
        judged: Option<Stamp>,
    },
    DeleteInitialize(Stamp),
    SetConfig(Document),
    ClearFailover(Stamp),
    SetFailover {
        request: FailoverRequest,
        judged: Stamp,
    },
    SetHistory(Vec<HistoryEntry>),
    SetSync {
        sync: SyncState,
        judged: Option<Stamp>,
    },
    DeleteSync(Stamp),
}

impl DcsWrite {
    /// To have it, or to keep it: done, it makes us the leader from when we asked.
    pub fn asks_for_lock(&self) -> bool {
        match self {
            DcsWrite::Acquire | DcsWrite::Renew { .. } | DcsWrite::Take => true,
            DcsWrite::Release { .. }
            | DcsWrite::BeginBootstrap
            | DcsWrite::SetInitialize { .. }
            | DcsWrite::DeleteInitialize(_)
            | DcsWrite::SetConfig(_)
            | DcsWrite::ClearFailover(_)
            | DcsWrite::SetFailover { .. }
            | DcsWrite::SetHistory(_)
            | DcsWrite::SetSync { .. }
            | DcsWrite::DeleteSync(_) => false,
        }
    }
}

/// How a write ended, sorted by what may be concluded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteOutcome {
    Done,
    /// The store refused it for good.
    Beaten,
    /// It may or may not have happened.
    Unclear(String),
    /// It certainly did not happen; nothing is known about the key.
    Failed(String),
}

/// Something short that is done to PostgreSQL and awaited.
#[derive(Clone, PartialEq, Debug)]
pub enum Command {
    Repoint {
        upstream: Upstream,
        role: Role,
    },
    SetRole(Role),
    FireRoleChange(Role),
    FireOnStart,
    ResumeReplay,
    /// History files that keep a standby from the leader's timeline.
    PutHistoriesAside,
    SyncSlots(Arc<SlotPlan>),
    /// For whom commits are to wait. Ends when the server says so itself, or does not for long.
    SetSyncNames(SyncNames),
    /// Begins; its end comes as an event of its own.
    CheckpointAfterPromote,
}

#[derive(Clone, PartialEq, Debug)]
pub enum Act {
    Dcs(DcsWrite),
    Command(Command),
    Start(Job),
    Cancel,
    /// SIGQUIT to the postmaster, at once.
    Fence,
    Leave(Leave),
}

#[derive(Clone, PartialEq, Debug, Default)]
pub struct Plan {
    /// Each needs the one before to have succeeded.
    pub acts: Vec<Act>,
    /// Done afterwards whatever happened; their failure is tried again in a later pass.
    pub chores: Vec<Act>,
    pub marks: Vec<Mark>,
    pub notes: Vec<Note>,
    pub sentence: Option<String>,
    pub then: Then,
}

/// What follows the plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Then {
    #[default]
    Rest,
    /// Decide once more on the same view, with the outcome of the renewal.
    DecideAgain,
    /// The world has changed through us: look at once.
    LookAgain,
}

pub fn plan(decision: &Decision, view: &View<'_>) -> Plan {
    let mut plan = Plan {
        acts: acts(&decision.verdict, view),
        chores: decision.chores.iter().map(|wanted| chore(wanted, view)).collect(),
        marks: decision.marks.clone(),
        notes: decision.notes.clone(),
        sentence: phrase::sentence(&decision.because, view.me.name.as_str()),
        then: then(decision),
    };
    match &decision.verdict {
        Verdict::StepDown(mode) => step_down(&mut plan, *mode),
        // Said again in every pass until the job has ended.
        Verdict::CancelAndStepDown(mode) if stepping_down(view) == Some(*mode) => {}
        Verdict::CancelAndStepDown(mode) => step_down(&mut plan, *mode),
        Verdict::Stay
        | Verdict::Renew
        | Verdict::Acquire
        | Verdict::Promote(_)
        | Verdict::Release(_)
        | Verdict::BeginBootstrap
        | Verdict::FinishBootstrap(_)
        | Verdict::AbandonBootstrap
        | Verdict::ClearInitialize
        | Verdict::ClaimInitialize(_)
        | Verdict::Run(_)
        | Verdict::Repoint { .. }
        | Verdict::Leave(_) => {}
    }
    // 23.2: nothing is suspected that could not be acted on.
    plan.marks.retain(|mark| *mark != Mark::SuspectDivergence || rewind_allowed(view));
    plan
}

fn stepping_down(view: &View<'_>) -> Option<StepDownMode> {
    view.memory.step_down.as_ref().map(|step_down| step_down.mode)
}

fn step_down(plan: &mut Plan, mode: StepDownMode) {
    plan.marks.push(Mark::SuspectDivergence);
    plan.marks.push(Mark::SteppingDown(mode));
    if mode != StepDownMode::Shutdown {
        plan.notes.push(Note::info(format!("Demoting self ({})", mode.text())));
    }
}

fn then(decision: &Decision) -> Then {
    match &decision.verdict {
        Verdict::Renew => Then::DecideAgain,
        Verdict::Acquire
        | Verdict::Release(_)
        | Verdict::FinishBootstrap(_)
        | Verdict::ClearInitialize
        | Verdict::ClaimInitialize(_) => Then::LookAgain,
        Verdict::Stay if ends_a_stage(&decision.because) || decision.chores.iter().any(moves_on) => Then::LookAgain,
        Verdict::Stay
        // Whether the reload took is seen in the next pass; at once, a reload that does not take would never let us rest.
        | Verdict::Repoint { .. }
        | Verdict::Promote(_)
        | Verdict::StepDown(_)
        | Verdict::BeginBootstrap
        | Verdict::AbandonBootstrap
        | Verdict::Run(_)
        | Verdict::CancelAndStepDown(_)
        | Verdict::Leave(_) => Then::Rest,
    }
}

/// The next step of synchronous replication follows from what this one has brought about; and a new role is to stand in
/// our record, where others wait for it.
pub(crate) fn moves_on(chore: &Chore) -> bool {
    match chore {
        Chore::SetSync { .. } | Chore::DeleteSync(_) | Chore::SetSyncNames(_) | Chore::FireRoleChange(_) => true,
        Chore::ClearFailover(_)
        | Chore::WriteHistory(_)
        | Chore::RepairInitialize(_)
        | Chore::RepairConfig(_)
        | Chore::SetRole(_)
        | Chore::FireOnStart
        | Chore::CheckpointAfterPromote
        | Chore::ResumeReplay
        | Chore::PutHistoriesAside
        | Chore::SyncSlots(_) => false,
    }
}

/// Nothing was done but to find that something is over; what comes next is decided in a pass of its own.
fn ends_a_stage(because: &Reason) -> bool {
    matches!(
        because,
        Reason::ClusterIsMade
            | Reason::SteppedDown
            | Reason::SwitchoverAbandoned { .. }
            | Reason::ForeignSystemId { .. }
    )
}

/// 1. b makes the cluster. What it writes to `initialize` is held up in the store.
/// 2. b gives up. a removes the key, begins anew, and leads.
/// 3. b's write arrives, and names data that nobody has any more: a stops, and so does whoever comes after it.
///
/// Therefore the key is written, and removed, only as we have seen it; and whoever gives up removes the one that it has created
/// before anything else, however long it was away. (Found by the simulator, seed 18701538656333, and by a reader.)
fn set_initialize(view: &View<'_>, id: SystemId) -> Act {
    Act::Dcs(DcsWrite::SetInitialize { id, judged: initialize_seen(view) })
}

fn delete_initialize(judged: Stamp) -> Act {
    Act::Dcs(DcsWrite::DeleteInitialize(judged))
}

fn initialize_seen(view: &View<'_>) -> Option<Stamp> {
    view.cluster()?.initialize.as_ref().map(|key| key.stamp.clone())
}

/// The key that our unfinished bootstrap created. Once it is filled in, the cluster is made.
fn our_initialize(view: &View<'_>) -> Option<Stamp> {
    let is_in_the_making = view.cluster()?.is_in_the_making();
    initialize_seen(view).filter(|seen| is_in_the_making && Some(seen) == view.memory.our_initialize.as_ref())
}

fn acts(verdict: &Verdict, view: &View<'_>) -> Vec<Act> {
    match verdict {
        Verdict::Stay => Vec::new(),
        Verdict::Renew => vec![Act::Dcs(DcsWrite::Renew { status: status(view), failsafe: failsafe(view) })],
        Verdict::Acquire => acquire(view),
        Verdict::Promote(lease) => {
            // At both ends of the promise: whoever decided had a running lease; it must still run.
            let unchecked = is_planted(Plant::PromotionUnchecked);
            assert!(unchecked || view.now.mono < lease.ends_at(), "promoting without a running lease");
            let wait = view.settings.loop_wait.max(Duration::from_secs(1));
            vec![Act::Start(Job::Promote { wait })]
        }
        Verdict::StepDown(mode) if mode.releases_key() && is_planted(Plant::ReleaseBeforeStop) => {
            vec![Act::Dcs(DcsWrite::Release { last: None }), Act::Start(Job::Stop(stop(*mode, view)))]
        }
        Verdict::StepDown(mode) => vec![Act::Start(Job::Stop(stop(*mode, view)))],
        Verdict::Release(last) => vec![Act::Dcs(DcsWrite::Release { last: *last })],
        Verdict::BeginBootstrap => vec![Act::Dcs(DcsWrite::BeginBootstrap), Act::Start(bootstrap(view))],
        Verdict::FinishBootstrap(id) => finish_bootstrap(view, *id),
        Verdict::ClearInitialize => initialize_seen(view).map(delete_initialize).into_iter().collect(),
        Verdict::AbandonBootstrap => {
            // Another may begin as soon as the key is gone.
            let fence = view.is_running().then_some(Act::Fence);
            let key = our_initialize(view).map(delete_initialize);
            fence.into_iter().chain(key).chain([Act::Start(Job::AbandonBootstrap)]).collect()
        }
        Verdict::ClaimInitialize(id) => vec![set_initialize(view, *id)],
        Verdict::Run(job) => vec![Act::Start(job.clone())],
        Verdict::CancelAndStepDown(mode) => cancel(*mode, view),
        Verdict::Repoint { upstream, role } => {
            vec![Act::Command(Command::Repoint { upstream: upstream.clone(), role: *role })]
        }
        Verdict::Leave(how) => vec![Act::Leave(*how)],
    }
}

/// Only an idle leader's position is worth telling (9.5): renewals during long actions leave `/status` alone.
fn status(view: &View<'_>) -> Option<Status> {
    let cluster = view.cluster()?;
    match &view.seen.job {
        JobView::Idle if view.is_primary() || leads_standby_cluster(view) => slots::status(view, cluster),
        JobView::Idle | JobView::Running { .. } => None,
    }
}

/// With every renewal, also during long actions (9.5); the store writes it if it has changed. Emptied when the mode is off:
/// as long as it names somebody, others hold that we may be let on without the store.
fn failsafe(view: &View<'_>) -> Option<BTreeMap<MemberName, String>> {
    let is_named = |members: &&BTreeMap<MemberName, String>| !members.is_empty();
    match view.settings.failsafe_mode.is_on() {
        true => view.cluster().map(|_| view.memory.electors.to_write(view)),
        false => view.cluster()?.failsafe.as_ref().filter(is_named).map(|_| BTreeMap::new()),
    }
}

/// 12.3: whoever wins clears the request; in pause its candidate stays named until it is primary.
fn acquire(view: &View<'_>) -> Vec<Act> {
    let mut acts = vec![Act::Dcs(DcsWrite::Acquire)];
    let request = view.cluster().and_then(|cluster| cluster.failover.as_ref());
    acts.extend(request.map(|request| {
        let value = &request.value;
        if view.settings.pause && value.leader.is_some() && value.candidate.is_some() {
            let reduced = FailoverRequest { leader: None, ..value.clone() };
            Act::Dcs(DcsWrite::SetFailover { request: reduced, judged: request.stamp.clone() })
        } else {
            Act::Dcs(DcsWrite::ClearFailover(request.stamp.clone()))
        }
    }));
    acts
}

/// 7.1: a standby cluster begins as a copy of its source.
fn bootstrap(view: &View<'_>) -> Job {
    let copy = |source: &RemoteMember| Job::Clone {
        source: CloneSource::Remote(source.clone().into()),
        then_follow: Upstream::Remote(source.clone().into()),
    };
    view.settings.standby_cluster.as_ref().map_or(Job::Bootstrap, copy)
}

fn finish_bootstrap(view: &View<'_>, id: SystemId) -> Vec<Act> {
    let (role, callback) = match view.settings.standby_cluster {
        None => (Role::Primary, Command::FireOnStart),
        Some(_) => (Role::StandbyLeader, Command::FireRoleChange(Role::StandbyLeader)),
    };
    let acts = [
        set_initialize(view, id),
        Act::Dcs(DcsWrite::SetConfig(view.dynamic.clone())),
        Act::Dcs(DcsWrite::Take),
        Act::Command(Command::SetRole(role)),
    ];
    acts.into_iter().chain(view.is_running().then_some(Act::Command(callback))).collect()
}

/// A stop is never cancelled, only made harder; any other action is, and PostgreSQL stopped when it has ended.
fn cancel(mode: StepDownMode, view: &View<'_>) -> Vec<Act> {
    let stopping = match &view.seen.job {
        JobView::Running { job: Job::Stop(_), .. } => true,
        JobView::Running { .. } | JobView::Idle => false,
    };
    match mode {
        StepDownMode::ImmediateNoLock | StepDownMode::Immediate if stopping => vec![Act::Fence],
        StepDownMode::ImmediateNoLock | StepDownMode::Immediate => vec![Act::Fence, Act::Cancel],
        StepDownMode::Offline | StepDownMode::Graceful | StepDownMode::StandbyCluster | StepDownMode::Shutdown => {
            if stopping {
                Vec::new()
            } else {
                vec![Act::Cancel]
            }
        }
    }
}

/// The stop that fits a mode (15.1).
fn stop(mode: StepDownMode, view: &View<'_>) -> Stop {
    let (stop_mode, checkpoint, purpose) = match mode {
        StepDownMode::Graceful => (StopMode::Fast, CheckpointFirst::Yes, requested_by(view)),
        StepDownMode::Offline => (StopMode::Fast, CheckpointFirst::No, "demotion".into()),
        StepDownMode::StandbyCluster => (StopMode::Fast, CheckpointFirst::No, "demoting to a standby cluster".into()),
        StepDownMode::Shutdown => (StopMode::Fast, CheckpointFirst::No, "shutdown".into()),
        StepDownMode::Immediate | StepDownMode::ImmediateNoLock => {
            (StopMode::Immediate, CheckpointFirst::No, "starting after demotion".into())
        }
    };
    let synchronous = synchronous::mode(view.settings) != SynchronousMode::Off;
    let timeout = Some(view.settings.primary_stop_timeout).filter(|timeout| synchronous && !timeout.is_zero());
    Stop { mode: stop_mode, checkpoint, timeout, report_shutdown: mode.releases_key(), purpose }
}

fn requested_by(view: &View<'_>) -> String {
    let request = view.cluster().and_then(|cluster| request_for_now(view, cluster));
    request.map_or("demotion".into(), |request| format!("{}: demote", request.value.kind().act()))
}

fn chore(wanted: &Chore, view: &View<'_>) -> Act {
    match wanted {
        Chore::ClearFailover(stamp) => Act::Dcs(DcsWrite::ClearFailover(stamp.clone())),
        Chore::WriteHistory(entries) => Act::Dcs(DcsWrite::SetHistory(entries.clone())),
        Chore::RepairInitialize(id) => set_initialize(view, *id),
        Chore::RepairConfig(config) => Act::Dcs(DcsWrite::SetConfig(config.clone())),
        Chore::SetRole(role) => Act::Command(Command::SetRole(*role)),
        Chore::FireRoleChange(role) => Act::Command(Command::FireRoleChange(*role)),
        Chore::FireOnStart => Act::Command(Command::FireOnStart),
        Chore::CheckpointAfterPromote => Act::Command(Command::CheckpointAfterPromote),
        Chore::ResumeReplay => Act::Command(Command::ResumeReplay),
        Chore::PutHistoriesAside => Act::Command(Command::PutHistoriesAside),
        Chore::SetSync { sync, judged } => Act::Dcs(DcsWrite::SetSync { sync: sync.clone(), judged: judged.clone() }),
        Chore::DeleteSync(judged) => Act::Dcs(DcsWrite::DeleteSync(judged.clone())),
        Chore::SetSyncNames(names) => Act::Command(Command::SetSyncNames(names.clone())),
        Chore::SyncSlots(plan) => Act::Command(Command::SyncSlots(plan.clone())),
    }
}
