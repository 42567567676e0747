//! Executes a transaction atomically.

use std::sync::Arc;

use tamada_model::MemberName;
use tamada_wire::keys::{CONFIG, LEADER, SYNC};

use super::changes::KeyChange;
use super::request::{compares_version, is_takeover};
use super::{DcsModel, Entry, Lease};
use crate::Moment;
use crate::mutant::ModelMutant;
use tamada_dcs_lock::txn::{Compare, Key, LeaseId, Op, Reply, Revision, Txn};

/// The time of an operation, and the revision that it gets if it changes a key.
#[derive(Clone, Copy)]
pub(super) struct At {
    pub revision: Revision,
    pub now: Moment,
}

/// Why a transaction was rejected as a whole.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    LeaseNotFound,
    LeaseExists,
}

/// The result of a transaction.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The revision after the transaction.
    pub revision: Revision,
    pub result: Result<Reply, Refusal>,
}

impl DcsModel {
    pub(super) fn execute(&mut self, txn: &Txn, now: Moment) -> Outcome {
        let at = self.next(now);
        let succeeded = self.holds(txn);
        let ops = branch(txn, succeeded);
        let result = match self.refusal(ops, None) {
            Some(refusal) => Err(refusal),
            None => {
                let mut reply = Reply { succeeded, ..Reply::default() };
                ops.iter().for_each(|op| self.apply(op, &mut reply, at));
                Ok(reply)
            }
        };
        Outcome { revision: self.revision, result }
    }

    pub(super) fn next(&self, now: Moment) -> At {
        At { revision: self.revision + 1, now }
    }

    fn holds(&self, txn: &Txn) -> bool {
        txn.when.iter().all(|compare| self.compare(compare) || self.mutant_skips(compare, txn))
    }

    fn mutant_skips(&self, compare: &Compare, txn: &Txn) -> bool {
        [(ModelMutant::TakeoverIgnoresSync, SYNC), (ModelMutant::TakeoverIgnoresConfig, CONFIG)]
            .into_iter()
            .any(|(mutant, key)| self.mutation.has(mutant) && compares_version(compare, key) && is_takeover(txn))
    }

    /// Evaluates one comparison of a transaction.
    fn compare(&self, compare: &Compare) -> bool {
        let entry = |key: &Key| self.entries.get(key);
        match compare {
            Compare::CreatedAt(..) | Compare::ModifiedAt(..) if self.mutation.has(ModelMutant::StaleSwapAccepted) => {
                true
            }
            Compare::CreatedAt(key, at) => entry(key).map_or(0, |entry| entry.created) == *at,
            Compare::ModifiedAt(key, at) => entry(key).map_or(0, |entry| entry.modified) == *at,
            Compare::HasLease(key, lease) => entry(key).map_or(0, |entry| entry.lease) == *lease,
            Compare::HasValue(key, value) => entry(key).is_some_and(|entry| entry.value == *value),
        }
    }

    /// Checks the leases that the operations name. Nested transactions are skipped, because they name leases that the
    /// outer one grants.
    /// `granted` is the lease that an earlier operation of the transaction grants.
    fn refusal(&self, ops: &[Op], mut granted: Option<LeaseId>) -> Option<Refusal> {
        ops.iter().find_map(|op| {
            let exists =
                move |lease: &LeaseId| *lease == 0 || granted == Some(*lease) || self.leases.contains_key(lease);
            match op {
                Op::Put { lease, .. } | Op::Move { lease, .. } | Op::KeepAlive(lease) | Op::Revoke(lease) => {
                    (!exists(lease)).then_some(Refusal::LeaseNotFound)
                }
                Op::Grant { lease, .. } => {
                    granted = Some(*lease);
                    exists(lease).then_some(Refusal::LeaseExists)
                }
                Op::Txn(txn) => self.refusal(branch(txn, self.holds(txn)), granted),
                Op::Get(_) | Op::Delete(_) | Op::DeleteAll => None,
            }
        })
    }

    fn apply(&mut self, op: &Op, reply: &mut Reply, at: At) {
        match op {
            Op::Get(key) => reply.gets.push(self.entries.get(key).cloned()),
            Op::Put { key, value, lease } => self.put(key, value, *lease, at),
            Op::Move { key, lease } => {
                if let Some(value) = self.entries.get(key).map(|entry| entry.value.clone()) {
                    self.put(key, &value, *lease, at);
                }
            }
            Op::Delete(key) => self.delete(key, at),
            Op::DeleteAll => {
                let keys: Vec<Key> = self.entries.keys().cloned().collect();
                keys.iter().for_each(|key| self.delete(key, at));
            }
            Op::Txn(txn) => branch(txn, self.holds(txn)).iter().for_each(|op| self.apply(op, reply, at)),
            Op::Grant { lease, ttl } => {
                let ttl = self.ttl_limit.grant(*ttl);
                self.leases.insert(*lease, Lease { ttl, end: at.now + ttl });
                reply.renewed_for = Some(ttl);
            }
            Op::KeepAlive(lease) => {
                if let Some(lease) = self.leases.get_mut(lease) {
                    lease.end = at.now + lease.ttl;
                    reply.renewed_for = Some(lease.ttl);
                }
            }
            Op::Revoke(lease) => self.end(*lease, at),
        }
    }

    fn put(&mut self, key: &Key, value: &Arc<str>, lease: LeaseId, at: At) {
        let earlier_attempt = self.entries.get(key).map(|entry| entry.created);
        let (created, modified) = (earlier_attempt.unwrap_or(at.revision), at.revision);
        self.entries.insert(key.clone(), Entry { value: value.clone(), created, modified, lease });
        self.record_change(key, earlier_attempt.map_or(KeyChange::Created, |_| KeyChange::Overwritten), at);
    }

    fn delete(&mut self, key: &Key, at: At) {
        if self.entries.remove(key).is_some() {
            self.record_change(key, KeyChange::Deleted, at);
        }
    }

    /// Revokes the lease and deletes its keys.
    pub(super) fn end(&mut self, lease: LeaseId, at: At) {
        self.leases.remove(&lease);
        let is_under = |(key, entry): (&Key, &Entry)| (entry.lease == lease).then(|| key.clone());
        let keys: Vec<Key> = self.entries.iter().filter_map(is_under).collect();
        keys.iter().for_each(|key| self.delete(key, at));
    }

    pub(super) fn record_change(&mut self, key: &Key, change: KeyChange, at: At) {
        self.revision = at.revision;
        self.changes.add(key, change);
        self.view.changed(key);
        if **key == *LEADER {
            let named = self.entries.get(LEADER).filter(|entry| !entry.value.is_empty());
            self.holder = named.map(|entry| (MemberName::new(&entry.value), entry.lease));
        }
    }
}

fn branch(txn: &Txn, succeeded: bool) -> &[Op] {
    if succeeded { &txn.then } else { &txn.otherwise }
}
