//! A backup tool outside that takes all WAL through a permanent physical slot, from whoever leads.

use std::time::Duration;

use super::{SimEvent, World};
use crate::Host;
use crate::wal::Point;

/// The slot's name in the configuration.
pub const SLOT: &str = "backup";

#[derive(Debug, Default)]
pub struct Backup {
    /// Everything up to each of these.
    received: Vec<Point>,
}

impl World {
    pub(super) fn back_up_later(&mut self) {
        if self.script.has_backup {
            let most = *self.rng.pick(&[1, 1, 1, 5, 60]);
            let after = self.rng.between(Duration::from_millis(100), Duration::from_secs(most));
            self.queue.put(self.now + after, SimEvent::BackUp);
        }
    }

    pub(super) fn back_up(&mut self) {
        self.back_up_later();
        let Some(host) = self.leader_for_clients() else { return };
        if let Some(received) = self.pg.stream_out(host, SLOT, &self.backup.received) {
            self.with_invariants(|invariants, _| invariants.on_backup(host, received));
            self.trace
                .record(self.now, Some(host), || format!("is backed up from {} to {}", received.from, received.to.1));
            self.pg.wal().add_seen(&mut self.backup.received, received.to);
        }
    }

    /// Whoever takes writes may have been copied when the backup was behind already, or may have begun to keep WAL for it only
    /// then, after it had the tag `nofailover` or lost its WAL. Then the operator begins the backup anew.
    pub(super) fn restart_backup_if_needed(&mut self, host: Host) {
        let received = &self.backup.received;
        if received.is_empty() {
            return;
        }
        let kept_too_late = self.script.may_not_retain_wal(host) && self.pg.kept_too_late_for(host, received);
        if self.pg.is_writable(host) && (kept_too_late || self.pg.was_copied_too_late_for(host, received)) {
            self.backup.received.clear();
        }
    }
}
