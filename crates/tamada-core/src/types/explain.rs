//! The `Why:` line for each reason: what was compared, and what happens next. It is logged and reported next to the
//! status message, whose wording is Patroni's.

use tamada_model::{FailoverKind, Lsn, MemberName, Probe, Timeline, Upstream};

use crate::types::decision::{InStandbyCluster, Ineligible, Missing, Reason, RewindResumes};

/// Explains `reason` to an operator.
#[allow(clippy::too_many_lines, reason = "a table with one row per variant")]
pub fn explanation(reason: &Reason) -> String {
    match reason {
        Reason::LeaderWithLock => "we hold the lock, and PostgreSQL is primary".into(),
        Reason::AcquiredAsPrimary => "the lock was free, and PostgreSQL here is the primary that held it".into(),
        Reason::PromotingAfterRace => "nobody who was asked is better placed, and the lock is ours now".into(),
        Reason::LockWithoutElection => {
            "the lock came late, after another has led or may have: giving it back for a new race".into()
        }
        Reason::PromotingWithLock => "we hold the lock, and PostgreSQL is a standby".into(),
        Reason::LeaseDue => "it is time to renew the lock".into(),
        Reason::PreparingSyncReplication => {
            "whom commits are to wait for is settled before this member leads, or they would wait for nobody".into()
        }
        Reason::StatusChanged => "the WAL position or the slots have changed since /status was written".into(),
        Reason::PositionUnpublished => "PostgreSQL is a new primary: where it is, is published at once".into(),
        Reason::PromotionUnderWay => "promotion was begun; PostgreSQL is not writable yet".into(),
        Reason::PostgresUnresponsive { reason: because } => query_failure(because),
        Reason::RenewalRefused { was_primary, paused } => refused(*was_primary, *paused).into(),
        Reason::NotPrimaryWhilePaused => "in pause nobody is promoted unless named: a standby needs no lock".into(),
        Reason::WaitingForOwnPromotion => "we were named as candidate; PostgreSQL is not primary yet".into(),
        Reason::PrePromoteRefused => {
            "pre_promote failed: the lock goes back, and we stay out of the race for ttl".into()
        }
        Reason::WaitingFor(watcher) => format!("a {watcher} is required, and ours is just starting"),
        Reason::FencingUnavailable { by, reason: because, .. } => {
            format!("a {by} is required, and there is none ({because}): another member must lead")
        }
        Reason::LeaseTooShortToPromote { left } => format!("only {left:.1?} of the lease are left: renewing first"),
        Reason::RequestedDemotion { kind, to } => demotion(*kind, to.as_ref()),
        Reason::Following { leader } => format!("{leader} holds the lock; our recovery configuration points to it"),
        Reason::PausedWithoutUpstream { ineligible: None } => "paused, and there is nobody we should follow".into(),
        Reason::PausedPrimaryWithoutLock { ineligible: None } => {
            "another holds the lock; in pause what runs is left running, and the end of the pause will stop it".into()
        }
        Reason::PausedWithoutUpstream { ineligible: Some(because) }
        | Reason::PausedPrimaryWithoutLock { ineligible: Some(because) } => {
            format!("paused, and nobody leads. We do not: {}", ineligibility(because))
        }
        Reason::PrimaryWithoutLock { leader } => format!("{leader} holds the lock: our writes would be lost"),
        Reason::FollowingAfterLostRace { leader, .. } => format!("{leader} was faster to take the lock"),
        Reason::DetachingFromUpstream { leader } => {
            format!("{leader} leads: away from whom we followed before, so that what is here stands still for a look")
        }
        Reason::Repointing { leader, to, restart } => repointing(leader, to, *restart),
        Reason::Diverged { from } => format!("our WAL went on after {from} left our timeline; rewinding to the fork"),
        Reason::DivergedBeyondRewind => "our WAL left the leader's history and cannot be rewound: copying anew".into(),
        Reason::DivergenceUnknown { reason: because, .. } => {
            format!("cannot tell whether our data left the leader's history ({because}); looking again")
        }
        Reason::NotYetFollowing { leader, reason: because } => format!(
            "cannot tell whether our data left the history of {leader} ({because}): not pointed at it yet; looking again"
        ),
        Reason::AheadOfLeadersFork { leader } => format!(
            "{leader} leads on from before the end of our data: not pointed at it, because PostgreSQL would confirm commits \
             that are not here. If no rewind comes, reinitialize this member"
        ),
        Reason::TimelineAheadOfLeader { leader, timeline } => format!(
            "our timeline {timeline} left the history of {leader}, which may yet begin a {timeline} of its own: not pointed \
             at it before a rewind. If none comes, reinitialize this member"
        ),
        Reason::TimelineIdCollision { leader, timeline } => format!(
            "our timeline {timeline} is not that of {leader}, though the number is the same: PostgreSQL would mix them, \
             and what is here cannot be rewound; it follows nobody until you reinitialize this member"
        ),
        Reason::RewindInterrupted(until) => interrupted_rewind(until),
        Reason::WaitingForLeadersCheckpoint { leader } => {
            format!("a rewind is needed; it begins once {leader} has finished its checkpoint after promotion")
        }
        Reason::CopyingSlots { leader, .. } => format!(
            "permanent logical slots are missing or broken here; PostgreSQL restarts with copies of those of {leader}, so \
             that their consumers could go on here after a failover"
        ),
        Reason::RewindFailed { leader } => {
            format!("our WAL left the history of {leader}, and pg_rewind failed: reinitialize this member")
        }
        Reason::InStandbyCluster(because) => in_standby_cluster(because),
        Reason::LockIsFree => "nobody holds the lock, and nobody who was asked is better placed".into(),
        Reason::NotAllowedToPromote { .. } => ineligibility(&Ineligible::NoFailover),
        Reason::NotHealthiest { reason: because, .. } => ineligibility(because),
        Reason::RaceBackoff { seconds } => {
            format!("primary_race_backoff: the old primary may only have lost the store; racing in {seconds} s")
        }
        Reason::LockNotObtained => {
            "the store refused us the free lock: whoever gets it may write, so we must not".into()
        }
        Reason::DcsUnreachable { reason: because } => {
            format!("the store does not answer ({because}); nothing changes until it does")
        }
        Reason::DcsUnreachableLeaseValid { reason: because, timeout: patience } => format!(
            "the store does not answer ({because}); our lease still runs: giving up in {patience:.1?} unless it answers"
        ),
        Reason::DcsUnreachableLeaseEnding { reason: because } => format!(
            "the store has not answered ({because}) and the lease is about to end; stopping before anybody else may lead"
        ),
        Reason::LeadingByFailsafe { reason: because } => format!(
            "the store does not answer ({because}); all other members have promised not to lead, and are asked again in time"
        ),
        Reason::LeadingByFailsafeQuorum { reason: because } => format!(
            "the store does not answer ({because}); so many have promised to elect nobody that the others cannot, and are \
             asked again in time"
        ),
        Reason::DcsUnreachableRestartingReadOnly => {
            "the store does not answer, and we led: readers get their data back".into()
        }
        Reason::InitializeWon => "there is no cluster yet, and this member makes it".into(),
        Reason::InitializeLost => "another member makes the cluster; we clone from it when it leads".into(),
        Reason::CloneFrom { source, .. } => format!("the data directory is empty: copying {source}"),
        Reason::CloneWithoutLeader => {
            "the data directory is empty, and a replica method needs no running member".into()
        }
        Reason::WaitingForLeaderToBootstrap { missing, .. } => self::missing(missing),
        Reason::EmptyDataWhileLeader => "without data we cannot lead; another member must".into(),
        Reason::UnreadableDataWhileLeader => "a leader must reach its data; another member must lead".into(),
        Reason::DataUnreadable { reason: because } => {
            format!("{because}; nothing is started or deleted until it can be read")
        }
        Reason::EmptyDataWhilePaused => "paused: the data directory is filled when the pause ends".into(),
        Reason::InvalidSystemId => "pg_control could not be read; reinitialize this member to get a new copy".into(),
        Reason::ForeignSystemId { theirs, ours } => format!(
            "the cluster's system identifier is {theirs}, this data directory's is {ours}: it belongs to another \
             cluster. Move it away, or correct scope"
        ),
        Reason::ForeignSystemIdWhilePausedLeader => "the data here belongs to another cluster: it must not lead".into(),
        Reason::ReplicaInUninitializedCluster => "nobody knows which cluster this standby is a copy of".into(),
        Reason::ClaimingInitialize => "the cluster has no identity yet: the data here gives it one".into(),
        Reason::RecoveryAfterBootstrap => "the new cluster's data is still being recovered".into(),
        Reason::RunningPostBootstrap => {
            "the new cluster is writable; users and the post_bootstrap script follow".into()
        }
        Reason::BootstrapDone => "everything is prepared: the cluster's keys are written, and we lead".into(),
        Reason::BootstrapAbandoned => {
            "for a whole ttl nobody has been at the new cluster: its empty `initialize` goes, and all may race anew"
                .into()
        }
        Reason::ClusterInitialized => "the cluster is made, and our data is what it has: going on as a member".into(),
        Reason::BootstrapFailed => "the new cluster could not be made; its data was moved aside to *.failed".into(),
        Reason::FailingOverAfterCrash => "primary_start_timeout is 0, PostgreSQL is down, and another can lead".into(),
        Reason::StartingPrimaryAfterFailure => "the lock is ours and PostgreSQL is down: starting it as it was".into(),
        Reason::StartingBeforeRewind => {
            "it crashed as a standby: started without an upstream, so that a rewind finds it cleanly stopped".into()
        }
        Reason::StartingAsSecondary => "PostgreSQL is down and the lock is not ours: starting it as a standby".into(),
        Reason::StartingReadOnlyWithLock => "the lock is ours: starting in recovery, then promoting".into(),
        Reason::CrashRecovery => "it was not shut down cleanly, which a rewind, or nobody leading, requires".into(),
        Reason::StartFailed { had_lock: true } => "PostgreSQL does not start here: another member must lead".into(),
        Reason::StartFailed { had_lock: false } => {
            "PostgreSQL does not start here; its log says why. Trying again".into()
        }
        Reason::NotRunningWhilePaused { had_lock: true } => "paused, and PostgreSQL is down: another may lead".into(),
        Reason::NotRunningWhilePaused { had_lock: false } => "paused: what was stopped is not started".into(),
        Reason::ActionInProgress { action } => format!("waiting for the end of: {action}"),
        Reason::LockRenewedDuring { action } => format!("keeping the lock until the end of: {action}"),
        Reason::LostLeaderBeforePromote => "the lock was lost before we were primary: giving up the promotion".into(),
        Reason::LostLockDuring { action } => format!("the lock was lost during: {action}. It must not end as primary"),
        Reason::CrashRecoveryTooLong => "primary_start_timeout is over, and another member can lead".into(),
        Reason::StillStarting { seconds_left } => {
            format!("PostgreSQL recovers; in {seconds_left} s another member takes over if one can")
        }
        Reason::StartTimedOutButAlone => "primary_start_timeout is over, but no other member could take over".into(),
        Reason::StartTimedOut => "primary_start_timeout is over, and another member can lead".into(),
        Reason::LostLockWhileStarting => "the lock is not ours: what is starting here must not become writable".into(),
        Reason::Stopping { .. } => "PostgreSQL must not run here: stopping it before anything else".into(),
        Reason::ReleasingKey => "PostgreSQL has stopped: the lock is for whoever takes over".into(),
        Reason::ShutDownButKept { needed, .. } => format!(
            "PostgreSQL is shut down except for archiving; the lock is given away as soon as a standby has WAL up to \
             {needed}, or the postmaster is gone"
        ),
        Reason::WaitingForSuccessor => "the lock was given away; leaving the others a moment to take it".into(),
        Reason::WaitingForSuccessorsWal { needed } => format!(
            "PostgreSQL has stopped; the lock is given away as soon as a standby proves to have WAL up to {needed}"
        ),
        Reason::SwitchoverAbandoned { needed } => abandoned(*needed),
        Reason::Demoted => "stepping down is over; what comes next is decided anew".into(),
        Reason::ShuttingDown => "the agent was told to end: PostgreSQL stops first".into(),
        Reason::ShuttingDownPaused => "the agent ends; paused, so PostgreSQL and the lock stay as they are".into(),
        Reason::RestartInitiated => "the planned restart is due, and its conditions hold".into(),
    }
}

/// The explanation, followed by the error of the monitoring query if that failed: it is usually the real cause.
pub(crate) fn with_query_failure(reason: &Reason, answers: Option<&Probe>) -> String {
    let explanation = explanation(reason);
    match answers {
        Some(Probe::Failed { error: because }) if !matches!(reason, Reason::PostgresUnresponsive { .. }) => {
            format!("{explanation}; {}", query_failure(because))
        }
        Some(Probe::Failed { .. } | Probe::Skipped | Probe::Rejecting | Probe::Live(_)) | None => explanation,
    }
}

fn query_failure(error: &str) -> String {
    format!("the agent cannot query PostgreSQL: {error}")
}

fn repointing(leader: &MemberName, to: &Upstream, restart: bool) -> String {
    let whom = match to {
        // By tag `replicatefrom`.
        Upstream::Member(member) if member.name != *leader => member.name.as_str(),
        Upstream::Member(_) | Upstream::Remote(_) | Upstream::None => "it",
    };
    let how = if restart { "needs a restart" } else { "by a reload" };
    format!("{leader} leads: pointing to {whom} {how}")
}

fn in_standby_cluster(because: &InStandbyCluster) -> String {
    match because {
        InStandbyCluster::LeaderWithLock { source } => {
            format!("we hold the lock of a standby cluster, and follow its source, {source}")
        }
        InStandbyCluster::NewLeader { source, .. } => {
            format!("the lock of the standby cluster is ours: following its source, {source}, ourselves")
        }
        InStandbyCluster::LeaderMayHaveDiverged { reason: because, .. } => because.clone(),
        InStandbyCluster::Following { leader } => {
            format!("{leader} holds the lock of this standby cluster; our recovery configuration points to it")
        }
        InStandbyCluster::Primary { .. } => {
            "`standby_cluster` is configured: this cluster follows another, and takes no writes itself".into()
        }
        InStandbyCluster::Bootstrapping { source } => {
            format!("there is no cluster yet, and this member makes it as a copy of {source}")
        }
        InStandbyCluster::StartingAsLeader { source } => {
            format!(
                "PostgreSQL is down and the lock of the standby cluster is ours: starting it as a standby of {source}"
            )
        }
        InStandbyCluster::StartingFromSource { source } => {
            format!("PostgreSQL is down and nobody leads the standby cluster: starting it as a standby of {source}")
        }
    }
}

fn refused(was_primary: bool, paused: bool) -> &'static str {
    match (was_primary, paused) {
        (true, true) => "the store says that the lock is not ours any more; in pause PostgreSQL is left running",
        (true, false) => {
            "the store says that the lock is not ours any more; whoever takes it may write, so we must not"
        }
        (false, _) => "the store says that the lock is not ours any more; following whoever takes it",
    }
}

fn demotion(kind: FailoverKind, to: Option<&MemberName>) -> String {
    let what = match kind {
        FailoverKind::Switchover => "a switchover",
        FailoverKind::ManualFailover => "a manual failover",
    };
    match to {
        Some(to) => format!("{what} to {to} was asked for: stopping cleanly, then giving it the lock"),
        None => format!("{what} was asked for: stopping cleanly, then leaving the lock to the others"),
    }
}

fn abandoned(needed: Option<Lsn>) -> String {
    match needed {
        None => "PostgreSQL did not stop cleanly: whoever took over might lack something, or cannot lead; this member \
                 leads on"
            .into(),
        Some(needed) => format!(
            "no standby has our WAL up to {needed}: giving the lock away would lose commits, so this member leads on"
        ),
    }
}

fn interrupted_rewind(until: &RewindResumes) -> String {
    match until {
        RewindResumes::Never => {
            "a pg_rewind ended half way, and another would not help; the files may be a mixture: reinitialize this member"
                .into()
        }
        RewindResumes::OnceLeaderIsPrimary { leader } => {
            format!("a pg_rewind was cut short; rewinding again as soon as {leader} can be rewound from")
        }
        RewindResumes::OnceLeaderIsReachable { leader, reason: because } => {
            format!("a pg_rewind was cut short; rewinding again as soon as {leader} can be rewound from ({because})")
        }
        RewindResumes::OnceThereIsALeader => "a pg_rewind was cut short; rewinding again as soon as another member leads".into(),
    }
}

fn missing(what: &Missing) -> String {
    let text = match what {
        Missing::Identity { known_to } => {
            return format!(
                "the key `initialize` is missing, but {known_to} has data: no new cluster is made beside it. Whoever leads \
                 writes the key anew, and this member clones then"
            );
        }
        Missing::IdentityOfPublished { position } => {
            return format!(
                "the key `initialize` is missing, but the key `status` tells of WAL up to {position}: no new cluster is \
                 made beside it. Whoever has the data writes the key anew, and this member clones then. If all data is \
                 lost, remove `status`, too"
            );
        }
        Missing::EndOfBootstrap => {
            "another member is making the cluster (key `initialize` is empty); we clone from it when it leads. If no \
             member is doing so, remove the key"
        }
        Missing::Leader => {
            "the cluster exists but has no leader, and this member has no data: it clones as soon as a member leads"
        }
        Missing::Address => "the leader has not told its address yet; this member clones as soon as it has",
        Missing::Cluster => {
            "there is no cluster yet, and this member may not make one (nofailover, no bootstrap section, or without a guard or watchdog that it requires): it clones \
             as soon as another has"
        }
    };
    text.to_owned()
}

/// Explains why this member may not take the lock.
fn ineligibility(because: &Ineligible) -> String {
    match because {
        Ineligible::PrePromoteFailedRecently { seconds_left } => {
            format!("our pre_promote script refused lately; back in the race in {seconds_left} s")
        }
        Ineligible::Starting => "PostgreSQL is still starting here".into(),
        Ineligible::ForeignSystemId => "this data belongs to another cluster".into(),
        Ineligible::TimelineBehindCluster { mine: Some(mine), cluster } => {
            format!(
                "our timeline {mine} is behind the cluster's {cluster}: leading would discard a promotion. A manual \
                 failover to this member would accept that"
            )
        }
        Ineligible::TimelineBehindCluster { mine: None, cluster } => {
            format!("our timeline is unknown, the cluster's is {cluster}: leading might discard a promotion")
        }
        Ineligible::Paused => "the cluster is paused: nobody is promoted unless named".into(),
        Ineligible::NoFailover => {
            "tag nofailover (or failover_priority 0) forbids this member to lead: another must take the lock, or an \
             operator take the tag away"
                .into()
        }
        Ineligible::CandidateIsAnother { candidate } => format!("{candidate} was named and is able to lead: waiting for it"),
        Ineligible::FencingUnavailable { by, reason: None } => format!("a {by} is required, and ours is just starting"),
        Ineligible::FencingUnavailable { by, reason: Some(because) } => {
            format!("a {by} is required, and there is none here ({because})")
        }
        Ineligible::PeerAckedFailsafe { member } => format!("{member} lets another lead without the store: waiting until that ends"),
        Ineligible::NotInFailsafe { unreachable } => not_in_failsafe(unreachable),
        Ineligible::MayHaveAckedFailsafe { unreachable, seconds_left } => may_have_acked_failsafe(unreachable, *seconds_left),
        Ineligible::LagsBehindLeader { mine, leader, allowed } => format!(
            "we have WAL up to {mine}, the leader last told {leader}: more than maximum_lag_on_failover ({allowed} \
             bytes) would be lost. A manual failover to this member would accept that"
        ),
        Ineligible::PositionUnknown => "our WAL position is unknown (PostgreSQL does not answer)".into(),
        Ineligible::SupersededBy { member } => superseded_by(member),
        Ineligible::TimelineForkDiffers { mine, began, clusters } => format!(
            "our timeline {mine} began at {began}, the last leader's at {clusters}: it is another of the same number, and \
             leading would discard a promotion. A manual failover to this member would accept that"
        ),
        Ineligible::TimelineFingerprintDiffers { mine } => format!(
            "our timeline {mine} and the last leader's of that number began at one place, and with another record each: \
             leading would discard a promotion. A manual failover to this member would accept that"
        ),
        Ineligible::TimelineNotFromCluster { mine, cluster, left } => format!(
            "our timeline {mine} does not come from the last leader's, {cluster}, which began at {left}: leading would \
             discard a promotion. A manual failover to this member would accept that"
        ),
        Ineligible::ForkedBeforeLeadersPosition { mine, cluster, left, leader } => forked_before_leaders_position(*mine, *cluster, *left, *leader),
        Ineligible::TimelineUnknown => "our timeline is unknown and check_timeline is on".into(),
        Ineligible::PrimaryAlive { member } => format!("{member} still runs as primary: it stops, or takes its lock again"),
        Ineligible::OthersMayBeBack { seconds_left } => {
            format!("others who may have more are not back, or are just starting: waiting for them, {seconds_left} s")
        }
        Ineligible::NeedsReinitialize => {
            "our data was found not to be the last leader's, and cannot be rewound: reinitialize this member, or name it \
             in a manual failover if nobody else has any"
                .into()
        }
        Ineligible::OutrankedByTimeline { member, theirs, mine } => {
            format!("{member} is on timeline {theirs}, we are on {mine}, which was left: {}", waiting_for(member))
        }
        Ineligible::OutrankedByPosition { member, theirs, mine } => {
            format!("{member} has WAL up to {theirs}, we up to {mine}: {}", waiting_for(member))
        }
        Ineligible::OutrankedByPriority { member, theirs, mine } => {
            format!("{member} has the same WAL and failover_priority {theirs}, ours is {mine}: waiting for it to lead")
        }
        Ineligible::NotSynchronous { standbys } => not_synchronous(standbys),
        Ineligible::NotCaughtUpSinceClone => NOT_CAUGHT_UP.into(),
        Ineligible::QuorumNotReached { votes, needed } => format!(
            "{votes} synchronous members are known to have no more than we, {needed} have to be: somebody who does not \
             answer may have commits that we lack. A manual failover to this member, asked for since the leader was lost, \
             would accept that"
        ),
        Ineligible::OldLeaderOfSwitchover { successors } => {
            format!("the switchover was away from us, and others could lead: {successors}")
        }
        Ineligible::BehindPublishedPosition { mine, published } => {
            format!(
                "the former leader ended at {published}, we have WAL up to {mine}: the rest, or who has it, goes first"
            )
        }
    }
}

fn not_synchronous(standbys: &[MemberName]) -> String {
    let listed: Vec<&str> = standbys.iter().map(MemberName::as_str).collect();
    format!(
        "commits did not wait for us but for [{}]: one of these, or who led them, goes first. A manual failover to this member \
         would accept what that loses",
        listed.join(", ")
    )
}

const NOT_CAUGHT_UP: &str = "our data was made anew, and has not caught up with a leader since: commits that waited for this \
                         member may be missing. A manual failover to it would accept that";

/// `member` has more WAL, but may never get enough votes if it lacks commits that only this member has. The hint covers
/// that case.
fn waiting_for(member: &MemberName) -> String {
    format!(
        "waiting for {member} to lead. If it never does, a manual failover to this member is possible, and loses what only {member} \
         has"
    )
}

fn forked_before_leaders_position(mine: Timeline, cluster: Timeline, left: Lsn, leader: Lsn) -> String {
    format!(
        "our timeline {mine} left the last leader's, {cluster}, at {left}, and that one told {leader}: more than \
         maximum_lag_on_failover would be lost. A manual failover to this member would accept that"
    )
}

fn not_in_failsafe(unreachable: &MemberName) -> String {
    format!(
        "the key /failsafe does not name us: {unreachable} may lead on without the store, and has not asked us; waiting for it to \
         answer, or for a manual failover to this member that is asked for from now on"
    )
}

fn superseded_by(member: &MemberName) -> String {
    format!(
        "{member} was elected since this member led, and may have acknowledged what we lack. A manual failover to this member \
         would accept that"
    )
}

fn may_have_acked_failsafe(unreachable: &MemberName, seconds_left: u64) -> String {
    format!(
        "this agent has just begun, and before that it may have let {unreachable} lead on without the store: waiting up to \
         {seconds_left} s for it to answer"
    )
}
