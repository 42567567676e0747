//! Reads from etcd, and writes of all keys except the leader lock.

use tamada_dcs::kv::{Item, KeyOps, MemberOps, Precondition, after_lost_reply};
use tamada_dcs::local_state::{NAMESPACE_SEARCH_LIMIT, Published};
use tamada_dcs::{DcsError, WriteResult};
use tamada_etcd_proto::{Call, DeleteRangeRequest, KeyValue, RangeRequest, ResponseHeader};
use tamada_model::Member;
use tamada_os::clock::Deadline;
use tracing::error;

use super::backend::Etcd;
use super::classify_error::{describe, is_lease_lost};
use super::client::{RequestError, Response};
use super::lease::{EXPIRED, KeptAlive, LeaseId};
use super::ops::{delete, found, get, has_value, is_absent, is_at, put, put_under, range, revision, txn};
use crate::etcd_shared::version;

impl KeyOps for Etcd {
    /// Reads all keys of the cluster in one range.
    async fn list(&self, deadline: Deadline) -> Result<Vec<Item>, DcsError> {
        let (key, range_end) = self.local.keys.whole_range();
        let request = RangeRequest { key, range_end, ..RangeRequest::default() };
        let kvs = self.client.call(request, deadline).await.map_err(RequestError::into_error)?.reply.kvs;
        Ok(kvs.into_iter().filter_map(|kv| self.item(kv)).collect())
    }

    async fn other_clusters(&self, deadline: Deadline) -> Result<Vec<String>, DcsError> {
        let ((key, range_end), limit) = (self.local.keys.namespace().whole_range(), NAMESPACE_SEARCH_LIMIT.into());
        let request = RangeRequest { key, range_end, limit, keys_only: true, ..RangeRequest::default() };
        let kvs = self.client.call(request, deadline).await.map_err(RequestError::into_error)?.reply.kvs;
        Ok(self.local.keys.other_clusters(kvs.iter().map(|kv| &kv.key[..])))
    }

    async fn get(&self, key: &str, deadline: Deadline) -> Result<Option<Item>, DcsError> {
        let response = self.client.call(range(self.local.keys.key(key)), deadline).await;
        Ok(response.map_err(RequestError::into_error)?.reply.kvs.pop().and_then(|kv| self.item(kv)))
    }

    async fn write(
        &self,
        relative: &'static str,
        wanted: Option<&str>,
        precondition: &Precondition,
        deadline: Deadline,
    ) -> WriteResult {
        let key = self.local.keys.key(relative);
        let compare = match precondition {
            Precondition::None => Vec::new(),
            Precondition::Absent => vec![is_absent(key.clone())],
            Precondition::Version(version) => vec![is_at(key.clone(), revision(version))],
        };
        let write = wanted.map_or_else(|| delete(key.clone()), |value| put(key.clone(), value));
        match self.client.call(txn(compare, [write], [get(key)]), deadline).await {
            Ok(response) if response.reply.succeeded => done(response.reply.header.as_ref()),
            Ok(response) if response.maybe_applied_earlier => {
                let found = found(response.reply).and_then(|kv| self.item(kv));
                after_lost_reply(relative, precondition, wanted, found.as_ref())
            }
            Ok(_) => WriteResult::Conflict,
            Err(error) => write_result(error),
        }
    }

    async fn delete_all(&self, deadline: Deadline) -> WriteResult {
        let (key, range_end) = self.local.keys.whole_range();
        self.delete_range(DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() }, deadline).await
    }
}

impl MemberOps for Etcd {
    async fn touch(
        &self,
        _: &Member,
        value: &str,
        unchanged: Option<Published>,
        expected: Option<&Item>,
        deadline: Deadline,
    ) -> WriteResult<Published> {
        let kept_alive = KeptAlive::Within(self.client.times().member_renewal_interval());
        let lease = match self.lease.ensure(&self.client, &self.local, kept_alive, deadline).await {
            Ok(lease) => lease,
            Err(error) => return WriteResult::Failed(error.into_error()),
        };
        if let Some(published) = unchanged.filter(|published| published.session == Some(lease.0.to_string())) {
            return WriteResult::Done(published);
        }
        let key = self.local.member_key();
        let is_expected = expected.map_or_else(|| is_absent(key.clone()), |item| has_value(key.clone(), &*item.value));
        let request = |lease| txn([is_expected.clone()], [put_under(lease, key.clone(), value)], []);
        match self.under_lease(kept_alive, deadline, request).await {
            Ok((_, response)) if !response.reply.succeeded => WriteResult::Conflict,
            Ok((lease, response)) => done(response.reply.header.as_ref())
                .map(|version| Published { session: Some(lease.0.to_string()), version }),
            Err(error) => write_result(error),
        }
    }

    async fn delete_member(&self, deadline: Deadline) -> WriteResult {
        self.delete_range(
            DeleteRangeRequest { key: self.local.member_key(), ..DeleteRangeRequest::default() },
            deadline,
        )
        .await
    }
}

impl Etcd {
    fn item(&self, kv: KeyValue) -> Option<Item> {
        let (key, session) =
            (self.local.keys.relative(&kv.key)?.to_owned(), (kv.lease != 0).then(|| kv.lease.to_string()));
        Some(Item { key, value: kv.value, version: version(kv.mod_revision), session })
    }

    /// Runs a write under the lease. If the lease has expired, retries once under a new one.
    pub async fn under_lease<C: Call>(
        &self,
        kept_alive: KeptAlive,
        deadline: Deadline,
        request: impl Fn(LeaseId) -> C,
    ) -> Result<(LeaseId, Response<C::Answer>), RequestError> {
        let lease = self.lease.ensure(&self.client, &self.local, kept_alive, deadline).await.map_err(as_not_sent)?;
        let before = match self.client.call(request(lease), deadline).await {
            Err(RequestError::Status(status, before)) if is_lease_lost(&status) => before,
            other => return other.map(|response| (lease, response)),
        };
        self.lease.lost(lease);
        if deadline.has_passed() {
            error!("Our lease disappeared from Etcd. Deadline exceeded, giving up");
            return Err(RequestError::NotSent("this member's lease in etcd has expired".into()));
        }
        self.local.log_expired_lease(EXPIRED);
        let lease = self.lease.ensure(&self.client, &self.local, kept_alive, deadline).await.map_err(as_not_sent)?;
        let mut response = self.client.call(request(lease), deadline).await?;
        response.maybe_applied_earlier |= before;
        Ok((lease, response))
    }

    async fn delete_range(&self, request: DeleteRangeRequest, deadline: Deadline) -> WriteResult {
        match self.client.call(request, deadline).await {
            Ok(response) => done(response.reply.header.as_ref()),
            Err(error) => write_result(error),
        }
    }
}

/// The result of a write that ended in an error.
pub fn write_result<T>(error: RequestError) -> WriteResult<T> {
    match error {
        RequestError::Indeterminate(reason) => WriteResult::Indeterminate(reason.text),
        RequestError::Status(status, true) => WriteResult::Indeterminate(describe(&status)),
        other @ (RequestError::NotSent(_) | RequestError::Refused(_) | RequestError::Status(_, false)) => {
            WriteResult::Failed(other.into_error())
        }
    }
}

pub fn done(header: Option<&ResponseHeader>) -> WriteResult {
    WriteResult::Done(version(revision_of(header)))
}

pub fn revision_of(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// For an error in a step that precedes a write: whatever happened in that step, the write was not sent.
pub fn as_not_sent(error: RequestError) -> RequestError {
    match error {
        RequestError::Indeterminate(reason) => RequestError::NotSent(reason),
        other @ (RequestError::NotSent(_) | RequestError::Refused(_) | RequestError::Status(..)) => other,
    }
}
