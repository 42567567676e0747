//! What checkpoints remove of the WAL, and who still needs it.
//!
//! Servers here keep no more than they must: each record goes as if it were a segment of its own.

use tamada_model::{ControlState, Lsn};

use super::node::Files;
use super::{Net, PgModel, StepKind};
use crate::Host;
use crate::wal::{Point, segment_start};

/// All WAL that somebody got through a slot in one go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Received {
    /// What he had, or as much of it as this history has.
    pub from: Lsn,
    pub to: Point,
    /// There is none before this.
    pub wal_from: Lsn,
}

/// Whoever restarts after a crash needs all since the last checkpoint, and slots need what they are for.
fn needed_from(files: &Files) -> Lsn {
    let slots = files.slots.values().filter(|slot| !slot.is_lost()).filter_map(|slot| slot.restart_lsn);
    slots.chain([files.control.checkpoint]).min().unwrap_or_default()
}

impl PgModel {
    /// `checkpoint_timeout`
    pub(super) fn recycle_later(&mut self, host: Host) {
        if self.config.recycles_wal {
            self.schedule_for_server(host, 3_000, 30_000, StepKind::Recycle);
        }
    }

    pub(super) fn recycle(&mut self, host: Host, net: &mut dyn Net) {
        match self.node(host).recovery().map(|recovery| recovery.replayed) {
            Some(replayed) => self.restartpoint(host, replayed, ControlState::InArchiveRecovery),
            None => self.checkpoint_online(host, net),
        }
        // Before `checkpoint_timeout` has passed for the first time, the agent has made a new copy's slots.
        if let Some(files) = self.node_mut(host).files_mut().filter(|files| !files.slots.is_empty()) {
            files.wal_from = files.wal_from.max(needed_from(files));
        }
        self.recycle_later(host);
    }

    /// Where the WAL of a new copy begins.
    pub(super) fn copied_from(&self, source: &Files) -> Lsn {
        match self.config.recycles_wal {
            true => source.control.checkpoint,
            false => segment_start(source.control.checkpoint),
        }
    }

    /// This copy was made too late to have what follows all that somebody `has`, or is another database.
    pub fn was_copied_too_late_for(&self, host: Host, has: &[Point]) -> bool {
        self.begins_too_late_for(host, has, |files| files.wal_from_when_copied)
    }

    /// It has kept WAL only from later on, since its last slot was made.
    pub fn kept_too_late_for(&self, host: Host, has: &[Point]) -> bool {
        self.begins_too_late_for(host, has, |files| files.wal_from_when_slot_made)
    }

    fn begins_too_late_for(&self, host: Host, has: &[Point], begins: impl Fn(&Files) -> Lsn) -> bool {
        let files = self.node(host).files();
        let needed = files.and_then(|files| Some((self.wal.seen_up_to(has, files.end)?, begins(files))));
        needed.is_some_and(|(needed, begins)| needed.is_zero() || needed < begins)
    }

    /// Where a slot is, however it came there.
    pub fn slot_position(&self, host: Host, name: &str) -> Option<Lsn> {
        self.node(host).files()?.slots.get(name)?.restart_lsn
    }

    /// Somebody takes what follows all that he `has` through a physical slot. `None`: there is none that he can use.
    pub fn stream_out(&mut self, host: Host, name: &str, has: &[Point]) -> Option<Received> {
        if !self.node(host).is_writable() {
            return None;
        }
        let files = self.node(host).files()?;
        let (to, wal_from) = (files.end, files.wal_from);
        let slot = files.slots.get(name).filter(|slot| !slot.logical && !slot.is_lost())?;
        let from = self.wal.seen_up_to(has, to).or(slot.restart_lsn)?;
        self.node_mut(host).files_mut()?.slots.get_mut(name)?.restart_lsn = Some(to.1);
        Some(Received { from, to, wal_from })
    }
}
