//! What is known about the managed PostgreSQL: facts with the time they were true, never guesses.

use std::fmt;

use serde_json::Value;

use crate::{
    CopiedSlots, Lsn, MemberName, Mono, PendingRestart, PgMajor, PgVersion, Role, State, Synchronous, SystemId,
    Timeline, TimelineFingerprint, Wall,
};

/// Everything the sampler learnt in one look.
#[derive(Clone, PartialEq, Debug)]
pub struct PostgresFacts {
    pub observed_at: Mono,
    pub data: DataDir,
    pub process: Process,
    pub probe: Probe,
    /// What the last job or command left behind; `crashed` is never written here but inferred (ha-loop.md 4.7).
    pub state: State,
    /// What this instance is, as far as the supervisor brought it there (ha-loop.md 4.5, 4.6).
    pub role: Role,
    pub pending_restart: PendingRestart,
    pub pending_configuration: crate::PendingConfiguration,
    /// Whether any start, stop, restart or role change was done by this agent, or its instance was adopted and
    /// announced (ha-loop.md 3, "callback called").
    pub callback_called: bool,
    /// `pg_rewind` is switched on, present, and the cluster has checksums or `wal_log_hints` (ha-loop.md 23.1).
    pub can_rewind: bool,
    /// What the last rewind took back; `None`: nothing, or not known.
    pub discarded: Option<Discarded>,
    /// Of a standby that is to have permanent logical slots. `None`: not known yet since it was started.
    pub copied_slots: Option<CopiedSlots>,
}

/// What a failover may have lost, as the new leader knows it: whatever was written after `from`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PotentialLoss {
    /// Who had led; `None`: we have not seen it.
    pub leader: Option<MemberName>,
    /// Where the new one leads on.
    pub from: Lsn,
    /// The end of the WAL, as the last leader told it last. It may have gone on.
    pub last_reported: Lsn,
}

impl PotentialLoss {
    /// What the last leader had told of.
    pub fn known_bytes(&self) -> u64 {
        (self.last_reported - self.from).bytes()
    }
}

impl fmt::Display for PotentialLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.leader {
            Some(leader) => write!(f, "what {leader} wrote after {}", self.from)?,
            None => write!(f, "what was written after {}", self.from)?,
        }
        match self.known_bytes() {
            0 => Ok(()),
            bytes => write!(f, ", {bytes} bytes or more"),
        }
    }
}

/// WAL that was written here, and that nobody who led on has had.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Discarded {
    pub timeline: Timeline,
    /// Where the cluster left that timeline.
    pub from: Lsn,
    pub to: Lsn,
    /// The commits in it; `None`: not counted.
    pub transactions: Option<u64>,
}

impl fmt::Display for Discarded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.transactions {
            Some(1) => f.write_str("1 transaction, ")?,
            Some(transactions) => write!(f, "{transactions} transactions, ")?,
            None => {}
        }
        write!(f, "{} bytes of WAL from {} to {}", (self.to - self.from).bytes(), self.from, self.to)
    }
}

impl PostgresFacts {
    /// By its own word, else by what it was started as: for whoever has not taken charge of it, and knows no role.
    pub fn may_be_writable(&self) -> bool {
        let standby = match &self.data {
            DataDir::DataDirInfo(present) => present.recovery_configured,
            DataDir::Empty | DataDir::Unreadable(_) => false,
        };
        match &self.probe {
            Probe::Live(live) => live.is_primary(),
            Probe::Skipped | Probe::Rejecting | Probe::Failed { .. } => self.process.is_running() && !standby,
        }
    }
}

/// The data directory.
#[derive(Clone, PartialEq, Debug)]
pub enum DataDir {
    /// Absent, or nothing in it but dot-files and `lost+found`.
    Empty,
    /// Could not be looked at: the operating system's words.
    Unreadable(String),
    DataDirInfo(Box<DataDirInfo>),
}

impl DataDir {
    pub fn present(&self) -> Option<&DataDirInfo> {
        match self {
            DataDir::DataDirInfo(present) => Some(present),
            DataDir::Empty | DataDir::Unreadable(_) => None,
        }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct DataDirInfo {
    /// `None`: `PG_VERSION` missing or unreadable.
    pub major: Option<PgMajor>,
    /// From pg_control; `None` if it could not be read.
    pub system_id: Option<SystemId>,
    /// pg_controldata; refreshed whenever no postmaster runs, and when asked for.
    pub control: Option<Control>,
    pub backup_label: bool,
    /// `standby.signal`, `recovery.signal` or (before 12) `recovery.conf` exists.
    pub recovery_configured: bool,
    /// A pg_rewind began here and never ended (agent or machine died): the files may be a mixture. Rewind again or
    /// clone; the start jobs refuse to run PostgreSQL on it.
    pub unfinished_rewind: bool,
    /// The newest timeline whose history file lies in `pg_wal`, as PostgreSQL counts: without a gap from the one that
    /// pg_control names. A standby goes on to it, even if it has replayed nothing of it yet. `None`: not known.
    pub newest_timeline: Option<Timeline>,
    /// The timelines that led to the one on which a running server is, and where each was left; oldest first. Empty: not
    /// known, or it is the first one.
    pub history: Vec<(Timeline, Lsn)>,
    /// Of the timeline on which a running server is. `None`: not known, or the first one.
    pub fingerprint: Option<TimelineFingerprint>,
    /// Of a later one, of which a running standby has WAL that it has not replayed yet.
    pub received_fingerprint: Option<TimelineFingerprint>,
}

impl Control {
    /// The timeline that the data is on, as far as it is written down.
    pub fn timeline(&self) -> Option<Timeline> {
        self.checkpoint_timeline.max(self.min_recovery_end_timeline)
    }
}

/// The lines of pg_controldata that decisions use (postgres.md 6.2).
#[derive(Clone, PartialEq, Debug)]
pub struct Control {
    pub state: ControlState,
    pub checkpoint: Lsn,
    pub checkpoint_timeline: Option<Timeline>,
    pub min_recovery_end: Lsn,
    pub min_recovery_end_timeline: Option<Timeline>,
    pub wal_log_hints: bool,
    pub checksums: bool,
    /// The full output, in order, for the log.
    pub lines: Vec<(String, String)>,
}

/// "Database cluster state" of pg_controldata.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ControlState {
    StartingUp,
    ShutDown,
    ShutDownInRecovery,
    ShuttingDown,
    InCrashRecovery,
    InArchiveRecovery,
    InProduction,
    Unknown,
}

impl ControlState {
    pub fn parse(text: &str) -> Self {
        match text.trim() {
            "starting up" => ControlState::StartingUp,
            "shut down" => ControlState::ShutDown,
            "shut down in recovery" => ControlState::ShutDownInRecovery,
            "shutting down" => ControlState::ShuttingDown,
            "in crash recovery" => ControlState::InCrashRecovery,
            "in archive recovery" => ControlState::InArchiveRecovery,
            "in production" => ControlState::InProduction,
            _ => ControlState::Unknown,
        }
    }

    /// A former primary that did not end cleanly (ha-loop.md 8.6).
    pub fn is_dirty_primary(self) -> bool {
        match self {
            ControlState::InProduction | ControlState::ShuttingDown | ControlState::InCrashRecovery => true,
            ControlState::StartingUp
            | ControlState::ShutDown
            | ControlState::ShutDownInRecovery
            | ControlState::InArchiveRecovery
            | ControlState::Unknown => false,
        }
    }
}

/// The postmaster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Process {
    Absent,
    /// `started`: what `postmaster.pid` says, whole seconds.
    Running {
        pid: u32,
        started: Wall,
    },
}

impl Process {
    pub fn is_running(&self) -> bool {
        match self {
            Process::Absent => false,
            Process::Running { .. } => true,
        }
    }
}

/// What PostgreSQL says when asked.
#[derive(Clone, PartialEq, Debug)]
pub enum Probe {
    /// Not asked: no postmaster, or a job is at work on it.
    Skipped,
    /// Alive but rejects connections: starting up, or shutting down.
    Rejecting,
    /// Alive but did not answer in time, or the query failed.
    Failed {
        error: String,
    },
    Live(Box<Live>),
}

impl Probe {
    pub fn live(&self) -> Option<&Live> {
        match self {
            Probe::Live(live) => Some(live),
            Probe::Skipped | Probe::Rejecting | Probe::Failed { .. } => None,
        }
    }
}

/// The monitoring query's answer (postgres.md 3).
#[derive(Clone, PartialEq, Debug)]
pub struct Live {
    pub server_version: PgVersion,
    pub postmaster_start_time: Wall,
    pub recovery: RecoveryStatus,
    pub replication: Vec<WalSender>,
    pub slots: Vec<Slot>,
    /// The current setting; empty when none. Versions before 12: from the recovery configuration.
    pub restore_command: String,
    pub synchronous: Synchronous,
}

impl Live {
    pub fn is_primary(&self) -> bool {
        match self.recovery {
            RecoveryStatus::Primary { .. } => true,
            RecoveryStatus::Standby(_) => false,
        }
    }

    pub fn standby(&self) -> Option<&Standby> {
        match &self.recovery {
            RecoveryStatus::Primary { .. } => None,
            RecoveryStatus::Standby(standby) => Some(standby),
        }
    }

    /// The position that is published and compared in the race: a primary's flush position, a standby's largest of
    /// received, written and replayed (ha-loop.md 1.7).
    pub fn wal_position(&self) -> Lsn {
        match &self.recovery {
            RecoveryStatus::Primary { flushed, .. } => *flushed,
            RecoveryStatus::Standby(standby) => {
                standby.received.unwrap_or_default().max(standby.replayed.unwrap_or_default())
            }
        }
    }

    /// postgres.md 3.5
    pub fn replication_state(&self) -> Option<&'static str> {
        let standby = self.standby()?;
        if standby.receiver.as_ref().is_some_and(|receiver| receiver.status == "streaming") {
            Some("streaming")
        } else if !self.restore_command.is_empty() {
            Some("in archive recovery")
        } else {
            None
        }
    }

    pub fn is_streaming(&self) -> bool {
        self.replication_state() == Some("streaming")
    }
}

#[derive(Clone, PartialEq, Debug)]
pub enum RecoveryStatus {
    /// Not in recovery.
    Primary {
        timeline: Timeline,
        flushed: Lsn,
    },
    Standby(Box<Standby>),
}

/// An instance in recovery.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Standby {
    /// Largest of received-and-flushed and (13+) written; `None` before anything was received.
    pub received: Option<Lsn>,
    pub replayed: Option<Lsn>,
    pub replayed_at: Option<Wall>,
    pub replay_paused: bool,
    pub local_wal: LocalWal,
    /// The WAL receiver, if there is one; its timeline is told only with a latest end position (postgres.md 3.1).
    pub receiver: Option<WalReceiver>,
    /// By IDENTIFY_SYSTEM on a local replication connection (postgres.md 3.7); cached while it fits the leader's.
    pub timeline: Option<Timeline>,
}

/// Whether a standby has come to the end of what it had when it was started. Until then it has more than it says: it lets
/// clients in as soon as its data is consistent, and tells what it has received only when it streams again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LocalWal {
    #[default]
    Replayed,
    Replaying,
    /// By `recovery_min_apply_delay`, or a pause.
    Delayed,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WalReceiver {
    pub status: String,
    pub timeline: Option<Timeline>,
    pub slot_name: String,
    pub conninfo: String,
    pub latest_end: Option<Lsn>,
}

/// One row of `pg_stat_replication` joined with activity.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WalSender {
    pub pid: i32,
    pub usename: String,
    pub application_name: String,
    pub client_addr: Option<String>,
    pub state: String,
    pub sync_state: String,
    pub sync_priority: i32,
    pub written: Option<Lsn>,
    pub flushed: Option<Lsn>,
    pub replayed: Option<Lsn>,
}

/// One replication slot (postgres.md 15.9).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Slot {
    pub name: String,
    pub logical: bool,
    pub active: bool,
    pub xmin: Option<u32>,
    pub catalog_xmin: Option<u32>,
    pub restart_lsn: Option<Lsn>,
    pub confirmed_flush_lsn: Option<Lsn>,
    pub database: Option<String>,
    pub plugin: Option<String>,
    pub wal_status: Option<String>,
    /// PostgreSQL itself keeps it in step on standbys (from release 17 on), and this is not such a copy.
    pub failover: bool,
}

impl Slot {
    /// WAL that it needs is gone, and PostgreSQL keeps nothing for it any more.
    pub fn is_lost(&self) -> bool {
        self.wal_status.as_deref() == Some("lost")
    }
}

/// The raw material of the question "has this data directory left the leader's history?" (ha-loop.md 23.5). The
/// verdict is the core's.
#[derive(Clone, PartialEq, Debug)]
pub enum Divergence {
    ReadError(ReadError),
    Compared(Box<Comparison>),
}

/// Whose side of the comparison could not be read, and why. Looking again may help with either; what else may be done
/// depends on whose it is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadError {
    /// It is gone, or about to come, or cut off. When it is back it may be on any history: nothing follows from that.
    Leader(String),
    /// A crash, a server that does not answer, or a rewind that was cut short left it like that. The leader was not asked.
    Local(String),
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadError::Leader(why) => write!(f, "the leader cannot be asked: {why}"),
            ReadError::Local(why) => write!(f, "our own data cannot be read: {why}"),
        }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct Comparison {
    pub local_timeline: Timeline,
    pub local_lsn: Lsn,
    /// A standby, or stopped as one.
    pub in_recovery: bool,
    /// Where our server would go on to by itself: as [`Present::newest_timeline`], if its history goes through our
    /// position.
    pub newest_timeline: Timeline,
    /// The history of that timeline: (parent timeline, switchpoint), oldest first. `None`: its file is not here.
    pub local_history: Option<Vec<(Timeline, Lsn)>>,
    pub leader_timeline: Timeline,
    /// The history of the leader's timeline. `None`: not obtained.
    pub leader_history: Option<Vec<(Timeline, Lsn)>>,
    /// Why the leader cannot be taken for a primary: it is in recovery, or did not answer that question. Its timeline may
    /// change any moment. `None`: it is one.
    pub leader_unready: Option<String>,
    /// The leader is unready and on no later timeline, and our WAL, replayed or not, goes on where its own ends.
    pub ahead_of_leader: bool,
    /// A history file of another timeline is here that had the number of the leader's, or a later one: PostgreSQL looks at
    /// the newest only, and never gets to the leader's timeline.
    pub stale_history_file: Option<StaleHistoryFile>,
    pub common_timeline: CommonTimeline,
    /// Of `newest_timeline`. `None`: its first record is not here, or it is the cluster's first timeline.
    pub local_fingerprint: Option<TimelineFingerprint>,
    /// For a cleanly stopped former primary: the end of its shutdown checkpoint record; `None` when unknown.
    pub shutdown_checkpoint_end: Option<Lsn>,
}

/// What such a file does to a standby.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StaleHistoryFile {
    /// The file tells that ours was left before our position. PostgreSQL sees that, and goes on as soon as the file is gone.
    Blocks,
    /// By the numbers the file leads on from our position. PostgreSQL has taken it for its way, and must be started without
    /// it.
    Followed,
}

/// A timeline, and where it left which other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimelineStart {
    pub timeline: Timeline,
    pub from: (Timeline, Lsn),
}

/// The timelines of a history, (parent timeline, switchpoint), that ends with `last`, oldest first: all of them but the
/// very first, which began with the cluster.
pub fn timeline_starts(history: &[(Timeline, Lsn)], last: Timeline) -> impl Iterator<Item = TimelineStart> {
    let timelines = history.iter().skip(1).map(|(timeline, _)| *timeline).chain(std::iter::once(last));
    history.iter().zip(timelines).map(|(from, timeline)| TimelineStart { timeline, from: *from })
}

/// The last timeline on which we and the leader were, as the histories tell it: the same bytes here and there? Two
/// timelines that left the same one at the same place have one history, and nothing else tells them apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommonTimeline {
    Same,
    /// There are two of this number.
    Other(Timeline),
    /// Of no interest, or not to be had here or there.
    Unknown,
}

/// A peer's answer to `GET /patroni`, as far as the race cares (ha-loop.md 12.9).
#[derive(Clone, PartialEq, Debug)]
pub enum PeerResponse {
    Unreachable {
        error: String,
    },
    /// Its PostgreSQL is on its way: where its WAL ends will be known soon.
    Starting,
    /// Its agent lives, and does not tell where PostgreSQL is. As good as silent, but for who must be known not to lead.
    WithoutWal {
        error: String,
        role: Option<Role>,
    },
    Answered(Box<PeerStatus>),
}

#[derive(Clone, PartialEq, Debug, Default)]
pub struct PeerStatus {
    pub in_recovery: bool,
    /// max(received, replayed) of a standby; zero for a primary.
    pub position: Lsn,
    /// What a standby has replayed.
    pub replayed: Lsn,
    /// It was started lately, and has more than it says. The original does not tell.
    pub replays_local_wal: bool,
    pub timeline: Option<Timeline>,
    /// The last of those that led to it, and where each was left; oldest first. The original does not tell.
    pub history: Vec<(Timeline, Lsn)>,
    /// Of that timeline. `None`: it does not know, or does not tell (the original never does).
    pub fingerprint: Option<TimelineFingerprint>,
    pub tags: crate::Tags,
    pub watchdog_failed: bool,
    /// It leads without the store, or lets another one do so.
    pub failsafe_active: bool,
    /// It may have let another one do so before it was started.
    pub failsafe_unknown: bool,
    /// It may have confirmed commits before it was restored from a backup, and lack them now.
    pub restored: bool,
    /// The body, for the log line.
    pub body: Value,
}

impl PeerStatus {
    /// Without the store.
    pub fn may_have_acked_failsafe(&self) -> bool {
        self.failsafe_active || self.failsafe_unknown
    }
}

/// How the running recovery configuration compares with the wanted one (postgres.md 11.7).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecoveryMatch {
    Same,
    /// A reload puts it right.
    Reload(ConfiguredUpstream),
    Restart,
}

/// Whom the recovery configuration in force asks for WAL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConfiguredUpstream {
    /// As it should; something else is to be put right.
    Wanted,
    Another,
    None,
}

/// A local timeline history file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryFile {
    pub timeline: Timeline,
    pub lines: Vec<(u32, Lsn, String)>,
    /// Modification time of the file, ISO 8601 with the local zone.
    pub modified: String,
}
