//! The cluster's history according to the DCS, and how much of a member's WAL counts against it.

use std::cmp::Ordering;

use crate::{Cluster, LeaderTimeline, Lineage, Lsn, Timeline, TimelineFingerprint, WalPoint};

/// What a member reports about its WAL. Patroni reports no history, and Tamada only the recent switch points.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReportedWal<'a> {
    pub timeline: Option<Timeline>,
    pub position: Lsn,
    pub history: &'a [WalPoint],
    pub fingerprint: Option<TimelineFingerprint>,
}

impl ReportedWal<'_> {
    /// The part before the first timeline that is later than this one; `None` if the history does not reach back so far.
    pub fn until_leaving(self, timeline: Timeline) -> Option<Self> {
        let index = self.history.iter().rposition(|point| point.timeline <= timeline)?;
        let (left, history) = (self.history[index], &self.history[..index]);
        Some(Self { timeline: Some(left.timeline), position: left.lsn, history, fingerprint: None })
    }
}

/// The history that the next leader should continue, from `/history`, `/status` and, under quorum commit, `/sync`.
#[derive(Clone, Debug)]
pub struct ReferenceHistory {
    published: Lineage,
    /// The timeline on which the last leader acknowledged commits, published or not.
    leader: Option<LeaderTimeline>,
}

impl ReferenceHistory {
    pub fn new(cluster: &Cluster, leader: Option<LeaderTimeline>) -> Self {
        let entries = cluster.history.iter().flat_map(|history| &history.value);
        let points =
            entries.filter_map(|entry| Some(WalPoint { timeline: Timeline::new(entry.timeline)?, lsn: entry.lsn }));
        Self { published: Lineage::new(points, cluster.latest_timeline().unwrap_or(Timeline::FIRST)), leader }
    }

    /// Cuts off a timeline that no elected leader can have begun. Returns `None` if its fork is unknown.
    ///
    /// Otherwise a standby that followed a manually promoted member could look ahead of the voter that has the last
    /// commits, count its vote, and be elected without them.
    pub fn without_unelected<'a>(&self, wal: ReportedWal<'a>) -> Option<ReportedWal<'a>> {
        // A Patroni leader leaves the timeline in `/sync` unchanged, so it may be outdated.
        let leader = self.leader.filter(|leader| leader.timeline >= self.published.timeline());
        match leader.filter(|leader| wal.timeline > Some(leader.timeline) && !self.may_follow_promotion(wal)) {
            Some(leader) => wal.until_leaving(leader.timeline),
            None => Some(wal),
        }
    }

    /// A leader can fail before it publishes its timeline. `/sync` then says only where that timeline may begin.
    fn may_follow_promotion(&self, wal: ReportedWal<'_>) -> bool {
        let Some(LeaderTimeline { timeline, promoted_from: Some(from) }) = self.leader else { return false };
        wal.timeline > Some(timeline)
            && wal.until_leaving(timeline).is_none_or(|left| left.timeline == Some(timeline) && left.position >= from)
    }

    /// A standby reports the timeline that it replays, and the position that it has received. A slow one therefore
    /// reports the old timeline after it has confirmed commits on the new one.
    pub fn may_have_received_later_timeline(&self, wal: ReportedWal<'_>, replayed: Lsn) -> bool {
        let Some(timeline) = wal.timeline else { return false };
        let is_left = timeline < self.published.timeline() || self.leader.is_some_and(|last| timeline < last.timeline);
        let earliest_fork = match is_left {
            true => Some(self.published.switch_point(timeline).unwrap_or_default()),
            false => self.leader.filter(|last| last.timeline == timeline).and_then(|last| last.promoted_from),
        };
        earliest_fork.is_some_and(|fork| wal.position > fork.max(replayed))
    }

    /// Which of two members is on the more current timeline. A timeline that is in neither `/history` nor `/status`
    /// gives no advantage, but WAL past a switch point in `/history` is abandoned in any case.
    pub fn compare_timelines(&self, one: ReportedWal<'_>, other: ReportedWal<'_>) -> Ordering {
        let supersedes = |later: ReportedWal<'_>, earlier: ReportedWal<'_>| {
            let Some((new, old)) = later.timeline.zip(earlier.timeline) else { return false };
            let is_past = |left| earlier.position > left && later.position >= left;
            let last = self.published.timeline();
            new > old && (last >= new || last > old && self.published.switch_point(old).is_none_or(is_past))
        };
        supersedes(one, other).cmp(&supersedes(other, one))
    }
}
