//! The member key, under the member's session.

use tamada_dcs::kv::{Item, MemberOps};
use tamada_dcs::local_state::Published;
use tamada_dcs::{DcsError, WriteResult};
use tamada_dcs_lock::txn::version;
use tamada_model::Member;
use tamada_os::clock::{Deadline, mono};
use tamada_wire::keys::member_key;

use crate::consul::backend::Consul;
use crate::consul::session::Session;
use crate::consul::store::index;
use crate::consul::txn::{Commit, Outcome, Txn};
use crate::http::ApiError;

/// Patroni's line.
const SESSION_LOST: &str = "Our session disappeared from Consul. Will try to get a new one and retry attempt";

impl MemberOps for Consul {
    async fn touch(
        &self,
        record: &Member,
        value: &str,
        unchanged: Option<Published>,
        expected: Option<&Item>,
        deadline: Deadline,
    ) -> WriteResult<Published> {
        let service = self.service.converge(&self.api, record, self.local.times(), deadline);
        let (published, ()) = tokio::join!(self.publish(value, unchanged, expected, deadline), service);
        published.unwrap_or_else(ApiError::into_result)
    }

    async fn delete_member(&self, deadline: Deadline) -> WriteResult {
        self.write_unconditionally(Txn::default().delete(&self.key(&member_key(self.local.me()))), deadline).await
    }
}

impl Consul {
    /// Renews the session when that is due, and writes the key unless it is `unchanged` under that session.
    async fn publish(
        &self,
        value: &str,
        unchanged: Option<Published>,
        expected: Option<&Item>,
        deadline: Deadline,
    ) -> Result<WriteResult<Published>, ApiError> {
        let key = self.key(&member_key(self.local.me()));
        let mut has_written = false;
        loop {
            let session = self.live_session(deadline).await;
            let session = session.map_err(|error| ApiError::from(error).after_write(has_written))?;
            if let Some(published) = unchanged.as_ref().filter(|it| it.session.as_ref() == Some(&session.id)) {
                return Ok(WriteResult::Done(published.clone()));
            }
            let txn = match expected {
                Some(item) => Txn::default().if_at(&key, index(&item.version)),
                None => Txn::default().if_absent(&key),
            };
            let commit = self.commit_under(&session, txn.lock(&key, value, &session.id), deadline).await;
            let commit = commit.map_err(|error| error.after_write(has_written))?;
            match commit.outcome {
                Outcome::Applied(index) => {
                    return Ok(WriteResult::Done(Published { session: Some(session.id), version: version(index) }));
                }
                Outcome::CheckFailed => return Ok(WriteResult::Conflict),
                Outcome::SessionLost => has_written |= commit.maybe_applied(),
            }
        }
    }

    async fn live_session(&self, deadline: Deadline) -> Result<Session, DcsError> {
        loop {
            let times = self.local.times();
            let session = self.sessions.get(&self.api, times, deadline).await?;
            let is_recent = mono().since(session.confirmed) < times.member_renewal_interval();
            if is_recent || self.renew_session(&session, deadline).await? {
                return Ok(session);
            }
        }
    }

    /// Returns false if the session is lost.
    pub(super) async fn renew_session(&self, session: &Session, deadline: Deadline) -> Result<bool, ApiError> {
        let is_alive = self.sessions.renew(&self.api, session, deadline).await?;
        if !is_alive {
            self.local.log_expired_lease(SESSION_LOST);
        }
        Ok(is_alive)
    }

    pub(super) async fn commit_under(
        &self,
        session: &Session,
        txn: Txn,
        deadline: Deadline,
    ) -> Result<Commit, ApiError> {
        let commit = self.api.commit(txn, deadline).await?;
        if commit.outcome == Outcome::SessionLost {
            self.sessions.abandon(session);
            self.local.log_expired_lease(SESSION_LOST);
        }
        Ok(commit)
    }
}
