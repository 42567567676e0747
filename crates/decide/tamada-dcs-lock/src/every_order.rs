//! Checks in every order of events that no lock is taken, and no lease expires, while its holder counts on an extension.
//!
//! The models follow `docs/design/leases.md`. Time passes in ticks, which all clocks count alike. Each rule is also left
//! out in turn, and a violation must then be found.

use std::collections::HashSet;
use std::hash::Hash;

const TTL: u8 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rule {
    OnlyARunningLeaseIsExtended,
    AMajorityConfirms,
    AMajorityIsAsked,
    ARestartAssumesAnExtension,
    AgesCountFromTheQuerysStart,
    TheRecordedLeaseEndsFirst,
    AnEndInTheLogPreventsExtensions,
    AFreeLockIsAwaited,
    ANewMembershipAssumesAnExtension,
    AMembershipInTheLogPreventsAnswers,
    AllAnswersHaveOneMembership,
}

trait Model: Copy + Default + Eq + Hash {
    fn successors(self, keeps: &dyn Fn(Rule) -> bool) -> Vec<Self>;
    fn is_violation(self, keeps: &dyn Fn(Rule) -> bool) -> bool;

    /// Each successor is a changed copy.
    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }
}

/// Returns all states, or `None` if one is a violation.
fn explore<M: Model>(without: Option<Rule>) -> Option<HashSet<M>> {
    let keeps = |rule| without != Some(rule);
    let (mut seen, mut open) = (HashSet::from([M::default()]), vec![M::default()]);
    while let Some(state) = open.pop() {
        if state.is_violation(&keeps) {
            return None;
        }
        open.extend(state.successors(&keeps).into_iter().filter(|next| seen.insert(*next)));
    }
    Some(seen)
}

/// One lock on three voters, which restart at any time. Messages are delayed or lost.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Lock {
    /// Sorted, because the voters are alike.
    voters: [Voter; 3],
    /// What is left of the lease by the holder's count.
    lease: u8,
    /// What is left of it by its last record in the log.
    recorded: u8,
    /// What the extension that is under way would leave.
    extension: Option<u8>,
    /// How long the query has taken, of the Raft leader or of a candidate.
    query: Option<u8>,
    is_ruled_out: bool,
    /// The log entry that removes the lock.
    end: Option<End>,
    /// For how long that entry has been committed.
    free_for: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
struct Voter {
    age: u8,
    has_end: bool,
    has_confirmed: bool,
    has_ruled_out: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum End {
    Expiry,
    Deletion,
}

impl Lock {
    fn count(self, has: impl Fn(&Voter) -> bool) -> usize {
        self.voters.iter().filter(|voter| has(voter)).count()
    }

    fn is_free(self) -> bool {
        self.count(|voter| voter.has_end) >= 2
    }

    fn tick(&mut self) {
        (self.lease, self.recorded) = (self.lease.saturating_sub(1), self.recorded.saturating_sub(1));
        self.extension = self.extension.map(|left| left.saturating_sub(1));
        self.query = self.query.map(|took| TTL.min(took + 1));
        self.free_for = if self.is_free() { TTL.min(self.free_for + 1) } else { 0 };
        self.voters.iter_mut().for_each(|voter| voter.age = (2 * TTL).min(voter.age + 1));
    }

    fn set_extension(&mut self, extension: Option<u8>) {
        self.extension = extension;
        self.voters.iter_mut().for_each(|voter| voter.has_confirmed = false);
    }

    fn set_query(&mut self, query: Option<u8>) {
        self.query = query;
        self.voters.iter_mut().for_each(|voter| voter.has_ruled_out = false);
    }

    /// A written renewal revives even a lease that has ended. An expiry or a query from before it is void.
    fn write_renewal(&mut self) {
        (self.lease, self.recorded, self.is_ruled_out) = (TTL, TTL, false);
        self.set_query(None);
    }

    fn steps_of_voter(self, index: usize, keeps: &dyn Fn(Rule) -> bool) -> impl Iterator<Item = Self> {
        let voter = self.voters[index];
        let confirms = self.extension.is_some() && !(voter.has_end && keeps(Rule::AnEndInTheLogPreventsExtensions));
        // The model does not count beyond a TTL, so such a slow query is given up.
        let took = self.query.filter(|took| *took < TTL);
        let took = took.map(|took| if keeps(Rule::AgesCountFromTheQuerysStart) { took } else { 0 });
        let restarted = if keeps(Rule::ARestartAssumesAnExtension) { 0 } else { 2 * TTL };
        let steps = [
            Some(Voter { age: restarted, ..voter }),
            confirms.then_some(Voter { age: 0, has_confirmed: true, ..voter }),
            took.is_some_and(|took| voter.age >= TTL + took).then_some(Voter { has_ruled_out: true, ..voter }),
            self.end.map(|_| Voter { has_end: true, ..voter }),
        ];
        steps.into_iter().flatten().map(move |voter| self.with(|it| it.voters[index] = voter))
    }
}

impl Model for Lock {
    fn successors(self, keeps: &dyn Fn(Rule) -> bool) -> Vec<Self> {
        let majority = |rule| if keeps(rule) { 2 } else { 1 };
        let is_confirmed = self.count(|voter| voter.has_confirmed) >= majority(Rule::AMajorityConfirms);
        let counts = is_confirmed && (self.lease > 0 || !keeps(Rule::OnlyARunningLeaseIsExtended));
        let may_ask = self.recorded == 0 || !keeps(Rule::TheRecordedLeaseEndsFirst);
        let is_answered = self.count(|voter| voter.has_ruled_out) >= majority(Rule::AMajorityIsAsked);
        let may_expire = self.end.is_none() && self.recorded == 0 && self.is_ruled_out;
        let steps = [
            Some(self.with(Self::tick)),
            self.end.is_none().then(|| self.with(Self::write_renewal)),
            (self.lease > 0).then(|| self.with(|it| it.set_extension(Some(TTL)))),
            self.extension.filter(|_| counts).map(|left| self.with(|it| it.lease = it.lease.max(left))),
            may_ask.then(|| self.with(|it| it.set_query(Some(0)))),
            is_answered.then(|| self.with(|it| it.is_ruled_out = true)),
            may_expire.then(|| self.with(|it| it.end = Some(End::Expiry))),
            self.end.is_none().then(|| self.with(|it| it.end = Some(End::Deletion))),
        ];
        let all = steps.into_iter().flatten().chain((0..3).flat_map(|index| self.steps_of_voter(index, keeps)));
        all.map(|next| next.with(|it| it.voters.sort())).collect()
    }

    fn is_violation(self, keeps: &dyn Fn(Rule) -> bool) -> bool {
        let has_waited = self.is_ruled_out || self.free_for == TTL || !keeps(Rule::AFreeLockIsAwaited);
        let may_be_taken = self.recorded == 0 && has_waited;
        self.lease > 0 && self.is_free() && (may_be_taken || self.end == Some(End::Expiry))
    }
}

/// Voter 3 replaces voter 0, by joint consensus. [`Lock`] covers the order of messages, so here a round is one step.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Replacement {
    nodes: [Node; 4],
    lease: u8,
}

/// A membership is 0 for the old voters, 1 for both, and 2 for the new ones.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Node {
    age: u8,
    logged: u8,
    applied: u8,
}

/// `set` has a bit for each node.
fn is_majority(membership: u8, set: u8) -> bool {
    let [old, new] = [0b0111, 0b1110].map(|voters: u8| (set & voters).count_ones() >= 2);
    [old, old && new, new][usize::from(membership)]
}

impl Replacement {
    fn set(self, has: impl Fn(&Node) -> bool) -> u8 {
        (0..4).filter(|index| has(&self.nodes[*index])).map(|index| 1 << index).sum()
    }

    fn committed(self) -> u8 {
        (1..=2).rfind(|it| is_majority(*it, self.set(|node| node.logged >= *it))).unwrap_or(0)
    }

    /// The sets of nodes whose answers are a majority to a node that has applied some membership.
    fn majorities(self, keeps: &dyn Fn(Rule) -> bool) -> impl Iterator<Item = u8> {
        let counts = move |membership: u8, node: &Node| {
            (node.applied == membership || !keeps(Rule::AllAnswersHaveOneMembership))
                && (node.logged == node.applied || !keeps(Rule::AMembershipInTheLogPreventsAnswers))
        };
        self.nodes.into_iter().flat_map(move |Node { applied, .. }| {
            let answering = self.set(|node| counts(applied, node));
            (0..16).filter(move |set| set & !answering == 0 && is_majority(applied, *set))
        })
    }
}

impl Model for Replacement {
    fn successors(self, keeps: &dyn Fn(Rule) -> bool) -> Vec<Self> {
        let mut next = vec![self.with(|it| {
            it.lease = it.lease.saturating_sub(1);
            it.nodes.iter_mut().for_each(|node| node.age = TTL.min(node.age + 1));
        })];
        for (index, node) in self.nodes.into_iter().enumerate() {
            let age = if keeps(Rule::ANewMembershipAssumesAnExtension) { 0 } else { node.age };
            let appends = (node.logged < 2 && node.logged <= self.committed())
                .then_some(Node { logged: node.logged + 1, ..node });
            let applies = (node.applied < node.logged.min(self.committed())).then_some(Node {
                applied: node.applied + 1,
                age,
                ..node
            });
            next.extend([appends, applies].into_iter().flatten().map(|node| self.with(|it| it.nodes[index] = node)));
        }
        next.extend(self.majorities(keeps).map(|set| {
            self.with(|it| {
                it.lease = TTL;
                (0..4).filter(|index| set >> index & 1 == 1).for_each(|index| it.nodes[index].age = 0);
            })
        }));
        next
    }

    fn is_violation(self, keeps: &dyn Fn(Rule) -> bool) -> bool {
        let ruling_out = self.set(|node| node.age == TTL);
        self.lease > 0 && self.majorities(keeps).any(|set| set & !ruling_out == 0)
    }
}

#[test]
fn no_lock_is_taken_and_no_lease_expires_while_it_is_extended() {
    let states = explore::<Lock>(None).expect("no violation");
    assert!(states.iter().any(|it| it.is_free() && it.end == Some(End::Expiry)), "a lease can expire");
    assert!(states.iter().any(|it| it.is_free() && it.lease > it.recorded), "an extended lock can vanish");
}

#[test]
fn a_change_of_the_voters_forgets_no_extension() {
    let states = explore::<Replacement>(None).expect("no violation");
    assert!(states.iter().any(|it| it.lease > 0 && it.nodes.iter().all(|node| node.applied == 2)));
}

#[test]
fn each_rule_is_needed() {
    for rule in [
        Rule::OnlyARunningLeaseIsExtended,
        Rule::AMajorityConfirms,
        Rule::AMajorityIsAsked,
        Rule::ARestartAssumesAnExtension,
        Rule::AgesCountFromTheQuerysStart,
        Rule::TheRecordedLeaseEndsFirst,
        Rule::AnEndInTheLogPreventsExtensions,
        Rule::AFreeLockIsAwaited,
    ] {
        assert!(explore::<Lock>(Some(rule)).is_none(), "{rule:?}");
    }
    for rule in [
        Rule::ANewMembershipAssumesAnExtension,
        Rule::AMembershipInTheLogPreventsAnswers,
        Rule::AllAnswersHaveOneMembership,
    ] {
        assert!(explore::<Replacement>(Some(rule)).is_none(), "{rule:?}");
    }
}
