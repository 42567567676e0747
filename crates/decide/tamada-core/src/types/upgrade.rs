//! What the agent remembers during a major upgrade, and the reasons for its decisions.

use std::time::Duration;

use tamada_model::{MemberName, Mono, Upgrade, UpgradeCheck, UpgradePhase, UpgradeTask};

use crate::types::decision::Ineligible;

/// Nothing here has to survive the agent: a new agent repeats the current phase's work, or aborts.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct UpgradeState {
    /// The upgrade's ID and phase as last read, and when this agent first read them.
    pub phase: Option<(u64, UpgradePhase, Mono)>,
    pub previous_phase_took: Duration,
    /// The upgrade was aborted after the primary's stop was due, and this agent has not started PostgreSQL since.
    pub restarts_after_abort: bool,
    /// Why the last job of this phase failed.
    pub job_error: Option<String>,
    pub task: Option<RunningTask>,
    /// The last task that ran to its end in this phase.
    pub task_end: Option<TaskEnd>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct RunningTask {
    pub id: u64,
    pub task: UpgradeTask,
    pub cancelled: bool,
}

#[derive(Clone, PartialEq, Debug)]
pub struct TaskEnd {
    pub task: UpgradeTask,
    pub result: Result<UpgradeCheck, String>,
    pub at: Mono,
}

impl UpgradeState {
    pub fn observe(&mut self, upgrade: Option<&Upgrade>, now: Mono) {
        let read = upgrade.map(|upgrade| (upgrade.plan.id, upgrade.phase));
        if read != self.phase.map(|(id, phase, _)| (id, phase)) {
            *self = Self {
                phase: read.map(|(id, phase)| (id, phase, now)),
                previous_phase_took: self.time_in_phase(now),
                restarts_after_abort: matches!(read, Some((_, UpgradePhase::Aborted)))
                    && self.phase.is_some_and(|(_, last, _)| last.interrupts_writes()),
                task: self.task.take(),
                ..Self::default()
            };
        }
    }

    pub fn time_in_phase(&self, now: Mono) -> Duration {
        self.phase.map_or(Duration::ZERO, |(_, _, since)| now.since(since))
    }

    pub fn is_in(&self, wanted: UpgradePhase) -> bool {
        self.phase.is_some_and(|(_, phase, _)| phase == wanted)
    }
}

/// This member's part in a major upgrade.
#[derive(Clone, PartialEq, Debug)]
pub enum UpgradeStatus {
    /// This member moves the upgrade to the next phase.
    Entering(UpgradePhase),
    Reporting,
    Stopping,
    Replaying,
    /// A job begins; carries its name.
    Running(String),
    /// The running job belongs to a phase that has ended.
    Cancelling,
    /// This member has nothing more to do in the phase.
    Waiting(UpgradePhase),
    WaitingFor(Vec<MemberName>),
    TakingLock,
    StartingPrimary,
    MayNotLead(Ineligible),
    /// This member cannot make its data usable, so another one has to lead.
    ReleasingLock,
    Reserve,
    ClusterPaused,
    /// See [`tamada_model::Cluster::lost_reserve`].
    ReserveLost,
    /// The local data is in the middle of an upgrade of which the DCS has no record.
    Unrecorded,
    /// The local data is of the version that the cluster has left, and is kept.
    Missed,
    /// The same, on a member that took part, and so will be cloned.
    WaitingToClone,
}

impl UpgradeStatus {
    pub fn message(&self) -> String {
        let text = match self {
            Self::Entering(phase) => format!("entering phase \"{}\"", phase.text()),
            Self::Reporting => "reporting this member's progress".into(),
            Self::Stopping => "stopping PostgreSQL".into(),
            Self::Replaying => "waiting for the replay of the primary's shutdown checkpoint".into(),
            Self::Running(job) => format!("beginning {job}"),
            Self::Cancelling => "cancelling work that is no longer needed".into(),
            Self::Waiting(phase) => format!("waiting for the end of phase \"{}\"", phase.text()),
            Self::WaitingFor(members) => {
                format!("waiting for {}", members.iter().map(MemberName::as_str).collect::<Vec<_>>().join(", "))
            }
            Self::TakingLock => "taking the leader lock".into(),
            Self::StartingPrimary => "starting the primary".into(),
            Self::MayNotLead(_) => "this member may not become the leader yet".into(),
            Self::ReleasingLock => "releasing the leader lock, because the data cannot be started".into(),
            Self::Reserve => "this member is the reserve, and stays stopped".into(),
            Self::ReserveLost => "the reserve was lost after the rollback".into(),
            Self::ClusterPaused => "waiting for the cluster to be resumed".into(),
            Self::Unrecorded => "the DCS has no record of this member's unfinished upgrade".into(),
            Self::Missed => "this member has to be reinitialized".into(),
            Self::WaitingToClone => "waiting to replace the local data from the primary".into(),
        };
        format!("major upgrade: {text}")
    }
}
