//! An external backup tool that streams all WAL from the current leader through a permanent physical slot.

use std::time::Duration;

use super::{SimEvent, World};
use crate::Host;
use crate::wal::Point;

/// The slot's name in the configuration.
pub const SLOT: &str = "backup";

#[derive(Debug, Default)]
pub struct Backup {
    /// The tool has all WAL up to each of these positions.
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

    /// The operator takes a new backup if the primary cannot have the WAL that the tool needs. That is so if it was
    /// cloned when the backup already lagged, or started retaining WAL late, after a `nofailover` tag or a loss of WAL.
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
