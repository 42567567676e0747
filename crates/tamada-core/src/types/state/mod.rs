//! The state that the agent keeps between HA cycles. A decision changes it only through [`StateUpdate`]s, so that a
//! decision can be printed and tested with all its consequences.

pub mod copy_backoff;
pub mod failsafe;
pub mod sync_proof;
pub mod voters;

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    Cluster, KeyVersion, Lsn, MemberName, Members, Mono, Now, PotentialLoss, ScheduledRestart, ShutdownPosition,
    SyncNames, Timeline,
};

use crate::types::fencing::{GuardState, WatchdogState};
use crate::types::lease::{Grantor, HeldLease};

use copy_backoff::CopyBackoff;
use failsafe::{FailsafeGrant, FailsafeMembers};
use sync_proof::Proof;
use voters::Voters;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct AgentState {
    /// Our right to lead. Set by a successful acquire, renewal or take; cleared by release, by losing, and whenever a
    /// freshly read cluster does not name us. Stale: a second primary.
    pub lease: Option<HeldLease>,
    /// The `asked_at` of the lease that this member gave up when it demoted itself without the DCS. The next renewal has
    /// another `asked_at`, so the field is never cleared.
    pub abandoned_lease: Option<Mono>,
    /// Who may take the lock, and has to be asked if we are to lead on without the store. Stale: somebody leads whom we did
    /// not ask.
    pub electors: FailsafeMembers,
    /// Whom we let lead on without the store, and until when. Forgotten too early: a second primary.
    pub promise: Option<FailsafeGrant>,
    /// Whom we last let lead on, and when; replaced by the next. Stale: somebody whose lock is another's goes on for a ttl.
    pub let_lead: Option<(MemberName, Mono)>,
    /// Until when a promise of our predecessor may bind us. Set when the agent begins; ends by itself.
    pub promised_before_us: Option<Mono>,
    /// Our cluster follows another, or has: members may have been given different histories from there. Lost with the agent:
    /// who streamed then is let in without another word.
    pub was_standby_cluster: bool,
    /// Since when the cluster is said to be in the making and nobody alive makes it. Cleared as soon as that is not so.
    /// Stale: a bootstrap that goes on is taken for forsaken.
    pub forsaken_since: Option<Mono>,
    /// The last cluster that had a leader, or the very first one read: source of the member list in the race (ha-loop.md
    /// 9.2). Stale: a dead member is asked once more.
    pub cluster_with_leader: Option<Arc<Cluster>>,
    /// We asked to give the lock back, and do not know whether that is carried out, or will be. Until it is, we make no
    /// primary by that lock. Cleared when the store has spoken, or we lead.
    pub release_indeterminate: bool,
    /// Our timeline, and where it began, if the key `history` told so when we compared it with our own file. Stale: an entry about
    /// an earlier timeline of that number is believed.
    pub history_verified: Option<(Timeline, Lsn)>,
    /// The request to move the leader that was there when we first saw that nobody leads; the outer `None`: somebody does,
    /// as far as we know. Stale: somebody who was named while another led leads without votes.
    pub request_at_loss: Option<Option<KeyVersion>>,
    /// Whose keys were seen since then; cleared as soon as anyone leads. Stale: a dead member is asked once more.
    pub seen_leaderless: Members,
    /// We won the initialize race and have not finished. Stale: callbacks stay silent, loss of lock is ignored.
    pub bootstrap: Option<Bootstrap>,
    /// When others could last see that we make the cluster.
    pub seen_making: Option<Mono>,
    /// It was so long ago that another may have begun anew. Set while we make it, and lost with the agent as the bootstrap is.
    pub out_of_sight: bool,
    /// The empty key `initialize` as we have created it. Set when it is first read, cleared when a bootstrap begins. Stale: a key
    /// that is no more.
    pub our_initialize: Option<KeyVersion>,
    /// We have asked for the lock of the cluster that we make, and do not know whether we have it. Counts while we make one.
    pub lock_asked_for: Option<HeldLease>,
    /// What is lost if we get it. `None`: nothing that is known.
    pub potential_loss: Option<PotentialLoss>,
    /// A step-down or shutdown in progress. Cleared when PostgreSQL is down and the key is dealt with.
    pub demotion: Option<Demotion>,
    /// A start or restart was begun; the next idle pass judges its outcome (8.12). Cleared by that judgement, by giving
    /// the key back, by a step-down, and when PostgreSQL answers. Stale: the key is given up for an unrelated stop.
    pub recovering: bool,
    /// The single-user run was tried in this episode (8.6). Cleared when PostgreSQL answers. Stale: a dirty primary is
    /// started as it is, and perhaps cannot be rewound.
    pub crash_recovery_tried: bool,
    /// When the present start, or that run, began; for the start timeout. Cleared when PostgreSQL answers. Stale: the
    /// next slow start is given up early.
    pub starting_since: Option<Mono>,
    /// The timeout of the present start, if a request gave one. Set and cleared with the above.
    pub start_timeout: Option<Duration>,
    /// Set by whatever may have taken us off the leader's history, and by what was found out; cleared by promotion, a
    /// new copy, and leaving pause. Stale: a needless look, or (forgotten too early) replication that cannot go on.
    pub rewind: Rewind,
    /// From whom the last rewind was, while `rewind` is `Done`. Stale: a rewind that helps is taken for one in vain, or
    /// the other way round.
    pub rewound_from: Option<MemberName>,
    /// The timeline that this one was on then, if that was known.
    pub rewound_to: Option<Timeline>,
    /// The checkpoint after our promotion (23.11). Reset by promotion. Stale: peers rewind from us too early, and then
    /// find a timeline that they have left.
    pub checkpoint: CheckpointAfterPromote,
    /// WAL position as last looked at, and the one before (12.1).
    pub wal: Option<Lsn>,
    pub previous_wal: Option<Lsn>,
    /// When we first saw no leader; cleared as soon as anyone leads. Stale: we would race too early after the next loss.
    pub race_opened: Option<Mono>,
    /// When we gave the key back because pre_promote refused (13.2): we stay out of the race for `ttl`.
    pub promotion_refused: Option<Mono>,
    /// pre_promote said no; the key is still ours. Cleared when it is given back, and by the next promotion.
    pub pre_promote_refused: bool,
    /// Told by the program around us. Stale: a member that requires a guard leads without one, or gives up for nothing.
    pub guard: GuardState,
    /// The same, of a watchdog.
    pub watchdog: WatchdogState,
    /// Set by winning the race; cleared by promotion, and when the lock is found to be ours without one. Chooses the
    /// sentence, and where votes may be bound it is the proof that we were elected.
    pub won_race: bool,
    /// Seen in the store since we last asked for the lock.
    pub another_has_led: bool,
    /// Set by losing the race, cleared by the next decision: only chooses the sentence.
    pub lost_race: bool,
    /// The store did not take, or did not clearly take, our attempt at the free lock. Set by that, cleared as soon as
    /// anyone leads. Stale: a primary whose lock vanished stops although it might take it again.
    pub acquire_failed: Option<String>,
    /// The pause was on when the cluster was last read; its end resets `rewind` (5 step 3).
    pub was_paused: bool,
    /// PostgreSQL ran in the pass before: its absence now is a crash, not a stop (4.7).
    pub was_running: bool,
    /// The crash was seen; cleared when PostgreSQL runs, or is stopped by us.
    pub crashed: bool,
    /// What the leader's record says; a standby's own timeline is asked anew when it differs (4.1).
    pub leader_timeline: Option<Timeline>,
    /// Set and cleared by operators; cleared when done, stale, or overtaken by another restart.
    pub scheduled_restart: Option<ScheduledRestart>,
    /// The operating system asked us to go (21), or we refuse to stay.
    pub shutting_down: bool,
    /// We go because we refuse to stay: exit status 1.
    pub exit_with_failure: bool,
    /// Start-up was refused because PostgreSQL runs as a replica in an uninitialized cluster: leave it alone (6.5).
    pub join_aborted: bool,
    /// We stopped PostgreSQL: how it is to come back, also while the store is dark or the cluster paused (15.8). Set by
    /// the stop's end, by fencing, and by giving up a switchover; cleared when PostgreSQL answers. Stale: a PostgreSQL
    /// that the operator stopped in pause is started.
    pub restart_as: RestartAs,
    /// Which synchronous standbys have everything that was acknowledged without them. Stale: one that lacks something
    /// may lead.
    pub sync_proof: Proof,
    /// Who could elect another while we lead on without the store. Stale: see [`Voters`].
    pub voters: Voters,
    /// A write of the `sync` key may still be under way: ours had no answer, or who led before us has sent one. Cleared by
    /// the next that is answered. Stale: one write of the key too many, or (forgotten too early) a late one that names
    /// somebody whom commits do not wait for.
    pub sync_key_indeterminate: bool,
    /// Since when another `synchronous_standby_names` may stand in the file than the server goes by. Stale: it is written once
    /// too often.
    pub sync_names_unread: Option<Mono>,
    /// What `synchronous_standby_names` was last set to, and when; cleared when the server says so, too, and no change is
    /// coming, when it is down, and when a job has ended. Stale: what a restart has undone is not set again before a loop has
    /// passed.
    pub sync_names_asked: Option<(SyncNames, Mono)>,
    /// Copies of logical slots that have not proven themselves yet; cleared when all have, and lasted. Stale: a slot that
    /// is of use is copied late.
    pub slot_copies: Option<CopyBackoff>,
    /// The slots that `slot_copies` counts, cleared with it. Only these wait for its backoff.
    pub copied_slot_names: std::collections::BTreeSet<String>,
    /// Whether our data may be older than the key `sync` says. Stale: we do not lead where commits wait for standbys.
    pub caught_up: CaughtUp,
    /// Since when a promotion waits for what commits are to wait for. Cleared by the promotion, and when the lock is taken.
    /// Stale: commits wait for nobody at first.
    pub preparing_since: Option<Mono>,
    /// Slots of members that were seen, and when last (postgres.md 15.4).
    pub retained_slots: std::collections::BTreeMap<String, Mono>,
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
    /// The start or crash recovery takes too long; the lock is released.
    Immediate,
    /// The lock is already lost.
    ImmediateNoLock,
    /// The agent is shutting down.
    Shutdown,
}

impl DemotionMode {
    /// As the log line `Demoting self (<mode>)` spells it.
    pub fn text(self) -> &'static str {
        match self {
            DemotionMode::Offline => "offline",
            DemotionMode::Graceful => "graceful",
            DemotionMode::StandbyCluster => "demote-cluster",
            DemotionMode::Immediate => "immediate",
            DemotionMode::ImmediateNoLock => "immediate-nolock",
            DemotionMode::Shutdown => "shutdown",
        }
    }

    pub fn releases_key(self) -> bool {
        match self {
            DemotionMode::Graceful | DemotionMode::Immediate | DemotionMode::Shutdown => true,
            DemotionMode::Offline | DemotionMode::StandbyCluster | DemotionMode::ImmediateNoLock => false,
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
    Requested,
    Done,
}

/// A change that a decision makes to the [`AgentState`].
#[derive(Clone, PartialEq, Debug)]
pub enum StateUpdate {
    /// The local data may have diverged from the leader's history.
    SuspectDivergence,
    Rewind(Rewind),
    /// This member's bootstrap is complete.
    ClusterInitialized,
    RequestingLock(HeldLease),
    PotentialLoss(Option<PotentialLoss>),
    Demoting(DemotionMode),
    AwaitSuccessor(Duration),
    Demoted,
    DemotionAborted,
    Recovering,
    StartOutcomeHandled,
    CrashRecoveryTried,
    StartTimeout(Option<Duration>),
    /// Resets the standby's state. Peers must now wait for a checkpoint before they rewind from this member.
    Promoting,
    HistoryVerified((Timeline, Lsn)),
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
    SyncNamesRequested(SyncNames),
    CopyingSlots,
}

impl AgentState {
    /// Whether the lock was released during the current demotion. PostgreSQL accepts no more writes then, even if it
    /// still runs.
    pub fn has_released(&self) -> bool {
        self.demotion.as_ref().is_some_and(|demotion| demotion.released_at.is_some())
    }

    pub fn apply(&mut self, update: &StateUpdate, now: Now) {
        match update {
            StateUpdate::SuspectDivergence => {
                // A suspicion does not override a known divergence.
                if !matches!(self.rewind, Rewind::Needed | Rewind::Impossible) {
                    self.rewind = Rewind::CheckNeeded;
                }
            }
            StateUpdate::Rewind(rewind) => self.rewind = *rewind,
            StateUpdate::ClusterInitialized => self.bootstrap = None,
            StateUpdate::RequestingLock(lease) => self.lock_asked_for = Some(*lease),
            StateUpdate::PotentialLoss(potential_loss) => self.potential_loss.clone_from(potential_loss),
            StateUpdate::Demoting(mode) => {
                self.demotion = Some(Demotion::new(*mode));
                if matches!(mode, DemotionMode::Offline | DemotionMode::ImmediateNoLock) {
                    self.abandoned_lease = self.lease.map(|lease| lease.requested_at);
                }
                // This stop is deliberate, so it is neither a failed start nor a crash.
                self.recovering = false;
                self.crashed = false;
                self.won_race = false;
            }
            StateUpdate::AwaitSuccessor(timeout) => {
                if let Some(demotion) = &mut self.demotion {
                    demotion.successor_until.get_or_insert(now.mono + *timeout);
                }
            }
            StateUpdate::Demoted => self.demotion = None,
            StateUpdate::DemotionAborted => {
                self.demotion = None;
                self.restart_as = RestartAs::Leader;
            }
            StateUpdate::Recovering => {
                self.recovering = true;
                self.starting_since = Some(now.mono);
            }
            StateUpdate::StartOutcomeHandled => self.recovering = false,
            StateUpdate::CrashRecoveryTried => {
                self.crash_recovery_tried = true;
                self.starting_since = Some(now.mono);
            }
            StateUpdate::StartTimeout(timeout) => self.start_timeout = *timeout,
            StateUpdate::PreparingSyncReplication => self.preparing_since = self.preparing_since.or(Some(now.mono)),
            StateUpdate::Promoting => {
                self.preparing_since = None;
                self.rewind = Rewind::Unchecked;
                self.checkpoint = CheckpointAfterPromote::Missing;
                self.pre_promote_refused = false;
            }
            StateUpdate::HistoryVerified(told) => self.history_verified = Some(*told),
            StateUpdate::CheckpointRequested => self.checkpoint = CheckpointAfterPromote::Requested,
            StateUpdate::CheckpointDone => self.checkpoint = CheckpointAfterPromote::Done,
            StateUpdate::RaceOpened => self.race_opened = self.race_opened.or(Some(now.mono)),
            StateUpdate::PromotionRefused => {
                self.promotion_refused = Some(now.mono);
                self.pre_promote_refused = false;
            }
            StateUpdate::AcquireAgain => self.acquire_failed = None,
            StateUpdate::RaceSettled => {
                self.won_race = false;
                self.lost_race = false;
            }
            StateUpdate::JoinAborted => self.join_aborted = true,
            StateUpdate::ExitWithFailure => {
                self.shutting_down = true;
                self.exit_with_failure = true;
            }
            StateUpdate::SyncNamesRequested(names) => self.sync_names_asked = Some((names.clone(), now.mono)),
            StateUpdate::CopyingSlots => self.slot_copies = Some(CopyBackoff::one_more(self.slot_copies, now.mono)),
            StateUpdate::DropScheduledRestart => self.scheduled_restart = None,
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
        self.lease.or(self.lock_asked_for.filter(|_| self.bootstrap.is_some()))
    }

    /// Whether the current lease was granted by the other members in failsafe mode.
    pub fn leads_by_failsafe(&self, now: Mono) -> bool {
        self.valid_lease(now).is_some_and(|lease| lease.by != Grantor::Dcs)
    }
}
