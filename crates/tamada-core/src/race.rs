//! Who may run for leader (ha-loop.md 12.5–12.13).
//!
//! Think of runners who can see each other's bibs but not the clock: each decides alone whether to start, and two may
//! start at once. That is fine, because the key can be taken only once. We only have to make sure that nobody starts who
//! would lose commits.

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

/// May this member take the free lock?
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

/// The rows of 12.5, in order.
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

/// The row of the watchdog, which is required or not; a primary does not take its lock again without it either.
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

/// Seconds until we may lead again after pre_promote refused (13.2).
pub fn pre_promote_backoff(view: &View<'_>) -> Option<u64> {
    let until = view.state.promotion_refused? + view.settings.ttl;
    let left = view.now.mono.until(until);
    (!left.is_zero()).then_some(left.as_secs())
}

/// A running primary whose lock is free takes it back on the evidence of its timeline alone, without asking anybody
/// (12.6): the history key keeps an old primary, frozen while another was promoted, from discarding that promotion.
///
/// 1. c leads; its agent is stopped in pause, and leaves PostgreSQL running. The pause ends, and a is promoted.
/// 2. There is another pause. c's agent is back, and lets its primary run. Somebody stops a's PostgreSQL.
/// 3. c takes the lock, and a and b are rewound to c: what a acknowledged is gone.
///
/// Therefore a pause changes nothing in this. (In the original a paused primary needs the cluster's identity only.)
fn running_primary(view: &View<'_>, cluster: &Cluster) -> Candidacy {
    if view.settings.pause && !system_id_matches(view, cluster) {
        return Candidacy::ineligible(Ineligible::ForeignSystemId);
    }
    if let Some(who) = later_leader(view, cluster) {
        return Candidacy::ineligible(Ineligible::SupersededBy { member: who.clone() });
    }
    // 1. b is promoted to timeline 2, and its host sleeps at once. c is promoted to a timeline 2 as well, leads for long, and
    //    is lost.
    // 2. b wakes, and finds the lock free, and its timeline to be the cluster's.
    // Therefore the timeline's first record counts as well. (Found by the simulator, seed 8796093082629.) Not as long as our
    // lease runs: nobody can have led since, and we may not have come to publish ours.
    let may_be_old = view.state.valid_lease(view.now.mono).is_none() && view.settings.standby_cluster.is_none();
    if let Some(candidacy) = check_fingerprint(view, cluster).filter(|_| may_be_old) {
        return candidacy;
    }
    // A primary that does not answer now was on this timeline at least; timelines only grow.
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

/// The last timeline that is known to have been the cluster's. The `history` key tells of the one before, and a promotion may
/// leave a number out: then the leader's position, published with its timeline, tells of more.
pub fn cluster_timeline(cluster: &Cluster) -> Option<Timeline> {
    let published = cluster.status.timeline.or(cluster.status.fingerprint.map(|origin| origin.timeline));
    cluster.timeline().max(published)
}

/// 1. c leads; its agent is killed in pause, and leaves PostgreSQL running. a is elected, and promoted to timeline 3.
/// 2. The store is lost before a has written that into the key `history`; and then a is lost, with commits that waited.
/// 3. The store is back, and c's agent. c is on the cluster's timeline, and takes the lock.
///
/// Therefore, where commits wait for standbys, the key `sync` has to name a primary that takes its lock again; unless it
/// was promoted since, by hand, and nobody can lead on without the store by consent of a quorum.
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

/// 1. The store is away, longer than a lease; all member keys run out. b's host is lost, and is back before the store.
/// 2. The store is back. a and c, who have everything, have not noticed yet; b reads first. It has never seen a leader,
///    finds nobody to ask, and takes the lock.
/// 3. What b lacks is gone, although two living members had it.
///
/// Therefore a new agent that knows of others only by their slots gives them a moment to show themselves. One that has
/// seen a leader knows whom to ask.
fn waits_for_others(view: &View<'_>, cluster: &Cluster) -> Option<u64> {
    let has_seen_leader = view.state.cluster_with_leader.as_ref().is_some_and(|before| before.leader_name().is_some());
    let is_there = |slot: &String| cluster.members.keys().any(|name| name.slot_name() == *slot);
    let is_members =
        |slot: &String| *slot != view.me.name.slot_name() && !view.settings.permanent_slots.contains_key(slot);
    let missing = cluster.status.slots.keys().any(|slot| is_members(slot) && !is_there(slot));
    grace_seconds_left(view).filter(|_| missing && !has_seen_leader)
}

/// Seconds until nobody is waited for any more.
fn grace_seconds_left(view: &View<'_>) -> Option<u64> {
    let opened = view.state.race_opened.unwrap_or(view.now.mono);
    let left = view.now.mono.until(opened + view.settings.loop_wait.min(REJOIN_GRACE));
    (!left.is_zero()).then(|| left.as_secs_f64().ceil() as u64)
}

/// Connections to a store that was away are tried again within that time, or within a loop if that is less.
const REJOIN_GRACE: Duration = Duration::from_secs(5);

/// 1. a wrote on timeline 1 beyond where b was promoted from it. b leads on timeline 2, publishes, and is lost.
/// 2. a, which nobody has rewound yet, has more than was published, by number, and nothing of what b wrote.
///
/// Therefore a position counts up to where the cluster left its timeline. That of a standby cluster is its source's, of
/// which the key `history` does not tell.
pub fn effective_position(view: &View<'_>, cluster: &Cluster, timeline: Option<Timeline>, position: Lsn) -> Lsn {
    let left = timeline.and_then(|timeline| switch_point(cluster, timeline));
    left.filter(|_| view.settings.standby_cluster.is_none()).map_or(position, |left| position.min(left))
}

/// Where the cluster went on to another timeline, as the key `history` tells it.
fn switch_point(cluster: &Cluster, timeline: Timeline) -> Option<Lsn> {
    let known = &cluster.history.as_ref()?.value;
    known.iter().find(|entry| entry.timeline == timeline.number()).map(|entry| entry.lsn)
}

/// Our own; `None`: PostgreSQL does not tell.
pub fn own_effective_position(view: &View<'_>, cluster: &Cluster) -> Option<Lsn> {
    view.live().map(|live| effective_position(view, cluster, view.timeline(), live.wal_position()))
}

/// 1. b is promoted to timeline 2, and dies at once. a leads on, on timeline 1, writes, publishes, and is lost.
/// 2. b is back. By number it has nearly all that was published, and nothing of what a wrote.
///
/// Therefore, if the cluster never came to our timeline, we have of it what was there when ours began. (Found by the simulator,
/// seed 8000304785.) The original publishes positions without their timeline: there, whoever has all that by number may be
/// who told it.
fn check_forked_timeline(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    // Of the first timeline nothing is written down.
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

/// 12.8: not too far behind what the leader last told.
///
/// 1. Commits wait for b. A client loads a table on a, in one transaction; a publishes where its WAL ends.
/// 2. a is lost. b lacks megabytes of a transaction that never was committed, and may not lead. (So in the original.)
///
/// Therefore the limit counts where commits waited for nobody: else whoever may be elected has all that was acknowledged.
/// Nor does it in a standby cluster: whatever its leader lacks, the source has.
///
/// 1. Commits wait for b. The hosts of a and b are lost; b is back with an empty disk, and restores a backup.
/// 2. By the key `sync` it has everything, and leads.
///
/// Therefore it counts for whom its agent has not seen stream; a copy of a member leads only if it lacks nothing that was
/// published, and what was restored from a backup neither leads nor votes, before it has caught up with a leader.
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

/// In a standby cluster the keys tell of the time when it led itself, if of anything; its timelines are its source's.
fn checks_timeline(view: &View<'_>) -> bool {
    let is_primary_cluster = view.settings.standby_cluster.is_none();
    view.settings.check_timeline && is_primary_cluster && !is_planted(Plant::RaceIgnoresTimeline)
}

/// 12.8: on the cluster's timeline, if that is to be checked.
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

/// 1. b is promoted to timeline 3 and dies; a has followed it. c has not heard of that, is promoted, and takes the same
///    number; `history` tells of c's.
/// 2. c is lost before a was compared with it. a is on timeline 3, and its number says that it has everything.
///
/// Therefore the number alone does not do: our own history file must tell the same beginning as the `history` key, and
/// the timeline's first record be the one that was published. Where commits wait for standbys, and in a switchover, that is
/// looked at in any case: whoever came another way lacks some.
///
/// 1. c is promoted to timeline 3, and lost. b leads, from timeline 2 to a 4, and commits wait for c, which is copied anew.
/// 2. b's agent has come to name it in the key `sync`, which comes before a promotion, and no further. All hosts go down.
/// 3. b is back. Its timeline does not come from the cluster's, and nobody else may lead.
///
/// Therefore not of whom that key says that it led last. (Found by the simulator, seed 9903205506148.)
pub fn check_timeline_collision(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    let electorate = sync_voters(view, cluster);
    let is_checked = checks_timeline(view) || electorate.is_some() || switchover::is_planned(view, cluster);
    if !is_checked || electorate.is_some_and(|voters| voters.was_leader(&view.me.name)) {
        return None;
    }
    check_switch_point(view, cluster).or_else(|| check_fingerprint(view, cluster))
}

/// Who led last may not have come to write the key.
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

/// Asks everybody else (12.7–12.10). `besides`: somebody not to be asked (the old leader of a switchover).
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
                // 1. All hosts lose their power. b had confirmed what c lacks; it is back, and still replays.
                // 2. c, which is there as well, asks b, and hears less than it has itself.
                // 3. c leads without what b had confirmed. (So in the original.)
                // Therefore whoever has more than it says gives no vote, and counts like one that is starting.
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
            // Unreachable members never block (12.12); nor does one we could not ask. They do not vote either.
            Some(PeerResponse::Unreachable { .. } | PeerResponse::WithoutWal { .. }) | None => {}
        }
    }
    // 1. All hosts lose their power, and come back. PostgreSQL starts on each; b's is up first.
    // 2. The others, who have more, cannot tell yet how much. b leads without it.
    // Therefore whoever is starting is given a moment. Not who led: where that one is slow, others are to take over. Where
    // commits wait for standbys, these have them all; in a switchover, whoever has come so far does.
    let may_lack = electorate.is_none() && excluded.is_none();
    if let Some(seconds_left) = grace_seconds_left(view).filter(|_| peer_is_starting && may_lack) {
        return Candidacy::Ineligible(Ineligible::OthersMayBeBack { seconds_left }, notes);
    }
    match electorate.and_then(|voters| voters.check_votes(&view.me.name, votes, peer_is_ahead)) {
        Some(ineligible) => Candidacy::Ineligible(ineligible, notes),
        None => Candidacy::Eligible(notes),
    }
}

/// Everybody who may have a say: members of the last cluster with a leader, overlaid by who was seen since, and by the
/// present ones; not ourselves, not `nofailover` ones (12.7).
///
/// 1. a's key has run out; it can read the store again, and writes the key anew. b stands still, and has missed that.
/// 2. The leader is lost. b finds a's key, asks a, and lets it go first: it has more.
/// 3. a has lost the store again, its key runs out, and b forgets what a said: it takes the lock.
///
/// Therefore whoever was seen since the leader was lost is asked as long as nobody leads. (The original forgets it.)
pub fn members_to_ask(view: &View<'_>, cluster: &Cluster, excluded: Option<&MemberName>) -> Members {
    let mut members = view.state.cluster_with_leader.as_ref().map(|old| old.members.clone()).unwrap_or_default();
    members.extend(view.state.seen_leaderless.clone());
    // Among them may be a primary without the store, whose key has run out.
    let electors = cluster.failsafe.as_ref().filter(|_| failsafe::failsafe_may_be_active(view, cluster));
    for (name, api_url) in electors.into_iter().flatten() {
        let known_by_name = || Arc::new(Member { api_url: Some(api_url.clone()), ..Member::default() });
        members.entry(name.clone()).or_insert_with(known_by_name);
    }
    members.extend(cluster.members.clone());
    // Where commits wait for standbys, only these and who led them may have what nobody else has.
    let electorate = sync_voters(view, cluster);
    let votes = electorate.is_some_and(|voters| voters.is_quorum());
    // It may lead on without the store, whatever its tags say now.
    let may_be_failsafe_leader = |name: &MemberName| electors.is_some_and(|known| known.contains_key(name));
    // Nobody has asked us whether they may be let on: we ask them, whoever was to be waited for. (Found by the simulator, seed
    // 39582425601216: the key `sync` was of a leader before.)
    let is_unlisted = failsafe::is_unlisted(view, cluster, &view.me.name);
    // Named, we may lead past a silent leader; anybody may know that it leads on.
    let asks_all = is_unlisted && is_named(view, cluster);
    members.retain(|name, member| {
        let is_relevant =
            electorate.is_none_or(|voters| voters.includes(name)) || is_unlisted && may_be_failsafe_leader(name);
        let may_lead = !member.tags.nofailover() || votes || may_be_failsafe_leader(name);
        // Whoever is switched away from votes like anybody else.
        let is_excluded = Some(name) == excluded && !votes;
        *name != view.me.name && !is_excluded && member.api_url.is_some() && (is_relevant && may_lead || asks_all)
    });
    members
}

/// How long to wait for each: everybody in the store deserves the full time, for its answer may be a veto that saves
/// commits. A member whose key has run out is dead to the store as well; waiting long for it would only prolong the
/// outage, and it is asked only in case it still runs as primary.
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

/// Answers that do not count (12.10): not allowed to lead by its own word, or without a usable watchdog.
pub fn cannot_be_promoted(status: &PeerStatus) -> bool {
    status.tags.nofailover() || status.watchdog_failed
}

/// How far somebody has come.
#[derive(Clone, Copy, Debug)]
struct WalPoint {
    timeline: Option<Timeline>,
    position: Lsn,
}

/// 1. By quorum, commits are confirmed by e. c leads, and is lost. Somebody promotes b by hand, which lacks the last ones, to
///    timeline 2, and d follows b.
/// 2. b stops. By number d has more than e. It takes e's answer for a vote, and leads without those commits.
///
/// Therefore, where the key `sync` tells on which timeline commits were acknowledged, whoever is on a later one counts up to
/// where it left that history, unless it may have followed who was elected since. `None`: nobody knows where that was. (Found
/// by the simulator, seed 39592269023638.)
fn acknowledged_point(
    view: &View<'_>,
    cluster: &Cluster,
    point: WalPoint,
    history: &[(Timeline, Lsn)],
) -> Option<WalPoint> {
    let by_votes = sync_voters(view, cluster).is_some_and(|voters| voters.is_quorum());
    let course = cluster.sync.as_ref().and_then(|sync| sync.value.leader_timeline).filter(|_| by_votes);
    // An agent of the original that leads in our name leaves there what we told.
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

/// Where data with that history left the timeline, or the last one before it: it need not have come through that very one.
fn fork_point(history: &[(Timeline, Lsn)], timeline: Timeline) -> Option<WalPoint> {
    let (parent, left) = history.iter().rfind(|(parent, _)| *parent <= timeline)?;
    Some(WalPoint { timeline: Some(*parent), position: *left })
}

/// Who has been in the cluster's present longer.
enum ByTimeline {
    Theirs {
        theirs: Timeline,
        mine: Timeline,
    },
    /// What it has more than we was left behind by a promotion that we have seen.
    Mine,
    Neither,
}

/// 1. a leads on timeline 2 and is lost; b is promoted to 3, a little behind. a comes back as a standby.
/// 2. b is lost, too, and comes back. Nobody leads.
/// 3. a has more WAL, on a timeline that was left: b lets it go first, and a may not lead, or leads without what b wrote.
///
/// Therefore positions are compared on one timeline only (the original compares numbers). A timeline that neither the
/// `history` key nor the published origin knows is nobody's advantage: somebody promoted by hand, or led too shortly to write
/// it. But what went on where the key tells of a promotion is left behind, whatever came after that.
fn compare_timelines(cluster: &Cluster, their: WalPoint, own: WalPoint) -> ByTimeline {
    if is_planted(Plant::RaceIgnoresTimeline) {
        return ByTimeline::Neither;
    }
    let (Some(theirs), Some(mine)) = (their.timeline, own.timeline) else {
        return ByTimeline::Neither;
    };
    let cluster_tl = cluster_timeline(cluster);
    // It counts no further than it was left; of one that was left nobody knows where, nothing counts.
    let is_abandoned = |timeline, position, others| {
        let is_superseded = |left| position > left && others >= left;
        cluster_tl > Some(timeline) && switch_point(cluster, timeline).is_none_or(is_superseded)
    };
    // Both sides must judge alike, or each lets the other go first, for ever.
    match theirs.cmp(&mine) {
        Ordering::Greater if cluster_tl >= Some(theirs) => ByTimeline::Theirs { theirs, mine },
        Ordering::Greater if is_abandoned(mine, own.position, their.position) => ByTimeline::Theirs { theirs, mine },
        Ordering::Less if cluster_tl >= Some(mine) => ByTimeline::Mine,
        Ordering::Less if is_abandoned(theirs, their.position, own.position) => ByTimeline::Mine,
        Ordering::Greater | Ordering::Less | Ordering::Equal => ByTimeline::Neither,
    }
}

/// 1. `check_timeline` is on; the cluster came to timeline 4. Nobody leads.
/// 2. a, on timeline 2, has more WAL than c, on 4. It may not lead, and c lets it go first.
/// 3. Nobody leads for ever.
///
/// Therefore whoever is kept from leading by its timeline has no say. (It has in the original.) Nor has a twin.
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

/// What a peer's answer means for us (12.10).
enum Vote {
    Veto(Ineligible),
    /// It has more, which stops nobody: it led, or has no other say than its vote.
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
    // It was asked whether it leads, and cannot be elected itself.
    if status.in_recovery && electorate.is_some_and(|voters| !voters.includes(who)) {
        return Vote::None;
    }
    // What it has says nothing about what it had confirmed, and it does not lead itself.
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
    // Of positions on two timelines of one number nobody can say which is more: no vote, and no veto.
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
    // Whoever has the votes lacks nothing; what goes on on a timeline that was left is no reason to wait for ever.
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
        // Where it has less by number, on a timeline that we have not seen, it may have what we lack.
        None if theirs.timeline > mine.timeline => Vote::Ahead,
        None => Vote::NotAhead,
    }
}

/// 1. Nobody leads a standby cluster, or it has just been promoted; its members stream from the source, where much is written.
/// 2. a looks at its own position, and then asks b, which has received more meanwhile. So it is with b when it asks a.
/// 3. Nobody takes the lock, or it goes round.
///
/// Therefore who streams from there, too, is about to have as much, as long as the difference is one that the settings allow.
/// Nor does a leader go for less that does not stream just now.
fn lag_tolerance(view: &View<'_>) -> WalBytes {
    let follows = view.settings.standby_cluster.is_some();
    let streams = view.live().is_some_and(Live::is_streaming) && (follows || view.role() == Role::StandbyLeader);
    let leads = follows && view.has_lock();
    if streams || leads { view.settings.maximum_lag_on_failover } else { WalBytes::new(0) }
}

/// 1. Commits wait for c, which has the tag `nofailover`: there is nobody else. By quorum its vote is needed.
/// 2. The leader is lost. c has no say in who leads, and nobody is elected.
///
/// Therefore who may not lead votes all the same where members elect by number. It stops nobody: whoever is elected
/// without it lacks nothing. (In the original it is asked, and its answer ignored.)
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

/// On a timeline that was left, by its own word.
///
/// 1. c is promoted to timeline 2, and commits wait for b. b has received them, and replays slowly: it tells timeline 1.
/// 2. c is lost. a, which lacks them, is on timeline 2, and takes that for b's vote.
///
/// Therefore it votes only for who has as much by number, or if it has replayed what was left behind. (Found by the
/// simulator, seed 1099713640546.)
///
/// 1. c has followed e to timeline 3. While commits wait for nobody, a is promoted from 1 to a timeline 2 of its own.
/// 2. They wait again, and d confirms some. d takes over, comes to timeline 4, and is lost; nobody has rewound c.
/// 3. By number c's timeline lies between a's and the cluster's, and c takes that for a's vote.
///
/// Therefore it gives none to who is neither in the key `sync` nor on the cluster's timeline: nothing shows that such a
/// member came the cluster's way. (Seed 36293744128856.)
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

/// Seconds until we may race, while WAL still arrives or the lock was lost only just now (12.1).
///
/// It is the others who hold back, in favour of a primary that still writes. That primary itself takes its lock again
/// at once: every moment without it is one in which it must not be writable.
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
    // A loop is waited out whatever the WAL does, also where that is longer than the backoff itself.
    let settling = view.now.mono.until(opened + view.settings.loop_wait);
    let moved = view.live().is_some_and(|live| live.is_streaming() && live.wal_position() > previous);
    let wait = if moved { left.max(settling) } else { settling };
    (!wait.is_zero()).then(|| left.max(wait).as_secs_f64().ceil() as u64)
}

/// Its timeline has the number of the one that was published, and began with another record.
pub fn collides_with_cluster(cluster: &Cluster, status: &PeerStatus) -> bool {
    timelines_collide(cluster.status.fingerprint, status.fingerprint)
}

/// The same, beside our own.
fn collides_with_local(view: &View<'_>, status: &PeerStatus) -> bool {
    timelines_collide(view.fingerprint(), status.fingerprint)
}

/// A peer's timeline fits (14.12).
pub fn passes_check_timeline(view: &View<'_>, cluster: &Cluster, theirs: Option<Timeline>) -> bool {
    let checks = view.settings.check_timeline && view.settings.standby_cluster.is_none();
    !checks || cluster.timeline().is_none_or(|last| theirs.is_some_and(|theirs| theirs >= last))
}
