//! Reads the cluster's keys, and notices if Consul was restored from a snapshot, wiped or replaced.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::{DcsError, Reset};
use tamada_model::Mono;
use tamada_os::clock::{Deadline, mono};
use tamada_os::locked;
use tamada_wire::keys::LEADER;
use tracing::warn;

use crate::consul::backend::Consul;
use crate::consul::store::{Listing, Range};

/// Consul forgets a deletion after 15 minutes (`tombstone_ttl`), which also lowers the index of a listing. An older
/// read is therefore not compared.
const COMPARABLE_FOR: Duration = Duration::from_secs(10 * 60);

/// What this client knew before a possible restore.
#[derive(Default)]
pub struct Memory {
    /// The index of each key in the last read.
    indexes: Arc<BTreeMap<String, u64>>,
    read_at: Mono,
    /// The number of restores that were noticed, and of this client's deletions of the cluster.
    generation: u64,
    pub reset: Reset,
}

impl Memory {
    /// The keys that this client has deleted itself are no sign of a restore.
    pub fn cluster_deleted(&mut self) {
        (self.indexes, self.generation) = (Arc::default(), self.generation + 1);
    }
}

/// An index from an earlier read, and the lower one that `tree` has in its place. For a missing key that is the index
/// of the listing, which a deletion would have raised.
fn regression(earlier: &BTreeMap<String, u64>, tree: &Listing) -> Option<(u64, u64)> {
    let present = |key| tree.find(key).map_or(tree.index, |entry| entry.index);
    earlier.iter().map(|(key, index)| (*index, present(key))).find(|(earlier, present)| present < earlier)
}

impl Consul {
    /// A linearizable read of the cluster's keys.
    pub(super) async fn read_tree(&self, deadline: Deadline) -> Result<Listing, DcsError> {
        loop {
            if let Some(tree) = self.read_and_compare(deadline).await? {
                return Ok(tree);
            }
        }
    }

    /// `None` if a concurrent read has noticed a restore, so that this one may be from before it.
    async fn read_and_compare(&self, deadline: Deadline) -> Result<Option<Listing>, DcsError> {
        // Only a read that ended before this one began is certain to be older.
        let (earlier, read_at, generation) = {
            let memory = locked(&self.memory);
            (memory.indexes.clone(), memory.read_at, memory.generation)
        };
        let tree = self.api.read(Range::Prefix(&self.prefix), deadline).await?;
        if tree.entries.is_empty() {
            // Without permission, a listing is merely empty. Only the read of a single key is denied.
            self.api.read_key(&self.key(LEADER), deadline).await?;
        }
        let (mut memory, now) = (locked(&self.memory), mono());
        if memory.generation != generation {
            return Ok(None);
        }
        if let Some((from, to)) = regression(&earlier, &tree).filter(|_| now.since(read_at) < COMPARABLE_FOR) {
            warn!("Consul's index went back from {from} to {to} (restored from a snapshot, or wiped?)");
            (memory.generation, memory.reset) = (generation + 1, memory.reset.next(now + self.local.times().ttl));
            // A restored leader key has to expire, so its session must not be renewed.
            self.sessions.abandon_any();
        }
        memory.indexes = Arc::new(tree.entries.iter().map(|entry| (entry.key.clone(), entry.index)).collect());
        memory.read_at = now;
        Ok(Some(tree))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consul::store::Entry;

    #[test]
    fn only_a_lower_index_is_a_regression() {
        let earlier = BTreeMap::from([("config".to_owned(), 10), ("leader".to_owned(), 20)]);
        let compare = |keys: &[(&str, u64)], index| {
            let entry =
                |(key, index): &(&str, u64)| Entry { key: (*key).into(), value: vec![], index: *index, session: None };
            regression(&earlier, &Listing { entries: keys.iter().map(entry).collect(), index })
        };
        assert_eq!(compare(&[("config", 10), ("leader", 20)], 20), None);
        assert_eq!(compare(&[("config", 10)], 21), None, "the lock was deleted");
        assert_eq!(compare(&[("config", 10)], 10), Some((20, 10)), "a snapshot from before the lock");
        assert_eq!(compare(&[("config", 10), ("leader", 15), ("status", 99)], 99), Some((20, 15)), "written to since");
        assert_eq!(compare(&[], 1), Some((10, 1)), "wiped");
    }
}
