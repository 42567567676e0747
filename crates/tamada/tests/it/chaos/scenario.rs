//! Where a scenario is played, and how much of it.

use super::harness::{Harness, MEMBERS};
use crate::cluster::Timing;
use crate::dcs::DcsKind;
use crate::testbed::Testbed;
use crate::testbed::namespaces::{Machines, with_machines_if_possible};

pub const EMBEDDED: DcsKind = DcsKind::Embedded { witnesses: 0 };
/// For what should happen without any lease running out, on the slowest of machines.
pub const STEADY: Timing = Timing { ttl: 20, loop_wait: 1, retry_timeout: 5 };

/// What a scenario cannot do without.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    Processes,
    /// Or disks: what only machines of their own have.
    Machines,
}

pub struct ScenarioContext {
    number: u32,
    machines: Machines,
}

/// Plays a scenario; `test` is the full name of the test that does.
pub fn run_scenario(test: &str, number: u32, needs: Needs, body: impl FnOnce(&ScenarioContext)) {
    with_machines_if_possible(test, |machines| match (needs, machines) {
        (Needs::Machines, Machines::Shared) => {
            eprintln!("{test} is left out: this system grants nobody a machine of his own");
        }
        (Needs::Machines, Machines::Separate) | (Needs::Processes, _) => body(&ScenarioContext { number, machines }),
    });
}

impl ScenarioContext {
    /// A cluster that has been started, and is whole.
    pub fn cluster(&self, store: DcsKind, timing: Timing) -> Harness {
        let mut harness = self.harness(store, timing);
        harness.start();
        harness
    }

    /// Where cables have weather. `None`: not on this system.
    pub fn cluster_with_impairments(&self, store: DcsKind, timing: Timing) -> Option<Harness> {
        match Testbed::with_impairments(MEMBERS + 2) {
            Ok(testbed) => {
                let mut harness = Harness::new(self.number, testbed, store, timing);
                harness.start();
                Some(harness)
            }
            Err(error) => {
                eprintln!(
                    "scenario {} is left out: no network devices that are made of software: {error}",
                    self.number
                );
                None
            }
        }
    }

    /// A cluster that has not been started.
    pub fn harness(&self, store: DcsKind, timing: Timing) -> Harness {
        let testbed = match self.machines {
            Machines::Separate => Testbed::separate_machines(MEMBERS + 2),
            Machines::Shared => Testbed::loopback(),
        };
        Harness::new(self.number, testbed, store, timing)
    }
}

/// Whether to play everything, as `make chaos` does, or only what belongs to `make test`.
pub fn is_full_run() -> bool {
    std::env::var_os("TAMADA_CHAOS").is_some()
}
