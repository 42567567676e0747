//! Hosts that are put back to a snapshot. The first leader is a.

use std::time::Duration;

use tamada_sim::fault::{Fault, Operation, PlannedFault, Snapshot};
use tamada_sim::mutant::{ModelMutant, Mutation};
use tamada_sim::script::{Script, Synchronous};
use tamada_sim::trace::Trace;
use tamada_sim::world::{Outcome, World};
use tamada_sim::{Host, campaign, swarm};

use crate::{INIT, check_in_parallel};

const A: Host = Host(0);

/// A snapshot of a, a switchover, and the revert while a is off.
fn revert_after_switchover(kind: Snapshot, mutation: Mutation) -> Outcome {
    let seconds = Duration::from_secs;
    let faults = [
        (45, 35, Fault::Revert(A, kind)),
        (55, 1, Fault::Operator(Operation::Switchover { to: None })),
        (70, 15, Fault::PowerOff(A)),
    ];
    let script = Script {
        members: 2,
        synchronous: Synchronous::Quorum { strict: false, count: 1 },
        auto_reinitialize: true,
        faults: faults.map(|(at, lasts, fault)| PlannedFault::at_time(seconds(at), seconds(lasts), fault)).into(),
        faults_end: seconds(90),
        ..Script::without_faults(1, INIT)
    };
    let outcome = World::new(script, mutation, Trace::on()).run();
    assert!(has(&outcome, "is put back to its snapshot"));
    outcome
}

fn has(outcome: &Outcome, text: &str) -> bool {
    outcome.trace.lines().iter().any(|line| line.contains(text))
}

#[test]
fn a_reverted_primary_catches_up_without_a_rewind_or_a_clone() {
    let outcome = revert_after_switchover(Snapshot::OfDisk, Mutation::none());
    assert_eq!((&outcome.violation, outcome.lost, outcome.operator_actions), (&None, 0, 0));
    assert!(!["pg_rewind", "set aside", "data removed"].iter().any(|text| has(&outcome, text)));
}

#[test]
fn a_reverted_primary_that_has_run_again_sets_its_data_aside() {
    let outcome = revert_after_switchover(Snapshot::WithMemory, Mutation::none());
    assert_eq!((&outcome.violation, outcome.lost, outcome.operator_actions), (&None, 0, 0));
    assert!(has(&outcome, "set aside"));
    let unchecked = revert_after_switchover(Snapshot::WithMemory, Mutation::of(ModelMutant::WalNotCompared));
    assert_eq!(unchecked.violation.map(|violation| violation.invariant), Some("one history"));
}

#[test]
fn fixed_seeds_with_reverts_violate_no_invariant() {
    let seeds: Vec<u64> = (1..=100).map(|number| swarm::seed_for(number) | swarm::REVERTS).collect();
    let failures = check_in_parallel(&seeds, |seed| {
        campaign::run(*seed, Mutation::none()).violation.map(|what| format!("seed {seed}: {what}"))
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
