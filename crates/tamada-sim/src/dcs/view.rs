//! The parsed cluster that readers see. Only keys that have changed are parsed again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use tamada_model::{Cluster, Member, MemberName};
use tamada_wire::keys::{
    self, CONFIG, FAILOVER, FAILSAFE, HISTORY, INITIALIZE, LEADER, LEADER_OPTIME, MEMBERS, STATUS, SYNC,
};

use super::Entry;
use crate::Moment;
use tamada_dcs_lock::txn::{Key, Revision, version};

/// How many old views are kept for lagging voters.
const MAX_OLD_VIEWS: usize = 16;

#[derive(Clone, Debug, Default)]
pub(super) struct View {
    cluster: Arc<Cluster>,
    revision: Revision,
    /// The keys written since the view was updated, and (next field) when the first of them was.
    stale: BTreeSet<Key>,
    stale_since: Moment,
    past: VecDeque<OldView>,
}

/// An outdated view.
#[derive(Clone, Debug)]
struct OldView {
    cluster: Arc<Cluster>,
    revision: Revision,
    until: Moment,
}

impl View {
    /// Parses all keys, and keeps no old views.
    pub fn all(entries: &BTreeMap<Key, Entry>, revision: Revision) -> Self {
        let cluster = keys::parse_cluster(entries.iter().map(|(key, entry)| wire(key, entry)));
        Self { cluster: Arc::new(cluster), revision, ..Self::default() }
    }

    pub fn changed(&mut self, key: &Key, now: Moment) {
        // The most frequent write is not part of the parsed cluster.
        if **key == *keys::RENEWAL {
            return;
        }
        if self.stale.is_empty() {
            self.stale_since = now;
        }
        self.stale.insert(key.clone());
    }

    /// The current view.
    pub fn newest(&mut self, entries: &BTreeMap<Key, Entry>, revision: Revision) -> Arc<Cluster> {
        if !self.stale.is_empty() {
            self.keep_past();
            let cluster = Arc::make_mut(&mut self.cluster);
            for key in std::mem::take(&mut self.stale) {
                update_key(cluster, &key, entries);
            }
            self.revision = revision;
        }
        self.cluster.clone()
    }

    /// The view that was current at `then` or soon after, with at least the given revision. `None`: use the current
    /// view.
    pub fn at(&self, then: Moment, at_least: Revision) -> Option<(Revision, Arc<Cluster>)> {
        let last = (!self.stale.is_empty()).then(|| self.outdated());
        let is_prefix = |past: &&OldView| past.until > then && past.revision >= at_least;
        self.past.iter().chain(&last).find(is_prefix).map(|past| (past.revision, past.cluster.clone()))
    }

    fn outdated(&self) -> OldView {
        OldView { cluster: self.cluster.clone(), revision: self.revision, until: self.stale_since }
    }

    fn keep_past(&mut self) {
        self.past.push_back(self.outdated());
        if self.past.len() > MAX_OLD_VIEWS {
            self.past.pop_front();
        }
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
