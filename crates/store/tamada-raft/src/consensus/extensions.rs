//! What a voter remembers of extensions, which are renewals that bypass the log, and which commands could end a lease.
//!
//! `node::extension` has the protocol.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::{Command, LeaseId, Op, Txn};

/// Instants are those of [`clock::boottime`](crate::clock::boottime).
#[derive(Default)]
pub(super) struct Extensions {
    /// By the key and not the lease, because a reader that finds a lock gone does not know its lease.
    confirmed: BTreeMap<Bytes, Confirmed>,
    assumed_at: Duration,
}

struct Confirmed {
    at: Duration,
    ttl: Duration,
}

impl Extensions {
    pub(super) fn confirm(&mut self, key: Bytes, ttl: Duration, now: Duration) {
        self.confirmed.retain(|_, confirmed| now < confirmed.at + confirmed.ttl * 2);
        self.confirmed.insert(key, Confirmed { at: now, ttl });
    }

    /// Counts every key as extended now. A voter that starts may have forgotten an extension, and one that applies a
    /// new membership may be in a majority that has confirmed none.
    pub(super) fn assume_all(&mut self, now: Duration) {
        self.assumed_at = now;
    }

    pub(super) fn confirmed_at(&self, key: &[u8]) -> Option<Duration> {
        self.confirmed.get(key).map(|confirmed| confirmed.at)
    }

    /// When any of the keys was last extended, as far as this voter cannot rule it out.
    pub(super) fn latest(&self, keys: &[Bytes]) -> Duration {
        keys.iter().filter_map(|key| self.confirmed_at(key)).fold(self.assumed_at, Duration::max)
    }
}

/// Whether the command could take the key away from the lease, whichever way its comparisons go.
pub(crate) fn may_detach(command: &Command, key: &[u8], lease: LeaseId) -> bool {
    match command {
        Command::Txn(txn) => txn_may_detach(txn, key, lease),
        Command::Expire(due) => due.iter().any(|expiry| expiry.lease == lease),
        Command::Compact(_) | Command::SetClusterId { .. } | Command::Invite { .. } | Command::Disinvite { .. } => {
            false
        }
    }
}

fn txn_may_detach(txn: &Txn, key: &[u8], lease: LeaseId) -> bool {
    txn.then.iter().chain(&txn.otherwise).any(|op| match op {
        Op::Put(put) => put.key == key,
        Op::Delete(delete) => delete.keys.contains(key),
        Op::Revoke(revoked) => *revoked == lease,
        Op::Txn(nested) => txn_may_detach(nested, key, lease),
        Op::Range(_) | Op::Grant { .. } | Op::KeepAlive(_) => false,
    })
}
