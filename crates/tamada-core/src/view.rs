//! What a decision may look at: the world as observed in this pass, our settings, what we remember, and the time.
//! Made once per pass, never mended; what a decision lacks it asks for ([`crate::Step::Ask`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    Cluster, DataDirInfo, Divergence, Document, HistoryFile, Job, Live, Lsn, Me, MemberName, Mono, Now, PeerResponse,
    PostgresFacts, Probe, RecoveryMatch, Role, Settings, ShutdownPosition, State, SystemId, Timeline,
    TimelineFingerprint, Upstream,
};

use crate::AgentState;
use crate::decision::CompareWith;
use crate::failsafe::FailsafeAcks;

/// Something that was looked at, or could not be. Not seeing is a fact too.
#[derive(Clone, PartialEq, Debug)]
pub enum DcsRead<T> {
    /// `at`: when we began to look.
    Fresh {
        at: Mono,
        fact: T,
    },
    Unreachable {
        since: Mono,
        error: String,
    },
}

/// The world in this pass.
#[derive(Clone, PartialEq, Debug)]
pub struct Observation {
    pub cluster: DcsRead<Arc<Cluster>>,
    pub postgres: Arc<PostgresFacts>,
    pub job: JobView,
    pub gathered: Gathered,
}

/// The long action, as this pass sees it.
#[derive(Clone, PartialEq, Debug)]
pub enum JobView {
    Idle,
    Running {
        job: Job,
        since: Mono,
        /// What the job says PostgreSQL is doing.
        state: Option<State>,
        /// A stop reported that pg_control says "shut down" although the postmaster still lives.
        shut_down: Option<ShutdownPosition>,
    },
}

/// Facts gathered on request. `None`: not asked in this pass.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Gathered {
    pub peers: Option<BTreeMap<MemberName, PeerResponse>>,
    pub recovery_match: Option<(Upstream, RecoveryMatch)>,
    pub divergence: BTreeMap<CompareWith, Divergence>,
    /// The inner `None`: there is no such file.
    pub history_file: Option<Option<HistoryFile>>,
    /// The inner `None`: its first record is not here.
    pub fingerprint: Option<Option<TimelineFingerprint>>,
    /// What the others said to our leading on without the store.
    pub failsafe_acks: Option<Box<FailsafeAcks>>,
    /// How our renewal in this pass ended.
    pub renewal: Option<crate::WriteOutcome>,
}

/// One member to be asked for its status, and how long an answer is worth waiting for.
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
    /// The cluster as read in this pass; `None` while the store is dark.
    pub fn cluster(&self) -> Option<&'a Arc<Cluster>> {
        match &self.observed.cluster {
            DcsRead::Fresh { fact, .. } => Some(fact),
            DcsRead::Unreachable { .. } => None,
        }
    }

    /// What was found in this pass about our data beside that server's.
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

    /// Whether PostgreSQL is writable, as far as can be known: by its own word, else by process and role (postgres.md
    /// 3.4), so that a slow primary is not demoted for a monitoring failure.
    pub fn is_primary(&self) -> bool {
        match &self.postgres().probe {
            Probe::Live(live) => live.is_primary(),
            Probe::Skipped | Probe::Rejecting | Probe::Failed { .. } => {
                self.is_running() && self.postgres().role.is_primary()
            }
        }
    }

    /// PostgreSQL was told to promote itself and has not done so yet. It will, whatever becomes of our lock: only its end
    /// takes the wish back.
    pub fn is_promoting(&self) -> bool {
        self.is_running() && !self.is_primary() && self.role() == Role::Promoted
    }

    pub fn role(&self) -> Role {
        self.postgres().role
    }

    pub fn system_id(&self) -> Option<SystemId> {
        self.present().and_then(|present| present.system_id)
    }

    /// Which timelines led to ours.
    pub fn history(&self) -> &'a [(Timeline, Lsn)] {
        self.present().map(|present| present.history.as_slice()).unwrap_or_default()
    }

    /// With what our timeline began.
    pub fn fingerprint(&self) -> Option<TimelineFingerprint> {
        self.present().and_then(|present| present.fingerprint)
    }

    pub fn wal_position(&self) -> Option<Lsn> {
        self.live().map(Live::wal_position).filter(|lsn| !lsn.is_zero())
    }

    /// Our own timeline: a primary's current one, a standby's by IDENTIFY_SYSTEM, else its receiver's.
    pub fn timeline(&self) -> Option<Timeline> {
        let live = self.live()?;
        match &live.recovery {
            tamada_model::RecoveryStatus::Primary { timeline, .. } => Some(*timeline),
            tamada_model::RecoveryStatus::Standby(standby) => {
                standby.timeline.or_else(|| standby.receiver.as_ref().and_then(|receiver| receiver.timeline))
            }
        }
    }

    pub fn has_lock(&self) -> bool {
        self.cluster().and_then(|cluster| cluster.leader_name()) == Some(&self.me.name)
    }

    /// A pg_rewind was cut short here: the files may be a mixture.
    pub fn has_unfinished_rewind(&self) -> bool {
        self.present().is_some_and(|present| present.unfinished_rewind)
    }
}
