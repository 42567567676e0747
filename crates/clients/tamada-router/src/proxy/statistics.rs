//! The counters of the data path, and a snapshot of them for `/metrics`.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::Port;
use super::shared::Shared;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Statistics {
    pub ports: Vec<PortStatistics>,
    /// Sorted by port and name. A backend stays in the list after it has left the routes.
    pub backends: Vec<BackendStatistics>,
    /// The configured maximum, or less if the limit on open files requires it.
    pub max_connections: usize,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PortStatistics {
    pub port: Port,
    /// Clients that wait for a server now.
    pub held: u64,
    pub held_total: u64,
    /// Clients that got SQLSTATE 57P03.
    pub rejected_unavailable: u64,
    /// Clients that got SQLSTATE 53300.
    pub rejected_too_many: u64,
    pub cancel_requests: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackendStatistics {
    pub port: Port,
    pub name: String,
    pub open: u64,
    pub total: u64,
    pub bytes_to_server: u64,
    pub bytes_to_client: u64,
    /// Attempts that failed before the server had accepted the client.
    pub failed_connects: u64,
}

/// Reads the statistics from any thread.
#[derive(Clone)]
pub struct Meter(Arc<Shared>);

impl Meter {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self(shared)
    }

    pub fn statistics(&self) -> Statistics {
        let ports = Port::ALL.into_iter().filter(|port| !self.0.options().addresses(*port).is_empty());
        let ports = ports.map(|port| self.0.counters(port).snapshot(port)).collect();
        let max_connections = self.0.max_connections();
        let table = self.0.table();
        let backends = table.counters().map(|((port, name), counters)| counters.snapshot(*port, name)).collect();
        Statistics { ports, backends, max_connections }
    }
}

#[derive(Default)]
pub(super) struct Counter(AtomicU64);

impl Counter {
    /// Returns the value before the addition.
    pub fn add(&self, count: usize) -> u64 {
        self.0.fetch_add(count as u64, Relaxed)
    }

    pub fn decrement(&self) {
        self.0.fetch_sub(1, Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Adds one for as long as the result lives.
    pub fn count(&self) -> Counted<'_> {
        Counted { before: self.add(1), counter: self }
    }
}

pub(super) struct Counted<'a> {
    counter: &'a Counter,
    /// How many others were counted at the start.
    pub before: u64,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.counter.decrement();
    }
}

#[derive(Default)]
pub(super) struct PortCounters {
    pub held: Counter,
    pub held_total: Counter,
    pub rejected_unavailable: Counter,
    pub rejected_too_many: Counter,
    pub cancel_requests: Counter,
}

impl PortCounters {
    fn snapshot(&self, port: Port) -> PortStatistics {
        PortStatistics {
            port,
            held: self.held.get(),
            held_total: self.held_total.get(),
            rejected_unavailable: self.rejected_unavailable.get(),
            rejected_too_many: self.rejected_too_many.get(),
            cancel_requests: self.cancel_requests.get(),
        }
    }
}

#[derive(Default)]
pub(super) struct BackendCounters {
    pub open: Counter,
    pub total: Counter,
    pub bytes_to_server: Counter,
    pub bytes_to_client: Counter,
    pub failed_connects: Counter,
}

impl BackendCounters {
    fn snapshot(&self, port: Port, name: &str) -> BackendStatistics {
        BackendStatistics {
            port,
            name: name.to_owned(),
            open: self.open.get(),
            total: self.total.get(),
            bytes_to_server: self.bytes_to_server.get(),
            bytes_to_client: self.bytes_to_client.get(),
            failed_connects: self.failed_connects.get(),
        }
    }
}
