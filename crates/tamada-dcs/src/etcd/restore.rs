//! The leader lock after etcd was restored from a snapshot, wiped or replaced.
//!
//! The new data says nothing about who holds the lock: the key may be missing, or name a member that was the leader when
//! the snapshot was taken. The lease from before the restore still counts, so:
//!
//! * The member whose lease is still running writes its name into the key, and stays primary.
//! * Any other member uses etcd again as soon as the key names the leader that it knew.
//! * Otherwise it waits until every old lease has expired. It deletes a restored key that has its own name, because
//!   treating that as the lock would promote it without a leader race.
//! * A member that waits keeps its member key alive, so that the leader race after the wait includes it.

use tamada_dcs_http::etcd::stale_response::Reset;
use tamada_etcd_proto::KeyValue;
use tamada_model::Mono;
use tamada_net::clock::{Deadline, mono};
use tamada_wire::keys::LEADER;
use tracing::warn;

use super::backend::Etcd;
use super::client::{RequestError, locked};
use super::lease::{KeptAlive, LeaseId};
use super::ops::{delete, is_at, put_under, range, txn};
use super::writes::{as_not_sent, write_result};
use crate::{LockResult, WriteResult};
use tamada_dcs_port::kv::publish_member;

/// What this member knew about the leader lock before a reset.
#[derive(Default)]
pub struct KnownLock {
    /// The last reset (`Reset::epoch`) after which the lock was recovered.
    epoch: u64,
    leader: Option<Vec<u8>>,
    /// The end of this member's lease on the lock.
    held_until: Option<Mono>,
}

impl Etcd {
    /// Runs an operation that acquires or renews the lock, and records the lease that it gives.
    pub(super) async fn locking(&self, operation: impl Future<Output = LockResult>, deadline: Deadline) -> LockResult {
        if let Err(error) = self.recover_lock(deadline).await {
            return write_result(as_not_sent(error));
        }
        let (started, requested) = (mono(), self.client.times().lock_ttl);
        let result = operation.await;
        if let WriteResult::Done(grant) = &result {
            let mut known = locked(&self.known_lock);
            (known.leader, known.held_until) = (Some(self.local.name()), Some(started + grant.ttl.min(requested)));
        }
        result
    }

    /// Records the leader that a read of the cluster shows.
    pub(super) fn remember_leader(&self, kvs: &[KeyValue]) {
        let key = self.local.keys.key(LEADER);
        let leader = kvs.iter().find(|kv| kv.key == key).map(|kv| kv.value.clone());
        let mut known = locked(&self.known_lock);
        if !leader.as_ref().is_some_and(|leader| self.local.is_me(leader)) {
            known.held_until = None;
        }
        known.leader = leader;
    }

    /// Succeeds when the leader key can be trusted. Sends requests only after a reset.
    pub(super) async fn recover_lock(&self, deadline: Deadline) -> Result<(), RequestError> {
        while let Some(reset) = self.client.last_reset().filter(|reset| reset.epoch != locked(&self.known_lock).epoch) {
            let found = self.client.call(range(self.local.keys.key(LEADER)), deadline).await?.reply.kvs.pop();
            let held_until = locked(&self.known_lock).held_until;
            let recovered = match self.local.is_leading() && held_until.is_some_and(|until| mono() < until) {
                true => self.reclaim(found, deadline).await?,
                false => self.await_leader(found, reset, deadline).await?,
            };
            if recovered {
                locked(&self.known_lock).epoch = reset.epoch;
            }
        }
        Ok(())
    }

    /// Returns false if the key has changed since it was read.
    async fn reclaim(&self, found: Option<KeyValue>, deadline: Deadline) -> Result<bool, RequestError> {
        let key = self.local.keys.key(LEADER);
        let revision = found.as_ref().map_or(0, |kv| kv.mod_revision);
        let request =
            |lease| txn([is_at(key.clone(), revision)], [put_under(lease, key.clone(), self.local.name())], []);
        let reclaimed = self.under_lease(KeptAlive::Now, deadline, request).await?.1.reply.succeeded;
        if let Some(other) = found.filter(|kv| reclaimed && !self.local.is_me(&kv.value)) {
            let name = String::from_utf8_lossy(&other.value);
            warn!("the restored leader key named {name}; replaced it, because this member's lease is still running");
        }
        Ok(reclaimed)
    }

    /// Returns false if the key has changed since it was read.
    async fn await_leader(
        &self,
        found: Option<KeyValue>,
        reset: Reset,
        deadline: Deadline,
    ) -> Result<bool, RequestError> {
        let names_me = found.as_ref().is_some_and(|kv| self.local.is_me(&kv.value));
        let known_leader = locked(&self.known_lock).leader.clone();
        if !names_me && found.as_ref().is_some_and(|kv| Some(&kv.value) == known_leader.as_ref()) {
            return Ok(true);
        }
        let left = mono().until(reset.old_leases_end);
        if !left.is_zero() {
            self.keep_member_key(found.as_ref(), deadline).await;
            return Err(RequestError::NotSent(format!(
                "etcd was restored or replaced; waiting up to {:.0} s for the leader to write its lock again, or for its \
                 lease to expire",
                left.as_secs_f64().ceil()
            )));
        }
        let Some(restored) = found.filter(|kv| names_me && kv.mod_revision <= reset.revision) else { return Ok(true) };
        let request = txn([is_at(restored.key.clone(), restored.mod_revision)], [delete(restored.key)], []);
        Ok(self.client.call(request, deadline).await?.reply.succeeded)
    }

    /// Rewrites the member key, which the agent does not do while reads fail. A candidate waits only briefly for a
    /// member without a key, and could be promoted although that member has more WAL.
    async fn keep_member_key(&self, leader_key: Option<&KeyValue>, deadline: Deadline) {
        let Some(record) = locked(&self.member_record).clone() else { return };
        // A restored leader key has to expire, so its lease is not renewed.
        if let Some(key) = leader_key {
            self.lease.lost(LeaseId(key.lease));
        }
        // A failed write is repeated with the next read.
        let _ = publish_member(self, &record, deadline).await;
    }
}
