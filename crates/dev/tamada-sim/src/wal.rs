//! All WAL that any server has ever written, as a tree of branches.
//!
//! ```text
//! branch 0   tl 1 ────────────┬──────────►  the old primary kept writing
//! branch 1   tl 2             ├──────►      one member was promoted
//! branch 2   tl 2             └──────────►  another member was promoted independently
//! ```
//!
//! A member's WAL is a [`Point`] in this tree, which stands for the path from the root to that point. PostgreSQL itself
//! knows only timeline IDs, and two branches may share one. The tree is append-only.

use std::collections::BTreeMap;

use tamada_model::{Lsn, Timeline, WalBytes};

use crate::{Moment, Rng};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct BranchId(pub usize);

/// A position in the tree, which stands for all WAL from the root up to it.
pub type Point = (BranchId, Lsn);

pub type WriteId = u64;

#[derive(Clone, Debug)]
pub struct Branch {
    pub timeline: Timeline,
    pub parent: Option<Point>,
    pub records: Vec<Record>,
    pub end: Lsn,
    pub created_at: Moment,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record {
    pub end: Lsn,
    pub kind: RecordKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecordKind {
    Write(WriteId),
    /// Written at a clean shutdown and at the end of crash recovery.
    ShutdownCheckpoint,
    OnlineCheckpoint,
    /// The first record of a timeline.
    EndOfRecovery,
    /// Removes the catalog rows that only transactions older than this one need.
    Vacuum(u32),
}

impl RecordKind {
    fn is_checkpoint(self) -> bool {
        match self {
            RecordKind::ShutdownCheckpoint | RecordKind::OnlineCheckpoint => true,
            RecordKind::Write(_) | RecordKind::EndOfRecovery | RecordKind::Vacuum(_) => false,
        }
    }

    fn size(self, rng: &mut Rng) -> WalBytes {
        WalBytes::new(match self {
            RecordKind::Write(_) => 0x100 + 8 * rng.below(0x80),
            RecordKind::ShutdownCheckpoint | RecordKind::OnlineCheckpoint => CHECKPOINT,
            RecordKind::EndOfRecovery | RecordKind::Vacuum(_) => 0x30,
        })
    }
}

/// The size of a checkpoint record.
pub const CHECKPOINT: u64 = 0x78;
const SEGMENT: u64 = 16 << 20;

/// The start of the segment that contains `lsn`. Streaming always begins there.
pub fn segment_start(lsn: Lsn) -> Lsn {
    Lsn::new(lsn.bytes() / SEGMENT * SEGMENT)
}

#[derive(Clone, Debug)]
pub struct Wal {
    branches: Vec<Branch>,
    writes: BTreeMap<WriteId, Point>,
    rng: Rng,
}

impl Wal {
    pub fn new(rng: Rng) -> Self {
        Self { branches: Vec::new(), writes: BTreeMap::new(), rng }
    }

    pub fn branches(&self) -> &[Branch] {
        &self.branches
    }

    pub fn branch(&self, id: BranchId) -> &Branch {
        &self.branches[id.0]
    }

    pub fn timeline(&self, id: BranchId) -> Timeline {
        self.branch(id).timeline
    }

    /// Starts a new tree, as initdb does.
    pub fn root(&mut self, now: Moment) -> Point {
        let end = Lsn::new(0x150_0000 + 8 * self.rng.below(0x8000));
        self.add(Branch { timeline: Timeline::FIRST, parent: None, records: Vec::new(), end, created_at: now })
    }

    /// Starts a new branch at `from`. Each promotion gets its own branch, even at the same point.
    pub fn promote(&mut self, from: Point, timeline: Timeline, now: Moment) -> Point {
        let from = self.canonical(from);
        let branch = Branch { timeline, parent: Some(from), records: Vec::new(), end: from.1, created_at: now };
        self.add(branch)
    }

    fn add(&mut self, branch: Branch) -> Point {
        let end = branch.end;
        self.branches.push(branch);
        (BranchId(self.branches.len() - 1), end)
    }

    /// Appends a record after `at`. If another server has already written there, this starts a new branch with the same
    /// timeline ID, which PostgreSQL does not notice.
    pub fn append(&mut self, at: Point, kind: RecordKind, now: Moment) -> Point {
        let (id, end) = if self.branch(at.0).end == at.1 {
            at
        } else {
            let timeline = self.timeline(at.0);
            self.promote(at, timeline, now)
        };
        let end = end + kind.size(&mut self.rng);
        let branch = &mut self.branches[id.0];
        branch.records.push(Record { end, kind });
        branch.end = end;
        if let RecordKind::Write(write) = kind {
            self.writes.insert(write, (id, end));
        }
        (id, end)
    }

    /// The point that many records earlier, but not before the first record of the branch.
    pub fn before(&self, point: Point, records: usize) -> Point {
        let (branch, end) = self.canonical(point);
        let records_here = self.branch(branch).records.partition_point(|record| record.end <= end);
        let last = self.branch(branch).records.get(records_here.saturating_sub(records + 1));
        (branch, last.map_or(end, |record| record.end.min(end)))
    }

    /// Whether the path to `to` contains a client write after `from`.
    pub fn has_writes(&self, from: Lsn, to: Point) -> bool {
        let is_write = |record: &Record, limit: Lsn| match record.kind {
            RecordKind::Write(_) => from < record.end && record.end <= limit,
            RecordKind::ShutdownCheckpoint
            | RecordKind::OnlineCheckpoint
            | RecordKind::EndOfRecovery
            | RecordKind::Vacuum(_) => false,
        };
        let mut path = self.path(to).take_while(|(branch, _)| self.branch(*branch).end > from);
        path.any(|(branch, limit)| self.branch(branch).records.iter().any(|record| is_write(record, limit)))
    }

    /// The oldest transaction whose catalog rows still exist at `to`.
    pub fn vacuumed(&self, to: Point) -> u32 {
        let removed = |record: &Record| match record.kind {
            RecordKind::Vacuum(before) => Some(before),
            RecordKind::Write(_)
            | RecordKind::ShutdownCheckpoint
            | RecordKind::OnlineCheckpoint
            | RecordKind::EndOfRecovery => None,
        };
        let last = |(branch, limit): Point| {
            let records = self.branch(branch).records.iter().filter(|record| record.end <= limit);
            records.filter_map(removed).max()
        };
        self.path(to).filter_map(last).max().unwrap_or(0)
    }

    /// The end of a write's record. `None` if it never reached any WAL.
    pub fn find(&self, write: WriteId) -> Option<Point> {
        self.writes.get(&write).copied()
    }

    pub fn holds(&self, point: Point, write: WriteId) -> bool {
        self.find(write).is_some_and(|written| self.is_ancestor(written, point))
    }

    /// Adds `to` to the positions that a client has read up to.
    pub fn add_seen(&self, seen: &mut Vec<Point>, to: Point) {
        seen.retain(|before| !self.is_ancestor(*before, to));
        seen.push(to);
    }

    /// How much of the path to `end` a client has read, given the positions that it has read up to.
    pub fn seen_up_to<'a>(&self, seen: impl IntoIterator<Item = &'a Point>, end: Point) -> Option<Lsn> {
        seen.into_iter().map(|seen| self.fork(*seen, end).1).max()
    }

    /// Whether `a` lies on the path to `b`.
    pub fn is_ancestor(&self, a: Point, b: Point) -> bool {
        let a = self.canonical(a);
        self.limit(a.0, b).is_some_and(|limit| a.1 <= limit)
    }

    /// The last common point of two paths. For two different clusters that is LSN 0.
    pub fn fork(&self, a: Point, b: Point) -> Point {
        let mut at = a;
        loop {
            if let Some(limit) = self.limit(at.0, b) {
                return self.canonical((at.0, at.1.min(limit)));
            }
            match self.branch(at.0).parent {
                Some(parent) => at = parent,
                None => return (at.0, Lsn::ZERO),
            }
        }
    }

    /// The last position of `branch` on the path to `to`.
    pub fn limit(&self, branch: BranchId, to: Point) -> Option<Lsn> {
        self.path(to).find(|(id, _)| *id == branch).map(|(_, limit)| limit)
    }

    /// The last point with this timeline ID on the path to `to`.
    pub fn on_timeline(&self, timeline: Timeline, to: Point) -> Option<Point> {
        self.path(to).find(|(id, _)| self.timeline(*id) == timeline)
    }

    /// The branch that started the timeline of `at`, if its first record is on the path to `at`.
    pub fn begun_by(&self, at: Point) -> Option<BranchId> {
        let (branch, end) = self.canonical(at);
        let timeline = self.timeline(branch);
        let of_number = |(branch, _): &Point| self.timeline(*branch) == timeline;
        let (first, _) = self.path((branch, end)).take_while(of_number).last()?;
        let record = self.branch(first).records.first()?;
        (record.end <= end).then_some(first)
    }

    /// The fork point of two paths according to their history files, which hold only timeline IDs and switch points.
    /// The result is on the branch of `ours`.
    pub fn last_common_by_history(&self, ours: Point, remote: Point) -> Option<Point> {
        let mut at = ours;
        loop {
            let same = |branch| self.history(branch) == self.history(at.0);
            let shared = self.on_timeline(self.timeline(at.0), remote).filter(|(branch, _)| same(*branch));
            if let Some((_, left)) = shared {
                return Some((at.0, left.min(at.1)));
            }
            at = self.branch(at.0).parent?;
        }
    }

    /// The first branch of this branch's timeline. A timeline has several branches if two servers wrote at the same
    /// position.
    pub fn first_of_timeline(&self, branch: BranchId) -> BranchId {
        let parent = |branch: &BranchId| self.branch(*branch).parent.map(|(parent, _)| parent);
        let same = |branch: &BranchId| parent(branch).filter(|parent| self.timeline(*parent) == self.timeline(*branch));
        std::iter::successors(Some(branch), same).last().unwrap_or(branch)
    }

    /// Whether the two paths contain different branches with the same timeline ID.
    pub fn have_id_collision(&self, a: Point, b: Point) -> bool {
        let is_other = |(branch, _): Point| {
            let same_id = self.on_timeline(self.timeline(branch), b);
            same_id.is_some_and(|(same_id, _)| same_id != branch)
        };
        self.path(a).any(is_other)
    }

    /// The branches from `to` back to the root, each with its last position on that path.
    pub fn path(&self, to: Point) -> impl Iterator<Item = Point> + '_ {
        std::iter::successors(Some(self.canonical(to)), |(id, _)| self.branch(*id).parent)
    }

    /// The equivalent of `own` on the other path, if both were promoted at the same point and `own` has only the
    /// end-of-recovery record. The two records differ only in their timestamps, so a standby can switch between them
    /// without losing or mixing WAL.
    pub fn identical_promotion(&self, own: Point, remote: Point) -> Option<Point> {
        let (mine, end) = self.canonical(own);
        let (identical_promotion, _) = self.on_timeline(self.timeline(mine), remote)?;
        let bare = |branch: BranchId| {
            let mut records = self.branch(branch).records.iter().take_while(|record| record.end <= end);
            records.all(|record| record.kind == RecordKind::EndOfRecovery)
        };
        let begun = |branch: BranchId| self.branch(branch).records.first().is_some_and(|record| record.end <= end);
        let same =
            self.branch(mine).parent.is_some() && self.branch(mine).parent == self.branch(identical_promotion).parent;
        (same
            && mine != identical_promotion
            && bare(mine)
            && bare(identical_promotion)
            && begun(mine) == begun(identical_promotion))
        .then_some((identical_promotion, end))
    }

    /// The start and timeline of the last checkpoint on the path to `to`.
    pub fn last_checkpoint(&self, to: Point) -> Option<(Lsn, Timeline)> {
        self.path(to).find_map(|(branch, limit)| {
            let records = self.branch(branch).records.iter().rev();
            let mut checkpoints = records.filter(|record| record.end <= limit && record.kind.is_checkpoint());
            let begins = checkpoints.next()?.end.bytes() - CHECKPOINT;
            Some((Lsn::new(begins), self.timeline(branch)))
        })
    }

    /// The same position, on the branch that holds the last byte before it.
    pub fn canonical(&self, point: Point) -> Point {
        let mut at = point;
        while let Some(parent) = self.branch(at.0).parent.filter(|(_, fork)| at.1 <= *fork) {
            at = (parent.0, at.1);
        }
        at
    }

    /// The content of this branch's history file: each parent timeline and its switch point.
    pub fn history(&self, branch: BranchId) -> Vec<(Timeline, Lsn)> {
        let mut lines: Vec<(Timeline, Lsn)> = Vec::new();
        let mut at = branch;
        while let Some((parent, fork)) = self.branch(at).parent {
            if self.timeline(parent) != self.timeline(at) {
                lines.push((self.timeline(parent), fork));
            }
            at = parent;
        }
        lines.reverse();
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Moment = Moment::END;

    fn append_writes(wal: &mut Wal, mut at: Point, writes: std::ops::Range<WriteId>) -> Point {
        for write in writes {
            at = wal.append(at, RecordKind::Write(write), NOW);
        }
        at
    }

    fn wal() -> (Wal, Point) {
        let mut wal = Wal::new(Rng::new(1));
        let root = wal.root(NOW);
        let at = append_writes(&mut wal, root, 0..3);
        (wal, at)
    }

    #[test]
    fn two_promotions_with_one_id_are_separate_branches() {
        let (mut wal, at) = wal();
        let two = Timeline::FIRST.next();
        let (here, there) = (wal.promote(at, two, NOW), wal.promote(at, two, NOW));
        let (here, there) = (append_writes(&mut wal, here, 3..5), append_writes(&mut wal, there, 5..6));
        assert_eq!(wal.timeline(here.0), wal.timeline(there.0));
        assert!(wal.holds(here, 3) && !wal.holds(there, 3));
        assert!(wal.holds(there, 5) && !wal.holds(here, 5));
        assert!(wal.holds(here, 2) && wal.holds(there, 2));
        assert_eq!(wal.fork(here, there), at);
        assert!(!wal.is_ancestor(here, there) && wal.is_ancestor(at, there));
    }

    #[test]
    fn write_at_an_earlier_position_starts_a_branch() {
        let (mut wal, at) = wal();
        let ahead = append_writes(&mut wal, at, 3..4);
        let behind = append_writes(&mut wal, at, 4..5);
        assert_eq!(wal.timeline(ahead.0), wal.timeline(behind.0));
        assert_ne!(ahead.0, behind.0);
        assert_eq!(wal.fork(ahead, behind), at);
        assert!(wal.history(behind.0).is_empty());
    }

    #[test]
    fn history_lists_each_parent_and_fork_point() {
        let (mut wal, at) = wal();
        let two = wal.promote(at, Timeline::FIRST.next(), NOW);
        let left = append_writes(&mut wal, two, 3..6);
        let three = wal.promote(left, Timeline::FIRST.next().next(), NOW);
        assert_eq!(wal.history(three.0), [(Timeline::FIRST, at.1), (Timeline::FIRST.next(), left.1)]);
        assert_eq!(wal.on_timeline(Timeline::FIRST, three), Some(at));
        assert_eq!(wal.canonical(three), left);
    }

    #[test]
    fn before_stays_on_the_same_branch() {
        let (mut wal, at) = wal();
        let two = wal.promote(at, Timeline::FIRST.next(), NOW);
        let ends: Vec<Point> = (3..6)
            .scan(two, |at, write| {
                *at = wal.append(*at, RecordKind::Write(write), NOW);
                Some(*at)
            })
            .collect();
        assert_eq!([0, 1, 2, 9].map(|records| wal.before(ends[2], records)), [ends[2], ends[1], ends[0], ends[0]]);
    }

    #[test]
    fn wal_past_the_fork_is_not_in_the_new_branch() {
        let (mut wal, at) = wal();
        let two = wal.promote(at, Timeline::FIRST.next(), NOW);
        let old = append_writes(&mut wal, at, 3..4);
        let new = append_writes(&mut wal, two, 4..5);
        assert!(!wal.holds(new, 3) && wal.holds(new, 4) && wal.holds(old, 3));
        assert!(!wal.is_ancestor(old, new));
        assert_eq!(wal.fork(new, old), at);
    }
}
