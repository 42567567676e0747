//! Jobs: long-running operations on PostgreSQL. `tamada-core` decides when they run, and `tamada-postgres` implements
//! them.

use std::time::Duration;

use crate::{LogicalSlot, Lsn, MemberName, PitrJob, Role, SyncNames, Timeline, UpgradeJob};

/// The server from which a standby receives WAL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Upstream {
    /// No `primary_conninfo`: archive and local WAL only.
    None,
    Member(UpstreamMember),
    /// A standby cluster's source. Boxed, because jobs and plans are moved often and few clusters have one.
    Remote(Box<RemoteMember>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpstreamMember {
    pub name: MemberName,
    pub host: String,
    pub port: u16,
}

/// The server that a standby cluster follows, or the archive of one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RemoteMember {
    /// With several hosts, separated by commas, the primary among them is used. `None`: there is only an archive.
    pub host: Option<String>,
    pub port: Option<u16>,
    pub primary_slot_name: Option<String>,
    pub create_replica_methods: Option<Vec<String>>,
    pub restore_command: Option<String>,
    pub archive_cleanup_command: Option<String>,
    pub recovery_min_apply_delay: Option<String>,
}

impl RemoteMember {
    /// The name to use where a member's name is expected.
    pub fn name(&self) -> MemberName {
        MemberName::new(format!("remote_member:{}", self.host.as_deref().unwrap_or("archive")))
    }
}

/// The source of a clone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CloneSource {
    /// `is_leader` only selects the log text: "from leader 'x'" or "from replica 'x'".
    Member {
        member: UpstreamMember,
        is_leader: bool,
    },
    Remote(Box<RemoteMember>),
    /// A method that needs no running member.
    WithoutLeader,
}

/// What becomes of the data that a reinitialization replaces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OldData {
    Remove,
    /// It may hold the only copy of a commit. The job is deferred unless the clone fits beside it.
    SetAside,
}

/// The commits that a rewind must not discard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeptCommits {
    None,
    /// All that the source lacks, as after a promotion by hand, or a failover that a synchronous standby has not won. At
    /// the end of one of the source's timelines, those in the backup repository do not count.
    All,
    /// Those of a primary that was started again past the fork, if they are later than this failover.
    AfterFailover(crate::Wall),
}

/// A long-running operation. At most one runs at a time.
#[derive(Clone, PartialEq, Debug)]
pub enum Job {
    /// Run initdb or the custom method, then start. Ends when PostgreSQL accepts connections.
    Bootstrap,
    /// Create the users and run the `post_bootstrap` script.
    PostBootstrap,
    /// Try the replica methods in order, then start as a standby.
    Clone { source: CloneSource, then_follow: Upstream },
    /// Stop, remove the data or set it aside, clone. `only_basebackup`: the request had `from_leader`.
    Reinitialize { source: CloneSource, then_follow: Upstream, only_basebackup: bool, old_data: OldData },
    /// Start a primary as it is, without recovery configuration. `sync_names` replaces its last
    /// `synchronous_standby_names`.
    StartPrimary { timeout: Duration, sync_names: Option<SyncNames> },
    /// Start as a standby of `upstream` with `role`; a running server is stopped first.
    StartStandby { upstream: Upstream, role: Role, timeout: Option<Duration> },
    /// Change the upstream of a running standby with a restart.
    ChangeUpstream { upstream: Upstream, role: Role },
    /// Remove `primary_conninfo`, and end the WAL receiver. After a success none runs until an upstream is set.
    Detach,
    /// Stop and start.
    Restart { timeout: Option<Duration> },
    /// Stop, copy the leader's logical slots, start.
    CopySlots { from: UpstreamMember, slots: Vec<LogicalSlot> },
    /// Before a promotion: compare the data with the backup repository, and learn the timeline IDs in it. With
    /// `replays`, also replay the archived WAL that follows the local WAL.
    ReadArchive { replays: bool },
    /// Run `pre_promote`, promote, and wait for the end of recovery.
    ///
    /// `is_handed_over`: this server has the former leader's shutdown checkpoint, so none has WAL beyond the fork.
    Promote { wait: Duration, is_handed_over: bool },
    /// Run crash recovery in single-user mode, which leaves a crashed primary cleanly shut down.
    CrashRecovery,
    /// Run `pg_rewind`, unless the source has left `timeline`, on which it was during the divergence check.
    Rewind { from: Upstream, timeline: Option<Timeline>, source_has_checkpointed: bool, kept: KeptCommits },
    /// Stop. Later cycles decide on the rest of a demotion.
    Stop(Stop),
    /// After a failed bootstrap: stop immediately and rename the data directory.
    AbandonBootstrap,
    /// A step of a point-in-time recovery.
    Pitr(Box<PitrJob>),
    /// A step of a major upgrade.
    Upgrade(Box<UpgradeJob>),
}

impl Job {
    pub fn is_stop(&self) -> bool {
        self.ends_with() == EndsWith::NoServer
    }

    /// Whether PostgreSQL may be writable after this job, whatever it was before.
    pub fn makes_primary(&self) -> bool {
        self.ends_with() == EndsWith::Primary
    }

    fn ends_with(&self) -> EndsWith {
        match self {
            Job::Promote { .. } | Job::StartPrimary { .. } => EndsWith::Primary,
            Job::Stop(_) => EndsWith::NoServer,
            Job::Pitr(job) if job.runs_on_primary() => EndsWith::Primary,
            Job::Bootstrap
            | Job::PostBootstrap
            | Job::Clone { .. }
            | Job::Reinitialize { .. }
            | Job::StartStandby { .. }
            | Job::Detach
            | Job::ReadArchive { .. }
            | Job::ChangeUpstream { .. }
            | Job::Restart { .. }
            | Job::CopySlots { .. }
            | Job::CrashRecovery
            | Job::Rewind { .. }
            | Job::AbandonBootstrap
            | Job::Pitr(_)
            | Job::Upgrade(_) => EndsWith::Other,
        }
    }

    /// The job's name in log lines and REST responses.
    pub fn text(&self) -> String {
        match self {
            Job::Bootstrap => "bootstrap".into(),
            Job::PostBootstrap => "post_bootstrap".into(),
            Job::Clone { source: CloneSource::Member { member, is_leader }, .. } => {
                format!("bootstrap from {} '{}'", if *is_leader { "leader" } else { "replica" }, member.name)
            }
            Job::Clone { source: CloneSource::Remote(_), .. } => "bootstrap_standby_leader".into(),
            Job::Clone { source: CloneSource::WithoutLeader, .. } => "bootstrap (without leader)".into(),
            Job::Reinitialize { .. } => "reinitialize".into(),
            Job::StartPrimary { .. } => "starting primary after failure".into(),
            Job::StartStandby { .. } => "restarting after failure".into(),
            Job::ChangeUpstream { .. } => "changing primary_conninfo and restarting".into(),
            Job::Detach => "stopping replication".into(),
            Job::Restart { .. } => "restart".into(),
            Job::CopySlots { .. } => "copy_logical_slots".into(),
            Job::ReadArchive { .. } => "reading the backup repository".into(),
            Job::Promote { .. } => "promote".into(),
            Job::CrashRecovery => "doing crash recovery in a single user mode".into(),
            Job::Rewind { from: Upstream::Member(member), .. } => format!("running pg_rewind from {}", member.name),
            Job::Rewind { from: Upstream::Remote(remote), .. } => format!("running pg_rewind from {}", remote.name()),
            Job::Rewind { from: Upstream::None, .. } => "running pg_rewind from nobody".into(),
            Job::Stop(stop) => stop.purpose.clone(),
            Job::AbandonBootstrap => "abandoning failed bootstrap".into(),
            Job::Pitr(job) => job.text(),
            Job::Upgrade(job) => job.text(),
        }
    }
}

/// What a job leaves behind, as far as the lease is concerned.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EndsWith {
    Primary,
    NoServer,
    Other,
}

/// How to stop PostgreSQL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stop {
    pub mode: StopMode,
    pub checkpoint: CheckpointFirst,
    /// After this time, escalate to the next shutdown mode. `None`: wait for as long as the shutdown makes progress.
    pub timeout: Option<Duration>,
    /// Report progress when pg_control says "shut down" while the postmaster is still archiving.
    pub report_shutdown: bool,
    /// The job's name, such as `switchover: demote`.
    pub purpose: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StopMode {
    Fast,
    Immediate,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckpointFirst {
    Yes,
    No,
}

/// How a job ended.
#[derive(Clone, PartialEq, Debug)]
pub enum JobEnd {
    Done,
    /// PostgreSQL was started but does not accept connections yet.
    StillStarting,
    /// A stop has ended. Carries a former primary's final position, if pg_control has it.
    Stopped(Option<ShutdownPosition>),
    /// The `pre_promote` script failed.
    PrePromoteRefused,
    /// pg_rewind was not run, because the data holds [`KeptCommits`].
    HoldsKeptCommits,
    ArchiveRead(Box<crate::ArchiveAnswer>),
    Cancelled,
    /// Nothing was changed, because a precondition does not hold yet (such as the leader's checkpoint). A later cycle
    /// retries. Carries a message for the log.
    Deferred(String),
    /// Carries the error message.
    Failed(String),
}

/// Where a former primary's WAL ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ShutdownPosition {
    pub timeline: Timeline,
    /// The shutdown checkpoint record: what a successor must have.
    pub checkpoint: Lsn,
    /// The position to publish: the WAL switch record just before the checkpoint if there is one, otherwise the
    /// checkpoint. Replicas that have replayed everything but the checkpoint then show no lag.
    pub publish: Lsn,
}
