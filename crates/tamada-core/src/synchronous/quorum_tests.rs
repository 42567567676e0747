//! The vectors of postgres.md A, and what must hold for every state and every interruption.

use super::*;

fn names(list: &str) -> Names {
    list.split_whitespace().map(MemberName::new).collect()
}

/// `quorum voters / count sync / confirmed active / wanted`, as in the table. All is led by a.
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

/// All writes until something else has to happen.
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

/// Those of promotions are elsewhere: there the key is ours before (`cases/27_synchronous.txt`).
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
            // The original: P: ANY 2 {p,q}, and then these.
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
            // The original lets commits wait for q, which is gone, for one write more.
            "K: q=2, {p,q,r}; P: ANY 1 {p}; K: q=0, {p}",
        ),
        ("only standby gone", state((0, "p"), (1, "p"), (0, ""), 1), "K: q=0, {}; P: ANY 0 {}"),
        ("all three gone", state((2, "p q r"), (1, "p q r"), (0, ""), 1), "K: q=0, {}; P: ANY 0 {}"),
        // In the original q may lead at once; only we know whether it has everything.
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

/// All ways to choose from four standbys.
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

/// From every steady state, towards every other set of standbys and every count, the work being done anew after each
/// write, as it is in the passes of an agent: nobody is ever electable who may lack something, and it ends. So it is if the
/// leader is lost in between, and whoever is elected by the key as it was left goes on.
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

/// How many writes it took. `at_each`: what else may happen after each of them.
fn walk(mut state: Quorum, at_each: &mut dyn FnMut(&Quorum)) -> usize {
    let initial = state.clone();
    for steps in 0..20 {
        // Who is listed and connected catches up meanwhile.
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
    panic!("no end: {initial:?}\n{state:?}");
}

/// By counting, without the arithmetic of [`meet`]: whoever may lead, with those who let it, overlaps whoever may have
/// acknowledged.
fn overlap(state: &Quorum) -> bool {
    let sync: Vec<&MemberName> = state.sync.iter().collect();
    (0..1usize << sync.len()).filter(|bits| bits.count_ones() as usize == state.count).all(|bits| {
        // These have the last commit, beside the leader.
        let has = |name: &MemberName| sync.iter().enumerate().any(|(i, other)| bits & (1 << i) != 0 && *other == name);
        // A candidate that lacks it finds so many who are not ahead of it; those who have it are.
        state.voters.iter().filter(|name| !has(name)).all(|candidate| {
            let not_ahead = state.voters.iter().filter(|name| *name != candidate && !has(name)).count();
            not_ahead < state.quorum
        })
    })
}

/// a is lost, and each of the voters takes over, whoever is there then.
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
