//! The leader lock after etcd was restored from a snapshot, wiped or replaced. [`Recovery`] has the rules.

use tamada_dcs_http::etcd::known_lock::Recovery;
use tamada_etcd_proto::KeyValue;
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

impl Etcd {
    /// Runs an operation that acquires or renews the lock, and records the lease that it gives.
    pub(super) async fn locking(&self, operation: impl Future<Output = LockResult>, deadline: Deadline) -> LockResult {
        if let Err(error) = self.recover_lock(deadline).await {
            return write_result(as_not_sent(error));
        }
        let (started, requested) = (mono(), self.client.times().lock_ttl);
        let result = operation.await;
        if let WriteResult::Done(grant) = &result {
            locked(&self.known_lock).acquired(&self.local, started + grant.ttl.min(requested));
        }
        result
    }

    /// Records the leader that a read of the cluster shows.
    pub(super) fn remember_leader(&self, kvs: &[KeyValue]) {
        let key = self.local.keys.key(LEADER);
        let leader = kvs.iter().find(|kv| kv.key == key).map(|kv| &kv.value[..]);
        locked(&self.known_lock).saw(&self.local, leader);
    }

    /// Succeeds when the leader key can be trusted. Sends requests only after a reset.
    pub(super) async fn recover_lock(&self, deadline: Deadline) -> Result<(), RequestError> {
        while let Some(reset) = self.client.last_reset().filter(|reset| !locked(&self.known_lock).is_recovered(*reset))
        {
            let found = self.client.call(range(self.local.keys.key(LEADER)), deadline).await?.reply.kvs.pop();
            let lock = found.as_ref().map(|kv| (&kv.value[..], kv.mod_revision));
            let recovery = locked(&self.known_lock).recovery(&self.local, lock, reset, mono());
            let recovered = match (recovery, found) {
                (Recovery::Reclaim, found) => self.reclaim(found, deadline).await?,
                (Recovery::DeleteOwnKey, Some(kv)) => {
                    let request = txn([is_at(kv.key.clone(), kv.mod_revision)], [delete(kv.key)], []);
                    self.client.call(request, deadline).await?.reply.succeeded
                }
                (Recovery::Trust, _) | (Recovery::DeleteOwnKey, None) => true,
                (Recovery::Wait(reason), found) => {
                    self.keep_member_key(found.as_ref(), deadline).await;
                    return Err(RequestError::NotSent(reason));
                }
            };
            if recovered {
                locked(&self.known_lock).set_recovered(reset);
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
