//! Grants and replaces a member's lease, and builds the requests that need one.

use std::time::Duration;

use tamada_dcs_lock::lease::{grant_txn, touch_txn};
use tamada_dcs_lock::txn::LeaseId;
use tamada_model::{Mono, WriteOutcome};

use super::client::{Client, NextStep};
use super::own_keys::Updates;
use super::request::{Attempt, EarlierAttempt, LeasedOp, Request, Step};

impl Client {
    /// The lease, if it is usable and was renewed so recently that a touch need not renew it.
    pub(super) fn fresh_lease(&self, now: Mono) -> Option<LeaseId> {
        let interval = self.ttl.min(self.granted_ttl()) * 4 / 15;
        self.lease.usable(self.ttl).filter(|lease| self.lease.is_fresh(*lease, interval, now))
    }

    /// Builds the request under the current lease, or a request that first grants one.
    pub(super) fn under_lease(&mut self, op: LeasedOp, attempt: Attempt, now: Mono) -> Request {
        let Some(lease) = self.lease.usable(self.ttl) else { return self.begin_lease(op, attempt, now) };
        let txn = match &op {
            LeasedOp::Lock(operation, _) => operation.txn(&self.holder, lease),
            LeasedOp::Release(operation) => return self.lock(operation.clone(), Updates::default(), now),
            LeasedOp::Touch { value, renews_lease, .. } => {
                touch_txn(&self.holder, lease, value, self.own_keys.member_at, *renews_lease)
            }
        };
        Request::write(txn, Step::Leased { lease, op, attempt }, now)
    }

    /// Grants a lease, which replaces the current one if there is any.
    fn begin_lease(&mut self, then: LeasedOp, attempt: Attempt, now: Mono) -> Request {
        self.last_lease_id += 1;
        let (lease, ttl, from) = (self.last_lease_id, self.ttl, self.lease.id());
        if from.is_some() {
            self.own_keys.publish(None);
        }
        let txn = grant_txn(&self.holder, lease, ttl, from);
        Request::write(txn, Step::BeginLease { lease, ttl, from, then, attempt }, now)
    }

    /// Two grants may be in flight at once. The client keeps the first lease and lets the other expire.
    pub(super) fn granted(&mut self, lease: LeaseId, ttl: Duration, from: Option<LeaseId>, sent_at: Mono) {
        if self.lease.id().is_none_or(|held| Some(held) == from) {
            self.lease.granted(lease, ttl, sent_at);
        }
    }

    pub(super) fn lease_is_gone(
        &mut self,
        lease: LeaseId,
        op: &LeasedOp,
        attempt: Attempt,
        earlier_attempt: EarlierAttempt,
        now: Mono,
    ) -> NextStep {
        self.lease.lost(lease);
        let why = "there is no such lease".to_owned();
        match (attempt, earlier_attempt) {
            (Attempt::First, _) => NextStep::Send(self.under_lease(op.clone(), Attempt::Second, now)),
            (Attempt::Second, EarlierAttempt::Nothing) => NextStep::Written(WriteOutcome::Failed(why)),
            (Attempt::Second, EarlierAttempt::MaybeDone) => NextStep::Written(WriteOutcome::Indeterminate(why)),
        }
    }
}
