//! Observed facts about the managed PostgreSQL and its peers.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::formats::or_absent;
use crate::{
    CopiedSlots, Lineage, Lsn, MemberName, Mono, PendingRestart, PgMajor, PgVersion, ReportedWal, Role, State,
    Synchronous, SystemId, Timeline, TimelineFingerprint, WalPoint, Wall,
};

/// The result of one probe of PostgreSQL.
#[derive(Clone, PartialEq, Debug)]
pub struct PostgresFacts {
    pub observed_at: Mono,
    /// When the query was sent. The WAL positions are no older than this.
    pub queried_at: Mono,
    pub data: DataDir,
    pub process: Process,
    pub probe: Probe,
    /// The checks of the disks and the server that are taking long.
    pub overdue: Vec<crate::Overdue>,
    /// When the last login check began, if it has passed and the server has not just crashed.
    pub logged_in_at: Option<Mono>,
    /// New clients fail for a reason of the server's own, even if the agent is connected. This precedes the stall.
    pub logins_fail: bool,
    pub databases: crate::DatabaseLogins,
    /// The state that the last job or command left. `crashed` never appears here; the core infers it.
    pub state: State,
    /// The role that the agent last gave this instance, or found it in.
    pub role: Role,
    pub pending_restart: PendingRestart,
    pub pending_configuration: crate::PendingConfiguration,
    /// What the steps in progress wait for.
    pub waits: Vec<crate::Waiting>,
    /// Whether this agent process has started, stopped or restarted PostgreSQL, changed its role, or run `on_start` for
    /// an adopted instance.
    pub callback_called: bool,
    /// `pg_rewind` is enabled and installed, and the cluster has checksums or `wal_log_hints`.
    pub can_rewind: bool,
    /// Why a standby's recovery does not advance. See also [`PostgresFacts::stuck`].
    pub standstill: Option<Standstill>,
    /// The WAL that the last rewind discarded; `None` if there was none, or it is unknown.
    pub discarded: Option<Discarded>,
    /// Only for a standby with permanent logical slots. `None`: not checked since it was started.
    pub copied_slots: Option<CopiedSlots>,
    /// The name under which the running primary has led, if the member was renamed since.
    pub former_name: Option<MemberName>,
    /// `None` until this agent has compared its host with what the databases use.
    pub equivalence: Option<std::sync::Arc<crate::Equivalence>>,
    /// What a major upgrade has left on this host.
    pub upgrade: Option<crate::LocalUpgrade>,
    /// `Some` while the bootstrap waits for the operator.
    pub stopped_recovery: Option<StoppedRecovery>,
}

/// The potential data loss of a failover: whatever the former leader wrote after `from`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PotentialLoss {
    /// The former leader; `None` if this member never saw it.
    pub leader: Option<MemberName>,
    /// The LSN at which the new leader is promoted.
    pub from: Lsn,
    /// The former leader's last published position. It may have written more.
    pub last_reported: Lsn,
}

impl PotentialLoss {
    /// The amount of WAL that is known to be lost.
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

/// Local WAL that the new leader never received, and that a rewind discarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Discarded {
    pub timeline: Timeline,
    /// Where the cluster left that timeline.
    pub from: Lsn,
    pub to: Lsn,
    /// The number of commits in it; `None` if they were not counted.
    #[serde(default, deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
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

/// The data loss of a promotion or, until that is known, its potential loss.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Loss {
    Potential(PotentialLoss),
    Nothing,
    Discarded(Discarded),
}

/// This text is stored in `/history`, and `tamada-wire` parses it.
impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Potential(potential) => write!(f, "may have lost {potential}"),
            Self::Nothing => f.write_str("lost nothing"),
            Self::Discarded(discarded) => write!(f, "lost {discarded}"),
        }
    }
}

impl PostgresFacts {
    /// Why this standby can never catch up by itself, whether it accepts connections, is starting or fails to start.
    pub fn stuck(&self) -> Option<&Stuck> {
        match &self.standstill {
            Some(Standstill::Stuck(stuck)) => Some(stuck),
            Some(Standstill::Waiting { .. }) | None => self.probe.live()?.stuck(),
        }
    }

    /// Judges by the monitoring query or, if that failed, by the recovery configuration. For callers that do not manage
    /// the instance and so do not know its role.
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
    /// Could not be read; carries the operating system's error.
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
    /// The output of `pg_controldata`; refreshed whenever no postmaster runs, and on request.
    pub control: Option<Control>,
    /// Why the last run of `pg_controldata` failed. While PostgreSQL runs, `control` may be from an earlier one.
    pub control_error: Option<String>,
    pub backup_label: bool,
    /// `standby.signal`, `recovery.signal` or (before 12) `recovery.conf` exists.
    pub recovery_configured: bool,
    /// A `pg_rewind` was interrupted, so the files may be inconsistent. The start jobs refuse to run PostgreSQL until
    /// the data is rewound again or cloned.
    pub unfinished_rewind: bool,
    /// No write of that rewind has been seen, so the data may be intact. After a reboot that cannot be proved.
    pub rewind_shows_no_write: bool,
    /// A point-in-time recovery has overwritten the data, and has not been completed on this member.
    pub unfinished_restore: bool,
    /// How the data was replaced, if the member has not caught up with a leader since. This outlasts the agent.
    pub replaced: Option<Replaced>,
    /// `None` if no custom bootstrap method is configured or unfinished.
    pub bootstrap_method: Option<BootstrapMethod>,
    /// The newest timeline with a history file in `pg_wal`, counting as PostgreSQL does: without gaps from the timeline
    /// in pg_control. A standby switches to it even before it has replayed any of it. `None`: unknown.
    pub newest_timeline: Option<Timeline>,
    /// Its history file counts as archived. This is read only without a `backup` section.
    pub is_newest_archived: bool,
    /// The ancestors of a running server's timeline with their switch points, oldest first. Empty if unknown, or on
    /// timeline 1.
    pub history: Vec<WalPoint>,
    /// The fingerprint of a running server's timeline. `None` if unknown, or on timeline 1.
    pub fingerprint: Option<TimelineFingerprint>,
    /// The fingerprint of a later timeline, whose WAL a running standby has received but not replayed.
    pub received_fingerprint: Option<TimelineFingerprint>,
}

impl DataDirInfo {
    /// `None` if `history` does not lead to this timeline: it is unknown, or a promotion lies between the two readings.
    pub fn lineage(&self, timeline: Timeline) -> Option<Lineage> {
        let fits = self.history.last().map_or(timeline == Timeline::FIRST, |parent| parent.timeline < timeline);
        fits.then(|| Lineage::new(self.history.iter().copied(), timeline))
    }
}

/// Where a standby's new data came from. It may lack commits that the member had confirmed before.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Replaced {
    ByClone,
    ByBackup,
}

/// A primary that was shut down cleanly, and has unlogged relations. A start as a standby would empty them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoppedPrimary {
    /// The end of the shutdown checkpoint, which is the position that it would report as a standby.
    pub end: WalPoint,
    /// As in [`DataDirInfo::history`].
    pub history: Vec<WalPoint>,
    pub fingerprint: Option<TimelineFingerprint>,
}

/// The configured `bootstrap.method`, and what it has to do with the existing data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BootstrapMethod {
    pub name: String,
    pub status: MethodStatus,
}

/// Why a restore has not begun, or its recovery has stopped without a promotion, and what the operator can do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoppedRecovery {
    pub cause: String,
    pub hint: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MethodStatus {
    /// It lacks `keep_data`.
    NeedsEmptyDirectory,
    /// It has `keep_data`, and has not run on this data.
    Due,
    /// A method has restored this data, and the recovery or `post_bootstrap` has not finished.
    Unfinished,
    /// It has restored this data, or PostgreSQL has run on the data while it was configured.
    AlreadyRun,
}

impl Control {
    /// The latest timeline that pg_control records.
    pub fn timeline(&self) -> Option<Timeline> {
        self.checkpoint_timeline.max(self.min_recovery_end_timeline)
    }
}

/// The fields of `pg_controldata` that decisions use.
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

    /// A former primary that was not shut down cleanly.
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

/// The postmaster. One that was killed with all its children is absent, even while it waits for a hung disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Process {
    Absent,
    /// `started`: the start time in `postmaster.pid`, in whole seconds.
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

/// The result of querying PostgreSQL.
#[derive(Clone, PartialEq, Debug)]
pub enum Probe {
    /// No postmaster is running, or a job is working on it.
    Skipped,
    /// PostgreSQL rejects connections, because it is starting up or shutting down.
    Rejecting,
    /// The postmaster is running, but the query timed out or failed.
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

/// The result of the monitoring query.
#[derive(Clone, PartialEq, Debug)]
pub struct Live {
    pub server_version: PgVersion,
    pub postmaster_start_time: Wall,
    pub recovery: RecoveryStatus,
    pub replication: Vec<WalSender>,
    pub slots: Vec<Slot>,
    /// The [native](Slot::is_native) failover slots that are valid on a primary, or ready for a promotion on a standby.
    pub failover_slots: Vec<String>,
    /// The current setting; empty when none. Versions before 12: from the recovery configuration.
    pub restore_command: String,
    pub synchronous: Synchronous,
}

impl Live {
    /// Whether this is a standby that has received more than it has replayed, if only a part of a record.
    pub fn has_unreplayed_wal(&self) -> bool {
        self.standby().is_some_and(|standby| standby.received > standby.replayed)
    }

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

    /// The position that is published and compared in the leader race: a primary's flush position, or the highest of a
    /// standby's received, written and replayed positions.
    pub fn wal_position(&self) -> Lsn {
        match &self.recovery {
            RecoveryStatus::Primary { flushed, .. } => *flushed,
            RecoveryStatus::Standby(standby) => {
                standby.received.unwrap_or_default().max(standby.replayed.unwrap_or_default())
            }
        }
    }

    /// The `replication_state` of the member key.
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

    /// The logical slots that a consumer can use here, on a standby after its promotion. A former primary's own failover
    /// slot does not count, because it is about to be dropped.
    pub fn logical_slots(&self) -> impl Iterator<Item = &String> {
        let others = self.slots.iter().filter(|slot| slot.logical && !slot.is_native() && !slot.is_lost());
        others.map(|slot| &slot.name).chain(&self.failover_slots)
    }

    /// Another client streams under this member's name, so a confirmation with that name proves nothing.
    pub fn has_name_conflict(&self, name: &MemberName) -> bool {
        let mut foreign = self.replication.iter().filter(|sender| sender.name_conflict.is_some());
        foreign.any(|sender| name.is_application(&sender.application_name))
    }

    /// Whether this is a primary from which fewer standbys stream than its commits need.
    pub fn lacks_standbys(&self) -> bool {
        // PostgreSQL has matched the names: a standby that is not listed is `async`.
        let listed = self.replication.iter().filter(|it| it.sync_state != "async" && it.state == "streaming");
        self.is_primary() && listed.count() < self.synchronous.names.count as usize
    }

    pub fn stuck(&self) -> Option<&Stuck> {
        self.standby()?.stuck.as_ref()
    }

    /// A primary's current timeline; for a standby, that of `IDENTIFY_SYSTEM` or else of its WAL receiver.
    pub fn timeline(&self) -> Option<Timeline> {
        match &self.recovery {
            RecoveryStatus::Primary { timeline, .. } => Some(*timeline),
            RecoveryStatus::Standby(standby) => standby.timeline.or_else(|| standby.receiver.as_ref()?.timeline),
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
    /// Replay waits for `recovery_min_apply_delay`, and PostgreSQL does not stream. It connects again only when it has
    /// replayed all WAL that it has.
    pub waits_for_delay: bool,
    /// The startup process's wait event, while a session is in the way of replay.
    pub replay_conflict: Option<String>,
    pub local_wal: LocalWal,
    /// Where the record after `replayed` would end, if the local WAL has only its beginning. This is read only while
    /// nothing was received, as after the crash of a primary.
    pub torn_record_end: Option<Lsn>,
    /// The WAL receiver, if there is one. Its timeline is set only once it has a `latest_end_lsn`.
    pub receiver: Option<WalReceiver>,
    /// From `IDENTIFY_SYSTEM` on a local replication connection; cached while it equals the leader's.
    pub timeline: Option<Timeline>,
    /// Replay has stopped, and the upstream has refused to send the next WAL.
    pub stuck: Option<Stuck>,
}

/// Why a standby's recovery has not advanced for some seconds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Standstill {
    /// It has replayed all WAL that it has, and needs more of this segment.
    Waiting {
        segment: String,
        source: WalSource,
    },
    Stuck(Stuck),
}

/// What is known about the source from which a standby expects its next WAL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WalSource {
    /// `restore_command` has not returned.
    Restoring,
    NoUpstream,
    /// The agent's own request for that WAL fails with this error.
    Fails {
        error: String,
        is_wrong_password: bool,
    },
    /// The upstream accepts the agent's own request for that WAL.
    Available,
}

/// Why a standby can never catch up by itself. `error` is PostgreSQL's message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Stuck {
    WalRemoved { error: String, has_archive: bool },
    Diverged { error: String },
    CannotRecover { error: String },
}

impl fmt::Display for Stuck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Stuck::WalRemoved { error, has_archive: false } => {
                write!(f, "the upstream no longer has the next WAL ({error}), and there is no restore_command")
            }
            Stuck::WalRemoved { error, has_archive: true } => {
                write!(f, "the upstream no longer has the next WAL ({error}), and restore_command does not deliver it")
            }
            Stuck::Diverged { error } => write!(f, "the data has diverged from the upstream ({error})"),
            Stuck::CannotRecover { error } => write!(f, "PostgreSQL cannot recover the data ({error})"),
        }
    }
}

/// Whether a standby has replayed the WAL that it had at startup. Until then it under-reports its position: it accepts
/// connections as soon as it is consistent, and reports received WAL only once it streams again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LocalWal {
    #[default]
    Replayed,
    Replaying,
    /// By `recovery_min_apply_delay`, or because replay is paused.
    Delayed,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WalReceiver {
    pub pid: i32,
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
    /// The slot that the connection holds.
    pub slot: Option<String>,
    pub is_logical: bool,
    /// Why the connection is not taken for the member whose name it has, with the addresses of both.
    pub name_conflict: Option<String>,
}

/// One row of `pg_replication_slots`.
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
    /// From PostgreSQL 17: its consumer waits for `synchronized_standby_slots`, and PostgreSQL can copy it to standbys.
    pub failover: bool,
    /// PostgreSQL copied it while this primary was a standby. A standby does not list such slots.
    pub synced: bool,
    /// It has `failover`, but the agent copies and drops it like any other permanent slot.
    pub permanent: bool,
    /// The server has a `max_slot_wal_keep_size`, so the slot cannot fill the disk.
    pub has_wal_limit: bool,
    pub origin: crate::SlotOrigin,
}

impl Slot {
    /// Whether it is PostgreSQL's task to copy this slot.
    pub fn is_native(&self) -> bool {
        self.failover && !self.permanent
    }

    /// The slot is invalidated: WAL that it needs has been removed.
    pub fn is_lost(&self) -> bool {
        self.wal_status.as_deref() == Some("lost")
    }
}

/// The facts for a divergence check. The core draws the conclusion.
#[derive(Clone, PartialEq, Debug)]
pub enum Divergence {
    ReadError(ReadError),
    Compared(Box<Comparison>),
}

/// The side of a divergence check that could not be read. A retry may help with either; the other remedies differ.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadError {
    /// The leader is down, starting or unreachable. It may come back with any history, so nothing can be concluded.
    #[error("the leader cannot be asked: {0}")]
    Leader(String),
    /// The local data is unreadable after a crash or an interrupted rewind, or its server does not respond.
    #[error("our own data cannot be read: {0}")]
    Local(String),
    /// The local data is a crashed primary's, and its WAL reaches the point where the leader's history left it.
    #[error("our own data cannot be read: PostgreSQL was not shut down cleanly")]
    CrashedAtFork,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Comparison {
    pub local_timeline: Timeline,
    pub local_lsn: Lsn,
    /// A standby, or stopped as one.
    pub in_recovery: bool,
    /// The timeline that the local server would switch to: [`DataDirInfo::newest_timeline`], if its history includes
    /// the local position.
    pub newest_timeline: Timeline,
    /// The history of that timeline. `None`: the file is missing.
    pub local_history: Option<Lineage>,
    pub leader_timeline: Timeline,
    /// The history of the leader's timeline. `None`: not obtained.
    pub leader_history: Option<Lineage>,
    /// Why the leader does not count as a primary: it is in recovery, or did not answer that query. Its timeline may
    /// change at any moment. `None`: it is a primary.
    pub leader_unready: Option<String>,
    /// The leader is not a primary yet and is on no later timeline, and the local WAL, replayed or not, extends past
    /// the leader's.
    pub ahead_of_leader: bool,
    /// `pg_wal` has the history file of an unrelated timeline whose ID is at least the leader's. PostgreSQL only
    /// considers the newest file, and so never reaches the leader's timeline.
    pub stale_history_file: Option<StaleHistoryFile>,
    pub common_timeline: CommonTimeline,
    /// The fingerprint of `newest_timeline`. `None` if its first record is not in the local WAL, or on timeline 1.
    pub local_fingerprint: Option<TimelineFingerprint>,
    /// The local timelines are known to be the leader's, and not others with the same IDs. Only checked for a member
    /// that is [stuck](PostgresFacts::stuck), whose WAL the leader no longer has to compare with.
    pub fingerprints_match: bool,
    /// The local WAL ends with what this member wrote as a primary, and no other copy of that was found to compare with.
    pub has_unverified_wal: bool,
    /// For a cleanly stopped former primary: the end of its shutdown checkpoint record; `None` when unknown.
    pub shutdown_checkpoint_end: Option<Lsn>,
}

/// The effect of a stale timeline history file on a standby.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StaleHistoryFile {
    /// The file's switch point is before the local position. PostgreSQL rejects that timeline, and continues once the
    /// file is removed.
    Blocks,
    /// The file appears to continue from the local position. PostgreSQL has made it its recovery target, and must be
    /// restarted without the file.
    Followed,
}

/// Whether the last timeline that both histories share has the same WAL here and on the leader. Two timelines that
/// forked at the same LSN have identical history files, and a snapshot of a primary that runs again writes none, so only
/// the WAL shows these forks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommonTimeline {
    Same,
    /// The WAL under this ID differs.
    Other(Timeline),
    /// One side no longer has the WAL, or may not read it.
    Unknown,
}

/// A peer's response to `GET /patroni`, reduced to what the leader race needs.
#[derive(Clone, PartialEq, Debug)]
pub enum PeerResponse {
    Unreachable {
        error: String,
    },
    /// Its PostgreSQL is starting, so its position will be known soon.
    Starting,
    /// Its agent responds, but reports no WAL position. This counts as unreachable, except as evidence that the peer is
    /// not a primary.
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
    /// It was started recently and has more WAL than it reports. Patroni does not send this.
    pub replays_local_wal: bool,
    /// Its replay is paused, or waits for `recovery_min_apply_delay`. It connects to no upstream meanwhile.
    pub is_replay_held: bool,
    /// How long before the request it read its position, if PostgreSQL was too slow for a new reading.
    pub position_age: std::time::Duration,
    pub timeline: Option<Timeline>,
    /// Its [`DataDirInfo::newest_timeline`], read after its position. Only a standby with unreplayed WAL sends this,
    /// in synchronous mode. Patroni and Tamada up to 0.2.0 do not.
    pub newest_timeline: Option<Timeline>,
    /// The most recent ancestors of its timeline with their switch points, oldest first. Patroni does not send this.
    pub history: Vec<WalPoint>,
    /// The fingerprint of its timeline, if it knows it. Patroni does not send this.
    pub fingerprint: Option<TimelineFingerprint>,
    pub tags: crate::Tags,
    pub watchdog_failed: bool,
    /// It is a standby whose disk or server makes no progress.
    pub stalled: bool,
    /// It is stalled only because its logins fail, and has the fencing that it requires.
    pub logins_fail: bool,
    /// The age of its [`PostgresFacts::logged_in_at`]. It sends this only while it knows that the leader is stalled.
    pub login_age: Option<std::time::Duration>,
    /// It leads in failsafe mode, or has acknowledged a primary that does.
    pub failsafe_active: bool,
    /// Its previous agent process may have acknowledged such a primary.
    pub failsafe_unknown: bool,
    /// It has read the DCS, and neither holds nor knows a leader lock.
    pub has_no_lease: bool,
    /// It may have confirmed commits before it was restored from a backup, and lack them now.
    pub restored: bool,
    /// It stopped streaming before it read its position, and does not start again while `/sync` has this version.
    pub detached_at: Option<crate::KeyVersion>,
    /// A standby's [`Live::logical_slots`]. `None` if it does not report them, as Patroni never does.
    pub logical_slots: Option<Vec<String>>,
    pub is_streaming: bool,
}

impl PeerStatus {
    /// Restored data, and WAL that is not replayed yet, give a position that may lack confirmed commits.
    pub fn can_vote(&self) -> bool {
        !self.restored && !self.replays_local_wal
    }

    pub fn wal(&self) -> ReportedWal<'_> {
        ReportedWal {
            timeline: self.timeline,
            position: self.position,
            replayed: self.replayed,
            newest_timeline: self.newest_timeline,
            history: &self.history,
            fingerprint: self.fingerprint,
        }
    }

    /// Why the peer cannot be promoted, whatever WAL it has. `leaderless` is as for
    /// [`crate::Tags::promotion_obstacle`].
    pub fn promotion_obstacle(&self, leaderless: bool) -> Option<crate::Obstacle> {
        let stalled = self.stalled.then_some(crate::Obstacle::Stalled);
        self.tags
            .promotion_obstacle(leaderless)
            .or(stalled)
            .or(self.watchdog_failed.then_some(crate::Obstacle::WatchdogFailed))
    }

    /// Whether a manual failover, or a race without a healthy member, may disregard this obstacle.
    pub fn is_last_resort(&self, obstacle: &crate::Obstacle) -> bool {
        self.logins_fail && *obstacle == crate::Obstacle::Stalled
    }

    /// Those of the `required` logical slots that the peer's promotion is known to lose.
    pub fn missing_slots(&self, required: &[String]) -> Option<crate::MissingSlots> {
        crate::MissingSlots::among(required, self.logical_slots.as_ref()?)
    }

    /// Whether the peer may be bound to a primary in failsafe mode.
    pub fn may_have_acked_failsafe(&self) -> bool {
        self.failsafe_active || self.failsafe_unknown
    }
}

/// How the active recovery configuration differs from the wanted one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecoveryMatch {
    Same,
    /// A reload applies the difference.
    Reload(ConfiguredUpstream),
    Restart,
}

/// The upstream in the active recovery configuration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConfiguredUpstream {
    /// The upstream is correct; another parameter differs.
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

impl HistoryFile {
    pub fn lineage(&self) -> Lineage {
        let point =
            |(parent, lsn, _): &(u32, Lsn, String)| Some(WalPoint { timeline: Timeline::new(*parent)?, lsn: *lsn });
        Lineage::new(self.lines.iter().filter_map(point), self.timeline)
    }
}
