//! Delays purging the log until the snapshot that replaces it is on disk.
//!
//! When a follower receives a snapshot, openraft installs it and purges the log concurrently. If the purge reached the
//! disk first and the host lost power, the node would restart with its vote but with neither the entries nor the
//! snapshot.
//!
//! For the same reason an older snapshot must not overwrite a newer one. That could happen when a snapshot arrives from
//! the leader while the node is still building its own.

use std::sync::{Arc, Mutex, MutexGuard};

use openraft::LogId;
use tamada_os::locked;

use super::entry;
use crate::disk::{Change, Disk, Item};

#[derive(Clone, Default)]
pub(super) struct PurgeGate(Arc<Mutex<GateState>>);

#[derive(Default)]
struct GateState {
    /// The position of the newest snapshot that is on disk or being written.
    newest: Option<LogId<u64>>,
    /// The position of the newest snapshot that is on disk.
    durable: Option<LogId<u64>>,
    /// A purge that is waiting for its snapshot.
    pending_purge: Option<LogId<u64>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SnapshotAction {
    Write,
    Skip,
}

impl PurgeGate {
    /// `snapshot` is the position of the snapshot found on disk.
    pub(super) fn open(snapshot: Option<LogId<u64>>) -> Self {
        Self(Arc::new(Mutex::new(GateState { newest: snapshot, durable: snapshot, pending_purge: None })))
    }

    /// Decides whether to write a snapshot. The first snapshot is always written, even if it is empty.
    pub(super) fn begin_snapshot(&self, snapshot: Option<LogId<u64>>) -> SnapshotAction {
        let mut state = self.locked();
        if state.newest.is_some() && state.newest >= snapshot {
            return SnapshotAction::Skip;
        }
        state.newest = snapshot;
        SnapshotAction::Write
    }

    /// Records that a snapshot is on disk, and runs the purge that waited for it.
    pub(super) fn snapshot_saved(&self, snapshot: Option<LogId<u64>>, disk: &Disk) {
        let mut state = self.locked();
        state.durable = state.durable.max(snapshot);
        state.purge(disk);
    }

    /// Purges the log up to `upto` as soon as a snapshot on disk covers it.
    pub(super) fn purge(&self, upto: LogId<u64>, disk: &Disk) {
        let mut state = self.locked();
        state.pending_purge = state.pending_purge.max(Some(upto));
        state.purge(disk);
    }

    fn locked(&self) -> MutexGuard<'_, GateState> {
        locked(&self.0)
    }
}

impl GateState {
    fn purge(&mut self, disk: &Disk) {
        if self.pending_purge <= self.durable
            && let Some(upto) = self.pending_purge.take()
        {
            let keep = Change::Set(Item::Purged, entry::position_to_bytes(&upto));
            disk.write_later(vec![keep, Change::Purge { upto: upto.index }]);
        }
    }
}
