//! Carries the transactions of the lock protocol to the embedded store.

use std::sync::MutexGuard;
use std::time::Duration;

use tamada_dcs::kv::{Intent, LockOps};
use tamada_dcs::local_state::PendingWrites;
use tamada_dcs::{Grant, LockResult, Reset, WriteResult};
use tamada_dcs_lock::txn::{Op, Reply};
use tamada_dcs_lock::{Access, Holder, Operation, Response};
use tamada_model::{Mono, ShutdownPosition, Takeover};
use tamada_os::clock::Deadline;
use tamada_os::locked;
use tamada_raft::Refusal;
use tamada_wire::keys::LEADER;

use super::backend::Embedded;
use super::ops::range;
use super::request::{RequestError, as_not_sent, write_result};
use super::translate::found;
use crate::lock::{self, LockTransport, SendError};

impl LockOps for Embedded {
    async fn lock(&self, intent: Intent, pending: &mut PendingWrites, deadline: Deadline) -> LockResult {
        self.claim(lock::begin(intent, pending), pending, deadline).await
    }

    async fn take_over(&self, takeover: &Takeover, pending: &mut PendingWrites, deadline: Deadline) -> LockResult {
        self.claim(Operation::take_over(takeover, lock::updates(pending)), pending, deadline).await
    }

    async fn release(&self, last: Option<ShutdownPosition>, renewal: &str, deadline: Deadline) -> WriteResult {
        if let Err(error) = self.cancel_pending_lock_writes(deadline).await {
            return write_result(as_not_sent(error));
        }
        lock::run(self, Operation::release(last, renewal.into()), None, deadline).await.map(|(version, _)| version)
    }

    const EXTENDS: bool = true;

    async fn extend(&self, ttl: Duration, deadline: Deadline) -> bool {
        let Some(lease) = self.lease.state().usable(ttl) else { return false };
        self.extend_lease(lease, self.local.keys.key(LEADER), deadline).await
    }

    async fn rules_out_extension(&self, ttl: Duration, deadline: Deadline) -> bool {
        self.client.rules_out_extension(self.local.keys.key(LEADER).into(), ttl, deadline.left()).await
    }

    fn extended_at(&self) -> Option<Mono> {
        self.client.extended_at(&self.local.keys.key(LEADER)).map(Mono::new)
    }

    fn last_reset(&self) -> Reset {
        *locked(&self.reset)
    }
}

impl LockTransport for Embedded {
    fn holder(&self) -> MutexGuard<'_, Holder> {
        locked(&self.holder)
    }

    async fn send(&self, operation: &Operation, deadline: Deadline) -> Result<Response, SendError> {
        let txn = |lease| operation.txn(&self.holder(), lease);
        let response = match operation.access() {
            Access::ConfirmLock => self.under_lease(txn, deadline).await,
            Access::WriteLock => self.lock_under_lease(txn, deadline).await,
            Access::Read => self.read_keys(&txn(0).then, deadline).await.map_err(as_not_sent),
            Access::Write => self.submit_under(0, txn(0), deadline).await,
        };
        response.map_err(|error| {
            let no_space = match &error {
                RequestError::Refused(reason @ (Refusal::Full(_) | Refusal::TooLarge(_)), _) => {
                    Some(reason.to_string())
                }
                RequestError::Refused(..) | RequestError::Failed(_) | RequestError::Indeterminate(_) => None,
            };
            SendError { result: write_result(error), no_space }
        })
    }
}

impl Embedded {
    /// The store grants every ttl that it is asked for. That may change during the operation.
    async fn claim(&self, operation: Operation, pending: &mut PendingWrites, deadline: Deadline) -> LockResult {
        let requested = self.local.times().lock_ttl;
        let result = lock::run(self, operation, Some(pending), deadline).await;
        result.map(|(version, _)| Grant { version, ttl: requested.min(self.local.times().lock_ttl) })
    }

    /// A read needs no entry in the Raft log, as a transaction would.
    async fn read_keys(&self, gets: &[Op], deadline: Deadline) -> Result<Response, RequestError> {
        let keys = gets.iter().filter_map(|op| if let Op::Get(key) = op { Some(key) } else { None });
        let ranges = keys.map(|key| range(self.local.keys.key(key))).collect();
        let ranges = self.read_ranges(ranges, deadline).await?;
        let reply = Reply { gets: ranges.iter().map(found).collect(), ..Reply::default() };
        Ok(Response { reply, revision: self.newest_revision(), lease: 0, maybe_applied_earlier: false })
    }
}
