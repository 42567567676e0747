//! Fixed failure scenarios, each run with several timeouts and seeds.
//!
//! The first member starts as the leader. `tamada-sim scenarios NUMBER` selects scenarios by number. The numbers have
//! gaps, because some scenarios need real processes or features that are not modelled.

mod data;
mod dcs;
mod leases;
mod network;
mod operators;
mod processes;
mod sites;

use std::time::Duration;

use tamada_model::FailsafeMode;

use crate::Host;
use crate::fault::{Fault, PlannedFault};
use crate::invariant::Violation;
use crate::mutant::Mutation;
use crate::script::{Script, Timeouts, recovery_timeout};
use crate::trace::Trace;
use crate::world::World;

pub struct Scenario {
    pub number: u32,
    pub description: &'static str,
    /// Builds the faults. Times are given in multiples of `ttl`.
    pub faults: fn(Planner) -> Vec<PlannedFault>,
}

pub fn all() -> impl Iterator<Item = &'static Scenario> {
    [leases::ALL, processes::ALL, network::ALL, dcs::ALL, data::ALL, sites::ALL, operators::ALL].into_iter().flatten()
}

/// Each scenario runs with each of these timeouts, with `SEEDS` seeds, and with `FAILSAFE_SEEDS` more in failsafe mode.
const TIMES: [Timeouts; 3] = [Timeouts::DEFAULT, Timeouts::FAST, Timeouts::FASTEST];
const SEEDS: u64 = 5;
const FAILSAFE_SEEDS: u64 = 2;

const LEADER: Host = Host(0);
const SECOND: Host = Host(1);
const THIRD: Host = Host(2);

/// All variants of a scenario.
pub fn scripts(scenario: &Scenario) -> impl Iterator<Item = Script> {
    TIMES.into_iter().flat_map(move |times| {
        (0..SEEDS + FAILSAFE_SEEDS).map(move |seed| {
            let planner = Planner { ttl: times.ttl };
            let faults = (scenario.faults)(planner);
            let last = faults.iter().map(|planned| planned.at + planned.duration).max().unwrap_or_default();
            Script {
                has_remote_site: faults.iter().any(|planned| planned.fault.needs_remote_site()),
                faults,
                failsafe: if seed >= SEEDS { FailsafeMode::All } else { FailsafeMode::Off },
                faults_end: last + Duration::from_secs(1),
                recovery_timeout: recovery_timeout(times),
                ..Script::without_faults(seed * 100 + u64::from(scenario.number), times)
            }
        })
    })
}

/// The first variant that violates an invariant, and the violation.
pub fn run(scenario: &Scenario) -> Option<(Script, Violation)> {
    scripts(scenario).find_map(|script| {
        let violation = World::new(script.clone(), Mutation::none(), Trace::Off).run().violation;
        violation.map(|violation| (script, violation))
    })
}

/// Schedules a scenario's faults in multiples of `ttl`.
#[derive(Clone, Copy)]
pub struct Planner {
    ttl: f64,
}

/// By then all members are up and follow the leader.
const START_SECONDS: f64 = 45.0;

impl Planner {
    /// A fault that starts `leases` TTLs after the start and lasts for `duration` TTLs.
    fn at(self, leases: f64, duration: f64, fault: Fault) -> PlannedFault {
        let at = Duration::from_secs_f64(START_SECONDS + leases * self.ttl);
        PlannedFault::at_time(at, Duration::from_secs_f64(duration * self.ttl), fault)
    }

    /// Schedules the faults one after the other, with time to recover in between.
    fn each(self, faults: impl IntoIterator<Item = (f64, Fault)>) -> Vec<PlannedFault> {
        let mut at = 0.0;
        let rest = 4.0 + 40.0 / self.ttl;
        faults
            .into_iter()
            .map(|(duration, fault)| {
                let planned = self.at(at, duration, fault);
                at += duration + rest;
                planned
            })
            .collect()
    }
}
