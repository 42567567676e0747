//! Carries the transactions of the lock protocol, which the real backends share, to the DCS model.

use tamada_core::WriteOutcome;
use tamada_dcs_lock::txn::LeaseId;
use tamada_dcs_lock::{Access, LockOutcome, Next, Operation, Response};
use tamada_model::{Mono, ShutdownPosition};

use super::client::{Client, NextStep, WriteReply};
use super::own_keys::{Leading, Updates};
use super::request::{Attempt, EarlierAttempt, LeasedOp, Request, Step};

impl Client {
    /// `updates` are the values that the operation writes along with the lock.
    pub(super) fn lock(&mut self, operation: Operation, updates: Updates, now: Mono) -> Request {
        match operation.access() {
            Access::ConfirmLock | Access::WriteLock => {
                self.under_lease(LeasedOp::Lock(operation, updates), Attempt::First, now)
            }
            Access::Read | Access::Write => {
                Request::write(operation.txn(&self.holder, 0), Step::Release(operation), now)
            }
        }
    }

    pub(super) fn release(&mut self, last: Option<ShutdownPosition>, now: Mono) -> Request {
        self.own_keys.set_leading(Leading::No);
        let release = Operation::release(last);
        match self.lease.has_pending_lock_write() {
            true => self.under_lease(LeasedOp::Release(release), Attempt::First, now),
            false => self.lock(release, Updates::default(), now),
        }
    }

    pub(super) fn on_lock_reply(
        &mut self,
        operation: &Operation,
        updates: &Updates,
        lease: LeaseId,
        written: WriteReply<'_>,
    ) -> NextStep {
        let maybe_applied_earlier = written.earlier_attempt == EarlierAttempt::MaybeDone;
        if maybe_applied_earlier && operation.access() == Access::WriteLock {
            self.lease.mark_pending_lock_write();
        }
        let response =
            Response { reply: written.reply.clone(), revision: written.revision, lease, maybe_applied_earlier };
        match operation.on_response(&mut self.holder, &response) {
            Next::Send(next) => NextStep::Send(self.lock(next, updates.clone(), written.now)),
            Next::End(LockOutcome::Done(revision)) => {
                if matches!(operation.access(), Access::ConfirmLock | Access::WriteLock) {
                    self.own_keys.set_leading(Leading::Yes);
                    self.own_keys.remember(updates, written.revision);
                }
                self.done(revision)
            }
            Next::End(LockOutcome::Conflict) => {
                self.own_keys.set_leading(Leading::No);
                NextStep::conflict()
            }
            Next::End(LockOutcome::Contended) => {
                NextStep::Written(WriteOutcome::Failed("the leader key changed during every attempt".to_owned()))
            }
        }
    }
}
