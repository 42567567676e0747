//! The part of the leader race that involves peers: which members to query, and whether each response is a vote or a
//! veto.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    Cluster, Live, Member, MemberName, Members, PeerResponse, PeerStatus, Rank, ReferenceHistory, ReportedWal, Role,
    SynchronousMode, WalBytes,
};

use crate::rules::divergence::timelines_collide;
use crate::rules::{failsafe, fast_failover, stall, switchover, synchronous};
use crate::types::decision::{Fact, Ineligible, Note};
use crate::types::view::{DcsRead, PeerQuery, View};

use super::backoff::grace_seconds_left;
use super::eligibility::{check_timeline_behind, check_timeline_collision, is_excluded_by_fork, is_named};
use super::timelines::{checks_timeline, reference_history};
use super::{Candidacy, Election};
use super::{flushed_wal, lost_lock, outdated_sync, preference};

/// The timeout for a member that is probably down.
pub(super) const BRIEF_QUERY: Duration = Duration::from_millis(100);

/// Queries the other members and compares this member with them. `excluded` is not queried: the former leader in a
/// switchover.
pub fn health_check(view: &View<'_>, cluster: &Cluster, excluded: Option<&MemberName>) -> Candidacy {
    let Some(race) = view.knows_wal().then(|| Race::new(view, cluster, view.wal())).flatten() else {
        return Candidacy::ineligible(Ineligible::PositionUnknown);
    };
    if let Some(candidacy) = check_timeline_behind(view, cluster).or_else(|| check_timeline_collision(view, cluster)) {
        return candidacy;
    }
    let members = members_to_ask(view, cluster, excluded);
    let no_answers = BTreeMap::new();
    let answers = match (&view.observed.gathered.peers, peer_queries(view, cluster, &members)) {
        (Some(answers), _) => answers,
        (None, peer_queries) if peer_queries.is_empty() => &no_answers,
        (None, peer_queries) => return Candidacy::Ask(Fact::Peers(peer_queries)),
    };
    let detachment = fast_failover::required_detachment(view, cluster);
    let election = race.election;
    let bound = election
        .voters()
        .filter(|voters| voters.is_quorum_failsafe() && !failsafe::former_leader_is_inactive(answers, cluster));
    let mut notes = Vec::new();
    let (mut votes, mut peer_is_ahead, mut peer_is_starting) = (0, false, false);
    for name in members.keys() {
        match answers.get(name) {
            Some(PeerResponse::Answered(status)) => match race.vote(name, status, &mut notes) {
                Vote::Veto(ineligible) => return Candidacy::Ineligible(ineligible, notes),
                Vote::Ahead => peer_is_ahead = true,
                Vote::Unproven => {
                    notes.push(Note::info(format!("No vote from {name}: it may have commits on another timeline")));
                }
                // A standby that is still replaying local WAL after a restart under-reports its position, so it does
                // not vote and is treated as starting. Patroni takes the report at face value, and after a power loss
                // on all hosts can elect a member that lacks confirmed commits.
                Vote::NotAhead if status.replays_local_wal => {
                    notes.push(Note::info(format!(
                        "No vote from {name}: it is still replaying local WAL and under-reports its position"
                    )));
                    peer_is_starting |= former_leader(view, cluster) != Some(name);
                }
                // A detached standby's position is final, and no lease of the leader can outweigh its vote.
                Vote::NotAhead if detachment.is_some() => {
                    votes += usize::from(status.detached_at.as_ref() == detachment && election.counts(name));
                }
                Vote::NotAhead if predates_race(view, status) => {
                    notes.push(Note::info(format!("No vote from {name}: it read its position before the race began")));
                }
                Vote::NotAhead if bound.is_some() && status.may_have_acked_failsafe() => {
                    notes.push(Note::info(format!(
                        "No vote from {name}: it may have acknowledged a primary in failsafe mode"
                    )));
                }
                Vote::NotAhead if election.is_quorum() && election.counts(name) => {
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
    let may_lack = !election.is_synchronous() && excluded.is_none();
    if let Some(seconds_left) = grace_seconds_left(view).filter(|_| peer_is_starting && may_lack) {
        return Candidacy::Ineligible(Ineligible::PeersMayReturn { seconds_left }, notes);
    }
    let lacks_votes = election.voters().and_then(|voters| voters.check_votes(&view.me.name, votes, peer_is_ahead));
    let objection = flushed_wal::check(view, cluster, &members, answers).or(lacks_votes);
    match objection.or_else(|| members.keys().find_map(|name| race.preferred(name, answers.get(name)?))) {
        Some(ineligible) => Candidacy::Ineligible(ineligible, notes),
        None => Candidacy::Eligible(notes),
    }
}

/// The peer may have read its position while there was still a leader, and confirmed commits since.
pub(super) fn predates_race(view: &View<'_>, status: &PeerStatus) -> bool {
    let DcsRead::Fresh { at, .. } = view.observed.cluster else { return true };
    let race_age = view.state.leaderless.since.map_or(Duration::ZERO, |opened| at.since(opened));
    !view.has_lock() && status.position_age > race_age
}

/// Whether `candidate` would get the votes that it needs under quorum commit, if the members answered it as they have
/// answered this one.
pub fn would_get_votes(
    view: &View<'_>,
    cluster: &Cluster,
    candidate: &MemberName,
    answers: &BTreeMap<MemberName, PeerResponse>,
) -> bool {
    let Some(voters) = Election::of(view, cluster).voters() else { return true };
    let statuses = || {
        answers.iter().filter_map(|(name, answer)| match answer {
            PeerResponse::Answered(status) => Some((name, status)),
            PeerResponse::Unreachable { .. } | PeerResponse::WithoutWal { .. } | PeerResponse::Starting => None,
        })
    };
    let race = statuses().find(|(name, _)| *name == candidate).and_then(|(_, own)| Race::new(view, cluster, own.wal()));
    let Some(race) = race else { return false };
    let votes = statuses()
        .filter(|(name, status)| *name != candidate && status.can_vote())
        .filter(|(name, status)| matches!(race.vote_of_ineligible(name, status), Vote::NotAhead));
    voters.check_votes(candidate, votes.count(), false).is_none()
}

/// The members of the last cluster that had a leader, those seen since, and the current ones.
///
/// A member seen during the race is queried until there is a leader, even if its key expires. Patroni forgets it, and
/// may then promote a member that had just deferred to it for having more WAL.
pub(super) fn known_members(view: &View<'_>, cluster: &Cluster) -> Members {
    let mut members = view.state.race.cluster_with_leader.as_ref().map(|old| old.members.clone()).unwrap_or_default();
    members.extend(view.state.leaderless.members.clone());
    members.extend(cluster.members.clone());
    members
}

/// The known members, and those of which only `/failsafe` has an address.
pub(super) fn members_with_address(view: &View<'_>, cluster: &Cluster) -> Members {
    let mut members = known_members(view, cluster);
    for (name, api_url) in failsafe_addresses(view, cluster).into_iter().flatten() {
        let known_by_name = || Arc::new(Member { api_url: Some(api_url.clone()), ..Member::default() });
        members.entry(name.clone()).or_insert_with(known_by_name);
    }
    members
}

/// `/failsafe` may list a primary on a failsafe lease whose member key has expired.
fn failsafe_addresses<'c>(view: &View<'_>, cluster: &'c Cluster) -> Option<&'c BTreeMap<MemberName, String>> {
    cluster.failsafe.as_ref().filter(|_| failsafe::failsafe_may_be_active(view, cluster))
}

/// The members to query: the known ones, except this member and those tagged `nofailover`.
pub fn members_to_ask(view: &View<'_>, cluster: &Cluster, excluded: Option<&MemberName>) -> Members {
    let (mut members, failsafe_listed) = (members_with_address(view, cluster), failsafe_addresses(view, cluster));
    let election = Election::of(view, cluster);
    let votes = election.is_quorum();
    // A member in `/failsafe` may be a failsafe leader, whatever its tags are now.
    let may_be_failsafe_leader = |name: &MemberName| failsafe_listed.is_some_and(|known| known.contains_key(name));
    // A failsafe leader has not asked an unlisted member, so that member queries all listed ones. `/sync` is no guide
    // here, since it may be from an earlier leader.
    let is_unlisted = failsafe::is_unlisted(view, cluster, &view.me.name);
    // A requested candidate may ignore an unreachable leader, so it asks every member whether that leader is still
    // active. After a loss of DCS data, any other candidate needs the position of every member. A cycle has one round
    // of queries, so whichever check comes first asks them all.
    let asks_all = if is_named(view, cluster) { is_unlisted } else { outdated_sync::applies(view.settings, cluster) };
    members.retain(|name, member| {
        let is_relevant = election.counts(name)
            || is_unlisted && may_be_failsafe_leader(name)
            || preference::goes_first(view, cluster, name);
        let may_lead = !member.tags.nofailover() || votes || may_be_failsafe_leader(name);
        // Under quorum commit the former leader of a switchover votes like any other member.
        let is_excluded = Some(name) == excluded && !votes;
        *name != view.me.name && !is_excluded && member.api_url.is_some() && (is_relevant && may_lead || asks_all)
    });
    if let Some(silent) = fast_failover::required_detachment(view, cluster).and(cluster.leader_name()) {
        members.remove(silent);
    }
    members
}

/// The queries, each with its timeout. A member in the DCS gets the full timeout, because its veto may save commits. A
/// member whose key has expired is probably down, and is queried briefly in case it still runs as a primary.
///
/// If the DCS can end a session early, the former leader gets the full timeout too: if it is a Patroni member, its
/// response is all that prevents a second primary.
pub fn peer_queries(view: &View<'_>, cluster: &Cluster, members: &Members) -> BTreeSet<PeerQuery> {
    let full = view.state.race.peer_timeout(view.settings.ttl);
    // A fast failover does not wait for a standby that was lost together with the leader. The timeout grows with the
    // attempt's age, so that a distant standby is heard in a later round.
    let state = &view.state.fast_failover;
    let attempt = state.attempt.as_ref().filter(|_| state.is_urgent(view.now.mono));
    let full = attempt.map_or(full, |attempt| full.min(BRIEF_QUERY + view.now.mono.since(attempt.since)));
    let former_leader = view.state.race.cluster_with_leader.as_ref().and_then(|cluster| cluster.leader_name());
    let may_have_lease = |name| view.state.dcs_ends_sessions_early && former_leader == Some(name);
    members
        .iter()
        .filter_map(|(name, member)| {
            let may_run = cluster.members.contains_key(name) || may_have_lease(name);
            let timeout = if may_run || failsafe::must_respond(view, cluster, name) { full } else { BRIEF_QUERY };
            let timeout = preference::query_timeout(view, cluster, name).map_or(timeout, |brief| brief.min(timeout));
            Some(PeerQuery { name: name.clone(), api_url: member.api_url.clone()?, timeout })
        })
        .chain(lost_lock::query(view, cluster).filter(|holder| !members.contains_key(&holder.name)))
        .collect()
}

/// A peer that is ineligible because of its timeline, or a timeline ID collision, cannot veto. In Patroni it can: with
/// `check_timeline`, a member with more WAL on an old timeline blocks the race forever.
fn peer_timeline_objection(view: &View<'_>, cluster: &Cluster, peer: &MemberName, status: &PeerStatus) -> Option<Note> {
    let is_primary_cluster = view.settings.standby_cluster.is_none();
    let is_checked = checks_timeline(view) || is_primary_cluster && switchover::is_planned(view, cluster);
    if is_checked && cluster.collides_with(status.fingerprint) {
        return Some(Note::info(format!("Ignoring {peer}: its timeline has the cluster's ID but a different history")));
    }
    let last = cluster.timeline().filter(|_| checks_timeline(view))?;
    let theirs = status.timeline.filter(|theirs| *theirs < last)?;
    Some(Note::info(format!("Timeline {theirs} of {peer} is behind last known cluster timeline {last}")))
}

/// What a peer's response means for this member's candidacy.
enum Vote {
    Veto(Ineligible),
    /// The peer may have more WAL, so it does not vote for this member, but it cannot veto either.
    Ahead,
    NotAhead,
    /// The peer is not ahead, but may have commits on another timeline.
    Unproven,
    None,
}

/// A race from the point of view of one candidate.
struct Race<'a> {
    view: &'a View<'a>,
    cluster: &'a Cluster,
    election: Election<'a>,
    reference: ReferenceHistory,
    mine: ReportedWal<'a>,
}

impl<'a> Race<'a> {
    /// `None` if it is unknown how much of the candidate's WAL counts.
    fn new(view: &'a View<'a>, cluster: &'a Cluster, candidate: ReportedWal<'a>) -> Option<Self> {
        let reference = reference_history(view, cluster);
        let mine = reference.without_unelected(candidate)?;
        Some(Self { view, cluster, election: Election::of(view, cluster), reference, mine })
    }

    fn vote(&self, peer: &MemberName, status: &PeerStatus, notes: &mut Vec<Note>) -> Vote {
        let Self { view, cluster, election, mine, .. } = *self;
        // A member outside `/sync` is queried only in case it is a primary.
        if status.in_recovery && !election.counts(peer) {
            return Vote::None;
        }
        // Data restored from a backup may lack what the member had confirmed, so its position proves nothing.
        if status.in_recovery && election.is_synchronous() && status.restored {
            notes.push(Note::info(format!("No vote from {peer}: it was restored from a backup")));
            return Vote::None;
        }
        // Members whose logins all fail compare their WAL as healthy ones do.
        let is_healthy = stall::of(view.postgres(), view.settings).is_none();
        if status.promotion_obstacle(false).is_some_and(|obstacle| is_healthy || !status.is_last_resort(&obstacle)) {
            return self.vote_of_ineligible(peer, status);
        }
        if !status.in_recovery {
            notes.push(Note::warning(format!("Primary ({peer}) is still alive")));
            return Vote::Veto(Ineligible::PrimaryAlive { member: peer.clone() });
        }
        if let Some(note) = peer_timeline_objection(view, cluster, peer, status) {
            notes.push(note);
            return self.vote_of_ineligible(peer, status);
        }
        let Some(theirs) = self.reference.without_unelected(status.wal()) else {
            notes.push(Note::info(format!(
                "No vote from {peer}: it does not report where it forked from the former leader's timeline"
            )));
            return Vote::None;
        };
        let is_excluded =
            view.settings.standby_cluster.is_none() && is_excluded_by_fork(view, cluster, peer, status.wal());
        match self.reference.rank(theirs, mine) {
            // Positions on colliding timelines are not comparable: no vote and no veto.
            _ if election.is_quorum() && timelines_collide(theirs.fingerprint, mine.fingerprint) => Vote::None,
            Rank::NewerTimeline { .. } | Rank::MoreWal { .. } | Rank::Equal if is_excluded => {
                notes.push(Note::info(format!("No veto from {peer}: its timeline has left the cluster's history")));
                self.without_veto(theirs)
            }
            Rank::NewerTimeline { theirs, mine } => {
                notes.push(Note::info(format!("Timeline {theirs} of {peer} is newer than my timeline {mine}")));
                Vote::Veto(Ineligible::OutrankedByTimeline { member: peer.clone(), theirs, mine })
            }
            Rank::MoreWal { .. } if election.was_leader(peer) => {
                notes.push(Note::info("Ignoring the former leader being ahead of us"));
                Vote::Ahead
            }
            // A candidate with enough votes has all commits, so extra WAL on an earlier timeline must not block it.
            Rank::MoreWal { .. } if election.is_quorum() && theirs.timeline < mine.timeline => {
                self.without_veto(theirs)
            }
            Rank::MoreWal { theirs, mine } if theirs > mine + lag_tolerance(view) => {
                notes.push(Note::info(format!("Wal position of {peer} is ahead of my wal position")));
                Vote::Veto(Ineligible::OutrankedByPosition { member: peer.clone(), theirs, mine })
            }
            _ if status.position.is_zero() => Vote::None,
            Rank::Equal => outranked_by_priority(view, cluster, peer, status, notes)
                .map_or_else(|| self.without_veto(theirs), Vote::Veto),
            Rank::MoreWal { .. } | Rank::Lower => self.without_veto(theirs),
        }
    }

    /// A peer that is not behind this member gets the same votes, and this member's too.
    fn preferred(&self, peer: &MemberName, response: &PeerResponse) -> Option<Ineligible> {
        let Self { view, cluster, mine, .. } = *self;
        let PeerResponse::Answered(status) = response else { return None };
        let reason = if preference::goes_first(view, cluster, peer) {
            Ineligible::OtherPreferred { member: peer.clone(), why: preference::of(view, cluster, peer) }
        } else if preference::wins_tie(view, cluster, peer, status) {
            Ineligible::NotEquivalent { member: peer.clone() }
        } else {
            return None;
        };
        // A mere preference is not worth a stopped leader's unlogged tables.
        let goes_first = view.stopped_primary().is_none()
            && former_leader(view, cluster) != Some(peer)
            && status.promotion_obstacle(false).is_none()
            && self.reference.rank(self.reference.without_unelected(status.wal())?, mine) != Rank::Lower;
        goes_first.then_some(reason)
    }

    /// Under quorum commit a peer that cannot be promoted still votes, but cannot veto. Patroni ignores its response,
    /// and elects no leader if a `nofailover` member's vote is needed.
    fn vote_of_ineligible(&self, peer: &MemberName, status: &PeerStatus) -> Vote {
        let votes = self.election.is_quorum() && self.election.counts(peer);
        if !votes || !status.in_recovery || status.position.is_zero() || self.cluster.collides_with(status.fingerprint)
        {
            return Vote::None;
        }
        let theirs = self.reference.without_unelected(status.wal());
        let comparable = theirs.filter(|theirs| !timelines_collide(theirs.fingerprint, self.mine.fingerprint));
        comparable.map_or(Vote::None, |theirs| self.without_veto(theirs))
    }

    fn without_veto(&self, theirs: ReportedWal<'_>) -> Vote {
        let Self { view, cluster, election, mine, .. } = *self;
        if !election.is_quorum() {
            return if theirs.timeline > mine.timeline { Vote::Ahead } else { Vote::NotAhead };
        }
        // No fingerprint shows that a timeline between the voter's and the cluster's is in the cluster's history.
        let is_between = theirs.timeline < mine.timeline && mine.timeline < cluster.latest_timeline();
        if self.reference.is_ahead(theirs, mine) || is_between && !election.counts(&view.me.name) {
            return Vote::Ahead;
        }
        if self.reference.has_commits_of(theirs, mine) { Vote::NotAhead } else { Vote::Unproven }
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

fn outranked_by_priority(
    view: &View<'_>,
    cluster: &Cluster,
    peer: &MemberName,
    status: &PeerStatus,
    notes: &mut Vec<Note>,
) -> Option<Ineligible> {
    let theirs = status.tags.failover_priority();
    let own = view.me.tags.failover_priority();
    let is_preferred = preference::of(view, cluster, &view.me.name) > preference::of(view, cluster, peer);
    if own >= theirs || is_preferred || view.stopped_primary().is_some() {
        return None;
    }
    if former_leader(view, cluster) == Some(peer) {
        notes.push(Note::info(format!(
            "Ignoring former leader {peer} having priority {theirs} higher than this nodes {own} priority"
        )));
        return None;
    }
    notes.push(Note::info(format!(
        "{peer} has equally tolerable WAL position and priority {theirs}, while this node has priority {own}"
    )));
    Some(Ineligible::OutrankedByPriority { member: peer.clone(), theirs, mine: own })
}

fn former_leader<'a>(view: &'a View<'_>, cluster: &'a Cluster) -> Option<&'a MemberName> {
    if synchronous::mode(view.settings) != SynchronousMode::Off
        && let Some(leader) = cluster.sync.as_ref().and_then(|sync| sync.value.leader.as_ref())
    {
        return Some(leader);
    }
    view.state.race.cluster_with_leader.as_ref().and_then(|old| old.leader_name())
}
