//! On the embedded store, the voters extend the leader's lease from memory.

use std::time::Duration;

use tamada_sim::fault::{Fault, PlannedFault};
use tamada_sim::mutant::Mutation;
use tamada_sim::script::Script;
use tamada_sim::trace::Trace;
use tamada_sim::world::{World, silence_simulated_panics};
use tamada_sim::{campaign, swarm};

use crate::{INIT, check_in_parallel};

#[test]
fn a_primary_outlasts_stalled_disks_only_by_extensions() {
    let promotions = |has_extensions| {
        let stall = PlannedFault::at_time(Duration::from_secs(30), Duration::from_secs(60), Fault::DcsDisksStall);
        let (faults, faults_end) = (vec![stall], Duration::from_secs(120));
        let script = Script { has_extensions, faults, faults_end, ..Script::without_faults(1, INIT) };
        let outcome = World::new(script, Mutation::none(), Trace::Off).run();
        assert_eq!(outcome.violation, None);
        outcome.promotions
    };
    assert_eq!([true, false].map(promotions), [0, 1]);
}

#[test]
fn fixed_seeds_with_extensions_violate_no_invariant() {
    silence_simulated_panics();
    let seeds: Vec<u64> = (1..=60).map(|number| swarm::seed_for(number) | swarm::EXTENSIONS).collect();
    let failures = check_in_parallel(&seeds, |seed| {
        campaign::run(*seed, Mutation::none()).violation.map(|what| format!("seed {seed}: {what}"))
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// In both runs the key is deleted after a fast failover, and a former leader renews before it has read again.
#[test]
fn a_former_leader_does_not_create_the_lock_of_a_takeover_again() {
    for seed in [11_579_676_757_043_898, 13_829_277_547_535_056] {
        assert_eq!(campaign::run(seed, Mutation::none()).violation.map(|what| what.to_string()), None, "seed {seed}");
    }
}
