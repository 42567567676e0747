//! A model of the DCS and of a member's DCS client.
//!
//! The DCS is a single state machine with etcd's transactions, revisions and leases. It has no network of its own: a
//! [`Request`] that is delivered late or twice is applied late or twice, and only its comparisons protect it, as in a
//! real DCS. A [`Client`] builds requests and interprets responses. Its lock is that of `tamada-dcs-lock`, which the
//! backends for etcd v3 and the embedded store also use.
//!
//! The model must not be more forgiving than reality, so it passes the same conformance suite as the real backends.

mod changes;
mod client;
mod lease;
mod lock;
mod own_keys;
mod request;
#[cfg(test)]
mod tests;
mod transact;
mod view;
mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tamada_dcs_lock::txn::{self, Compare, Found, Key, LeaseId, Op, Txn};
use tamada_model::{Cluster, KeyVersion, MemberName};
use tamada_wire::keys::{FAILSAFE, LEADER, RENEWAL, STATUS};

pub use changes::{Changed, Changes};
pub use client::{Client, NextStep};
pub use request::Request;
pub use tamada_dcs_lock::txn::Revision;

use changes::KeyChange;
use request::Payload;
use transact::{At, Outcome};
use view::View;

use crate::Moment;
use crate::mutant::Mutation;
use crate::script::TtlLimit;

#[derive(Clone, Debug, Default)]
pub struct DcsModel {
    entries: BTreeMap<Key, Entry>,
    leases: BTreeMap<LeaseId, Lease>,
    revision: Revision,
    /// The member named in `leader`, and the key's lease.
    holder: Option<(MemberName, LeaseId)>,
    /// The end of the latest extension of the lock.
    extended_until: Moment,
    view: View,
    changes: Changes,
    mutation: Mutation,
    ttl_limit: TtlLimit,
}

/// A key's value, revisions and lease.
type Entry = Found;

#[derive(Clone, Copy, Debug)]
struct Lease {
    ttl: Duration,
    end: Moment,
}

/// A backup of the DCS.
#[derive(Clone, Debug)]
pub struct Snapshot {
    entries: BTreeMap<Key, Entry>,
    leases: BTreeMap<LeaseId, Lease>,
    revision: Revision,
}

/// One message from the DCS.
#[derive(Clone, Debug)]
pub enum Response {
    Cluster {
        cluster: Arc<Cluster>,
        revision: Revision,
        renewal: Option<Arc<str>>,
        /// An extension of the lock is running.
        is_extended: bool,
        /// The revisions of the keys that the reader writes.
        ours: WrittenAt,
    },
    Written(Outcome),
}

/// The revisions of the keys that a member writes repeatedly. 0 means that the key does not exist.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WrittenAt {
    member: Revision,
    status: Revision,
    failsafe: Revision,
}

impl DcsModel {
    pub fn new(mutation: Mutation, ttl_limit: TtlLimit) -> Self {
        Self { mutation, ttl_limit, ..Self::default() }
    }

    pub fn handle(&mut self, request: &Request, now: Moment) -> Response {
        match &request.message().payload {
            Payload::Read { member, .. } => self.read(member, now),
            Payload::Write(txn) => Response::Written(self.execute(txn, now)),
            Payload::Extend(lease) => {
                let when = vec![Compare::HasLease(Key::Known(LEADER), *lease)];
                let outcome =
                    self.execute(&Txn { when, then: vec![Op::KeepAlive(*lease)], otherwise: Vec::new() }, now);
                if let Some(ttl) = outcome.result.as_ref().ok().and_then(|reply| reply.renewed_for) {
                    self.extended_until = self.extended_until.max(now + ttl);
                }
                Response::Written(outcome)
            }
        }
    }

    /// Removes expired leases. Nothing expires until this is called: a DCS may be late, and a renewal in the meantime
    /// succeeds.
    pub fn expire(&mut self, now: Moment) {
        let ended = |(id, lease): (&LeaseId, &Lease)| (lease.end <= now).then_some(*id);
        let ended: Vec<LeaseId> = self.leases.iter().filter_map(ended).collect();
        for lease in ended {
            self.end(lease, self.next(now));
        }
    }

    pub fn next_expiry(&self) -> Option<Moment> {
        self.leases.values().map(|lease| lease.end).min()
    }

    /// The DCS elects a new Raft leader, which restarts all leases with their full TTL.
    pub fn new_leader(&mut self, now: Moment) {
        for lease in self.leases.values_mut() {
            lease.end = now + lease.ttl;
        }
    }

    /// The changes since the last call.
    pub fn take_changes(&mut self) -> Changes {
        std::mem::take(&mut self.changes)
    }

    /// The keys as a reader sees them. They are parsed again only after a change.
    pub fn cluster(&mut self) -> Arc<Cluster> {
        self.view.newest(&self.entries)
    }

    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The true holder of the lock, and when it expires unless it is renewed.
    pub fn leader(&self) -> Option<(&MemberName, Moment)> {
        let (name, lease) = self.holder.as_ref()?;
        let end = self.leases.get(lease).map_or(Moment::END, |lease| lease.end);
        Some((name, end))
    }

    /// The ID of the client under whose lease the lock is.
    pub fn lock_client(&self) -> Option<u64> {
        self.holder.as_ref().map(|(_, lease)| lease >> client::LEASE_BITS).filter(|id| *id != 0)
    }

    fn read(&mut self, member: &Key, now: Moment) -> Response {
        let at = |key: &str| self.entries.get(key).map_or(0, |entry| entry.modified);
        let ours = WrittenAt { member: at(member), status: at(STATUS), failsafe: at(FAILSAFE) };
        let (renewal, is_extended) = (self.renewal(), now < self.extended_until);
        Response::Cluster { cluster: self.cluster(), revision: self.revision, renewal, is_extended, ours }
    }

    pub fn renewal(&self) -> Option<Arc<str>> {
        self.entries.get(RENEWAL).map(|entry| entry.value.clone())
    }
}

/// Direct access for operators and faults.
impl DcsModel {
    pub fn put_raw(&mut self, key: &str, value: &str, now: Moment) {
        let put = Op::Put { key: Key::made(key), value: value.into(), lease: 0 };
        self.execute(&Txn::unconditional([put]), now);
    }

    pub fn delete_raw(&mut self, key: &str, now: Moment) {
        self.execute(&Txn::unconditional([Op::Delete(Key::made(key))]), now);
    }

    /// The value of a key.
    pub fn raw(&self, key: &str) -> Option<&str> {
        self.entries.get(key).map(|entry| &*entry.value)
    }

    /// The version of a key, as a reader sees it.
    pub fn version(&self, key: &str) -> Option<KeyVersion> {
        self.entries.get(key).map(|entry| txn::version(entry.modified))
    }

    /// Revokes a lease, given as the session that a member key shows.
    pub fn end_session(&mut self, session: &str, now: Moment) {
        if let Ok(lease) = session.parse() {
            self.execute(&Txn::unconditional([Op::Revoke(lease)]), now);
        }
    }

    /// Revokes the lease of the lock, as Consul does when it deregisters the holder's node.
    pub fn end_lock_session(&mut self, now: Moment) {
        if let Some((_, lease)) = self.holder.as_ref().filter(|(_, lease)| *lease != 0) {
            self.execute(&Txn::unconditional([Op::Revoke(*lease)]), now);
        }
    }

    /// Empties the DCS and resets its revision, as a newly created cluster would.
    pub fn wipe(&mut self, now: Moment) {
        self.restore(&DcsModel::default().snapshot(), now);
    }

    pub fn snapshot(&self) -> Snapshot {
        Snapshot { entries: self.entries.clone(), leases: self.leases.clone(), revision: self.revision }
    }

    /// Restores a backup, including its revisions. All leases restart with their full TTL.
    pub fn restore(&mut self, snapshot: &Snapshot, now: Moment) {
        let Snapshot { entries, leases, revision } = snapshot.clone();
        let before = std::mem::replace(&mut self.entries, entries);
        (self.leases, self.revision) = (leases, revision);
        self.new_leader(now);
        let after: Vec<Key> = self.entries.keys().cloned().collect();
        let at = At { revision: self.revision, now };
        before.into_keys().for_each(|key| self.record_change(&key, KeyChange::Deleted, at));
        after.iter().for_each(|key| self.record_change(key, KeyChange::Created, at));
        self.view = View::all(&self.entries);
    }
}
