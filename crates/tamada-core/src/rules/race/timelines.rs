//! Compares WAL positions across timelines: how much of a member's WAL is part of the cluster's history.

use std::cmp::Ordering;

use tamada_model::{Cluster, LeaderTimeline, Lsn, PeerStatus, Timeline};

use crate::rules::divergence::timelines_collide;
use crate::rules::synchronous::election::sync_voters;
use crate::types::view::View;

/// The cluster's latest known timeline. `/history` only names the parent timeline, and a promotion can skip an ID, so
/// the timeline in `/status` counts too.
pub fn cluster_timeline(cluster: &Cluster) -> Option<Timeline> {
    let published = cluster.status.timeline.or(cluster.status.fingerprint.map(|origin| origin.timeline));
    cluster.timeline().max(published)
}

/// See [`Cluster::effective_position`]. A standby cluster is exempt, because `/history` does not describe its source.
pub fn effective_position(view: &View<'_>, cluster: &Cluster, timeline: Option<Timeline>, position: Lsn) -> Lsn {
    match view.settings.standby_cluster {
        None => cluster.effective_position(timeline, position),
        Some(_) => position,
    }
}

/// This member's effective position; `None` if PostgreSQL cannot be queried.
pub fn own_effective_position(view: &View<'_>, cluster: &Cluster) -> Option<Lsn> {
    view.live().map(|live| effective_position(view, cluster, view.timeline(), live.wal_position()))
}

/// A standby cluster follows its source's timelines, which the DCS keys do not describe.
pub(super) fn checks_timeline(view: &View<'_>) -> bool {
    let is_primary_cluster = view.settings.standby_cluster.is_none();
    view.settings.check_timeline && is_primary_cluster
}

/// A WAL position with its timeline.
#[derive(Clone, Copy, Debug)]
pub(super) struct WalPoint {
    pub timeline: Option<Timeline>,
    pub position: Lsn,
}

/// Under quorum commit, caps a position at the point where its history left the timeline on which commits were
/// acknowledged, unless it may have followed a leader elected since. Returns `None` if that point is unknown.
///
/// Otherwise a standby that followed a manually promoted member could look ahead of the voter that has the last
/// commits, count its vote, and be elected without them.
pub(super) fn acknowledged_point(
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

pub(super) fn peer_point(view: &View<'_>, cluster: &Cluster, status: &PeerStatus) -> Option<WalPoint> {
    let point = WalPoint { timeline: status.timeline, position: status.position };
    acknowledged_point(view, cluster, point, &status.history)
}

/// Where this history left `timeline`, or its last timeline before that one.
pub(super) fn fork_point(history: &[(Timeline, Lsn)], timeline: Timeline) -> Option<WalPoint> {
    let (parent, left) = history.iter().rfind(|(parent, _)| *parent <= timeline)?;
    Some(WalPoint { timeline: Some(*parent), position: *left })
}

/// Which of two members is on the more current timeline.
pub(super) enum ByTimeline {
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
pub(super) fn compare_timelines(cluster: &Cluster, their: WalPoint, own: WalPoint) -> ByTimeline {
    let (Some(theirs), Some(mine)) = (their.timeline, own.timeline) else {
        return ByTimeline::Neither;
    };
    let cluster_tl = cluster_timeline(cluster);
    // A position counts only up to its timeline's switch point, and not at all if that point is unknown.
    let is_abandoned = |timeline, position, others| {
        let is_superseded = |left| position > left && others >= left;
        cluster_tl > Some(timeline) && cluster.switch_point(timeline).is_none_or(is_superseded)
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

/// The peer's timeline has the cluster's ID but another fingerprint.
pub fn collides_with_cluster(cluster: &Cluster, status: &PeerStatus) -> bool {
    cluster.collides_with(status.fingerprint)
}

/// The peer's timeline has the local ID but another fingerprint, and a compared point lies on one of the two. Two members
/// that were promoted manually can be compared by their [`acknowledged_point`], which precedes both promotions.
pub(super) fn collides_with_local(view: &View<'_>, status: &PeerStatus, theirs: WalPoint, mine: WalPoint) -> bool {
    let are_earlier = theirs.timeline < status.timeline && mine.timeline < view.timeline();
    !are_earlier && timelines_collide(view.fingerprint(), status.fingerprint)
}

/// Whether a peer on this timeline passes `check_timeline`.
pub(super) fn passes_check_timeline(view: &View<'_>, cluster: &Cluster, theirs: Option<Timeline>) -> bool {
    let checks = view.settings.check_timeline && view.settings.standby_cluster.is_none();
    !checks || cluster.timeline().is_none_or(|last| theirs.is_some_and(|theirs| theirs >= last))
}
