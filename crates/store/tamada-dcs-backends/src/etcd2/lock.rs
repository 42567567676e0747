//! The leader lock: the `leader` key, with the member's name as its value and a ttl.
//!
//! Every write to an existing key compares its index, so that a request that etcd applies late fails. Comparing the name
//! alone is not enough. A late deletion would remove a lock that this member has acquired again. A late renewal would
//! shorten the lock, because etcd fixes the expiry time when it receives a request, and not when it applies it.

use std::sync::atomic::Ordering;

use tamada_dcs::kv::{Intent, Item, KeyOps, LockOps, Precondition};
use tamada_dcs::local_state::PendingWrites;
use tamada_dcs::{DcsError, Grant, LockResult, Reset, WriteResult};
use tamada_model::ShutdownPosition;
use tamada_os::locked;
use tamada_wire::keys::{LEADER, RENEWAL, STATUS, parse_status, status_json};

use crate::etcd_shared::version;
use crate::etcd2::Etcd2;
use crate::etcd2::reply::Outcome;
use crate::etcd2::request::{self, Compare};
use crate::http::{ApiError, Deadline};

impl LockOps for Etcd2 {
    /// The other keys follow the lock, so that only its holder writes them.
    async fn lock(&self, intent: Intent, pending: &mut PendingWrites, deadline: Deadline) -> LockResult {
        let limit = deadline.min(Deadline::after(self.ttl()));
        let result = self.write_lock(intent, deadline).await;
        let WriteResult::Done(_) = result else { return result };
        let writes = pending.values().map(async |(key, value)| {
            (key, self.publish(key, value, if key == RENEWAL { limit } else { half_of(limit) }).await)
        });
        for (key, written) in futures_util::future::join_all(writes).await {
            match written {
                Ok(()) => {}
                Err(DcsError::Unreachable(reason)) if key == RENEWAL => return WriteResult::Indeterminate(reason.text),
                Err(error) => {
                    self.local.log_status_not_written(&error.to_string());
                    pending.clear_status();
                }
            }
        }
        result
    }

    fn last_reset(&self) -> Reset {
        self.client.last_reset()
    }

    /// Writes `/status` first, so that a member that sees the lock free also sees the final LSN. `/status` is also
    /// written if the lock has expired and there is no new leader.
    async fn release(&self, mut last: Option<ShutdownPosition>, renewal: &str, deadline: Deadline) -> WriteResult {
        locked(&self.versions).clear();
        let mut maybe_deleted = false;
        loop {
            let items = match self.list(deadline).await {
                Ok(items) => items,
                Err(error) => return ApiError::from(error).after_write(maybe_deleted).into_result(),
            };
            let find = |key| items.iter().find(|item| item.key == key);
            let own_lock = find(LEADER).filter(|lock| self.local.is_me(&lock.value));
            if let Some(position) = last.take().filter(|_| own_lock.is_some() || find(LEADER).is_none()) {
                let status = find(STATUS).map(|item| parse_status(&item.value)).unwrap_or_default();
                let value = status_json(&status.ended(position));
                if self.write(STATUS, Some(&value), &Precondition::unchanged(find(STATUS)), half_of(deadline)).await
                    == WriteResult::Conflict
                {
                    last = Some(position);
                    continue;
                }
            }
            let Some(lock) = own_lock else {
                self.may_hold_lock.store(false, Ordering::Relaxed);
                return if maybe_deleted { WriteResult::Done(version(0)) } else { WriteResult::Conflict };
            };
            // Without this record the other members wait for the lease, which is no reason to keep the lock.
            self.write(RENEWAL, Some(renewal), &Precondition::unchanged(find(RENEWAL)), half_of(deadline)).await;
            let compare = Compare { precondition: &Precondition::unchanged(Some(lock)), value: Some(&lock.value) };
            match self.client.call(request::delete(&self.local.keys.key(LEADER), compare), deadline).await {
                Ok(reply) if matches!(reply.outcome, Outcome::Event(_)) => {
                    self.may_hold_lock.store(false, Ordering::Relaxed);
                    return WriteResult::Done(version(reply.outcome.index()));
                }
                Ok(reply) => maybe_deleted |= reply.maybe_applied_earlier,
                Err(error) => return error.after_write(maybe_deleted).into_result(),
            }
        }
    }
}

impl Etcd2 {
    /// `Done` only for a write of this call, whose ttl has therefore started after the call did.
    async fn write_lock(&self, intent: Intent, deadline: Deadline) -> LockResult {
        let (key, name, ttl) = (self.local.keys.key(LEADER), self.local.name(), self.ttl());
        let last_written = locked(&self.versions).remove(LEADER);
        let mut expected = match (last_written, intent) {
            (Some(version), _) => Some(Item { key: LEADER.into(), value: name.clone(), version, session: None }),
            (None, Intent::Acquire) => None,
            // Guessing that the key is missing would send a creation, which could be applied after a later release.
            (None, Intent::Renew | Intent::Take) => match self.get(LEADER, deadline).await {
                Ok(Some(lock)) if !self.may_replace(&lock, intent) => return WriteResult::Conflict,
                Ok(found) => found,
                Err(error) => return WriteResult::Failed(error),
            },
        };
        let mut maybe_applied = false;
        loop {
            let precondition = Precondition::unchanged(expected.as_ref());
            let compare = Compare { precondition: &precondition, value: expected.as_ref().map(|lock| &lock.value[..]) };
            let reply = self.client.call(request::put(&key, &name, Some(ttl), compare), deadline).await;
            let is_applied = reply.as_ref().is_ok_and(|reply| matches!(reply.outcome, Outcome::Event(_)));
            maybe_applied |= reply.as_ref().map_or_else(|error| error.maybe_applied, |ok| ok.maybe_applied_earlier);
            self.may_hold_lock.fetch_or(is_applied || maybe_applied, Ordering::Relaxed);
            match reply {
                Ok(reply) if is_applied => {
                    let version = version(reply.outcome.index());
                    locked(&self.versions).insert(LEADER, version.clone());
                    return WriteResult::Done(Grant { version, ttl });
                }
                Ok(_) => {}
                Err(error) => return error.after_write(maybe_applied).into_result(),
            }
            expected = match self.get(LEADER, deadline).await {
                Ok(Some(lock)) if !self.may_replace(&lock, intent) => return WriteResult::Conflict,
                Ok(found) => found,
                Err(error) => return ApiError::from(error).after_write(maybe_applied).into_result(),
            };
        }
    }

    fn may_replace(&self, lock: &Item, intent: Intent) -> bool {
        match intent {
            Intent::Acquire => self.local.is_me(&lock.value) && self.may_hold_lock.load(Ordering::Relaxed),
            Intent::Renew => self.local.is_me(&lock.value),
            Intent::Take => true,
        }
    }

    /// Overwrites a key of the leader. The write compares the key's index, so that it cannot overwrite a later leader's
    /// value if it arrives late.
    async fn publish(&self, key: &'static str, value: String, deadline: Deadline) -> Result<(), DcsError> {
        let mut last_written = locked(&self.versions).remove(key);
        loop {
            let precondition = match last_written.take() {
                Some(version) => Precondition::Version(version),
                None => Precondition::unchanged(self.get(key, deadline).await?.as_ref()),
            };
            match self.write(key, Some(&value), &precondition, deadline).await {
                WriteResult::Done(version) => {
                    locked(&self.versions).insert(key, version);
                    return Ok(());
                }
                WriteResult::Conflict => {}
                WriteResult::Indeterminate(reason) => return Err(DcsError::unreachable(reason)),
                WriteResult::Failed(error) => return Err(error),
            }
        }
    }
}

/// The deadline of a write that must leave time for the lock.
fn half_of(deadline: Deadline) -> Deadline {
    Deadline::after(deadline.left() / 2)
}
