//! The fixed seeds and scenarios violate no invariant, mutants are detected, and runs are reproducible.

use std::ops::RangeInclusive;
use std::time::Duration;

use tamada_model::FailsafeMode;
use tamada_sim::campaign::run;
use tamada_sim::fault::{Fault, PlannedFault};
use tamada_sim::mutant::{MUTANTS, Mutation, variation};
use tamada_sim::scenario;
use tamada_sim::script::{Script, Timeouts};
use tamada_sim::swarm;
use tamada_sim::trace::Trace;
use tamada_sim::world::{World, silence_simulated_panics};

use crate::check_in_parallel;

/// `make test` has time for half of them.
const SEEDS: u64 = 2000;

/// The seeds are fixed, so that a commit is never refused for a rare find in code that it did not touch. Fresh seeds
/// belong to `make soak`.
#[test]
fn the_fixed_seeds_violate_no_invariant() {
    check_seeds(1..=SEEDS / 2);
}

#[test]
#[ignore = "make test-all"]
fn further_fixed_seeds_violate_no_guarantee() {
    check_seeds(SEEDS / 2 + 1..=SEEDS);
}

fn check_seeds(numbers: RangeInclusive<u64>) {
    silence_simulated_panics();
    let seeds: Vec<u64> = numbers.map(swarm::seed_for).collect();
    let failures = check_in_parallel(&seeds, |seed| {
        run(*seed, Mutation::none()).violation.map(|what| format!("seed {seed}: {what}"))
    });
    assert!(failures.is_empty(), "`tamada-sim replay SEED` prints a seed's trace\n{}", failures.join("\n"));
}

#[test]
fn every_model_mutant_is_detected() {
    silence_simulated_panics();
    let survivors = check_in_parallel(MUTANTS, |mutant| {
        let violates = |attempt, mutation| {
            World::new(variation(mutant.seed, attempt), mutation, Trace::Off).run().violation.is_some()
        };
        let detected =
            (0..=2 * SEEDS).any(|attempt| violates(attempt, mutant.mutation()) && !violates(attempt, Mutation::none()));
        (!detected).then(|| format!("{}: {SEEDS} seeds do not detect it", mutant.name))
    });
    assert!(survivors.is_empty(), "`tamada-sim plants --seeds N NAME` tries more seeds\n{}", survivors.join("\n"));
}

#[test]
fn same_seed_gives_the_same_trace() {
    let trace_of = |seed| World::new(swarm::script(seed), Mutation::none(), Trace::on()).run().trace.lines().join("\n");
    for seed in [1, 2, 3, 77] {
        assert!(trace_of(seed) == trace_of(seed), "seed {seed} gives two different traces");
        assert!(trace_of(seed).len() > 1000, "seed {seed} gives an almost empty trace");
    }
}

#[test]
fn the_fingerprint_changes_with_the_actions_and_not_with_tracing() {
    let fingerprint = |seed, trace| World::new(swarm::script(seed), Mutation::none(), trace).run().fingerprint;
    assert_eq!(fingerprint(1, Trace::on()), fingerprint(1, Trace::Off));
    assert_ne!(fingerprint(1, Trace::Off), fingerprint(2, Trace::Off));
}

/// The DCS is down for ten TTLs while all members stay up.
#[test]
fn failsafe_mode_keeps_the_primary_through_a_dcs_outage() {
    silence_simulated_panics();
    let promotions = |failsafe: FailsafeMode, times: Timeouts| {
        let (at, duration) = (Duration::from_secs(45), Duration::from_secs_f64(times.ttl * 10.0));
        let away = PlannedFault::at_time(at, duration, Fault::DcsDown);
        let script =
            Script { failsafe, faults: vec![away], faults_end: at + duration, ..Script::without_faults(20, times) };
        let outcome = World::new(script, Mutation::none(), Trace::Off).run();
        assert!(outcome.violation.is_none(), "{:?}", outcome.violation);
        outcome.promotions
    };
    for times in [Timeouts::DEFAULT, Timeouts::FAST, Timeouts::FASTEST] {
        assert_eq!(promotions(FailsafeMode::All, times) + 1, promotions(FailsafeMode::Off, times), "{times:?}");
    }
}

/// Every read, renewal and member key update is delayed.
#[test]
fn slow_dcs_causes_no_failover() {
    silence_simulated_panics();
    let promotions = |faults: Vec<PlannedFault>| {
        let script =
            Script { faults, faults_end: Duration::from_secs(165), ..Script::without_faults(1, Timeouts::FAST) };
        let outcome = World::new(script, Mutation::none(), Trace::Off).run();
        assert!(outcome.violation.is_none(), "{:?}", outcome.violation);
        outcome.promotions
    };
    let slow = |millis| {
        let (at, duration) = (Duration::from_secs(45), Duration::from_secs(120));
        vec![PlannedFault::at_time(at, duration, Fault::DcsSlow(Duration::from_millis(millis)))]
    };
    for millis in [100, 500, 1000] {
        assert_eq!(promotions(slow(millis)), promotions(Vec::new()), "{millis} ms");
    }
}

#[test]
fn scenarios_violate_no_invariant() {
    let scenarios: Vec<_> = scenario::all().collect();
    let failures = check_in_parallel(&scenarios, |scenario| {
        scenario::run(scenario).map(|(_, what)| format!("{}: {}: {what}", scenario.number, scenario.description))
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
