//! Carries the transactions of the lock protocol to etcd.
//!
//! A transaction in etcd cannot renew a lease, so the keepalive is a request of its own. The holder counts the ttl from
//! the start of the operation, so `Done` requires a grant or keepalive that was sent during the operation. If the last
//! keepalive was 9 s earlier, the key would expire 9 s before its holder expects.

use std::sync::MutexGuard;

use futures_util::future::try_join_all;
use tamada_dcs::kv::{Intent, LockOps};
use tamada_dcs::local_state::PendingWrites;
use tamada_dcs::{Grant, LockResult, Reset, WriteResult};
use tamada_dcs_lock::txn::{Op, Reply, Txn};
use tamada_dcs_lock::{Access, Holder, Operation, Response};
use tamada_etcd_proto::TxnResponse;
use tamada_model::{ShutdownPosition, Takeover};
use tamada_os::clock::Deadline;
use tamada_os::locked;

use super::backend::Etcd;
use super::classify_error::describe;
use super::client::{self, RequestError};
use super::lease::{KeptAlive, LeaseId};
use super::ops::range;
use super::translate::{found, reply, request};
use super::writes::{as_not_sent, revision_of, write_result};
use crate::lock::{self, LockTransport, SendError};

const NO_LEASE: LeaseId = LeaseId(0);

impl LockOps for Etcd {
    async fn lock(&self, intent: Intent, pending: &mut PendingWrites, deadline: Deadline) -> LockResult {
        self.claim(lock::begin(intent, pending), pending, deadline).await
    }

    async fn take_over(&self, takeover: &Takeover, pending: &mut PendingWrites, deadline: Deadline) -> LockResult {
        self.claim(Operation::take_over(takeover, lock::updates(pending)), pending, deadline).await
    }

    async fn release(&self, last: Option<ShutdownPosition>, renewal: &str, deadline: Deadline) -> WriteResult {
        lock::run(self, Operation::release(last, renewal.into()), None, deadline).await.map(|(version, _)| version)
    }

    fn last_reset(&self) -> Reset {
        self.client.last_reset()
    }
}

impl LockTransport for Etcd {
    fn holder(&self) -> MutexGuard<'_, Holder> {
        locked(&self.holder)
    }

    async fn send(&self, operation: &Operation, deadline: Deadline) -> Result<Response, SendError> {
        let response = match operation.access() {
            Access::ConfirmLock => self.confirm(operation, deadline).await,
            Access::WriteLock => {
                let build = |lease| request(&self.local.keys, self.txn(operation, lease));
                let sent = self.under_lease(KeptAlive::Now, deadline, build).await;
                sent.map(|(lease, response)| to_response(lease, &response))
            }
            Access::Read => self.execute(operation, NO_LEASE, deadline).await.map_err(as_not_sent),
            Access::Write => self.execute(operation, NO_LEASE, deadline).await,
        };
        response.map_err(|error| {
            let no_space = if let RequestError::Status(status, _) = &error { Some(describe(status)) } else { None };
            SendError { result: write_result(error), no_space }
        })
    }
}

impl Etcd {
    /// Sends another keepalive if etcd's Raft term changed during the operation.
    ///
    /// A Raft leader that was frozen can acknowledge a keepalive before it learns of its successor. The successor has
    /// not seen that keepalive, and would expire the lease earlier than this member expects.
    async fn claim(&self, operation: Operation, pending: &mut PendingWrites, deadline: Deadline) -> LockResult {
        let term = self.client.seen().raft_term;
        let (version, lease) = match lock::run(self, operation, Some(pending), deadline).await.done() {
            Ok((version, lease)) => (version, LeaseId(lease.cast_signed())),
            Err(result) => return result,
        };
        if self.client.seen().raft_term != term
            && let Err(error) = self.lease.ensure(&self.client, &self.local, KeptAlive::Now, deadline).await
        {
            return WriteResult::Indeterminate(error.into_error().to_string());
        }
        match self.lease.granted_ttl(lease) {
            Some(ttl) => WriteResult::Done(Grant { version, ttl }),
            None => WriteResult::Indeterminate("this member's lease in etcd ended during the request".to_owned()),
        }
    }

    /// Sends the keepalive and the check of the lock concurrently. If the lease was replaced meanwhile, the check is
    /// repeated for the new lease.
    ///
    /// The order of the two does not matter: a lease that exists after the check also existed during it, and a new Raft
    /// leader in etcd restarts the full ttl of every lease.
    async fn confirm(&self, operation: &Operation, deadline: Deadline) -> Result<Response, RequestError> {
        let kept = async {
            // A refused lease is no reason to try again without `/status`.
            self.lease.ensure(&self.client, &self.local, KeptAlive::Now, deadline).await.map_err(|error| match error {
                RequestError::Status(status, false) => RequestError::Refused(describe(&status).into()),
                other @ (RequestError::Status(..)
                | RequestError::NotSent(_)
                | RequestError::Indeterminate(_)
                | RequestError::Refused(_)) => other,
            })
        };
        let Some(known) = self.lease.known(&self.client) else {
            return self.execute(operation, kept.await?, deadline).await;
        };
        let (kept, checked) = tokio::join!(kept, self.execute(operation, known, deadline));
        let lock = checked.as_ref().ok().and_then(|response| response.reply.found());
        if lock.is_some_and(|lock| !self.holder().is_named_in(lock)) {
            return checked;
        }
        let lease = kept?;
        if lease == known { checked } else { self.execute(operation, lease, deadline).await }
    }

    /// A transaction that only reads is sent as reads, which a full etcd still serves and which cause no disk write.
    async fn execute(
        &self,
        operation: &Operation,
        lease: LeaseId,
        deadline: Deadline,
    ) -> Result<Response, RequestError> {
        let txn = self.txn(operation, lease);
        if operation.access() == Access::Write || txn.then.iter().any(|op| matches!(op, Op::Put { .. })) {
            return Ok(to_response(lease, &self.client.call(request(&self.local.keys, txn), deadline).await?));
        }
        let keys = txn.then.iter().filter_map(|op| if let Op::Get(key) = op { Some(key) } else { None });
        let reads: Vec<_> = keys.map(|key| self.client.call(range(self.local.keys.key(key)), deadline)).collect();
        let reads = try_join_all(reads).await?;
        Ok(Response {
            reply: Reply { gets: reads.iter().map(|read| found(&read.reply)).collect(), ..Reply::default() },
            revision: reads.first().map_or(0, |read| revision_of(read.reply.header.as_ref())).cast_unsigned(),
            lease: lease.0.cast_unsigned(),
            maybe_applied_earlier: false,
        })
    }

    fn txn(&self, operation: &Operation, lease: LeaseId) -> Txn {
        operation.txn(&self.holder(), lease.0.cast_unsigned())
    }
}

fn to_response(lease: LeaseId, response: &client::Response<TxnResponse>) -> Response {
    Response {
        reply: reply(&response.reply),
        revision: revision_of(response.reply.header.as_ref()).cast_unsigned(),
        lease: lease.0.cast_unsigned(),
        maybe_applied_earlier: response.maybe_applied_earlier,
    }
}
