//! Grants and replaces this process's lease in the embedded store, and sends transactions under it.
//!
//! The leader key and the member key are attached to the lease. [`tamada_dcs_lock::lease`] has the rules for when it is
//! replaced.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tamada_dcs::DcsError;
use tamada_dcs_lock::Response;
use tamada_dcs_lock::lease::{MemberLease, grant_txn};
use tamada_dcs_lock::txn::{LeaseId, Txn};
use tamada_os::clock::{Deadline, mono};
use tamada_os::locked;
use tamada_raft::Refusal;
use tracing::debug;

use super::backend::Embedded;
use super::request::{RETRY_PAUSE, RequestError, as_not_sent};
use super::translate::{reply, request};
use crate::lock::LockTransport;

#[derive(Default)]
pub struct Lease {
    state: Mutex<MemberLease>,
    /// Held while the lease is granted or replaced, so that the process never has two.
    changing: tokio::sync::Mutex<()>,
}

impl Lease {
    pub fn state(&self) -> MutexGuard<'_, MemberLease> {
        locked(&self.state)
    }
}

impl Embedded {
    /// Returns a lease with the current ttl and without a pending lock write. Replaces the lease if necessary.
    pub async fn ensure_lease(&self, deadline: Deadline) -> Result<LeaseId, RequestError> {
        let ttl = self.local.times().lock_ttl;
        if let Some(lease) = self.lease.state().usable(ttl) {
            return Ok(lease);
        }
        let Some(_one_at_a_time) = deadline.limit(self.lease.changing.lock()).await else {
            return Err(RequestError::Failed(DcsError::unreachable("timed out waiting for a concurrent lease grant")));
        };
        if let Some(lease) = self.lease.state().usable(ttl) {
            return Ok(lease);
        }
        let old = self.lease.state().id();
        match (self.grant_lease(ttl, old, deadline).await, old) {
            // The old lease has expired, and its keys with it.
            (Err(RequestError::Refused(Refusal::LeaseNotFound, _)), Some(old)) => {
                self.lease.state().lost(old);
                self.grant_lease(ttl, None, deadline).await
            }
            (granted, _) => granted,
        }
    }

    /// After this, no earlier request that got no reply can write the lock.
    pub async fn cancel_pending_lock_writes(&self, deadline: Deadline) -> Result<(), RequestError> {
        let is_pending = self.lease.state().has_pending_lock_write();
        if is_pending { self.ensure_lease(deadline).await.map(drop) } else { Ok(()) }
    }

    async fn grant_lease(
        &self,
        ttl: Duration,
        old: Option<LeaseId>,
        deadline: Deadline,
    ) -> Result<LeaseId, RequestError> {
        loop {
            let (id, sent_at) = (fastrand::i64(1..).cast_unsigned(), mono());
            let grant = request(&self.local.keys, grant_txn(&self.holder(), id, ttl, old));
            match self.submit_once(grant, deadline).await {
                Ok(_) => {
                    debug!("the DCS granted a lease of {ttl:?}");
                    self.lease.state().granted(id, ttl, sent_at);
                    return Ok(id);
                }
                Err(RequestError::Indeterminate(_)) if deadline.left() > RETRY_PAUSE => {
                    tokio::time::sleep(RETRY_PAUSE).await
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Renews the lease without a flush, if it still runs and has this key.
    pub async fn extend_lease(&self, lease: LeaseId, key: Vec<u8>, deadline: Deadline) -> bool {
        let sent_at = mono();
        let result = self.client.extend(key.into(), lease.cast_signed(), deadline.left()).await;
        let is_confirmed = result.inspect_err(|error| debug!("the lease was not extended: {error}")).is_ok();
        let mut state = self.lease.state();
        let counts = is_confirmed && state.runs(lease, mono());
        if counts {
            state.renewed(lease, sent_at);
        }
        counts
    }

    /// Runs a transaction under the lease. If the lease has expired, retries once under a new one.
    pub async fn under_lease(
        &self,
        txn: impl Fn(LeaseId) -> Txn,
        deadline: Deadline,
    ) -> Result<Response, RequestError> {
        let lease = self.ensure_lease(deadline).await.map_err(as_not_sent)?;
        match self.submit_under(lease, txn(lease), deadline).await {
            Err(RequestError::Refused(Refusal::LeaseNotFound, _)) => self.lease.state().lost(lease),
            other => return other,
        }
        self.local.log_expired_lease("this member's lease in the DCS has expired; retrying with a new lease");
        let lease = self.ensure_lease(deadline).await.map_err(as_not_sent)?;
        self.submit_under(lease, txn(lease), deadline).await
    }

    /// Like [`Self::under_lease`], for a transaction that may write the lock. If an attempt got no reply, the lease is
    /// marked for replacement, which cancels that attempt.
    pub async fn lock_under_lease(
        &self,
        txn: impl Fn(LeaseId) -> Txn,
        deadline: Deadline,
    ) -> Result<Response, RequestError> {
        let response = self.under_lease(txn, deadline).await;
        let may_be_in_flight = match &response {
            Ok(response) => response.maybe_applied_earlier,
            Err(RequestError::Indeterminate(_)) => true,
            Err(RequestError::Refused(_, maybe_applied_earlier)) => *maybe_applied_earlier,
            Err(RequestError::Failed(_)) => false,
        };
        if may_be_in_flight {
            self.lease.state().mark_pending_lock_write();
        }
        response
    }

    pub async fn submit_under(&self, lease: LeaseId, txn: Txn, deadline: Deadline) -> Result<Response, RequestError> {
        let sent_at = mono();
        let response = self.submit(request(&self.local.keys, txn), deadline).await?;
        let reply = reply(&response.reply);
        if reply.renewed_for.is_some() {
            self.lease.state().renewed(lease, sent_at);
        }
        Ok(Response {
            reply,
            revision: response.revision,
            lease,
            maybe_applied_earlier: response.maybe_applied_earlier,
        })
    }
}
