//! Reads from the embedded store, and writes of all keys except the leader lock.

use tamada_model::{Cluster, KeyVersion, Versioned};
use tamada_net::clock::Deadline;
use tamada_raft::{KeyValue, Keys, Op, Part, Range, Txn};
use tamada_wire::keys::{Entry, parse_cluster};

use super::backend::Embedded;
use super::ops::{
    delete, found, get, has_value, is_absent, is_at, is_under, put, put_under, range, revision, to_version, txn,
};
use super::request::{RequestError, done, write_result};
use crate::{DcsError, Freshness, WriteResult};
use tamada_dcs_port::kv::KeyOps;
use tamada_dcs_port::local_state::{NAMESPACE_SEARCH_LIMIT, Published};

impl KeyOps for Embedded {
    /// Reads all keys of the cluster in one range.
    async fn read(&self, freshness: Freshness, deadline: Deadline) -> Result<Cluster, DcsError> {
        let found = self.read_ranges(vec![Range::of(self.whole_tree())], freshness, deadline).await;
        let kvs = found.map_err(RequestError::into_error)?.pop().unwrap_or_default().kvs;
        let entries: Vec<_> = kvs.iter().filter_map(|kv| self.entry(kv)).collect();
        self.local.forget_overwritten(&entries);
        Ok(parse_cluster(entries))
    }

    async fn other_clusters(&self, deadline: Deadline) -> Result<Vec<String>, DcsError> {
        let ((from, to), limit) = (self.local.keys.namespace().whole_range(), NAMESPACE_SEARCH_LIMIT.into());
        let range = Range { limit, part: Part::KeysOnly, ..Range::of(Keys::Between(from.into(), to.into())) };
        let found = self.read_ranges(vec![range], Freshness::Linearizable, deadline).await;
        let kvs = found.map_err(RequestError::into_error)?.pop().unwrap_or_default().kvs;
        Ok(self.local.keys.other_clusters(kvs.iter().map(|kv| &kv.key[..])))
    }

    async fn get(&self, key: &'static str, deadline: Deadline) -> Result<Option<Versioned<String>>, DcsError> {
        let found = self.read_ranges(vec![range(self.local.keys.key(key))], Freshness::Linearizable, deadline).await;
        let kv = found.map_err(RequestError::into_error)?.pop().unwrap_or_default().kvs.pop();
        Ok(kv
            .map(|kv| Versioned { version: to_version(kv.modified), value: String::from_utf8_lossy(&kv.value).into() }))
    }

    async fn touch(&self, value: String, deadline: Deadline) -> WriteResult {
        let lease = match self.ensure_lease(deadline).await {
            Ok(lease) => lease,
            Err(error) => return WriteResult::Failed(error.into_error()),
        };
        let is_fresh = self.lease.is_fresh(lease, self.times().member_renewal_interval());
        if let (true, Some(version)) = (is_fresh, self.local.published(lease, &value)) {
            return WriteResult::Done(version);
        }
        let renewal = |lease| if is_fresh { None } else { Some(Op::KeepAlive(lease)) };
        let key = self.local.member_key();
        let request = |lease| {
            let is_there = [has_value(key.clone(), value.clone()), is_under(lease, key.clone())];
            let write = put_under(lease, key.clone(), value.clone());
            txn(
                is_there,
                renewal(lease).into_iter().chain([get(key.clone())]),
                renewal(lease).into_iter().chain([write]),
            )
        };
        match self.under_lease(request, deadline).await {
            Ok((lease, response)) => {
                let revision = response.revision;
                let version = to_version(found(response.reply).map_or(revision, |kv| kv.modified));
                self.local.set_published(Some(Published { lease, value, version: version.clone() }));
                WriteResult::Done(version)
            }
            Err(error) => {
                self.local.set_published(None);
                write_result(error)
            }
        }
    }

    async fn delete_member(&self, deadline: Deadline) -> WriteResult {
        self.local.set_published(None);
        self.write(txn([], [delete(Keys::One(self.local.member_key().into()))], []), deadline).await
    }

    /// If an earlier attempt may have been applied and the key has the wanted value, the result is indeterminate:
    /// another member would have written the same value.
    async fn create(&self, key: &'static str, value: String, deadline: Deadline) -> WriteResult {
        let path = self.local.keys.key(key);
        let request = txn([is_absent(path.clone())], [put(path.clone(), value.clone())], [get(path)]);
        match self.submit(request, deadline).await {
            Ok(response) if response.reply.succeeded => done(&response),
            Ok(response) => match (response.maybe_applied_earlier, found(response.reply)) {
                (true, Some(kv)) if kv.value == value.as_bytes() => WriteResult::Indeterminate(format!(
                    "`{key}` exists, but may have been created by an earlier attempt of this request"
                )),
                (true | false, _) => WriteResult::Conflict,
            },
            Err(error) => write_result(error),
        }
    }

    async fn put(
        &self,
        key: &'static str,
        value: String,
        expected_version: Option<KeyVersion>,
        deadline: Deadline,
    ) -> WriteResult {
        let key = self.local.keys.key(key);
        let write = put(key.clone(), value.clone());
        match expected_version {
            None => self.write(txn([], [write], []), deadline).await,
            Some(expected_version) => {
                let request = txn([is_at(key.clone(), revision(&expected_version))], [write], [get(key)]);
                self.compare_and_swap(request, Some(&value), deadline).await
            }
        }
    }

    async fn delete(&self, key: &'static str, expected_version: KeyVersion, deadline: Deadline) -> WriteResult {
        let key = self.local.keys.key(key);
        let delete = delete(Keys::One(key.clone().into()));
        let request = txn([is_at(key.clone(), revision(&expected_version))], [delete], [get(key)]);
        self.compare_and_swap(request, None, deadline).await
    }

    async fn delete_all(&self, deadline: Deadline) -> WriteResult {
        self.local.set_published(None);
        self.write(txn([], [delete(self.whole_tree())], []), deadline).await
    }
}

impl Embedded {
    async fn write(&self, request: Txn, deadline: Deadline) -> WriteResult {
        match self.submit(request, deadline).await {
            Ok(response) => done(&response),
            Err(error) => write_result(error),
        }
    }

    /// A compare-and-swap to `wanted`, where `None` means deletion. If the comparison fails after an attempt without a
    /// reply, and the key has the wanted value, that attempt counts as successful.
    async fn compare_and_swap(&self, request: Txn, wanted: Option<&str>, deadline: Deadline) -> WriteResult {
        match self.submit(request, deadline).await {
            Ok(response) if response.reply.succeeded => done(&response),
            Ok(response) => {
                let (maybe_applied_earlier, revision) = (response.maybe_applied_earlier, response.revision);
                match (found(response.reply), wanted) {
                    (Some(kv), Some(wanted)) if maybe_applied_earlier && kv.value == wanted.as_bytes() => {
                        WriteResult::Done(to_version(kv.modified))
                    }
                    (None, None) if maybe_applied_earlier => WriteResult::Done(to_version(revision)),
                    (Some(_) | None, _) => WriteResult::Conflict,
                }
            }
            Err(error) => write_result(error),
        }
    }

    pub(super) fn whole_tree(&self) -> Keys {
        let (from, to) = self.local.keys.whole_range();
        Keys::Between(from.into(), to.into())
    }

    fn entry<'a>(&self, kv: &'a KeyValue) -> Option<Entry<'a>> {
        let session = (kv.lease != 0).then(|| kv.lease.to_string());
        Some(Entry {
            key: self.local.keys.relative(&kv.key)?,
            value: &kv.value,
            version: to_version(kv.modified),
            session,
        })
    }
}
