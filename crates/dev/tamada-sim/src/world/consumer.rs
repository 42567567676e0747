//! An external consumer that reads all changes through a permanent logical slot, and relies on the slot for its
//! position.

use std::time::Duration;

use super::{SimEvent, World};
use crate::Host;
use crate::postgres::Decoded;
use crate::wal::Point;

/// The slot's name in the configuration.
pub const SLOT: &str = "cdc";

#[derive(Debug, Default)]
pub struct Consumer {
    /// The consumer has all changes up to each of these positions. Empty: it has just resynchronized, and starts
    /// wherever the slot is.
    pub seen: Vec<Point>,
    /// An agent warned before a promotion that its copy of the slot may be unsafe. Copies made from that one are unsafe
    /// too.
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
            self.trace.record(self.now, Some(host), || "the consumer resynchronizes, as the log advises".into());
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
        self.trace
            .record(self.now, Some(host), || format!("decodes changes from {} to {}", decoded.from, decoded.to.1));
        self.pg.wal().add_seen(&mut self.consumer.seen, decoded.to);
    }

    /// The agent logs that it created the slot, so the consumer resynchronizes.
    pub(super) fn slot_made(&mut self, host: Host) {
        self.trace.record(self.now, Some(host), || "the logical slot is created at the current position".into());
        self.consumer.seen.clear();
    }

    /// The consumer's operator watches the agents' logs for this warning.
    pub(super) fn on_agent_log(&mut self, text: &str) {
        self.consumer.slot_reported_unsafe |= text.starts_with("Logical replication slots that might be unsafe");
    }
}
