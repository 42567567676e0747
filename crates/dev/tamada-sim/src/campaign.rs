//! Runs many seeds on several threads and sums up the results.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

pub use crate::clock::Stopwatch;

use crate::invariant::Violation;
use crate::mutant::{Mutant, Mutation};
use crate::swarm;
use crate::trace::Trace;
use crate::world::{Outcome, World};

#[derive(Clone, PartialEq, Debug)]
pub struct Campaign {
    /// The first run number; [`swarm::seed_for`] maps it to a seed.
    pub first: u64,
    /// `None`: no limit on the number of seeds.
    pub seeds: Option<u64>,
    /// `None`: no time limit.
    pub time: Option<Duration>,
    pub threads: usize,
}

/// The totals over all runs of a campaign.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    pub seeds: u64,
    pub simulated: Duration,
    pub events: u64,
    pub acknowledged: u64,
    pub lost: u64,
    pub promotions: u64,
    pub takeovers: u64,
    /// Runs in which the simulated operator had to intervene.
    pub needed_operator: u64,
    pub failures: Vec<(u64, Violation)>,
}

/// A progress line is printed after this many seeds.
const PROGRESS_EVERY: u64 = 10_000;
/// A thread stops the campaign after this many failures.
const MAX_FAILURES: usize = 400;

/// Runs one seed without a trace.
pub fn run(seed: u64, mutation: Mutation) -> Outcome {
    World::new(swarm::script(seed), mutation, Trace::Off).run()
}

/// The violation that the mutant causes with this seed. `None` also if the seed fails without the mutant.
pub fn detects(seed: u64, mutant: &Mutant) -> Option<Violation> {
    run(seed, mutant.mutation()).violation.filter(|_| run(seed, Mutation::none()).violation.is_none())
}

impl Campaign {
    pub fn work(&self, next: &AtomicU64, stop: &AtomicBool, clock: &Stopwatch) -> Totals {
        let mut totals = Totals::default();
        let last = self.seeds.map(|seeds| self.first + seeds);
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            let exhausted = last.is_some_and(|last| number >= last);
            let out_of_time = self.time.is_some_and(|time| clock.elapsed() >= time);
            if exhausted || out_of_time || stop.load(Ordering::Relaxed) {
                return totals;
            }
            let seed = swarm::seed_for(number);
            let outcome = run(seed, Mutation::none());
            if let Some(violation) = &outcome.violation {
                println!("seed {seed}: {violation}");
            }
            totals.add(seed, outcome);
            if totals.failures.len() >= MAX_FAILURES {
                stop.store(true, Ordering::Relaxed);
            }
            if (number + 1 - self.first).is_multiple_of(PROGRESS_EVERY) {
                println!("{}", progress(number + 1 - self.first, clock.elapsed()));
            }
        }
    }
}

fn progress(seeds: u64, took: Duration) -> String {
    let per_hour = seeds as f64 / took.as_secs_f64() * 3600.0;
    format!("{seeds} seeds after {:.0} s, {per_hour:.0} per hour", took.as_secs_f64())
}

impl Totals {
    pub fn add(&mut self, seed: u64, outcome: Outcome) {
        self.seeds += 1;
        self.simulated += outcome.simulated;
        self.events += outcome.events;
        self.acknowledged += outcome.acknowledged;
        self.lost += outcome.lost;
        self.promotions += outcome.promotions;
        self.takeovers += outcome.takeovers;
        self.needed_operator += u64::from(outcome.operator_actions > 0);
        self.failures.extend(outcome.violation.map(|violation| (seed, violation)));
    }

    pub fn merge(mut self, other: Totals) -> Self {
        self.seeds += other.seeds;
        self.simulated += other.simulated;
        self.events += other.events;
        self.acknowledged += other.acknowledged;
        self.lost += other.lost;
        self.promotions += other.promotions;
        self.takeovers += other.takeovers;
        self.needed_operator += other.needed_operator;
        self.failures.extend(other.failures);
        self.failures.sort_by_key(|(seed, _)| *seed);
        self
    }

    pub fn summary(&self, took: Duration, threads: usize) -> String {
        let hours = self.simulated.as_secs_f64() / 3600.0;
        let minutes = took.as_secs_f64() / 60.0;
        format!(
            "{} seeds in {:.1} s ({:.0} per hour): {hours:.0} cluster-hours ({:.0} per minute and thread), {} events, {} promotions, {} \
             takeovers, {} writes acknowledged, {} of them lost within the allowed limits, {} seeds needed an operator, {} violated an invariant",
            self.seeds,
            took.as_secs_f64(),
            self.seeds as f64 / minutes * 60.0,
            hours / minutes / threads as f64,
            self.events,
            self.promotions,
            self.takeovers,
            self.acknowledged,
            self.lost,
            self.needed_operator,
            self.failures.len(),
        )
    }
}
