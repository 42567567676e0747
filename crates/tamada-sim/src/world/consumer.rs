//! Somebody outside who is shown each change through a permanent logical slot, and relies on the slot to know where it was.

use std::time::Duration;

use super::{SimEvent, World};
use crate::Host;
use crate::postgres::Decoded;
use crate::wal::Point;

/// The slot's name in the configuration.
pub const SLOT: &str = "cdc";

#[derive(Debug, Default)]
pub struct Consumer {
    /// Everything up to each of these. Nothing: it has just copied everything, and goes on from the slot as it is.
    pub seen: Vec<Point>,
    /// Somebody said before a promotion that its slot may be of no use. What others copy from it is not better.
    slot_reported_unsafe: bool,
}

impl World {
    pub(super) fn consume_later(&mut self) {
        if self.script.has_consumer {
            let after = self.rng.between(Duration::from_millis(500), Duration::from_secs(8));
            self.queue.put(self.now + after, SimEvent::Consume);
        }
    }

    pub(super) fn consume(&mut self) {
        self.consume_later();
        let Some(host) = self.leader_for_clients() else { return };
        if self.consumer.slot_reported_unsafe {
            self.trace.record(self.now, Some(host), || "the consumer begins anew, as the log advises".into());
            self.hosts().for_each(|host| self.pg.drop_slot(host, SLOT));
            self.consumer = Consumer::default();
            return;
        }
        if let Some(decoded) = self.pg.decode(host, SLOT) {
            self.with_invariants(|invariants, world| invariants.on_decoded(host, &decoded, world));
            self.decoded(host, decoded);
        }
    }

    fn decoded(&mut self, host: Host, decoded: Decoded) {
        self.trace.record(self.now, Some(host), || format!("shows changes from {} to {}", decoded.from, decoded.to.1));
        self.pg.wal().add_seen(&mut self.consumer.seen, decoded.to);
    }

    /// The log says so, and whoever is shown its changes copies everything anew.
    pub(super) fn slot_made(&mut self, host: Host) {
        self.trace.record(self.now, Some(host), || "the logical slot is made, and begins here".into());
        self.consumer.seen.clear();
    }

    /// An agent's log, as far as the consumer's operator reads it.
    pub(super) fn on_agent_log(&mut self, text: &str) {
        self.consumer.slot_reported_unsafe |= text.starts_with("Logical replication slots that might be unsafe");
    }
}
