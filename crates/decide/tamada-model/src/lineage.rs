//! A history of WAL across timelines, and the comparison of two. See `docs/design/timelines.md`.

use serde::{Deserialize, Serialize};

use crate::{Cluster, Lsn, Role, SegmentSize, Timeline, TimelineFingerprint, WalBytes};

/// A position on a timeline.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct WalPoint {
    pub timeline: Timeline,
    pub lsn: Lsn,
}

impl From<(Timeline, Lsn)> for WalPoint {
    fn from((timeline, lsn): (Timeline, Lsn)) -> Self {
        Self { timeline, lsn }
    }
}

/// A timeline with its ancestors, and the end of its WAL. The oldest ancestors may be unknown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lineage {
    switch_points: Vec<WalPoint>,
    end: WalPoint,
    fingerprint: Option<TimelineFingerprint>,
}

/// The part of a [`Lineage`] that is on one timeline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimelineSpan {
    pub timeline: Timeline,
    /// Where it left its parent; `None` for the oldest known timeline.
    pub fork: Option<WalPoint>,
    pub end: Lsn,
    pub child: Option<Timeline>,
}

impl TimelineSpan {
    pub fn start(self) -> Lsn {
        self.fork.map_or(Lsn::ZERO, |fork| fork.lsn)
    }
}

/// How one lineage relates to another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Relation {
    Same,
    /// The other one has all its WAL, and more.
    Behind,
    Ahead,
    /// Each has WAL after this point that the other lacks.
    Forked {
        at: WalPoint,
    },
    /// No timeline is known to be in both.
    Unknown,
}

impl Lineage {
    /// `switch_points` are the ends of the ancestors, oldest first, as in a history file. The timeline has no end.
    pub fn new(switch_points: impl IntoIterator<Item = WalPoint>, timeline: Timeline) -> Self {
        let end = WalPoint { timeline, lsn: Lsn::new(u64::MAX) };
        Self { switch_points: switch_points.into_iter().collect(), end, fingerprint: None }
    }

    /// The WAL up to a position whose ancestors are unknown.
    pub fn up_to(timeline: Timeline, lsn: Lsn) -> Self {
        Self::new([], timeline).ending_at(lsn)
    }

    #[must_use]
    pub fn ending_at(self, lsn: Lsn) -> Self {
        Self { end: WalPoint { lsn, ..self.end }, ..self }
    }

    #[must_use]
    pub fn with_fingerprint(self, fingerprint: Option<TimelineFingerprint>) -> Self {
        Self { fingerprint, ..self }
    }

    pub fn timeline(&self) -> Timeline {
        self.end.timeline
    }

    pub fn switch_points(&self) -> &[WalPoint] {
        &self.switch_points
    }

    /// Where the last timeline began.
    pub fn last_fork(&self) -> Option<Lsn> {
        self.switch_points.last().map(|fork| fork.lsn)
    }

    /// Where this lineage left `timeline`, if that is an ancestor.
    pub fn switch_point(&self, timeline: Timeline) -> Option<Lsn> {
        self.switch_points.iter().find(|point| point.timeline == timeline).map(|point| point.lsn)
    }

    /// The timelines, oldest first.
    pub fn spans(&self) -> impl DoubleEndedIterator<Item = TimelineSpan> {
        let ancestors = self.switch_points.len();
        let end = |index: usize| *self.switch_points.get(index).unwrap_or(&self.end);
        (0..=ancestors).map(move |index| TimelineSpan {
            timeline: end(index).timeline,
            fork: index.checked_sub(1).map(end),
            end: end(index).lsn,
            child: (index < ancestors).then(|| end(index + 1).timeline),
        })
    }

    pub fn span(&self, timeline: Timeline) -> Option<TimelineSpan> {
        self.spans().find(|span| span.timeline == timeline)
    }

    /// The timeline of the record at `lsn`. After a point-in-time recovery the switch points are not ascending, and
    /// the later one counts.
    pub fn timeline_at(&self, lsn: Lsn) -> Timeline {
        self.spans().rfind(|span| span.start() <= lsn).map_or(self.timeline(), |span| span.timeline)
    }

    /// The file that recovery reads for `lsn`. The segment in which a timeline begins is read from that timeline.
    pub fn segment_name(&self, size: SegmentSize, lsn: Lsn) -> String {
        size.file_name(self.timeline_at(size.start_of(lsn) + WalBytes::new(size.bytes() - 1)), lsn)
    }

    /// Whether PostgreSQL takes the position to be in this history. It compares only the ID, and both ends of a
    /// timeline belong to it (`tliOfPointInHistory` in timeline.c).
    pub fn passes_through(&self, point: WalPoint) -> bool {
        self.span(point.timeline).is_some_and(|span| (span.start()..=span.end).contains(&point.lsn))
    }

    /// The timelines whose IDs are in both lineages, oldest first, and whether the two are the same timeline. They
    /// differ if their forks or their fingerprints are known to.
    fn pairs(&self, other: &Lineage) -> impl Iterator<Item = (TimelineSpan, TimelineSpan, bool)> {
        let differing =
            self.fingerprint.filter(|ours| other.fingerprint.is_some_and(|theirs| ours.collides_with(theirs)));
        self.spans().filter_map(move |ours| {
            let theirs = other.span(ours.timeline)?;
            let same_fork = ours.fork.zip(theirs.fork).is_none_or(|(ours, theirs)| ours == theirs);
            Some((ours, theirs, same_fork && differing.is_none_or(|differing| differing.timeline != ours.timeline)))
        })
    }

    /// The timelines that both lineages were on, oldest first: this one's span, and the other's.
    pub fn common_spans(&self, other: &Lineage) -> impl Iterator<Item = (TimelineSpan, TimelineSpan)> {
        self.pairs(other).map_while(|(ours, theirs, is_same)| is_same.then_some((ours, theirs)))
    }

    /// The first ID that stands for different timelines in the two lineages.
    pub fn collision_with(&self, other: &Lineage) -> Option<Timeline> {
        self.pairs(other).find(|(.., is_same)| !is_same).map(|(ours, ..)| ours.timeline)
    }

    /// The end of the WAL that both lineages have.
    ///
    /// A recovery to a point before an earlier promotion leaves that promotion in the history file, and adds a lower
    /// switch point after it. WAL beyond the lower one is not shared, although PostgreSQL and pg_rewind take it to be.
    pub fn shared_with(&self, other: &Lineage) -> Option<WalPoint> {
        let (ours, theirs) = self.common_spans(other).last()?;
        let later =
            self.switch_points.iter().chain(&other.switch_points).filter(|point| point.timeline > ours.timeline);
        let lsn = later.map(|point| point.lsn).fold(ours.end.min(theirs.end), Lsn::min);
        Some(WalPoint { timeline: ours.timeline, lsn })
    }

    pub fn relative_to(&self, other: &Lineage) -> Relation {
        let Some(at) = self.shared_with(other) else { return Relation::Unknown };
        match (at == self.end, at == other.end) {
            (true, true) => Relation::Same,
            (true, false) => Relation::Behind,
            (false, true) => Relation::Ahead,
            (false, false) => Relation::Forked { at },
        }
    }

    /// Whether `other` is known to have all this WAL.
    pub fn is_within(&self, other: &Lineage) -> bool {
        matches!(self.relative_to(other), Relation::Same | Relation::Behind)
    }
}

impl Cluster {
    /// The history of the leader, or without one the last that was recorded.
    pub fn own_history(&self) -> Option<Lineage> {
        let completed = self.pitr.as_ref().and_then(|key| key.value.completed.as_ref());
        let restored = completed.filter(|pitr| Some(pitr.system_id) == self.system_id()).map(|pitr| pitr.timeline);
        // A leader that is paused at a recovery target has not abandoned the later timelines yet.
        let primary = self.leader_member().filter(|leader| leader.is_running() && leader.role == Some(Role::Primary));
        let timeline = primary.and_then(|primary| primary.timeline).or(self.latest_timeline().max(restored))?;
        // `/history` may lag, and does not say to which timeline its last entry leads. That is certain only for the next ID.
        let entries = self.history.iter().flat_map(|key| &key.value).filter(|_| self.timeline() == Some(timeline));
        let points = entries.filter_map(|entry| Some(WalPoint::from((Timeline::new(entry.timeline)?, entry.lsn))));
        Some(Lineage::new(points, timeline))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point((timeline, lsn): (u32, u64)) -> WalPoint {
        WalPoint { timeline: Timeline::new(timeline).unwrap(), lsn: Lsn::new(lsn) }
    }

    /// From the end of each timeline.
    fn lineage(ends: &[(u32, u64)]) -> Lineage {
        let (end, ancestors) = ends.split_last().unwrap();
        Lineage::new(ancestors.iter().copied().map(point), point(*end).timeline).ending_at(point(*end).lsn)
    }

    fn forked(timeline: u32, lsn: u64) -> Relation {
        Relation::Forked { at: point((timeline, lsn)) }
    }

    #[test]
    fn wal_is_shared_up_to_the_first_difference() {
        let leader = lineage(&[(1, 50), (3, 80)]);
        let relation = |ends| lineage(ends).relative_to(&leader);
        assert_eq!(relation(&[(3, 80)]), Relation::Same);
        assert_eq!(relation(&[(1, 50)]), Relation::Behind);
        assert_eq!(relation(&[(1, 50), (3, 80), (4, 90)]), Relation::Ahead);
        assert_eq!(relation(&[(1, 51)]), forked(1, 50));
        assert_eq!(relation(&[(1, 40), (2, 90)]), forked(1, 40));
        assert_eq!(relation(&[(1, 60), (3, 70)]), forked(1, 50));
        assert_eq!(relation(&[(2, 90)]), Relation::Unknown);
    }

    #[test]
    fn fingerprints_tell_equal_history_files_apart() {
        let timeline = Timeline::FIRST.next();
        let with =
            |checksum| lineage(&[(1, 50), (2, 80)]).with_fingerprint(Some(TimelineFingerprint { timeline, checksum }));
        assert_eq!((with(1).relative_to(&with(2)), with(1).collision_with(&with(2))), (forked(1, 50), Some(timeline)));
        assert_eq!(with(1).relative_to(&with(2).with_fingerprint(None)), Relation::Same);
    }

    #[test]
    fn a_recovery_to_an_earlier_point_ends_the_ancestors_there() {
        let restored = lineage(&[(1, 50), (2, 30), (3, 90)]);
        assert_eq!(lineage(&[(1, 40)]).relative_to(&restored), forked(1, 30));
        assert_eq!([29, 40].map(|lsn| restored.timeline_at(Lsn::new(lsn)).number()), [1, 3]);
    }

    #[test]
    fn position_must_lie_within_its_timeline() {
        let history = lineage(&[(1, 0x100), (2, 0x200), (3, u64::MAX)]);
        let contains = |timeline, lsn| history.passes_through(point((timeline, lsn)));
        assert!(contains(1, 0x80) && contains(1, 0x100) && !contains(1, 0x101));
        assert!(!contains(2, 0x80) && contains(2, 0x100) && contains(2, 0x200) && !contains(2, 0x201));
        assert!(!contains(3, 0x180) && contains(3, 0x300) && !contains(4, 0x300));
    }
}
