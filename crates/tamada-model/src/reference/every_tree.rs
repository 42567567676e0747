//! Checks ranks and votes on every tree of up to three promotions, with repeated IDs and with keys that lag behind.
//!
//! The tree knows which WAL contains which, without [`Lineage`].

use super::*;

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
        ReportedWal { timeline: Some(*id), position, replayed: position, history, fingerprint }
    }

    /// A standby that has not replayed any of its branch.
    fn slow_report(&self, point: Point) -> ReportedWal<'_> {
        ReportedWal { position: Lsn::new(point.1), ..self.report(self.0[point.0].fork) }
    }

    fn patronis_report(&self, point: Point) -> ReportedWal<'_> {
        ReportedWal { history: &[], fingerprint: None, ..self.report(point) }
    }

    /// `/sync` is from the last leader, before or after its promotion. `/history` and `/status` are from any leader.
    /// The flag says that both are from the last one.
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
            let timeline = points.last().map_or(Timeline::FIRST, |fork| fork.timeline.next()).max(self.0[status].id);
            for leader in before.into_iter().chain([after]).map(Some) {
                let reference = ReferenceHistory { published: Lineage::new(points.clone(), timeline), leader };
                references.push((reference, history == last && status == last));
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
                let by_patroni = (!tree.repeats_an_id()).then(|| tree.patronis_report(voter));
                for report in [tree.report(voter), tree.slow_report(voter)].into_iter().chain(by_patroni) {
                    assert!(
                        !votes(&reference, report, tree.report(candidate)),
                        "{report:?} for {candidate:?}: {reference:?} {tree:?}"
                    );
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
                let (more, less) = (tree.report(more), tree.report(less));
                assert!(!reference.rank(less, more).is_higher(), "{less:?} {more:?} {reference:?}");
                assert!(votes(&reference, less, more), "{less:?} {more:?} {reference:?}");
            }
        }
    }
}

/// If the members can be removed one by one, each without a veto from the rest, every subset of them has a winner.
#[test]
fn no_members_veto_each_other_in_a_circle() {
    for tree in Tree::all() {
        for (reference, _) in tree.references().into_iter().step_by(2) {
            let mut members: Vec<_> =
                tree.points().into_iter().flat_map(|point| [tree.report(point), tree.patronis_report(point)]).collect();
            members.sort_by_cached_key(|member| reference.sort_key(*member));
            while let Some(best) = members.pop() {
                assert!(!members.iter().any(|peer| reference.rank(*peer, best).is_higher()), "{best:?} {reference:?}");
            }
        }
    }
}
