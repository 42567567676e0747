//! The state that the agent keeps between HA cycles. A decision changes it only through [`StateUpdate`]s, so that a
//! decision can be printed and tested with all its consequences.

pub mod archive;
pub mod complete_standbys;
pub mod copy_backoff;
pub mod failsafe;
pub mod first_commits;
pub mod stall_remedies;
pub mod standby_progress;
pub mod switchback;
pub mod sync_proof;
pub mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    Cluster, Job, KeyVersion, Lsn, MemberName, Members, Mono, Now, PotentialLoss, Process, Removal, ScheduledRestart,
    Settings, ShutdownPosition, SyncNames, Timeline, Wall,
};

use crate::types::fast_failover::FastFailoverState;
use crate::types::fencing::{GuardState, WatchdogState};
use crate::types::lease::{GrantedTtl, Grantor, HeldLease};
use crate::types::pitr::PitrState;
use crate::types::upgrade::UpgradeState;

use archive::ArchiveState;
use complete_standbys::CompleteStandbys;
use copy_backoff::{CopyBackoff, SlotRestart};
use failsafe::{FailsafeGrant, FailsafeMembers};
use first_commits::FirstCommits;
use stall_remedies::StallRemedies;
use standby_progress::StandbyProgress;
use switchback::Switchback;
use sync_proof::Proof;
use voters::Voters;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct AgentState {
    /// The right to run a primary. Set by acquiring or renewing the lock; cleared by releasing or losing it, and by
    /// any read of the DCS that does not name this member. A stale value could cause a second primary.
    pub lease: Option<HeldLease>,
    /// The DCS can end a session before its ttl, as Consul does when the local Consul agent stops.
    pub dcs_ends_sessions_early: bool,
    /// `None` until the DCS has granted a lock or a session.
    pub granted_ttl: Option<GrantedTtl>,
    /// The `requested_at` of the lease that this member gave up when it demoted itself without the DCS. The next
    /// renewal has another `requested_at`, so the field is never cleared.
    pub abandoned_lease: Option<Mono>,
    /// A demotion or shutdown in progress. Cleared when PostgreSQL is down and the lock has been dealt with.
    pub demotion: Option<Demotion>,
    /// When this member last joined the roster. A DCS that is restored from a backup may bring back an earlier removal.
    pub joined_at: Option<Wall>,
    pub leader: LeaderState,
    pub leaderless: Leaderless,
    pub race: RaceState,
    pub archive: ArchiveState,
    pub bootstrap: BootstrapAttempt,
    /// Since when `/initialize` has been empty without any member bootstrapping.
    pub bootstrap_abandoned_since: Option<Mono>,
    pub start: StartAttempt,
    pub postgres: ProbeHistory,
    pub stall_remedies: StallRemedies,
    pub divergence: DivergenceCheckState,
    pub reclone: RecloneState,
    pub sync: SyncReplicationState,
    pub failsafe: FailsafeState,
    pub fast_failover: FastFailoverState,
    pub slot_copies: SlotCopies,
    pub slot_restart: SlotRestart,
    pub pitr: PitrState,
    pub upgrade: UpgradeState,
    pub exit: ExitState,
    pub guard: GuardState,
    pub watchdog: WatchdogState,
    /// Set by an operator; cleared when the restart is done, cancelled, stale, or preceded by another restart.
    pub scheduled_restart: Option<ScheduledRestart>,
    /// When this agent first read the current pause. The end of a pause resets the divergence check.
    pub paused_since: Option<Now>,
    /// For the diagnosis only. Cleared when a job succeeds or PostgreSQL runs, unless the failure still has an effect.
    pub last_failure: Option<JobFailure>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct JobFailure {
    pub job: Job,
    pub error: String,
    /// How many jobs of this kind have failed in a row.
    pub attempts: u32,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Handover {
    pub from: MemberName,
    /// This member is known to have the former leader's shutdown checkpoint, so no server has more WAL.
    pub is_complete: bool,
}

/// State for the time in which this member holds the lock. The fields end at different steps of a promotion or
/// demotion, so each is reset separately.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct LeaderState {
    /// This agent process has requested the lock, so a lock with this member's name is not inherited.
    pub has_raced: bool,
    /// The switchover in synchronous mode that has given this member the lock. Cleared when its primary ends.
    pub handover: Option<Handover>,
    /// The leader that this member has replaced in a failover. Cleared with `handover`.
    pub replaced: Option<MemberName>,
    /// The data that the failover to this member may lose; `None` if no loss is known.
    pub potential_loss: Option<PotentialLoss>,
    /// Since when the promotion has waited for synchronous replication to be set up. Cleared by the promotion, and
    /// when the lock is taken: with a stale value, the first commits would not wait for a standby.
    pub preparing_since: Option<Mono>,
    /// The version of `/failover`, and since when this member has known it as a primary. With a stale time, a
    /// switchover would not wait for its candidate to stream.
    pub request_seen: Option<(KeyVersion, Mono)>,
    /// Each candidate's first response since that request became due, and when it came. It gives the speed of replay.
    pub first_responses: BTreeMap<MemberName, (Box<tamada_model::PeerStatus>, Mono)>,
    /// `pre_promote` failed, and the lock is not released yet.
    pub pre_promote_refused: bool,
    /// Reset by each promotion. With a stale value, peers would rewind from this member too early.
    pub checkpoint: CheckpointAfterPromote,
    /// The local timeline and its start, once `/history` was found to match the local history file. Cleared when
    /// PostgreSQL is not a primary, because a later promotion may reuse the ID.
    pub history_verified: Option<(Timeline, Lsn)>,
    /// The members' slots that are retained, with the time at which each member was last seen.
    pub retained_slots: BTreeMap<String, Mono>,
    /// A release of the lock was sent and may still be applied, so no primary may be started under that lock.
    /// Cleared by a definite response, and when this member leads again.
    pub release_indeterminate: bool,
    /// Dropped with the lock, and when `preferred_leader` changes.
    pub switchback: Option<Switchback>,
}

/// State for the time in which no member holds the lock. Dropped as soon as a read shows a leader.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Leaderless {
    /// When this member entered the leader race. A DCS outage restarts this clock.
    pub since: Option<Mono>,
    /// The members whose keys were seen in this time.
    pub members: Members,
    /// The version of `/failover` in the first read without a leader; the outer `None` means no such read yet. A
    /// request that predates the loss of the leader does not let its candidate skip the vote.
    pub first_request: Option<Option<KeyVersion>>,
    /// The error of an attempt to take the lock that failed or was indeterminate.
    pub acquire_failed: Option<String>,
}

/// Inputs and results of the leader race that outlast the time without a leader.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct RaceState {
    /// For each member whose key this agent has seen: whether it waits for the lease of a vanished lock.
    pub waits_for_lease: BTreeMap<MemberName, bool>,
    /// The last read that had a leader, or else the first read. Its members are queried in the race.
    pub cluster_with_leader: Option<Arc<Cluster>>,
    /// This member won the race, as opposed to finding its name in the lock. Cleared by the promotion. It selects
    /// the status message and, in quorum failsafe mode, proves that this member was elected.
    pub won: bool,
    /// An operator's request named this member when it last tried to take the lock.
    pub was_named: bool,
    /// This member lost the race. It only selects the next status message.
    pub lost: bool,
    /// Another member was seen holding the lock since this one last requested it.
    pub another_has_led: bool,
    /// The agent has started on a standby's data, and the DCS had no trace of a leader, as after a wipe. That standby's
    /// primary may have a lease until then. Cleared when a leader is seen.
    pub unseen_lease_until: Option<Mono>,
    /// This member has renewed a lock whose lease had ended. If that lock is from a backup of the DCS, another member
    /// may have a lease until then. Cleared when the lock is acquired.
    pub successor_lease_until: Option<Mono>,
    /// When the lock was released because `pre_promote` failed. The member stays out of the race for `ttl`.
    pub promotion_refused: Option<Mono>,
    /// The last HA cycle queried the peers too.
    pub repeats_query: bool,
}

impl RaceState {
    /// How long a peer may take to respond. The first query is short, so that a lost host delays little. A repeated one
    /// gets up to a quarter of `ttl`, or the vote of a busy or distant member would never arrive.
    pub fn peer_timeout(&self, ttl: Duration) -> Duration {
        tamada_model::peer_timeout(if self.repeats_query { ttl * 5 / 2 } else { ttl })
    }

    /// A leader publishes its shutdown as it releases the lock, so one that was seen under a lock may be its predecessor's.
    pub fn saw_status_under_lock(&self, cluster: &Cluster) -> bool {
        self.cluster_with_leader.as_ref().is_some_and(|before| !before.is_unlocked() && before.status == cluster.status)
    }
}

/// This member's bootstrap of the cluster. Replaced when a bootstrap begins.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct BootstrapAttempt {
    /// `Some` from winning `/initialize` until the bootstrap is complete.
    pub stage: Option<Bootstrap>,
    /// When this member's key was last seen in the DCS.
    pub last_visible: Option<Mono>,
    /// The key was missing for so long that another member may have restarted the bootstrap.
    pub may_be_superseded: bool,
    /// The version of the empty `/initialize` key that this member created.
    pub initialize_version: Option<KeyVersion>,
    /// The new cluster's lock was requested, with an unknown result.
    pub requested_lease: Option<HeldLease>,
}

impl BootstrapAttempt {
    pub fn new(now: Mono) -> Self {
        Self { stage: Some(Bootstrap::Creating), last_visible: Some(now), ..Self::default() }
    }
}

/// The attempt to get PostgreSQL running. Dropped as soon as it answers the monitoring query.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct StartAttempt {
    /// A start or restart was begun, and the next cycle without a job checks its outcome. A demotion or a release
    /// of the lock clears it too, so that an unrelated stop is not taken for a failed start.
    pub outcome_pending: bool,
    /// When the start or the crash recovery began.
    pub since: Option<Mono>,
    /// The timeout that a restart request gave.
    pub timeout: Option<Duration>,
    /// Crash recovery is tried once per attempt.
    pub crash_recovery_tried: bool,
    /// Set when the agent itself stopped PostgreSQL, which it then starts even in pause or without the DCS.
    pub restart_as: RestartAs,
    /// A start was begun. If it has failed, the next one may too, so the member does not race while it is stopped.
    pub was_tried: bool,
    /// How often this agent has published the stopped primary's position, in order to resume its timeline.
    pub resume_writes: u8,
}

/// What earlier probes of PostgreSQL showed.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ProbeHistory {
    /// PostgreSQL ran in the previous cycle, so its absence now is a crash.
    pub was_running: bool,
    /// Cleared when PostgreSQL runs again, or a demotion begins.
    pub crashed: bool,
    /// The WAL position at the last probe.
    pub wal: Option<Lsn>,
    /// The WAL position at the probe before.
    pub previous_wal: Option<Lsn>,
    /// In synchronous mode, a member that has not caught up may lack commits although `/sync` lists it.
    pub caught_up: CaughtUp,
    /// Since when this standby has not streamed although there is a leader.
    pub not_streaming_since: Option<Mono>,
    /// How far this primary's commits were acknowledged, and about when: halfway between two probes.
    pub committed: Option<(Lsn, Mono)>,
    /// For the events only.
    pub agent_stop: Option<tamada_model::AgentStop>,
    /// Since when this standby has been disconnected, or on a former timeline, although the leader runs.
    pub reconnecting_since: Option<Mono>,
    /// Since when fewer standbys have streamed than this primary's commits need.
    pub lacks_standbys_since: Option<Mono>,
    /// Where and since when a pause or a session has blocked replay. For the diagnosis only.
    pub replay_blocked: Option<(Lsn, Mono)>,
    /// Where and since when a streaming standby has waited for WAL that the leader has published. For display only.
    pub awaits_wal: Option<(Lsn, Mono)>,
}

/// The check whether the local data has diverged from the leader's history.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct DivergenceCheckState {
    /// Reset by a promotion, a clone, and the end of a pause.
    pub rewind: Rewind,
    /// The source of the last rewind; meaningful while `rewind` is `Done`.
    pub rewound_from: Option<MemberName>,
    /// That source's timeline at the time, if known.
    pub rewound_to: Option<Timeline>,
    /// How many rewinds in a row have failed against a healthy source.
    pub failed_rewinds: u32,
    /// When the rewind is tried again; meaningful while `rewind` is `Failed`. `None` after one that had no effect.
    pub retry_at: Option<Mono>,
    /// The last rewind was not run, because it would have discarded commits that no failover has given up.
    pub holds_kept_commits: bool,
    /// The timeline in the leader's member key. The probe reads a standby's own timeline again if it differs.
    pub leader_timeline: Option<Timeline>,
    /// The cluster is or was a standby cluster, so members may have received different histories from the source.
    /// An agent restart forgets this.
    pub was_standby_cluster: bool,
}

/// What delays the automatic replacement of unusable data.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct RecloneState {
    /// Since when this standby has been known to be stuck.
    pub stuck_since: Option<Mono>,
    /// The automatic clones since this standby last caught up with a leader.
    pub backoff: Option<CopyBackoff>,
    /// When and why the last attempt to set the data aside was deferred.
    pub deferred: Option<(Mono, String)>,
}

/// Changes of synchronous replication that are in flight, and what the primary has verified.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct SyncReplicationState {
    /// Which standbys have every acknowledged commit. Dropped with the postmaster.
    pub proof: Proof,
    /// Which standbys keep confirming WAL. Empty unless PostgreSQL is a primary in synchronous mode.
    pub progress: StandbyProgress,
    pub first_commits: FirstCommits,
    /// The last known member keys of the standbys in `/sync`. After an outage, the primary may be back before a key is.
    pub listed: Members,
    /// From the last probe that PostgreSQL answered. It outlasts the fencing.
    pub complete: Option<CompleteStandbys>,
    /// The last requested `synchronous_standby_names`, and when. Cleared when the server shows it with no change
    /// pending, when the server is down, and when a job has ended.
    pub names_requested: Option<(SyncNames, Mono)>,
    /// Since when the configuration file may hold a value that the server has not loaded.
    pub names_not_reloaded_since: Option<Mono>,
    /// Since when the monitoring query has failed.
    pub query_fails_since: Option<Mono>,
    /// A write of `/sync` may still be in flight: one of this member's without a response, or a former leader's. It
    /// could list a standby that commits do not wait for. Cleared by the next write with a definite result.
    pub key_indeterminate: bool,
    /// Why the standbys in `/sync` may lack commits. Cleared when the key is written with none but standbys that have
    /// caught up since, or names another leader.
    pub bypassed: Option<Bypass>,
}

impl SyncReplicationState {
    /// Without probes, the value may come and go unseen, and commits would not have waited meanwhile.
    fn on_names_requested(&mut self, names: &SyncNames, now: Mono) {
        self.names_requested = Some((names.clone(), now));
        if self.query_fails_since.is_some() {
            self.proof = Proof::default();
        }
    }
}

/// How commits were acknowledged without the standbys in `/sync`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bypass {
    /// Another client has streamed under a listed name.
    NameConflict,
    /// Synchronous mode was off, and the leader may have been too busy to delete the key.
    ModeOff,
}

/// Both sides of failsafe mode.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct FailsafeState {
    /// As the primary: the members that could take the lock, and must therefore acknowledge.
    pub members: FailsafeMembers,
    /// As the primary in quorum failsafe mode: the members that could elect another leader.
    pub voters: Voters,
    /// As a replica: the primary that this member has acknowledged. Dropping it early could cause a second primary.
    pub grant: Option<FailsafeGrant>,
    /// The primary that was last acknowledged, and when. It outlasts `grant`.
    pub last_acked: Option<(MemberName, Mono)>,
    /// Until when an acknowledgement by the previous agent process may be binding.
    pub inherited_grant_until: Option<Mono>,
}

/// Recent copies of logical slots. Dropped when all copies are verified and have outlasted the backoff, or when a job
/// replaces the data.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct SlotCopies {
    pub backoff: Option<CopyBackoff>,
    /// The slots that were copied. Only these wait for the backoff.
    pub names: BTreeSet<String>,
}

/// Why the agent is exiting. The flags are never cleared.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ExitState {
    /// The agent departs, or refuses to continue.
    pub shutting_down: bool,
    /// It refuses to continue, and exits with status 1.
    pub with_failure: bool,
    /// PostgreSQL runs as a replica in an uninitialized cluster. The agent exits and leaves it running.
    pub join_aborted: bool,
    /// The first cause from outside the agent.
    pub departure: Option<Departure>,
    /// Another agent has this member's name, as the message says. That may turn out during a departure.
    pub lost_name: Option<String>,
    /// The end of the lease that was given up with the name. Until then the member acknowledges no other primary.
    pub lost_lease_end: Option<Mono>,
}

#[derive(Clone, PartialEq, Debug)]
pub enum Departure {
    Signal,
    Removed(Removal),
    NameLost,
}

/// Whether this standby has reached a position that a leader published.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum CaughtUp {
    /// This agent process has not seen it streaming.
    #[default]
    Unknown,
    /// Not since it was cloned from a member.
    NotSinceCloned,
    /// Not since it was restored from a backup. It may lack commits that it confirmed before.
    NotSinceRestored,
    Yes,
}

/// The stage of this member's bootstrap.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bootstrap {
    /// initdb or the custom method, then the first start.
    Creating,
    /// The data directory could not be created, or PostgreSQL did not start.
    Failed,
    /// `post_bootstrap` is done; the DCS keys remain to be written.
    Prepared,
}

/// A demotion or shutdown in progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Demotion {
    pub mode: DemotionMode,
    /// When the lock was released.
    pub released_at: Option<Mono>,
    /// How long to wait for a standby to receive all WAL before the switchover is abandoned.
    pub successor_until: Option<Mono>,
    /// PostgreSQL has stopped. The inner value is the end of its WAL, if known.
    pub stopped: Option<Option<ShutdownPosition>>,
    /// The stop job ended, but PostgreSQL is still running.
    pub failed: bool,
}

impl Demotion {
    fn new(mode: DemotionMode) -> Self {
        Self { mode, released_at: None, successor_until: None, stopped: None, failed: false }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DemotionMode {
    /// The DCS is unreachable.
    Offline,
    /// A switchover or manual failover.
    Graceful,
    /// The cluster becomes a standby cluster; this member keeps the lock.
    StandbyCluster,
    /// The primary stops for `pg_upgrade`; this member keeps the lock.
    Upgrade,
    /// The start or crash recovery takes too long, or PostgreSQL is stalled; the lock is released.
    Immediate,
    /// The lock is already lost.
    ImmediateNoLock,
    /// The agent is shutting down, or the cluster stops for a point-in-time recovery or a rollback.
    Shutdown,
}

impl DemotionMode {
    /// As the log line `Demoting self (<mode>)` spells it.
    pub fn text(self) -> &'static str {
        match self {
            DemotionMode::Offline => "offline",
            DemotionMode::Graceful => "graceful",
            DemotionMode::StandbyCluster => "demote-cluster",
            DemotionMode::Upgrade => "upgrade",
            DemotionMode::Immediate => "immediate",
            DemotionMode::ImmediateNoLock => "immediate-nolock",
            DemotionMode::Shutdown => "shutdown",
        }
    }

    pub fn releases_key(self) -> bool {
        match self {
            DemotionMode::Graceful | DemotionMode::Immediate | DemotionMode::Shutdown => true,
            DemotionMode::Offline
            | DemotionMode::StandbyCluster
            | DemotionMode::Upgrade
            | DemotionMode::ImmediateNoLock => false,
        }
    }
}

/// How PostgreSQL is started again after the agent has stopped it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RestartAs {
    /// The agent did not stop it, or it is running again.
    #[default]
    Unspecified,
    Standby,
    /// As a primary: no standby could take over, and the lock was never released.
    Leader,
}

/// What is known about divergence from the leader's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Rewind {
    #[default]
    Unchecked,
    CheckNeeded,
    Needed,
    NotNeeded,
    Done,
    Failed,
    /// A timeline in the local history has the same ID as a different one of the leader or of `/history`. The member
    /// must be reinitialized, unless a leader with a matching history appears.
    Impossible,
}

impl Rewind {
    pub fn is_pending(self) -> bool {
        match self {
            Rewind::CheckNeeded | Rewind::Needed => true,
            Rewind::Unchecked | Rewind::NotNeeded | Rewind::Done | Rewind::Failed | Rewind::Impossible => false,
        }
    }

    /// The data has diverged and cannot be rewound, so its WAL position is not comparable with other members'.
    pub fn needs_reinitialize(self) -> bool {
        match self {
            Rewind::Impossible | Rewind::Failed => true,
            Rewind::Unchecked | Rewind::CheckNeeded | Rewind::Needed | Rewind::NotNeeded | Rewind::Done => false,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum CheckpointAfterPromote {
    /// Not known to have happened since this instance became primary.
    #[default]
    Missing,
    /// The new position is published, and the checkpoint waits for a synchronous standby.
    Postponed,
    Requested,
    Done,
}

/// A change that a decision makes to the [`AgentState`].
#[derive(Clone, PartialEq, Debug)]
pub enum StateUpdate {
    /// The local data may have diverged from the leader's history.
    SuspectDivergence,
    Rewind(Rewind),
    Recloning,
    /// This member's bootstrap is complete.
    ClusterInitialized,
    RequestingLock(HeldLease),
    PotentialLoss(Option<PotentialLoss>),
    Demoting(DemotionMode),
    AwaitSuccessor(Duration),
    Demoted,
    DemotionAborted,
    Recovering,
    /// The member takes the lock while PostgreSQL is stopped, so the next start is no restart under the same lock.
    RacingStopped,
    PublishingResume,
    RestartingStalled(Process),
    StartOutcomeHandled,
    CrashRecoveryTried,
    StartTimeout(Option<Duration>),
    /// Resets the standby's state. Peers must now wait for a checkpoint before they rewind from this member.
    Promoting,
    HistoryVerified((Timeline, Lsn)),
    CheckpointPostponed,
    CheckpointRequested,
    CheckpointDone,
    RaceOpened,
    PromotionRefused,
    /// Retry the lock after an attempt that failed or was indeterminate.
    AcquireAgain,
    RaceSettled,
    PreparingSyncReplication,
    JoinAborted,
    /// Stop PostgreSQL and exit with status 1.
    ExitWithFailure,
    DropScheduledRestart,
    Switchback(Switchback),
    SyncNamesRequested(SyncNames),
    CopyingSlots,
    AnnounceSlotRestart(bool),
    /// PostgreSQL is stopped for a point-in-time recovery, and what was known about its data no longer applies. Carries
    /// the recovery's ID if the member key is to announce that.
    StoppedForPitr(Option<u64>),
    PitrJobStarted(KeyVersion),
}

impl AgentState {
    /// The job's name in the log. A start that follows the agent's own stop is not a restart after a failure.
    pub fn job_name(&self, job: &Job) -> String {
        let follows_demotion = self.start.restart_as == RestartAs::Standby && matches!(job, Job::StartStandby { .. });
        let resumes = self.start.resume_writes > 0 && matches!(job, Job::StartPrimary { .. });
        if follows_demotion {
            "starting after demotion".into()
        } else if resumes {
            "starting as the primary".into()
        } else {
            job.text()
        }
    }

    pub fn record_failure(&mut self, job: &Job, error: &str) {
        let same_kind = |last: &JobFailure| std::mem::discriminant(&last.job) == std::mem::discriminant(job);
        let attempts = self.last_failure.take().filter(same_kind).map_or(1, |last| last.attempts.saturating_add(1));
        self.last_failure = Some(JobFailure { job: job.clone(), error: error.to_owned(), attempts });
    }

    /// A failed bootstrap or rewind is kept, because PostgreSQL may run after it without the problem being solved.
    pub fn forget_failure(&mut self) {
        let is_rewind = self.last_failure.as_ref().is_some_and(|failure| matches!(failure.job, Job::Rewind { .. }));
        let still_diverged = matches!(self.divergence.rewind, Rewind::Failed | Rewind::Needed);
        if self.bootstrap.stage != Some(Bootstrap::Failed) && !(is_rewind && still_diverged) {
            self.last_failure = None;
        }
    }

    /// Whether the lock was released during the current demotion. PostgreSQL accepts no more writes then, even if it
    /// still runs.
    pub fn has_released(&self) -> bool {
        self.demotion.as_ref().is_some_and(|demotion| demotion.released_at.is_some())
    }

    fn begin_demotion(&mut self, mode: DemotionMode) {
        self.demotion = Some(Demotion::new(mode));
        if matches!(mode, DemotionMode::Offline | DemotionMode::ImmediateNoLock) {
            self.abandoned_lease = self.lease.map(|lease| lease.requested_at);
        }
        // This stop is deliberate, so it is neither a failed start nor a crash.
        self.start.outcome_pending = false;
        self.postgres.crashed = false;
        self.race.won = false;
    }

    fn begin_start(&mut self, now: Now) {
        self.upgrade.restarts_after_abort = false;
        self.start.outcome_pending = true;
        self.start.was_tried = true;
        self.start.since = Some(now.mono);
        // The repository's answer for a stopped primary says nothing about what a standby can replay.
        self.archive.answer = None;
    }

    fn forget_restart_in_place(&mut self) {
        self.postgres.crashed = false;
        if self.start.restart_as == RestartAs::Leader {
            self.start.restart_as = RestartAs::Standby;
        }
    }

    pub fn apply(&mut self, update: &StateUpdate, now: Now) {
        match update {
            StateUpdate::SuspectDivergence => {
                // A suspicion does not override a known divergence.
                if !matches!(self.divergence.rewind, Rewind::Needed | Rewind::Impossible) {
                    self.divergence.rewind = Rewind::CheckNeeded;
                }
            }
            StateUpdate::Rewind(rewind) => {
                self.divergence.rewind = *rewind;
                self.divergence.retry_at = None;
                if matches!(rewind, Rewind::Unchecked | Rewind::NotNeeded) {
                    self.divergence.failed_rewinds = 0;
                }
            }
            StateUpdate::Recloning => {
                self.reclone.backoff = Some(CopyBackoff::one_more(self.reclone.backoff, now.mono))
            }
            StateUpdate::ClusterInitialized => self.bootstrap.stage = None,
            StateUpdate::RequestingLock(lease) => self.bootstrap.requested_lease = Some(*lease),
            StateUpdate::PotentialLoss(potential_loss) => self.leader.potential_loss.clone_from(potential_loss),
            StateUpdate::Demoting(mode) => self.begin_demotion(*mode),
            StateUpdate::AwaitSuccessor(timeout) => {
                if let Some(demotion) = &mut self.demotion {
                    demotion.successor_until.get_or_insert(now.mono + *timeout);
                }
            }
            StateUpdate::Demoted => self.demotion = None,
            StateUpdate::DemotionAborted => {
                self.demotion = None;
                self.start.restart_as = RestartAs::Leader;
            }
            StateUpdate::Recovering => self.begin_start(now),
            StateUpdate::RacingStopped => self.forget_restart_in_place(),
            StateUpdate::PublishingResume => self.start.resume_writes += 1,
            StateUpdate::RestartingStalled(process) => {
                self.stall_remedies.restart = Some((process.clone(), now.mono));
                self.start.outcome_pending = false;
            }
            StateUpdate::StartOutcomeHandled => self.start.outcome_pending = false,
            StateUpdate::CrashRecoveryTried => {
                self.start.crash_recovery_tried = true;
                self.start.since = Some(now.mono);
            }
            StateUpdate::StartTimeout(timeout) => self.start.timeout = *timeout,
            StateUpdate::PreparingSyncReplication => {
                self.leader.preparing_since = self.leader.preparing_since.or(Some(now.mono))
            }
            StateUpdate::Promoting => {
                self.leader.preparing_since = None;
                self.divergence.rewind = Rewind::Unchecked;
                self.leader.checkpoint = CheckpointAfterPromote::Missing;
                self.leader.pre_promote_refused = false;
            }
            StateUpdate::HistoryVerified(told) => self.leader.history_verified = Some(*told),
            StateUpdate::CheckpointPostponed => self.leader.checkpoint = CheckpointAfterPromote::Postponed,
            StateUpdate::CheckpointRequested => self.leader.checkpoint = CheckpointAfterPromote::Requested,
            StateUpdate::CheckpointDone => self.leader.checkpoint = CheckpointAfterPromote::Done,
            StateUpdate::RaceOpened => self.leaderless.since = self.leaderless.since.or(Some(now.mono)),
            StateUpdate::PromotionRefused => {
                self.race.promotion_refused = Some(now.mono);
                self.leader.pre_promote_refused = false;
            }
            StateUpdate::AcquireAgain => self.leaderless.acquire_failed = None,
            StateUpdate::RaceSettled => {
                self.race.won = false;
                self.race.lost = false;
            }
            StateUpdate::JoinAborted => self.exit.join_aborted = true,
            StateUpdate::ExitWithFailure => {
                self.exit.shutting_down = true;
                self.exit.with_failure = true;
            }
            StateUpdate::SyncNamesRequested(names) => self.sync.on_names_requested(names, now.mono),
            StateUpdate::AnnounceSlotRestart(announces) => self.slot_restart.announced = announces.then_some(now.mono),
            StateUpdate::CopyingSlots => {
                if self.slot_restart.announced.is_some() {
                    self.slot_restart.last = Some(now.mono);
                }
                self.slot_copies.backoff = Some(CopyBackoff::one_more(self.slot_copies.backoff, now.mono))
            }
            StateUpdate::DropScheduledRestart => self.scheduled_restart = None,
            StateUpdate::Switchback(switchback) => self.leader.switchback = Some(switchback.clone()),
            StateUpdate::StoppedForPitr(id) => {
                self.pitr = PitrState { stopped_for: *id, ..PitrState::default() };
                self.start = StartAttempt::default();
                self.divergence.rewind = Rewind::Unchecked;
            }
            StateUpdate::PitrJobStarted(version) => {
                self.pitr = PitrState { job_for: Some(version.clone()), ..PitrState::default() };
            }
        }
    }

    /// The lease by which this member presents itself as the leader. It ends with a demotion, before the lock expires.
    pub fn lease_in_use(&self) -> Option<HeldLease> {
        self.lease.filter(|lease| Some(lease.requested_at) != self.abandoned_lease)
    }

    pub fn valid_lease(&self, now: Mono) -> Option<HeldLease> {
        self.lease.filter(|lease| now < lease.ends_at())
    }

    /// The lease that limits how long PostgreSQL may be writable.
    ///
    /// During a bootstrap, a lock that was only requested counts too. The request may succeed after the agent is
    /// killed; another member could then clone the data and take over next to an unguarded primary.
    pub fn write_lease(&self) -> Option<HeldLease> {
        self.lease.or(self.bootstrap.requested_lease.filter(|_| self.bootstrap.stage.is_some()))
    }

    /// The ttl by which this member counts a lease: what the DCS granted, but no more than it requested. Other members
    /// wait only one `ttl` for a lease that they cannot see, as after a restore of the DCS or in failsafe mode.
    ///
    /// A request that was granted in full shows no limit, so it does not hold back a `ttl` that was raised since.
    pub fn lock_ttl(&self, settings: &Settings) -> Duration {
        let shortened = self.granted_ttl.filter(|ttl| ttl.granted < ttl.requested);
        shortened.map_or(Duration::MAX, |ttl| ttl.granted).min(settings.lock_ttl())
    }

    /// Whether the current lease was granted by the other members in failsafe mode.
    pub fn leads_by_failsafe(&self, now: Mono) -> bool {
        self.valid_lease(now).is_some_and(|lease| lease.by != Grantor::Dcs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shortened_grant_limits_a_raised_ttl() {
        let seconds = Duration::from_secs;
        let lock_ttl_after = |requested, granted| {
            let granted_ttl = Some(GrantedTtl { requested: seconds(requested), granted: seconds(granted) });
            AgentState { granted_ttl, ..AgentState::default() }.lock_ttl(&Settings::default())
        };
        assert_eq!(lock_ttl_after(4, 4), seconds(29));
        assert_eq!(lock_ttl_after(19, 10), seconds(10));
    }
}
