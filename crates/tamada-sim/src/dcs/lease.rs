//! The one lease of a member: how it begins, ends, and is moved from.
//!
//! When a request that may write the lock was not answered, the member *moves*: to a new lease, with the keys that are
//! its own under the old one, which is ended, all in one transaction. Whatever was done until then has come along, and
//! what was not done will never be. The same way leads from one ttl to another.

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
    /// Each grant has a number of its own: one that is carried out late leaves an empty lease behind, and does not bring
    /// back one that we have ended.
    next: LeaseId,
}

#[derive(Clone, Copy, Debug)]
struct Held {
    id: LeaseId,
    ttl: Duration,
    /// When we asked for what was last confirmed.
    confirmed: Mono,
    state: LeaseState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LeaseState {
    Usable,
    /// A transaction under it that may write the lock was not answered.
    Indeterminate,
}

impl MemberLease {
    /// `member`: no other has this number.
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

    /// The one of the present ttl under which nothing is in doubt.
    pub fn usable(&self) -> Option<LeaseId> {
        let usable = |held: &Held| held.ttl == self.ttl && held.state == LeaseState::Usable;
        self.held.filter(usable).map(|held| held.id)
    }

    /// It is usable, and was confirmed not long ago. A third of the ttl is often enough for a member key; see
    /// `tamada-dcs`, which asks for the same.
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

    /// The store does not know it any more.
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
    /// Under the lease we have, or after a message that begins one.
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

    /// In the place of the one we have, if there is one.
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

    /// Two may have been asked for at once. The first is kept then, and the other left to run out.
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
