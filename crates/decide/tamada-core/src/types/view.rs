//! The input of a decision: this cycle's observation, the settings, the agent's state and the time. A decision requests
//! any further fact with [`crate::Step::Gather`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    Cluster, DataDirInfo, Divergence, Document, HistoryFile, Job, Live, Lsn, Me, MemberName, Mono, Now, PeerResponse,
    PostgresFacts, Probe, RecoveryMatch, ReportedWal, Role, Settings, ShutdownPosition, State, StoppedPrimary,
    SystemId, Timeline, TimelineFingerprint, Upstream, WriteOutcome,
};

use crate::types::failsafe::FailsafeAcks;
use crate::types::state::AgentState;

/// The result of reading the DCS.
#[derive(Clone, PartialEq, Debug)]
pub enum DcsRead<T> {
    /// `at`: when the read was sent.
    Fresh {
        at: Mono,
        fact: T,
    },
    Unreachable {
        since: Mono,
        error: String,
    },
}

/// Everything that was observed in this cycle.
#[derive(Clone, PartialEq, Debug)]
pub struct Observation {
    pub cluster: DcsRead<Arc<Cluster>>,
    pub postgres: Arc<PostgresFacts>,
    pub job: JobView,
    pub gathered: Gathered,
}

/// The running job, as seen by this cycle.
#[derive(Clone, PartialEq, Debug)]
pub enum JobView {
    Idle,
    Running {
        job: Job,
        since: Mono,
        /// PostgreSQL's state according to the job.
        state: Option<State>,
        /// A stop job found "shut down" in pg_control while the postmaster is still running.
        shut_down: Option<ShutdownPosition>,
    },
}

/// Facts gathered on request. `None`: not requested in this cycle.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Gathered {
    pub peers: Option<BTreeMap<MemberName, PeerResponse>>,
    pub recovery_match: Option<(Upstream, RecoveryMatch)>,
    pub divergence: BTreeMap<CompareWith, Divergence>,
    /// The inner `None`: there is no such file, or the disk did not answer in time.
    pub history_file: Option<Option<HistoryFile>>,
    /// The inner `None`: the timeline's first record is not in the local WAL. An error: the disk did not answer.
    pub fingerprint: Option<Result<Option<TimelineFingerprint>, String>>,
    /// The inner `None`: the data has no unlogged relation, or its WAL does not end with the shutdown checkpoint.
    pub stopped_primary: Option<Option<StoppedPrimary>>,
    /// The other members' responses to `POST /failsafe`.
    pub failsafe_acks: Option<Box<FailsafeAcks>>,
    /// The result of this cycle's lock renewal.
    pub renewal: Option<WriteOutcome>,
}

/// A request for one member's status.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PeerQuery {
    pub name: MemberName,
    pub api_url: String,
    pub timeout: Duration,
}

#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    pub me: &'a Me,
    pub settings: &'a Settings,
    /// The dynamic configuration in force, for repairing a lost `/config`.
    pub dynamic: &'a Document,
    pub observed: &'a Observation,
    pub state: &'a AgentState,
    pub now: Now,
}

impl<'a> View<'a> {
    /// The cluster as read in this cycle; `None` while the DCS is unreachable.
    pub fn cluster(&self) -> Option<&'a Arc<Cluster>> {
        match &self.observed.cluster {
            DcsRead::Fresh { fact, .. } => Some(fact),
            DcsRead::Unreachable { .. } => None,
        }
    }

    /// The result of this cycle's divergence check against that server.
    pub fn divergence(&self, with: CompareWith) -> Option<&'a Divergence> {
        self.observed.gathered.divergence.get(&with)
    }

    pub fn postgres(&self) -> &'a PostgresFacts {
        &self.observed.postgres
    }

    pub fn live(&self) -> Option<&'a Live> {
        self.postgres().probe.live()
    }

    pub fn present(&self) -> Option<&'a DataDirInfo> {
        self.postgres().data.present()
    }

    pub fn is_running(&self) -> bool {
        self.postgres().process.is_running()
    }

    /// Whether PostgreSQL is a primary according to the monitoring query or, if that failed, to its process and role. A
    /// slow primary is therefore not demoted for a monitoring failure.
    pub fn is_primary(&self) -> bool {
        match &self.postgres().probe {
            Probe::Live(live) => live.is_primary(),
            Probe::Skipped | Probe::Rejecting | Probe::Failed { .. } => {
                self.is_running() && self.postgres().role.is_primary()
            }
        }
    }

    /// PostgreSQL was told to promote and has not finished. Only stopping it cancels the promotion.
    pub fn is_promoting(&self) -> bool {
        self.is_running() && !self.is_primary() && self.role() == Role::Promoted
    }

    pub fn role(&self) -> Role {
        self.postgres().role
    }

    pub fn system_id(&self) -> Option<SystemId> {
        self.present().and_then(|present| present.system_id)
    }

    /// The stopped primary, if this cycle has asked for it. The methods about the local WAL then describe that one.
    pub fn stopped_primary(&self) -> Option<&'a StoppedPrimary> {
        self.observed.gathered.stopped_primary.as_ref()?.as_ref()
    }

    /// The local WAL. Its position is zero if PostgreSQL cannot be queried.
    pub fn wal(&self) -> ReportedWal<'a> {
        if let Some(&StoppedPrimary { end, ref history, fingerprint }) = self.stopped_primary() {
            let (timeline, position) = (Some(end.timeline), end.lsn);
            return ReportedWal { timeline, position, replayed: position, newest_timeline: None, history, fingerprint };
        }
        ReportedWal {
            timeline: self.timeline(),
            position: self.wal_position().unwrap_or_default(),
            replayed: self.live().and_then(|live| live.standby()?.replayed).unwrap_or_default(),
            newest_timeline: self.present().and_then(|present| present.newest_timeline),
            history: self.present().map(|present| present.history.as_slice()).unwrap_or_default(),
            fingerprint: self.fingerprint(),
        }
    }

    /// The fingerprint of the local timeline.
    pub fn fingerprint(&self) -> Option<TimelineFingerprint> {
        self.present().and_then(|present| present.fingerprint).or_else(|| self.stopped_primary()?.fingerprint)
    }

    /// Whether [`Self::wal`] describes the local WAL.
    pub fn knows_wal(&self) -> bool {
        self.live().is_some() || self.stopped_primary().is_some()
    }

    pub fn wal_position(&self) -> Option<Lsn> {
        let running = self.live().map(Live::wal_position).filter(|lsn| !lsn.is_zero());
        running.or_else(|| Some(self.stopped_primary()?.end.lsn))
    }

    /// See [`Live::timeline`].
    pub fn timeline(&self) -> Option<Timeline> {
        self.live().and_then(Live::timeline).or_else(|| Some(self.stopped_primary()?.end.timeline))
    }

    /// Whether the running primary has led under this name before the member was renamed.
    pub fn was_named(&self, name: &MemberName) -> bool {
        self.postgres().former_name.as_ref() == Some(name)
    }

    pub fn has_lock(&self) -> bool {
        self.cluster().and_then(|cluster| cluster.leader_name()) == Some(&self.me.name)
    }

    pub fn control_error(&self) -> Option<&str> {
        self.present()?.control_error.as_deref()
    }

    /// Whether another member may be the primary, although the lock names this one: the lock has outlasted this
    /// member's lease, and may be from a backup of the DCS.
    pub fn may_have_successor(&self) -> bool {
        self.state.race.successor_lease_until.is_some_and(|until| self.now.mono < until && !self.settings.pause)
    }

    /// The data was overwritten by a point-in-time recovery that has not been completed on this member.
    pub fn has_unfinished_restore(&self) -> bool {
        self.present().is_some_and(|present| present.unfinished_restore)
    }

    /// A `pg_rewind` was interrupted, so the data directory may be inconsistent.
    pub fn has_unfinished_rewind(&self) -> bool {
        self.present().is_some_and(|present| present.unfinished_rewind)
    }
}

/// The role of the server that a divergence check compares with.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum CompareWith {
    /// The leader or, on a standby leader, the source.
    Leader,
    /// A standby cluster's source, when a comparison with the standby leader is inconclusive.
    Source,
    /// The member that this one cascades from.
    CascadeUpstream,
}

/// The running job.
#[derive(Clone, Copy, Debug)]
pub struct ActiveJob<'v> {
    pub job: &'v Job,
    pub since: Mono,
    pub state: Option<State>,
    pub shut_down: Option<ShutdownPosition>,
}

impl ActiveJob<'_> {
    /// Whether PostgreSQL may be a primary after this job, which includes the restart of a primary.
    pub fn makes_primary(&self, view: &View<'_>) -> bool {
        let restarts = matches!(self.job, Job::Restart { .. });
        self.job.makes_primary() || (restarts && view.role().is_primary())
    }
}
