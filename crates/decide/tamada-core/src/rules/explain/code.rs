//! The stable code of each reason. Where one reason has causes with different cures, the view tells them apart.

use tamada_model::{CloneSource, Code, Job, Stuck};

use crate::types::decision::{InStandbyCluster, Ineligible, Missing, Reason};
use crate::types::pitr::PitrStatus;
use crate::types::upgrade::UpgradeStatus;
use crate::types::view::{JobView, View};

/// `None` for an intermediate step.
pub(super) fn of(reason: &Reason, view: &View<'_>) -> Option<Code> {
    use Reason as R;
    Some(match reason {
        R::LeaseDue | R::PositionUnpublished | R::StatusChanged | R::ReleasingKey | R::Demoted => return None,
        // This member holds the lock.
        R::LeaderWithLock | R::AcquiredAsPrimary => Code::Leading,
        R::PromotingAfterRace | R::PromotingWithLock | R::PromotionUnderWay | R::WaitingFor(_) => Code::Promoting,
        R::PreparingSyncReplication | R::WaitingForOwnPromotion | R::LeaseTooShortToPromote { .. } => Code::Promoting,
        R::LockWithoutElection | R::RenewalRefused { .. } | R::PrimaryWithoutLock { .. } => Code::LockLost,
        R::LostLeaderBeforePromote | R::LostLockDuring { .. } | R::LostLockWhileStarting => Code::LockLost,
        R::LeaseLapsed { .. } | R::ReadingArchive => Code::Promoting,
        R::PostgresUnresponsive { .. } => Code::PostgresUnresponsive,
        R::FencingStalledLeader { .. } | R::RestartingStalled | R::Stalled => Code::Stalled,
        R::PrePromoteRefused => Code::PrePromoteFailed,
        R::PromotionStalled => Code::StepStalled,
        R::FencingUnavailable { .. } => Code::FencingUnavailable,
        // Another member holds the lock.
        R::Following { .. } => Code::Following,
        R::DetachingFromUpstream { .. } | R::Repointing { .. } => Code::ChangingUpstream,
        R::Diverged { .. } | R::WaitingForLeadersCheckpoint { .. } => Code::Rewinding,
        R::DivergedBeyondRewind | R::Recloning(_) => Code::Cloning,
        R::DivergenceUnknown { .. } | R::NotYetFollowing { .. } if super::replica::awaits_promotion(view) => {
            Code::ChangingUpstream
        }
        R::DivergenceUnknown { .. } | R::NotYetFollowing { .. } => Code::DivergenceUnknown,
        R::AheadOfLeadersFork { .. } | R::TimelineAheadOfLeader { .. } => Code::Diverged,
        R::TimelineIdCollision { .. } | R::PastLeadersRecovery { .. } => Code::Diverged,
        R::FastFailover { .. } => Code::LeaderSilent,
        R::RewindInterrupted(_) => Code::RewindInterrupted,
        R::RewindFailed { .. } => Code::RewindFailed,
        R::CannotCatchUp { cause, .. } => stuck(cause),
        R::InStandbyCluster(reason) => in_standby_cluster(reason),
        // No member holds the lock.
        R::LockIsFree => Code::TakingLock,
        R::NotAllowedToPromote { .. } => Code::NoFailover,
        R::NotHealthiest { reason, .. } => ineligible(reason, view),
        R::RaceBackoff { .. } => Code::RaceBackoff,
        R::FollowingAfterLostRace { .. } | R::LockNotObtained => Code::LostRace,
        // The cluster is paused.
        R::PausedWithoutUpstream { .. } | R::PausedPrimaryWithoutLock { .. } => paused(view),
        R::NotPrimaryWhilePaused | R::EmptyDataWhilePaused | R::NotRunningWhilePaused { .. } => Code::Paused,
        R::ForeignSystemIdWhilePausedLeader => Code::SystemIdChanged,
        // The DCS is unreachable.
        R::DcsUnreachable { .. } | R::DcsUnreachableLeaseValid { .. } => Code::DcsUnreachable,
        R::DcsUnreachableLeaseEnding { .. } | R::DcsUnreachableRestartingReadOnly => Code::DcsUnreachable,
        R::DcsUnreachableStayingStopped { .. } => Code::DcsUnreachable,
        R::LeadingByFailsafe { .. } | R::LeadingByFailsafeQuorum { .. } => Code::FailsafeLeading,
        // The data directory is empty, or belongs to another cluster.
        R::InitializeWon | R::RecoveryAfterBootstrap | R::RunningPostBootstrap => Code::Bootstrapping,
        R::BootstrapDone | R::ClusterInitialized => Code::Bootstrapping,
        R::InitializeLost => Code::BootstrapElsewhere,
        R::InitializeWriteFailed { .. } => Code::DcsUnreachable,
        R::BootstrapFailed if view.settings.standby_cluster.is_some() => Code::StandbyBootstrapFailed,
        R::BootstrapFailed => Code::BootstrapFailed,
        R::BootstrapAbandoned => Code::BootstrapAbandoned,
        R::CloneFrom { .. } => Code::Cloning,
        R::CloneWithoutLeader => Code::Restoring,
        R::WaitingForLeaderToBootstrap { missing, .. } => waiting(missing, view),
        R::EmptyDataWhileLeader => Code::DataRemoved,
        R::UnreadableDataWhileLeader | R::DataUnreadable { .. } => Code::DataUnreadable,
        R::InvalidSystemId => Code::SystemIdInvalid,
        R::ForeignSystemId { .. } | R::StoppedWithForeignSystemId { .. } => Code::SystemIdMismatch,
        R::ReplicaInUninitializedCluster => Code::ReplicaWithoutCluster,
        R::ClaimingInitialize => Code::Adopting,
        // PostgreSQL is not running, or a job is.
        R::StartingPrimaryAfterFailure | R::StartingAsSecondary | R::StartingBeforeRewind => Code::Starting,
        R::ResumingAsPrimary | R::StartingReadOnlyWithLock | R::StillStarting { .. } => Code::Starting,
        R::CrashRecovery => Code::CrashRecovery,
        R::StartFailed { .. } => Code::StartFailed,
        R::CrashRecoveryTooLong | R::StartTimedOutNoCandidate | R::StartTimedOut => Code::StartTimedOut,
        R::RestartInitiated | R::CopyingSlots { .. } => Code::Restarting,
        R::ActionInProgress { .. } | R::LockRenewedDuring { .. } => return running_job(view),
        // Demotion and shutdown.
        R::RequestedDemotion { .. } | R::FailingOverAfterCrash | R::Stopping { .. } => stopping(view),
        R::ShutDownAwaitingStandby { .. }
        | R::WaitingForSuccessor
        | R::WaitingForPromotionOf { .. }
        | R::WaitingForSuccessorsWal { .. } => stopping(view),
        R::SwitchoverAbandoned { .. } => Code::SwitchoverAbandoned,
        R::ShuttingDown | R::ShuttingDownPaused => Code::ShuttingDown,
        R::Pitr(status) => pitr(status),
        R::Upgrade(status) => upgrade(status),
    })
}

pub(super) fn stuck(cause: &Stuck) -> Code {
    match cause {
        Stuck::WalRemoved { .. } => Code::WalRemoved,
        Stuck::Diverged { .. } => Code::Diverged,
        Stuck::CannotRecover { .. } => Code::StartFailed,
    }
}

pub(super) fn ineligible(reason: &Ineligible, view: &View<'_>) -> Code {
    use Ineligible as I;
    match reason {
        I::LagsBehindLeader { .. } | I::ForkedBeforeLeadersPosition { .. } if super::race::was_restored(view) => {
            Code::LagAfterRestore
        }
        I::LagsBehindLeader { .. } | I::BehindPublishedPosition { .. } | I::NotCaughtUpSinceClone => Code::Lag,
        I::PrePromoteFailedRecently { .. } => Code::PrePromoteFailed,
        I::Starting => Code::NotReady,
        I::Stalled => Code::Stalled,
        I::ForeignSystemId => Code::SystemIdChanged,
        I::PositionUnknown => Code::PositionUnknown,
        I::TimelineUnknown | I::FingerprintUnreadable | I::TimelineBehindCluster { mine: None, .. } => {
            Code::TimelineUnknown
        }
        I::TimelineBehindCluster { mine: Some(_), .. } | I::SupersededBy { .. } => Code::TimelineBehind,
        I::TimelineForkDiffers { .. }
        | I::TimelineFingerprintDiffers { .. }
        | I::TimelineNotFromCluster { .. }
        | I::ForkedBeforeLeadersPosition { .. }
        | I::NeedsReinitialize => Code::TimelineDiverged,
        I::Paused => Code::Paused,
        I::NoFailover => Code::NoFailover,
        I::CandidateIsAnother { .. } | I::OldLeaderOfSwitchover { .. } => Code::OtherCandidate,
        I::NotInFailsafe { .. } | I::ListedMemberMayStart { .. } => Code::NotInFailsafe,
        I::PeerAckedFailsafe { .. } | I::MayHaveAckedFailsafe { .. } => Code::FailsafePrimary,
        I::FencingUnavailable { .. } => Code::FencingUnavailable,
        I::PrimaryAlive { .. } => Code::OtherPrimary,
        I::LeaseMayRun { .. } => Code::LockVanished,
        I::PeersMayReturn { .. } => Code::RaceBackoff,
        I::OutrankedByTimeline { .. } | I::OutrankedByPosition { .. } => Code::OtherAhead,
        I::OutrankedByPriority { .. } => Code::OtherPriority,
        I::OtherPreferred { .. } | I::NotEquivalent { .. } => Code::OtherPreferred,
        I::NotSynchronous { .. } => Code::NotSynchronous,
        I::LacksFlushedWal { .. } => Code::LacksFlushedWal,
        I::LacksArchivedCommits(_) => Code::LacksArchivedCommits,
        I::RepositoryUnread { .. } => Code::AwaitsRepository,
        I::SyncKeyOutdated { .. } => Code::SyncKeyOutdated,
        I::QuorumNotReached { .. } => Code::NoQuorum,
        I::PredatesRecovery { .. } => Code::PredatesPitr,
    }
}

fn upgrade(status: &UpgradeStatus) -> Code {
    use UpgradeStatus as U;
    match status {
        U::Entering(_) | U::Reporting | U::Stopping | U::Replaying | U::Running(_) | U::Cancelling => Code::Upgrade,
        U::Waiting(_) | U::WaitingFor(_) | U::TakingLock | U::ReleasingLock | U::WaitingToClone => Code::Upgrade,
        U::StartingPrimary => Code::Starting,
        U::Reserve => Code::UpgradeReserve,
        U::MayNotLead(_) | U::ClusterPaused | U::Unrecorded | U::ReserveLost => Code::UpgradeBlocked,
        U::Missed => Code::MissedUpgrade,
    }
}

fn pitr(status: &PitrStatus) -> Code {
    use PitrStatus as P;
    match status {
        P::Entering(_) | P::ArchivingWal | P::WaitingForLeader { .. } | P::Stopping | P::Restoring => Code::Pitr,
        P::Cancelling | P::Finishing | P::Rejoining { .. } => Code::Pitr,
        P::Stopped { .. } | P::WaitingForMembers { .. } | P::MayNotLead(_) | P::ClusterPaused => Code::PitrWaiting,
        P::AtTarget => Code::PitrAtTarget,
        P::Failed { .. } => Code::PitrFailed,
        P::UnfinishedRestore => Code::UnfinishedRestore,
    }
}

fn waiting(missing: &Missing, view: &View<'_>) -> Code {
    match missing {
        Missing::Leader => Code::NoLeaderToClone,
        Missing::Address => Code::LeaderWithoutAddress,
        Missing::EndOfBootstrap if super::data::bootstrap_is_stale(view) => Code::BootstrapAbandoned,
        Missing::EndOfBootstrap => Code::BootstrapElsewhere,
        Missing::EndOfLease => Code::LockVanished,
        Missing::Cluster { .. } => Code::MayNotBootstrap,
        Missing::Identity { .. } | Missing::InitializeButStatusRemains { .. } => Code::InitializeKeyMissing,
    }
}

fn paused(view: &View<'_>) -> Code {
    if super::data::differing_system_ids(view).is_some() { Code::SystemIdChanged } else { Code::Paused }
}

fn stopping(view: &View<'_>) -> Code {
    if view.state.exit.shutting_down { Code::ShuttingDown } else { Code::Demoting }
}

fn in_standby_cluster(reason: &InStandbyCluster) -> Code {
    match reason {
        InStandbyCluster::LeaderWithLock { .. } => Code::Leading,
        InStandbyCluster::NewLeader { .. } => Code::Promoting,
        InStandbyCluster::LeaderMayHaveDiverged { .. } => Code::DivergenceUnknown,
        InStandbyCluster::Following { .. } => Code::Following,
        InStandbyCluster::Primary { .. } => Code::Demoting,
        InStandbyCluster::Bootstrapping { .. } => Code::Bootstrapping,
        InStandbyCluster::StartingAsLeader { .. } | InStandbyCluster::StartingFromSource { .. } => Code::Starting,
    }
}

/// A job has the code of the decision that started it, so that the time since then shows its duration.
fn running_job(view: &View<'_>) -> Option<Code> {
    let JobView::Running { job, .. } = &view.observed.job else { return None };
    Some(match job {
        Job::Bootstrap if view.postgres().stopped_recovery.is_some() => Code::RecoveryStopped,
        Job::Bootstrap | Job::PostBootstrap | Job::Clone { source: CloneSource::Remote(_), .. } => Code::Bootstrapping,
        Job::Clone { source: CloneSource::WithoutLeader, .. } => Code::Restoring,
        Job::Detach => Code::ChangingUpstream,
        Job::Clone { .. } | Job::Reinitialize { .. } => Code::Cloning,
        Job::StartPrimary { .. } | Job::StartStandby { .. } => Code::Starting,
        Job::ChangeUpstream { .. } => Code::ChangingUpstream,
        Job::Restart { .. } | Job::CopySlots { .. } => Code::Restarting,
        Job::ReadArchive { .. } | Job::Promote { .. } => Code::Promoting,
        Job::CrashRecovery => Code::CrashRecovery,
        Job::Rewind { .. } => Code::Rewinding,
        Job::Stop(_) => stopping(view),
        Job::Pitr(_) => Code::Pitr,
        Job::Upgrade(_) => Code::Upgrade,
        Job::AbandonBootstrap => return None,
    })
}
