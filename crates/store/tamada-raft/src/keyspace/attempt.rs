//! Executes one transaction.
//!
//! Operations modify the keyspace directly and are recorded in an undo log. If one is refused, the undo log is applied
//! in reverse. Validating first and executing afterwards would need every rule to be implemented twice.

use std::time::Duration;
use std::vec;

use bytes::Bytes;

use super::leases::Lease;
use super::{Applied, Keyspace, LeaseEvent, compare, limits, table};
use crate::txn::{
    Change, ChangeKind, Delete, Expiry, KeyValue, LeaseId, Op, OpReply, Outcome, Previous, Put, Range, Refusal,
    Revision, Txn, TxnReply, Update,
};

pub(super) struct TxnExecutor<'k> {
    space: &'k mut Keyspace,
    index: u64,
    bytes_before: u64,
    reply_bytes: u64,
    undo_log: Vec<UndoRecord>,
}

/// One change, with what is needed to undo it.
enum UndoRecord {
    Changed(Change),
    Granted {
        id: LeaseId,
        ttl: Duration,
    },
    Renewed {
        id: LeaseId,
        before: u64,
    },
    /// Recorded after the lease's keys were deleted.
    Ended {
        id: LeaseId,
        lease: Lease,
    },
}

impl<'k> TxnExecutor<'k> {
    pub fn new(space: &'k mut Keyspace, index: u64) -> Self {
        let bytes_before = space.bytes();
        Self { space, index, bytes_before, reply_bytes: 0, undo_log: Vec::new() }
    }

    pub fn execute(&mut self, txn: &Txn) -> Result<TxnReply, Refusal> {
        let mut branches = compare::branches(&self.space.table, txn).into_iter();
        let reply = self.txn(txn, &mut branches)?;
        limits::check_growth(self.bytes_before, self.space.bytes())?;
        Ok(reply)
    }

    /// Ends the lease, unless it was renewed after the leader proposed the expiry.
    pub fn expire(&mut self, expiry: &Expiry) {
        if self.space.leases.get(expiry.lease).is_some_and(|lease| lease.renewed == expiry.renewed) {
            self.end(expiry.lease);
        }
    }

    /// Creates a new revision if any key changed.
    pub fn commit(self, reply: TxnReply) -> Applied {
        let mut changes = Vec::new();
        let mut leases = Vec::new();
        for undo_log in self.undo_log {
            match undo_log {
                UndoRecord::Changed(change) => changes.push(change),
                UndoRecord::Granted { id, ttl } => leases.push(LeaseEvent::Granted { id, ttl }),
                UndoRecord::Renewed { id, before: _ } => leases.push(LeaseEvent::Renewed { id }),
                UndoRecord::Ended { id, lease: _ } => leases.push(LeaseEvent::Ended { id }),
            }
        }
        if !changes.is_empty() {
            self.space.revision += 1;
            self.space.history.add(changes.clone(), self.space.revision);
        }
        Applied { outcome: Outcome { revision: self.space.revision, result: Ok(reply) }, changes, leases }
    }

    /// Undoes all changes.
    pub fn roll_back(self, refusal: Refusal) -> Applied {
        for undo_log in self.undo_log.into_iter().rev() {
            match undo_log {
                UndoRecord::Changed(change) => self.space.undo(change),
                UndoRecord::Granted { id, ttl: _ } => drop(self.space.leases.remove(id)),
                UndoRecord::Renewed { id, before } => drop(self.space.leases.renew(id, before)),
                UndoRecord::Ended { id, lease } => self.space.leases.insert(id, lease),
            }
        }
        self.space.without_changes(Err(refusal))
    }

    fn txn(&mut self, txn: &Txn, branches: &mut vec::IntoIter<bool>) -> Result<TxnReply, Refusal> {
        let succeeded = branches.next().expect("a branch was decided for each executed transaction");
        let ops = if succeeded { &txn.then } else { &txn.otherwise };
        let replies = ops.iter().map(|op| self.op(op, branches)).collect::<Result<_, _>>()?;
        Ok(TxnReply { succeeded, replies })
    }

    fn op(&mut self, op: &Op, branches: &mut vec::IntoIter<bool>) -> Result<OpReply, Refusal> {
        match op {
            Op::Range(range) => self.range(range),
            Op::Put(put) => self.put(put),
            Op::Delete(delete) => self.delete(delete),
            Op::Txn(txn) => Ok(OpReply::Txn(self.txn(txn, branches)?)),
            Op::Grant { id, ttl } => self.grant(*id, *ttl),
            Op::KeepAlive(id) => self.keep_alive(*id),
            Op::Revoke(id) => self.revoke(*id),
        }
    }

    /// Without `at`, a range sees the earlier operations of this transaction. The uncommitted revision cannot be
    /// requested by number.
    fn range(&mut self, range: &Range) -> Result<OpReply, Refusal> {
        let space = &self.space;
        let reply = match range.at {
            None => table::reply(range, space.table.in_range(&range.keys)),
            Some(at) => {
                space.history.check(at, space.revision)?;
                let now = self.undo_log.iter().rev().filter_map(UndoRecord::change);
                let then = space.table.before(&range.keys, now.chain(space.history.newest_first(at, space.revision)));
                table::reply(range, then.into_values())
            }
        };
        self.count_reply_bytes(&reply.kvs)?;
        Ok(OpReply::Range(reply))
    }

    fn put(&mut self, put: &Put) -> Result<OpReply, Refusal> {
        let before = self.space.table.get(&put.key).cloned();
        let value = match (&put.value, &before) {
            // Copy the value, which may be a small slice of a large network buffer.
            (Update::Set(value), _) => Bytes::copy_from_slice(value),
            (Update::Keep, Some(before)) => before.value.clone(),
            (Update::Keep, None) => return Err(Refusal::KeyNotFound),
        };
        let lease = match (&put.lease, &before) {
            (Update::Set(lease), _) => self.existing(*lease)?,
            (Update::Keep, Some(before)) => before.lease,
            (Update::Keep, None) => return Err(Refusal::KeyNotFound),
        };
        let now = self.written(&put.key, before.as_ref(), value, lease);
        let previous = self.previous_if_requested(put.previous, before.as_ref())?;
        self.change(Change { now, kind: ChangeKind::Put, previous: before });
        Ok(OpReply::Put { previous })
    }

    fn written(&self, key: &Bytes, before: Option<&KeyValue>, value: Bytes, lease: LeaseId) -> KeyValue {
        let modified = self.next_revision();
        match before {
            Some(before) => {
                let KeyValue { ref key, created, version, .. } = *before;
                KeyValue { key: key.clone(), value, created, modified, version: version + 1, lease }
            }
            None => {
                let key = Bytes::copy_from_slice(key);
                KeyValue { key, value, created: modified, modified, version: 1, lease }
            }
        }
    }

    fn delete(&mut self, delete: &Delete) -> Result<OpReply, Refusal> {
        let found: Vec<KeyValue> = self.space.table.in_range(&delete.keys).cloned().collect();
        let count = found.len() as u64;
        found.iter().for_each(|kv| self.remove(kv.clone()));
        let previous = match delete.previous {
            Previous::Return => found,
            Previous::Omit => Vec::new(),
        };
        self.count_reply_bytes(&previous)?;
        Ok(OpReply::Delete { count, previous })
    }

    fn grant(&mut self, id: LeaseId, ttl: Duration) -> Result<OpReply, Refusal> {
        let id = if id == 0 { self.unused_id() } else { id };
        let leases = &mut self.space.leases;
        if leases.has(id) {
            return Err(Refusal::LeaseExists);
        }
        leases.insert(id, Lease::new(ttl, self.index));
        self.undo_log.push(UndoRecord::Granted { id, ttl });
        Ok(OpReply::Lease { id, ttl })
    }

    fn unused_id(&self) -> LeaseId {
        let cluster = self.space.cluster.unwrap_or_default();
        self.space.leases.unused_id(cluster, self.index, self.undo_log.len() as u64)
    }

    fn keep_alive(&mut self, id: LeaseId) -> Result<OpReply, Refusal> {
        let (ttl, before) = self.space.leases.renew(id, self.index).ok_or(Refusal::LeaseNotFound)?;
        self.undo_log.push(UndoRecord::Renewed { id, before });
        Ok(OpReply::Lease { id, ttl })
    }

    fn revoke(&mut self, id: LeaseId) -> Result<OpReply, Refusal> {
        let ttl = self.space.leases.get(id).ok_or(Refusal::LeaseNotFound)?.ttl;
        self.end(id);
        Ok(OpReply::Lease { id, ttl })
    }

    /// Deletes the lease's keys in key order, and then the lease.
    fn end(&mut self, id: LeaseId) {
        let keys = self.space.leases.get(id).map(|lease| lease.keys.clone()).unwrap_or_default();
        for key in keys {
            if let Some(kv) = self.space.table.get(&key).cloned() {
                self.remove(kv);
            }
        }
        if let Some(lease) = self.space.leases.remove(id) {
            self.undo_log.push(UndoRecord::Ended { id, lease });
        }
    }

    fn remove(&mut self, kv: KeyValue) {
        let now = KeyValue {
            key: kv.key.clone(),
            value: Bytes::new(),
            created: 0,
            modified: self.next_revision(),
            version: 0,
            lease: 0,
        };
        self.change(Change { now, kind: ChangeKind::Delete, previous: Some(kv) });
    }

    fn change(&mut self, change: Change) {
        self.space.change(&change);
        self.undo_log.push(UndoRecord::Changed(change));
    }

    /// The revision that this transaction creates if it changes a key.
    fn next_revision(&self) -> Revision {
        self.space.revision + 1
    }

    fn existing(&self, lease: LeaseId) -> Result<LeaseId, Refusal> {
        let exists = lease == 0 || self.space.leases.has(lease);
        exists.then_some(lease).ok_or(Refusal::LeaseNotFound)
    }

    fn previous_if_requested(
        &mut self,
        previous: Previous,
        before: Option<&KeyValue>,
    ) -> Result<Option<KeyValue>, Refusal> {
        match (previous, before) {
            (Previous::Return, Some(before)) => {
                self.count_reply_bytes(std::slice::from_ref(before))?;
                Ok(Some(before.clone()))
            }
            (Previous::Return, None) | (Previous::Omit, _) => Ok(None),
        }
    }

    /// Adds these keys to the size of the reply, and checks the limit.
    fn count_reply_bytes(&mut self, kvs: &[KeyValue]) -> Result<(), Refusal> {
        self.reply_bytes += kvs.iter().map(table::size_bytes).sum::<u64>();
        limits::check_reply_size(self.reply_bytes)
    }
}

impl UndoRecord {
    fn change(&self) -> Option<&Change> {
        match self {
            UndoRecord::Changed(change) => Some(change),
            UndoRecord::Granted { .. } | UndoRecord::Renewed { .. } | UndoRecord::Ended { .. } => None,
        }
    }
}

impl Keyspace {
    fn change(&mut self, change: &Change) {
        if let Some(previous) = &change.previous {
            self.leases.detach(previous.lease, &previous.key);
        }
        match change.kind {
            ChangeKind::Put => self.insert(change.now.clone()),
            ChangeKind::Delete => self.table.remove(&change.now.key),
        }
    }

    fn undo(&mut self, change: Change) {
        self.leases.detach(change.now.lease, &change.now.key);
        match change.previous {
            Some(previous) => self.insert(previous),
            None => self.table.remove(&change.now.key),
        }
    }

    pub(super) fn insert(&mut self, kv: KeyValue) {
        self.leases.attach(kv.lease, &kv.key);
        self.table.set(kv);
    }
}
