//! Lease timers: when a lease expires on this node's clock.
//!
//! A lease must never expire in the store before it expires for its holder. This order prevents two primaries. No
//! clocks of different hosts are compared; the only assumption is that they run at the same rate.
//!
//! Every voter counts a grant or renewal from the moment it *received* the log entry:
//!
//! 1. The holder sends a renewal at time T and uses the lease until T + ttl.
//! 2. The Raft leader appends the entry at T1, which is after T, and expires the lease at T1 + ttl.
//! 3. Each follower appends the entry at its own T2, which is after T1.
//! 4. If the leader fails, its successor has every committed renewal and counts from its own T2. Nothing is handed
//!    over: every voter keeps these timers, and only the leader acts on them.
//!
//! Counting from when the entry is applied would be equally safe, but would delay a failover. A renewal whose receive
//! time is unknown gets the full TTL again: an entry found on disk at startup counts from when it is applied, and a
//! lease in a snapshot from when the snapshot is installed.
//!
//! A new leader may propose an expiry while a renewal is in its log but not yet applied. That expiry is harmless: it
//! follows the renewal in the log and names the index of the older renewal, so `Keyspace` ignores it.
//!
//! A voter can miss an extension, which is not in the log, so the leader asks a majority before it acts on a timer (see
//! `node::extension`).
//!
//! A timestamp in the log was rejected: it would have to be compared with another host's clock, or a new leader would
//! have to guess its age.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tamada_os::locked;

use crate::keyspace::{Keyspace, LeaseEvent};
use crate::{Expiry, LeaseId};

/// When each log entry that is not yet applied was received, as an instant of [`clock::boottime`](crate::clock::boottime).
#[derive(Clone, Default)]
pub(super) struct ReceiveTimes(Arc<Mutex<BTreeMap<u64, Duration>>>);

impl ReceiveTimes {
    /// Records the receive time of the entries appended from index `first` on. Older records of those indexes are
    /// dropped, because their entries were truncated.
    pub(super) fn note(&self, first: u64, timer: usize, now: Duration) {
        let mut times = self.locked();
        drop(times.split_off(&first));
        times.extend((first..).take(timer).map(|index| (index, now)));
    }

    /// Returns the receive time of this entry, and drops the records up to it.
    pub(super) fn take(&self, index: u64) -> Option<Duration> {
        let mut times = self.locked();
        let later = times.split_off(&(index + 1));
        std::mem::replace(&mut *times, later).remove(&index)
    }

    fn locked(&self) -> MutexGuard<'_, BTreeMap<u64, Duration>> {
        locked(&self.0)
    }
}

/// The timer of each lease, indexed by ID and by expiry.
#[derive(Default)]
pub(super) struct LeaseTimers {
    leases: BTreeMap<LeaseId, Timer>,
    by_end: BTreeSet<(Duration, LeaseId)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Timer {
    /// The index of the entry that last granted or renewed the lease.
    renewed: u64,
    received: Duration,
    ttl: Duration,
}

impl Timer {
    fn end(self) -> Duration {
        self.received + self.ttl
    }
}

impl LeaseTimers {
    /// Applies the lease events of the entry at `index`, which was received at `received`.
    pub(super) fn apply(&mut self, index: u64, received: Duration, events: &[LeaseEvent]) {
        for events in events {
            match *events {
                LeaseEvent::Granted { id, ttl } => self.start(id, Timer { renewed: index, received, ttl }),
                LeaseEvent::Renewed { id } => {
                    if let Some(ttl) = self.leases.get(&id).map(|timer| timer.ttl) {
                        self.start(id, Timer { renewed: index, received, ttl });
                    }
                }
                LeaseEvent::Ended { id } => self.remove(id),
            }
        }
    }

    /// Rebuilds the timers after a snapshot was installed. A renewal that this process received itself keeps its
    /// receive time.
    pub(super) fn rebuild(&mut self, keyspace: &Keyspace, now: Duration) {
        let before = std::mem::take(self).leases;
        for lease in keyspace.leases() {
            let known = before.get(&lease.id).filter(|timer| timer.renewed == lease.renewed);
            let received = known.map_or(now, |timer| timer.received);
            self.start(lease.id, Timer { renewed: lease.renewed, received, ttl: lease.ttl });
        }
    }

    /// Counts the lease from an extension, if that is later.
    pub(super) fn extend(&mut self, id: LeaseId, at: Duration) {
        if let Some(timer) = self.leases.get(&id).filter(|timer| timer.received < at) {
            self.start(id, Timer { received: at, ..*timer });
        }
    }

    pub(super) fn expired(&self, now: Duration) -> Vec<Expiry> {
        let over = self.by_end.iter().take_while(|(end, _)| *end <= now);
        over.filter_map(|(_, id)| self.leases.get(id).map(|timer| Expiry { lease: *id, renewed: timer.renewed }))
            .collect()
    }

    pub(super) fn next_expiry(&self) -> Option<Duration> {
        self.by_end.first().map(|(end, _)| *end)
    }

    pub(super) fn left(&self, id: LeaseId, now: Duration) -> Duration {
        self.leases.get(&id).map_or(Duration::ZERO, |timer| timer.end().saturating_sub(now))
    }

    fn start(&mut self, id: LeaseId, start: Timer) {
        self.remove(id);
        self.leases.insert(id, start);
        self.by_end.insert((start.end(), id));
    }

    fn remove(&mut self, id: LeaseId) {
        if let Some(timer) = self.leases.remove(&id) {
            self.by_end.remove(&(timer.end(), id));
        }
    }
}
