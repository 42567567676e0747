//! The hosts on which a test's processes run: this host's loopback interface, or separate [machines](machine) on a
//! [network] that can be partitioned.

pub mod cable;
pub mod control_group;
pub mod disk;
pub mod machine;
pub mod namespaces;
pub mod network;
pub mod pgbackrest;
pub mod pgbouncer;
pub mod wal_switch;

use cable::{Cable, Impairment};
use machine::Machine;

pub struct Testbed {
    /// One shared machine, or one for each host.
    machines: Vec<Machine>,
    hub: Option<Machine>,
    /// One for each host, if the network supports impairments.
    cables: Vec<Cable>,
    /// Whether each host has its own loopback address.
    has_own_addresses: bool,
}

impl Testbed {
    pub fn loopback() -> Self {
        Self { machines: vec![Machine::shared()], hub: None, cables: Vec::new(), has_own_addresses: false }
    }

    /// Gives each host its own loopback address, so that several can use the same port.
    pub fn loopback_addresses() -> Self {
        Self { has_own_addresses: true, ..Self::loopback() }
    }

    /// A separate machine for each host. The caller must have checked that this is permitted, see [`namespaces`].
    pub fn separate_machines(hosts: usize) -> Self {
        let machines = machines(hosts);
        let hub = network::connect(&machines.iter().collect::<Vec<_>>());
        Self { machines, hub: Some(hub), cables: Vec::new(), has_own_addresses: false }
    }

    /// The same with [impairments](cable). Fails if the system has no TAP devices.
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

    /// Drops all packets from one host to another.
    pub fn cut(&self, from: usize, to: usize) {
        assert!(self.hub.is_some(), "there is nothing to cut on one machine");
        network::cut(&self.machines[from], to);
    }

    /// Ends one [`Self::cut`].
    pub fn reconnect(&self, from: usize, to: usize) {
        network::heal(&self.machines[from], [to]);
    }

    /// Impairs this host's link.
    pub fn impair(&self, host: usize, impair: Impairment) {
        self.cables[host].impair(impair);
    }

    /// Impairs what these hosts exchange with the others.
    pub fn impair_site(&self, site: &[usize], impair: Impairment) {
        site.iter().for_each(|host| self.cables[*host].impair_beyond(site, impair));
    }

    pub fn heal_network(&self) {
        self.cables.iter().for_each(|cable| cable.impair(Impairment::NONE));
        if self.hub.is_none() {
            return;
        }
        for (from, machine) in self.machines.iter().enumerate() {
            network::heal(machine, (0..self.machines.len()).filter(|to| *to != from));
        }
    }
}

fn machines(hosts: usize) -> Vec<Machine> {
    (0..hosts).map(|_| Machine::isolated().expect("the caller has checked that namespaces are allowed")).collect()
}
