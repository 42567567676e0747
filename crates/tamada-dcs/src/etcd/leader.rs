//! The lock: the `leader` key with our name in it, under our lease (dcs-layout.md 8, column etcd v3).
//!
//! Its holder counts the ttl from the moment it asked. So every answer here that means "yours" comes after a grant or a
//! keep-alive that was itself sent after the question: a key created under a lease that was refreshed nine seconds ago
//! would end nine seconds before its holder expects.

use tamada_etcd::messages::{KeyValue, Operation, PutRequest};
use tamada_model::ShutdownPosition;
use tamada_wire::keys::{LEADER, STATUS, parse_status, status_json};
use tracing::{info, warn};

use super::backend::Etcd;
use super::classify_error::describe;
use super::client::RequestError;
use super::lease::{KeptAlive, LeaseId};
use super::ops::{
    LastOp, delete, get, has_value, is_absent, is_at, is_created_at, last_op, put, put_under, range, to_version, txn,
};
use super::writes::{as_not_sent, done, is_ours, write_result};
use crate::clock::Deadline;
use crate::kv::LockOps;
use crate::local_state::PendingWrites;
use crate::{Renewal, WriteResult};

impl LockOps for Etcd {
    async fn acquire(&self, deadline: Deadline) -> WriteResult {
        self.locking(self.create_lock(deadline), deadline).await
    }

    async fn renew(&self, renewal: Renewal, deadline: Deadline) -> WriteResult {
        self.locking(self.renew_lock(renewal, deadline), deadline).await
    }

    async fn take(&self, deadline: Deadline) -> WriteResult {
        self.locking(self.overwrite_lock(deadline), deadline).await
    }

    /// `status` and the deletion in one transaction: whoever sees the key gone sees the last position. When the key is
    /// gone already and nobody else leads, the position is still worth telling.
    ///
    /// 1. A node is frozen with our request in its socket; we give up on it and another node deletes the key.
    /// 2. We lead again.
    /// 3. The node wakes up and carries out what it finds: the key that names us is deleted under a running primary.
    ///
    /// Therefore only the key of this reign is deleted, named by the revision of its creation.
    ///
    /// 1. The same, but b leads meanwhile, tells how far it has come, and is lost.
    /// 2. The node wakes up. The key is gone, and `status` says again how far we had come.
    ///
    /// Therefore, where the key is gone, `status` is written only over the one that we have read.
    async fn release(&self, last: Option<ShutdownPosition>, deadline: Deadline) -> WriteResult {
        self.local.set_leading(false);
        let key = self.local.keys.key(LEADER);
        let created_at = match self.client.call(range(key.clone()), deadline).await {
            Ok(response) => {
                response.reply.kvs.first().filter(|kv| self.local.is_me(&kv.value)).map(|kv| kv.create_revision)
            }
            Err(error) => return write_result(as_not_sent(error)),
        };
        let status = match last {
            Some(last) => self.status_with(last, deadline).await,
            None => None,
        };
        let write = || status.iter().map(|(write, _)| write.clone());
        let unchanged = status.iter().map(|(_, seen)| is_at(self.local.keys.key(STATUS), *seen));
        let is_gone: Vec<_> = unchanged.chain([is_absent(key.clone())]).collect();
        let gone = txn(is_gone, write(), [get(key.clone())]);
        // No key is created at a negative revision: without a reign there is nothing to delete.
        let is_own_lock =
            [is_created_at(key.clone(), created_at.unwrap_or(-1)), has_value(key.clone(), self.local.name())];
        let request = txn(is_own_lock, write().chain([delete(key)]), [Operation::Txn(gone)]);
        match self.client.call(request, deadline).await {
            Ok(response) => match last_op(&response.reply) {
                LastOp::Deleted => done(response.reply.header.as_ref()),
                LastOp::Put | LastOp::FoundNothing if response.maybe_applied_earlier => {
                    done(response.reply.header.as_ref())
                }
                LastOp::Put | LastOp::FoundNothing | LastOp::Found(_) => WriteResult::Conflict,
            },
            Err(error) => write_result(error),
        }
    }
}

impl Etcd {
    /// Create-only. A repeated try that finds our own name under our own lease has found its predecessor's success.
    async fn create_lock(&self, deadline: Deadline) -> WriteResult {
        let key = self.local.keys.key(LEADER);
        let request = |lease| {
            txn([is_absent(key.clone())], [put_under(lease, key.clone(), self.local.name())], [get(key.clone())])
        };
        let term = self.client.seen().raft_term;
        match self.under_lease(KeptAlive::Now, deadline, request).await {
            Ok((lease, response)) => {
                let result = match last_op(&response.reply) {
                    LastOp::Put => done(response.reply.header.as_ref()),
                    LastOp::Found(kv) if self.holds(&kv, lease) => WriteResult::Done(to_version(kv.mod_revision)),
                    LastOp::Found(_) | LastOp::FoundNothing | LastOp::Deleted => WriteResult::Conflict,
                };
                let result = self.renew_if_term_changed(result, term, lease, deadline).await;
                self.record_acquired(&result);
                result
            }
            Err(error) => write_result(error),
        }
    }

    /// The lease is kept alive, and at the same time we look (by the majority) whether the key is ours under it, and with the
    /// look write what is to be written along: usually one keep-alive and one read, which cost etcd no disk write.
    ///
    /// Either may be carried out first. A lease that lives after the look has lived at the look; and an etcd that has elected a
    /// leader after we asked grants it a whole ttl anew.
    async fn renew_lock(&self, renewal: Renewal, deadline: Deadline) -> WriteResult {
        let term = self.client.seen().raft_term;
        let mut pending = self.local.pending_writes(&renewal);
        let (lease, confirmed) = match self.renew_both(&mut pending, deadline).await {
            Ok(renewed) => renewed,
            Err(error) => return write_result(error),
        };
        let result = match confirmed {
            Ok(LockState::Ours(kv)) => {
                self.renew_if_term_changed(WriteResult::Done(to_version(kv.mod_revision)), term, lease, deadline).await
            }
            Ok(LockState::Other) => WriteResult::Conflict,
            Ok(LockState::NotUnderLease) => self.move_lock_to_own_lease(&pending, deadline).await,
            Err(error) => write_result(error),
        };
        match &result {
            WriteResult::Done(_) => {
                self.local.set_leading(true);
                self.local.remember(&pending);
            }
            WriteResult::Conflict => self.local.set_leading(false),
            WriteResult::Indeterminate(_) | WriteResult::Failed(_) => {}
        }
        result
    }

    async fn overwrite_lock(&self, deadline: Deadline) -> WriteResult {
        let key = self.local.keys.key(LEADER);
        let request = |lease: LeaseId| PutRequest {
            key: key.clone(),
            value: self.local.name(),
            lease: lease.0,
            ..PutRequest::default()
        };
        match self.under_lease(KeptAlive::Now, deadline, request).await {
            Ok((_, response)) => {
                self.local.set_leading(true);
                done(response.reply.header.as_ref())
            }
            Err(error) => write_result(error),
        }
    }

    fn record_acquired(&self, result: &WriteResult) {
        match result {
            WriteResult::Done(_) => self.local.set_leading(true),
            WriteResult::Conflict => {
                info!("Could not take out TTL lock");
                self.local.set_leading(false);
            }
            WriteResult::Indeterminate(_) | WriteResult::Failed(_) => {}
        }
    }

    /// The second answer is about the lease that the first one is about.
    async fn renew_both(
        &self,
        pending: &mut PendingWrites,
        deadline: Deadline,
    ) -> Result<(LeaseId, Result<LockState, RequestError>), RequestError> {
        let kept = self.lease.ensure(&self.client, KeptAlive::Now, deadline);
        let Some(known) = self.lease.known(&self.client) else {
            let lease = kept.await?;
            return Ok((lease, self.confirm(lease, pending, deadline).await));
        };
        let (kept, confirmed) = tokio::join!(kept, self.confirm(known, pending, deadline));
        if let Ok(LockState::Other) = confirmed {
            return Ok((known, confirmed));
        }
        let lease = kept?;
        Ok((lease, if lease == known { confirmed } else { self.confirm(lease, pending, deadline).await }))
    }

    async fn confirm(
        &self,
        lease: LeaseId,
        pending: &mut PendingWrites,
        deadline: Deadline,
    ) -> Result<LockState, RequestError> {
        let key = self.local.keys.key(LEADER);
        if !pending.is_empty() {
            let operations = self.pending_puts(pending).chain([get(key.clone())]);
            let request = txn(is_ours(&self.local.name(), key.clone(), lease), operations, [get(key.clone())]);
            match self.client.call(request, deadline).await {
                Ok(response) => return Ok(self.lock_state(last_op(&response.reply), lease)),
                // Writing may be refused (no space left); whether we lead is another question.
                Err(RequestError::Status(status, _)) => {
                    warn!("could not write status: {}", describe(&status));
                    *pending = PendingWrites::default();
                }
                Err(error) => return Err(error),
            }
        }
        let reply = self.client.call(range(key), deadline).await?.reply;
        let found = reply.kvs.into_iter().next().map_or(LastOp::FoundNothing, LastOp::Found);
        Ok(self.lock_state(found, lease))
    }

    fn lock_state(&self, found: LastOp, lease: LeaseId) -> LockState {
        match found {
            LastOp::Found(kv) if self.holds(&kv, lease) => LockState::Ours(kv),
            LastOp::Found(kv) if self.local.is_me(&kv.value) => {
                // After a change of the ttl this is expected, after a restart it is worth a line.
                if !self.local.is_leading() {
                    warn!("I am the leader but not owner of the lease");
                }
                LockState::NotUnderLease
            }
            LastOp::Found(_) => LockState::Other,
            LastOp::FoundNothing | LastOp::Put | LastOp::Deleted => LockState::NotUnderLease,
        }
    }

    /// The key names us under another lease, or vanished: put it under ours, unless somebody was faster.
    async fn move_lock_to_own_lease(&self, pending: &PendingWrites, deadline: Deadline) -> WriteResult {
        let key = self.local.keys.key(LEADER);
        let request = |lease| {
            let write = || self.pending_puts(pending).chain([put_under(lease, key.clone(), self.local.name())]);
            let create = txn([is_absent(key.clone())], write(), [get(key.clone())]);
            txn([has_value(key.clone(), self.local.name())], write(), [Operation::Txn(create)])
        };
        let term = self.client.seen().raft_term;
        match self.under_lease(KeptAlive::Now, deadline, request).await {
            Ok((lease, response)) => {
                let result = match last_op(&response.reply) {
                    LastOp::Put => done(response.reply.header.as_ref()),
                    LastOp::Found(kv) if self.holds(&kv, lease) => WriteResult::Done(to_version(kv.mod_revision)),
                    LastOp::Found(_) | LastOp::FoundNothing | LastOp::Deleted => WriteResult::Conflict,
                };
                self.renew_if_term_changed(result, term, lease, deadline).await
            }
            Err(error) => write_result(error),
        }
    }

    /// 1. The node that leads etcd's raft group is frozen; another takes its place and counts our lease anew.
    /// 2. It wakes up and answers our keep-alive before it hears of its successor.
    /// 3. We count a whole ttl from our question; the store has counted since before.
    ///
    /// Therefore, when the term has changed since before the keep-alive, the lease is kept alive once more.
    async fn renew_if_term_changed(
        &self,
        result: WriteResult,
        term: u64,
        lease: LeaseId,
        deadline: Deadline,
    ) -> WriteResult {
        let (WriteResult::Done(_), true) = (&result, self.client.seen().raft_term != term) else { return result };
        match self.lease.ensure(&self.client, KeptAlive::Now, deadline).await {
            Ok(same) if same == lease => result,
            Ok(_) => WriteResult::Indeterminate("our lease ended with the last leader of etcd's raft group".to_owned()),
            Err(error) => WriteResult::Indeterminate(error.into_error().to_string()),
        }
    }

    /// The write of `status` as it is, but with this position, and the revision of what it replaces; nothing if `status`
    /// cannot be read.
    async fn status_with(&self, last: ShutdownPosition, deadline: Deadline) -> Option<(Operation, i64)> {
        let reply = self.client.call(range(self.local.keys.key(STATUS)), deadline).await.ok()?.reply;
        let present = reply.kvs.first().map(|kv| (parse_status(&kv.value), kv.mod_revision));
        let (present, seen) = present.unwrap_or_default();
        Some((put(self.local.keys.key(STATUS), status_json(&present.ended(last))), seen))
    }

    fn pending_puts<'a>(&'a self, pending: &'a PendingWrites) -> impl Iterator<Item = Operation> + 'a {
        pending.values().map(|(key, value)| put(self.local.keys.key(key), value))
    }

    fn holds(&self, kv: &KeyValue, lease: LeaseId) -> bool {
        self.local.is_me(&kv.value) && kv.lease == lease.0
    }
}

enum LockState {
    Ours(KeyValue),
    Other,
    NotUnderLease,
}
