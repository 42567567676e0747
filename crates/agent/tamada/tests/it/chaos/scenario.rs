//! Sets up a chaos scenario: chooses the network that it runs on, and how much of it runs.

use super::harness::{Harness, MEMBERS};
use crate::cluster::Timing;
use crate::dcs::DcsKind;
use crate::testbed::Testbed;
use crate::testbed::namespaces::{Machines, with_machines_if_possible};

pub const EMBEDDED: DcsKind = DcsKind::Embedded { witnesses: 0 };
/// For rounds in which no lease may expire, even on a slow machine.
pub const STEADY: Timing = Timing { ttl: 20, loop_wait: 1, retry_timeout: 5 };

/// What a scenario requires of the host.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    Processes,
    /// A network namespace and mounts for each member.
    Machines,
}

pub struct ScenarioContext {
    number: u32,
    machines: Machines,
}

/// Runs a scenario, or skips it if the host lacks what it needs.
pub fn run_scenario(number: u32, needs: Needs, body: impl FnOnce(&ScenarioContext)) {
    with_machines_if_possible(|machines| match (needs, machines) {
        (Needs::Machines, Machines::Shared) => {
            tamada_testing::skip("this system allows no network namespaces");
        }
        (Needs::Machines, Machines::Separate) | (Needs::Processes, _) => body(&ScenarioContext { number, machines }),
    });
}

impl ScenarioContext {
    /// A cluster that has been started and is healthy.
    pub fn cluster(&self, store: DcsKind, timing: Timing) -> Harness {
        let mut harness = self.harness(store, timing);
        harness.start();
        harness
    }

    /// The same on a network that can delay and drop packets. `None` if the host has no TAP devices.
    pub fn cluster_with_impairments(&self, store: DcsKind, timing: Timing) -> Option<Harness> {
        match Testbed::with_impairments(MEMBERS + 2) {
            Ok(testbed) => {
                let mut harness = Harness::new(self.number, testbed, store, timing);
                harness.start();
                Some(harness)
            }
            Err(error) => {
                tamada_testing::skip(format!("scenario {} cannot create TAP devices: {error}", self.number));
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

/// True under `make chaos`, which runs all rounds. `make test` runs a subset.
pub fn is_full_run() -> bool {
    std::env::var_os("TAMADA_CHAOS").is_some()
}
