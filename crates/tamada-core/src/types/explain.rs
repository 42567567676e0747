//! The `Why:` and `Hint:` log lines that follow a status message: the cause with its numbers, and what an operator can do.

use tamada_model::{FailoverKind, Lsn, Me, MemberName, Probe, Upstream, WalBytes};

use crate::types::decision::{InStandbyCluster, Ineligible, Missing, Reason, RewindResumes};

/// The cause of a decision; `None` if the status message says it all, or the step is routine.
#[allow(clippy::too_many_lines, reason = "a table with one row per variant")]
pub fn explanation(reason: &Reason) -> Option<String> {
    let text = match reason {
        Reason::LeaderWithLock
        | Reason::AcquiredAsPrimary
        | Reason::PromotingAfterRace
        | Reason::PromotingWithLock
        | Reason::PromotionUnderWay
        | Reason::LeaseDue
        | Reason::StatusChanged
        | Reason::PositionUnpublished
        | Reason::PreparingSyncReplication
        | Reason::WaitingForOwnPromotion
        | Reason::WaitingFor(_)
        | Reason::Following { .. }
        | Reason::PausedWithoutUpstream { ineligible: None }
        | Reason::DetachingFromUpstream { .. }
        | Reason::LockIsFree
        | Reason::InitializeWon
        | Reason::CloneFrom { .. }
        | Reason::CloneWithoutLeader
        | Reason::EmptyDataWhileLeader
        | Reason::UnreadableDataWhileLeader
        | Reason::ForeignSystemIdWhilePausedLeader
        | Reason::RecoveryAfterBootstrap
        | Reason::RunningPostBootstrap
        | Reason::BootstrapDone
        | Reason::StartingPrimaryAfterFailure
        | Reason::StartingAsSecondary
        | Reason::StartingReadOnlyWithLock
        | Reason::StartFailed { .. }
        | Reason::ActionInProgress { .. }
        | Reason::LockRenewedDuring { .. }
        | Reason::LostLeaderBeforePromote
        | Reason::LostLockDuring { .. }
        | Reason::LostLockWhileStarting
        | Reason::StillStarting { .. }
        | Reason::StartTimedOutNoCandidate
        | Reason::Stopping { .. }
        | Reason::ReleasingKey
        | Reason::WaitingForSuccessor
        | Reason::Demoted
        | Reason::ShuttingDown
        | Reason::ShuttingDownPaused => return None,
        Reason::LockWithoutElection => {
            "the request for the leader lock was applied late, and another member may have been the leader since".into()
        }
        Reason::PostgresUnresponsive { reason } => query_failure(reason),
        Reason::RenewalRefused { .. } => "the leader lock has expired or belongs to another member".into(),
        Reason::NotPrimaryWhilePaused => "the cluster is paused, so only a requested candidate is promoted".into(),
        Reason::PrePromoteRefused => "after a pre_promote failure this member skips the leader race for one ttl".into(),
        Reason::FencingUnavailable { by, reason, .. } => format!("the {by} is required but unavailable: {reason}"),
        Reason::LeaseTooShortToPromote { left } => {
            format!("only {left:.1?} of the leader lock's ttl is left; renewing it before promoting")
        }
        Reason::RequestedDemotion { kind, to } => requested_demotion(*kind, to.as_ref()),
        Reason::PausedPrimaryWithoutLock { ineligible: None } => {
            "the cluster is paused; without the leader lock this primary is demoted when the cluster is resumed".into()
        }
        Reason::PausedWithoutUpstream { ineligible: Some(reason) }
        | Reason::PausedPrimaryWithoutLock { ineligible: Some(reason) } => {
            format!("the cluster has no leader, and {}", ineligibility(reason))
        }
        Reason::PrimaryWithoutLock { leader } => format!("{leader} holds the leader lock"),
        Reason::FollowingAfterLostRace { leader, .. } => format!("{leader} took the leader lock first"),
        Reason::Repointing { leader, to, restart } => repointing(leader, to, *restart),
        Reason::Diverged { from } => format!("this member has WAL past the point where the timeline of {from} forked"),
        Reason::DivergedBeyondRewind => {
            "this member has diverged from the leader, pg_rewind cannot repair it, and a remove_data_directory_on_* \
             setting is on"
                .into()
        }
        Reason::DivergenceUnknown { leader, reason } => format!("divergence check against {leader}: {reason}"),
        Reason::NotYetFollowing { .. } => {
            "PostgreSQL could mix two timeline histories if it followed unchecked; the check is retried".into()
        }
        Reason::AheadOfLeadersFork { leader } => {
            format!("as a standby of {leader}, this member would confirm commits that it does not have")
        }
        Reason::TimelineAheadOfLeader { leader, timeline } => {
            format!("{leader} may later create a different timeline {timeline}, and PostgreSQL would mix the two")
        }
        Reason::TimelineIdCollision { leader, .. } => format!(
            "PostgreSQL would mix the two timelines if it followed {leader}, and no rewind is possible; this member has no \
             upstream until it is reinitialized"
        ),
        Reason::RewindInterrupted(resumes) => interrupted_rewind(resumes),
        Reason::WaitingForLeadersCheckpoint { leader } => {
            format!("pg_rewind starts when {leader} has finished its checkpoint after promotion")
        }
        Reason::CopyingSlots { leader, .. } => format!(
            "these permanent slots are missing or invalid on this member; PostgreSQL restarts to load copies from {leader}"
        ),
        Reason::RewindFailed { leader } => format!("this member has diverged from {leader}, and pg_rewind failed"),
        Reason::InStandbyCluster(reason) => return in_standby_cluster(reason),
        Reason::NotAllowedToPromote { .. } => ineligibility(&Ineligible::NoFailover),
        Reason::NotHealthiest { reason, .. } => ineligibility(reason),
        Reason::RaceBackoff { .. } => {
            "primary_race_backoff gives the former leader time to retake the lock after a DCS outage".into()
        }
        Reason::LockNotObtained => "the DCS refused this primary the leader lock; another member may have it".into(),
        Reason::DcsUnreachable { reason } => reason.clone(),
        Reason::DcsUnreachableLeaseValid { reason, timeout } => {
            format!("{reason}; this primary is demoted in {timeout:.1?} unless it can renew the leader lock")
        }
        Reason::DcsUnreachableLeaseEnding { reason } => {
            format!("the leader lock is about to expire and could not be renewed: {reason}")
        }
        Reason::LeadingByFailsafe { reason } | Reason::LeadingByFailsafeQuorum { reason } => {
            format!("the leader lock cannot be renewed: {reason}")
        }
        Reason::DcsUnreachableRestartingReadOnly => "restarting the demoted primary as a read-only standby".into(),
        Reason::InitializeLost => "another member is bootstrapping the cluster; this member will clone from it".into(),
        Reason::WaitingForLeaderToBootstrap { missing, .. } => self::missing(missing),
        Reason::DataUnreadable { .. } => "PostgreSQL is not started until the data directory can be read".into(),
        Reason::EmptyDataWhilePaused => "the cluster is paused, so this member does not bootstrap or clone".into(),
        Reason::InvalidSystemId => "the system ID could not be read from pg_control".into(),
        Reason::ForeignSystemId { theirs, ours } => {
            format!("the cluster in the DCS has system ID {theirs}, and the local data directory has {ours}")
        }
        Reason::ReplicaInUninitializedCluster => {
            "only a primary can register an existing cluster in the DCS; start the agent there first".into()
        }
        Reason::ClaimingInitialize => "no initialize key in the DCS: adopting the existing data directory".into(),
        Reason::BootstrapAbandoned => "the member that began the bootstrap has not been seen for one ttl".into(),
        Reason::ClusterInitialized => {
            "the cluster is already initialized with this member's system ID; joining it as a regular member".into()
        }
        Reason::BootstrapFailed => "the bootstrap failed; the data directory is renamed to *.failed".into(),
        Reason::FailingOverAfterCrash => "primary_start_timeout is 0, and another member can take over".into(),
        Reason::StartingBeforeRewind => {
            "pg_rewind needs a clean shutdown, so this crashed standby is first started without an upstream".into()
        }
        Reason::CrashRecovery => "this former primary was not shut down cleanly".into(),
        Reason::NotRunningWhilePaused { .. } => "the cluster is paused, so the agent does not start PostgreSQL".into(),
        Reason::CrashRecoveryTooLong | Reason::StartTimedOut => {
            "primary_start_timeout has passed, and another member can take over".into()
        }
        Reason::ShutDownButKept { needed, .. } => format!(
            "PostgreSQL has shut down and is still archiving; the leader lock is released when a standby has WAL up to \
             {needed} or the postmaster exits"
        ),
        Reason::WaitingForSuccessorsWal { needed } => {
            format!("the leader lock is released when a standby has the shutdown checkpoint at {needed}")
        }
        Reason::SwitchoverAbandoned { needed: Some(needed) } => {
            format!("no standby has the shutdown checkpoint at {needed}, so a switchover could lose commits")
        }
        Reason::SwitchoverAbandoned { needed: None } => {
            "PostgreSQL did not shut down cleanly, so no successor is known to have all commits".into()
        }
        Reason::RestartInitiated => "the scheduled restart is due".into(),
    };
    Some(text)
}

/// The `Why:` and `Hint:` lines for a decision, each if there is one. A failed monitoring query is appended to the
/// explanation, because it is usually the real cause.
pub(crate) fn log_lines(reason: &Reason, probe: Option<&Probe>, me: &Me) -> String {
    let failure = match probe {
        Some(Probe::Failed { error }) if !matches!(reason, Reason::PostgresUnresponsive { .. }) => {
            Some(query_failure(error))
        }
        Some(Probe::Failed { .. } | Probe::Skipped | Probe::Rejecting | Probe::Live(_)) | None => None,
    };
    let causes: Vec<String> = explanation(reason).into_iter().chain(failure).collect();
    let why = (!causes.is_empty()).then(|| format!("Why: {}", causes.join("; ")));
    let hint = hint(reason, me).map(|hint| format!("Hint: {hint}"));
    why.into_iter().chain(hint).collect::<Vec<_>>().join("\n")
}

/// What an operator can do, where the agent cannot resolve the situation alone.
pub fn hint(reason: &Reason, me: &Me) -> Option<String> {
    let reinitialize = || format!("reinitialize this member: tamadactl reinit {} {}", me.scope, me.name);
    match reason {
        Reason::AheadOfLeadersFork { .. } | Reason::TimelineAheadOfLeader { .. } => {
            Some(format!("if no pg_rewind follows, {}", reinitialize()))
        }
        Reason::TimelineIdCollision { .. }
        | Reason::RewindFailed { .. }
        | Reason::RewindInterrupted(RewindResumes::Never)
        | Reason::InvalidSystemId => Some(reinitialize()),
        Reason::NotHealthiest { reason, .. }
        | Reason::PausedWithoutUpstream { ineligible: Some(reason) }
        | Reason::PausedPrimaryWithoutLock { ineligible: Some(reason) } => hint_for_ineligible(reason, me),
        Reason::ForeignSystemId { .. } => {
            Some("correct scope or postgresql.data_dir, or move the data directory away to clone the leader".into())
        }
        Reason::StartFailed { .. } => Some("see the PostgreSQL log for the cause".into()),
        Reason::WaitingForLeaderToBootstrap { missing: Missing::IdentityOfPublished { .. }, .. } => Some(format!(
            "start a member that has the data. If all data is lost, remove the cluster from the DCS: tamadactl remove {}",
            me.scope
        )),
        _ => None,
    }
}

fn hint_for_ineligible(reason: &Ineligible, me: &Me) -> Option<String> {
    let command = format!("tamadactl failover {} --candidate {}", me.scope, me.name);
    let text = match reason {
        Ineligible::TimelineBehindCluster { mine: Some(_), .. }
        | Ineligible::TimelineForkDiffers { .. }
        | Ineligible::TimelineFingerprintDiffers { .. }
        | Ineligible::TimelineNotFromCluster { .. }
        | Ineligible::ForkedBeforeLeadersPosition { .. }
        | Ineligible::LagsBehindLeader { .. }
        | Ineligible::SupersededBy { .. }
        | Ineligible::NotSynchronous { .. }
        | Ineligible::NotCaughtUpSinceClone
        | Ineligible::QuorumNotReached { .. } => {
            format!(
                "if no other member takes over, start the former leader, or accept the loss with a manual failover: {command}"
            )
        }
        // The better member may need votes that it never gets, because it lacks WAL that only this member has.
        Ineligible::OutrankedByTimeline { member, .. } | Ineligible::OutrankedByPosition { member, .. } => {
            format!("if {member} does not take over, a manual failover loses the WAL that only {member} has: {command}")
        }
        Ineligible::NotInFailsafe { unreachable } => {
            format!(
                "if {unreachable} is down, request a manual failover now (an earlier one does not count): {command}"
            )
        }
        Ineligible::NeedsReinitialize => format!(
            "reinitialize this member once there is a leader, or name it in a manual failover if no other member has \
             data: {command}"
        ),
        Ineligible::PrePromoteFailedRecently { .. }
        | Ineligible::Starting
        | Ineligible::ForeignSystemId
        | Ineligible::TimelineBehindCluster { mine: None, .. }
        | Ineligible::Paused
        | Ineligible::NoFailover
        | Ineligible::CandidateIsAnother { .. }
        | Ineligible::PeerAckedFailsafe { .. }
        | Ineligible::MayHaveAckedFailsafe { .. }
        | Ineligible::FencingUnavailable { .. }
        | Ineligible::PositionUnknown
        | Ineligible::TimelineUnknown
        | Ineligible::PrimaryAlive { .. }
        | Ineligible::PeersMayReturn { .. }
        | Ineligible::OutrankedByPriority { .. }
        | Ineligible::OldLeaderOfSwitchover { .. }
        | Ineligible::BehindPublishedPosition { .. } => return None,
    };
    Some(text)
}

/// An amount of WAL in PostgreSQL's units.
pub(crate) fn size(amount: WalBytes) -> String {
    let bytes = amount.bytes();
    let unit = [("GB", 1 << 30), ("MB", 1 << 20), ("kB", 1 << 10)].into_iter().find(|(_, unit)| bytes >= *unit);
    unit.map_or_else(|| format!("{bytes} bytes"), |(name, unit)| format!("{:.1} {name}", bytes as f64 / unit as f64))
}

fn query_failure(error: &str) -> String {
    format!("the agent cannot query PostgreSQL: {error}")
}

fn repointing(leader: &MemberName, to: &Upstream, restart: bool) -> String {
    let how = if restart { "restart" } else { "reload" };
    match to {
        Upstream::Member(member) if member.name != *leader => {
            format!("changing the upstream to {} (tag replicatefrom) with a {how}", member.name)
        }
        Upstream::Member(_) | Upstream::Remote(_) => format!("changing the upstream to {leader} with a {how}"),
        Upstream::None => format!("removing primary_conninfo with a {how}"),
    }
}

fn in_standby_cluster(reason: &InStandbyCluster) -> Option<String> {
    match reason {
        InStandbyCluster::LeaderWithLock { .. } | InStandbyCluster::Following { .. } => None,
        InStandbyCluster::LeaderMayHaveDiverged { reason, .. } => Some(reason.clone()),
        InStandbyCluster::Primary { .. } => Some("standby_cluster is set in the dynamic configuration".into()),
        InStandbyCluster::NewLeader { source, .. }
        | InStandbyCluster::Bootstrapping { source }
        | InStandbyCluster::StartingAsLeader { source } => {
            Some(format!("this standby cluster replicates from {source}"))
        }
        InStandbyCluster::StartingFromSource { source } => {
            Some(format!("the standby cluster has no leader, so this member replicates directly from {source}"))
        }
    }
}

fn requested_demotion(kind: FailoverKind, to: Option<&MemberName>) -> String {
    let what = match kind {
        FailoverKind::Switchover => "a switchover",
        FailoverKind::ManualFailover => "a manual failover",
    };
    match to {
        Some(to) => format!("{what} to {to} was requested"),
        None => format!("{what} to any eligible member was requested"),
    }
}

fn interrupted_rewind(resumes: &RewindResumes) -> String {
    let when = match resumes {
        RewindResumes::Never => {
            return "pg_rewind left the data directory inconsistent, and running it again would not help".into();
        }
        RewindResumes::OnceLeaderIsPrimary { leader } => format!("{leader} is a running primary"),
        RewindResumes::OnceLeaderIsReachable { leader, reason } => format!("{leader} can be queried ({reason})"),
        RewindResumes::OnceThereIsALeader => "another member is the leader".into(),
    };
    format!("pg_rewind was interrupted; it runs again when {when}")
}

fn missing(what: &Missing) -> String {
    match what {
        Missing::Identity { known_to } => format!(
            "the initialize key is missing, but {known_to} has data, so this member does not bootstrap; it clones when \
             there is a leader"
        ),
        Missing::IdentityOfPublished { position } => format!(
            "the initialize key is missing, but /status shows WAL up to {position}, so this member does not bootstrap; it \
             clones when there is a leader"
        ),
        Missing::EndOfBootstrap => {
            "another member is bootstrapping the cluster (the initialize key is empty); this member will clone from it"
                .into()
        }
        Missing::Leader => "the cluster exists but has no leader to clone from".into(),
        Missing::Address => "the leader has not published its address yet".into(),
        Missing::Cluster { obstacle } => {
            format!("the cluster does not exist yet, and this member cannot bootstrap it: {obstacle}")
        }
    }
}

const DISCARDS: &str = "promoting it would discard the former leader's timeline";

/// Why this member does not take the leader lock.
#[allow(clippy::too_many_lines, reason = "a table with one row per variant")]
fn ineligibility(reason: &Ineligible) -> String {
    match reason {
        Ineligible::PrePromoteFailedRecently { seconds_left } => {
            format!("this member's pre_promote script failed; it rejoins the leader race in {seconds_left} s")
        }
        Ineligible::Starting => "PostgreSQL is still starting on this member".into(),
        Ineligible::ForeignSystemId => "this member's system ID is not the cluster's".into(),
        Ineligible::TimelineBehindCluster { mine: Some(mine), cluster } => {
            format!("this member is on timeline {mine} and the cluster on {cluster}; {DISCARDS}")
        }
        Ineligible::TimelineBehindCluster { mine: None, cluster } => {
            format!("this member's timeline is unknown, and may be behind the cluster's timeline {cluster}")
        }
        Ineligible::Paused => "only a requested candidate is promoted while the cluster is paused".into(),
        Ineligible::NoFailover => "this member is tagged nofailover (or failover_priority 0)".into(),
        Ineligible::CandidateIsAnother { candidate } => format!("{candidate} is the requested candidate"),
        Ineligible::FencingUnavailable { by, reason: None } => format!("the required {by} is still starting"),
        Ineligible::FencingUnavailable { by, reason: Some(reason) } => {
            format!("the {by} is required but unavailable: {reason}")
        }
        Ineligible::PeerAckedFailsafe { member } => {
            format!("{member} reports a primary that is still running in failsafe mode")
        }
        Ineligible::NotInFailsafe { unreachable } => {
            format!("this member is not in /failsafe, and {unreachable} may be running as primary in failsafe mode")
        }
        Ineligible::MayHaveAckedFailsafe { unreachable, seconds_left } => format!(
            "the agent has just started, and {unreachable} may be running as primary in failsafe mode; waiting up to \
             {seconds_left} s for it to respond"
        ),
        Ineligible::LagsBehindLeader { mine, leader, allowed } => {
            format!(
                "this member is {}; maximum_lag_on_failover is {}",
                behind("the former leader", *mine, *leader),
                size(*allowed)
            )
        }
        Ineligible::PositionUnknown => "this member's WAL position is unknown".into(),
        Ineligible::SupersededBy { member } => {
            format!("{member} has been the leader since this member was, and may have commits that this member lacks")
        }
        Ineligible::TimelineForkDiffers { mine, began, clusters } => {
            format!(
                "this member's timeline {mine} forked at {began}, and the cluster's timeline {mine} at {clusters}; {DISCARDS}"
            )
        }
        Ineligible::TimelineFingerprintDiffers { mine } => {
            format!("this member's timeline {mine} and the cluster's come from different promotions; {DISCARDS}")
        }
        Ineligible::TimelineNotFromCluster { mine, cluster, left } => format!(
            "this member's timeline {mine} does not descend from the cluster's timeline {cluster}, which forked at {left}; \
             {DISCARDS}"
        ),
        Ineligible::ForkedBeforeLeadersPosition { mine, cluster, left, leader } => format!(
            "this member's timeline {mine} forked from the cluster's timeline {cluster} at a point {}, which exceeds \
             maximum_lag_on_failover",
            behind("the former leader", *left, *leader)
        ),
        Ineligible::TimelineUnknown => "this member's timeline is unknown, and check_timeline is on".into(),
        Ineligible::PrimaryAlive { member } => format!("{member} is still running as primary"),
        Ineligible::PeersMayReturn { seconds_left } => {
            format!("waiting up to {seconds_left} s for members that are still starting and may have more WAL")
        }
        Ineligible::NeedsReinitialize => "this member has diverged from the former leader and cannot be rewound".into(),
        Ineligible::OutrankedByTimeline { member, theirs, mine } => {
            format!("{member} is on timeline {theirs}, and this member on the older timeline {mine}")
        }
        Ineligible::OutrankedByPosition { member, theirs, mine } => {
            format!("this member is {}", behind(member.as_str(), *mine, *theirs))
        }
        Ineligible::OutrankedByPriority { member, theirs, mine } => {
            format!("{member} has the same WAL position and a higher failover_priority ({theirs} > {mine})")
        }
        Ineligible::NotSynchronous { standbys } => {
            let listed: Vec<&str> = standbys.iter().map(MemberName::as_str).collect();
            format!(
                "this member is not a synchronous standby (/sync lists [{}]) and may lack commits",
                listed.join(", ")
            )
        }
        Ineligible::NotCaughtUpSinceClone => {
            "this member has not caught up since it was cloned or restored, and may lack commits that it had confirmed"
                .into()
        }
        Ineligible::QuorumNotReached { votes, needed } => format!(
            "this member has {votes} of the {needed} quorum votes that it needs; a synchronous standby that did not vote \
             may have commits that it lacks"
        ),
        Ineligible::OldLeaderOfSwitchover { successors } => {
            format!("this member is the former leader of a switchover, and {successors} other member(s) can take over")
        }
        Ineligible::BehindPublishedPosition { mine, published } => format!(
            "the former leader stopped at {published} and this member is at {mine}; waiting for the remaining WAL, or for \
             a member that has it"
        ),
    }
}

fn behind(whom: &str, mine: Lsn, theirs: Lsn) -> String {
    format!("{} behind {whom} ({mine} < {theirs})", size(theirs - mine))
}
