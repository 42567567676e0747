//! The cluster's history according to the DCS, and how much of a member's WAL counts against it.

use std::cmp::Ordering;

use crate::{Cluster, LeaderTimeline, Lineage, Lsn, Relation, Timeline, TimelineFingerprint, WalPoint};

/// What a member reports about its WAL. Patroni reports no history, and Tamada only the recent switch points.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReportedWal<'a> {
    pub timeline: Option<Timeline>,
    pub position: Lsn,
    pub replayed: Lsn,
    /// See [`crate::PeerStatus::newest_timeline`].
    pub newest_timeline: Option<Timeline>,
    pub history: &'a [WalPoint],
    pub fingerprint: Option<TimelineFingerprint>,
}

impl<'a> ReportedWal<'a> {
    /// The switch points that a member reports to its peers.
    pub fn recent(history: &'a [WalPoint]) -> &'a [WalPoint] {
        &history[history.len().saturating_sub(5)..]
    }

    /// The part before the first timeline that is later than this one; `None` if the history does not reach back so far.
    pub fn until_leaving(self, timeline: Timeline) -> Option<Self> {
        let index = self.history.iter().rposition(|point| point.timeline <= timeline)?;
        let (left, history) = (self.history[index], &self.history[..index]);
        Some(Self { timeline: Some(left.timeline), position: left.lsn, history, fingerprint: None, ..self })
    }

    /// A standby reports the timeline that it replays, and the position that it has received. A slow one therefore
    /// reports the old timeline after it has confirmed commits on the new one. It cannot have done so without that
    /// timeline's history file.
    fn may_end_on_later_timeline(self) -> bool {
        self.position > self.replayed && self.newest_timeline != self.timeline
    }

    /// Whether replay may still show that this member is ahead of one that it seems to be behind.
    pub fn may_overtake(self, other: Self) -> bool {
        let left = other.history.iter().find(|point| Some(point.timeline) == self.timeline);
        let has_diverged = left.is_some_and(|left| self.replayed > left.lsn);
        self.may_end_on_later_timeline()
            && (self.newest_timeline > other.timeline || self.position > other.position && !has_diverged)
    }

    /// A member that reports no history is taken to be on the other's timeline with that ID, if there is one. A guess
    /// from `/history`, which may be outdated, would look like a fork between the two.
    fn completed_from(self, other: Self) -> Self {
        let ancestor = self.timeline.and_then(|timeline| other.until_leaving(timeline));
        let same = ancestor.into_iter().chain([other]).find(|wal| wal.timeline == self.timeline);
        same.filter(|_| self.history.is_empty()).map_or(self, |same| Self { history: same.history, ..self })
    }
}

/// How a peer ranks against a candidate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rank {
    NewerTimeline { theirs: Timeline, mine: Timeline },
    MoreWal { theirs: Lsn, mine: Lsn },
    Equal,
    Lower,
}

impl Rank {
    pub fn is_higher(self) -> bool {
        matches!(self, Rank::NewerTimeline { .. } | Rank::MoreWal { .. })
    }
}

/// The history that the next leader should continue, from `/history`, `/status` and, under quorum commit, `/sync`.
#[derive(Clone, Debug)]
pub struct ReferenceHistory {
    published: Lineage,
    /// The timeline on which the last leader acknowledged commits, published or not.
    leader: Option<LeaderTimeline>,
    /// That timeline, unless a later one is published.
    last_elected: Option<Timeline>,
}

impl ReferenceHistory {
    /// A Patroni leader leaves the timeline in `/sync` unchanged, so one below the published timeline is outdated,
    /// unless `/status` confirms it. A recorded promotion always counts: the published timeline may be its result,
    /// because `/status` is written first, but may also be an earlier leader's that the promotion has abandoned.
    pub fn new(cluster: &Cluster, leader: Option<LeaderTimeline>) -> Self {
        let entries = cluster.history.iter().flat_map(|history| &history.value);
        let points =
            entries.filter_map(|entry| Some(WalPoint { timeline: Timeline::new(entry.timeline)?, lsn: entry.lsn }));
        let published = Lineage::new(points, cluster.latest_timeline().unwrap_or(Timeline::FIRST));
        let last_elected = leader.map(|leader| leader.timeline).filter(|timeline| *timeline >= published.timeline());
        let leader = leader.filter(|leader| {
            last_elected.is_some() || leader.promoted_from.is_some() || cluster.status.timeline == Some(leader.timeline)
        });
        Self { published, leader, last_elected }
    }

    /// Cuts off a timeline that no elected leader can have begun. Returns `None` if its fork is unknown.
    ///
    /// Otherwise a standby that followed a manually promoted member could look ahead of the voter that has the last
    /// commits, count its vote, and be elected without them.
    pub fn without_unelected<'a>(&self, wal: ReportedWal<'a>) -> Option<ReportedWal<'a>> {
        match self.last_elected.filter(|last| wal.timeline > Some(*last) && !self.may_follow_promotion(wal)) {
            Some(last) => wal.until_leaving(last),
            None => Some(wal),
        }
    }

    /// A leader can fail before it publishes its timeline. `/sync` then says only where that timeline may begin.
    fn may_follow_promotion(&self, wal: ReportedWal<'_>) -> bool {
        let Some(LeaderTimeline { timeline, promoted_from: Some(from) }) = self.leader else { return false };
        wal.timeline > Some(timeline)
            && wal.until_leaving(timeline).is_none_or(|left| left.timeline == Some(timeline) && left.position >= from)
    }

    /// Completes a member's history from `/history`. A member uses no more of its own than it reports, so that all
    /// members rank alike.
    fn lineage(&self, wal: ReportedWal<'_>) -> Option<Lineage> {
        let (timeline, recent) = (wal.timeline?, ReportedWal::recent(wal.history));
        let oldest = recent.first().map_or(timeline, |point| point.timeline);
        let older = self.published.switch_points().iter().filter(|point| point.timeline < oldest);
        Some(
            Lineage::new(older.chain(recent).copied(), timeline)
                .ending_at(wal.position)
                .with_fingerprint(wal.fingerprint),
        )
    }

    /// The position from which a member's lag is measured: on an earlier timeline, the end of the WAL that it shares
    /// with the cluster. WAL counts in full if `/history` does not show where that is.
    pub fn shared_position(&self, wal: ReportedWal<'_>) -> Lsn {
        let Some(lineage) = self.lineage(wal).filter(|own| own.timeline() < self.published.timeline()) else {
            return wal.position;
        };
        let shared = lineage.shared_with(&self.published).map(|shared| shared.lsn);
        // `/status` can be several promotions ahead of `/history`.
        let may_continue =
            self.published.switch_points().last().is_some_and(|last| lineage.switch_points().contains(last));
        let end = shared.or(self.published.switch_point(lineage.timeline())).filter(|_| !may_continue);
        end.map_or(wal.position, |end| end.min(wal.position))
    }

    /// Members are ordered by the WAL that they share with the cluster, then by timeline, then by position. The order
    /// is total, so no members defer to each other in a circle.
    ///
    /// WAL on the cluster's timeline ID or a later one counts in full, because its leader may have failed before
    /// publishing it. A later ID gives no advantage, because it may come from a manual promotion.
    fn sort_key(&self, wal: ReportedWal<'_>) -> Option<(Lsn, Timeline, Lsn)> {
        let (lineage, last) = (self.lineage(wal)?, self.published.timeline());
        let counted = match lineage.timeline() < last {
            true => lineage.shared_with(&self.published).map_or(Lsn::ZERO, |shared| shared.lsn),
            false => wal.position.max(self.fork_passed_by(&lineage).unwrap_or_default()),
        };
        Some((counted, lineage.timeline().min(last), wal.position))
    }

    /// The last switch point in `/history`, if the lineage continues the cluster's timeline. The ID is enough only if
    /// `/status` is ahead of `/history`, which may then describe an abandoned timeline.
    fn fork_passed_by(&self, lineage: &Lineage) -> Option<Lsn> {
        let (fork, span) = (*self.published.switch_points().last()?, lineage.span(self.published.timeline())?);
        (span.fork == Some(fork) || span.timeline > fork.timeline.next()).then_some(fork.lsn)
    }

    /// Compares only the positions if a timeline is unknown, as Patroni always does.
    pub fn rank(&self, peer: ReportedWal<'_>, candidate: ReportedWal<'_>) -> Rank {
        let by_position = |wal: ReportedWal<'_>| (wal.position, Timeline::FIRST, wal.position);
        let keys = self.sort_key(peer.completed_from(candidate)).zip(self.sort_key(candidate.completed_from(peer)));
        let (theirs, mine) = keys.unwrap_or((by_position(peer), by_position(candidate)));
        let ((their_share, their_timeline, _), (my_share, my_timeline, _)) = (theirs, mine);
        match theirs.cmp(&mine) {
            Ordering::Less => Rank::Lower,
            Ordering::Equal => Rank::Equal,
            Ordering::Greater if their_timeline > my_timeline => {
                Rank::NewerTimeline { theirs: peer.timeline.unwrap_or(their_timeline), mine: my_timeline }
            }
            Ordering::Greater if peer.position > candidate.position => {
                Rank::MoreWal { theirs: peer.position, mine: candidate.position }
            }
            Ordering::Greater => Rank::MoreWal { theirs: their_share, mine: my_share },
        }
    }

    /// The voter is on a later timeline or at a higher LSN. WAL that it has replayed past a switch point is abandoned.
    pub fn is_ahead(&self, voter: ReportedWal<'_>, candidate: ReportedWal<'_>) -> bool {
        let left = voter.timeline.and_then(|timeline| self.published.switch_point(timeline));
        let is_abandoned = left.is_some_and(|left| voter.replayed > left)
            && voter.timeline < candidate.timeline
            && !self.rank(voter, candidate).is_higher();
        voter.timeline > candidate.timeline || voter.position > candidate.position && !is_abandoned
    }

    /// Whether the candidate has every acknowledged commit of a voter that is not [ahead](Self::is_ahead).
    pub fn has_commits_of(&self, voter: ReportedWal<'_>, candidate: ReportedWal<'_>) -> bool {
        let (voter, candidate) = (voter.completed_from(candidate), candidate.completed_from(voter));
        let promoted_from = self.leader.and_then(|leader| leader.promoted_from);
        // If no member can read its timeline, positions must decide, or there would never be a leader.
        let Some(mine) = self.lineage(candidate) else { return true };
        let is_latest = mine.timeline() >= self.latest_timeline();
        // A voter that reports no timeline may be on the last leader's.
        let Some(theirs) = self.lineage(voter) else {
            return is_latest && promoted_from.is_none_or(|from| voter.position <= from);
        };
        if self.may_have_received_later_timeline(voter) {
            let has_diverged = mine.switch_point(theirs.timeline()).is_some_and(|left| voter.replayed > left);
            let has_enough = has_diverged || voter.position <= candidate.position;
            return is_latest && promoted_from.is_none() && has_enough;
        }
        // An elected leader's timeline begins with all earlier commits.
        let follows_later_leader = self.recency(candidate) > self.recency(voter);
        match theirs.relative_to(&mine) {
            Relation::Same | Relation::Behind => true,
            Relation::Forked { at } if at.timeline == theirs.timeline() => {
                follows_later_leader
                    || mine.timeline() >= self.published.timeline()
                    || self.shared_position(voter) <= at.lsn
            }
            Relation::Ahead | Relation::Forked { .. } | Relation::Unknown => follows_later_leader,
        }
    }

    fn latest_timeline(&self) -> Timeline {
        self.last_elected.unwrap_or(self.published.timeline())
    }

    /// Orders timelines by the last leader that may have written them. The IDs do not: a promotion can choose a lower
    /// ID than one that it has not seen.
    fn recency(&self, wal: ReportedWal<'_>) -> impl Ord + use<> {
        let is_recorded = wal.timeline == self.leader.map(|leader| leader.timeline);
        let may_follow = self.may_follow_promotion(wal);
        (may_follow, may_follow || is_recorded || wal.timeline >= Some(self.latest_timeline()))
    }

    fn may_have_received_later_timeline(&self, wal: ReportedWal<'_>) -> bool {
        let promotion =
            self.leader.filter(|leader| wal.timeline == Some(leader.timeline)).and_then(|leader| leader.promoted_from);
        wal.may_end_on_later_timeline()
            && (wal.timeline < Some(self.latest_timeline()) || promotion.is_some_and(|from| wal.position > from))
    }
}

#[cfg(test)]
mod every_tree;
