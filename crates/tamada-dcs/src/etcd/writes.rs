//! Reads from etcd, and writes of all keys except the leader lock.

use tamada_etcd_proto::{
    Call, Compare, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, RangeResponse, ResponseHeader, TxnRequest,
};
use tamada_model::{Cluster, KeyVersion, Versioned};
use tamada_net::clock::Deadline;
use tamada_wire::keys::{Entry, parse_cluster};
use tracing::error;

use super::backend::Etcd;
use super::classify_error::{describe, is_lease_lost};
use super::client::{RequestError, Response, locked};
use super::lease::{EXPIRED, KeptAlive, LeaseId};
use super::ops::{LastOp, delete, get, has_value, is_absent, is_at, last_op, put, range, revision, to_version, txn};
use crate::{DcsError, Freshness, WriteResult};
use tamada_dcs_port::kv::KeyOps;
use tamada_dcs_port::local_state::{NAMESPACE_SEARCH_LIMIT, Published};

impl KeyOps for Etcd {
    /// Reads all keys of the cluster in one range.
    async fn read(&self, freshness: Freshness, deadline: Deadline) -> Result<Cluster, DcsError> {
        let kvs = loop {
            let epoch = self.client.seen().epoch;
            match self.read_tree(freshness, deadline).await {
                Err(_) if self.client.seen().epoch != epoch => {}
                response => break response.map_err(RequestError::into_error)?.kvs,
            }
        };
        self.remember_leader(&kvs);
        let entries: Vec<_> = kvs.iter().filter_map(|kv| self.entry(kv)).collect();
        self.local.forget_overwritten(&entries);
        Ok(parse_cluster(entries))
    }

    async fn other_clusters(&self, deadline: Deadline) -> Result<Vec<String>, DcsError> {
        let ((key, range_end), limit) = (self.local.keys.namespace().whole_range(), NAMESPACE_SEARCH_LIMIT.into());
        let request = RangeRequest { key, range_end, limit, keys_only: true, ..RangeRequest::default() };
        let kvs = self.client.call(request, deadline).await.map_err(RequestError::into_error)?.reply.kvs;
        Ok(self.local.keys.other_clusters(kvs.iter().map(|kv| &kv.key[..])))
    }

    async fn get(&self, key: &'static str, deadline: Deadline) -> Result<Option<Versioned<String>>, DcsError> {
        let response = self.client.call(range(self.local.keys.key(key)), deadline).await;
        let kv = response.map_err(RequestError::into_error)?.reply.kvs.pop();
        Ok(kv.map(|kv| Versioned {
            version: to_version(kv.mod_revision),
            value: String::from_utf8_lossy(&kv.value).into(),
        }))
    }

    async fn touch(&self, value: String, deadline: Deadline) -> WriteResult {
        *locked(&self.member_record) = Some(value.clone());
        let kept_alive = KeptAlive::Within(self.client.times().member_renewal_interval());
        let lease = match self.lease.ensure(&self.client, &self.local, kept_alive, deadline).await {
            Ok(lease) => lease,
            Err(error) => return WriteResult::Failed(error.into_error()),
        };
        if let Some(version) = self.local.published(lease.0, &value) {
            return WriteResult::Done(version);
        }
        let key = self.local.member_key();
        let request = |lease: LeaseId| PutRequest {
            key: key.clone(),
            value: value.clone().into_bytes(),
            lease: lease.0,
            ..PutRequest::default()
        };
        match self.under_lease(kept_alive, deadline, request).await {
            Ok((lease, response)) => {
                let version = to_version(revision_of(response.reply.header.as_ref()));
                self.local.set_published(Some(Published { lease: lease.0, value, version: version.clone() }));
                WriteResult::Done(version)
            }
            Err(error) => {
                self.local.set_published(None);
                write_result(error)
            }
        }
    }

    async fn delete_member(&self, deadline: Deadline) -> WriteResult {
        *locked(&self.member_record) = None;
        self.local.set_published(None);
        self.delete_key(self.local.member_key(), deadline).await
    }

    /// If an earlier attempt may have been applied and the key has the wanted value, the result is indeterminate:
    /// another member would have written the same value.
    async fn create(&self, relative: &'static str, value: String, deadline: Deadline) -> WriteResult {
        let key = self.local.keys.key(relative);
        let request = txn([is_absent(key.clone())], [put(key.clone(), value.clone())], [get(key)]);
        match self.client.call(request, deadline).await {
            Ok(response) => match last_op(&response.reply) {
                LastOp::Put => done(response.reply.header.as_ref()),
                LastOp::Found(kv) if response.maybe_applied_earlier && kv.value == value.as_bytes() => {
                    WriteResult::Indeterminate(format!(
                        "`{relative}` exists, but may have been created by an earlier attempt of this request"
                    ))
                }
                LastOp::Found(_) | LastOp::FoundNothing | LastOp::Deleted => WriteResult::Conflict,
            },
            Err(error) => write_result(error),
        }
    }

    async fn put(
        &self,
        relative: &'static str,
        value: String,
        expected_version: Option<KeyVersion>,
        deadline: Deadline,
    ) -> WriteResult {
        let key = self.local.keys.key(relative);
        let Some(expected_version) = expected_version else {
            let request = PutRequest { key, value: value.into_bytes(), ..PutRequest::default() };
            return match self.client.call(request, deadline).await {
                Ok(response) => done(response.reply.header.as_ref()),
                Err(error) => write_result(error),
            };
        };
        let compare = is_at(key.clone(), revision(&expected_version));
        self.compare_and_swap(txn([compare], [put(key.clone(), value.clone())], [get(key)]), Some(&value), deadline)
            .await
    }

    async fn delete(&self, relative: &'static str, expected_version: KeyVersion, deadline: Deadline) -> WriteResult {
        let key = self.local.keys.key(relative);
        let compare = is_at(key.clone(), revision(&expected_version));
        self.compare_and_swap(txn([compare], [delete(key.clone())], [get(key)]), None, deadline).await
    }

    async fn delete_all(&self, deadline: Deadline) -> WriteResult {
        self.local.set_published(None);
        let (key, range_end) = self.local.keys.whole_range();
        self.delete_range(DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() }, deadline).await
    }
}

impl Etcd {
    async fn read_tree(&self, freshness: Freshness, deadline: Deadline) -> Result<RangeResponse, RequestError> {
        self.recover_lock(deadline).await?;
        match freshness {
            Freshness::Linearizable => self.read_linearizable(deadline).await,
            Freshness::Monotonic => self.read_monotonic(deadline).await,
        }
    }

    async fn read_linearizable(&self, deadline: Deadline) -> Result<RangeResponse, RequestError> {
        Ok(self.client.call(self.whole_tree(), deadline).await?.reply)
    }

    /// A serializable read, repeated as a linearizable one if the node lags behind the newest revision seen.
    async fn read_monotonic(&self, deadline: Deadline) -> Result<RangeResponse, RequestError> {
        let before = self.client.seen();
        let request = RangeRequest { serializable: true, ..self.whole_tree() };
        let reply = self.client.call_local(request, deadline).await?;
        if revision_of(reply.header.as_ref()) >= before.revision {
            Ok(reply)
        } else {
            self.read_linearizable(deadline).await
        }
    }

    fn whole_tree(&self) -> RangeRequest {
        let (key, range_end) = self.local.keys.whole_range();
        RangeRequest { key, range_end, ..RangeRequest::default() }
    }

    fn entry<'a>(&self, kv: &'a KeyValue) -> Option<Entry<'a>> {
        let session = (kv.lease != 0).then(|| kv.lease.to_string());
        Some(Entry {
            key: self.local.keys.relative(&kv.key)?,
            value: &kv.value,
            version: to_version(kv.mod_revision),
            session,
        })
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
            return Err(RequestError::NotSent("this member's lease in etcd has expired".to_owned()));
        }
        self.local.log_expired_lease(EXPIRED);
        let lease = self.lease.ensure(&self.client, &self.local, kept_alive, deadline).await.map_err(as_not_sent)?;
        let mut response = self.client.call(request(lease), deadline).await?;
        response.maybe_applied_earlier |= before;
        Ok((lease, response))
    }

    /// A compare-and-swap to `wanted`, where `None` means deletion. If the comparison fails after an attempt without a
    /// reply, and the key has the wanted value, that attempt counts as successful.
    async fn compare_and_swap(&self, request: TxnRequest, wanted: Option<&str>, deadline: Deadline) -> WriteResult {
        match self.client.call(request, deadline).await {
            Ok(response) => match (last_op(&response.reply), wanted) {
                (LastOp::Put | LastOp::Deleted, _) => done(response.reply.header.as_ref()),
                (LastOp::Found(kv), Some(wanted))
                    if response.maybe_applied_earlier && kv.value == wanted.as_bytes() =>
                {
                    WriteResult::Done(to_version(kv.mod_revision))
                }
                (LastOp::FoundNothing, None) if response.maybe_applied_earlier => done(response.reply.header.as_ref()),
                (LastOp::Found(_) | LastOp::FoundNothing, _) => WriteResult::Conflict,
            },
            Err(error) => write_result(error),
        }
    }

    async fn delete_key(&self, key: Vec<u8>, deadline: Deadline) -> WriteResult {
        self.delete_range(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }, deadline).await
    }

    async fn delete_range(&self, request: DeleteRangeRequest, deadline: Deadline) -> WriteResult {
        match self.client.call(request, deadline).await {
            Ok(response) => done(response.reply.header.as_ref()),
            Err(error) => write_result(error),
        }
    }
}

/// The result of a write that ended in an error.
pub fn write_result(error: RequestError) -> WriteResult {
    match error {
        RequestError::Indeterminate(reason) => WriteResult::Indeterminate(reason),
        RequestError::Status(status, true) => WriteResult::Indeterminate(describe(&status)),
        other @ (RequestError::NotSent(_) | RequestError::Refused(_) | RequestError::Status(_, false)) => {
            WriteResult::Failed(other.into_error())
        }
    }
}

pub fn done(header: Option<&ResponseHeader>) -> WriteResult {
    WriteResult::Done(to_version(revision_of(header)))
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

/// The comparisons that the key has this value and this lease.
pub fn is_ours(compare_value: &[u8], key: Vec<u8>, lease: LeaseId) -> [Compare; 2] {
    [has_value(key.clone(), compare_value), super::ops::is_under(lease, key)]
}
