//! The leader lock in etcd: the `leader` key, with the member's name as its value, under the member's lease.
//!
//! The holder counts the ttl from the start of the operation, so `Done` requires a grant or keepalive that was sent
//! during the operation. If the last keepalive was 9 s earlier, the key would expire 9 s before its holder expects.

use tamada_etcd_proto::{KeyValue, Operation, PutRequest};
use tamada_model::ShutdownPosition;
use tamada_net::clock::Deadline;
use tamada_wire::keys::{LEADER, STATUS, parse_status, status_json};
use tracing::warn;

use super::backend::Etcd;
use super::classify_error::describe;
use super::client::RequestError;
use super::lease::{KeptAlive, LeaseId};
use super::ops::{
    LastOp, delete, get, has_value, is_absent, is_at, is_created_at, last_op, put, put_under, range, to_version, txn,
};
use super::writes::{as_not_sent, done, is_ours, write_result};
use crate::{LockResult, WriteResult};
use tamada_dcs_port::kv::LockOps;
use tamada_dcs_port::local_state::PendingWrites;

impl LockOps for Etcd {
    async fn acquire(&self, deadline: Deadline) -> LockResult {
        self.locking(self.create_lock(deadline), deadline).await
    }

    async fn renew(&self, pending: &mut PendingWrites, deadline: Deadline) -> LockResult {
        self.locking(self.renew_lock(pending, deadline), deadline).await
    }

    async fn take(&self, deadline: Deadline) -> LockResult {
        self.locking(self.overwrite_lock(deadline), deadline).await
    }

    /// Writes `/status` and deletes the key in one transaction, so that a member that sees the lock free also sees the
    /// final LSN. `/status` is also written if the key has already expired and there is no new leader.
    ///
    /// A frozen etcd node can apply this request long after the retry on another node has succeeded. Two conditions
    /// make that harmless:
    ///
    /// * The key is deleted only if it still has the creation revision that was read. Otherwise the request could
    ///   delete the lock after this member has acquired it again, under a running primary.
    /// * If the key is gone, `/status` is written only if it is unchanged since it was read. Otherwise the request
    ///   could overwrite the LSN that a later leader published before it was lost.
    async fn release(&self, last: Option<ShutdownPosition>, deadline: Deadline) -> WriteResult {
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
        // No key has a negative creation revision, so nothing is deleted if this member did not hold the lock.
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
    /// Creates the key. If it exists with this member's name and lease, an earlier attempt has succeeded.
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
                self.renew_if_term_changed(result, term, lease, deadline).await
            }
            Err(error) => write_result(error),
        }
    }

    /// Sends a keepalive and, concurrently, a linearizable check that this member holds the key under that lease.
    /// Changes to `/status` and `/failsafe` are written with the check; without them, a renewal causes no disk write in
    /// etcd.
    ///
    /// The order of the two does not matter: a lease that exists after the check also existed during it, and a new Raft
    /// leader in etcd restarts the full ttl of every lease.
    async fn renew_lock(&self, pending: &mut PendingWrites, deadline: Deadline) -> WriteResult {
        let term = self.client.seen().raft_term;
        let (lease, confirmed) = match self.renew_both(pending, deadline).await {
            Ok(renewed) => renewed,
            Err(error) => return write_result(error),
        };
        match confirmed {
            Ok(LockState::Ours(kv)) => {
                self.renew_if_term_changed(WriteResult::Done(to_version(kv.mod_revision)), term, lease, deadline).await
            }
            Ok(LockState::Other) => WriteResult::Conflict,
            Ok(LockState::NotUnderLease) => self.move_lock_to_own_lease(pending, deadline).await,
            Err(error) => write_result(error),
        }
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
            Ok((_, response)) => done(response.reply.header.as_ref()),
            Err(error) => write_result(error),
        }
    }

    /// Runs the keepalive and the check concurrently. If the lease was replaced meanwhile, the check is repeated for
    /// the new lease.
    async fn renew_both(
        &self,
        pending: &mut PendingWrites,
        deadline: Deadline,
    ) -> Result<(LeaseId, Result<LockState, RequestError>), RequestError> {
        let kept = self.lease.ensure(&self.client, &self.local, KeptAlive::Now, deadline);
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
                // A full etcd refuses the write of `/status`. That must not cost the leader its lock, so fall back to a
                // read.
                Err(RequestError::Status(status, _)) => {
                    warn!("could not write the status key: {}", describe(&status));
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
                // This is expected after a change of the ttl, and is logged only after a restart of the agent.
                if !self.local.is_leading() {
                    warn!("I am the leader but not owner of the lease");
                }
                LockState::NotUnderLease
            }
            LastOp::Found(_) => LockState::Other,
            LastOp::FoundNothing | LastOp::Put | LastOp::Deleted => LockState::NotUnderLease,
        }
    }

    /// Writes the key under the current lease, if it is missing or has this member's name.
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

    /// Sends another keepalive if etcd's Raft term changed during the operation.
    ///
    /// A Raft leader that was frozen can acknowledge a keepalive before it learns of its successor. The successor has
    /// not seen that keepalive, and would expire the lease earlier than this member expects.
    async fn renew_if_term_changed(
        &self,
        result: WriteResult,
        term: u64,
        lease: LeaseId,
        deadline: Deadline,
    ) -> WriteResult {
        let (WriteResult::Done(_), true) = (&result, self.client.seen().raft_term != term) else { return result };
        match self.lease.ensure(&self.client, &self.local, KeptAlive::Now, deadline).await {
            Ok(same) if same == lease => result,
            Ok(_) => WriteResult::Indeterminate("the lease expired during a change of etcd's raft leader".to_owned()),
            Err(error) => WriteResult::Indeterminate(error.into_error().to_string()),
        }
    }

    /// The write that adds the final LSN to `/status`, and the revision of the value that it replaces. `None` if
    /// `/status` cannot be read.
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
    /// The key is missing, or has this member's name under another lease.
    NotUnderLease,
}
