//! The members of a cluster, whether they run or not. A member key expires with its agent; an entry here does not.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::formats::or_absent;
use crate::formats::spellings::{hex, utc_text};
use crate::{Cluster, MemberName, Site, Wall};

/// The `roster` key. A name is in at most one of the two maps.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Roster {
    /// Counts the writes, so that a key from a backup is recognized.
    pub generation: u64,
    pub members: BTreeMap<MemberName, RosterEntry>,
    pub removed: BTreeMap<MemberName, Removal>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RosterEntry {
    /// The host of its last `conn_url`: an IP address or a DNS name, as the member published it.
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub api_url: Option<String>,
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub site: Option<Site>,
    /// Later than any earlier removal of the name.
    #[serde(serialize_with = "utc_text", deserialize_with = "or_absent")]
    pub joined_at: Wall,
    /// Since when it has no member key.
    #[serde(serialize_with = "utc_text", deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub lost_since: Option<Wall>,
    /// The port of its last `conn_url`. The releases up to 0.3.0 do not keep it.
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
}

/// The record of `tamadactl member remove`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Removal {
    /// Later than the member's [`RosterEntry::joined_at`].
    #[serde(serialize_with = "utc_text")]
    pub at: Wall,
    /// The address of its node in the embedded store.
    #[serde(default, deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// That node's ID. A node with an empty disk has another.
    #[serde(default, with = "hex::optional", skip_serializing_if = "Option::is_none")]
    pub node_id: Option<u64>,
}

impl Roster {
    /// When the member joined, or was removed.
    pub fn changed_at(&self, name: &MemberName) -> Option<Wall> {
        self.members.get(name).map(|entry| entry.joined_at).or_else(|| Some(self.removed.get(name)?.at))
    }

    /// The member's entry, which is created if necessary. That ends its removal.
    pub fn admit(&mut self, name: &MemberName, now: Wall) -> &mut RosterEntry {
        let joined_at = self.next_change(name, now);
        self.removed.remove(name);
        self.members.entry(name.clone()).or_insert(RosterEntry { joined_at, ..RosterEntry::default() })
    }

    pub fn remove(&mut self, name: &MemberName, removal: Removal) {
        let at = self.next_change(name, removal.at);
        self.members.remove(name);
        self.removed.insert(name.clone(), Removal { at, ..removal });
    }

    /// The changes of one name are ordered even if the hosts' clocks differ.
    fn next_change(&self, name: &MemberName, now: Wall) -> Wall {
        self.changed_at(name).map_or(now, |last| now.max(Wall::from_micros(last.micros().saturating_add(1))))
    }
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

    /// Whether the name is that of a member, live or lost.
    pub fn has_member(&self, name: &MemberName) -> bool {
        self.members.contains_key(name) || self.roster_entries().any(|(listed, _)| listed == name)
    }

    pub fn roster_entries(&self) -> impl Iterator<Item = (&MemberName, &RosterEntry)> {
        self.roster.iter().flat_map(|roster| &roster.value.members)
    }

    pub fn removal(&self, name: &MemberName) -> Option<&Removal> {
        self.roster.as_ref()?.value.removed.get(name)
    }

    /// Whether the member was removed, and still runs. Patroni and older releases do not know that, and stay members.
    pub fn is_leaving(&self, name: &MemberName) -> bool {
        self.removal(name).is_some() && self.member(name).is_some_and(|member| member.agent.is_some())
    }

    /// The live members that stay if this one is removed, and that have the cluster's data.
    pub fn databases_without(&self, leaving: &MemberName) -> impl Iterator<Item = (&MemberName, &crate::Member)> {
        let members = self.members.iter().map(|(name, member)| (name, member.as_ref()));
        members.filter(move |(name, _)| {
            *name != leaving && self.removal(name).is_none() && self.data_state(name).can_be_promoted()
        })
    }

    /// Whether a primary and a synchronous standby remain if this member is removed.
    pub fn confirms_commits_without(&self, leaving: &MemberName) -> bool {
        let remaining = self.databases_without(leaving).filter(|(name, member)| {
            let streams = member.is_running() && member.stuck.is_none() && !member.tags.nostream();
            self.leader_name() == Some(*name) || streams && !member.tags.nosync()
        });
        remaining.count() >= 2
    }

    /// Whether the slot was a removed member's. Several names can have one slot name.
    pub fn is_removed_slot(&self, slot: &str) -> bool {
        let uses = |name: &MemberName| name.slot_name() == slot;
        let mut members = self.members.keys().chain(self.roster_entries().map(|(name, _)| name));
        self.removed_members().any(uses) && !members.any(uses)
    }

    /// The members that were removed, and have no member key any more.
    pub fn removed_members(&self) -> impl Iterator<Item = &MemberName> {
        let removed = self.roster.iter().flat_map(|roster| roster.value.removed.keys());
        removed.filter(|name| !self.members.contains_key(*name))
    }
}
