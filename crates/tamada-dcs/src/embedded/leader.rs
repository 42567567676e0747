//! The leader lock in the embedded store: the `leader` key, with the member's name as its value, under the member's
//! lease.
//!
//! The holder counts the ttl from the moment it sent the request. So `Done` is returned only for a transaction that
//! also renewed the lease. The parent module explains how the lease protects against delayed writes.

use tamada_model::ShutdownPosition;
use tamada_net::clock::Deadline;
use tamada_raft::{KeyValue, Keys, LeaseId, Op, Refusal, Revision, Txn};
use tamada_wire::keys::{LEADER, STATUS, parse_status, status_json};
use tracing::warn;

use super::backend::Embedded;
use super::ops::{
    delete, found, get, has_value, is_absent, is_at, is_created_at, is_under, put, put_under, range, to_version, txn,
};
use super::request::{RequestError, as_not_sent, done, write_result};
use crate::{DcsError, Freshness, Grant, LockResult, WriteResult};
use tamada_dcs_port::kv::LockOps;
use tamada_dcs_port::local_state::PendingWrites;

/// The limit on attempts when the key keeps changing between the read and the write.
const MAX_ATTEMPTS: u32 = 5;

impl LockOps for Embedded {
    /// Creates the key. If it exists with this member's name and lease, an earlier attempt has succeeded.
    async fn acquire(&self, deadline: Deadline) -> LockResult {
        let ttl = self.times().lock_ttl;
        let result = match self.lock_under_lease(|lease| self.acquire_txn(lease), deadline).await {
            Ok((_, response)) if response.reply.succeeded => done(&response),
            Ok((lease, response)) => match found(response.reply) {
                Some(kv) if self.holds(&kv, lease) => WriteResult::Done(to_version(kv.modified)),
                Some(_) | None => WriteResult::Conflict,
            },
            Err(error) => write_result(error),
        };
        result.map(|version| Grant { version, ttl })
    }

    /// One transaction checks that this member holds the lock under its lease, renews the lease, and writes `/status`
    /// and `/failsafe` if they have changed.
    async fn renew(&self, pending: &mut PendingWrites, deadline: Deadline) -> LockResult {
        let ttl = self.times().lock_ttl;
        let result = match self.confirm(pending, deadline).await {
            Ok(LockState::Ours(kv)) => WriteResult::Done(to_version(kv.modified)),
            Ok(LockState::Other) => WriteResult::Conflict,
            Ok(LockState::NotUnderLease(at)) => {
                self.move_lock_to_own_lease(at, Overwrite::OwnOrFree, pending, deadline).await
            }
            Err(error) => write_result(error),
        };
        result.map(|version| Grant { version, ttl })
    }

    async fn take(&self, deadline: Deadline) -> LockResult {
        let ttl = self.times().lock_ttl;
        let result = self.move_lock_to_own_lease(None, Overwrite::Any, &PendingWrites::default(), deadline).await;
        result.map(|version| Grant { version, ttl })
    }

    /// Writes `/status` and deletes the key in one transaction, so that a member that sees the lock free also sees the
    /// final LSN. `/status` is also written if the key has already expired and there is no new leader.
    ///
    /// The key is deleted only if it still has the creation revision that was read. Otherwise a delayed release could
    /// delete the lock after this member has acquired it again, under a running primary. Pending acquisitions are
    /// cancelled first, so that none can re-create the key afterwards.
    async fn release(&self, last: Option<ShutdownPosition>, deadline: Deadline) -> WriteResult {
        if let Err(error) = self.cancel_pending_lock_writes(deadline).await {
            return write_result(as_not_sent(error));
        }
        let ReleaseState { at, status } = match self.read_for_release(last, deadline).await {
            Ok(state) => state,
            Err(error) => return write_result(as_not_sent(error)),
        };
        let since = match at {
            LockOwner::Ours(since) => Some(since),
            LockOwner::Free => None,
            LockOwner::Other => return WriteResult::Conflict,
        };
        match self.submit(self.release_txn(since, status), deadline).await {
            Ok(response) if since.is_some() && (response.reply.succeeded || response.maybe_applied_earlier) => {
                done(&response)
            }
            Ok(_) => WriteResult::Conflict,
            Err(error) => write_result(error),
        }
    }
}

/// The state of the lock, as a renewal found it.
enum LockState {
    Ours(KeyValue),
    Other,
    /// The key is missing, or has this member's name under another lease.
    NotUnderLease(Option<KeyValue>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Overwrite {
    OwnOrFree,
    Any,
}

impl Embedded {
    async fn confirm(&self, pending: &mut PendingWrites, deadline: Deadline) -> Result<LockState, RequestError> {
        match self.confirm_and_write(pending, deadline).await {
            // A full store refuses the write of `/status`. That must not cost the leader its lock, so retry without the
            // write.
            Err(RequestError::Refused(reason @ (Refusal::Full(_) | Refusal::TooLarge(_)), _))
                if !pending.is_empty() =>
            {
                warn!("could not write the status key: {reason}");
                *pending = PendingWrites::default();
                self.confirm_and_write(pending, deadline).await
            }
            reply => reply,
        }
    }

    async fn confirm_and_write(&self, pending: &PendingWrites, deadline: Deadline) -> Result<LockState, RequestError> {
        let (_, response) = self.under_lease(|lease| self.renew_txn(lease, pending), deadline).await?;
        let is_ours = response.reply.succeeded;
        Ok(match found(response.reply) {
            Some(kv) if is_ours => LockState::Ours(kv),
            Some(kv) if !self.local.is_me(&kv.value) => LockState::Other,
            Some(kv) => {
                if !self.local.is_leading() {
                    warn!("I am the leader but not owner of the lease");
                }
                LockState::NotUnderLease(Some(kv))
            }
            None => LockState::NotUnderLease(None),
        })
    }

    /// Writes the key under this member's lease, if it is still as in `seen`. If it has changed, checks the new value
    /// and retries.
    async fn move_lock_to_own_lease(
        &self,
        seen: Option<KeyValue>,
        overwrite: Overwrite,
        pending: &PendingWrites,
        deadline: Deadline,
    ) -> WriteResult {
        let mut at = seen;
        for _ in 0..MAX_ATTEMPTS {
            let seen = at.as_ref().map_or(0, |kv| kv.modified);
            let reply = self.lock_under_lease(|lease| self.overwrite_txn(lease, seen, pending), deadline).await;
            let (lease, response) = match reply {
                Ok(response) => response,
                Err(error) => return write_result(error),
            };
            if response.reply.succeeded {
                return done(&response);
            }
            at = found(response.reply);
            match &at {
                // An earlier attempt was applied, and its reply was lost.
                Some(kv) if response.maybe_applied_earlier && self.holds(kv, lease) => {
                    return WriteResult::Done(to_version(kv.modified));
                }
                Some(kv) if overwrite == Overwrite::OwnOrFree && !self.local.is_me(&kv.value) => {
                    return WriteResult::Conflict;
                }
                Some(_) | None => {}
            }
        }
        WriteResult::Failed(DcsError::Unreachable("the leader key changed during every attempt to write it".to_owned()))
    }

    async fn read_for_release(
        &self,
        last: Option<ShutdownPosition>,
        deadline: Deadline,
    ) -> Result<ReleaseState, RequestError> {
        let ranges = vec![range(self.leader_key()), range(self.local.keys.key(STATUS))];
        let found = self.read_ranges(ranges, Freshness::Linearizable, deadline).await?;
        let mut found = found.into_iter().map(|range| range.kvs.into_iter().next());
        let at = match found.next().flatten() {
            Some(kv) if self.local.is_me(&kv.value) => LockOwner::Ours(kv.created),
            Some(_) => LockOwner::Other,
            None => LockOwner::Free,
        };
        let present = found.next().flatten().map(|kv| (parse_status(&kv.value), kv.modified));
        let (present, seen) = present.unwrap_or_default();
        let status = last.map(|last| status_json(&present.ended(last)));
        Ok(ReleaseState { at, status: status.map(|value| (put(self.local.keys.key(STATUS), value), seen)) })
    }

    pub(super) fn acquire_txn(&self, lease: LeaseId) -> Txn {
        let key = self.leader_key();
        let create = [Op::KeepAlive(lease), self.lock_under(lease)];
        txn([is_absent(key.clone())], create, [Op::KeepAlive(lease), get(key)])
    }

    fn renew_txn(&self, lease: LeaseId, pending: &PendingWrites) -> Txn {
        let key = self.leader_key();
        let is_ours = [has_value(key.clone(), self.local.name()), is_under(lease, key.clone())];
        let renew = [Op::KeepAlive(lease)].into_iter().chain(self.writes_of(pending)).chain([get(key.clone())]);
        txn(is_ours, renew, [get(key)])
    }

    pub(super) fn overwrite_txn(&self, lease: LeaseId, seen: Revision, pending: &PendingWrites) -> Txn {
        let key = self.leader_key();
        let write = [Op::KeepAlive(lease)].into_iter().chain(self.writes_of(pending)).chain([self.lock_under(lease)]);
        txn([is_at(key.clone(), seen)], write, [get(key)])
    }

    /// Deletes the lock that was created at revision `since`, and writes the final LSN to `/status` unless there is a
    /// newer lock.
    ///
    /// If the lock is gone, `/status` is written only if it is unchanged since it was read. Otherwise a delayed release
    /// could overwrite the LSN that a later leader published before it was lost.
    pub(super) fn release_txn(&self, since: Option<Revision>, status: Option<(Op, Revision)>) -> Txn {
        let key = self.leader_key();
        let unchanged = status.iter().map(|(_, seen)| is_at(self.local.keys.key(STATUS), *seen));
        let is_gone: Vec<_> = unchanged.chain([is_absent(key.clone())]).collect();
        let status = status.map(|(write, _)| write);
        let gone = txn(is_gone, status.clone(), []);
        match since {
            Some(since) => {
                let end = status.into_iter().chain([delete(Keys::One(key.clone().into()))]);
                txn([is_created_at(key, since)], end, [Op::Txn(gone)])
            }
            None => gone,
        }
    }

    fn writes_of(&self, pending: &PendingWrites) -> impl Iterator<Item = Op> {
        pending.values().map(|(key, value)| put(self.local.keys.key(key), value))
    }

    fn lock_under(&self, lease: LeaseId) -> Op {
        put_under(lease, self.leader_key(), self.local.name())
    }

    fn holds(&self, kv: &KeyValue, lease: LeaseId) -> bool {
        self.local.is_me(&kv.value) && kv.lease == lease
    }

    fn leader_key(&self) -> Vec<u8> {
        self.local.keys.key(LEADER)
    }
}

struct ReleaseState {
    at: LockOwner,
    /// The write, and the revision of the value that it replaces.
    status: Option<(Op, Revision)>,
}

enum LockOwner {
    /// With the key's creation revision.
    Ours(Revision),
    Other,
    Free,
}
