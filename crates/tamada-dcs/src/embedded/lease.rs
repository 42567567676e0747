//! The one lease of this process, under which `leader` and our member key live.
//!
//! The store counts a lease from when it hears of a renewal, its holder from when it asked, so the store always ends it
//! later. Transactions renew the lease themselves, along with what they are for; here is how it begins and ends.
//!
//! A lease is also a ticket (see [`super`]): while it exists, a transaction that names it may still be carried out. When
//! one that may write the lock was not answered, we *move*: to a new lease, with the keys that are ours under the old
//! one, which is ended, all in one transaction. Whatever was done until then has come along, and what was not done will
//! never be. The same way leads from one ttl to another.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tamada_model::Mono;
use tamada_raft::{LeaseId, Op, OpReply, Refusal, Txn, TxnReply};
use tamada_wire::keys::LEADER;
use tracing::{debug, error};

use super::backend::Embedded;
use super::ops::{has_value, is_under, move_under, txn};
use super::request::{RETRY_PAUSE, RequestError, Response, as_not_sent};
use crate::DcsError;
use crate::clock::{Deadline, mono};

#[derive(Default)]
pub struct Lease {
    held: Mutex<Option<Held>>,
    /// Held while a lease begins or ends: the process has one.
    changing: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy, Debug)]
struct Held {
    id: LeaseId,
    ttl: Duration,
    /// When we asked for what was last confirmed.
    confirmed: Mono,
    pending: Pending,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Pending {
    Nothing,
    /// A transaction under it that may write the lock was not answered.
    LockWrite,
}

impl Lease {
    /// It was confirmed at most this long ago.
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

    /// The store does not know it any more.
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
    /// A lease of the present ttl under which nothing is in doubt: the one we have, or a new one.
    pub async fn ensure_lease(&self, deadline: Deadline) -> Result<LeaseId, RequestError> {
        let ttl = self.times().lock_ttl;
        let usable = |held: &Held| held.ttl == ttl && held.pending == Pending::Nothing;
        if let Some(held) = self.lease.held().filter(usable) {
            return Ok(held.id);
        }
        let Some(_one_at_a_time) = deadline.limit(self.lease.changing.lock()).await else {
            return Err(RequestError::Failed(DcsError::Unreachable("still waiting for a lease".to_owned())));
        };
        match self.lease.held() {
            Some(held) if usable(&held) => Ok(held.id),
            Some(old) => self.move_from(old.id, ttl, deadline).await,
            None => self.grant_lease(ttl, |_| Vec::new(), deadline).await,
        }
    }

    /// Afterwards nothing that was sent before and not answered can write the lock.
    pub async fn cancel_pending_lock_writes(&self, deadline: Deadline) -> Result<(), RequestError> {
        match self.lease.has_pending_lock_write() {
            true => self.ensure_lease(deadline).await.map(drop),
            false => Ok(()),
        }
    }

    /// To a new lease, with all that is ours under the old one.
    async fn move_from(&self, old: LeaseId, ttl: Duration, deadline: Deadline) -> Result<LeaseId, RequestError> {
        let (leader, member) = (self.local.keys.key(LEADER), self.local.member_key());
        let moves = |new| {
            let is_ours = [has_value(leader.clone(), self.local.name()), is_under(old, leader.clone())];
            let lock = txn(is_ours, [move_under(new, leader.clone())], []);
            let member = txn([is_under(old, member.clone())], [move_under(new, member.clone())], []);
            vec![Op::Txn(lock), Op::Txn(member), Op::Revoke(old)]
        };
        // It has another lease and another stamp from now on.
        self.local.set_published(None);
        match self.grant_lease(ttl, moves, deadline).await {
            // It ended by itself, with all that was under it.
            Err(RequestError::Refused(Refusal::LeaseNotFound, _)) => {
                self.lease.lost(old);
                self.grant_lease(ttl, |_| Vec::new(), deadline).await
            }
            moved => moved,
        }
    }

    /// Grants a lease, and does the rest along with it. Each try has a number of its own: a grant that is carried out
    /// late leaves an empty lease behind, and does not bring back one that we have ended.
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
                    debug!("a lease of {ttl:?}");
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

    /// Runs a transaction under our lease; when the store does not know the lease any more, once more under a new one.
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
        error!("Our lease disappeared from the store. Will try to get a new one and retry attempt");
        let lease = self.ensure_lease(deadline).await.map_err(as_not_sent)?;
        let response = self.submit_under(lease, &request, deadline).await?;
        Ok((lease, response))
    }

    /// The same for a transaction that may write the lock: once we have given it up, it must not be carried out.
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
