//! The leader lock in Consul: the `leader` key, with the member's name as its value, under the member's session.
//!
//! Each operation reads the key, writes it only on the condition that it is unchanged, and renews the session last.
//! The order matters, because a deposed Raft leader still acknowledges renewals. The consistent read shows that no
//! successor was elected before the call began, and a later one restarts the timers of all sessions.

use std::sync::atomic::Ordering;

use tamada_dcs::kv::{Intent, LockOps};
use tamada_dcs::local_state::PendingWrites;
use tamada_dcs::{DcsError, Grant, LockResult, Reset, WriteResult, interrupted};
use tamada_dcs_lock::txn::version;
use tamada_model::ShutdownPosition;
use tamada_os::clock::Deadline;
use tamada_os::locked;
use tamada_wire::keys::{LEADER, RENEWAL, STATUS, parse_status, status_json};
use tracing::warn;

use crate::consul::api::NAME;
use crate::consul::backend::Consul;
use crate::consul::session::Session;
use crate::consul::store::{Entry, Listing};
use crate::consul::txn::{Commit, Outcome, Txn};
use crate::http::ApiError;

impl LockOps for Consul {
    async fn lock(&self, intent: Intent, pending: &mut PendingWrites, deadline: Deadline) -> LockResult {
        let mut has_written = false;
        let result = self.hold(intent, pending, &mut has_written, deadline).await;
        result.unwrap_or_else(|error| error.after_write(has_written).into_result())
    }

    async fn release(&self, last: Option<ShutdownPosition>, renewal: &str, deadline: Deadline) -> WriteResult {
        let mut has_written = false;
        let result = self.delete_lock(last, renewal, &mut has_written, deadline).await;
        result.unwrap_or_else(|error| error.after_write(has_written).into_result())
    }

    fn last_reset(&self) -> Reset {
        locked(&self.memory).reset
    }
}

impl Consul {
    /// A `Conflict` if the lock is another's. The loop repeats only after a concurrent change, and every request in it
    /// fails once the deadline has passed.
    async fn hold(
        &self,
        mut intent: Intent,
        pending: &mut PendingWrites,
        has_written: &mut bool,
        deadline: Deadline,
    ) -> Result<LockResult, ApiError> {
        let (key, reset) = (self.key(LEADER), self.last_reset());
        loop {
            let tree = self.read_tree_since(reset, deadline).await?;
            let found = tree.find(&key);
            if intent != Intent::Take && found.is_some_and(|entry| !self.names_me(entry)) {
                return Ok(WriteResult::Conflict);
            }
            let session = self.sessions.get(&self.api, self.local.times(), deadline).await?;
            let own = found.filter(|entry| self.names_me(entry) && entry.session.as_ref() == Some(&session.id));
            if intent == Intent::Acquire && found.is_some() && own.is_none() {
                return Ok(WriteResult::Conflict);
            }
            // A release without a response may still arrive. Writing the key again makes its check fail.
            let held = match own.filter(|entry| entry.index != self.released.load(Ordering::Relaxed)) {
                Some(entry) => entry.clone(),
                None => {
                    if found.is_some_and(|entry| self.names_me(entry)) && own.is_none() && !self.local.is_leading() {
                        warn!("Recreating the leader key due to session mismatch");
                    }
                    let commit = self.write_lock(found, &session, deadline).await?;
                    *has_written |= commit.maybe_applied();
                    let Outcome::Applied(index) = commit.outcome else { continue };
                    intent = Intent::Renew;
                    Entry {
                        key: key.clone(),
                        value: self.local.me().as_str().into(),
                        index,
                        session: Some(session.id.clone()),
                    }
                }
            };
            if !self.renew_session(&session, deadline).await? {
                continue;
            }
            if self.write_pending(&held, pending, has_written, deadline).await? {
                return Ok(WriteResult::Done(Grant { version: version(held.index), ttl: session.lifetime }));
            }
        }
    }

    /// Fails after a restore, because the leader key in the new data cannot be trusted yet.
    async fn read_tree_since(&self, reset: Reset, deadline: Deadline) -> Result<Listing, ApiError> {
        let tree = self.read_tree(deadline).await?;
        if self.last_reset() == reset { Ok(tree) } else { Err(DcsError::unreachable(interrupted(NAME)).into()) }
    }

    /// Replaces the key as it was `found`, in one transaction, so that the lock is never free meanwhile.
    async fn write_lock(
        &self,
        found: Option<&Entry>,
        session: &Session,
        deadline: Deadline,
    ) -> Result<Commit, ApiError> {
        let key = self.key(LEADER);
        let txn = Txn::default().if_unchanged(&key, found).lock(&key, self.local.me().as_str(), &session.id);
        self.commit_under(session, txn, deadline).await
    }

    /// Returns false if the lock is no longer `held`. A refusal of the keys must not cost the leader its lock.
    async fn write_pending(
        &self,
        held: &Entry,
        pending: &mut PendingWrites,
        has_written: &mut bool,
        deadline: Deadline,
    ) -> Result<bool, ApiError> {
        while pending.values().next().is_some() {
            let txn = Txn::default().if_unchanged(&held.key, Some(held));
            let txn = pending.values().fold(txn, |txn, (key, value)| txn.set(&self.key(key), value));
            match self.api.commit(txn, deadline).await {
                Ok(commit) => {
                    *has_written |= commit.maybe_applied();
                    return Ok(matches!(commit.outcome, Outcome::Applied(_)));
                }
                Err(ApiError { error: DcsError::Refused(reason), maybe_applied: false, .. }) => {
                    self.local.log_status_not_written(&reason.text);
                    pending.shrink();
                }
                // The session has been renewed.
                Err(error) => return Err(error.after_write(true)),
            }
        }
        Ok(true)
    }

    /// Writes `/status` and deletes the key in one transaction, so that a member that sees the lock free also sees the
    /// final LSN. `/status` is also written if the key has expired and there is no new leader.
    ///
    /// The checks make a delayed request harmless. It cannot delete a lock that was acquired or renewed later, nor
    /// overwrite the LSN of a later leader.
    async fn delete_lock(
        &self,
        last: Option<ShutdownPosition>,
        renewal: &str,
        has_written: &mut bool,
        deadline: Deadline,
    ) -> Result<WriteResult, ApiError> {
        let (key, status_key) = (self.key(LEADER), self.key(STATUS));
        let (mut deleted, reset) = (None, self.last_reset());
        loop {
            let tree = self.read_tree_since(reset, deadline).await?;
            let (found, status) = (tree.find(&key), tree.find(&status_key));
            let mut txn = Txn::default().if_unchanged(&key, found);
            match (found, last) {
                (Some(entry), _) if self.names_me(entry) => {
                    self.released.store(entry.index, Ordering::Relaxed);
                    txn = txn.delete(&key).set(&self.key(RENEWAL), renewal);
                }
                (None, Some(_)) if deleted.is_none() => txn = txn.if_unchanged(&status_key, status),
                (Some(_) | None, _) => break,
            }
            if let Some(last) = last {
                let present = status.map(|entry| parse_status(&entry.value)).unwrap_or_default();
                txn = txn.set(&status_key, status_json(&present.ended(last)));
            }
            let commit = self.api.commit(txn, deadline).await?;
            *has_written |= commit.maybe_applied();
            deleted = found.filter(|_| commit.maybe_applied()).map(|entry| entry.index).or(deleted);
            if found.is_none() || matches!(commit.outcome, Outcome::Applied(_)) {
                break;
            }
        }
        Ok(deleted.map_or(WriteResult::Conflict, |index| WriteResult::Done(version(index))))
    }

    fn names_me(&self, entry: &Entry) -> bool {
        self.local.is_me(&entry.value)
    }
}
