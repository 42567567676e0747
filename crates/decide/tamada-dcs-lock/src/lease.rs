//! A member's single lease on a DCS whose transactions can grant, renew and revoke leases. etcd's cannot.
//!
//! A request cannot be cancelled, but its lease can be revoked. So after a lock write that got no reply, one transaction
//! grants a new lease, moves the member's keys to it and revokes the old one. If the write was applied, its key has
//! moved; if not, it can no longer be applied. A change of the ttl replaces the lease in the same way.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::Mono;
use tamada_wire::keys::LEADER;

use crate::Holder;
use crate::txn::{Compare, Key, LeaseId, Op, Revision, Txn};

#[derive(Clone, Debug, Default)]
pub struct MemberLease(Option<Held>);

#[derive(Clone, Copy, Debug)]
struct Held {
    id: LeaseId,
    requested_ttl: Duration,
    /// When the last successful grant or renewal was sent.
    confirmed: Mono,
    /// A transaction under this lease that may write the lock got no reply.
    has_pending_lock_write: bool,
}

impl MemberLease {
    pub fn id(&self) -> Option<LeaseId> {
        self.0.map(|held| held.id)
    }

    /// The lease, unless it must be replaced.
    pub fn usable(&self, ttl: Duration) -> Option<LeaseId> {
        self.0.filter(|held| held.requested_ttl == ttl && !held.has_pending_lock_write).map(|held| held.id)
    }

    /// Whether the lease was renewed at most `age` ago.
    pub fn is_fresh(&self, id: LeaseId, age: Duration, now: Mono) -> bool {
        self.0.is_some_and(|held| held.id == id && now.since(held.confirmed) <= age)
    }

    /// Whether the lease has certainly not ended.
    pub fn runs(&self, id: LeaseId, now: Mono) -> bool {
        self.0.is_some_and(|held| held.id == id && now < held.confirmed + held.requested_ttl)
    }

    pub fn granted(&mut self, id: LeaseId, requested_ttl: Duration, sent_at: Mono) {
        self.0 = Some(Held { id, requested_ttl, confirmed: sent_at, has_pending_lock_write: false });
    }

    pub fn renewed(&mut self, id: LeaseId, sent_at: Mono) {
        if let Some(held) = self.0.as_mut().filter(|held| held.id == id) {
            held.confirmed = held.confirmed.max(sent_at);
        }
    }

    /// Forgets a lease that the DCS no longer has.
    pub fn lost(&mut self, id: LeaseId) {
        self.0.take_if(|held| held.id == id);
    }

    /// Call this when an attempt of an [`Access::WriteLock`](crate::Access::WriteLock) got no reply.
    pub fn mark_pending_lock_write(&mut self) {
        if let Some(held) = &mut self.0 {
            held.has_pending_lock_write = true;
        }
    }

    /// If so, the lease must be replaced before a release, so that no earlier request can re-create the key afterwards.
    pub fn has_pending_lock_write(&self) -> bool {
        self.0.is_some_and(|held| held.has_pending_lock_write)
    }
}

/// Grants the lease `new`, and replaces `old` with it. Each grant needs an ID that was never used, so that a delayed one
/// creates an unused lease and cannot revive a revoked one.
pub fn grant_txn(holder: &Holder, new: LeaseId, ttl: Duration, old: Option<LeaseId>) -> Txn {
    let mut ops = vec![Op::Grant { lease: new, ttl }];
    if let Some(old) = old {
        let move_if = |key: Key, condition: Option<Compare>| {
            let when = condition.into_iter().chain([Compare::HasLease(key.clone(), old)]).collect();
            Op::Txn(Box::new(Txn { when, then: vec![Op::Move { key, lease: new }], otherwise: Vec::new() }))
        };
        let is_own_lock = Compare::HasValue(Key::Known(LEADER), holder.name.clone());
        ops.push(move_if(Key::Known(LEADER), Some(is_own_lock)));
        ops.extend([move_if(holder.member_key.clone(), None), Op::Revoke(old)]);
    }
    Txn::unconditional(ops)
}

/// Writes the member key under the lease. If it already has this value and lease, reads it instead.
///
/// The key must have been modified last at `expected`, or be absent if that is 0, because another agent may have taken the
/// name. Otherwise the transaction fails, and only reads the key.
pub fn touch_txn(holder: &Holder, lease: LeaseId, value: &Arc<str>, expected: Revision, renews_lease: bool) -> Txn {
    let key = &holder.member_key;
    let with_renewal = |op| renews_lease.then_some(Op::KeepAlive(lease)).into_iter().chain([op]).collect();
    let touch = Txn {
        when: vec![Compare::HasValue(key.clone(), value.clone()), Compare::HasLease(key.clone(), lease)],
        then: with_renewal(Op::Get(key.clone())),
        otherwise: with_renewal(Op::Put { key: key.clone(), value: value.clone(), lease }),
    };
    Txn {
        when: vec![Compare::ModifiedAt(key.clone(), expected)],
        then: vec![Op::Txn(Box::new(touch))],
        otherwise: vec![Op::Get(key.clone())],
    }
}
