//! WAL removal at checkpoints, and physical slots that prevent it.
//!
//! Servers keep the minimum: the model removes WAL record by record, as if each were its own segment.

use tamada_model::{ControlState, Lsn};

use super::node::Files;
use super::{Net, PgModel, StepKind};
use crate::Host;
use crate::wal::{Point, segment_start};

/// The WAL that a client received through a physical slot in one read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Received {
    /// The end of the client's WAL, limited to this server's history.
    pub from: Lsn,
    pub to: Point,
    /// The server's oldest WAL.
    pub wal_from: Lsn,
}

/// Crash recovery needs the WAL since the last checkpoint, and each slot the WAL since its `restart_lsn`.
fn needed_from(files: &Files) -> Lsn {
    let slots = files.slots.values().filter(|slot| !slot.is_lost()).filter_map(|slot| slot.restart_lsn);
    slots.chain([files.control.checkpoint]).min().unwrap_or_default()
}

impl PgModel {
    /// Schedules the next checkpoint, as `checkpoint_timeout` does.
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
        // The model assumes that the agent creates a new clone's slots before its first timed checkpoint.
        if let Some(files) = self.node_mut(host).files_mut().filter(|files| !files.slots.is_empty()) {
            files.wal_from = files.wal_from.max(needed_from(files));
        }
        self.recycle_later(host);
    }

    /// Where the WAL of a new clone begins.
    pub(super) fn copied_from(&self, source: &Files) -> Lsn {
        match self.config.recycles_wal {
            true => source.control.checkpoint,
            false => segment_start(source.control.checkpoint),
        }
    }

    /// Whether this host was cloned after the position that a client `has`, or belongs to another cluster.
    pub fn was_copied_too_late_for(&self, host: Host, has: &[Point]) -> bool {
        self.begins_too_late_for(host, has, |files| files.wal_from_when_copied)
    }

    /// Whether the WAL that a client needs was already gone when this host's last slot was created.
    pub fn kept_too_late_for(&self, host: Host, has: &[Point]) -> bool {
        self.begins_too_late_for(host, has, |files| files.wal_from_when_slot_made)
    }

    fn begins_too_late_for(&self, host: Host, has: &[Point], begins: impl Fn(&Files) -> Lsn) -> bool {
        let files = self.node(host).files();
        let needed = files.and_then(|files| Some((self.wal.seen_up_to(has, files.end)?, begins(files))));
        needed.is_some_and(|(needed, begins)| needed.is_zero() || needed < begins)
    }

    /// The slot's `restart_lsn`.
    pub fn slot_position(&self, host: Host, name: &str) -> Option<Lsn> {
        self.node(host).files()?.slots.get(name)?.restart_lsn
    }

    /// A client reads the WAL after what it `has` through a physical slot. `None`: there is no usable slot.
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
