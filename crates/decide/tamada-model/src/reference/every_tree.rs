//! Checks ranks and votes on every tree of up to three promotions, with repeated IDs and with keys that lag behind.
//!
//! The tree knows which WAL contains which, without [`Lineage`].

use super::*;
use crate::{HistoryEntry, KeyVersion, Status, Versioned};

/// A branch of the tree, and a position on it.
type Point = (usize, u64);

#[derive(Clone, Debug)]
struct Branch {
    id: Timeline,
    fork: Point,
    history: Vec<WalPoint>,
}

/// The branches in the order of their promotions.
#[derive(Clone, Debug)]
struct Tree(Vec<Branch>);

impl Tree {
    fn all() -> Vec<Tree> {
        let mut trees = vec![Tree(vec![Branch { id: Timeline::FIRST, fork: (0, 0), history: Vec::new() }])];
        let mut next = 0;
        while let Some(tree) = trees.get(next).filter(|tree| tree.0.len() < 4).cloned() {
            let highest = tree.0.iter().map(|branch| branch.id.number()).max().unwrap();
            for fork in tree.points() {
                let parent = &tree.0[fork.0];
                for id in (parent.id.number() + 1..=highest + 1).filter_map(Timeline::new) {
                    let history = [parent.history.clone(), vec![(parent.id, Lsn::new(fork.1)).into()]].concat();
                    trees.push(Tree([tree.0.clone(), vec![Branch { id, fork, history }]].concat()));
                }
            }
            next += 1;
        }
        trees
    }

    fn points(&self) -> Vec<Point> {
        self.0.iter().enumerate().flat_map(|(index, branch)| [1, 3].map(|more| (index, branch.fork.1 + more))).collect()
    }

    fn pairs(&self) -> Vec<(Point, Point)> {
        self.points().into_iter().flat_map(|one| self.points().into_iter().map(move |other| (one, other))).collect()
    }

    fn contains(&self, wal: Point, point: Point) -> bool {
        if wal.0 > point.0 { self.contains(self.0[wal.0].fork, point) } else { wal.0 == point.0 && wal.1 >= point.1 }
    }

    /// Whether the voter may have confirmed a commit that the candidate lacks. Each leader had all earlier commits.
    fn loses(&self, voter: Point, candidate: Point) -> bool {
        let was_kept = |commit: &Point| self.0[commit.0 + 1..].iter().all(|later| self.contains(later.fork, *commit));
        self.points()
            .into_iter()
            .filter(was_kept)
            .any(|commit| self.contains(voter, commit) && !self.contains(candidate, commit))
    }

    fn repeats_an_id(&self) -> bool {
        self.0.iter().any(|one| self.0.iter().filter(|other| other.id == one.id).count() > 1)
    }

    fn report(&self, (index, lsn): Point) -> ReportedWal<'_> {
        let (Branch { id, history, .. }, position) = (&self.0[index], Lsn::new(lsn));
        let fingerprint = Some(TimelineFingerprint { timeline: *id, checksum: index as u32 });
        ReportedWal { timeline: Some(*id), position, replayed: position, newest_timeline: None, history, fingerprint }
    }

    /// A standby that has not replayed any of its branch.
    fn slow_report(&self, point: Point) -> ReportedWal<'_> {
        let newest_timeline = Some(self.0[point.0].id);
        ReportedWal { position: Lsn::new(point.1), newest_timeline, ..self.report(self.0[point.0].fork) }
    }

    /// A standby whose WAL ends in the middle of a record.
    fn torn_report(&self, point: Point) -> ReportedWal<'_> {
        ReportedWal { replayed: Lsn::new(point.1 - 1), newest_timeline: Some(self.0[point.0].id), ..self.report(point) }
    }

    fn reports(&self, point: Point) -> [ReportedWal<'_>; 3] {
        [self.report(point), self.torn_report(point), self.slow_report(point)]
    }

    /// `/history`, whole or only its last entry, and `/status` are from any leader. The flag says that both are from
    /// the last one. `/sync` is from the last leader, before or after its promotion; with the flag, it may also have an
    /// earlier timeline or none.
    fn references(&self) -> Vec<(ReferenceHistory, bool)> {
        let last = self.0.len() - 1;
        let after = LeaderTimeline { timeline: self.0[last].id, promoted_from: None };
        let before = self.0[last]
            .history
            .last()
            .map(|fork| LeaderTimeline { timeline: fork.timeline, promoted_from: Some(fork.lsn) });
        let mut references = Vec::new();
        for (history, status) in (0..=last).flat_map(|history| (0..=last).map(move |status| (history, status))) {
            let points = &self.0[history].history;
            let is_current = history == last && status == last;
            let earlier = self.0.iter().filter(|branch| branch.id < after.timeline);
            let outdated = earlier.map(|branch| Some(LeaderTimeline { timeline: branch.id, ..after })).chain([None]);
            for leader in before.into_iter().chain([after]).map(Some).chain(outdated.filter(|_| is_current)) {
                for kept in [points, &points[points.len().saturating_sub(1)..]] {
                    references.push((ReferenceHistory::new(&cluster(kept, self.0[status].id), leader), is_current));
                }
            }
        }
        references
    }

    /// The race excludes a candidate that has reached the cluster's timeline ID on another history.
    fn fails_collision_check(&self, candidate: Point) -> bool {
        let last = self.0.len() - 1;
        self.0[candidate.0].id >= self.0[last].id && candidate.0 != last
    }
}

fn cluster(history: &[WalPoint], timeline: Timeline) -> Cluster {
    let entry = |point: &WalPoint| HistoryEntry {
        timeline: point.timeline.number(),
        lsn: point.lsn,
        reason: String::new(),
        loss: None,
        at: None,
        new_leader: None,
    };
    let history = Versioned { value: history.iter().map(entry).collect(), version: KeyVersion::new("1") };
    let status = Status { timeline: Some(timeline), ..Status::default() };
    Cluster { history: Some(history), status, ..Cluster::default() }
}

fn by_patroni(wal: ReportedWal<'_>) -> ReportedWal<'_> {
    ReportedWal { history: &[], fingerprint: None, newest_timeline: None, ..wal }
}

fn votes(reference: &ReferenceHistory, voter: ReportedWal<'_>, candidate: ReportedWal<'_>) -> bool {
    let both = reference.without_unelected(voter).zip(reference.without_unelected(candidate));
    both.is_some_and(|(voter, candidate)| {
        !reference.is_ahead(voter, candidate) && reference.has_commits_of(voter, candidate)
    })
}

/// Together with the quorum's size, this gives the winner every acknowledged commit. An ID that is repeated before the
/// leader has published its timeline is a known limitation, as is any repeated ID on a Patroni member.
#[test]
fn a_vote_proves_that_the_candidate_has_the_voters_commits() {
    for tree in Tree::all() {
        let lossy: Vec<_> =
            tree.pairs().into_iter().filter(|(voter, candidate)| tree.loses(*voter, *candidate)).collect();
        for (reference, is_current) in tree.references() {
            let is_covered = |candidate| !tree.repeats_an_id() || is_current && !tree.fails_collision_check(candidate);
            for (voter, candidate) in lossy.iter().copied().filter(|(_, candidate)| is_covered(*candidate)) {
                let reports = tree.reports(voter);
                let older = reports.map(|report| ReportedWal { newest_timeline: None, ..report });
                let patronis = reports.map(by_patroni).into_iter().filter(|_| !tree.repeats_an_id());
                let unknown = ReportedWal { timeline: None, ..by_patroni(tree.report(voter)) };
                for voter in reports.into_iter().chain(older).chain(patronis).chain([unknown]) {
                    for own in tree.reports(candidate) {
                        assert!(!votes(&reference, voter, own), "{voter:?} for {own:?}: {reference:?} {tree:?}");
                    }
                }
            }
        }
    }
}

#[test]
fn a_member_never_blocks_one_that_has_all_its_wal() {
    for tree in Tree::all() {
        for (reference, _) in tree.references() {
            for (more, less) in tree.pairs().into_iter().filter(|(more, less)| tree.contains(*more, *less)) {
                // Patroni does not report where an unelected timeline forked, and has no vote on one.
                let is_elected = |point| {
                    reference.without_unelected(tree.report(point)).is_some_and(|wal| wal.fingerprint.is_some())
                };
                let patronis = (is_elected(less) && is_elected(more)).then(|| by_patroni(tree.report(less)));
                let is_latest = less.0 == more.0 && tree.0[more.0].id >= reference.latest_timeline();
                let is_recorded = reference.leader.is_none_or(|leader| leader.promoted_from.is_none());
                let slow = (is_latest && is_recorded && is_elected(more)).then(|| tree.slow_report(less));
                let more = tree.report(more);
                for less in [tree.report(less), tree.torn_report(less)].into_iter().chain(patronis).chain(slow) {
                    assert!(!reference.rank(less, more).is_higher(), "{less:?} {more:?} {reference:?}");
                    assert!(votes(&reference, less, more), "{less:?} {more:?} {reference:?}");
                }
            }
        }
    }
}

/// If the members can be removed one by one, each outranked by none of the rest, every subset of them has a winner.
/// Patroni ranks by its own rule, and is left out.
#[test]
fn no_members_outrank_each_other_in_a_circle() {
    for tree in Tree::all() {
        for (reference, _) in tree.references() {
            let reports = tree.points().into_iter().flat_map(|point| [tree.report(point), tree.slow_report(point)]);
            let mut members: Vec<_> = reports.filter_map(|wal| reference.without_unelected(wal)).collect();
            while !members.is_empty() {
                let wins = |own| !members.iter().rev().any(|peer| reference.rank(*peer, own).is_higher());
                let best = members.iter().copied().rposition(wins);
                members.remove(best.unwrap_or_else(|| panic!("{members:?} {reference:?}")));
            }
        }
    }
}

#[test]
fn the_member_with_more_of_the_leaders_wal_ranks_higher() {
    for tree in Tree::all().into_iter().filter(|tree| !tree.repeats_an_id()) {
        let last = tree.0.len() - 1;
        let Branch { id, fork, history } = &tree.0[last];
        let reference = ReferenceHistory::new(&cluster(history, *id), None);
        let shared =
            |wal| tree.points().iter().filter(|at| tree.contains(*fork, **at) && tree.contains(wal, **at)).count();
        for (more, less) in tree.pairs().into_iter().filter(|(more, less)| shared(*more) > shared(*less)) {
            assert!(reference.rank(tree.report(more), tree.report(less)).is_higher(), "{more:?} {less:?} {tree:?}");
        }
    }
}
