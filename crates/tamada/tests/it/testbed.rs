//! The ground on which a test's processes stand: this machine and its loopback, or [machines](machine) of their own
//! with a [network] between them, in which any can be cut off from any other.

pub mod cable;
pub mod machine;
pub mod namespaces;
pub mod network;

use cable::{Cable, Impairment};
use machine::Machine;

pub struct Testbed {
    /// One for everybody; or one for each place.
    machines: Vec<Machine>,
    hub: Option<Machine>,
    /// One for each place, if they are of the kind that has weather.
    cables: Vec<Cable>,
    /// Whether each place has an address of its own, although all are on this machine.
    has_own_addresses: bool,
}

impl Testbed {
    pub fn loopback() -> Self {
        Self { machines: vec![Machine::shared()], hub: None, cables: Vec::new(), has_own_addresses: false }
    }

    /// The same with an address for each place, so that several can have one port.
    pub fn loopback_addresses() -> Self {
        Self { has_own_addresses: true, ..Self::loopback() }
    }

    /// A machine for each of so many places. Whoever calls has found out that it may, see [`scene`].
    pub fn separate_machines(hosts: usize) -> Self {
        let machines = machines(hosts);
        let hub = network::connect(&machines.iter().collect::<Vec<_>>());
        Self { machines, hub: Some(hub), cables: Vec::new(), has_own_addresses: false }
    }

    /// The same with [weather](cable), where the system has what that is made of.
    pub fn with_impairments(hosts: usize) -> std::io::Result<Self> {
        let machines = machines(hosts);
        let (hub, cables) = network::connect_with_impairments(&machines.iter().collect::<Vec<_>>())?;
        Ok(Self { machines, hub: Some(hub), cables, has_own_addresses: false })
    }

    pub fn has_separate_machines(&self) -> bool {
        self.hub.is_some()
    }

    pub fn machine(&self, host: usize) -> &Machine {
        match self.hub {
            Some(_) => &self.machines[host],
            None => &self.machines[0],
        }
    }

    pub fn address(&self, host: usize) -> String {
        match self.hub {
            Some(_) => network::address(host),
            None if self.has_own_addresses => format!("127.0.0.{}", 1 + host),
            None => "127.0.0.1".to_owned(),
        }
    }

    /// Nothing that is sent from the one place to the other arrives.
    pub fn cut(&self, from: usize, to: usize) {
        assert!(self.hub.is_some(), "there is nothing to cut on one machine");
        network::cut(&self.machines[from], to);
    }

    /// On the cable of this place.
    pub fn impair(&self, host: usize, impair: Impairment) {
        self.cables[host].impair(impair);
    }

    pub fn heal_network(&self) {
        self.cables.iter().for_each(|cable| cable.impair(Impairment::NONE));
        if self.hub.is_none() {
            return;
        }
        for (from, machine) in self.machines.iter().enumerate() {
            (0..self.machines.len()).filter(|to| *to != from).for_each(|to| network::heal(machine, to));
        }
    }
}

fn machines(hosts: usize) -> Vec<Machine> {
    (0..hosts).map(|_| Machine::isolated().expect("whoever calls has found out that it may")).collect()
}
