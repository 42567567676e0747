//! Requests to move the leader: what the leader makes of them, what the others do once the lock is free, and whether
//! anybody could take over at all (ha-loop.md 14).

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    Cluster, FailoverKind, FailoverRequest, Live, Lsn, Member, MemberName, Members, PeerResponse, PeerStatus,
    ShutdownPosition, Timeline, Versioned, WalBytes,
};

use crate::agent_state::CaughtUp;
use crate::decision::{Fact, Housekeeping, Ineligible, Note};
use crate::race::{self, Candidacy};
use crate::schedule::{Due, due};
use crate::synchronous::election::sync_voters;
use crate::upstream::leads_standby_cluster;
use crate::{View, failsafe};

/// What the leader does about the request in this pass (14.5).
#[derive(Clone, PartialEq, Debug)]
pub enum Handling {
    /// No request, or not ours to act on.
    Nothing,
    /// Not yet due.
    Wait(Note),
    Ask(Fact),
    /// It cannot or need not be done: delete it.
    Drop(Housekeeping, Vec<Note>),
    Demote {
        kind: FailoverKind,
        to: Option<MemberName>,
        notes: Vec<Note>,
    },
}

/// 1. a leads; its host restarts, and it has the lock still. Its PostgreSQL begins as a standby, to be promoted.
/// 2. A switchover is asked for. a compares nobody with what it has written, for it is no primary, and gives the lock away.
/// 3. c leads without the last commits.
///
/// Therefore a switchover waits for the promotion. (Found by the simulator, seed 7032075353.)
pub fn on_leader(view: &View<'_>, cluster: &Cluster) -> Handling {
    let Some(request) = &cluster.failover else {
        return Handling::Nothing;
    };
    let kind = request.value.kind();
    let leads = view.is_primary() || leads_standby_cluster(view);
    if view.settings.pause && (!leads || request.value.scheduled_at.is_some()) {
        return Handling::Nothing;
    }
    let mut notes = Vec::new();
    match due(request.value.scheduled_at.as_ref(), kind.short_name(), view.now.wall, view.settings.loop_wait) {
        Due::Unscheduled => {}
        Due::Now(note) => notes.push(note),
        Due::Later(note) => return Handling::Wait(note),
        Due::Stale(note) => return drop_request(request, vec![note]),
    }
    if let Some(note) = objection(view, &request.value) {
        notes.push(note);
        return drop_request(request, notes);
    }
    if !leads && kind == FailoverKind::Switchover {
        return Handling::Wait(Note::info(
            "switchover: waits until this leader is promoted; a manual failover would not",
        ));
    }
    match find_successors(
        view,
        cluster,
        SuccessorQuery { candidate: request.value.candidate.as_ref(), must_have: None, kind },
    ) {
        Successors::Ask(fact) => Handling::Ask(fact),
        Successors::Yes(found) => {
            notes.extend(found.notes);
            Handling::Demote { kind, to: request.value.candidate.clone(), notes }
        }
        Successors::No(why) => {
            notes.extend(why);
            notes.push(Note::warning(format!(
                "{}: no healthy members found, {} is not possible",
                kind.full_name(),
                kind.short_name()
            )));
            drop_request(request, notes)
        }
    }
}

/// The request that a step-down under way serves.
///
/// 1. A switchover to b is scheduled for tonight. a, which requires a guard, loses its own, and steps down now.
/// 2. It has a guard again before b has all its WAL, and gives up what looks like a switchover to b.
/// 3. The request is cleared, and tonight nothing happens.
///
/// Therefore a request for later has no say in what happens now. One whose time has passed meanwhile has: stopping takes
/// time.
pub fn request_for_now<'c>(view: &View<'_>, cluster: &'c Cluster) -> Option<&'c Versioned<FailoverRequest>> {
    cluster.failover.as_ref().filter(|request| {
        let kind = request.value.kind();
        match due(request.value.scheduled_at.as_ref(), kind.short_name(), view.now.wall, view.settings.loop_wait) {
            Due::Later(_) => false,
            Due::Unscheduled | Due::Now(_) | Due::Stale(_) => true,
        }
    })
}

fn drop_request(request: &Versioned<FailoverRequest>, mut notes: Vec<Note>) -> Handling {
    notes.push(Note::info("Cleaning up failover key"));
    Handling::Drop(Housekeeping::ClearFailover(request.version.clone()), notes)
}

/// Why the request makes no sense for us, as a log line.
fn objection(view: &View<'_>, request: &FailoverRequest) -> Option<Note> {
    let (act, bare) = (request.kind().full_name(), request.kind().short_name());
    let me = &view.me.name;
    if let Some(leader) = request.leader.as_ref().filter(|leader| *leader != me) {
        return Some(Note::warning(format!("{act}: leader name does not match: {leader} != {me}")));
    }
    if request.candidate.as_ref() == Some(me) {
        return Some(Note::warning(format!("{act}: I am already the leader, no need to {bare}")));
    }
    if request.candidate.is_none() && view.settings.pause {
        let title = title_case(act);
        return Some(Note::warning(format!("{title} is possible only to a specific candidate in a paused state")));
    }
    None
}

fn title_case(act: &str) -> String {
    act.split(' ')
        .map(|word| {
            word.chars().next().map_or(String::new(), |c| c.to_uppercase().chain(word.chars().skip(1)).collect())
        })
        .collect::<Vec<String>>()
        .join(" ")
}

/// A switchover is asked for now: nothing is to be lost by it. The keys of a standby cluster tell of the time when it led
/// itself.
pub fn is_planned(view: &View<'_>, cluster: &Cluster) -> bool {
    let request = request_for_now(view, cluster).filter(|_| view.settings.standby_cluster.is_none());
    request.is_some_and(|request| request.value.leader.is_some())
}

fn is_switchover(cluster: &Cluster) -> bool {
    cluster.failover.as_ref().is_some_and(|request| request.value.leader.is_some())
}

/// What a request says about our candidacy when nobody leads (14.8).
#[derive(Clone, PartialEq, Debug)]
pub enum RequestEffect {
    /// As if there were no request.
    Ignored,
    Candidacy(Candidacy),
}

/// A switchover loses nothing, in pause neither: 12.5 row 8.
///
/// 1. By quorum, commits wait for c and d, which have the tag `nofailover`. A switchover is asked for, and the leader lost.
/// 2. It goes to a synchronous member only, and a is none. Nobody leads for ever.
///
/// Therefore, where no such member may lead, the votes decide, as after any failure. (Found by the simulator, seed
/// 9903205025084.)
pub fn without_leader(view: &View<'_>, cluster: &Cluster, request: &FailoverRequest) -> RequestEffect {
    let me = &view.me.name;
    let electorate = sync_voters(view, cluster).filter(|_| request.leader.is_some());
    let excluded = electorate.and_then(|voters| {
        let may_lead = |(name, member): (&MemberName, &Arc<Member>)| voters.lists(name) && !member.tags.nofailover();
        voters.excludes(me, cluster.members.iter().any(may_lead))
    });
    if let Some(ineligible) = excluded {
        return RequestEffect::Candidacy(Candidacy::ineligible(ineligible));
    }
    match &request.candidate {
        Some(candidate) if candidate == me => RequestEffect::Candidacy(named_candidate(view, cluster, request)),
        Some(candidate) => another_candidate(view, cluster, request, candidate),
        None if view.settings.pause => RequestEffect::Candidacy(Candidacy::ineligible(Ineligible::Paused)),
        None => RequestEffect::Candidacy(without_candidate(view, cluster, request)),
    }
}

/// How long the last WAL may be on its way: a receiver that waits for a host that died would wait for a minute.
const LAST_WAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The operator named us: no comparison with others (14.8 a).
///
/// 1. A switchover from a to b is asked for. b has everything, and a lets the lock go; or a is lost before.
/// 2. At that moment the operator makes it a switchover to c, which lacks a little.
/// 3. c finds itself named, compares itself with nobody, and leads: a planned change has lost what b has.
///
/// Therefore who lacks in a switchover what the old leader published last is a candidate like any other, and bound by
/// `maximum_lag_on_failover`. So is a voter where commits wait for a quorum, and who was restored from a backup where they wait
/// for anybody: what was published says nothing about the commits since. (Not so in the original.) A manual failover is not:
/// who asks for that knows why.
///
/// 1. a is on a timeline 4 of its own, and has not been copied anew. b leads, on a timeline 4 as well.
/// 2. A switchover from b to a is asked for, and b is lost before it can refuse.
/// 3. By its number a has all that was published.
///
/// Therefore it is looked at how its timeline began, too. (Found by the simulator, seed 7031304225.)
fn named_candidate(view: &View<'_>, cluster: &Cluster, request: &FailoverRequest) -> Candidacy {
    let mine = view.live().map(Live::wal_position).unwrap_or_default();
    if failsafe::is_quorum_failsafe(cluster) && predates_lock_loss(view, cluster) {
        let late = "manual failover: it was asked for before we saw that nobody leads, so votes decide; ask again to do without";
        let notes = if request.leader.is_none() { vec![Note::warning(late)] } else { Vec::new() };
        return with_notes(notes, as_after_a_failure(view, cluster, None));
    }
    if request.leader.is_none() {
        return Candidacy::Eligible(Vec::new());
    }
    let published_is_sufficient = sync_voters(view, cluster)
        .is_none_or(|voters| !voters.is_quorum() && view.state.caught_up != CaughtUp::NotSinceRestored);
    if published_is_sufficient && has_published(cluster, view.timeline(), mine) {
        return race::check_timeline_collision(view, cluster).unwrap_or(Candidacy::Eligible(Vec::new()));
    }
    match request.leader.as_ref() == Some(&view.me.name) {
        true => as_after_a_failure(view, cluster, None),
        false => without_candidate(view, cluster, request),
    }
}

/// 1. A manual failover to b is asked for. Before a, which leads, can read that, it loses the store and b.
/// 2. c lets a lead on. b finds itself named, hears nobody, and leads, too.
///
/// Therefore, where a leader may go on without the store, a request that may have been made while somebody led is no leave
/// to lead past whom we do not hear. One that we saw come while nobody had the lock is: whoever makes it has looked.
pub fn predates_lock_loss(view: &View<'_>, cluster: &Cluster) -> bool {
    let request = cluster.failover.as_ref().map(|request| &request.version);
    view.state.request_at_loss.as_ref().is_some_and(|first| first.as_ref() == request)
}

/// What the leader told last, on the timeline that it was on: positions say nothing across timelines.
fn has_published(cluster: &Cluster, timeline: Option<Timeline>, position: Lsn) -> bool {
    race::cluster_timeline(cluster).is_none_or(|last| timeline == Some(last)) && position >= cluster.status.optime
}

/// Of what the leader told last, or of the timeline that it was on. Its last promotion may not be known yet.
fn lacks_published(view: &View<'_>, cluster: &Cluster) -> bool {
    let mine = race::own_effective_position(view, cluster).unwrap_or_default();
    mine < cluster.status.optime || view.timeline() < cluster.timeline()
}

/// We lack what the leader published last, and it is not long ago that the lock became free.
fn behind_published(view: &View<'_>, cluster: &Cluster) -> Option<Ineligible> {
    let published = cluster.status.optime;
    let mine = race::own_effective_position(view, cluster).unwrap_or_default();
    (lacks_published(view, cluster) && may_yet_arrive(view))
        .then_some(Ineligible::BehindPublishedPosition { mine, published })
}

fn may_yet_arrive(view: &View<'_>) -> bool {
    let waited = view.state.race_opened.map_or(Duration::ZERO, |opened| view.now.mono.since(opened));
    waited < LAST_WAL_TIMEOUT
}

fn another_candidate(
    view: &View<'_>,
    cluster: &Cluster,
    request: &FailoverRequest,
    candidate: &MemberName,
) -> RequestEffect {
    let act = request.kind().full_name();
    let member = cluster.members.get(candidate);
    if view.settings.pause {
        return match member {
            None if view.is_primary() => RequestEffect::Ignored,
            None | Some(_) => RequestEffect::Candidacy(Candidacy::ineligible(Ineligible::CandidateIsAnother {
                candidate: candidate.clone(),
            })),
        };
    }
    // 14.8 c: also where whoever was named cannot lead.
    let excluded = sync_voters(view, cluster).and_then(|voters| voters.excludes(&view.me.name, false));
    if let Some(ineligible) = excluded {
        return RequestEffect::Candidacy(Candidacy::ineligible(ineligible));
    }
    let healthy = member.map(|member| ask_one(view, cluster, candidate, member));
    match healthy {
        Some(Health::Ask(fact)) => RequestEffect::Candidacy(Candidacy::Ask(fact)),
        Some(Health::Good) => RequestEffect::Candidacy(Candidacy::Ineligible(
            Ineligible::CandidateIsAnother { candidate: candidate.clone() },
            vec![Note::info(format!("{act}: to {candidate}, i am {}", view.me.name))],
        )),
        Some(Health::Bad(note)) => {
            RequestEffect::Candidacy(with_notes(vec![note], without_candidate(view, cluster, request)))
        }
        None => RequestEffect::Candidacy(without_candidate(view, cluster, request)),
    }
}

fn with_notes(mut first: Vec<Note>, candidacy: Candidacy) -> Candidacy {
    match candidacy {
        Candidacy::Ask(fact) => Candidacy::Ask(fact),
        Candidacy::Eligible(notes) => {
            first.extend(notes);
            Candidacy::Eligible(first)
        }
        Candidacy::Ineligible(reason, notes) => {
            first.extend(notes);
            Candidacy::Ineligible(reason, first)
        }
    }
}

/// 1. A manual failover to b is asked for. b is lost before it hears of it; everybody else is far behind.
/// 2. a takes b's request for leave to lead, however much that loses.
///
/// Therefore who was not named is bound by `maximum_lag_on_failover`, too. (Not so in the original.)
///
/// 14.8 f, g: the old leader lets the others go first; they compare without it. If none of them could, it is a candidate
/// like any other, for it may never have led:
///
/// 1. A manual failover to c is asked for. c, which has little, takes the lock, and is cut off before it is promoted.
/// 2. A switchover from c is asked for: c has the lock. It runs out, and nobody can read the store for a while.
/// 3. c is back first, the old leader of a switchover without a successor. It leads, without what was published. (So in
///    the original.)
fn without_candidate(view: &View<'_>, cluster: &Cluster, request: &FailoverRequest) -> Candidacy {
    if request.leader.as_ref() == Some(&view.me.name) {
        let wanted = SuccessorQuery {
            candidate: None,
            must_have: wal_required_of_successor(view, cluster),
            kind: request.kind(),
        };
        return match find_successors(view, cluster, wanted) {
            Successors::Ask(fact) => Candidacy::Ask(fact),
            Successors::Yes(found) => {
                Candidacy::Ineligible(Ineligible::OldLeaderOfSwitchover { successors: found.successors }, found.notes)
            }
            Successors::No(notes) => with_notes(notes, as_after_a_failure(view, cluster, None)),
        };
    }
    // The old leader gave the lock away because somebody has all its WAL. If that one is slow to answer us, it is slow to
    // veto, too: who has less lets it go first.
    match behind_published(view, cluster) {
        Some(behind) if request.leader.is_some() => Candidacy::ineligible(behind),
        Some(_) | None => {
            // Nobody leads past the old leader who lacks what that one has.
            let excluded = request.leader.as_ref().filter(|_| !lacks_published(view, cluster));
            as_after_a_failure(view, cluster, excluded)
        }
    }
}

/// What a member needs to lead while we, who led, are there: we are asked by whoever lacks what was published; and where a
/// quorum decides, for our vote, by all. Who finds us ahead does not lead.
fn wal_required_of_successor(view: &View<'_>, cluster: &Cluster) -> Option<WalEnd> {
    let own = view.live().map(Live::wal_position)?;
    let by_votes = sync_voters(view, cluster).is_some_and(|voters| voters.is_quorum());
    let published = cluster.status.optime;
    // Beyond what was published there is the rest of the shutdown checkpoint, which nobody needs.
    let ended = (published..=published + WalBytes::new(MAX_SHUTDOWN_RECORD)).contains(&own);
    Some(WalEnd { timeline: view.timeline(), lsn: if ended && !by_votes { published } else { own } })
}

fn as_after_a_failure(view: &View<'_>, cluster: &Cluster, excluded: Option<&MemberName>) -> Candidacy {
    race::check_lag(view, cluster).unwrap_or_else(|| race::health_check(view, cluster, excluded))
}

enum Health {
    Ask(Fact),
    Good,
    Bad(Note),
}

fn ask_one(view: &View<'_>, cluster: &Cluster, name: &MemberName, member: &Arc<Member>) -> Health {
    let act = cluster.failover.as_ref().map_or("failover", |request| request.value.kind().full_name());
    let Some(answers) = &view.observed.gathered.peers else {
        // Everybody is asked at once, so that a second round is not needed if this one turns out to be unfit.
        let mut members = race::members_to_ask(view, cluster, None);
        members.extend(Some((name.clone(), member.clone())).filter(|(_, member)| member.api_url.is_some()));
        return match race::peer_queries(view, cluster, &members) {
            questions if questions.is_empty() => Health::Bad(ineligible_note(act, name, "not reachable")),
            questions => Health::Ask(Fact::Peers(questions)),
        };
    };
    match answers.get(name) {
        Some(PeerResponse::Answered(status)) => match limitation(status) {
            None if is_switchover(cluster) && race::collides_with_cluster(cluster, status) => {
                Health::Bad(ineligible_note(act, name, "on another timeline of the leader's number"))
            }
            None if lags(view, cluster, status) => Health::Bad(ineligible_note(act, name, "too far behind")),
            None if is_excluded(view, cluster, name) => Health::Bad(ineligible_note(act, name, "not synchronous")),
            None if needs_votes(view, cluster, name) && !may_yet_arrive(view) => {
                Health::Bad(ineligible_note(act, name, "not elected"))
            }
            None => Health::Good,
            Some(why) => Health::Bad(ineligible_note(act, name, why)),
        },
        Some(PeerResponse::Unreachable { .. } | PeerResponse::WithoutWal { .. } | PeerResponse::Starting) | None => {
            Health::Bad(ineligible_note(act, name, "not reachable"))
        }
    }
}

/// By a switchover it leads like any other only (see [`named_candidate`]); nobody waits for it then.
fn lags(view: &View<'_>, cluster: &Cluster, status: &PeerStatus) -> bool {
    let switchover = is_switchover(cluster);
    let position = race::effective_position(view, cluster, status.timeline, status.position);
    let lacks = !has_published(cluster, status.timeline, status.position) && !may_yet_arrive(view);
    switchover && (lacks || cluster.status.optime - position > view.settings.maximum_lag_on_failover)
}

/// 1. A switchover from a to b is asked for; b is synchronous. a stops; b is no more when it hears of that.
/// 2. b may not lead. a lets it go first, for it is named and well.
/// 3. Nobody leads.
///
/// Therefore nobody waits for a candidate for whom commits do not wait. (The original does.)
fn is_excluded(view: &View<'_>, cluster: &Cluster, name: &MemberName) -> bool {
    let switchover = is_switchover(cluster);
    switchover && sync_voters(view, cluster).is_some_and(|voters| voters.excludes(name, true).is_some())
}

/// 1. A switchover to c is asked for, where a quorum decides; a stops. Then b is given what c does not get any more, or
///    two who would have voted for c lose their data.
/// 2. c is not elected. b, which could be, lets it go first.
/// 3. Nobody leads.
///
/// Therefore nobody waits longer for a candidate that needs votes than what it lacks may take to arrive. (The second was
/// found by the simulator, seed 1106511710116.) The same goes for one that has to hear everybody in the key `/failsafe`.
fn needs_votes(view: &View<'_>, cluster: &Cluster, name: &MemberName) -> bool {
    let by_votes = sync_voters(view, cluster).is_some_and(|voters| voters.is_quorum());
    let must_reach_all = failsafe::is_unlisted(view, cluster, name);
    let must_reach_all = must_reach_all && (is_switchover(cluster) || predates_lock_loss(view, cluster));
    by_votes && is_switchover(cluster) || must_reach_all || failsafe::is_quorum_failsafe(cluster)
}

fn ineligible_note(act: &str, name: &MemberName, why: &str) -> Note {
    Note::warning(format!("{act}: member {name} is {why}"))
}

fn limitation(status: &PeerStatus) -> Option<&'static str> {
    if status.tags.nofailover() {
        Some("not allowed to promote")
    } else if status.watchdog_failed {
        Some("not watchdog capable")
    } else {
        None
    }
}

/// Could anybody take over (14.12)?
#[derive(Clone, PartialEq, Debug)]
pub enum Successors {
    Ask(Fact),
    Yes(Found),
    No(Vec<Note>),
}

/// How many could, and what kept the others from it.
#[derive(Clone, PartialEq, Debug)]
pub struct Found {
    pub successors: usize,
    pub notes: Vec<Note>,
}

#[derive(Clone, Copy, Debug)]
pub struct SuccessorQuery<'a> {
    pub candidate: Option<&'a MemberName>,
    /// What the successor must have; `None`: the usual lag limit applies.
    pub must_have: Option<WalEnd>,
    pub kind: FailoverKind,
}

/// Where the WAL of a leader ends that has stopped.
#[derive(Clone, Copy, Debug)]
pub struct WalEnd {
    pub timeline: Option<Timeline>,
    pub lsn: Lsn,
}

impl From<ShutdownPosition> for WalEnd {
    fn from(position: ShutdownPosition) -> Self {
        WalEnd { timeline: Some(position.timeline), lsn: position.checkpoint }
    }
}

pub fn find_successors(view: &View<'_>, cluster: &Cluster, wanted: SuccessorQuery<'_>) -> Successors {
    let candidates = candidates(view, cluster, wanted.candidate);
    if candidates.is_empty() {
        let note = Note::warning(format!("{}: candidates list is empty", wanted.kind.full_name()));
        return Successors::No(vec![note]);
    }
    let Some(answers) = &view.observed.gathered.peers else {
        return Successors::Ask(Fact::Peers(race::peer_queries(view, cluster, &candidates)));
    };
    let mut notes = Vec::new();
    let mut successors = 0;
    for name in candidates.keys() {
        match why_ineligible(view, cluster, answers.get(name), wanted.must_have) {
            None => successors += 1,
            Some(why) => notes.push(Note::info(why.replace("<x>", name.as_str()))),
        }
    }
    if let Some(note) = quorum_missed(view, cluster, wanted, successors) {
        notes.push(note);
        return Successors::No(notes);
    }
    if successors > 0 { Successors::Yes(Found { successors, notes }) } else { Successors::No(notes) }
}

/// Too few are left for one of them to be elected (14.12).
fn quorum_missed(view: &View<'_>, cluster: &Cluster, wanted: SuccessorQuery<'_>, successors: usize) -> Option<Note> {
    let voters = sync_voters(view, cluster).filter(|voters| voters.is_quorum() && wanted.candidate.is_none())?;
    (successors <= voters.quorum())
        .then(|| Note::info(format!("Quorum requirement {} can not be reached", voters.quorum())))
}

/// Everybody who might, or the one that was named (14.4). Where commits wait for standbys, a switchover goes to one of
/// these; a manual failover to whomever.
fn candidates(view: &View<'_>, cluster: &Cluster, named: Option<&MemberName>) -> Members {
    let mut members = cluster.members.clone();
    let failover =
        cluster.failover.as_ref().is_some_and(|request| request.value.kind() == FailoverKind::ManualFailover);
    let electorate = sync_voters(view, cluster).filter(|_| !failover);
    let is_free = cluster.leader_name().is_none();
    members.retain(|name, member| {
        *name != view.me.name
            && electorate.is_none_or(|voters| voters.lists(name))
            && !member.tags.nofailover()
            && member.api_url.is_some()
            && named.is_none_or(|named| named == name)
            && !(is_free && failsafe::is_unlisted(view, cluster, name))
    });
    members
}

/// What a successor is measured against. A primary knows its own position; the published one may be a third of the ttl
/// old, and a candidate that stopped receiving since then would look fit.
fn leaders_position(view: &View<'_>, cluster: &Cluster) -> Lsn {
    let own = view.live().filter(|live| live.is_primary()).map(Live::wal_position);
    cluster.status.optime.max(own.unwrap_or_default())
}

/// From the beginning of the shutdown checkpoint, WAL does not go on for longer than this: it is one record of some 120
/// bytes, and a page may begin in it. Who has more has it from another timeline.
const MAX_SHUTDOWN_RECORD: u64 = 512;

/// 1. Somebody promotes a by hand; its agent stops it, and starts it again as a standby, on timeline 2. It has not found
///    out yet that it cannot follow.
/// 2. c, on timeline 1, stops for a switchover. a has a little more than c by number, and nothing of what c wrote last.
/// 3. c takes a for a successor that has everything, and gives it the lock.
///
/// Therefore nobody succeeds a leader that has stopped with more WAL than it has, or from another timeline, be it one of
/// the same number; from an earlier one neither: it may have got far on that by itself. A standby looks at its own anew
/// when it hears of the leader's; until then, a switchover right after a promotion is given up rather than handed over to
/// it.
fn has_other_wal(cluster: &Cluster, status: &PeerStatus, must_have: Option<WalEnd>) -> bool {
    let elsewhere = |end: WalEnd| status.timeline.zip(end.timeline).is_some_and(|(theirs, ours)| theirs != ours);
    let has_more = |end: WalEnd| status.position > end.lsn + WalBytes::new(MAX_SHUTDOWN_RECORD);
    race::collides_with_cluster(cluster, status) || must_have.is_some_and(|end| elsewhere(end) || has_more(end))
}

/// `None`: it can lead. Else the log line, with `<x>` for its name.
fn why_ineligible(
    view: &View<'_>,
    cluster: &Cluster,
    answer: Option<&PeerResponse>,
    must_have: Option<WalEnd>,
) -> Option<String> {
    let status = match answer {
        Some(PeerResponse::Answered(status)) => status,
        Some(PeerResponse::Unreachable { .. } | PeerResponse::WithoutWal { .. } | PeerResponse::Starting) | None => {
            return Some("Member <x> is not reachable".into());
        }
    };
    if let Some(why) = limitation(status) {
        return Some(format!("Member <x> is {why}"));
    }
    if status.restored && is_switchover(cluster) && sync_voters(view, cluster).is_some() {
        return Some("Member <x> was restored from a backup, and has not caught up since".into());
    }
    if status.failsafe_active {
        return Some("Member <x> still lets another lead without the store".into());
    }
    if has_other_wal(cluster, status, must_have) {
        return Some("Member <x> has WAL that is not ours".into());
    }
    let lags = match must_have {
        Some(end) => status.position < end.lsn,
        None => {
            let position = race::effective_position(view, cluster, status.timeline, status.position);
            leaders_position(view, cluster) - position > view.settings.maximum_lag_on_failover
        }
    };
    if lags {
        return Some("Member <x> exceeds maximum replication lag".into());
    }
    if !race::passes_check_timeline(view, cluster, status.timeline) {
        let theirs = status.timeline.map_or(0, |timeline| timeline.number());
        let last = cluster.timeline().map_or(0, |timeline| timeline.number());
        return Some(format!("Timeline {theirs} of member <x> is behind the cluster timeline {last}"));
    }
    None
}
