//! Switchover and manual failover requests: how the leader handles them, how they affect the leader race, and which
//! members could take over.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    CandidateRule, Cluster, FailoverKind, FailoverRequest, FinalPosition, Live, Lsn, MAX_SHUTDOWN_RECORD, Member,
    MemberName, Members, Obstacle, PeerResponse, PeerStatus, RequiredWal, Site, Timeline, Versioned, Wait, WalBytes,
};

use crate::rules::race::{Candidacy, Election};
use crate::rules::schedule::{Due, due};
use crate::rules::synchronous::{awaited_standby, sites};
use crate::rules::upstream::leads_standby_cluster;
use crate::rules::{failsafe, race, slots};
use crate::types::decision::{Fact, Housekeeping, Ineligible, Note};
use crate::types::state::CaughtUp;
use crate::types::view::View;

/// What the leader does about the request in this cycle.
#[derive(Clone, PartialEq, Debug)]
pub enum Handling {
    /// There is no request, or it does not apply in pause.
    Nothing,
    /// Not yet due.
    Wait(Note),
    Ask(Fact),
    /// The request is impossible or unnecessary, and is deleted.
    Drop(Housekeeping, Vec<Note>),
    Demote {
        kind: FailoverKind,
        to: Option<MemberName>,
        notes: Vec<Note>,
    },
}

/// A switchover waits until the lock holder has been promoted. After a reboot the holder starts in recovery, and has no
/// shutdown checkpoint to compare a successor with, so releasing the lock could lose the last commits.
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
    // After a loss of DCS data, the request is this member's only permission to be promoted until it has written `/sync`.
    let is_override = kind != FailoverKind::Switchover && request.value.candidate.as_ref() == Some(&view.me.name);
    if is_override && !leads && cluster.is_sync_outdated() && crate::rules::synchronous::is_on(view.settings) {
        return Handling::Nothing;
    }
    if let Some(note) = objection(view, &request.value) {
        notes.push(note);
        return drop_request(request, notes);
    }
    if !leads && kind == FailoverKind::Switchover {
        return Handling::Wait(Note::info(
            "switchover: waiting until this leader has been promoted (a manual failover does not wait)",
        ));
    }
    if let Some(name) = sites::awaited(view, cluster) {
        return wait_for(view, request, name.as_str(), "become a synchronous standby", "");
    }
    let wanted = SuccessorQuery {
        candidate: request.value.candidate.as_ref(),
        site: request.value.site.as_ref(),
        must_have: None,
        kind,
    };
    match find_successors(view, cluster, wanted) {
        Successors::Ask(fact) => Handling::Ask(fact),
        Successors::Yes(found) => {
            if let Some(note) = unaccepted_harm(view, cluster, &request.value, &found.successors) {
                notes.push(note);
                return drop_request(request, notes);
            }
            let streaming = await_streaming(view, cluster, request, wanted, &found.successors)
                .or_else(|| await_reconnection(view, cluster, &request.value));
            if let Some(handling) = streaming.or_else(|| await_replay(view, request, &found.successors)) {
                return handling;
            }
            notes.extend(found.notes);
            Handling::Demote { kind, to: request.value.candidate.clone(), notes }
        }
        Successors::No(why) => {
            if let Some(name) = slow_candidate(view, cluster, &request.value) {
                let act = kind.full_name();
                return Handling::Wait(Note::info(format!("{act}: waiting for the agent of {name} to respond")));
            }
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

/// Nothing holds up the escape from a leader that does not serve.
fn unaccepted_harm(
    view: &View<'_>,
    cluster: &Cluster,
    request: &FailoverRequest,
    successors: &[MemberName],
) -> Option<Note> {
    let mut harms = successors.iter().flat_map(|name| cluster.harms(name).into_iter().map(move |harm| (name, harm)));
    let (name, harm) = harms.find(|(_, harm)| harm.name.is_some_and(|name| request.cancel_for.contains(&name)))?;
    serves(view).then(|| Note::warning(format!("switchover: {name} {}, switchover is not possible", harm.text)))
}

fn serves(view: &View<'_>) -> bool {
    view.live().is_some_and(Live::is_primary) && super::stall::of(view.postgres(), view.settings).is_none()
}

/// A switchover begins only while enough successors stream. A primary that is shutting down accepts no connection, so a
/// standby that is waiting to reconnect would never get the shutdown checkpoint.
fn await_streaming(
    view: &View<'_>,
    cluster: &Cluster,
    request: &Versioned<FailoverRequest>,
    wanted: SuccessorQuery<'_>,
    successors: &[MemberName],
) -> Option<Handling> {
    let live = view.live().filter(|live| live.is_primary() && wanted.kind == FailoverKind::Switchover)?;
    let (streaming, others): (Vec<_>, Vec<_>) = successors.iter().partition(|name| streams(live, cluster, name));
    if !streaming.is_empty() && quorum_missed(view, cluster, wanted, streaming.len()).is_none() {
        return None;
    }
    let others = others.into_iter().map(MemberName::as_str).collect::<Vec<_>>().join(", ");
    Some(wait_for(view, request, &others, "stream", " from this primary"))
}

/// A manual failover accepts a loss, but first gives a candidate that is only reconnecting the time to avoid it.
fn await_reconnection(view: &View<'_>, cluster: &Cluster, request: &FailoverRequest) -> Option<Handling> {
    let live = view.live().filter(|live| live.is_primary() && accepts_any_lag(view, cluster))?;
    let name = request.candidate.as_ref().filter(|name| !streams(live, cluster, name))?;
    let note = || Note::info(format!("manual failover: waiting for {name} to stream from this primary"));
    (!has_timed_out(view, request)).then(|| Handling::Wait(note()))
}

/// Whether the request is a manual failover whose candidate may lack any amount of WAL, as behind a closed port. Under
/// a quorum failsafe that candidate would need votes, and a stalled leader hands over by its own rules.
pub fn accepts_any_lag(view: &View<'_>, cluster: &Cluster) -> bool {
    let is_named = |request: &FailoverRequest| request.leader.is_none() && request.candidate.is_some();
    cluster.failover.as_ref().is_some_and(|request| is_named(&request.value))
        && !failsafe::is_quorum_failsafe(cluster)
        && super::stall::of(view.postgres(), view.settings).is_none()
}

/// A healthy primary serves on while its successor has much to replay, because the promotion would wait for that. The
/// leader race does not compare replay, so each successor with the highest priority is awaited. A slow one does not
/// rule the switchover out if another is quick, because its replay may be delayed on purpose.
fn await_replay(view: &View<'_>, request: &Versioned<FailoverRequest>, successors: &[MemberName]) -> Option<Handling> {
    if !serves(view) || request.value.kind() != FailoverKind::Switchover {
        return None;
    }
    let responses = view.observed.gathered.peers.as_ref()?;
    let mut statuses = successors.iter().filter_map(|name| {
        if let PeerResponse::Answered(status) = responses.get(name)? { Some((name, status)) } else { None }
    });
    let priority = statuses.clone().map(|(_, status)| status.tags.failover_priority()).max()?;
    let has_quick =
        statuses.clone().any(|(_, it)| it.tags.failover_priority() == priority && it.replay_backlog().is_none());
    statuses.find_map(|(name, status)| {
        let first = view.state.leader.first_responses.get(name);
        let (first, waited) = first.map_or((status, Duration::ZERO), |(first, at)| (first, view.now.mono.since(*at)));
        let left =
            status.slow_replay(first.replayed, waited).filter(|_| status.tags.failover_priority() == priority)?;
        if waited < Wait::CandidateReplay.fixed_limit() {
            // The first amount, so that the log gets one line.
            let left = first.replay_backlog().unwrap_or(left).pretty();
            return Some(Handling::Wait(Note::info(format!("switchover: waiting for {name} to replay {left} of WAL"))));
        }
        let why =
            format!("switchover: {name} still has {} of WAL to replay, switchover is not possible", left.pretty());
        (!has_quick).then(|| drop_request(request, vec![Note::warning(why)]))
    })
}

/// Waits until the members have done `what`, or drops the request if that takes too long.
fn wait_for(
    view: &View<'_>,
    request: &Versioned<FailoverRequest>,
    members: &str,
    what: &str,
    detail: &str,
) -> Handling {
    if !has_timed_out(view, &request.value) {
        return Handling::Wait(Note::info(format!("switchover: waiting for {members} to {what}{detail}")));
    }
    let seconds = Wait::Reconnect.fixed_limit().as_secs();
    let why = format!("switchover: {members} did not {what} within {seconds} s, switchover is not possible");
    drop_request(request, vec![Note::warning(why)])
}

/// A candidate that may be streaming, and whose agent did not respond in time. It is queried again, because a busy
/// host can miss one short timeout.
fn slow_candidate<'v>(view: &View<'v>, cluster: &Cluster, request: &FailoverRequest) -> Option<&'v MemberName> {
    let responses = view.observed.gathered.peers.as_ref().filter(|_| !has_timed_out(view, request))?;
    responses.iter().find_map(|(name, response)| {
        let is_wanted = request.is_for(name, cluster);
        let may_stream = view.live().map_or(view.is_primary(), |live| streams(live, cluster, name));
        (is_wanted && may_stream && matches!(response, PeerResponse::Unreachable { .. })).then_some(name)
    })
}

/// Whether a request has waited long enough for its candidate. A scheduled one waits until it is stale.
fn has_timed_out(view: &View<'_>, request: &FailoverRequest) -> bool {
    let since = view.state.leader.request_seen.as_ref().filter(|_| request.scheduled_at.is_none());
    since.is_some_and(|(_, since)| view.now.mono.since(*since) >= Wait::Reconnect.fixed_limit())
}

/// The member's own key may be a `loop_wait` old, so it counts only for one that streams through another member.
fn streams(live: &Live, cluster: &Cluster, name: &MemberName) -> bool {
    let is_sent_wal = live.replication.iter().any(|sender| {
        let is_active = matches!(sender.state.as_str(), "streaming" | "catchup");
        is_active && sender.name_conflict.is_none() && name.is_application(&sender.application_name)
    });
    let cascades = |member: &Arc<Member>| {
        member.tags.replicatefrom().is_some() && member.replication_state.as_deref() == Some("streaming")
    };
    is_sent_wal || cluster.members.get(name).is_some_and(cascades)
}

/// A standby that is waiting to reconnect does so at once, because a switchover, an upgrade or a commit waits for it.
pub fn on_standby(view: &View<'_>, cluster: &Cluster) -> Vec<Housekeeping> {
    let is_disconnected = view.live().and_then(Live::standby).is_some_and(|standby| standby.receiver.is_none());
    let is_awaited = is_planned(view, cluster)
        || view.state.upgrade.is_in(tamada_model::UpgradePhase::Starting)
        || awaited_standby::must_reconnect(view, cluster);
    (is_disconnected && is_awaited).then_some(Housekeeping::ReconnectNow).into_iter().collect()
}

/// The request that applies now. A request scheduled for later is ignored, or an unrelated demotion that is abandoned
/// would delete it. An overdue request still applies, because stopping PostgreSQL takes time.
pub fn request_for_now<'c>(view: &View<'_>, cluster: &'c Cluster) -> Option<&'c Versioned<FailoverRequest>> {
    cluster.failover.as_ref().filter(|request| {
        let kind = request.value.kind();
        match due(request.value.scheduled_at.as_ref(), kind.short_name(), view.now.wall, view.settings.loop_wait) {
            Due::Later(_) => false,
            Due::Unscheduled | Due::Now(_) | Due::Stale(_) => true,
        }
    })
}

/// The request is not scheduled, or for less than a `loop_wait` from now. That margin also covers the difference
/// between the members' clocks.
pub fn is_imminent(view: &View<'_>, request: &FailoverRequest) -> bool {
    let at = request.scheduled_at.as_ref().and_then(|schedule| schedule.at);
    at.is_none_or(|at| at.seconds_from(view.now.wall) <= view.settings.loop_wait.as_secs_f64())
}

/// The request that the leader race follows. A switchover to a site has no part in a failover before its time. Other
/// scheduled requests do, because members that run Patroni follow them and would wait for a member that does not.
pub fn request_in_race<'c>(view: &View<'_>, cluster: &'c Cluster) -> Option<&'c FailoverRequest> {
    let request = cluster.failover.as_ref().map(|request| &request.value);
    request.filter(|request| request.site.is_none() || is_imminent(view, request))
}

fn drop_request(request: &Versioned<FailoverRequest>, mut notes: Vec<Note>) -> Handling {
    notes.push(Note::info("Cleaning up failover key"));
    Handling::Drop(Housekeeping::ClearFailover(request.version.clone()), notes)
}

/// The log line that explains why the request is invalid for this leader.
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
    // Only pg_controldata tells where the WAL ends after the stop.
    let error = view.control_error().filter(|_| request.kind() == FailoverKind::Switchover && view.is_primary())?;
    Some(Note::warning(format!("switchover is not possible without pg_controldata: {error}")))
}

fn title_case(act: &str) -> String {
    act.split(' ')
        .map(|word| {
            word.chars().next().map_or(String::new(), |c| c.to_uppercase().chain(word.chars().skip(1)).collect())
        })
        .collect::<Vec<String>>()
        .join(" ")
}

/// A switchover is due, so no commit may be lost. Always false in a standby cluster, whose DCS keys do not describe its
/// current WAL.
pub fn is_planned(view: &View<'_>, cluster: &Cluster) -> bool {
    let request = request_for_now(view, cluster).filter(|_| view.settings.standby_cluster.is_none());
    request.is_some_and(|request| request.value.leader.is_some())
}

fn is_switchover(cluster: &Cluster) -> bool {
    cluster.failover.as_ref().is_some_and(|request| request.value.leader.is_some())
}

/// How a request affects this member's candidacy while there is no leader.
#[derive(Clone, PartialEq, Debug)]
pub enum RequestEffect {
    /// The race proceeds as if there were no request.
    Ignored,
    Candidacy(Candidacy),
}

/// In synchronous mode a switchover goes only to a member in `/sync`, also in pause. If all of those are tagged
/// `nofailover`, the quorum vote decides as after a failure; otherwise the cluster would stay without a leader.
pub fn without_leader(view: &View<'_>, cluster: &Cluster, request: &FailoverRequest) -> RequestEffect {
    let me = &view.me.name;
    let electorate = Election::of(view, cluster).voters().filter(|_| request.leader.is_some());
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

/// How long to wait for the last WAL to arrive. A WAL receiver would wait a minute for a dead host.
const LAST_WAL_TIMEOUT: Duration = Duration::from_secs(2);

/// This member is the requested candidate, and is normally not compared with the others. A manual failover accepts data
/// loss.
///
/// Unlike in Patroni, a switchover is checked further, because the request can be changed, or the leader can fail,
/// after the leader has checked the candidate. The candidate enters the normal race if it lacks the last published
/// position. So it does under quorum commit, and in synchronous mode after a restore from a backup, where that position
/// says nothing about later commits. Its timeline is also checked for an ID collision.
fn named_candidate(view: &View<'_>, cluster: &Cluster, request: &FailoverRequest) -> Candidacy {
    let mine = view.live().map(Live::wal_position).unwrap_or_default();
    if failsafe::is_quorum_failsafe(cluster) && predates_lock_loss(view, cluster) {
        let late = "manual failover: requested before the leader lock expired, so quorum votes are required; request it again to override";
        let notes = if request.leader.is_none() { vec![Note::warning(late)] } else { Vec::new() };
        return with_notes(notes, as_after_a_failure(view, cluster, None));
    }
    if request.leader.is_none() {
        return Candidacy::Eligible(Vec::new());
    }
    let published_is_sufficient = match Election::of(view, cluster) {
        Election::Async => true,
        Election::Sync(_) => view.state.postgres.caught_up != CaughtUp::NotSinceRestored,
        Election::Quorum(_) => false,
    };
    if published_is_sufficient && has_published(cluster, view.timeline(), mine) {
        return race::check_timeline_collision(view, cluster).unwrap_or(Candidacy::Eligible(Vec::new()));
    }
    match request.leader.as_ref() == Some(&view.me.name) {
        true => as_after_a_failure(view, cluster, None),
        false => without_candidate(view, cluster, request),
    }
}

/// The request may have been made while there was still a leader. Such a request does not override the failsafe check:
/// that leader may have lost the DCS before reading it, and may still run on a failsafe lease. A request made after the
/// lock expired is a deliberate override.
pub fn predates_lock_loss(view: &View<'_>, cluster: &Cluster) -> bool {
    let request = cluster.failover.as_ref().map(|request| &request.version);
    view.state.leaderless.first_request.as_ref().is_some_and(|first| first.as_ref() == request)
}

/// The position has reached the published one on the same timeline. Positions on different timelines are not
/// comparable.
fn has_published(cluster: &Cluster, timeline: Option<Timeline>, position: Lsn) -> bool {
    cluster.latest_timeline().is_none_or(|last| timeline == Some(last)) && position >= cluster.status.optime
}

/// This member is behind the published position or the cluster's timeline. The last promotion may not be in `/history`
/// yet.
fn lacks_published(view: &View<'_>, cluster: &Cluster) -> bool {
    let mine = race::own_effective_position(view, cluster).unwrap_or_default();
    mine < cluster.status.optime || view.timeline() < cluster.timeline()
}

/// This member lacks the published position, and the lock was released so recently that the WAL may still arrive.
fn behind_published(view: &View<'_>, cluster: &Cluster) -> Option<Ineligible> {
    let published = cluster.status.optime;
    let mine = race::own_effective_position(view, cluster).unwrap_or_default();
    (lacks_published(view, cluster) && may_yet_arrive(view))
        .then_some(Ineligible::BehindPublishedPosition { mine, published })
}

fn may_yet_arrive(view: &View<'_>) -> bool {
    let waited = view.state.leaderless.since.map_or(Duration::ZERO, |opened| view.now.mono.since(opened));
    waited < LAST_WAL_TIMEOUT
}

/// How long a member that a switchover does not need leaves the DCS and the other members to those that it needs.
/// Otherwise each step makes all members read all keys and query each other, which grows with the square of their number.
pub fn head_start(me: &MemberName, cluster: &Cluster) -> Option<Duration> {
    const SMALL_CLUSTER: usize = 5;
    const HEAD_START: Duration = Duration::from_millis(500);
    let request = &cluster.failover.as_ref()?.value;
    let is_needed = [request.leader.as_ref()?, request.candidate.as_ref()?].contains(&me)
        || cluster.leader_name() == Some(me)
        || cluster.sync.as_ref().is_some_and(|sync| sync.value.includes(me));
    let is_under_way = request.scheduled_at.is_none() || cluster.is_unlocked();
    (cluster.members.len() > SMALL_CLUSTER && is_under_way && !is_needed).then_some(HEAD_START)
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
    // The `/sync` rule also applies when the requested candidate cannot take over.
    let excluded = Election::of(view, cluster).excludes(&view.me.name, false);
    if let Some(ineligible) = excluded {
        return RequestEffect::Candidacy(Candidacy::ineligible(ineligible));
    }
    let waited = view.state.leaderless.since.map_or(Duration::ZERO, |opened| view.now.mono.since(opened));
    if head_start(&view.me.name, cluster).is_some_and(|head_start| waited < head_start) {
        let cause = Ineligible::CandidateIsAnother { candidate: candidate.clone() };
        return RequestEffect::Candidacy(Candidacy::ineligible(cause));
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

/// The race when the request has no usable candidate. Unlike in Patroni, `maximum_lag_on_failover` still applies: a
/// request for another member does not permit data loss on this one.
///
/// The former leader of a switchover defers to the others. If none can take over, it enters the normal race with all
/// its checks, because it may have held the lock without ever being promoted, and be far behind.
fn without_candidate(view: &View<'_>, cluster: &Cluster, request: &FailoverRequest) -> Candidacy {
    if request.leader.as_ref() == Some(&view.me.name) {
        let wanted = SuccessorQuery {
            candidate: None,
            site: None,
            must_have: wal_required_of_successor(view, cluster),
            kind: request.kind(),
        };
        return match find_successors(view, cluster, wanted) {
            Successors::Ask(fact) => Candidacy::Ask(fact),
            Successors::Yes(found) => Candidacy::Ineligible(
                Ineligible::OldLeaderOfSwitchover { successors: found.successors.len() },
                found.notes,
            ),
            Successors::No(notes) => with_notes(notes, as_after_a_failure(view, cluster, None)),
        };
    }
    // The former leader released the lock because some member has all its WAL. That member may be too slow to veto, so
    // a member with less WAL waits.
    match behind_published(view, cluster) {
        Some(behind) if request.leader.is_some() => Candidacy::ineligible(behind),
        Some(_) | None => {
            // The former leader is left out of the comparison only if this member has its published position.
            let excluded = request.leader.as_ref().filter(|_| !lacks_published(view, cluster));
            as_after_a_failure(view, cluster, excluded)
        }
    }
}

/// The WAL that a successor needs in order to win while this former leader is reachable. A member that lacks the
/// published position queries the former leader, as does every member under quorum commit, and loses if it is behind.
fn wal_required_of_successor(view: &View<'_>, cluster: &Cluster) -> Option<FinalPosition> {
    let own = view.live().map(Live::wal_position)?;
    let by_votes = Election::of(view, cluster).is_quorum();
    let published = cluster.status.optime;
    // The rest of the shutdown checkpoint record follows the published position, and no successor needs it.
    let ended = (published..=published + WalBytes::new(MAX_SHUTDOWN_RECORD)).contains(&own);
    Some(FinalPosition { timeline: view.timeline(), lsn: if ended && !by_votes { published } else { own } })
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
        // Query all members at once, so that no second round is needed if the candidate is ineligible.
        let mut members = race::members_to_ask(view, cluster, None);
        members.extend(Some((name.clone(), member.clone())).filter(|(_, member)| member.api_url.is_some()));
        return match race::peer_queries(view, cluster, &members) {
            questions if questions.is_empty() => Health::Bad(ineligible_note(act, name, "not reachable")),
            questions => Health::Ask(Fact::Peers(questions)),
        };
    };
    let obstacle_of = |status: &PeerStatus| {
        status.promotion_obstacle(false).filter(|obstacle| is_switchover(cluster) || !status.is_last_resort(obstacle))
    };
    match answers.get(name) {
        Some(PeerResponse::Answered(status)) => match obstacle_of(status) {
            None if is_switchover(cluster) && cluster.collides_with(status.fingerprint) => {
                Health::Bad(ineligible_note(act, name, "on a different timeline with the same ID as the leader's"))
            }
            None if lags(view, cluster, status) => Health::Bad(ineligible_note(act, name, "too far behind")),
            None if is_excluded(view, cluster, name) => Health::Bad(ineligible_note(act, name, "not synchronous")),
            None if needs_votes(view, cluster, name) && !may_yet_arrive(view) => {
                Health::Bad(ineligible_note(act, name, "not elected"))
            }
            None => Health::Good,
            Some(obstacle) => Health::Bad(Note::warning(format!("{act}: member {name} {}", obstacle.summary()))),
        },
        Some(PeerResponse::Unreachable { .. } | PeerResponse::WithoutWal { .. } | PeerResponse::Starting) | None => {
            Health::Bad(ineligible_note(act, name, "not reachable"))
        }
    }
}

/// A lagging switchover candidate enters the normal race (see [`named_candidate`]), so the others do not wait for it.
fn lags(view: &View<'_>, cluster: &Cluster, status: &PeerStatus) -> bool {
    let switchover = is_switchover(cluster);
    let position = race::effective_position(view, cluster, status.wal());
    let lacks = !has_published(cluster, status.timeline, status.position) && !may_yet_arrive(view);
    switchover && (lacks || cluster.status.optime - position > view.settings.maximum_lag_on_failover)
}

/// The others do not wait for a switchover candidate that is not in `/sync`, since it cannot be elected. Patroni waits,
/// and stays without a leader.
fn is_excluded(view: &View<'_>, cluster: &Cluster, name: &MemberName) -> bool {
    let switchover = is_switchover(cluster);
    switchover && Election::of(view, cluster).excludes(name, true).is_some()
}

/// The candidate needs quorum votes, or a response from every member in `/failsafe`, and may never get them. The others
/// wait for it only for `LAST_WAL_TIMEOUT`, or the cluster could stay without a leader.
fn needs_votes(view: &View<'_>, cluster: &Cluster, name: &MemberName) -> bool {
    let by_votes = Election::of(view, cluster).is_quorum();
    let must_reach_all = failsafe::is_unlisted(view, cluster, name);
    let must_reach_all = must_reach_all && (is_switchover(cluster) || predates_lock_loss(view, cluster));
    by_votes && is_switchover(cluster) || must_reach_all || failsafe::is_quorum_failsafe(cluster)
}

fn ineligible_note(act: &str, name: &MemberName, why: &str) -> Note {
    Note::warning(format!("{act}: member {name} is {why}"))
}

/// Whether any member could take over.
#[derive(Clone, PartialEq, Debug)]
pub enum Successors {
    Ask(Fact),
    Yes(Found),
    No(Vec<Note>),
}

/// The members that could take over, and why the others cannot.
#[derive(Clone, PartialEq, Debug)]
pub struct Found {
    pub successors: Vec<MemberName>,
    pub notes: Vec<Note>,
}

#[derive(Clone, Copy, Debug)]
pub struct SuccessorQuery<'a> {
    pub candidate: Option<&'a MemberName>,
    pub site: Option<&'a Site>,
    /// The WAL that a successor must have; `None`: `maximum_lag_on_failover` applies.
    pub must_have: Option<FinalPosition>,
    pub kind: FailoverKind,
}

impl<'a> SuccessorQuery<'a> {
    /// A member that the request allows, with all WAL of the stopped leader.
    pub fn after_shutdown(request: Option<&'a Versioned<FailoverRequest>>, end: FinalPosition) -> Self {
        Self {
            candidate: request.and_then(|request| request.value.candidate.as_ref()),
            site: request.and_then(|request| request.value.site.as_ref()),
            must_have: Some(end),
            kind: FailoverKind::Switchover,
        }
    }
}

pub fn find_successors(view: &View<'_>, cluster: &Cluster, wanted: SuccessorQuery<'_>) -> Successors {
    // Slots count only before PostgreSQL is stopped. A manual failover accepts their loss.
    let keeps_slots = wanted.kind == FailoverKind::Switchover && wanted.must_have.is_none();
    let slots = slots::must_survive(view, cluster).filter(|_| keeps_slots).unwrap_or_default();
    let rule = CandidateRule { slots: &slots, ..candidate_rule(view, cluster, wanted.must_have) };
    let mut candidates: Members = cluster.members.clone();
    candidates.retain(|name, member| {
        wanted.candidate.is_none_or(|named| named == name)
            && wanted.site.is_none_or(|site| member.site.as_ref() == Some(site))
            && rule.obstacles_in_keys(name, member).next().is_none()
    });
    if candidates.is_empty() {
        let note = Note::warning(format!("{}: candidates list is empty", wanted.kind.full_name()));
        return Successors::No(vec![note]);
    }
    let Some(answers) = &view.observed.gathered.peers else {
        return Successors::Ask(Fact::Peers(race::peer_queries(view, cluster, &candidates)));
    };
    let mut notes = Vec::new();
    let (mut successors, mut is_blocked) = (Vec::new(), false);
    for name in candidates.keys() {
        match rule.obstacle_in_response(answers.get(name)) {
            None => successors.push(name.clone()),
            Some(obstacle) => {
                is_blocked |= obstacle.blocks_open_race();
                notes.push(Note::info(obstacle.log_line(name)));
            }
        }
    }
    if is_blocked {
        notes.push(Note::info(format!("Hint: {}", Obstacle::slots_hint(view.me.group))));
        return Successors::No(notes);
    }
    if let Some(note) = quorum_missed(view, cluster, wanted, successors.len()) {
        notes.push(note);
        return Successors::No(notes);
    }
    if successors.is_empty() { Successors::No(notes) } else { Successors::Yes(Found { successors, notes }) }
}

/// Whether the leader race would elect another member once this stalled leader is fenced.
///
/// That asks less than a switchover. In synchronous mode the lag does not count, and a member that cannot be promoted
/// still votes. Requiring more would leave the cluster without writes beside a member that could take them.
pub fn successors_of_stalled(view: &View<'_>, cluster: &Cluster, check: &tamada_model::Overdue) -> Successors {
    let others = race::members_to_ask(view, cluster, None);
    let Some(answers) = &view.observed.gathered.peers else {
        let queries = race::peer_queries(view, cluster, &others);
        return if queries.is_empty() { Successors::No(Vec::new()) } else { Successors::Ask(Fact::Peers(queries)) };
    };
    let mut rule = candidate_rule(view, cluster, None);
    if Election::of(view, cluster).is_synchronous() {
        let listed_in = cluster.sync.as_ref().map(|sync| &sync.value);
        rule = CandidateRule { listed_in, checks_restored: true, wal: RequiredWal::Any, ..rule };
    }
    let (mut successors, mut notes) = (Vec::new(), Vec::new());
    for (name, member) in cluster.members.iter().filter(|(name, _)| **name != view.me.name) {
        match rule.obstacle(name, member, answers.get(name)) {
            Some(obstacle) => notes.push(Note::info(obstacle.log_line(name))),
            None if answers.get(name).is_some_and(|peer| !super::stall::is_spared(peer, check, view)) => {
                notes.push(Note::info(format!("Member {name} has not passed a login check during this stall")));
            }
            None if !race::would_get_votes(view, cluster, name, answers) => {
                notes.push(Note::info(format!("Member {name} would not get enough quorum votes")));
            }
            None => successors.push(name.clone()),
        }
    }
    if successors.is_empty() { Successors::No(notes) } else { Successors::Yes(Found { successors, notes }) }
}

/// Too few members are left to reach the quorum.
fn quorum_missed(view: &View<'_>, cluster: &Cluster, wanted: SuccessorQuery<'_>, successors: usize) -> Option<Note> {
    let is_open = wanted.candidate.is_none() && wanted.site.is_none();
    let voters = Election::of(view, cluster).voters().filter(|voters| voters.is_quorum() && is_open)?;
    (successors <= voters.quorum())
        .then(|| Note::info(format!("Quorum requirement {} can not be reached", voters.quorum())))
}

/// What this member requires of a successor. In synchronous mode a switchover is limited to the members in `/sync`, but
/// a manual failover is not. Nor does the lag of its candidate count, which may be unable to connect to this primary.
fn candidate_rule<'a>(view: &'a View<'_>, cluster: &'a Cluster, must_have: Option<FinalPosition>) -> CandidateRule<'a> {
    let failover =
        cluster.failover.as_ref().is_some_and(|request| request.value.kind() == FailoverKind::ManualFailover);
    let is_synchronous = Election::of(view, cluster).is_synchronous();
    let sync = cluster.sync.as_ref().map(|sync| &sync.value).filter(|_| is_synchronous && !failover);
    let rule = CandidateRule::for_handover(cluster, view.settings.into(), sync, view.live());
    CandidateRule {
        leader: Some(&view.me.name),
        accepts_last_resort: failover && super::stall::of(view.postgres(), view.settings).is_some(),
        checks_restored: is_synchronous && is_switchover(cluster),
        wal: must_have
            .map_or(if accepts_any_lag(view, cluster) { RequiredWal::Any } else { rule.wal }, RequiredWal::All),
        ..rule
    }
}
