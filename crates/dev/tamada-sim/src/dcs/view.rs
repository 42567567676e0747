//! The parsed cluster that readers see. Only keys that have changed are parsed again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tamada_model::{Cluster, Member, MemberName};
use tamada_wire::keys::{
    self, CONFIG, DUPLICATES, FAILOVER, FAILSAFE, HISTORY, INITIALIZE, LEADER, LEADER_OPTIME, MEMBERS, ROSTER, STATUS,
    SYNC,
};

use super::Entry;
use tamada_dcs_lock::txn::{Key, version};

#[derive(Clone, Debug, Default)]
pub(super) struct View {
    cluster: Arc<Cluster>,
    /// The keys written since the view was updated.
    stale: BTreeSet<Key>,
}

impl View {
    /// Parses all keys.
    pub fn all(entries: &BTreeMap<Key, Entry>) -> Self {
        let cluster = keys::parse_cluster(entries.iter().map(|(key, entry)| wire(key, entry)));
        Self { cluster: Arc::new(cluster), stale: BTreeSet::new() }
    }

    pub fn changed(&mut self, key: &Key) {
        // The most frequent write is not part of the parsed cluster.
        if **key != *keys::RENEWAL {
            self.stale.insert(key.clone());
        }
    }

    /// The current view.
    pub fn newest(&mut self, entries: &BTreeMap<Key, Entry>) -> Arc<Cluster> {
        for key in std::mem::take(&mut self.stale) {
            update_key(Arc::make_mut(&mut self.cluster), &key, entries);
        }
        self.cluster.clone()
    }
}

/// Parses one key with `tamada-wire` and updates its part of the cluster.
fn update_key(cluster: &mut Cluster, key: &str, entries: &BTreeMap<Key, Entry>) {
    let read = || keys::parse_cluster(entries.get_key_value(key).map(|(key, entry)| wire(key, entry)));
    match key {
        LEADER => cluster.leader = read().leader,
        CONFIG => cluster.config = read().config,
        FAILOVER => Cluster { failover: cluster.failover, cleared_failover: cluster.cleared_failover, .. } = read(),
        SYNC => cluster.sync = read().sync,
        HISTORY => cluster.history = read().history,
        FAILSAFE => cluster.failsafe = read().failsafe,
        INITIALIZE => cluster.initialize = read().initialize,
        ROSTER => cluster.roster = read().roster,
        DUPLICATES => cluster.duplicates = read().duplicates,
        STATUS | LEADER_OPTIME => {
            let both = [STATUS, LEADER_OPTIME].into_iter().filter_map(|key| entries.get_key_value(key));
            cluster.status = keys::parse_cluster(both.map(|(key, entry)| wire(key, entry))).status;
        }
        other => {
            if let Some(name) = other.strip_prefix(MEMBERS) {
                update_member(cluster, MemberName::new(name), entries.get(key));
            }
        }
    }
}

/// A faster path for member keys, which are written most often.
fn update_member(cluster: &mut Cluster, name: MemberName, entry: Option<&Entry>) {
    match entry {
        Some(entry) => {
            let member = Member { session: session(entry), ..keys::parse_member(entry.value.as_bytes()) };
            cluster.members.insert(name, Arc::new(member));
        }
        None => drop(cluster.members.remove(&name)),
    }
}

fn wire<'a>(key: &'a Key, entry: &'a Entry) -> keys::Entry<'a> {
    keys::Entry { key, value: entry.value.as_bytes(), version: version(entry.modified), session: session(entry) }
}

fn session(entry: &Entry) -> Option<String> {
    (entry.lease != 0).then(|| entry.lease.to_string())
}
