//! A decision is a value with its reason: it can be printed, compared, stored in a test and argued about. What is done
//! follows from it without further choices (`plan.rs`); what the operator reads follows from it too (`phrase.rs`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    Document, FailoverKind, HistoryEntry, Job, KeyVersion, Lsn, MemberName, Role, ShutdownPosition, SlotPlan,
    SyncNames, SyncState, SystemId, Timeline, Upstream, WalBytes,
};

use crate::HeldLease;
use crate::agent_state::{DemotionMode, StateUpdate};
use crate::failsafe::FailsafeQuery;
use crate::fencing::FencingDevice;
use crate::synchronous;
use crate::view::PeerQuery;

/// What a look at the view yields: more questions, or a decision.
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
    /// How the running recovery configuration compares with following this upstream.
    RecoveryMatch(Upstream),
    /// Whether our data left this server's history.
    Divergence(CompareWith, Upstream),
    /// The local history file of this timeline.
    HistoryFile(Timeline),
    /// What a timeline that our data came through began with.
    TimelineFingerprint(Timeline),
    /// Whether all others let us lead on without the store.
    Failsafe(Box<FailsafeQuery>),
}

/// What the server is to us whose history ours is compared with.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum CompareWith {
    /// The leader; for the leader of a standby cluster its source.
    Leader,
    /// A standby cluster's source, for whom its leader cannot tell.
    Source,
    /// The member that ours cascades from.
    CascadeUpstream,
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
    /// What the log should say besides the sentence.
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

    pub fn write_sync(self, write: synchronous::Write) -> Self {
        let asked = match &write {
            synchronous::Write::Parameter(names) => Some(StateUpdate::SyncNamesRequested(names.clone())),
            synchronous::Write::Key { .. } | synchronous::Write::DeleteKey(_) => None,
        };
        let decision = self.with_task(write.into());
        asked.into_iter().fold(decision, Decision::update)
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

/// What to do: at most one change that matters to leadership per pass.
#[derive(Clone, PartialEq, Debug)]
pub enum Verdict {
    Stay,
    /// Renew our lock, then decide again with the outcome.
    Renew,
    /// Take the free lock, then look again.
    Acquire,
    /// There is no other way to say "promote" than with a lease in hand.
    Promote(HeldLease),
    /// Stop PostgreSQL and stop being leader, in this mode.
    Demote(DemotionMode),
    /// Give the key back, with the last position if PostgreSQL stopped cleanly.
    Release(Option<ShutdownPosition>),
    /// Create `initialize`, then make the cluster.
    BeginBootstrap,
    /// Write the keys of the new cluster and take its lock.
    FinishBootstrap(SystemId),
    AbandonBootstrap,
    /// Take the empty `initialize` of a bootstrap away that nobody goes on with.
    ClearInitialize,
    /// Write our system identifier: the existing data becomes the cluster (6.5).
    ClaimInitialize(SystemId),
    Run(Job),
    /// Cancel the running job, then step down.
    CancelAndDemote(DemotionMode),
    /// Follow this upstream by reloading (11.9).
    Repoint {
        upstream: Upstream,
        role: Role,
    },
    Exit(Exit),
}

/// Why the process ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    Requested,
    /// Exit status 1.
    Failure,
}

/// Smaller things to do along with a verdict. None of them decides who leads.
#[derive(Clone, PartialEq, Debug)]
pub enum Housekeeping {
    ClearFailover(KeyVersion),
    WriteHistory(Vec<HistoryEntry>),
    /// Write the system identifier over a missing or invalid one (5 step 5).
    RepairInitialize(SystemId),
    /// Write `/config` from what we know (5 step 6).
    RepairConfig(Document),
    SetRole(Role),
    FireRoleChange(Role),
    FireOnStart,
    CheckpointAfterPromote,
    ResumeReplay,
    MoveHistoryFilesAside,
    SyncSlots(Arc<SlotPlan>),
    SetSync {
        sync: SyncState,
        expected_version: Option<KeyVersion>,
    },
    DeleteSync(KeyVersion),
    SetSyncNames(SyncNames),
}

/// A line for the log beside the pass's sentence.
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

/// Why. One variant per thing an operator may have to understand; the numbers that were compared are inside.
#[derive(Clone, PartialEq, Debug)]
pub enum Reason {
    // leading
    LeaderWithLock,
    AcquiredAsPrimary,
    PromotingAfterRace,
    PromotingWithLock,
    /// The lock names us, and we were not elected for it (`failsafe_mode: quorum`).
    LockWithoutElection,
    LeaseDue,
    // Just promoted: others compare themselves with what was published by somebody else.
    PositionUnpublished,
    /// The leader's WAL position or slots differ from `/status`.
    StatusChanged,
    PromotionUnderWay,
    // Synchronous replication, before the promotion.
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
    // A guard, or a watchdog, is required.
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
    // following
    Following {
        leader: MemberName,
    },
    // `unfit`: why we do not lead, where nobody does.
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
    // First to nobody: what is compared with the leader has to stand still.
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
    DivergenceUnknown {
        leader: MemberName,
        reason: String,
    },
    // The same, and it is not pointed at the leader before that is known.
    NotYetFollowing {
        leader: MemberName,
        reason: String,
    },
    // Its history left ours before the end of our data.
    AheadOfLeadersFork {
        leader: MemberName,
    },
    // We left its history for this timeline, whose number it has not come to.
    TimelineAheadOfLeader {
        leader: MemberName,
        timeline: Timeline,
    },
    // Behind us and the leader are two timelines of this number, and what is here may not be replaced.
    TimelineIdCollision {
        leader: MemberName,
        timeline: Timeline,
    },
    // A pg_rewind began here and never ended.
    RewindInterrupted(RewindResumes),
    WaitingForLeadersCheckpoint {
        leader: MemberName,
    },
    // They are missing or broken here; this needs a restart.
    CopyingSlots {
        leader: MemberName,
        slots: Vec<String>,
    },
    // It runs as a standby all the same, and waits for WAL that it cannot use (23.8).
    RewindFailed {
        leader: MemberName,
    },
    InStandbyCluster(InStandbyCluster),
    // leaderless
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
    // store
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
    // Failsafe mode: all others have agreed.
    LeadingByFailsafe {
        reason: String,
    },
    LeadingByFailsafeQuorum {
        reason: String,
    },
    DcsUnreachableRestartingReadOnly,
    // no data, identity
    InitializeWon,
    InitializeLost,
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
    ForeignSystemIdWhilePausedLeader,
    ReplicaInUninitializedCluster,
    ClaimingInitialize,
    // bootstrap
    RecoveryAfterBootstrap,
    RunningPostBootstrap,
    BootstrapDone,
    ClusterInitialized,
    BootstrapFailed,
    BootstrapAbandoned,
    // down
    FailingOverAfterCrash,
    StartingPrimaryAfterFailure,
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
    // busy and starting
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
    StartTimedOutButAlone,
    StartTimedOut,
    LostLockWhileStarting,
    // stepping down
    Stopping {
        mode: DemotionMode,
    },
    ReleasingKey,
    // The WAL has ended, the postmaster lives on (archiving), and nobody has all of it yet.
    ShutDownButKept {
        action: String,
        needed: Lsn,
    },
    WaitingForSuccessor,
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
}

/// Why, where the cluster follows a source outside of it.
#[derive(Clone, PartialEq, Debug)]
pub enum InStandbyCluster {
    LeaderWithLock { source: MemberName },
    NewLeader { source: MemberName, won_race: bool },
    LeaderMayHaveDiverged { source: MemberName, reason: String },
    Following { leader: MemberName },
    // There may be none.
    Primary { has_lock: bool },
    Bootstrapping { source: MemberName },
    StartingAsLeader { source: MemberName },
    // Nobody leads: WAL comes from outside meanwhile.
    StartingFromSource { source: MemberName },
}

/// When a rewind that was cut short goes on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RewindResumes {
    OnceThereIsALeader,
    /// It does not call itself primary yet, or has no address.
    OnceLeaderIsPrimary {
        leader: MemberName,
    },
    /// It is not known where the leader is.
    OnceLeaderIsReachable {
        leader: MemberName,
        reason: String,
    },
    /// It failed, or would find nothing to do.
    Never,
}

/// What an empty member waits for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Missing {
    Leader,
    /// The leader's address.
    Address,
    EndOfBootstrap,
    /// There is none yet, and we may not make one.
    Cluster,
    /// The store does not say which cluster this is, but there is one.
    Identity {
        known_to: MemberName,
    },
    /// The same; nobody is there who had its data, but its last leader's position is.
    IdentityOfPublished {
        position: Lsn,
    },
}

/// Why this member is not the one to lead (12.5 and following), with the numbers compared.
#[derive(Clone, PartialEq, Debug)]
pub enum Ineligible {
    PrePromoteFailedRecently {
        seconds_left: u64,
    },
    Starting,
    ForeignSystemId,
    TimelineBehindCluster {
        mine: Option<Timeline>,
        cluster: Timeline,
    },
    /// Another was elected since this primary led.
    SupersededBy {
        member: MemberName,
    },
    // Of the same number, and another.
    TimelineForkDiffers {
        mine: Timeline,
        began: Lsn,
        clusters: Lsn,
    },
    // Begun at the same place, by another.
    TimelineFingerprintDiffers {
        mine: Timeline,
    },
    // Of a later one, which did not come from the cluster's.
    TimelineNotFromCluster {
        mine: Timeline,
        cluster: Timeline,
        left: Lsn,
    },
    // Ours came from the cluster's, before the leader wrote what it told last.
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
    // `unheard` may lead on without the store, and did not know that we may take the lock.
    NotInFailsafe {
        unreachable: MemberName,
    },
    /// It has promised that to a leader without the store, which we may not hear.
    PeerAckedFailsafe {
        member: MemberName,
    },
    // A predecessor of this agent may have let a primary lead on; `unheard` may be it.
    MayHaveAckedFailsafe {
        unreachable: MemberName,
        seconds_left: u64,
    },
    // `None`: it is just starting.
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
    PrimaryAlive {
        member: MemberName,
    },
    OthersMayBeBack {
        seconds_left: u64,
    },
    // Found to be on another timeline of the leader's number; leads only if an operator names it.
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
    // Commits did not wait for it.
    NotSynchronous {
        standbys: Vec<MemberName>,
    },
    // Our data is a new copy, and may lack what was acknowledged.
    NotCaughtUpSinceClone,
    // So many members of the quorum are not ahead of it, itself aside; so many more may be.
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
}
