//! Runs the operations of `tamada-dcs-lock` on etcd or the embedded store.

use std::sync::MutexGuard;

use tamada_dcs::kv::{Intent, KvBackend};
use tamada_dcs::local_state::PendingWrites;
use tamada_dcs::{DcsError, WriteResult};
use tamada_dcs_lock::txn::{LeaseId, version};
use tamada_dcs_lock::{Access, Holder, LockOutcome, Next, Operation, Response, Updates};
use tamada_model::KeyVersion;
use tamada_os::clock::Deadline;
use tracing::warn;

/// The version of the lock, and the lease that the last transaction ran under.
pub type Locked = (KeyVersion, LeaseId);

/// Why a transaction has no response.
pub struct SendError {
    /// The result of the operation.
    pub result: WriteResult<Locked>,
    /// The reason, if the DCS refused to store the values.
    pub no_space: Option<String>,
}

pub trait LockTransport: KvBackend + Sized {
    fn holder(&self) -> MutexGuard<'_, Holder>;

    /// Sends the operation's next transaction, under a live lease if it needs one.
    fn send(
        &self,
        operation: &Operation,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Response, SendError>> + Send;
}

pub fn updates(pending: &PendingWrites) -> Updates {
    pending.values().map(|(key, value)| (key, value.into())).collect()
}

pub fn begin(intent: Intent, pending: &PendingWrites) -> Operation {
    let updates = updates(pending);
    let operation = match intent {
        Intent::Acquire => Operation::acquire(updates),
        Intent::Renew => Operation::renew(updates),
        Intent::Take => Operation::take(updates),
    };
    operation.following(pending.seen_record.clone())
}

/// Sends transactions until the operation has a result. Shrinks `pending` if a renewal had to leave keys out.
pub async fn run(
    dcs: &impl LockTransport,
    mut operation: Operation,
    mut pending: Option<&mut PendingWrites>,
    deadline: Deadline,
) -> WriteResult<Locked> {
    loop {
        let response = match dcs.send(&operation, deadline).await {
            Ok(response) => response,
            Err(error) => {
                let Some((reason, smaller)) = error.no_space.zip(operation.without_updates()) else {
                    if operation.access() == Access::Write && matches!(error.result, WriteResult::Failed(_)) {
                        dcs.holder().release_failed();
                    }
                    return error.result;
                };
                dcs.local().log_status_not_written(&reason);
                if let Some(pending) = &mut pending {
                    pending.shrink();
                }
                operation = smaller;
                continue;
            }
        };
        let next = operation.on_response(&mut dcs.holder(), &response);
        match next {
            Next::Send(next) => {
                // This is expected after a change of the ttl, and is logged only after a restart of the agent.
                let is_under_another_lease = response.reply.found().is_some_and(|lock| lock.lease != response.lease);
                if operation.access() == Access::ConfirmLock && is_under_another_lease && !dcs.local().is_leading() {
                    warn!("I am the leader but not owner of the lease");
                }
                operation = next;
            }
            Next::End(LockOutcome::Done(revision)) => return WriteResult::Done((version(revision), response.lease)),
            Next::End(LockOutcome::Conflict) => return WriteResult::Conflict,
            Next::End(LockOutcome::Contended) => {
                let reason = "the leader key changed during every attempt to write it";
                return WriteResult::Failed(DcsError::unreachable(reason.to_owned()));
            }
        }
    }
}
