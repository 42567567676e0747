//! Reads from the embedded store, and writes of all keys except the leader lock.

use tamada_dcs::kv::{Item, KeyOps, MemberOps, Precondition, after_lost_reply};
use tamada_dcs::local_state::{NAMESPACE_SEARCH_LIMIT, Published};
use tamada_dcs::{DcsError, WriteResult};
use tamada_dcs_lock::lease::touch_txn;
use tamada_dcs_lock::txn::{revision, version};
use tamada_model::Member;
use tamada_os::clock::{Deadline, mono};
use tamada_raft::{KeyValue, Keys, Part, Range};

use super::backend::Embedded;
use super::ops::{delete, found, get, is_absent, is_at, put, range, txn, whole_tree};
use super::request::{RequestError, done, write_result};
use crate::lock::LockTransport;

impl KeyOps for Embedded {
    /// Reads all keys of the cluster in one range.
    async fn list(&self, deadline: Deadline) -> Result<Vec<Item>, DcsError> {
        let found = self.read_ranges(vec![Range::of(whole_tree(&self.local.keys))], deadline).await;
        let kvs = found.map_err(RequestError::into_error)?.pop().unwrap_or_default().kvs;
        Ok(kvs.iter().filter_map(|kv| self.item(kv)).collect())
    }

    async fn other_clusters(&self, deadline: Deadline) -> Result<Vec<String>, DcsError> {
        let (keys, limit) = (whole_tree(&self.local.keys.namespace()), NAMESPACE_SEARCH_LIMIT.into());
        let range = Range { limit, part: Part::KeysOnly, ..Range::of(keys) };
        let kvs = self.read_range(range, deadline).await.map_err(RequestError::into_error)?.kvs;
        Ok(self.local.keys.other_clusters(kvs.iter().map(|kv| &kv.key[..])))
    }

    async fn get(&self, key: &str, deadline: Deadline) -> Result<Option<Item>, DcsError> {
        let found = self.read_range(range(self.local.keys.key(key)), deadline).await;
        Ok(found.map_err(RequestError::into_error)?.kvs.first().and_then(|kv| self.item(kv)))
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
            Precondition::Version(expected) => vec![is_at(key.clone(), revision(expected))],
        };
        let write = match wanted {
            Some(value) => put(key.clone(), value.to_owned()),
            None => delete(Keys::One(key.clone().into())),
        };
        match self.submit(txn(compare, [write], [get(key)]), deadline).await {
            Ok(response) if response.reply.succeeded => done(&response),
            Ok(response) if response.maybe_applied_earlier => {
                let found = found(response.reply).and_then(|kv| self.item(&kv));
                after_lost_reply(relative, precondition, wanted, found.as_ref())
            }
            Ok(_) => WriteResult::Conflict,
            Err(error) => write_result(error),
        }
    }

    async fn delete_all(&self, deadline: Deadline) -> WriteResult {
        self.delete_keys(whole_tree(&self.local.keys), deadline).await
    }
}

impl MemberOps for Embedded {
    async fn touch(
        &self,
        _: &Member,
        value: &str,
        unchanged: Option<Published>,
        expected: Option<&Item>,
        deadline: Deadline,
    ) -> WriteResult<Published> {
        let lease = match self.ensure_lease(deadline).await {
            Ok(lease) => lease,
            Err(error) => return WriteResult::Failed(error.into_error()),
        };
        let is_fresh = self.lease.state().is_fresh(lease, self.local.times().member_renewal_interval(), mono());
        if let Some(published) = unchanged.filter(|published| published.session == Some(lease.to_string()))
            && (is_fresh
                || self.extend_lease(lease, self.local.member_key(), Deadline::after(deadline.left() / 2)).await)
        {
            return WriteResult::Done(published);
        }
        let (value, expected) = (value.into(), expected.map_or(0, |item| revision(&item.version)));
        let touch = |lease| touch_txn(&self.holder(), lease, &value, expected, !is_fresh);
        match self.under_lease(touch, deadline).await {
            Ok(response) if !response.reply.succeeded => WriteResult::Conflict,
            Ok(response) => {
                let version = version(response.reply.found().map_or(response.revision, |found| found.modified));
                WriteResult::Done(Published { session: Some(response.lease.to_string()), version })
            }
            Err(error) => write_result(error),
        }
    }

    async fn delete_member(&self, deadline: Deadline) -> WriteResult {
        self.delete_keys(Keys::One(self.local.member_key().into()), deadline).await
    }
}

impl Embedded {
    async fn delete_keys(&self, keys: Keys, deadline: Deadline) -> WriteResult {
        match self.submit(txn([], [delete(keys)], []), deadline).await {
            Ok(response) => done(&response),
            Err(error) => write_result(error),
        }
    }

    fn item(&self, kv: &KeyValue) -> Option<Item> {
        let (key, session) =
            (self.local.keys.relative(&kv.key)?.to_owned(), (kv.lease != 0).then(|| kv.lease.to_string()));
        Some(Item { key, value: kv.value.to_vec(), version: version(kv.modified), session })
    }
}
