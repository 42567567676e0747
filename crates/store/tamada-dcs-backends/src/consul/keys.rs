//! Reads of the cluster, and writes of the keys that have no session.

use tamada_dcs::kv::{Item, KeyOps, Precondition, after_lost_reply};
use tamada_dcs::local_state::NAMESPACE_SEARCH_LIMIT;
use tamada_dcs::{DcsError, WriteResult};
use tamada_dcs_lock::txn::version;
use tamada_os::clock::Deadline;
use tamada_os::locked;

use crate::consul::backend::Consul;
use crate::consul::store::{Entry, index};
use crate::consul::txn::{Outcome, Txn};

impl KeyOps for Consul {
    /// Every read is consistent. A cheaper one could not be checked against this client's own deletions, for which
    /// Consul returns no index.
    async fn list(&self, deadline: Deadline) -> Result<Vec<Item>, DcsError> {
        Ok(self.read_tree(deadline).await?.entries.into_iter().filter_map(|entry| self.item(entry)).collect())
    }

    async fn get(&self, key: &str, deadline: Deadline) -> Result<Option<Item>, DcsError> {
        Ok(self.api.read_key(&self.key(key), deadline).await?.and_then(|entry| self.item(entry)))
    }

    async fn other_clusters(&self, deadline: Deadline) -> Result<Vec<String>, DcsError> {
        let namespace = &self.prefix[..self.prefix.trim_end_matches('/').rfind('/').map_or(0, |slash| slash + 1)];
        let names = self.api.key_names(namespace, NAMESPACE_SEARCH_LIMIT, deadline).await?;
        let paths: Vec<_> = names.iter().map(|name| format!("/{name}")).collect();
        Ok(self.local.keys.other_clusters(paths.iter().map(String::as_bytes)))
    }

    async fn write(
        &self,
        relative: &'static str,
        value: Option<&str>,
        precondition: &Precondition,
        deadline: Deadline,
    ) -> WriteResult {
        let key = self.key(relative);
        let txn = match precondition {
            Precondition::None => Txn::default(),
            Precondition::Absent => Txn::default().if_absent(&key),
            Precondition::Version(expected) => Txn::default().if_at(&key, index(expected)),
        };
        let txn = match value {
            Some(value) => txn.set(&key, value),
            None => txn.delete(&key),
        };
        match self.api.commit(txn, deadline).await {
            Ok(commit) if commit.outcome == Outcome::CheckFailed && commit.maybe_applied_earlier => {
                match self.get(relative, deadline).await {
                    Ok(found) => after_lost_reply(relative, precondition, value, found.as_ref()),
                    Err(error) => WriteResult::Indeterminate(error.to_string()),
                }
            }
            Ok(commit) => result(commit.outcome),
            Err(error) => error.into_result(),
        }
    }

    async fn delete_all(&self, deadline: Deadline) -> WriteResult {
        let result = self.write_unconditionally(Txn::default().delete_tree(&self.prefix), deadline).await;
        if let WriteResult::Done(_) = result {
            locked(&self.memory).cluster_deleted();
        }
        result
    }
}

impl Consul {
    pub(super) async fn write_unconditionally(&self, txn: Txn, deadline: Deadline) -> WriteResult {
        match self.api.commit(txn, deadline).await {
            Ok(commit) => result(commit.outcome),
            Err(error) => error.into_result(),
        }
    }

    fn item(&self, entry: Entry) -> Option<Item> {
        let key = entry.key.strip_prefix(&self.prefix)?.to_owned();
        Some(Item { key, value: entry.value, version: version(entry.index), session: entry.session })
    }
}

fn result(outcome: Outcome) -> WriteResult {
    match outcome {
        Outcome::Applied(index) => WriteResult::Done(version(index)),
        Outcome::CheckFailed | Outcome::SessionLost => WriteResult::Conflict,
    }
}
