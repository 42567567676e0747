//! The members of a cluster, whether they run or not. A member key expires with its agent; an entry here does not.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Cluster, MemberName, Wall};

/// The `roster` key. A name is in at most one of the two maps.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Roster {
    /// Counts the writes, so that a key from a backup is recognized.
    pub generation: u64,
    pub members: BTreeMap<MemberName, RosterEntry>,
    pub removed: BTreeMap<MemberName, Removal>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RosterEntry {
    /// The host of its last `conn_url`: an IP address or a DNS name, as the member published it.
    pub host: Option<String>,
    pub api_url: Option<String>,
    /// Later than any earlier removal of the name.
    pub joined_at: Wall,
    /// Since when it has no member key.
    pub lost_since: Option<Wall>,
}

/// The record of `tamadactl member remove`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Removal {
    /// Later than the member's [`RosterEntry::joined_at`].
    pub at: Wall,
    /// The address of its node in the embedded store.
    pub node: Option<String>,
}

impl Cluster {
    /// The PostgreSQL host of every member, live or lost. A member key takes precedence over the roster, and a removed
    /// member counts until its key is gone.
    pub fn hosts_by_member(&self) -> BTreeMap<MemberName, String> {
        let listed = self.roster_entries().filter_map(|(name, entry)| Some((name.clone(), entry.host.clone()?)));
        let mut hosts: BTreeMap<_, _> = listed.collect();
        hosts.extend(self.members.iter().filter_map(|(name, member)| Some((name.clone(), member.address()?.0))));
        hosts
    }

    /// The distinct hosts of [`Self::hosts_by_member`].
    pub fn member_hosts(&self) -> BTreeSet<String> {
        self.hosts_by_member().into_values().collect()
    }

    /// The members in the roster that have no member key. `lost_since` is unset until an agent has recorded the loss.
    pub fn lost_members(&self) -> impl Iterator<Item = (&MemberName, &RosterEntry)> {
        self.roster_entries().filter(|(name, _)| !self.members.contains_key(*name))
    }

    pub fn roster_entries(&self) -> impl Iterator<Item = (&MemberName, &RosterEntry)> {
        self.roster.iter().flat_map(|roster| &roster.value.members)
    }

    pub fn removal(&self, name: &MemberName) -> Option<&Removal> {
        self.roster.as_ref()?.value.removed.get(name)
    }

    /// The members that were removed, and have no member key any more.
    pub fn removed_members(&self) -> impl Iterator<Item = &MemberName> {
        let removed = self.roster.iter().flat_map(|roster| roster.value.removed.keys());
        removed.filter(|name| !self.members.contains_key(*name))
    }
}
