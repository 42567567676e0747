//! A leader with unlogged tables resumes its timeline after a clean stop. The first leader is a.

use std::time::Duration;

use tamada_sim::fault::{Fault, PlannedFault, Snapshot};
use tamada_sim::mutant::Mutation;
use tamada_sim::script::{Script, Synchronous};
use tamada_sim::trace::Trace;
use tamada_sim::world::{World, silence_simulated_panics};
use tamada_sim::{Host, campaign, swarm};

use crate::{INIT, check_in_parallel};

const A: Host = Host(0);
const B: Host = Host(1);

/// Each fault has its start and its duration in seconds.
fn promotions(faults: &[(u64, u64, Fault)]) -> u64 {
    let planned = |(at, lasts, fault): &(u64, u64, Fault)| {
        PlannedFault::at_time(Duration::from_secs(*at), Duration::from_secs(*lasts), fault.clone())
    };
    let script = Script {
        members: 2,
        synchronous: Synchronous::Quorum { strict: false, count: 1 },
        has_unlogged_tables: true,
        faults: faults.iter().map(planned).collect(),
        faults_end: Duration::from_secs(120),
        ..Script::without_faults(1, INIT)
    };
    let outcome = World::new(script, Mutation::none(), Trace::Off).run();
    assert_eq!((&outcome.violation, outcome.operator_actions), (&None, 0));
    outcome.promotions
}

#[test]
fn a_stop_of_all_agents_needs_no_promotion_in_either_order_of_start() {
    for standby_is_away in [20, 60] {
        let faults = [(45, standby_is_away, Fault::StopAgent(B)), (50, 30, Fault::StopAgent(A))];
        assert_eq!(promotions(&faults), promotions(&[]), "{standby_is_away} s");
    }
}

#[test]
fn a_snapshot_of_the_stopped_leader_does_not_resume_the_timeline_again() {
    let faults = [
        (45, 60, Fault::StopAgent(B)),
        (50, 10, Fault::StopAgent(A)),
        (55, 25, Fault::Revert(A, Snapshot::OfDisk)),
        (75, 10, Fault::PowerOff(A)),
    ];
    assert_eq!(promotions(&faults), promotions(&[]) + 1);
}

#[test]
fn fixed_seeds_with_unlogged_tables_violate_no_invariant() {
    check_seeds(1..=60);
}

#[test]
#[ignore = "make test-all"]
fn further_fixed_seeds_with_unlogged_tables_violate_no_invariant() {
    check_seeds(61..=1500);
}

fn check_seeds(numbers: std::ops::RangeInclusive<u64>) {
    silence_simulated_panics();
    let reverts = |number: u64| if number.is_multiple_of(3) { swarm::REVERTS } else { 0 };
    let seeds: Vec<u64> = numbers.map(|number| swarm::seed_for(number) | swarm::UNLOGGED | reverts(number)).collect();
    let failures = check_in_parallel(&seeds, |seed| {
        campaign::run(*seed, Mutation::none()).violation.map(|what| format!("seed {seed}: {what}"))
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
