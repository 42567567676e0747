//! Explanations for a member that does not take the free lock.

use tamada_model::{ArchivedCommits, Code, Live, LocalWal, Lsn, MemberName, PeerResponse, Role, Timeline, WalBytes};

use crate::rules::divergence::DISCARD;
use crate::rules::race::{Election, own_effective_position, running_lease};
use crate::types::decision::{Ineligible, Reason};
use crate::types::fencing::FencingDevice;
use crate::types::state::CaughtUp;
use crate::types::view::View;

use super::{Text, ask, behind, code, data, failover_to, former_leader, list, members_to_start, postgres, resume, why};

pub(super) const FIX_PRE_PROMOTE: &str = "fix postgresql.pre_promote; its output and exit code are in the agent's log";
const NOT_CAUGHT_UP: &str =
    "this member has not caught up since it was cloned or restored, and may lack commits that it had confirmed";
const AWAITS_REPOSITORY: &str = "waits for the backup repository, which may have commits that it lacks";
const DISCARDS: &str = "promoting it would discard the former leader's timeline";

pub(super) fn explain(reason: &Reason, view: &View<'_>) -> Option<Text> {
    Some(match reason {
        Reason::PausedWithoutUpstream { .. } | Reason::PausedPrimaryWithoutLock { .. }
            if let Some(text) = data::changed_system_id(view) =>
        {
            text
        }
        Reason::PausedWithoutUpstream { ineligible: None } => {
            why("the cluster is paused, so the agent does not change this member's upstream").hint(resume(view))
        }
        Reason::PausedPrimaryWithoutLock { ineligible: None }
            if let Some(former) = view.cluster()?.leader_name().filter(|leader| view.was_named(leader)) =>
        {
            why(format!("the leader lock has this member's former name {former}; it takes the lock when that expires"))
                .hint("resume the cluster only after `tamadactl list` shows this member as the leader")
        }
        Reason::PausedPrimaryWithoutLock { ineligible: None } => {
            why("the cluster is paused; without the leader lock this primary is demoted when the cluster is resumed")
        }
        Reason::PausedWithoutUpstream { ineligible: Some(reason) }
        | Reason::PausedPrimaryWithoutLock { ineligible: Some(reason) }
        | Reason::NotHealthiest { reason, .. } => without_leader(reason, view),
        Reason::NotAllowedToPromote { .. } => without_leader(&Ineligible::NoFailover, view),
        Reason::FollowingAfterLostRace { leader, .. } => why(format!("{leader} took the leader lock first")),
        Reason::RaceBackoff { .. } => {
            why("primary_race_backoff gives the former leader time to retake the lock after a DCS outage")
        }
        Reason::LockNotObtained => why("the DCS refused this primary the leader lock; another member may have it"),
        Reason::LockIsFree => {
            why(format!("the leader lock could not be taken: {}", view.state.leaderless.acquire_failed.as_ref()?))
        }
        _ => return None,
    })
}

/// Patroni's status message speaks of "a different leader", so the cause first says that there is none.
fn without_leader(reason: &Ineligible, view: &View<'_>) -> Text {
    let hint = wait_for_lease(reason, view).or_else(|| hint(reason, view));
    Text { hint, ..why(format!("the cluster has no leader, and {}", cause(reason, view))) }
}

/// Replaces the hints that offer a manual failover. While the lease of a vanished lock may run, the eligible members wait
/// too. A failover to this member would come no sooner, and lose commits that they have.
fn wait_for_lease(reason: &Ineligible, view: &View<'_>) -> Option<String> {
    use Code as C;
    let offers_failover = matches!(
        code::ineligible(reason, view),
        C::Lag
            | C::LagAfterRestore
            | C::TimelineBehind
            | C::TimelineDiverged
            | C::OtherAhead
            | C::NotSynchronous
            | C::NoQuorum
            | C::NotInFailsafe
    );
    let lease = running_lease(view, view.cluster()?).filter(|_| offers_failover)?;
    let seconds = view.now.mono.until(lease.until).as_secs_f64().ceil();
    Some(format!(
        "wait: the leader lock has vanished, and no member takes over until its lease has ended, in up to {seconds} s. A \
         manual failover does not shorten that"
    ))
}

pub(super) fn cause(reason: &Ineligible, view: &View<'_>) -> String {
    use Ineligible as I;
    match reason {
        I::PrePromoteFailedRecently { seconds_left } => {
            format!("this member's pre_promote script failed; it rejoins the leader race in {seconds_left} s")
        }
        I::Stalled => "this member is stalled".into(),
        I::Starting => format!("PostgreSQL is still starting on this member{}", postgres::consistency_point(view)),
        I::ForeignSystemId => "this member's system ID is not the cluster's".into(),
        I::Paused => "only a requested candidate is promoted while the cluster is paused".into(),
        I::NoFailover => "this member is tagged nofailover (or failover_priority 0)".into(),
        I::CandidateIsAnother { candidate } => format!("{candidate} is the requested candidate"),
        I::FencingUnavailable { by, reason: None } => format!("the required {by} is still starting"),
        I::FencingUnavailable { by, reason: Some(reason) } => fencing_unavailable(*by, reason).cause,
        I::PeerAckedFailsafe { member } => format!("{member} reports a primary that is still running in failsafe mode"),
        I::NotInFailsafe { unreachable } => not_in_failsafe(unreachable, view),
        I::ListedMemberMayStart { member, seconds_left } => {
            format!("this member is not in /failsafe; waiting up to {seconds_left} s for PostgreSQL on {member}")
        }
        I::MayHaveAckedFailsafe { unreachable, seconds_left } => format!(
            "the agent has just started, and {unreachable} may be running as primary in failsafe mode; waiting up to \
             {seconds_left} s for it to respond"
        ),
        I::LagsBehindLeader { mine, leader, allowed } => lag(*mine, *leader, *allowed, view),
        I::PositionUnknown => "this member's WAL position is unknown".into(),
        I::SupersededBy { member } => {
            format!("{member} has been the leader since this member was, and may have commits that this member lacks")
        }
        I::TimelineBehindCluster { mine: Some(mine), cluster } => timeline_behind(*mine, *cluster, view),
        I::TimelineBehindCluster { mine: None, cluster } => {
            format!("this member's timeline is unknown, and may be behind the cluster's timeline {cluster}")
        }
        I::TimelineForkDiffers { mine, began, clusters } => format!(
            "this member's timeline {mine} forked at {began}, and the cluster's timeline {mine} at {clusters}; {DISCARDS}"
        ),
        I::TimelineFingerprintDiffers { mine } => {
            format!("this member's timeline {mine} and the cluster's come from different promotions; {DISCARDS}")
        }
        I::TimelineNotFromCluster { mine, cluster, left } => format!(
            "this member's timeline {mine} does not descend from the cluster's timeline {cluster}, which forked at {left}; \
             {DISCARDS}"
        ),
        I::ForkedBeforeLeadersPosition { mine, cluster, left, leader } => format!(
            "this member's timeline {mine} forked from the cluster's timeline {cluster} at a point {}, which exceeds \
             maximum_lag_on_failover",
            behind("the former leader", *left, *leader)
        ),
        I::FingerprintUnreadable => "this member cannot compare timelines: a read from pg_wal timed out".into(),
        I::TimelineUnknown => "this member's timeline is unknown, and check_timeline is on".into(),
        I::PrimaryAlive { member } => format!("{member} is still running as primary"),
        I::LeaseMayRun { holder, seconds_left } => lease_may_run(holder.as_ref(), *seconds_left),
        I::PeersMayReturn { seconds_left: left } => {
            format!("this member waits up to {left} s for members that are still starting and may have more WAL")
        }
        I::NeedsReinitialize => "this member has diverged from the former leader and cannot be rewound".into(),
        I::OutrankedByTimeline { member, theirs, mine } => {
            format!("{member} is on timeline {theirs}, and this member on the older timeline {mine}")
        }
        I::OutrankedByPosition { member, theirs, mine } => {
            format!("this member is {}", behind(member.as_str(), *mine, *theirs))
        }
        I::OutrankedByPriority { member, theirs, mine } => {
            format!("{member} has the same WAL position and a higher failover_priority ({theirs} > {mine})")
        }
        I::NotEquivalent { member } => not_equivalent(view, member),
        I::OtherPreferred { member, why } => format!("{member} goes first, because it {}", why.text()),
        I::NotSynchronous { standbys } => {
            format!("this member is not a synchronous standby (/sync lists [{}]) and may lack commits", list(standbys))
        }
        I::LacksFlushedWal { mine, published, absent } => lacks_flushed_wal(*mine, *published, absent),
        I::LacksArchivedCommits(commits) => format!("this member lacks {commits}"),
        I::RepositoryUnread { error } => format!("this member {AWAITS_REPOSITORY}: {error}"),
        I::SyncKeyOutdated { missing } => sync_key_outdated(missing),
        I::PredatesRecovery { timeline } => {
            format!("this member's data is from before the point-in-time recovery that began timeline {timeline}")
        }
        I::NotCaughtUpSinceClone => NOT_CAUGHT_UP.into(),
        I::QuorumNotReached { votes, needed } => format!(
            "this member has {votes} of the {needed} quorum votes that it needs; a synchronous standby that did not vote \
             may have commits that it lacks{}",
            peers(view)
        ),
        I::OldLeaderOfSwitchover { successors } => {
            format!("this member is the former leader of a switchover, and {successors} other member(s) can take over")
        }
        I::BehindPublishedPosition { mine, published } => format!(
            "the former leader stopped at {published} and this member is at {mine}; waiting for the remaining WAL, or for \
             a member that has it"
        ),
    }
}

fn is_sync_leader(view: &View<'_>) -> bool {
    view.cluster().is_some_and(|cluster| Election::of(view, cluster).was_leader(&view.me.name))
}

fn lease_may_run(holder: Option<&MemberName>, seconds_left: u64) -> String {
    let cause = match holder {
        Some(holder) => {
            format!("the lock of {holder} has vanished without a release; {holder} may still be the primary")
        }
        None => "the DCS has lost its record of the last leader, which may still be the primary".to_owned(),
    };
    format!("{cause}, so this member waits up to {seconds_left} s for its lease to end")
}

fn hint(reason: &Ineligible, view: &View<'_>) -> Option<String> {
    use Ineligible as I;
    let failover = failover_to(&view.me.name, view);
    let start = || without_loss(view);
    // The command asks the backup repository, and names the loss before it changes anything.
    let start_or_lose = |loss: String| {
        let (loss, failover) = match better_candidate(view) {
            Some(name) => (format!("the commits that {name} lacks"), failover_to(name, view)),
            None => (loss, failover.clone()),
        };
        let loss = if view.me.has_backups { "the commits that cannot be replayed from the archive" } else { &loss };
        format!("if no other member takes over, {}. If that fails, a manual failover loses {loss}: {failover}", start())
    };
    Some(match reason {
        I::LagsBehindLeader { .. } | I::ForkedBeforeLeadersPosition { .. } if was_restored(view) => {
            format!("{}: {failover}", after_restore(view))
        }
        I::LagsBehindLeader { mine, leader, .. } | I::ForkedBeforeLeadersPosition { left: mine, leader, .. } => {
            start_or_lose(format!("at least {} of WAL", (*leader - *mine).pretty()))
        }
        I::TimelineBehindCluster { mine: Some(_), .. }
        | I::TimelineForkDiffers { .. }
        | I::TimelineFingerprintDiffers { .. }
        | I::TimelineNotFromCluster { .. }
        | I::SupersededBy { .. } => start_or_lose("the commits on the former leader's timeline".into()),
        I::PredatesRecovery { .. } => {
            format!("start a member that has the restored data, or restore again: tamadactl pitr {}", view.me.scope)
        }
        I::NotSynchronous { .. } | I::NotCaughtUpSinceClone | I::QuorumNotReached { .. } => {
            start_or_lose(known_loss(view).unwrap_or_else(|| "any commits that this member lacks".into()))
        }
        // The better member may need votes that it never gets, because it lacks WAL that only this member has.
        I::OutrankedByTimeline { member, .. } | I::OutrankedByPosition { member, .. } => {
            format!(
                "if {member} does not take over, check why. A manual failover loses the WAL that only {member} has: {failover}"
            )
        }
        I::NotInFailsafe { unreachable } => {
            format!(
                "start {unreachable}, or repair the network to it. Only if it is down, accept the loss of any commits that \
                 this member lacks, and request a manual failover now (an earlier one does not count): {failover}"
            )
        }
        I::NeedsReinitialize => format!(
            "{}. Once there is a leader, {DISCARD}; or name it in a manual failover if no other \
             member has data: {failover}",
            start()
        ),
        I::Starting => format!("if this lasts, the WAL that this member needs is elsewhere: {}", start()),
        I::PrimaryAlive { member } => format!("to see why {member} does not take the lock: {}", ask(member, view)),
        I::LacksFlushedWal { absent, .. } => format!(
            "start {}, or give up the commits that no other member has with a manual failover{}: {failover}",
            list(absent),
            replay(view)
        ),
        I::LacksArchivedCommits(commits) => recover_archived(commits, view),
        I::RepositoryUnread { .. } => format!(
            "mount or repair the repository, and this member takes over. If it is lost for good, a manual failover gives \
             up the commits that only it has: {failover}"
        ),
        I::SyncKeyOutdated { missing } => format!(
            "start {}, or let replay finish there. A manual failover loses the commits that no other member has: {failover}",
            list(missing)
        ),
        I::Paused => resume(view),
        I::NoFailover if is_sync_leader(view) => {
            "this member was the last leader; if no other member takes over, remove the tag and reload this member, \
             which loses no commit"
                .into()
        }
        I::NoFailover => format!("{}, or remove the tag and reload this member", start()),
        I::PrePromoteFailedRecently { .. } => FIX_PRE_PROMOTE.into(),
        I::FencingUnavailable { by, reason } => return fencing_unavailable(*by, reason.as_ref()?).hint,
        I::TimelineBehindCluster { mine: None, .. } | I::TimelineUnknown => {
            "the agent reads the timeline over a local replication connection; check that pg_hba allows it".into()
        }
        I::FingerprintUnreadable => "check the kernel log, and the volume of pg_wal".into(),
        I::ForeignSystemId
        | I::Stalled
        | I::CandidateIsAnother { .. }
        | I::PeerAckedFailsafe { .. }
        | I::MayHaveAckedFailsafe { .. }
        | I::ListedMemberMayStart { .. }
        | I::PositionUnknown
        | I::LeaseMayRun { .. }
        | I::PeersMayReturn { .. }
        | I::OutrankedByPriority { .. }
        | I::OtherPreferred { .. }
        | I::NotEquivalent { .. }
        | I::OldLeaderOfSwitchover { .. }
        | I::BehindPublishedPosition { .. } => return None,
    })
}

fn not_equivalent(view: &View<'_>, other: &MemberName) -> String {
    let own = view.cluster().and_then(|cluster| cluster.differences(&view.me.name)).unwrap_or_default();
    format!("{other} goes first, because this member {}", own.join(", and "))
}

/// The way to a leader that loses no commits. The former leader may be running already, in recovery or without its data.
fn without_loss(view: &View<'_>) -> String {
    let check = |name: &MemberName| format!("check why {name} does not lead");
    let others = || {
        let members = view.cluster().into_iter().flat_map(|cluster| &cluster.members);
        members.filter(|(name, _)| **name != view.me.name)
    };
    if let Some((leader, _)) = others().find(|(name, _)| Some(*name) == former_leader(view)) {
        let absent = members_to_start(view).map(|absent| format!(", start {absent}")).unwrap_or_default();
        return check(leader) + &absent;
    }
    match (members_to_start(view), others().find(|(_, member)| member.role == Some(Role::Uninitialized))) {
        (Some(absent), _) => format!("start {absent}"),
        (None, Some((empty, _))) => check(empty),
        (None, None) => "start the former leader".into(),
    }
}

fn lacks_flushed_wal(mine: Lsn, published: Lsn, absent: &[MemberName]) -> String {
    format!(
        "this member's WAL ends at {mine}, although it had flushed up to {published} as the leader (put back to a \
         snapshot?); it waits for {}, which may have those commits",
        list(absent)
    )
}

fn recover_archived(commits: &ArchivedCommits, view: &View<'_>) -> String {
    format!(
        "recover them, in place of this member's data: {}. A manual failover tries the replay once more, and gives up \
         the rest",
        commits.recovery(view.me.ctl(), &view.me.name)
    )
}

/// The hint up to the command of the manual failover.
fn after_restore(view: &View<'_>) -> String {
    let start = members_to_start(view).unwrap_or_else(|| "a member that has the later WAL".into());
    let otherwise = match view.me.has_backups {
        true => {
            &format!("unless you mean to go back in time with `{}`, make a manual failover", view.me.ctl().bare("pitr"))
        }
        false => "if a restore was meant to go back in time, confirm it with a manual failover",
    };
    format!("start {start}; or, {otherwise}{}", replay(view))
}

fn replay(view: &View<'_>) -> &'static str {
    if view.me.has_backups { ", which first replays the archived commits that this member can follow" } else { "" }
}

/// The promotable replica on this timeline that has the most WAL according to its key, if that is more than this member's.
fn better_candidate<'a>(view: &View<'a>) -> Option<&'a MemberName> {
    let mine = view.wal_position()?;
    let is_fit = |response: &PeerResponse| matches!(response, PeerResponse::Answered(status) if status.promotion_obstacle(true).is_none());
    let ahead = view.cluster()?.members.iter().filter(|(name, member)| {
        let may_lead = **name != view.me.name && member.role == Some(Role::Replica) && !member.tags.nofailover();
        let may_lead =
            may_lead && view.observed.gathered.peers.as_ref().and_then(|peers| peers.get(*name)).is_none_or(is_fit);
        may_lead && member.timeline == view.timeline() && member.xlog_location > Some(mine)
    });
    ahead.max_by_key(|(_, member)| member.xlog_location).map(|(name, _)| name)
}

/// Whether a member that lags behind `/status` went back in time: this agent restored it from a backup, or it published
/// that position itself and has replayed all its WAL.
pub(super) fn was_restored(view: &View<'_>) -> bool {
    let has_replayed =
        view.live().and_then(Live::standby).is_some_and(|standby| standby.local_wal == LocalWal::Replayed);
    view.state.postgres.caught_up == CaughtUp::NotSinceRestored
        || has_replayed && former_leader(view) == Some(&view.me.name)
}

fn lag(mine: Lsn, leader: Lsn, allowed: WalBytes, view: &View<'_>) -> String {
    let whom = match former_leader(view) {
        Some(name) if *name == view.me.name => "the position that it published as the leader".into(),
        _ if was_restored(view) => "the position that /status has from before its restore".into(),
        Some(name) => format!("the former leader {name}"),
        None => "the former leader".to_owned(),
    };
    format!("this member is {}; maximum_lag_on_failover is {}", behind(&whom, mine, leader), allowed.pretty())
}

fn known_loss(view: &View<'_>) -> Option<String> {
    let cluster = view.cluster()?;
    let (mine, published) = (own_effective_position(view, cluster).or(view.wal_position())?, cluster.status.optime);
    (mine < published).then(|| format!("at least {} of WAL", (published - mine).pretty()))
}

fn timeline_behind(mine: Timeline, cluster: Timeline, view: &View<'_>) -> String {
    let last = view.cluster().and_then(|cluster| cluster.history.as_ref()?.value.last());
    let promotion = last.and_then(|last| last.new_leader.as_ref().zip(last.at.as_ref()));
    let promotion = promotion.map(|(leader, at)| format!(" (last promotion: {leader} at {at})")).unwrap_or_default();
    format!("this member is on timeline {mine} and the cluster on {cluster}{promotion}; {DISCARDS}")
}

fn sync_key_outdated(missing: &[MemberName]) -> String {
    format!(
        "the DCS has lost data, so /sync does not show which members have every commit; this member waits for the WAL \
         position of {}",
        list(missing)
    )
}

fn not_in_failsafe(unreachable: &MemberName, view: &View<'_>) -> String {
    let listed = view.cluster().and_then(|cluster| cluster.failsafe.as_ref());
    format!(
        "this member is not in /failsafe [{}], and {unreachable} may be running as primary in failsafe mode",
        list(listed.into_iter().flat_map(|members| members.keys()))
    )
}

pub(super) fn fencing_unavailable(by: FencingDevice, reason: &str) -> Text {
    why(format!("the {by} is required but unavailable: {reason}")).hint(match by {
        FencingDevice::Watchdog => {
            "make watchdog.device writable for the agent's user and reload, or change watchdog.mode"
        }
        FencingDevice::Guard => "remove what keeps the guard from starting; the agent retries by itself",
    })
}

/// What each queried member answered in this cycle, in parentheses; empty if none was queried.
pub(super) fn peers(view: &View<'_>) -> String {
    let describe = |(name, response): (&MemberName, &PeerResponse)| match response {
        PeerResponse::Unreachable { error } => format!("{name} is unreachable: {error}"),
        PeerResponse::Starting => format!("{name} is starting"),
        PeerResponse::WithoutWal { .. } => format!("{name} reports no WAL position"),
        PeerResponse::Answered(status) if !status.in_recovery => format!("{name} is running as primary"),
        PeerResponse::Answered(status) => match (status.promotion_obstacle(false), view.cluster()) {
            (Some(obstacle), _) => format!("{name} {}", obstacle.summary()),
            (None, Some(cluster)) if status.position < cluster.status.optime => {
                format!("{name} is {}", behind("/status", status.position, cluster.status.optime))
            }
            (None, _) => format!("{name} is at {}", status.position),
        },
    };
    let each: Vec<String> = view.observed.gathered.peers.iter().flatten().map(describe).collect();
    if each.is_empty() { String::new() } else { format!(" ({})", each.join("; ")) }
}
