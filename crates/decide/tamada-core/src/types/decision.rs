//! A decision and its reason, as plain values that can be printed, compared and tested. The actions ([`crate::Plan`])
//! and the log messages both follow from it without further choices.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    Document, FailoverKind, FailoverRequest, HistoryEntry, Job, KeyVersion, Lsn, MemberName, Operation, Preference,
    Role, ShutdownPosition, SlotPlan, Status, SyncNames, SyncState, SystemId, Takeover, Timeline, Upstream, WalBytes,
};

use crate::types::action::DcsWrite;
use crate::types::failsafe::FailsafeQuery;
use crate::types::fast_failover::FastFailoverStep;
use crate::types::fencing::FencingDevice;
use crate::types::lease::HeldLease;
use crate::types::pitr::PitrStatus;
use crate::types::state::{DemotionMode, StateUpdate};
use crate::types::upgrade::UpgradeStatus;
use crate::types::view::{CompareWith, PeerQuery};

/// The result of evaluating a view: a decision, or the facts that are still needed for one.
#[derive(Clone, PartialEq, Debug)]
pub enum Step {
    /// Gather these and decide again.
    Gather(BTreeSet<Fact>),
    Decided(Decision),
}

impl Step {
    pub fn gather(fact: Fact) -> Self {
        Step::Gather(BTreeSet::from([fact]))
    }
}

/// A fact that is gathered only when a decision needs it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fact {
    Peers(BTreeSet<PeerQuery>),
    /// How the active recovery configuration differs from the one for this upstream.
    RecoveryMatch(Upstream),
    /// Whether the local data has diverged from this server's history.
    Divergence(CompareWith, Upstream),
    /// The local history file of this timeline.
    HistoryFile(Timeline),
    /// The fingerprint of a timeline in the local history.
    TimelineFingerprint(Timeline),
    /// Whether the stopped primary has unlogged relations, and where its WAL ends.
    StoppedPrimary,
    /// The other members' responses to `POST /failsafe`.
    Failsafe(Box<FailsafeQuery>),
}

impl Fact {
    fn rank(&self) -> u8 {
        match self {
            Fact::Peers(_) => 0,
            Fact::RecoveryMatch(_) => 1,
            Fact::Divergence(CompareWith::Leader, _) => 2,
            Fact::Divergence(CompareWith::Source, _) => 3,
            Fact::Divergence(CompareWith::CascadeUpstream, _) => 4,
            Fact::HistoryFile(_) => 5,
            Fact::TimelineFingerprint(_) => 6,
            Fact::Failsafe(_) => 7,
            Fact::StoppedPrimary => 8,
        }
    }
}

impl PartialOrd for Fact {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Fact {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.rank().cmp(&other.rank())
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct Decision {
    pub verdict: Verdict,
    pub reason: Reason,
    pub housekeeping: Vec<Housekeeping>,
    pub updates: Vec<StateUpdate>,
    /// Log lines in addition to the status message.
    pub notes: Vec<Note>,
}

impl Decision {
    pub fn new(verdict: Verdict, reason: Reason) -> Self {
        Self { verdict, reason, housekeeping: Vec::new(), updates: Vec::new(), notes: Vec::new() }
    }

    pub fn stay(reason: Reason) -> Self {
        Self::new(Verdict::Stay, reason)
    }

    pub fn run(job: Job, reason: Reason) -> Self {
        Self::new(Verdict::Run(job), reason)
    }

    pub fn with_task(mut self, with_task: Housekeeping) -> Self {
        self.housekeeping.push(with_task);
        self
    }

    pub fn with_tasks(mut self, housekeeping: impl IntoIterator<Item = Housekeeping>) -> Self {
        self.housekeeping.extend(housekeeping);
        self
    }

    pub fn update(mut self, update: StateUpdate) -> Self {
        self.updates.push(update);
        self
    }

    pub fn note(mut self, note: Note) -> Self {
        self.notes.push(note);
        self
    }

    pub fn notes(mut self, notes: impl IntoIterator<Item = Note>) -> Self {
        self.notes.extend(notes);
        self
    }
}

impl From<Decision> for Step {
    fn from(decision: Decision) -> Self {
        Step::Decided(decision)
    }
}

/// What to do. A cycle makes at most one change that affects leadership.
#[derive(Clone, PartialEq, Debug)]
pub enum Verdict {
    /// Change nothing.
    Stay,
    /// Renew the lock, then decide again with the outcome.
    Renew,
    /// Renew the lock with this `/status`, then start a new cycle, which shows whether the key was written.
    Publish(Box<Status>),
    /// Take the free lock, then start a new cycle.
    Acquire,
    /// Take the lock from a leader that can acknowledge no more commits, then start a new cycle.
    TakeOver(Box<Takeover>),
    /// Promotion requires a lease, so the variant carries one.
    Promote(HeldLease),
    /// Stop PostgreSQL and give up leadership.
    Demote(DemotionMode),
    /// Kill a stalled PostgreSQL without waiting for it, and give up leadership.
    FenceAndDemote,
    /// Kill PostgreSQL. It is then started as after a crash.
    Fence,
    /// Release the lock, and publish the final position if PostgreSQL stopped cleanly.
    Release(Option<ShutdownPosition>),
    /// Create `/initialize`, then bootstrap the cluster.
    BeginBootstrap,
    /// Write the keys of the new cluster and take its lock.
    FinishBootstrap(SystemId),
    AbandonBootstrap,
    /// Delete the empty `/initialize` key of an abandoned bootstrap.
    ClearInitialize,
    /// Write the local system identifier to `/initialize`: the cluster adopts the existing data.
    ClaimInitialize(SystemId),
    Run(Job),
    /// Cancel the running job, then demote.
    CancelAndDemote(DemotionMode),
    /// Switch to this upstream with a reload.
    Repoint {
        upstream: Upstream,
        role: Role,
    },
    Exit(Exit),
    /// Write the key of a point-in-time recovery or a major upgrade.
    SetOperation {
        operation: Operation,
        expected_version: KeyVersion,
    },
    /// Rewrite the keys for data of another major version. Each write needs the success of the one before.
    ResetKeys(Vec<DcsWrite>),
    /// Cancel the running job, and leave PostgreSQL as it is.
    Cancel,
}

/// How the process exits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    Requested,
    /// Exit status 1.
    Failure,
}

/// Minor tasks that accompany a verdict. None of them affects leadership.
#[derive(Clone, PartialEq, Debug)]
pub enum Housekeeping {
    ClearFailover(KeyVersion),
    /// Write the request, which a later cycle handles like an operator's.
    RequestSwitchover(FailoverRequest),
    WriteHistory(Vec<HistoryEntry>),
    /// Replace a missing or invalid `/initialize` key with the system identifier.
    RepairInitialize(SystemId),
    /// Restore a missing `/config` key from the configuration in force.
    RepairConfig(Document),
    SetRole(Role),
    FireRoleChange(Role),
    FireOnStart,
    CheckpointAfterPromote,
    ResumeReplay,
    /// Terminate the sessions that block replay.
    TerminateConflicts,
    ReconnectNow,
    MoveHistoryFilesAside,
    SyncSlots(Arc<SlotPlan>),
    SetSync {
        sync: SyncState,
        expected_version: Option<KeyVersion>,
    },
    DeleteSync(KeyVersion),
    SetSyncNames(SyncNames),
}

/// A log line in addition to the cycle's status message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Note {
    pub level: NoteLevel,
    pub text: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NoteLevel {
    Info,
    Warning,
    Error,
    Critical,
}

impl Note {
    pub fn info(text: impl Into<String>) -> Self {
        Self { level: NoteLevel::Info, text: text.into() }
    }

    pub fn warning(text: impl Into<String>) -> Self {
        Self { level: NoteLevel::Warning, text: text.into() }
    }

    pub fn error(text: impl Into<String>) -> Self {
        Self { level: NoteLevel::Error, text: text.into() }
    }

    pub fn critical(text: impl Into<String>) -> Self {
        Self { level: NoteLevel::Critical, text: text.into() }
    }
}

/// Why a decision was made. There is one variant per case that an operator may need to understand, with the values that
/// were compared.
#[derive(Clone, PartialEq, Debug)]
pub enum Reason {
    // This member holds the lock.
    LeaderWithLock,
    AcquiredAsPrimary,
    PromotingAfterRace,
    PromotingWithLock,
    /// The lock names this member, which was not elected for it (`failsafe_mode: quorum`).
    LockWithoutElection,
    /// The lock has outlasted this member's lease, and a member that does not answer may have taken over meanwhile.
    LeaseLapsed {
        left: Duration,
    },
    ReadingArchive,
    /// The leader lock must be renewed before anything else is decided.
    LeaseDue,
    // Just promoted: `/status` still shows the former leader's position.
    PositionUnpublished,
    /// The leader's WAL position or slots differ from `/status`.
    StatusChanged,
    PromotionUnderWay,
    PromotionStalled,
    // Synchronous replication is set up before the promotion.
    PreparingSyncReplication,
    // The monitoring query fails on a standby that is to be promoted, or on a new cluster.
    PostgresUnresponsive {
        reason: String,
    },
    RenewalRefused {
        was_primary: bool,
        paused: bool,
    },
    NotPrimaryWhilePaused,
    WaitingForOwnPromotion,
    PrePromoteRefused,
    // A required guard or watchdog is not ready yet.
    WaitingFor(FencingDevice),
    FencingUnavailable {
        by: FencingDevice,
        reason: String,
        was_primary: bool,
    },
    LeaseTooShortToPromote {
        left: Duration,
    },
    RequestedDemotion {
        kind: FailoverKind,
        to: Option<MemberName>,
    },
    // `None`: `primary_stall_timeout` has passed.
    FencingStalledLeader {
        requested: Option<FailoverKind>,
    },
    RestartingStalled,
    // PostgreSQL is down, and stays so until the stall has ended.
    Stalled,
    // Another member holds the lock.
    Following {
        leader: MemberName,
    },
    // `ineligible` says why this member does not take a free lock.
    PausedWithoutUpstream {
        ineligible: Option<Ineligible>,
    },
    PausedPrimaryWithoutLock {
        ineligible: Option<Ineligible>,
    },
    PrimaryWithoutLock {
        leader: MemberName,
    },
    FollowingAfterLostRace {
        leader: MemberName,
        was_primary: bool,
    },
    // Replication is stopped first, so that the local WAL does not change during the divergence check.
    DetachingFromUpstream {
        leader: MemberName,
    },
    Repointing {
        leader: MemberName,
        to: Upstream,
        restart: bool,
    },
    Diverged {
        from: MemberName,
    },
    DivergedBeyondRewind,
    // The data is replaced, which loses no commit.
    Recloning(Unusable),
    DivergenceUnknown {
        leader: MemberName,
        reason: String,
    },
    // Divergence is unknown, and the standby does not follow the leader until it is known.
    NotYetFollowing {
        leader: MemberName,
        reason: String,
    },
    // The leader's timeline forked before the end of the local WAL.
    AheadOfLeadersFork {
        leader: MemberName,
    },
    // The local timeline forked from the leader's history, and has a higher ID than the leader's.
    TimelineAheadOfLeader {
        leader: MemberName,
        timeline: Timeline,
    },
    // This member and the leader have different WAL on this timeline, and the data may not be replaced
    // automatically.
    TimelineIdCollision {
        leader: MemberName,
        timeline: Timeline,
    },
    // The leader was recovered to `point`, this member has later WAL, and the data may not be replaced automatically.
    PastLeadersRecovery {
        leader: MemberName,
        point: Lsn,
    },
    // A `pg_rewind` was started and did not finish.
    RewindInterrupted(RewindResumes),
    WaitingForLeadersCheckpoint {
        leader: MemberName,
    },
    // Logical slots are missing or broken here; copying them needs a restart.
    CopyingSlots {
        leader: MemberName,
        slots: Vec<String>,
    },
    // PostgreSQL runs as a standby anyway, but cannot apply the leader's WAL.
    RewindFailed {
        leader: MemberName,
    },
    InStandbyCluster(InStandbyCluster),
    // No member holds the lock.
    LockIsFree,
    NotAllowedToPromote {
        was_primary: bool,
    },
    NotHealthiest {
        was_primary: bool,
        reason: Ineligible,
    },
    RaceBackoff {
        seconds: u64,
    },
    LockNotObtained,
    // The DCS is unreachable.
    DcsUnreachable {
        reason: String,
    },
    DcsUnreachableLeaseValid {
        reason: String,
        timeout: Duration,
    },
    DcsUnreachableLeaseEnding {
        reason: String,
    },
    // Failsafe mode: all other members have acknowledged.
    LeadingByFailsafe {
        reason: String,
    },
    LeadingByFailsafeQuorum {
        reason: String,
    },
    DcsUnreachableRestartingReadOnly,
    DcsUnreachableStayingStopped {
        reason: String,
    },
    // The data directory is empty, or belongs to another cluster.
    InitializeWon,
    InitializeLost,
    /// The write of the empty `initialize` key failed, or its outcome is unknown.
    InitializeWriteFailed {
        reason: String,
    },
    CloneFrom {
        source: String,
        is_leader: bool,
    },
    CloneWithoutLeader,
    WaitingForLeaderToBootstrap {
        standby_cluster: bool,
        missing: Missing,
    },
    EmptyDataWhileLeader,
    UnreadableDataWhileLeader,
    DataUnreadable {
        reason: String,
    },
    EmptyDataWhilePaused,
    InvalidSystemId,
    ForeignSystemId {
        theirs: SystemId,
        ours: SystemId,
    },
    /// Unlike `ForeignSystemId`, the agent goes on.
    StoppedWithForeignSystemId {
        theirs: SystemId,
        ours: SystemId,
    },
    ForeignSystemIdWhilePausedLeader,
    ReplicaInUninitializedCluster,
    ClaimingInitialize,
    // This member bootstraps the cluster.
    RecoveryAfterBootstrap,
    RunningPostBootstrap,
    BootstrapDone,
    ClusterInitialized,
    BootstrapFailed,
    BootstrapAbandoned,
    // PostgreSQL is not running.
    FailingOverAfterCrash,
    StartingPrimaryAfterFailure,
    ResumingAsPrimary,
    StartingAsSecondary,
    StartingBeforeRewind,
    StartingReadOnlyWithLock,
    CrashRecovery,
    StartFailed {
        had_lock: bool,
    },
    NotRunningWhilePaused {
        had_lock: bool,
    },
    // A job is running, or PostgreSQL is starting.
    ActionInProgress {
        action: String,
    },
    LockRenewedDuring {
        action: String,
    },
    LostLeaderBeforePromote,
    LostLockDuring {
        action: String,
    },
    CrashRecoveryTooLong,
    StillStarting {
        seconds_left: u64,
    },
    // `primary_start_timeout` has passed, but no other member can take over.
    StartTimedOutNoCandidate,
    StartTimedOut,
    LostLockWhileStarting,
    // Demotion and shutdown.
    Stopping {
        mode: DemotionMode,
    },
    ReleasingKey,
    // The shutdown checkpoint is written, the postmaster has not exited, and no standby has all WAL yet.
    ShutDownAwaitingStandby {
        action: String,
        needed: Lsn,
    },
    WaitingForSuccessor,
    WaitingForPromotionOf {
        leader: MemberName,
    },
    WaitingForSuccessorsWal {
        needed: Lsn,
    },
    // `None`: PostgreSQL did not stop cleanly.
    SwitchoverAbandoned {
        needed: Option<Lsn>,
    },
    Demoted,
    ShuttingDown,
    ShuttingDownPaused,
    RestartInitiated,
    // The standby follows its upstream, which refuses to send the next WAL.
    CannotCatchUp {
        leader: MemberName,
        cause: tamada_model::Stuck,
    },
    FastFailover {
        leader: MemberName,
        step: FastFailoverStep,
    },
    Pitr(PitrStatus),
    Upgrade(UpgradeStatus),
}

/// The reasons that are specific to a standby cluster.
#[derive(Clone, PartialEq, Debug)]
pub enum InStandbyCluster {
    LeaderWithLock { source: MemberName },
    NewLeader { source: MemberName, won_race: bool },
    LeaderMayHaveDiverged { source: MemberName, reason: String },
    Following { leader: MemberName },
    // A standby cluster must not have a primary.
    Primary { has_lock: bool },
    Bootstrapping { source: MemberName },
    StartingAsLeader { source: MemberName },
    // Without a leader, WAL comes directly from the source.
    StartingFromSource { source: MemberName },
}

/// Why a replica's data is of no use.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Unusable {
    /// It cannot be brought forward to the leader's.
    Behind(tamada_model::Stuck),
    /// pg_rewind has changed it, and cannot finish.
    PartlyRewound,
    /// It lacks WAL of an abandoned timeline to become consistent.
    NeverConsistent,
    /// Its history has another timeline with this ID than the leader's, and pg_rewind cannot tell the two apart.
    TimelineIdCollision(tamada_model::Timeline),
    /// A rewind would discard commits that no failover has given up.
    KeptCommits,
    /// It is of a major version that the cluster has left.
    MissedUpgrade,
}

/// When an interrupted rewind is retried.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RewindResumes {
    OnceThereIsALeader,
    /// The leader is not a primary yet, or has published no address.
    OnceLeaderIsPrimary {
        leader: MemberName,
    },
    /// The leader's position could not be read.
    OnceLeaderIsReachable {
        leader: MemberName,
        reason: String,
    },
    /// The retries have failed, or would find nothing to do.
    Never,
}

/// What a member without data waits for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Missing {
    Leader,
    /// The leader's address.
    Address,
    EndOfBootstrap,
    /// The keys of an earlier cluster are gone, but the lease of its leader may still run.
    EndOfLease,
    /// No cluster exists yet, and this member may not bootstrap one.
    Cluster {
        obstacle: &'static str,
    },
    /// `/initialize` is missing, but another member has data.
    Identity {
        known_to: MemberName,
    },
    /// `/initialize` is missing, but `/status` has a former leader's position.
    InitializeButStatusRemains {
        position: Lsn,
    },
}

/// Why this member may not take the lock, with the values that were compared.
#[derive(Clone, PartialEq, Debug)]
pub enum Ineligible {
    PrePromoteFailedRecently {
        seconds_left: u64,
    },
    Starting,
    Stalled,
    ForeignSystemId,
    TimelineBehindCluster {
        mine: Option<Timeline>,
        cluster: Timeline,
    },
    /// Another member was elected after this primary lost the lock.
    SupersededBy {
        member: MemberName,
    },
    // The local timeline has the cluster's ID, but forked at another LSN.
    TimelineForkDiffers {
        mine: Timeline,
        began: Lsn,
        clusters: Lsn,
    },
    // The local timeline has the cluster's ID and fork point, but stems from another promotion.
    TimelineFingerprintDiffers {
        mine: Timeline,
    },
    // The local timeline has a higher ID, but does not descend from the cluster's.
    TimelineNotFromCluster {
        mine: Timeline,
        cluster: Timeline,
        left: Lsn,
    },
    // The local timeline forked from the cluster's before the leader's last published position.
    ForkedBeforeLeadersPosition {
        mine: Timeline,
        cluster: Timeline,
        left: Lsn,
        leader: Lsn,
    },
    Paused,
    NoFailover,
    CandidateIsAnother {
        candidate: MemberName,
    },
    // `/failsafe` does not list this member, so `unreachable` may still be a primary without its acknowledgement.
    NotInFailsafe {
        unreachable: MemberName,
    },
    /// This member is new and not in `/failsafe`, and a listed one has no WAL position to compare with yet.
    ListedMemberMayStart {
        member: MemberName,
        seconds_left: u64,
    },
    /// A peer has acknowledged a primary in failsafe mode, which this member may be unable to reach.
    PeerAckedFailsafe {
        member: MemberName,
    },
    // The previous agent process may have acknowledged a primary in failsafe mode, possibly `unreachable`.
    MayHaveAckedFailsafe {
        unreachable: MemberName,
        seconds_left: u64,
    },
    // `reason` is `None` while the guard or watchdog is starting.
    FencingUnavailable {
        by: FencingDevice,
        reason: Option<String>,
    },
    LagsBehindLeader {
        mine: Lsn,
        leader: Lsn,
        allowed: WalBytes,
    },
    PositionUnknown,
    TimelineUnknown,
    /// The disk did not return the first record of a timeline in time.
    FingerprintUnreadable,
    PrimaryAlive {
        member: MemberName,
    },
    // The lock has vanished without a release. `None`: the DCS has lost the holder's name too.
    LeaseMayRun {
        holder: Option<MemberName>,
        seconds_left: u64,
    },
    // `/sync` may be from a backup, and these members have not reported their WAL.
    SyncKeyOutdated {
        missing: Vec<MemberName>,
    },
    /// The former leader has lost WAL that it had flushed, and these synchronous standbys may have it.
    LacksFlushedWal {
        mine: Lsn,
        published: Lsn,
        absent: Vec<MemberName>,
    },
    LacksArchivedCommits(tamada_model::ArchivedCommits),
    RepositoryUnread {
        error: String,
    },
    // Members that are still starting may have more WAL.
    PeersMayReturn {
        seconds_left: u64,
    },
    // The local data has diverged beyond a rewind. The member leads only if an operator names it.
    NeedsReinitialize,
    OutrankedByTimeline {
        member: MemberName,
        theirs: Timeline,
        mine: Timeline,
    },
    OutrankedByPosition {
        member: MemberName,
        theirs: Lsn,
        mine: Lsn,
    },
    OutrankedByPriority {
        member: MemberName,
        theirs: i64,
        mine: i64,
    },
    // The other member's host lacks less of what the databases use.
    NotEquivalent {
        member: MemberName,
    },
    OtherPreferred {
        member: MemberName,
        why: Preference,
    },
    // This member is not a synchronous standby.
    NotSynchronous {
        standbys: Vec<MemberName>,
    },
    // The data was cloned or restored, and may lack acknowledged commits.
    NotCaughtUpSinceClone,
    // `votes` counts the other quorum members that are not ahead of this one.
    QuorumNotReached {
        votes: usize,
        needed: usize,
    },
    OldLeaderOfSwitchover {
        successors: usize,
    },
    BehindPublishedPosition {
        mine: Lsn,
        published: Lsn,
    },
    /// The local data has not reached the timeline that a point-in-time recovery began.
    PredatesRecovery {
        timeline: Timeline,
    },
}

/// Whether the next HA cycle should start right after this task, without waiting for `loop_wait`.
///
/// Each step of synchronous replication depends on the result of the previous one, and other members wait for a new
/// role to appear in the member key.
pub fn needs_immediate_cycle(task: &Housekeeping) -> bool {
    match task {
        Housekeeping::SetSync { .. }
        | Housekeeping::DeleteSync(_)
        | Housekeeping::SetSyncNames(_)
        | Housekeeping::RequestSwitchover(_)
        | Housekeeping::FireRoleChange(_) => true,
        Housekeeping::ClearFailover(_)
        | Housekeeping::WriteHistory(_)
        | Housekeeping::RepairInitialize(_)
        | Housekeeping::RepairConfig(_)
        | Housekeeping::SetRole(_)
        | Housekeeping::FireOnStart
        | Housekeeping::CheckpointAfterPromote
        | Housekeeping::ResumeReplay
        | Housekeeping::TerminateConflicts
        | Housekeeping::ReconnectNow
        | Housekeeping::MoveHistoryFilesAside
        | Housekeeping::SyncSlots(_) => false,
    }
}
