//! The leader race: whether this member may take the free lock.
//!
//! Each member decides on its own, and several may find themselves eligible. That is safe, because only one can create
//! the lock. These rules only have to exclude every member whose promotion would lose commits.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    Cluster, LeaderTimeline, Live, Lsn, Member, MemberName, Members, PeerResponse, PeerStatus, Probe, Role,
    SynchronousMode, Timeline, WalBytes, peer_timeout,
};

use crate::agent_state::CaughtUp;
use crate::decision::{Fact, Ineligible, Note};
use crate::divergence::{shares_last_promotion, timelines_collide};
use crate::fencing::{Fencing, FencingDevice, fencing_status};
use crate::plant::{Plant, is_planted};
use crate::synchronous::election::sync_voters;
use crate::view::PeerQuery;
use crate::{View, failsafe, switchover, synchronous};

/// Whether this member may take the free lock.
#[derive(Clone, PartialEq, Debug)]
pub enum Candidacy {
    Ask(Fact),
    Eligible(Vec<Note>),
    Ineligible(Ineligible, Vec<Note>),
}

impl Candidacy {
    pub fn ineligible(reason: Ineligible) -> Self {
        Candidacy::Ineligible(reason, Vec::new())
    }
}

/// Applies the eligibility checks in order.
pub fn candidacy(view: &View<'_>, cluster: &Cluster) -> Candidacy {
    if let Some(seconds_left) = pre_promote_backoff(view) {
        return Candidacy::Ineligible(
            Ineligible::PrePromoteFailedRecently { seconds_left },
            vec![Note::info(
                "backoff: skip leader race after pre_promote script failure and releasing the lock voluntarily",
            )],
        );
    }
    if view.settings.pause
        && !view.me.tags.nofailover()
        && let Some(request) = cluster.failover.as_ref().filter(|request| request.value.scheduled_at.is_none())
    {
        if let Some(candidacy) = failsafe::check_failsafe_leader(view, cluster).filter(|_| !view.is_primary()) {
            return candidacy;
        }
        match switchover::without_leader(view, cluster, &request.value) {
            switchover::RequestEffect::Ignored => {}
            switchover::RequestEffect::Candidacy(candidacy) => return candidacy,
        }
    }
    match &view.postgres().probe {
        Probe::Rejecting => return Candidacy::ineligible(Ineligible::Starting),
        Probe::Skipped | Probe::Failed { .. } | Probe::Live(_) => {}
    }
    if let Some(ineligible) = check_fencing(view) {
        return ineligible;
    }
    if view.is_primary() {
        return running_primary(view, cluster);
    }
    standby(view, cluster)
}

/// A member without its required guard or watchdog is ineligible, even a primary that wants its lock back.
fn check_fencing(view: &View<'_>) -> Option<Candidacy> {
    let (by, reason) = match fencing_status(view) {
        _ if view.settings.pause => return None,
        Fencing::Sufficient => return None,
        Fencing::Pending if view.is_primary() => return None,
        Fencing::Pending => (FencingDevice::Guard, None),
        Fencing::Missing(by, reason) => (by, Some(reason.to_owned())),
    };
    let warning = match by {
        FencingDevice::Guard => "Guard is required and there is none",
        FencingDevice::Watchdog => "Watchdog device is not usable",
    };
    Some(Candidacy::Ineligible(Ineligible::FencingUnavailable { by, reason }, vec![Note::warning(warning)]))
}

/// Seconds until this member may race again after its pre_promote script failed.
pub fn pre_promote_backoff(view: &View<'_>) -> Option<u64> {
    let until = view.state.promotion_refused? + view.settings.ttl;
    let left = view.now.mono.until(until);
    (!left.is_zero()).then_some(left.as_secs())
}

/// A running primary retakes its free lock without querying the other members, if its timeline is still the cluster's.
/// `/history` keeps a primary that was suspended during a failover from discarding that promotion.
///
/// The same checks apply in pause, where Patroni checks only the system ID. An old primary that was left running could
/// otherwise take the lock in a later pause, and the members with newer commits would be rewound.
fn running_primary(view: &View<'_>, cluster: &Cluster) -> Candidacy {
    if view.settings.pause && !system_id_matches(view, cluster) {
        return Candidacy::ineligible(Ineligible::ForeignSystemId);
    }
    if let Some(who) = later_leader(view, cluster) {
        return Candidacy::ineligible(Ineligible::SupersededBy { member: who.clone() });
    }
    // Compare fingerprints too: while this host was suspended right after its promotion, another member may have been
    // promoted to the same timeline ID. Skip that while the lease is valid, since no other member can have been the
    // leader and the local fingerprint may not be published yet.
    let may_be_old = view.state.valid_lease(view.now.mono).is_none() && view.settings.standby_cluster.is_none();
    if let Some(candidacy) = check_fingerprint(view, cluster).filter(|_| may_be_old) {
        return candidacy;
    }
    // If the primary does not respond, the timeline of its last checkpoint is a lower bound.
    let checkpointed = view.present().and_then(|present| present.control.as_ref()?.checkpoint_timeline);
    match (view.timeline().or(checkpointed), cluster_timeline(cluster)) {
        (Some(mine), Some(last)) if mine < last && !is_planted(Plant::RaceIgnoresTimeline) => Candidacy::Ineligible(
            Ineligible::TimelineBehindCluster { mine: Some(mine), cluster: last },
            vec![Note::warning(format!("My timeline {mine} is behind last known cluster timeline {last}"))],
        ),
        (Some(_), _) | (None, None | Some(Timeline::FIRST)) => Candidacy::Eligible(Vec::new()),
        (None, Some(last)) => Candidacy::ineligible(Ineligible::TimelineBehindCluster { mine: None, cluster: last }),
    }
}

/// The cluster's latest known timeline. `/history` only names the parent timeline, and a promotion can skip an ID, so
/// the timeline in `/status` counts too.
pub fn cluster_timeline(cluster: &Cluster) -> Option<Timeline> {
    let published = cluster.status.timeline.or(cluster.status.fingerprint.map(|origin| origin.timeline));
    cluster.timeline().max(published)
}

/// In synchronous mode a primary retakes the lock only if `/sync` names it as the leader. Another member may have been
/// promoted, acknowledged commits and failed before it could update `/history`. The exception is a primary that was
/// manually promoted to a newer timeline, unless a quorum failsafe lease may exist.
fn later_leader<'c>(view: &View<'_>, cluster: &'c Cluster) -> Option<&'c MemberName> {
    sync_voters(view, cluster)?;
    let sync = &cluster.sync.as_ref()?.value;
    let is_new = view.timeline().is_some_and(|mine| mine > cluster_timeline(cluster).unwrap_or(Timeline::FIRST));
    let may_be = is_new && !failsafe::is_quorum_failsafe(cluster);
    sync.leader.as_ref().filter(|leader| **leader != view.me.name && !may_be)
}

fn system_id_matches(view: &View<'_>, cluster: &Cluster) -> bool {
    cluster.initialize.is_none() || cluster.system_id().is_some_and(|id| Some(id) == view.system_id())
}

fn is_named(view: &View<'_>, cluster: &Cluster) -> bool {
    cluster.failover.as_ref().and_then(|request| request.value.candidate.as_ref()) == Some(&view.me.name)
}

fn standby(view: &View<'_>, cluster: &Cluster) -> Candidacy {
    if view.settings.pause && !is_planted(Plant::PauseIgnoredByRace) {
        return Candidacy::ineligible(Ineligible::Paused);
    }
    if view.me.tags.nofailover() && !is_planted(Plant::NofailoverIgnored) {
        return Candidacy::ineligible(Ineligible::NoFailover);
    }
    if view.state.rewind.needs_reinitialize() && !is_named(view, cluster) {
        return Candidacy::ineligible(Ineligible::NeedsReinitialize);
    }
    if let Some(candidacy) = failsafe::check_failsafe_leader(view, cluster) {
        return candidacy;
    }
    let electorate = sync_voters(view, cluster);
    if let Some(request) = &cluster.failover {
        match switchover::without_leader(view, cluster, &request.value) {
            switchover::RequestEffect::Ignored => {}
            switchover::RequestEffect::Candidacy(candidacy) => return candidacy,
        }
    }
    if let Some(ineligible) = electorate.and_then(|voters| voters.excludes(&view.me.name, false)) {
        return Candidacy::ineligible(ineligible);
    }
    if let Some(ineligible) = check_lag(view, cluster) {
        return ineligible;
    }
    if let Some(seconds_left) = waits_for_others(view, cluster) {
        return Candidacy::ineligible(Ineligible::OthersMayBeBack { seconds_left });
    }
    health_check(view, cluster, None)
}

/// An agent that has never seen a leader waits briefly for members that it knows only from the slots in `/status`. All
/// member keys expire during a long DCS outage, and the first member to reconnect would otherwise find no peers and win
/// with less WAL than they have.
fn waits_for_others(view: &View<'_>, cluster: &Cluster) -> Option<u64> {
    let has_seen_leader = view.state.cluster_with_leader.as_ref().is_some_and(|before| before.leader_name().is_some());
    let is_there = |slot: &String| cluster.members.keys().any(|name| name.slot_name() == *slot);
    let is_members =
        |slot: &String| *slot != view.me.name.slot_name() && !view.settings.permanent_slots.contains_key(slot);
    let missing = cluster.status.slots.keys().any(|slot| is_members(slot) && !is_there(slot));
    grace_seconds_left(view).filter(|_| missing && !has_seen_leader)
}

/// Seconds left to wait for other members to return.
fn grace_seconds_left(view: &View<'_>) -> Option<u64> {
    let opened = view.state.race_opened.unwrap_or(view.now.mono);
    let left = view.now.mono.until(opened + view.settings.loop_wait.min(REJOIN_GRACE));
    (!left.is_zero()).then(|| left.as_secs_f64().ceil() as u64)
}

/// Members reconnect to the DCS within this time, or within `loop_wait` if that is shorter.
const REJOIN_GRACE: Duration = Duration::from_secs(5);

/// Caps a position at the point where the cluster left that timeline. WAL past that point has diverged: it makes the
/// LSN high without containing any of the later leader's commits. A standby cluster is exempt, because `/history` does
/// not describe its source.
pub fn effective_position(view: &View<'_>, cluster: &Cluster, timeline: Option<Timeline>, position: Lsn) -> Lsn {
    let left = timeline.and_then(|timeline| switch_point(cluster, timeline));
    left.filter(|_| view.settings.standby_cluster.is_none()).map_or(position, |left| position.min(left))
}

/// Where the cluster switched away from `timeline`, according to `/history`.
fn switch_point(cluster: &Cluster, timeline: Timeline) -> Option<Lsn> {
    let known = &cluster.history.as_ref()?.value;
    known.iter().find(|entry| entry.timeline == timeline.number()).map(|entry| entry.lsn)
}

/// This member's effective position; `None` if PostgreSQL cannot be queried.
pub fn own_effective_position(view: &View<'_>, cluster: &Cluster) -> Option<Lsn> {
    view.live().map(|live| effective_position(view, cluster, view.timeline(), live.wal_position()))
}

/// If the cluster never reached the local timeline, lag is measured from where that timeline forked. A member that was
/// promoted and crashed at once may have a high LSN and none of the commits that the leader made afterwards.
///
/// Patroni publishes positions without a timeline. A member that has reached such a position may have published it
/// itself, and passes.
fn check_forked_timeline(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    // `/history` is empty on the first timeline.
    let cluster_tl = cluster_timeline(cluster).unwrap_or(Timeline::FIRST);
    let mine = view.timeline().filter(|mine| *mine > cluster_tl)?;
    let leader = cluster.status.optime;
    if cluster.status.timeline.is_none() && view.live()?.wal_position() >= leader {
        return None;
    }
    let left = fork_point(view.history(), cluster_tl)?.position;
    let lacks_much = leader - left > view.settings.maximum_lag_on_failover && !is_planted(Plant::RaceIgnoresLag);
    let ineligible = Ineligible::ForkedBeforeLeadersPosition { mine, cluster: cluster_tl, left, leader };
    lacks_much.then(|| Candidacy::Ineligible(ineligible, vec![Note::info(LAG_EXCEEDED)]))
}

const LAG_EXCEEDED: &str = "My wal position exceeds maximum replication lag";

/// Checks the lag behind the leader's last published position against `maximum_lag_on_failover`.
///
/// The limit does not apply in a standby cluster, whose source has all WAL. Unlike in Patroni, it does not apply in
/// synchronous mode either: an electable member has every acknowledged commit, even if it lacks megabytes of an
/// uncommitted transaction.
///
/// That does not hold for a member that lost its disk and is still in `/sync`. So the limit does apply until the agent
/// has seen PostgreSQL stream. A fresh clone must have reached the published position, and data restored from a backup
/// is neither elected nor votes until it has caught up with a leader.
pub fn check_lag(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    if view.settings.standby_cluster.is_some() {
        return None;
    }
    if sync_voters(view, cluster).is_some() {
        let not_caught_up = Some(Candidacy::ineligible(Ineligible::NotCaughtUpSinceClone));
        match view.state.caught_up {
            CaughtUp::Unknown => {}
            CaughtUp::Yes => return None,
            CaughtUp::NotSinceRestored => return not_caught_up,
            CaughtUp::NotSinceCloned => {
                let lacks_some = own_effective_position(view, cluster) < Some(cluster.status.optime);
                return not_caught_up.filter(|_| lacks_some);
            }
        }
    }
    if let Some(candidacy) = check_forked_timeline(view, cluster) {
        return Some(candidacy);
    }
    let Some(mine) = own_effective_position(view, cluster) else {
        return Some(Candidacy::ineligible(Ineligible::PositionUnknown));
    };
    let allowed = view.settings.maximum_lag_on_failover;
    let leader = cluster.status.optime;
    if leader - mine > allowed && !is_planted(Plant::RaceIgnoresLag) {
        return Some(Candidacy::Ineligible(
            Ineligible::LagsBehindLeader { mine, leader, allowed },
            vec![Note::info(LAG_EXCEEDED)],
        ));
    }
    None
}

/// A standby cluster follows its source's timelines, which the DCS keys do not describe.
fn checks_timeline(view: &View<'_>) -> bool {
    let is_primary_cluster = view.settings.standby_cluster.is_none();
    view.settings.check_timeline && is_primary_cluster && !is_planted(Plant::RaceIgnoresTimeline)
}

/// With `check_timeline`, a member on an earlier timeline than the cluster is ineligible.
fn check_timeline_behind(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    if !checks_timeline(view) {
        return None;
    }
    match (view.timeline(), cluster.timeline()) {
        (_, None) => None,
        (None, Some(_)) => {
            Some(Candidacy::Ineligible(Ineligible::TimelineUnknown, vec![Note::info("Can not figure out my timeline")]))
        }
        (Some(mine), Some(last)) if mine < last => Some(Candidacy::Ineligible(
            Ineligible::TimelineBehindCluster { mine: Some(mine), cluster: last },
            vec![Note::info(format!("My timeline {mine} is behind last known cluster timeline {last}"))],
        )),
        (Some(_), Some(_)) => None,
    }
}

/// Excludes a member whose timeline only shares its ID with the cluster's. The local history file must have the switch
/// point in `/history`, and the timeline must have the published fingerprint. The check runs with `check_timeline`, and
/// always in synchronous mode and in a switchover, which must not lose commits.
///
/// It is skipped for the member that `/sync` names as leader: that member may have crashed before it updated
/// `/history`, and may be the only electable one.
pub fn check_timeline_collision(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    let electorate = sync_voters(view, cluster);
    let is_checked = checks_timeline(view) || electorate.is_some() || switchover::is_planned(view, cluster);
    if !is_checked || electorate.is_some_and(|voters| voters.was_leader(&view.me.name)) {
        return None;
    }
    check_switch_point(view, cluster).or_else(|| check_fingerprint(view, cluster))
}

/// The former leader is exempt, because it may have failed before it updated `/history`.
fn check_switch_point(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    let led = view.state.cluster_with_leader.as_ref().and_then(|before| before.leader_name()) == Some(&view.me.name);
    if led || shares_last_promotion(view, cluster)? {
        return None;
    }
    let last = cluster.history.as_ref()?.value.last()?;
    let cluster_tl = cluster.timeline()?;
    let mine = view.timeline().filter(|mine| *mine >= cluster_tl)?;
    if mine > cluster_tl {
        let note = Note::info(format!("My timeline {mine} does not come from the cluster's timeline {cluster_tl}"));
        let ineligible = Ineligible::TimelineNotFromCluster { mine, cluster: cluster_tl, left: last.lsn };
        return Some(Candidacy::Ineligible(ineligible, vec![note]));
    }
    let (_, began) = view.history().last()?;
    let note = Note::info(format!("My timeline {mine} began at {began}, the cluster's at {}", last.lsn));
    let ineligible = Ineligible::TimelineForkDiffers { mine, began: *began, clusters: last.lsn };
    Some(Candidacy::Ineligible(ineligible, vec![note]))
}

fn check_fingerprint(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    let published = cluster.status.fingerprint?;
    let mine = match (view.timeline(), view.observed.gathered.fingerprint) {
        (Some(mine), _) if mine < published.timeline => return None,
        (Some(mine), _) if mine == published.timeline => view.present()?.fingerprint,
        (Some(_) | None, Some(found)) => found,
        (Some(_) | None, None) => return Some(Candidacy::Ask(Fact::TimelineFingerprint(published.timeline))),
    };
    if mine? == published {
        return None;
    }
    let mine = published.timeline;
    let note = Note::info(format!("My timeline {mine} began at the same place as the cluster's, with another record"));
    Some(Candidacy::Ineligible(Ineligible::TimelineFingerprintDiffers { mine }, vec![note]))
}

/// Queries the other members and compares this member with them. `excluded` is not queried: the former leader in a
/// switchover.
pub fn health_check(view: &View<'_>, cluster: &Cluster, excluded: Option<&MemberName>) -> Candidacy {
    let Some(position) = view.live().map(Live::wal_position) else {
        return Candidacy::ineligible(Ineligible::PositionUnknown);
    };
    let point = WalPoint { timeline: view.timeline(), position };
    let Some(mine) = acknowledged_point(view, cluster, point, view.history()) else {
        return Candidacy::ineligible(Ineligible::PositionUnknown);
    };
    if let Some(candidacy) = check_timeline_behind(view, cluster).or_else(|| check_timeline_collision(view, cluster)) {
        return candidacy;
    }
    if is_planted(Plant::RaceAsksNobody) {
        return Candidacy::Eligible(Vec::new());
    }
    let members = members_to_ask(view, cluster, excluded);
    let no_answers = BTreeMap::new();
    let answers = match (&view.observed.gathered.peers, peer_queries(view, cluster, &members)) {
        (Some(answers), _) => answers,
        (None, peer_queries) if peer_queries.is_empty() => &no_answers,
        (None, peer_queries) => return Candidacy::Ask(Fact::Peers(peer_queries)),
    };
    let electorate = sync_voters(view, cluster);
    let bound = electorate.filter(|voters| {
        voters.is_quorum_failsafe()
            && !failsafe::former_leader_is_inactive(answers, cluster)
            && !is_planted(Plant::BoundVotesCount)
    });
    let mut notes = Vec::new();
    let (mut votes, mut peer_is_ahead, mut peer_is_starting) = (0, false, false);
    for name in members.keys() {
        match answers.get(name) {
            Some(PeerResponse::Answered(status)) => match vote(view, cluster, name, status, mine, &mut notes) {
                Vote::Veto(ineligible) => return Candidacy::Ineligible(ineligible, notes),
                Vote::Ahead => peer_is_ahead = true,
                // A standby that is still replaying local WAL after a restart under-reports its position, so it does
                // not vote and is treated as starting. Patroni takes the report at face value, and after a power loss
                // on all hosts can elect a member that lacks confirmed commits.
                Vote::NotAhead if status.replays_local_wal && !is_planted(Plant::ReplayTakenForEnd) => {
                    notes.push(Note::info(format!("{name} still replays what it had, and has more than it says")));
                    peer_is_starting |= former_leader(view, cluster) != Some(name);
                }
                Vote::NotAhead if bound.is_some() && status.may_have_acked_failsafe() => {
                    notes.push(Note::info(format!("No vote from {name}: it may let another lead without the store")));
                }
                Vote::NotAhead if electorate.is_some_and(|voters| voters.is_quorum() && voters.includes(name)) => {
                    notes.push(Note::info(format!("Got quorum vote from {name}")));
                    votes += 1;
                }
                Vote::NotAhead | Vote::None => {}
            },
            Some(PeerResponse::Starting) => peer_is_starting |= former_leader(view, cluster) != Some(name),
            // An unreachable member neither blocks the race nor votes.
            Some(PeerResponse::Unreachable { .. } | PeerResponse::WithoutWal { .. }) | None => {}
        }
    }
    // Wait briefly for members that are starting: after a power loss on all hosts they may have more WAL than the first
    // one up. Do not wait for the former leader, whose slow start is a reason to fail over. There is no need to wait in
    // synchronous mode or in a switchover, where an eligible member has all commits.
    let may_lack = electorate.is_none() && excluded.is_none();
    if let Some(seconds_left) = grace_seconds_left(view).filter(|_| peer_is_starting && may_lack) {
        return Candidacy::Ineligible(Ineligible::OthersMayBeBack { seconds_left }, notes);
    }
    match electorate.and_then(|voters| voters.check_votes(&view.me.name, votes, peer_is_ahead)) {
        Some(ineligible) => Candidacy::Ineligible(ineligible, notes),
        None => Candidacy::Eligible(notes),
    }
}

/// The members to query: those of the last cluster that had a leader, those seen since, and the current ones, except
/// this member and those tagged `nofailover`.
///
/// A member seen during the race is queried until there is a leader, even if its key expires. Patroni forgets it, and
/// may then promote a member that had just deferred to it for having more WAL.
pub fn members_to_ask(view: &View<'_>, cluster: &Cluster, excluded: Option<&MemberName>) -> Members {
    let mut members = view.state.cluster_with_leader.as_ref().map(|old| old.members.clone()).unwrap_or_default();
    members.extend(view.state.seen_leaderless.clone());
    // `/failsafe` may list a primary on a failsafe lease whose member key has expired.
    let electors = cluster.failsafe.as_ref().filter(|_| failsafe::failsafe_may_be_active(view, cluster));
    for (name, api_url) in electors.into_iter().flatten() {
        let known_by_name = || Arc::new(Member { api_url: Some(api_url.clone()), ..Member::default() });
        members.entry(name.clone()).or_insert_with(known_by_name);
    }
    members.extend(cluster.members.clone());
    // In synchronous mode only the members in `/sync` can have acknowledged commits that others lack.
    let electorate = sync_voters(view, cluster);
    let votes = electorate.is_some_and(|voters| voters.is_quorum());
    // A member in `/failsafe` may be a failsafe leader, whatever its tags are now.
    let may_be_failsafe_leader = |name: &MemberName| electors.is_some_and(|known| known.contains_key(name));
    // A failsafe leader has not asked an unlisted member, so that member queries all listed ones. `/sync` is no guide
    // here, since it may be from an earlier leader.
    let is_unlisted = failsafe::is_unlisted(view, cluster, &view.me.name);
    // A requested candidate may ignore an unreachable leader, so it asks every member whether that leader is still
    // active.
    let asks_all = is_unlisted && is_named(view, cluster);
    members.retain(|name, member| {
        let is_relevant =
            electorate.is_none_or(|voters| voters.includes(name)) || is_unlisted && may_be_failsafe_leader(name);
        let may_lead = !member.tags.nofailover() || votes || may_be_failsafe_leader(name);
        // Under quorum commit the former leader of a switchover votes like any other member.
        let is_excluded = Some(name) == excluded && !votes;
        *name != view.me.name && !is_excluded && member.api_url.is_some() && (is_relevant && may_lead || asks_all)
    });
    members
}

/// The queries, each with its timeout. A member in the DCS gets the full timeout, because its veto may save commits. A
/// member whose key has expired is probably down, and is queried briefly in case it still runs as a primary.
pub fn peer_queries(view: &View<'_>, cluster: &Cluster, members: &Members) -> BTreeSet<PeerQuery> {
    let full = peer_timeout(view.settings.ttl);
    let brief = Duration::from_millis(100);
    members
        .iter()
        .filter_map(|(name, member)| {
            let timeout = if cluster.members.contains_key(name) || failsafe::must_respond(view, cluster, name) {
                full
            } else {
                brief
            };
            Some(PeerQuery { name: name.clone(), api_url: member.api_url.clone()?, timeout })
        })
        .collect()
}

/// The peer reports `nofailover` or an unusable watchdog, so it cannot veto.
pub fn cannot_be_promoted(status: &PeerStatus) -> bool {
    status.tags.nofailover() || status.watchdog_failed
}

/// A WAL position with its timeline.
#[derive(Clone, Copy, Debug)]
struct WalPoint {
    timeline: Option<Timeline>,
    position: Lsn,
}

/// Under quorum commit, caps a position at the point where its history left the timeline on which commits were
/// acknowledged, unless it may have followed a leader elected since. Returns `None` if that point is unknown.
///
/// Otherwise a standby that followed a manually promoted member could look ahead of the voter that has the last
/// commits, count its vote, and be elected without them.
fn acknowledged_point(
    view: &View<'_>,
    cluster: &Cluster,
    point: WalPoint,
    history: &[(Timeline, Lsn)],
) -> Option<WalPoint> {
    let by_votes = sync_voters(view, cluster).is_some_and(|voters| voters.is_quorum());
    let course = cluster.sync.as_ref().and_then(|sync| sync.value.leader_timeline).filter(|_| by_votes);
    // A Patroni leader leaves the timeline in `/sync` unchanged, so it may be outdated.
    let is_past = |course: &LeaderTimeline| {
        point.timeline > Some(course.timeline) && cluster_timeline(cluster) <= Some(course.timeline)
    };
    let Some(course) = course.filter(is_past) else { return Some(point) };
    let left = fork_point(history, course.timeline);
    let may_follow = |from| left.is_none_or(|left| left.timeline == Some(course.timeline) && left.position >= from);
    if course.promoted_from.is_some_and(may_follow) { Some(point) } else { left }
}

fn peer_point(view: &View<'_>, cluster: &Cluster, status: &PeerStatus) -> Option<WalPoint> {
    let point = WalPoint { timeline: status.timeline, position: status.position };
    acknowledged_point(view, cluster, point, &status.history)
}

/// Where this history left `timeline`, or its last timeline before that one.
fn fork_point(history: &[(Timeline, Lsn)], timeline: Timeline) -> Option<WalPoint> {
    let (parent, left) = history.iter().rfind(|(parent, _)| *parent <= timeline)?;
    Some(WalPoint { timeline: Some(*parent), position: *left })
}

/// Which of two members is on the more current timeline.
enum ByTimeline {
    Theirs {
        theirs: Timeline,
        mine: Timeline,
    },
    /// Any extra WAL that the peer has is on an abandoned timeline.
    Mine,
    Neither,
}

/// Compares timelines before positions; Patroni compares only LSNs. A former leader with more WAL on an abandoned
/// timeline would otherwise block the race, or win it without its successor's commits.
///
/// A timeline that is in neither `/history` nor `/status` gives no advantage: it comes from a manual promotion, or from
/// a leader that failed before publishing it. WAL past a switch point in `/history` is abandoned in any case.
fn compare_timelines(cluster: &Cluster, their: WalPoint, own: WalPoint) -> ByTimeline {
    if is_planted(Plant::RaceIgnoresTimeline) {
        return ByTimeline::Neither;
    }
    let (Some(theirs), Some(mine)) = (their.timeline, own.timeline) else {
        return ByTimeline::Neither;
    };
    let cluster_tl = cluster_timeline(cluster);
    // A position counts only up to its timeline's switch point, and not at all if that point is unknown.
    let is_abandoned = |timeline, position, others| {
        let is_superseded = |left| position > left && others >= left;
        cluster_tl > Some(timeline) && switch_point(cluster, timeline).is_none_or(is_superseded)
    };
    // The comparison must be symmetric, or two members defer to each other forever.
    match theirs.cmp(&mine) {
        Ordering::Greater if cluster_tl >= Some(theirs) => ByTimeline::Theirs { theirs, mine },
        Ordering::Greater if is_abandoned(mine, own.position, their.position) => ByTimeline::Theirs { theirs, mine },
        Ordering::Less if cluster_tl >= Some(mine) => ByTimeline::Mine,
        Ordering::Less if is_abandoned(theirs, their.position, own.position) => ByTimeline::Mine,
        Ordering::Greater | Ordering::Less | Ordering::Equal => ByTimeline::Neither,
    }
}

/// A peer that is ineligible because of its timeline, or a timeline ID collision, cannot veto. In Patroni it can: with
/// `check_timeline`, a member with more WAL on an old timeline blocks the race forever.
fn peer_timeline_objection(view: &View<'_>, cluster: &Cluster, who: &MemberName, status: &PeerStatus) -> Option<Note> {
    let is_primary_cluster = view.settings.standby_cluster.is_none();
    let is_checked = checks_timeline(view) || is_primary_cluster && switchover::is_planned(view, cluster);
    if is_checked && collides_with_cluster(cluster, status) {
        return Some(Note::info(format!("{who} is on another timeline of the number of the cluster's")));
    }
    let theirs = status.timeline.filter(|theirs| !passes_check_timeline(view, cluster, Some(*theirs)))?;
    let last = cluster.timeline()?;
    Some(Note::info(format!("Timeline {theirs} of {who} is behind last known cluster timeline {last}")))
}

/// What a peer's response means for this member's candidacy.
enum Vote {
    Veto(Ineligible),
    /// The peer may have more WAL, so it does not vote for this member, but it cannot veto either.
    Ahead,
    NotAhead,
    None,
}

fn vote(
    view: &View<'_>,
    cluster: &Cluster,
    who: &MemberName,
    status: &PeerStatus,
    mine: WalPoint,
    notes: &mut Vec<Note>,
) -> Vote {
    if is_planted(Plant::RaceIgnoresAnswers) {
        return Vote::None;
    }
    let electorate = sync_voters(view, cluster);
    // A member outside `/sync` is queried only in case it is a primary.
    if status.in_recovery && electorate.is_some_and(|voters| !voters.includes(who)) {
        return Vote::None;
    }
    // Data restored from a backup may lack what the member had confirmed, so its position proves nothing.
    if status.in_recovery && electorate.is_some() && status.restored {
        notes.push(Note::info(format!("No vote from {who}: it was restored from a backup")));
        return Vote::None;
    }
    if cannot_be_promoted(status) {
        return vote_of_ineligible(view, cluster, who, status, mine);
    }
    if !status.in_recovery {
        notes.push(Note::warning(format!("Primary ({who}) is still alive")));
        return Vote::Veto(Ineligible::PrimaryAlive { member: who.clone() });
    }
    if let Some(note) = peer_timeline_objection(view, cluster, who, status) {
        notes.push(note);
        return vote_of_ineligible(view, cluster, who, status, mine);
    }
    let by_votes = electorate.is_some_and(|voters| voters.is_quorum());
    let Some(theirs) = peer_point(view, cluster, status) else {
        notes
            .push(Note::info(format!("No vote from {who}: it does not tell where it left the last leader's timeline")));
        return Vote::None;
    };
    // Positions on colliding timelines are not comparable: no vote and no veto.
    if by_votes && collides_with_local(view, status) {
        return Vote::None;
    }
    match compare_timelines(cluster, theirs, mine) {
        ByTimeline::Theirs { theirs, mine } => {
            notes.push(Note::info(format!("Timeline {theirs} of {who} is newer than my timeline {mine}")));
            return Vote::Veto(Ineligible::OutrankedByTimeline { member: who.clone(), theirs, mine });
        }
        ByTimeline::Mine => return vote_from_older_timeline(view, cluster, status, theirs, mine),
        ByTimeline::Neither => {}
    }
    let has_more = theirs.position > mine.position;
    if has_more && electorate.is_some_and(|voters| voters.was_leader(who)) {
        notes.push(Note::info("Ignoring the former leader being ahead of us"));
        return Vote::Ahead;
    }
    // A candidate with enough votes has all commits, so extra WAL on an abandoned timeline must not block it.
    if has_more && theirs.timeline < mine.timeline && by_votes {
        return Vote::Ahead;
    }
    if theirs.position > mine.position + lag_tolerance(view) {
        notes.push(Note::info(format!("Wal position of {who} is ahead of my wal position")));
        let (theirs, mine) = (theirs.position, mine.position);
        return Vote::Veto(Ineligible::OutrankedByPosition { member: who.clone(), theirs, mine });
    }
    if status.position.is_zero() {
        return Vote::None;
    }
    let may_outrank = electorate.is_none_or(|voters| !voters.is_quorum() || voters.includes(who));
    let may_outrank = may_outrank && theirs.position == mine.position;
    let outranked = || outranked_by_priority(view, cluster, who, status, notes);
    match may_outrank.then(outranked).flatten() {
        Some(ineligible) => Vote::Veto(ineligible),
        // A peer on a later timeline may have commits that this member lacks, even at a lower LSN.
        None if theirs.timeline > mine.timeline => Vote::Ahead,
        None => Vote::NotAhead,
    }
}

/// How far a peer may be ahead without vetoing. Members that stream from a busy source each see the others ahead,
/// because they read their own position first, and none would take the lock. They therefore tolerate
/// `maximum_lag_on_failover`, as does a standby leader that is briefly not streaming.
fn lag_tolerance(view: &View<'_>) -> WalBytes {
    let follows = view.settings.standby_cluster.is_some();
    let streams = view.live().is_some_and(Live::is_streaming) && (follows || view.role() == Role::StandbyLeader);
    let leads = follows && view.has_lock();
    if streams || leads { view.settings.maximum_lag_on_failover } else { WalBytes::new(0) }
}

/// Under quorum commit a peer that cannot be promoted still votes, but cannot veto. Patroni ignores its response, and
/// elects no leader if a `nofailover` member's vote is needed.
fn vote_of_ineligible(
    view: &View<'_>,
    cluster: &Cluster,
    who: &MemberName,
    status: &PeerStatus,
    mine: WalPoint,
) -> Vote {
    let votes = sync_voters(view, cluster).is_some_and(|voters| voters.is_quorum() && voters.includes(who));
    let collides = collides_with_cluster(cluster, status) || collides_with_local(view, status);
    if !votes || !status.in_recovery || status.position.is_zero() || collides {
        return Vote::None;
    }
    let Some(theirs) = peer_point(view, cluster, status) else { return Vote::None };
    match compare_timelines(cluster, theirs, mine) {
        ByTimeline::Mine => vote_from_older_timeline(view, cluster, status, theirs, mine),
        ByTimeline::Neither if theirs.position <= mine.position && theirs.timeline <= mine.timeline => Vote::NotAhead,
        ByTimeline::Neither | ByTimeline::Theirs { .. } => Vote::Ahead,
    }
}

/// The vote of a peer that reports an abandoned timeline.
///
/// The peer votes only if its LSN is not ahead, or if it has replayed past the switch point. A slow standby reports the
/// old timeline although it has received and confirmed commits on the new one.
///
/// It does not vote for a candidate that is neither in `/sync` nor on the cluster's timeline. A timeline ID between the
/// peer's and the cluster's does not prove that the candidate shares the cluster's history.
fn vote_from_older_timeline(
    view: &View<'_>,
    cluster: &Cluster,
    status: &PeerStatus,
    theirs: WalPoint,
    mine: WalPoint,
) -> Vote {
    let Some(voters) = sync_voters(view, cluster).filter(|voters| voters.is_quorum()) else { return Vote::NotAhead };
    if !voters.includes(&view.me.name) && mine.timeline < cluster_timeline(cluster) {
        return Vote::Ahead;
    }
    let left = theirs.timeline.and_then(|theirs| switch_point(cluster, theirs));
    let is_abandoned = left.is_some_and(|left| status.replayed > left);
    if theirs.position > mine.position && !is_abandoned { Vote::Ahead } else { Vote::NotAhead }
}

fn outranked_by_priority(
    view: &View<'_>,
    cluster: &Cluster,
    who: &MemberName,
    status: &PeerStatus,
    notes: &mut Vec<Note>,
) -> Option<Ineligible> {
    let theirs = status.tags.failover_priority();
    let own = view.me.tags.failover_priority();
    if own >= theirs {
        return None;
    }
    if former_leader(view, cluster) == Some(who) {
        notes.push(Note::info(format!(
            "Ignoring former leader {who} having priority {theirs} higher than this nodes {own} priority"
        )));
        return None;
    }
    notes.push(Note::info(format!(
        "{who} has equally tolerable WAL position and priority {theirs}, while this node has priority {own}"
    )));
    Some(Ineligible::OutrankedByPriority { member: who.clone(), theirs, mine: own })
}

fn former_leader<'a>(view: &'a View<'_>, cluster: &'a Cluster) -> Option<&'a MemberName> {
    if synchronous::mode(view.settings) != SynchronousMode::Off
        && let Some(leader) = cluster.sync.as_ref().and_then(|sync| sync.value.leader.as_ref())
    {
        return Some(leader);
    }
    view.state.cluster_with_leader.as_ref().and_then(|old| old.leader_name())
}

/// Seconds until this standby may race, under `primary_race_backoff`. Standbys wait for one loop after the lock is
/// lost, and for the whole backoff while WAL still arrives.
///
/// The primary itself does not wait, because it must not be writable without the lock.
pub fn backoff(view: &View<'_>, cluster: &Cluster) -> Option<u64> {
    let backoff = view.settings.primary_race_backoff;
    let named = cluster.failover.as_ref().is_some_and(|request| request.value.candidate.is_some());
    let previous = view.state.previous_wal?;
    let writes = view.settings.standby_cluster.is_none();
    if view.settings.pause || named || backoff.is_zero() || view.is_primary() || !writes {
        return None;
    }
    let opened = view.state.race_opened.unwrap_or(view.now.mono);
    let left = view.now.mono.until(opened + backoff);
    // One `loop_wait` always passes, even if it is longer than the backoff.
    let settling = view.now.mono.until(opened + view.settings.loop_wait);
    let moved = view.live().is_some_and(|live| live.is_streaming() && live.wal_position() > previous);
    let wait = if moved { left.max(settling) } else { settling };
    (!wait.is_zero()).then(|| left.max(wait).as_secs_f64().ceil() as u64)
}

/// The peer's timeline has the cluster's ID but another fingerprint.
pub fn collides_with_cluster(cluster: &Cluster, status: &PeerStatus) -> bool {
    timelines_collide(cluster.status.fingerprint, status.fingerprint)
}

/// The peer's timeline has the local ID but another fingerprint.
fn collides_with_local(view: &View<'_>, status: &PeerStatus) -> bool {
    timelines_collide(view.fingerprint(), status.fingerprint)
}

/// Whether a peer on this timeline passes `check_timeline`.
pub fn passes_check_timeline(view: &View<'_>, cluster: &Cluster, theirs: Option<Timeline>) -> bool {
    let checks = view.settings.check_timeline && view.settings.standby_cluster.is_none();
    !checks || cluster.timeline().is_none_or(|last| theirs.is_some_and(|theirs| theirs >= last))
}
