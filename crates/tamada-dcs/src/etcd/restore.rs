//! The leader lock after etcd was restored from a snapshot, wiped or replaced.
//!
//! The new data says nothing about who holds the lock: the key may be missing, or name a member that was the leader when
//! the snapshot was taken. The lease from before the restore still counts, so:
//!
//! * The member whose lease is still running writes its name into the key, and stays primary.
//! * Any other member uses etcd again as soon as the key names the leader that it knew.
//! * Failing that, it waits until every old lease has expired. It never takes a restored key with its own name for the
//!   lock, because it would be promoted without a leader race.
//! * A member that waits keeps its member key alive, so that the leader race after the wait includes it.

use tamada_etcd::messages::KeyValue;
use tamada_model::Mono;
use tamada_wire::keys::LEADER;
use tracing::warn;

use super::client::{Trouble, locked};
use super::guard::Reset;
use super::lease::{Assurance, LeaseId};
use super::ops::{delete, is_at, put_under, range, txn};
use super::store::Etcd;
use super::writes::{before_the_write, written};
use crate::Written;
use crate::clock::{Deadline, mono};
use crate::tree::Keyed;

/// What this member knew about the leader lock before a reset.
#[derive(Default)]
pub struct LockMemory {
    /// The epoch in which the rest was recorded.
    epoch: u64,
    leader: Option<Vec<u8>>,
    /// The end of this member's lease on the lock.
    held_until: Option<Mono>,
}

impl Etcd {
    /// Runs an operation that acquires or renews the lock, and records the lease that it gives.
    pub(super) async fn locking(&self, operation: impl Future<Output = Written>, deadline: Deadline) -> Written {
        if let Err(trouble) = self.recover_lock(deadline).await {
            return written(before_the_write(trouble));
        }
        let held_until = mono() + self.client.times().lock_ttl;
        let result = operation.await;
        if matches!(result, Written::Done(_)) {
            let mut memory = locked(&self.lock_memory);
            (memory.leader, memory.held_until) = (Some(self.ours.name()), Some(held_until));
        }
        result
    }

    /// Records the leader that a read of the cluster shows.
    pub(super) fn remember_leader(&self, kvs: &[KeyValue]) {
        let key = self.ours.keys.key(LEADER);
        let leader = kvs.iter().find(|kv| kv.key == key).map(|kv| kv.value.clone());
        let mut memory = locked(&self.lock_memory);
        if !leader.as_ref().is_some_and(|leader| self.ours.is_me(leader)) {
            memory.held_until = None;
        }
        memory.leader = leader;
    }

    /// Succeeds when the leader key may be believed, which takes a request only after a reset.
    pub(super) async fn recover_lock(&self, deadline: Deadline) -> Result<(), Trouble> {
        while let Some(reset) = self.client.last_reset().filter(|reset| reset.epoch != locked(&self.lock_memory).epoch)
        {
            let found = self.client.call(range(self.ours.keys.key(LEADER)), deadline).await?.answer.kvs.pop();
            let held_until = locked(&self.lock_memory).held_until;
            let recovered = match self.ours.is_leading() && held_until.is_some_and(|until| mono() < until) {
                true => self.reclaim(found, deadline).await?,
                false => self.await_leader(found, reset, deadline).await?,
            };
            if recovered {
                locked(&self.lock_memory).epoch = reset.epoch;
            }
        }
        Ok(())
    }

    /// Returns false if the key has changed since it was read.
    async fn reclaim(&self, found: Option<KeyValue>, deadline: Deadline) -> Result<bool, Trouble> {
        let key = self.ours.keys.key(LEADER);
        let revision = found.as_ref().map_or(0, |kv| kv.mod_revision);
        let request =
            |lease| txn([is_at(key.clone(), revision)], [put_under(lease, key.clone(), self.ours.name())], []);
        let reclaimed = self.under_lease(Assurance::Now, deadline, request).await?.1.answer.succeeded;
        if let Some(other) = found.filter(|kv| reclaimed && !self.ours.is_me(&kv.value)) {
            let name = String::from_utf8_lossy(&other.value);
            warn!("the restored leader key named {name}; replaced it, because this member's lease is still running");
        }
        Ok(reclaimed)
    }

    /// Returns false if the key has changed since it was read.
    async fn await_leader(&self, found: Option<KeyValue>, reset: Reset, deadline: Deadline) -> Result<bool, Trouble> {
        let names_me = found.as_ref().is_some_and(|kv| self.ours.is_me(&kv.value));
        let known_leader = locked(&self.lock_memory).leader.clone();
        if !names_me && found.as_ref().is_some_and(|kv| Some(&kv.value) == known_leader.as_ref()) {
            return Ok(true);
        }
        let left = mono().until(reset.old_leases_end);
        if !left.is_zero() {
            self.keep_member_key(found.as_ref(), deadline).await;
            return Err(Trouble::NotSent(format!(
                "etcd was restored or replaced; waiting up to {:.0} s for the leader to write its lock again, or for its \
                 lease to expire",
                left.as_secs_f64().ceil()
            )));
        }
        let Some(restored) = found.filter(|kv| names_me && kv.mod_revision <= reset.revision) else { return Ok(true) };
        let request = txn([is_at(restored.key.clone(), restored.mod_revision)], [delete(restored.key)], []);
        Ok(self.client.call(request, deadline).await?.answer.succeeded)
    }

    /// The agent does not write its member key while reads fail. A candidate waits only briefly for a member without a
    /// key, and could be promoted although that member has more WAL.
    async fn keep_member_key(&self, leader_key: Option<&KeyValue>, deadline: Deadline) {
        let Some(record) = locked(&self.member_record).clone() else { return };
        // A restored leader key has to expire, so its lease is not renewed.
        if let Some(key) = leader_key {
            self.lease.lost(LeaseId(key.lease));
        }
        // A failed write is repeated with the next read.
        let _ = self.touch(record, deadline).await;
    }
}
