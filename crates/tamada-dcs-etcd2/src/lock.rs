//! The leader lock: the `leader` key, with the member's name as its value and a ttl.
//!
//! Every write to an existing key compares its index, so that a request that etcd applies late fails. Comparing the name
//! alone is not enough. A late deletion would remove a lock that this member has acquired again. A late renewal would
//! shorten the lock, because etcd fixes the expiry time when it receives a request, and not when it applies it.

use std::sync::atomic::Ordering;

use tamada_dcs_http::Deadline;
use tamada_dcs_port::kv::{Item, KeyOps, LockOps, Precondition};
use tamada_dcs_port::local_state::PendingWrites;
use tamada_dcs_port::{Freshness, Grant, LockResult, WriteResult};
use tamada_model::ShutdownPosition;
use tamada_net::clock::mono;
use tamada_wire::keys::{LEADER, STATUS, parse_status, status_json};

use crate::client::CallError;
use crate::reply::{Outcome, version};
use crate::request::{self, Compare};
use crate::{Etcd2, locked};

/// Which existing lock a write may replace.
#[derive(Clone, Copy)]
pub enum Replace {
    /// One that this process has written.
    OwnProcess,
    OwnName,
    Any,
}

impl LockOps for Etcd2 {
    async fn acquire(&self, deadline: Deadline) -> LockResult {
        self.lock(Replace::OwnProcess, deadline).await
    }

    /// The other keys follow the lock, so that only its holder writes them.
    async fn renew(&self, pending: &mut PendingWrites, deadline: Deadline) -> LockResult {
        let lease_end = Deadline::after(self.ttl());
        let result = self.lock(Replace::OwnName, deadline).await;
        if let WriteResult::Done(_) = result {
            let limit = half_of(deadline.min(lease_end));
            let writes = pending.values().map(|(key, value)| self.publish(key, value, limit));
            if futures_util::future::join_all(writes).await.contains(&false) {
                pending.clear();
            }
        }
        result
    }

    async fn take(&self, deadline: Deadline) -> LockResult {
        self.lock(Replace::Any, deadline).await
    }

    /// Writes `/status` first, so that a member that sees the lock free also sees the final LSN. `/status` is also
    /// written if the lock has expired and there is no new leader.
    async fn release(&self, mut last: Option<ShutdownPosition>, deadline: Deadline) -> WriteResult {
        self.local.set_leading(false);
        locked(&self.versions).clear();
        let mut maybe_deleted = false;
        loop {
            let items = match self.read_tree(Freshness::Linearizable, deadline).await {
                Ok(items) => items,
                Err(error) => return CallError::from(error).into_result(maybe_deleted),
            };
            let find = |key| items.iter().find(|item| item.key == key);
            let own_lock = find(LEADER).filter(|lock| self.local.is_me(&lock.value));
            if let Some(position) = last.take().filter(|_| own_lock.is_some() || find(LEADER).is_none()) {
                let status = find(STATUS).map(|item| parse_status(&item.value)).unwrap_or_default();
                let value = status_json(&status.ended(position));
                if self.put(STATUS, value, Precondition::unchanged(find(STATUS)), half_of(deadline)).await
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
            let compare = Compare { precondition: &Precondition::unchanged(Some(lock)), value: Some(&lock.value) };
            match self.client.call(request::delete(&self.local.keys.key(LEADER), compare), deadline).await {
                Ok(reply) if matches!(reply.outcome, Outcome::Event(_)) => {
                    self.may_hold_lock.store(false, Ordering::Relaxed);
                    return WriteResult::Done(version(reply.outcome.index()));
                }
                Ok(reply) => maybe_deleted |= reply.maybe_applied_earlier,
                Err(error) => return error.into_result(maybe_deleted),
            }
        }
    }
}

impl Etcd2 {
    async fn lock(&self, replace: Replace, deadline: Deadline) -> LockResult {
        if let Err(error) = self.recover_lock(deadline).await {
            return error.into_result(false);
        }
        match self.check_restored_lock() {
            Ok(()) => self.write_lock(replace, deadline).await,
            Err(error) => WriteResult::Failed(error),
        }
    }

    /// `Done` only for a write of this call, whose ttl has therefore started after the call did.
    pub(crate) async fn write_lock(&self, replace: Replace, deadline: Deadline) -> LockResult {
        let (key, name, ttl, started) = (self.local.keys.key(LEADER), self.local.name(), self.ttl(), mono());
        let last_written = locked(&self.versions).remove(LEADER);
        let mut expected = match (last_written, replace) {
            (Some(version), _) => Some(Item { key: LEADER.into(), value: name.clone(), version, session: None }),
            (None, Replace::OwnProcess) => None,
            // Guessing that the key is missing would send a creation, which could be applied after a later release.
            (None, Replace::OwnName | Replace::Any) => match self.get(LEADER, deadline).await {
                Ok(Some(lock)) if !self.may_replace(&lock, replace) => return WriteResult::Conflict,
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
                    locked(&self.known_lock).acquired(&self.local, started + ttl);
                    return WriteResult::Done(Grant { version, ttl });
                }
                Ok(_) => {}
                Err(error) => return error.into_result(maybe_applied),
            }
            expected = match self.get(LEADER, deadline).await {
                Ok(Some(lock)) if !self.may_replace(&lock, replace) => return WriteResult::Conflict,
                Ok(found) => found,
                Err(error) => return CallError::from(error).into_result(maybe_applied),
            };
        }
    }

    fn may_replace(&self, lock: &Item, replace: Replace) -> bool {
        match replace {
            Replace::OwnProcess => self.local.is_me(&lock.value) && self.may_hold_lock.load(Ordering::Relaxed),
            Replace::OwnName => self.local.is_me(&lock.value),
            Replace::Any => true,
        }
    }

    /// Overwrites a key of the leader, and returns whether that has succeeded. The write compares the key's index, so
    /// that it cannot overwrite a later leader's value if it arrives late.
    async fn publish(&self, key: &'static str, value: String, deadline: Deadline) -> bool {
        let mut last_written = locked(&self.versions).remove(key);
        let reason = loop {
            let precondition = match last_written.take() {
                Some(version) => Precondition::Version(version),
                None => match self.get(key, deadline).await {
                    Ok(found) => Precondition::unchanged(found.as_ref()),
                    Err(error) => break error.to_string(),
                },
            };
            match self.put(key, value.clone(), precondition, deadline).await {
                WriteResult::Done(version) => {
                    locked(&self.versions).insert(key, version);
                    return true;
                }
                WriteResult::Conflict => {}
                WriteResult::Indeterminate(reason) => break reason,
                WriteResult::Failed(error) => break error.to_string(),
            }
        };
        self.local.log_status_not_written(&reason);
        false
    }
}

/// The deadline of a write that must leave time for the lock.
fn half_of(deadline: Deadline) -> Deadline {
    Deadline::after(deadline.left() / 2)
}
