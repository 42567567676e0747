//! A member's single lease: how it is granted, lost and replaced.
//!
//! If a request that may write the lock gets no response, the member replaces its lease. One transaction grants a new
//! lease, moves the member's keys to it and revokes the old one. If the request was applied before that, its key is
//! moved too; otherwise it can never be applied. A change of `ttl` uses the same transaction.

use std::time::Duration;

use tamada_core::WriteOutcome;
use tamada_model::Mono;
use tamada_wire::keys::LEADER;

use super::client::{Client, NextStep};
use super::request::{Attempt, EarlierAttempt, LeasedOp, Request, Step};
use super::txn::{Compare, Key, LeaseId, Op, Txn};

#[derive(Clone, Debug)]
pub(super) struct MemberLease {
    pub ttl: Duration,
    held: Option<Held>,
    /// Each grant uses a new ID. A grant that is applied late then leaves only an empty lease, and cannot revive a
    /// revoked one.
    next: LeaseId,
}

#[derive(Clone, Copy, Debug)]
struct Held {
    id: LeaseId,
    ttl: Duration,
    /// When the last confirmed grant or renewal was sent.
    confirmed: Mono,
    state: LeaseState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LeaseState {
    Usable,
    /// A transaction under this lease that may write the lock got no response.
    Indeterminate,
}

impl MemberLease {
    /// `member` must be unique among all clients.
    pub fn new(ttl: Duration, member: u64) -> Self {
        Self { ttl, held: None, next: (member << 32) + 1 }
    }

    pub fn new_id(&mut self) -> LeaseId {
        self.next += 1;
        self.next - 1
    }

    pub fn id(&self) -> Option<LeaseId> {
        self.held.map(|held| held.id)
    }

    /// The lease, if it has the current TTL and no indeterminate request.
    pub fn usable(&self) -> Option<LeaseId> {
        let usable = |held: &Held| held.ttl == self.ttl && held.state == LeaseState::Usable;
        self.held.filter(usable).map(|held| held.id)
    }

    /// The lease, if it is usable and was confirmed recently. Renewing a member key every third of the TTL is enough;
    /// `tamada-dcs` uses the same rule.
    pub fn fresh(&self, now: Mono) -> Option<LeaseId> {
        let confirmed = self.held?.confirmed;
        self.usable().filter(|_| now.since(confirmed) <= self.ttl * 4 / 15)
    }

    pub fn granted(&mut self, id: LeaseId, ttl: Duration, confirmed: Mono) {
        self.held = Some(Held { id, ttl, confirmed, state: LeaseState::Usable });
    }

    pub fn confirmed(&mut self, id: LeaseId, sent_at: Mono) {
        if let Some(held) = self.held.as_mut().filter(|held| held.id == id) {
            held.confirmed = held.confirmed.max(sent_at);
        }
    }

    /// The DCS no longer has this lease.
    pub fn lost(&mut self, id: LeaseId) {
        self.held.take_if(|held| held.id == id);
    }

    pub fn mark_indeterminate(&mut self) {
        if let Some(held) = &mut self.held {
            held.state = LeaseState::Indeterminate;
        }
    }

    pub fn is_indeterminate(&self) -> bool {
        self.held.is_some_and(|held| held.state == LeaseState::Indeterminate)
    }
}

impl Client {
    /// Builds the request under the current lease, or a request that first grants one.
    pub(super) fn under_lease(&mut self, op: LeasedOp, attempt: Attempt, now: Mono) -> Request {
        let Some(lease) = self.lease.usable() else { return self.begin_lease(op, attempt, now) };
        let txn = match &op {
            LeasedOp::Acquire => self.acquire_txn(lease),
            LeasedOp::Renew(updates) => self.renew_txn(lease, updates),
            LeasedOp::Seize { seen, updates, .. } => self.seize_txn(lease, *seen, updates),
            LeasedOp::Release { last } => return self.read_before_release(*last, now),
            LeasedOp::Touch { value, renews, .. } => self.touch_txn(lease, value, *renews),
        };
        Request::write(txn, Step::Leased { lease, op, attempt }, now)
    }

    /// Grants a lease, which replaces the current one if there is any.
    fn begin_lease(&mut self, then: LeasedOp, attempt: Attempt, now: Mono) -> Request {
        let (lease, ttl, from) = (self.lease.new_id(), self.lease.ttl, self.lease.id());
        let mut ops = vec![Op::Grant { lease, ttl }];
        if let Some(old) = from {
            self.own_keys.publish(None);
            let keys = [Key::Known(LEADER), self.own_keys.member_key.clone()];
            ops.extend(keys.map(|key| move_op(key, old, lease)));
            ops.push(Op::Revoke(old));
        }
        Request::write(Txn::unconditional(ops), Step::BeginLease { lease, ttl, from, then, attempt }, now)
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

fn move_op(key: Key, from: LeaseId, to: LeaseId) -> Op {
    let when = vec![Compare::HasLease(key.clone(), from)];
    Op::Txn(Box::new(Txn { when, then: vec![Op::Move { key, lease: to }], otherwise: Vec::new() }))
}
