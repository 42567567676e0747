//! One host's PostgreSQL: its data directory, its processes, and the state that the agent's supervisor keeps.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    ControlState, CopyProofs, Lsn, Role, Slot, SlotPlan, State, SystemId, Timeline, TimelineFingerprint,
};

use super::commit::SyncNames;
use super::job::RunningJob;
use super::{ConnectionId, Incarnation, Step};
use crate::wal::{BranchId, Point, Wal, WriteId};
use crate::{Host, Moment};

#[derive(Debug)]
pub(crate) struct Node {
    pub data: Data,
    pub server: Option<Server>,
    pub supervisor: Supervisor,
    pub work: Option<RunningJob>,
    pub faults: Faults,
    /// The `synchronous_standby_names` that the server has loaded.
    pub sync: SyncNames,
    /// A different value in the configuration file that the server has not reloaded yet.
    pub sync_unread: Option<SyncNames>,
    /// The checkpointer has told the backends that commits must wait.
    pub commits_wait: bool,
    /// How many reloads the checkpointer was sent, and (next field) how many it has processed.
    pub sync_reloads: u32,
    pub sync_reloads_done: u32,
    /// Until then the checkpointer is syncing files and processes no reload.
    pub checkpointer_busy_until: Moment,
    /// Changes at each start, exit and crash restart, so that steps for an earlier server are ignored.
    pub incarnation: Incarnation,
    pub connection_count: ConnectionId,
    /// The server whose promotion never ends, and since when.
    pub hung_promotion: Option<(Incarnation, Moment)>,
    /// `hot_standby_feedback`
    pub feedback: bool,
}

/// The data directory.
#[derive(Clone, Debug)]
pub(crate) enum Data {
    None,
    /// The remains of an interrupted clone or initdb. The agent reports them as an empty directory.
    Partial,
    Files(Box<Files>),
}

/// A data directory that contains a database.
#[derive(Clone, Debug)]
pub(crate) struct Files {
    pub system_id: SystemId,
    /// The end of the flushed WAL.
    pub end: Point,
    pub control: Control,
    pub standby_signal: bool,
    /// `primary_conninfo`
    pub upstream: Option<Host>,
    pub backup_label: bool,
    pub replaced: Option<tamada_model::Replaced>,
    /// The source branch of an interrupted pg_rewind.
    pub unfinished_rewind: Option<BranchId>,
    pub slots: BTreeMap<String, Slot>,
    /// The newest timeline with a history file here. A standby recovers towards it, and a promotion uses the next ID.
    pub newest: BranchId,
    /// Includes timelines whose history files the agent has moved aside.
    pub highest_timeline_used: Timeline,
    /// Older WAL has been removed.
    pub wal_from: Lsn,
    /// `wal_from` when this data was cloned, and (next field) when its last slot was created.
    pub wal_from_when_copied: Lsn,
    pub wal_from_when_slot_made: Lsn,
    /// initdb has created the data, and the bootstrap has not finished.
    pub is_new: bool,
    /// The timeline fingerprints that the agent has saved.
    pub fingerprints: BTreeMap<Timeline, TimelineFingerprint>,
}

/// pg_control.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Control {
    pub state: ControlState,
    /// The start of the last checkpoint record.
    pub checkpoint: Lsn,
    pub checkpoint_timeline: Timeline,
    /// The end of that record, if it is a primary's shutdown checkpoint.
    pub checkpoint_end: Option<Lsn>,
    /// The minimum recovery point: a standby's data is consistent only from here on.
    pub min_recovery: Option<(Timeline, Lsn)>,
}

impl Control {
    /// Whether the server was shut down cleanly.
    pub fn is_clean(&self) -> bool {
        match self.state {
            ControlState::ShutDown | ControlState::ShutDownInRecovery => true,
            ControlState::StartingUp
            | ControlState::ShuttingDown
            | ControlState::InCrashRecovery
            | ControlState::InArchiveRecovery
            | ControlState::InProduction
            | ControlState::Unknown => false,
        }
    }
}

/// A postmaster and its children.
#[derive(Debug)]
pub(crate) struct Server {
    pub pid: u32,
    pub launched: Moment,
    pub phase: Phase,
    pub recovery: Option<Recovery>,
    /// Commits that have not been acknowledged yet.
    pub pending: VecDeque<Pending>,
    /// Walsenders whose standbys vanished without closing the connection, and when they time out.
    pub stale_walsenders: BTreeMap<Host, Moment>,
    /// SIGKILL was sent while the disk hung.
    pub kill_pending: bool,
    /// A signal that arrived while the server was frozen or hung.
    pub pending_signal: Option<Signal>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Signal {
    /// Fast shutdown.
    Int,
    /// Immediate shutdown.
    Quit,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// In startup recovery, and rejecting connections.
    Starting,
    Running,
    /// Being promoted. It still reports itself as a standby.
    Promoting,
    /// Clients are disconnected, and the shutdown checkpoint is being written.
    ShuttingDown,
    /// pg_control says "shut down", and the walsenders are sending the remaining WAL.
    Sending,
    /// Only the archiver and the postmaster are left.
    Archiving,
    /// The server has received SIGQUIT.
    Quitting,
}

impl Phase {
    pub fn is_ending(self) -> bool {
        match self {
            Phase::Starting | Phase::Running | Phase::Promoting => false,
            Phase::ShuttingDown | Phase::Sending | Phase::Archiving | Phase::Quitting => true,
        }
    }

    pub fn takes_connections(self) -> bool {
        match self {
            Phase::Running | Phase::Promoting => true,
            Phase::Starting | Phase::ShuttingDown | Phase::Sending | Phase::Archiving | Phase::Quitting => false,
        }
    }
}

/// The recovery state of a standby.
#[derive(Debug)]
pub(crate) struct Recovery {
    pub replayed: Lsn,
    pub replayed_at: Option<Moment>,
    /// The standby is still replaying the WAL that it had at startup, and does not stream yet.
    pub replaying_local_wal: bool,
    /// The standby treats its WAL as belonging to this timeline, although it does not.
    pub wrong_timeline: Option<BranchId>,
    /// A replay step is scheduled.
    pub replaying: bool,
    pub paused: bool,
    /// The last position that the WAL receiver reported. It outlives the receiver.
    pub received: Option<Lsn>,
    pub receiving: Receiving,
    /// `pg_ctl promote` has been run.
    pub promote: bool,
    /// When it last tried to connect.
    pub tried: Option<Moment>,
    /// Why the last attempt was refused, so that the trace shows the reason only once.
    pub refused: Option<&'static str>,
}

#[derive(Debug)]
pub(crate) enum Receiving {
    /// The standby has no upstream, or does not stream at the moment.
    Off,
    /// A connection attempt with this ID is scheduled.
    Waiting(ConnectionId),
    Streaming(Connection),
}

/// A replication connection, with the state of both ends.
#[derive(Debug)]
pub(crate) struct Connection {
    pub id: ConnectionId,
    pub upstream: Host,
    /// The upstream server that accepted the connection.
    pub incarnation: Incarnation,
    /// When the WAL in flight arrives.
    pub in_flight: Option<Moment>,
    /// The current retransmission delay, while the link is cut.
    pub stalled: Option<Duration>,
    /// When the two ends last exchanged a message.
    pub last_contact: Moment,
    /// The flush position that the standby has reported.
    pub confirmed: Option<Lsn>,
    /// The walsender has looked up its priority in `synchronous_standby_names`. On a standby it gets none, and it looks
    /// again only at a reload.
    pub may_be_synchronous: bool,
    /// The end of WAL that the upstream has reported.
    pub latest_end: Lsn,
    /// When the upstream last received `hot_standby_feedback`.
    pub fed_back: Option<Moment>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Pending {
    pub write: WriteId,
    pub at: Point,
    /// The commit is flushed locally, and waits only for standbys.
    pub local: bool,
}

/// The state that `tamada-postgres` keeps between probes. It is lost when the agent exits.
#[derive(Clone, Debug)]
pub(crate) struct Supervisor {
    pub role: Role,
    pub state: State,
    pub callback_called: bool,
    /// The adopted server has not answered yet whether it was told to promote.
    pub may_be_promoting: bool,
    pub bootstrapping: bool,
    /// A callback is due when the starting server becomes ready.
    pub pending_callback: bool,
    /// The cached pg_controldata output. It is re-read whenever no postmaster runs.
    pub control: Option<Control>,
    /// The cached timeline of a standby. It is re-read only if it differs from the leader's.
    pub timeline: Cell<Option<Timeline>>,
    /// Consecutive failed rewinds from a healthy leader.
    pub failed_rewinds: u32,
    /// Whether the agent manages `synchronous_standby_names`. `None`: it has not read its configuration yet.
    pub manages_sync_names: Option<bool>,
    /// The value that the agent wants.
    pub sync_names: Option<SyncNames>,
    /// The latest slot plan, until it is applied.
    pub slot_plan: Option<Arc<SlotPlan>>,
    /// Queued writes of `synchronous_standby_names`. `None` writes whatever value is wanted at that time.
    pub sync_names_writers: VecDeque<Option<SyncNames>>,
    /// The last write failed or there was none, so the file must be rewritten whatever it contains.
    pub conf_is_indeterminate: bool,
    /// What the agent has verified about its copies of logical slots. A restart of the postmaster resets it.
    pub copies: CopyProofs,
}

impl Supervisor {
    pub fn new() -> Self {
        Self {
            role: Role::Uninitialized,
            state: State::Stopped,
            callback_called: false,
            may_be_promoting: false,
            bootstrapping: false,
            pending_callback: false,
            control: None,
            timeline: Cell::new(None),
            failed_rewinds: 0,
            manages_sync_names: None,
            sync_names: None,
            sync_names_writers: VecDeque::new(),
            conf_is_indeterminate: true,
            slot_plan: None,
            copies: CopyProofs::default(),
        }
    }

    /// Records that a callback ran, or would have run if one were configured.
    pub fn fire_callback(&mut self) {
        self.callback_called |= !self.bootstrapping;
    }

    /// The value that the file should have; `None` leaves it unchanged. Without synchronous mode it is empty.
    pub fn wanted_sync_names(&self) -> Option<SyncNames> {
        match self.manages_sync_names {
            Some(false) => Some(SyncNames::Nobody),
            Some(true) | None => self.sync_names.clone(),
        }
    }

    pub fn forget_data(&mut self) {
        self.control = None;
        self.timeline.set(None);
        self.failed_rewinds = 0;
    }
}

/// The active faults of this host's PostgreSQL.
#[derive(Debug)]
pub(crate) struct Faults {
    /// SIGSTOP to all of its processes.
    pub frozen: bool,
    /// The disk does not respond.
    pub hung: bool,
    /// When `frozen` or `hung` last began.
    pub stalled_since: Moment,
    /// Since when the checkpointer is stopped. The server goes on committing until it is killed.
    pub checkpointer_stopped: Option<(Incarnation, Moment)>,
    /// The steps that came due during the stall.
    pub postponed: Vec<Step>,
    pub off: bool,
    pub slow: u32,
    pub disk_full: bool,
    pub starts_fail: u32,
    pub clones_fail: u32,
    pub rewinds_fail: u32,
    pub stop_takes: Option<Duration>,
    pub replay_lag: Duration,
    /// The next promotion hangs until the server is stopped.
    pub promotion_hangs: bool,
    pub archiver_hangs: bool,
}

impl Faults {
    pub fn none() -> Self {
        Self {
            frozen: false,
            hung: false,
            stalled_since: Moment::default(),
            checkpointer_stopped: None,
            postponed: Vec::new(),
            off: false,
            slow: 1,
            disk_full: false,
            starts_fail: 0,
            clones_fail: 0,
            rewinds_fail: 0,
            stop_takes: None,
            replay_lag: Duration::ZERO,
            promotion_hangs: false,
            archiver_hangs: false,
        }
    }

    pub fn is_stalled(&self) -> bool {
        self.frozen || self.hung
    }
}

impl Node {
    pub fn new() -> Self {
        Self {
            data: Data::None,
            server: None,
            supervisor: Supervisor::new(),
            work: None,
            faults: Faults::none(),
            sync: SyncNames::Nobody,
            sync_unread: None,
            commits_wait: false,
            sync_reloads: 0,
            sync_reloads_done: 0,
            checkpointer_busy_until: Moment::default(),
            incarnation: 0,
            connection_count: 0,
            hung_promotion: None,
            feedback: false,
        }
    }

    pub fn files(&self) -> Option<&Files> {
        match &self.data {
            Data::None | Data::Partial => None,
            Data::Files(files) => Some(files),
        }
    }

    pub fn files_mut(&mut self) -> Option<&mut Files> {
        match &mut self.data {
            Data::None | Data::Partial => None,
            Data::Files(files) => Some(files),
        }
    }

    /// The end of the flushed WAL, whether or not a server runs.
    pub fn point(&self) -> Option<Point> {
        self.files().map(|files| files.end)
    }

    pub fn recovery(&self) -> Option<&Recovery> {
        self.server.as_ref()?.recovery.as_ref()
    }

    pub fn recovery_mut(&mut self) -> Option<&mut Recovery> {
        self.server.as_mut()?.recovery.as_mut()
    }

    pub fn connection(&self) -> Option<&Connection> {
        match &self.recovery()?.receiving {
            Receiving::Off | Receiving::Waiting(_) => None,
            Receiving::Streaming(connection) => Some(connection),
        }
    }

    /// The connection with this ID, if it is still the current one.
    pub fn connection_mut(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        match &mut self.recovery_mut()?.receiving {
            Receiving::Off | Receiving::Waiting(_) => None,
            Receiving::Streaming(connection) => Some(connection).filter(|connection| connection.id == id),
        }
    }

    /// Whether the server accepts connections and answers queries.
    pub fn is_responsive(&self) -> bool {
        !self.faults.is_stalled() && self.server.as_ref().is_some_and(|server| server.phase.takes_connections())
    }

    /// Whether the server is a responsive primary.
    pub fn is_writable(&self) -> bool {
        self.is_responsive() && self.server.as_ref().is_some_and(|server| server.recovery.is_none())
    }

    /// A standby's replay position, on the branch that it belongs to.
    pub fn replayed(&self, wal: &Wal) -> Option<Point> {
        let (branch, _) = self.point()?;
        Some(wal.canonical((branch, self.recovery()?.replayed)))
    }
}
