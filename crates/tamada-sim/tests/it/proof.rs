//! The proof itself: fixed seeds violate nothing, planted faults are found, and the same seed is the same run.

use std::time::Duration;

use tamada_model::FailsafeMode;
use tamada_sim::campaign::{finds, run};
use tamada_sim::diary::Diary;
use tamada_sim::fault::{Fault, Planned};
use tamada_sim::plant::{PLANTS, Plant, Plants};
use tamada_sim::scenario;
use tamada_sim::script::{Script, Times};
use tamada_sim::swarm;
use tamada_sim::world::{World, be_quiet_about_panics};

use crate::each;

/// As many as `make test` has time for.
const SEEDS: u64 = 2000;

/// The seeds are fixed, so that a commit is never refused for a rare find in code that it did not touch. Fresh seeds
/// belong to `make soak`.
#[test]
fn the_fixed_seeds_violate_no_invariant() {
    be_quiet_about_panics();
    let seeds: Vec<u64> = (1..=SEEDS).map(swarm::in_turn).collect();
    let broken = each(&seeds, |seed| run(*seed, Plants::none()).violation.map(|what| format!("seed {seed}: {what}")));
    assert!(broken.is_empty(), "`tamada-sim replay SEED` prints the trace of\n{}", broken.join("\n"));
}

/// Whether the faults of the seed that found the mutant find it again when messages and jobs take other times.
fn finds_with_other_timing(plant: &Plant, timing: u64) -> bool {
    let violates = |plants| {
        let script = Script { seed: plant.seed + timing, ..swarm::script(plant.seed) };
        World::new(script, plants, Diary::Closed).run().violation.is_some()
    };
    violates(plant.plants()) && !violates(Plants::none())
}

/// The seed that found a mutant last is tried first. A change to the core shifts the timing of every run, so that seed's
/// faults are then tried with other timings, in turn with the first seeds.
#[test]
fn each_planted_fault_is_found_and_the_same_seed_without_it_is_clean() {
    be_quiet_about_panics();
    let wrong = each(PLANTS, |plant| {
        let found = plant
            .seeds(SEEDS)
            .zip(1..)
            .any(|(seed, timing)| finds(seed, plant).is_some() || finds_with_other_timing(plant, timing));
        (!found).then(|| format!("{}: {SEEDS} seeds do not find it", plant.name))
    });
    assert!(wrong.is_empty(), "tamada-sim plants NAME looks further\n{}", wrong.join("\n"));
}

#[test]
fn the_same_seed_is_the_same_run() {
    let story = |seed| World::new(swarm::script(seed), Plants::none(), Diary::open()).run().diary.lines().join("\n");
    for seed in [1, 2, 3, 77] {
        assert!(story(seed) == story(seed), "seed {seed} makes two runs");
        assert!(story(seed).len() > 1000, "seed {seed} tells nothing");
    }
}

#[test]
fn the_fingerprint_changes_with_the_actions_and_not_with_tracing() {
    let fingerprint = |seed, trace| World::new(swarm::script(seed), Plants::none(), trace).run().fingerprint;
    assert_eq!(fingerprint(1, Diary::open()), fingerprint(1, Diary::Closed));
    assert_ne!(fingerprint(1, Diary::Closed), fingerprint(2, Diary::Closed));
}

/// Scenario 20, for those who are there: for ten leases nobody can read the store.
#[test]
fn in_failsafe_mode_a_store_that_is_away_stops_nobodys_primary() {
    be_quiet_about_panics();
    let promotions = |failsafe: FailsafeMode, times: Times| {
        let (at, lasts) = (Duration::from_secs(45), Duration::from_secs_f64(times.ttl * 10.0));
        let away = Planned::then(at, lasts, Fault::StoreAway);
        let script = Script { failsafe, faults: vec![away], faults_end: at + lasts, ..Script::calm(20, times) };
        let outcome = World::new(script, Plants::none(), Diary::Closed).run();
        assert!(outcome.violation.is_none(), "{:?}", outcome.violation);
        outcome.promotions
    };
    for times in [Times::USUAL, Times::QUICK, Times::QUICKEST] {
        assert_eq!(promotions(FailsafeMode::All, times) + 1, promotions(FailsafeMode::Off, times), "{times:?}");
    }
}

/// Reading, renewing and telling take their time each.
#[test]
fn a_slow_store_stops_nobody_as_long_as_a_lease_lasts_for_a_look_and_a_renewal() {
    be_quiet_about_panics();
    let promotions = |faults: Vec<Planned>| {
        let script = Script { faults, faults_end: Duration::from_secs(165), ..Script::calm(1, Times::QUICK) };
        let outcome = World::new(script, Plants::none(), Diary::Closed).run();
        assert!(outcome.violation.is_none(), "{:?}", outcome.violation);
        outcome.promotions
    };
    let slow = |millis| {
        let (at, lasts) = (Duration::from_secs(45), Duration::from_secs(120));
        vec![Planned::then(at, lasts, Fault::StoreSlow(Duration::from_millis(millis)))]
    };
    for millis in [100, 500, 1000] {
        assert_eq!(promotions(slow(millis)), promotions(Vec::new()), "{millis} ms");
    }
}

#[test]
fn every_scenario_of_the_list_keeps_the_promises() {
    let scenarios: Vec<_> = scenario::all().collect();
    let broken = each(&scenarios, |scenario| {
        scenario::run(scenario).map(|(_, what)| format!("{}: {}: {what}", scenario.number, scenario.what))
    });
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}
