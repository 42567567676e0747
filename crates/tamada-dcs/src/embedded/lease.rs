//! This process's lease in the embedded store. The leader key and the member key are attached to it.
//!
//! The holder counts the lease from when it sent a renewal, and the store from when it received it, so the lease always
//! ends first for the holder. Transactions renew the lease themselves; this module grants and replaces it.
//!
//! A transaction that names a lease can be applied for as long as the lease exists. So after a lock write that got no
//! reply, one transaction grants a new lease, moves this member's keys to it and revokes the old one. If the write was
//! applied, its key has moved; if not, it can no longer be applied. A change of the ttl replaces the lease in the same
//! way.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tamada_model::Mono;
use tamada_net::clock::{Deadline, mono};
use tamada_raft::{LeaseId, Op, OpReply, Refusal, Txn, TxnReply};
use tamada_wire::keys::LEADER;
use tracing::debug;

use super::backend::Embedded;
use super::ops::{has_value, is_under, move_under, txn};
use super::request::{RETRY_PAUSE, RequestError, Response, as_not_sent};
use crate::DcsError;

#[derive(Default)]
pub struct Lease {
    held: Mutex<Option<Held>>,
    /// Held while the lease is granted or replaced, so that the process never has two.
    changing: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy, Debug)]
struct Held {
    id: LeaseId,
    ttl: Duration,
    /// When the last successful grant or renewal was sent.
    confirmed: Mono,
    pending: Pending,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Pending {
    Nothing,
    /// A transaction under this lease that may write the lock got no reply.
    LockWrite,
}

impl Lease {
    /// Whether the lease was renewed within `age`.
    pub fn is_fresh(&self, id: LeaseId, age: Duration) -> bool {
        self.locked().is_some_and(|held| held.id == id && mono().since(held.confirmed) <= age)
    }

    fn held(&self) -> Option<Held> {
        *self.locked()
    }

    fn confirmed(&self, id: LeaseId, sent_at: Mono) {
        if let Some(held) = self.locked().as_mut().filter(|held| held.id == id) {
            held.confirmed = held.confirmed.max(sent_at);
        }
    }

    /// Forgets a lease that no longer exists in the store.
    fn lost(&self, id: LeaseId) {
        self.locked().take_if(|held| held.id == id);
    }

    pub fn mark_pending_lock_write(&self) {
        if let Some(held) = self.locked().as_mut() {
            held.pending = Pending::LockWrite;
        }
    }

    fn has_pending_lock_write(&self) -> bool {
        self.held().is_some_and(|held| held.pending == Pending::LockWrite)
    }

    fn locked(&self) -> MutexGuard<'_, Option<Held>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Embedded {
    /// Returns a lease with the current ttl and without a pending lock write. Replaces the lease if necessary.
    pub async fn ensure_lease(&self, deadline: Deadline) -> Result<LeaseId, RequestError> {
        let ttl = self.times().lock_ttl;
        let usable = |held: &Held| held.ttl == ttl && held.pending == Pending::Nothing;
        if let Some(held) = self.lease.held().filter(usable) {
            return Ok(held.id);
        }
        let Some(_one_at_a_time) = deadline.limit(self.lease.changing.lock()).await else {
            return Err(RequestError::Failed(DcsError::Unreachable(
                "timed out waiting for a concurrent lease grant".to_owned(),
            )));
        };
        match self.lease.held() {
            Some(held) if usable(&held) => Ok(held.id),
            Some(old) => self.move_from(old.id, ttl, deadline).await,
            None => self.grant_lease(ttl, |_| Vec::new(), deadline).await,
        }
    }

    /// After this, no earlier request that got no reply can write the lock.
    pub async fn cancel_pending_lock_writes(&self, deadline: Deadline) -> Result<(), RequestError> {
        match self.lease.has_pending_lock_write() {
            true => self.ensure_lease(deadline).await.map(drop),
            false => Ok(()),
        }
    }

    /// Grants a new lease, moves this member's keys to it, and revokes the old lease.
    async fn move_from(&self, old: LeaseId, ttl: Duration, deadline: Deadline) -> Result<LeaseId, RequestError> {
        let (leader, member) = (self.local.keys.key(LEADER), self.local.member_key());
        let moves = |new| {
            let is_ours = [has_value(leader.clone(), self.local.name()), is_under(old, leader.clone())];
            let lock = txn(is_ours, [move_under(new, leader.clone())], []);
            let member = txn([is_under(old, member.clone())], [move_under(new, member.clone())], []);
            vec![Op::Txn(lock), Op::Txn(member), Op::Revoke(old)]
        };
        // The move changes the member key's lease and version.
        self.local.forget_published();
        match self.grant_lease(ttl, moves, deadline).await {
            // The old lease has expired, and its keys with it.
            Err(RequestError::Refused(Refusal::LeaseNotFound, _)) => {
                self.lease.lost(old);
                self.grant_lease(ttl, |_| Vec::new(), deadline).await
            }
            moved => moved,
        }
    }

    /// Grants a lease and applies `rest` in the same transaction. Each attempt uses a new lease ID, so that a delayed
    /// grant creates an unused lease and cannot revive a revoked one.
    async fn grant_lease(
        &self,
        ttl: Duration,
        rest: impl Fn(LeaseId) -> Vec<Op>,
        deadline: Deadline,
    ) -> Result<LeaseId, RequestError> {
        loop {
            let id = fastrand::i64(1..);
            let confirmed = mono();
            let grant = [Op::Grant { id, ttl }].into_iter().chain(rest(id));
            match self.submit_once(txn([], grant, []), deadline).await {
                Ok(_) => {
                    debug!("the embedded store granted a lease of {ttl:?}");
                    *self.lease.locked() = Some(Held { id, ttl, confirmed, pending: Pending::Nothing });
                    return Ok(id);
                }
                Err(RequestError::Indeterminate(_)) if deadline.left() > RETRY_PAUSE => {
                    tokio::time::sleep(RETRY_PAUSE).await
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Runs a transaction under the lease. If the lease has expired, retries once under a new one.
    pub async fn under_lease(
        &self,
        request: impl Fn(LeaseId) -> Txn,
        deadline: Deadline,
    ) -> Result<(LeaseId, Response), RequestError> {
        let lease = self.ensure_lease(deadline).await.map_err(as_not_sent)?;
        match self.submit_under(lease, &request, deadline).await {
            Err(RequestError::Refused(Refusal::LeaseNotFound, _)) => self.lease.lost(lease),
            other => return other.map(|response| (lease, response)),
        }
        self.local
            .log_expired_lease("this member's lease in the embedded store has expired; retrying with a new lease");
        let lease = self.ensure_lease(deadline).await.map_err(as_not_sent)?;
        let response = self.submit_under(lease, &request, deadline).await?;
        Ok((lease, response))
    }

    /// Like [`Self::under_lease`], for a transaction that may write the lock. If an attempt got no reply, the lease is
    /// marked for replacement, which cancels that attempt.
    pub async fn lock_under_lease(
        &self,
        request: impl Fn(LeaseId) -> Txn,
        deadline: Deadline,
    ) -> Result<(LeaseId, Response), RequestError> {
        let response = self.under_lease(request, deadline).await;
        let may_be_in_flight = match &response {
            Ok((_, response)) => response.maybe_applied_earlier,
            Err(RequestError::Indeterminate(_)) => true,
            Err(RequestError::Refused(_, maybe_applied_earlier)) => *maybe_applied_earlier,
            Err(RequestError::Failed(_)) => false,
        };
        if may_be_in_flight {
            self.lease.mark_pending_lock_write();
        }
        response
    }

    async fn submit_under(
        &self,
        lease: LeaseId,
        request: &impl Fn(LeaseId) -> Txn,
        deadline: Deadline,
    ) -> Result<Response, RequestError> {
        let sent_at = mono();
        let response = self.submit(request(lease), deadline).await?;
        if renewed(&response.reply) {
            self.lease.confirmed(lease, sent_at);
        }
        Ok(response)
    }
}

fn renewed(reply: &TxnReply) -> bool {
    reply.replies.iter().any(|reply| match reply {
        OpReply::Lease { .. } => true,
        OpReply::Range(_) | OpReply::Put { .. } | OpReply::Delete { .. } | OpReply::Txn(_) => false,
    })
}
