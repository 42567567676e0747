//! The status message that each HA cycle logs. The wording is Patroni's, because operators and Patroni's acceptance
//! tests search for it. The `Why:` line that follows it comes from `explain`.

use crate::types::decision::{InStandbyCluster, Reason};
use crate::types::fencing::FencingDevice;

/// How Patroni begins the message of a healthy HA cycle.
const NO_ACTION: &str = "no action.";

/// Whether the status message is that of a healthy HA cycle, which the log may leave out.
pub fn is_heartbeat(reason: &Reason) -> bool {
    use InStandbyCluster::{Following, LeaderMayHaveDiverged, LeaderWithLock};
    matches!(reason, Reason::LeaderWithLock | Reason::PromotionUnderWay | Reason::PausedWithoutUpstream { .. })
        || matches!(reason, Reason::Following { .. } | Reason::Repointing { .. } | Reason::DivergenceUnknown { .. })
        || matches!(
            reason,
            Reason::InStandbyCluster(LeaderWithLock { .. } | LeaderMayHaveDiverged { .. } | Following { .. })
        )
}

/// The status message for `reason`; `None` for intermediate steps that Patroni does not log.
pub fn status_message(reason: &Reason, me: &str) -> Option<String> {
    with_lock(reason, me)
        .or_else(|| with_leader(reason, me))
        .or_else(|| without_leader(reason, me))
        .or_else(|| without_data(reason, me))
        .or_else(|| in_transition(reason))
}

/// This member holds the lock.
fn with_lock(reason: &Reason, me: &str) -> Option<String> {
    let text = match reason {
        Reason::LeaderWithLock | Reason::PromotionUnderWay => {
            format!("{NO_ACTION} I am ({me}), the leader with the lock")
        }
        Reason::AcquiredAsPrimary => "acquired session lock as a leader".into(),
        Reason::PromotingAfterRace => "promoted self to leader by acquiring session lock".into(),
        Reason::LockWithoutElection => "released leader lock because it was not won in the current leader race".into(),
        Reason::ReadingArchive => "reading the backup repository before my promotion".into(),
        Reason::LeaseLapsed { .. } => "waiting to promote, because my lease had ended".into(),
        Reason::PromotingWithLock => "promoted self to leader because I had the session lock".into(),
        Reason::PostgresUnresponsive { .. } => "Error communicating with PostgreSQL. Will try again later".into(),
        Reason::RenewalRefused { paused: true, was_primary: true } => {
            "continue to run as primary after failing to update leader lock in DCS".into()
        }
        Reason::RenewalRefused { was_primary: true, .. } => {
            "demoted self because failed to update leader lock in DCS".into()
        }
        Reason::RenewalRefused { .. } | Reason::LeaseTooShortToPromote { .. } => {
            "not promoting because failed to update leader lock in DCS".into()
        }
        Reason::NotPrimaryWhilePaused => "removed leader lock because postgres is not running as primary".into(),
        Reason::PromotionStalled => "stopped PostgreSQL because its promotion makes no progress".into(),
        Reason::WaitingForOwnPromotion => "waiting to become primary after promote...".into(),
        Reason::PrePromoteRefused => "Promotion cancelled because the pre-promote script failed".into(),
        Reason::WaitingFor(watcher) => format!("waiting for the {watcher} before promoting"),
        Reason::FencingUnavailable { by: FencingDevice::Watchdog, was_primary: true, .. } => {
            "Demoting self because watchdog could not be activated".into()
        }
        Reason::FencingUnavailable { by: FencingDevice::Watchdog, was_primary: false, .. } => {
            "Not promoting self because watchdog could not be activated".into()
        }
        Reason::FencingUnavailable { by: FencingDevice::Guard, was_primary: true, .. } => {
            "demoting self because there is no guard".into()
        }
        Reason::FencingUnavailable { by: FencingDevice::Guard, was_primary: false, .. } => {
            "released leader lock because there is no guard".into()
        }
        Reason::FencingStalledLeader { .. } => "demoting self because PostgreSQL is stalled".into(),
        Reason::RestartingStalled => "restarting PostgreSQL because it is stalled".into(),
        Reason::Stalled => "waiting for the end of the stall before starting PostgreSQL".into(),
        Reason::RequestedDemotion { kind, .. } => format!("{}: demoting myself", kind.full_name()),
        _ => return None,
    };
    Some(text)
}

/// Another member holds the lock, or the cluster is paused.
fn with_leader(reason: &Reason, me: &str) -> Option<String> {
    let text = match reason {
        Reason::Following { leader } | Reason::Repointing { leader, .. } | Reason::DivergenceUnknown { leader, .. } => {
            format!("{NO_ACTION} I am ({me}), a secondary, and following a leader ({leader})")
        }
        Reason::RewindFailed { leader } | Reason::CannotCatchUp { leader, .. } => {
            format!("not replicating: this member receives no WAL from the leader ({leader})")
        }
        Reason::InStandbyCluster(because) => in_standby_cluster(because, me),
        Reason::PausedWithoutUpstream { .. } => format!("{NO_ACTION} I am ({me})"),
        Reason::PausedPrimaryWithoutLock { .. } => "continue to run as primary without lock".into(),
        Reason::PrimaryWithoutLock { .. } => "demoting self because I do not have the lock and I was a leader".into(),
        Reason::FollowingAfterLostRace { was_primary: false, .. } => {
            "following new leader after trying and failing to obtain lock".into()
        }
        Reason::FollowingAfterLostRace { was_primary: true, .. } | Reason::LockNotObtained => {
            "demoted self after trying and failing to obtain lock".into()
        }
        Reason::NotYetFollowing { leader, reason: because } => {
            format!("waiting to follow {leader}: the divergence check is inconclusive ({because})")
        }
        Reason::AheadOfLeadersFork { leader } => {
            format!(
                "waiting for pg_rewind or reinitialize: this member has WAL past the point where {leader} was promoted"
            )
        }
        Reason::TimelineAheadOfLeader { leader, timeline } => {
            format!(
                "waiting for pg_rewind or reinitialize: timeline {timeline} of this member is not in the history of {leader}"
            )
        }
        Reason::TimelineIdCollision { leader, timeline } => {
            format!("waiting for reinitialize: this member and {leader} have different WAL on timeline {timeline}")
        }
        Reason::PastLeadersRecovery { leader, .. } => {
            format!("waiting for reinitialize: this member has WAL that a point-in-time recovery of {leader} abandoned")
        }
        Reason::RewindInterrupted(_) => "waiting for pg_rewind or reinitialize".into(),
        Reason::Diverged { from } | Reason::WaitingForLeadersCheckpoint { leader: from } => {
            format!("running pg_rewind from {from}")
        }
        Reason::CopyingSlots { slots, .. } => {
            format!("Copying logical slots ['{}'] from the primary", slots.join("', '"))
        }
        Reason::Recloning(_) => "reinitializing, because the local data cannot be used".into(),
        Reason::DivergedBeyondRewind => "reinitializing due to diverged timelines".into(),
        _ => return None,
    };
    Some(text)
}

/// No member holds the lock, or the DCS is unreachable.
fn without_leader(reason: &Reason, me: &str) -> Option<String> {
    let text = match reason {
        Reason::NotAllowedToPromote { was_primary: false } => {
            "following a different leader because I am not allowed to promote".into()
        }
        Reason::NotAllowedToPromote { was_primary: true } => {
            "demoting self because I am not allowed to become primary".into()
        }
        Reason::NotHealthiest { was_primary: false, .. } => {
            "following a different leader because i am not the healthiest node".into()
        }
        Reason::NotHealthiest { was_primary: true, .. } => "demoting self because i am not the healthiest node".into(),
        Reason::RaceBackoff { seconds } => {
            format!("My ({me}) wal position moved since last heart beat loop, {seconds} seconds until leader race")
        }
        Reason::DcsUnreachable { .. }
        | Reason::DcsUnreachableLeaseValid { .. }
        | Reason::DcsUnreachableStayingStopped { .. }
        | Reason::DcsUnreachableRestartingReadOnly => "DCS is not accessible".into(),
        Reason::LeadingByFailsafeQuorum { .. } => {
            "continue to run as a leader because failsafe mode is enabled and enough members agree".into()
        }
        Reason::LeadingByFailsafe { .. } => {
            "continue to run as a leader because failsafe mode is enabled and all members are accessible".into()
        }
        Reason::DcsUnreachableLeaseEnding { .. } => {
            "demoted self because DCS is not accessible and I was a leader".into()
        }
        _ => return None,
    };
    Some(text)
}

/// The data directory is empty, unreadable or from another cluster.
fn without_data(reason: &Reason, me: &str) -> Option<String> {
    let text = match reason {
        Reason::InitializeWon => "trying to bootstrap a new cluster".into(),
        Reason::InitializeLost | Reason::InitializeWriteFailed { .. } => "failed to acquire initialize lock".into(),
        Reason::CloneFrom { source, is_leader } => {
            format!("trying to bootstrap from {} '{source}'", if *is_leader { "leader" } else { "replica" })
        }
        Reason::CloneWithoutLeader => "trying to bootstrap (without leader)".into(),
        Reason::WaitingForLeaderToBootstrap { standby_cluster: false, .. } => "waiting for leader to bootstrap".into(),
        Reason::WaitingForLeaderToBootstrap { standby_cluster: true, .. } => {
            "waiting for standby_leader to bootstrap".into()
        }
        Reason::EmptyDataWhileLeader => "released leader key voluntarily as data dir empty and currently leader".into(),
        Reason::UnreadableDataWhileLeader => {
            "released leader key voluntarily as data dir not accessible and currently leader".into()
        }
        Reason::DataUnreadable { reason: because } => format!("data directory is not accessible: {because}"),
        Reason::EmptyDataWhilePaused => "running with empty data directory".into(),
        Reason::InvalidSystemId => {
            "data dir for the cluster is not empty, but system ID is invalid; consider doing reinitialize".into()
        }
        Reason::ForeignSystemId { theirs, ours } | Reason::StoppedWithForeignSystemId { theirs, ours } => {
            format!("system ID mismatch, node {me} belongs to a different cluster: {theirs} != {ours}")
        }
        Reason::ForeignSystemIdWhilePausedLeader => {
            "released leader key voluntarily due to the system ID mismatch".into()
        }
        Reason::ReplicaInUninitializedCluster => {
            "No initialize key in DCS and PostgreSQL is running as replica, aborting start".into()
        }
        Reason::RecoveryAfterBootstrap => "waiting for end of recovery after bootstrap".into(),
        Reason::RunningPostBootstrap => "running post_bootstrap".into(),
        Reason::BootstrapDone => "initialized a new cluster".into(),
        Reason::BootstrapFailed | Reason::BootstrapAbandoned => {
            "removing initialize key after failed attempt to bootstrap the cluster".into()
        }
        _ => return None,
    };
    Some(text)
}

/// PostgreSQL is down, starting or stopping.
fn in_transition(reason: &Reason) -> Option<String> {
    let text = match reason {
        Reason::FailingOverAfterCrash => "stopped PostgreSQL to fail over after a crash".into(),
        Reason::StartingPrimaryAfterFailure => "starting primary after failure".into(),
        Reason::ResumingAsPrimary => "starting as the primary, to keep the unlogged tables".into(),
        Reason::StartingAsSecondary | Reason::StartingBeforeRewind => "starting as a secondary".into(),
        Reason::StartingReadOnlyWithLock => "starting as readonly because i had the session lock".into(),
        Reason::CrashRecovery => "doing crash recovery in a single user mode".into(),
        Reason::StartFailed { had_lock: true } => {
            "removed leader key after trying and failing to start postgres".into()
        }
        Reason::StartFailed { had_lock: false } => "failed to start postgres".into(),
        Reason::NotRunningWhilePaused { had_lock: true } => {
            "removed leader lock because postgres is not running".into()
        }
        Reason::NotRunningWhilePaused { had_lock: false } => "postgres is not running".into(),
        Reason::ActionInProgress { action } => format!("{action} in progress"),
        Reason::LockRenewedDuring { action } | Reason::ShutDownAwaitingStandby { action, .. } => {
            format!("updated leader lock during {action}")
        }
        Reason::LostLeaderBeforePromote => "lost leader before promote".into(),
        Reason::LostLockDuring { action } => format!("lost leader lock during {action}"),
        Reason::CrashRecoveryTooLong => "terminated crash recovery because of startup timeout".into(),
        Reason::StillStarting { seconds_left } => {
            format!("PostgreSQL is still starting up, {seconds_left} seconds until timeout")
        }
        Reason::StartTimedOutNoCandidate => {
            "primary start has timed out, but continuing to wait because failover is not possible".into()
        }
        Reason::StartTimedOut => "stopped PostgreSQL because of startup timeout".into(),
        Reason::LostLockWhileStarting => "stopped PostgreSQL while starting up because leader key was lost".into(),
        Reason::Stopping { mode } => format!("{} demotion in progress", mode.text()),
        Reason::WaitingForSuccessor => "waiting for a successor to take the leader lock".into(),
        Reason::WaitingForPromotionOf { leader } => format!("waiting for the promotion of {leader}"),
        Reason::WaitingForSuccessorsWal { .. } => "waiting for a successor to receive the last WAL".into(),
        Reason::SwitchoverAbandoned { .. } => "switchover abandoned, restarting as primary".into(),
        Reason::ShuttingDown => "shutting down".into(),
        Reason::ShuttingDownPaused => "Leader key is not deleted and Postgresql is not stopped due paused state".into(),
        Reason::RestartInitiated => "restart initiated".into(),
        Reason::FastFailover { leader, step } => step.message(leader),
        Reason::Pitr(status) => status.message(),
        Reason::Upgrade(status) => status.message(),
        _ => return None,
    };
    Some(text)
}

fn in_standby_cluster(because: &InStandbyCluster, me: &str) -> String {
    match because {
        InStandbyCluster::LeaderWithLock { .. } | InStandbyCluster::LeaderMayHaveDiverged { .. } => {
            format!("{NO_ACTION} I am ({me}), the standby leader with the lock")
        }
        InStandbyCluster::NewLeader { won_race: true, .. } => {
            "promoted self to a standby leader by acquiring session lock".into()
        }
        InStandbyCluster::NewLeader { won_race: false, .. } => {
            "promoted self to a standby leader because i had the session lock".into()
        }
        InStandbyCluster::Following { leader } => {
            format!("{NO_ACTION} I am ({me}), a secondary, and following a standby leader ({leader})")
        }
        InStandbyCluster::Primary { has_lock: true } => "cannot be a real primary in standby cluster".into(),
        InStandbyCluster::Primary { has_lock: false } => "cannot be a real primary in a standby cluster".into(),
        InStandbyCluster::Bootstrapping { .. } => "trying to bootstrap a new standby leader".into(),
        InStandbyCluster::StartingAsLeader { .. } => {
            "starting as a standby leader because i had the session lock".into()
        }
        InStandbyCluster::StartingFromSource { .. } => {
            "trying to follow a remote member because standby cluster is unhealthy".into()
        }
    }
}
