//! Tests of the quorum rules: known transitions, and the invariant for every state and interruption.

use super::*;

fn names(list: &str) -> Names {
    list.split_whitespace().map(MemberName::new).collect()
}

/// The arguments are `(quorum, voters)`, `(count, sync)`, `(caught up, active)` and the wanted count. The leader is a.
fn state(key: (usize, &str), parameter: (usize, &str), standbys: (usize, &str), wanted: usize) -> Quorum {
    let (sync, active) = (names(parameter.1), names(standbys.1));
    Quorum {
        quorum: key.0,
        voters: names(key.1),
        count: parameter.0,
        ready: (&sync & &active).into_iter().take(standbys.0).collect(),
        sync,
        active,
        wanted,
    }
}

/// All writes until the state needs an outside event.
fn shown(mut state: Quorum) -> String {
    let listed = |names: &Names| names.iter().map(MemberName::as_str).collect::<Vec<&str>>().join(",");
    let mut shown = Vec::new();
    while let Some(change) = state.next() {
        shown.push(match &change {
            Change::Key { quorum, voters } => format!("K: q={quorum}, {{{}}}", listed(voters)),
            Change::Parameter { count, sync } => format!("P: ANY {count} {{{}}}", listed(sync)),
        });
        apply(&mut state, change);
    }
    if shown.is_empty() { "none".to_owned() } else { shown.join("; ") }
}

fn apply(state: &mut Quorum, change: Change) {
    match change {
        Change::Key { quorum, voters } => (state.quorum, state.voters) = (quorum, voters),
        Change::Parameter { count, sync } => (state.count, state.sync) = (count, sync),
    }
}

/// Promotions are covered in `cases/synchronous.txt`.
#[test]
fn known_transitions() {
    let cases = [
        ("first standby appears", state((0, ""), (0, ""), (0, "p"), 1), "P: ANY 1 {p}"),
        ("it has caught up", state((0, ""), (1, "p"), (1, "p"), 1), "K: q=0, {p}"),
        ("second standby, count 1", state((0, "p"), (1, "p"), (1, "p q"), 1), "K: q=1, {p,q}; P: ANY 1 {p,q}"),
        ("after both caught up", state((1, "p q"), (1, "p q"), (2, "p q"), 1), "none"),
        ("second standby, count 2", state((0, "p"), (1, "p"), (1, "p q"), 2), "P: ANY 2 {p,q}; K: q=1, {p,q}"),
        ("it caught up: lower q", state((1, "p q"), (2, "p q"), (2, "p q"), 2), "K: q=0, {p,q}"),
        (
            "three join at once, count 2",
            state((0, "p"), (1, "p"), (1, "p q r s"), 2),
            // Patroni writes `P: ANY 2 {p,q}` first.
            "K: q=3, {p,q,r,s}; P: ANY 2 {p,q,r,s}",
        ),
        ("count 2 to 1", state((1, "p q r"), (2, "p q r"), (3, "p q r"), 1), "K: q=2, {p,q,r}; P: ANY 1 {p,q,r}"),
        ("count 1 to 2", state((2, "p q r"), (1, "p q r"), (3, "p q r"), 2), "P: ANY 2 {p,q,r}; K: q=1, {p,q,r}"),
        (
            "one of three gone, count 2",
            state((1, "p q r"), (2, "p q r"), (2, "p q"), 2),
            "P: ANY 2 {p,q}; K: q=0, {p,q}",
        ),
        (
            "two of three gone, count 2",
            state((1, "p q r"), (2, "p q r"), (1, "p"), 2),
            // Patroni keeps the absent q in the parameter for one more write.
            "K: q=2, {p,q,r}; P: ANY 1 {p}; K: q=0, {p}",
        ),
        ("only standby gone", state((0, "p"), (1, "p"), (0, ""), 1), "K: q=0, {}; P: ANY 0 {}"),
        ("all three gone", state((2, "p q r"), (1, "p q r"), (0, ""), 1), "K: q=0, {}; P: ANY 0 {}"),
        // Patroni makes q electable at once, before q is known to have all commits.
        ("q connected", state((1, "a q"), (1, "a q"), (0, "q"), 1), "P: ANY 1 {q}"),
        ("it has caught up, too", state((1, "a q"), (1, "q"), (1, "q"), 1), "K: q=0, {q}"),
        ("then a connected, too", state((0, "q"), (1, "q"), (1, "a q"), 1), "K: q=1, {a,q}; P: ANY 1 {a,q}"),
        ("q too small", state((0, "p q"), (1, "p q"), (1, "p q"), 1), "K: q=1, {p,q}"),
        ("interrupted after the key grew", state((1, "p q"), (1, "p"), (1, "p q"), 1), "P: ANY 1 {p,q}"),
        ("interrupted after the parameter grew", state((0, "p"), (2, "p q"), (1, "p q"), 2), "K: q=1, {p,q}"),
    ];
    for (case, state, expected) in cases {
        assert_eq!(shown(state), expected, "{case}");
    }
}

/// All subsets of four standbys.
fn subsets() -> Vec<Names> {
    let all = ["p", "q", "r", "s"];
    (0..16usize)
        .map(|bits| {
            all.iter()
                .enumerate()
                .filter(|(i, _)| bits & (1 << i) != 0)
                .map(|(_, name)| MemberName::new(name))
                .collect()
        })
        .collect()
}

/// From every steady state to every set of standbys and every count: the invariant holds after each write, and the
/// writes end. The same holds if the leader fails after any write and an elected voter continues.
#[test]
fn every_transition_is_safe_at_each_step_and_terminates() {
    let mut writes = 0;
    for from in subsets() {
        for before in 1..=3usize {
            let count = before.min(from.len());
            let steady = state((from.len() - count, ""), (count, ""), (from.len(), ""), before);
            let steady = Quorum { voters: from.clone(), sync: from.clone(), ..steady };
            for (to, wanted) in subsets().into_iter().flat_map(|to| (1..=3).map(move |wanted| (to.clone(), wanted))) {
                writes += walk(Quorum { active: to, wanted, ..steady.clone() }, &mut fail_over);
            }
        }
    }
    assert!(writes > 2_000, "{writes}");
}

/// Returns the number of writes. `at_each` is called after each one.
fn walk(mut state: Quorum, at_each: &mut dyn FnMut(&Quorum)) -> usize {
    let initial = state.clone();
    for steps in 0..20 {
        // Listed and connected standbys catch up between writes.
        state.ready = &state.sync & &state.active;
        let Some(change) = state.next() else {
            let count = state.wanted.min(state.active.len());
            assert_eq!((&state.sync, &state.voters), (&state.active, &state.active), "{initial:?}");
            assert_eq!((state.count, state.quorum), (count, state.active.len() - count), "{initial:?}");
            return steps;
        };
        apply(&mut state, change);
        assert!(state.is_safe(), "{initial:?}\n{state:?}");
        assert!(overlap(&state), "{initial:?}\n{state:?}");
        at_each(&state);
    }
    panic!("does not converge: {initial:?}\n{state:?}");
}

/// Checks the invariant by enumeration, independently of the arithmetic in [`sets_overlap`].
fn overlap(state: &Quorum) -> bool {
    let sync: Vec<&MemberName> = state.sync.iter().collect();
    (0..1usize << sync.len()).filter(|bits| bits.count_ones() as usize == state.count).all(|bits| {
        // These standbys have the last commit.
        let has = |name: &MemberName| sync.iter().enumerate().any(|(i, other)| bits & (1 << i) != 0 && *other == name);
        // A candidate without the commit gets votes only from voters that lack it too.
        state.voters.iter().filter(|name| !has(name)).all(|candidate| {
            let not_ahead = state.voters.iter().filter(|name| *name != candidate && !has(name)).count();
            not_ahead < state.quorum
        })
    })
}

/// The leader a fails, and each voter in turn takes over, with different sets of connected standbys.
fn fail_over(left: &Quorum) {
    for successor in &left.voters {
        let mut others = left.voters.clone();
        others.insert("a".into());
        others.remove(successor);
        for active in [Names::new(), &left.voters - &Names::from([successor.clone()]), others.clone()] {
            let count = left.voters.len() - left.quorum;
            let preset = Quorum { voters: others.clone(), count, sync: others.clone(), active, ..left.clone() };
            assert!(preset.is_safe() && overlap(&preset), "{left:?}\n{preset:?}");
            walk(preset, &mut |_| {});
        }
    }
}
