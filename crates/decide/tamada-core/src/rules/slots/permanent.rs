//! Plans permanent replication slots, which consumers outside the cluster need to survive a failover.
//!
//! The leader creates them, and every possible leader keeps and advances a slot of the same name. A standby creates
//! physical slots itself. A logical slot needs the catalog rows at its consumer's position, which the leader retains
//! only if the standby's `hot_standby_feedback` reaches it.

use std::collections::BTreeMap;

use tamada_model::{
    Cluster, ConsumerHistory, LogicalSlot, Lsn, Member, MemberName, PermanentSlot, SlotConsumer, WantedSlot,
};

use crate::rules::upstream::Follower;
use crate::types::decision::Note;
use crate::types::view::View;

use super::{is_on_leaders_history, leads, may_advance_to, others, undeclared};

/// A `nofailover` member keeps permanent slots while it is the leader. Patroni drops them, and their consumers lose
/// their position.
fn keeps_permanent_slots(view: &View<'_>, cluster: &Cluster) -> bool {
    view.settings.use_slots && (!view.me.tags.nofailover() || leads(view, cluster))
}

/// The slots that this member creates or copies. A primary does not create an undeclared one.
fn maintained(view: &View<'_>, cluster: &Cluster) -> BTreeMap<String, PermanentSlot> {
    if view.is_primary() { view.settings.permanent_slots.clone() } else { undeclared::with_declared(view, cluster) }
}

/// Adds the physical slots. Consumers advance them on the leader; standbys advance them to the published positions.
pub fn physical(view: &View<'_>, cluster: &Cluster, wanted: &mut BTreeMap<String, WantedSlot>) {
    if !keeps_permanent_slots(view, cluster) {
        return;
    }
    for (name, slot) in &maintained(view, cluster) {
        if !is_physical_here(view, slot) || *name == view.me.name.slot_name() {
            continue;
        }
        let cascading = cascading_member(cluster, name);
        let streams = wanted.get(name).is_some_and(|slot| slot.consumer == SlotConsumer::Here);
        // Without a leader, this may be the original on a primary that has crashed.
        let is_here = streams || ((leads(view, cluster) || cluster.is_unlocked()) && cascading.is_none());
        let user = if is_here { SlotConsumer::Here } else { SlotConsumer::Elsewhere };
        let lsn = may_advance_to(view, cluster, name).max(cascading.and_then(|member| member.xlog_location));
        // A permanent slot named after a member has the same history requirement as a member slot.
        let consumer_history = wanted.get(name).map_or(ConsumerHistory::Compatible, |slot| slot.history);
        wanted.insert(name.clone(), WantedSlot { name: name.clone(), consumer: user, lsn, history: consumer_history });
    }
}

fn is_physical_here(view: &View<'_>, slot: &PermanentSlot) -> bool {
    let kind = if view.settings.standby_cluster.is_some() { "standby" } else { "primary" };
    match slot {
        PermanentSlot::Physical { cluster_type } => cluster_type.as_deref().is_none_or(|wanted| wanted == kind),
        PermanentSlot::Logical { .. } => false,
    }
}

fn cascading_member<'a>(cluster: &'a Cluster, slot: &str) -> Option<&'a Member> {
    let (_, member) = cluster.members.iter().find(|(name, _)| name.slot_name() == slot)?;
    member.tags.replicatefrom().map(|_| member.as_ref())
}

/// The logical slots: the leader creates them, and every possible leader copies them.
pub fn logical(view: &View<'_>, cluster: &Cluster, wanted: &BTreeMap<String, WantedSlot>) -> Vec<LogicalSlot> {
    let slots = maintained(view, cluster);
    let wants_any = logical_among(view, &slots).next().is_some();
    if !wants_any || !keeps_permanent_slots(view, cluster) || feedback_member(view, cluster).is_none() {
        return Vec::new();
    }
    let free = |name: &str| !wanted.contains_key(name) && !is_member_slot(view, cluster, name);
    logical_among(view, &slots)
        .filter(|(name, ..)| free(name))
        .map(|(name, database, plugin)| LogicalSlot {
            name: name.to_owned(),
            database: database.to_owned(),
            plugin: plugin.to_owned(),
            lsn: consumer_position(view, cluster, name),
        })
        .collect()
}

/// Patroni and releases up to 0.3.0 do not copy a slot that has `failover`, and drop a copy that has it.
///
/// An absent member does not count: a failure would otherwise leave the consumers unprotected for the next one.
pub fn defers_failover_flag(view: &View<'_>, cluster: &Cluster) -> bool {
    view.settings.manage_synchronized_standby_slots
        && others(view, cluster).any(|(_, member)| !member.supports_held_slots)
}

/// The published position of the slot's consumer. A standby advances its slot to it. A primary only uses it to report
/// the gap when it recreates the slot.
fn consumer_position(view: &View<'_>, cluster: &Cluster, name: &str) -> Option<Lsn> {
    if view.is_primary() {
        return cluster.status.slots.get(name).copied();
    }
    let is_on_ours = leads(view, cluster) || is_on_leaders_history(view, cluster);
    may_advance_to(view, cluster, name).filter(|_| is_on_ours)
}

/// Name, database and plugin of each logical slot. A standby cluster has none.
fn logical_among<'a>(
    view: &View<'_>,
    slots: &'a BTreeMap<String, PermanentSlot>,
) -> impl Iterator<Item = (&'a str, &'a str, &'a str)> + use<'a> {
    let possible = view.settings.standby_cluster.is_none();
    slots.iter().filter(move |_| possible).filter_map(|(name, slot)| match slot {
        PermanentSlot::Logical { database, plugin } => Some((name.as_str(), database.as_str(), plugin.as_str())),
        PermanentSlot::Physical { .. } => None,
    })
}

pub(super) fn is_member_slot(view: &View<'_>, cluster: &Cluster, slot: &str) -> bool {
    view.me.name.slot_name() == slot || cluster.members.keys().any(|name| name.slot_name() == slot)
}

/// `hot_standby_feedback` is needed if this member has logical slots, or a member that cascades through it does.
///
/// The cascade is taken from the tags, not from the current upstreams. Otherwise a restart of this member would switch
/// the feedback off briefly, and vacuum on the leader could remove catalog rows that the cascading member's slots need.
pub fn needs_feedback(view: &View<'_>, cluster: &Cluster) -> bool {
    let upstream = |name: &MemberName| cluster.member(name)?.tags.replicatefrom();
    let through_us = |(name, member): (&MemberName, &Member)| {
        let mut path = std::iter::successors(upstream(name), upstream).take(cluster.members.len());
        !member.tags.nofailover() && path.any(|name| name == view.me.name)
    };
    view.settings.use_slots
        && logical_among(view, &undeclared::with_declared(view, cluster)).next().is_some()
        && feedback_member(view, cluster).is_some()
        && (keeps_permanent_slots(view, cluster) || others(view, cluster).any(through_us))
}

/// The member whose slot on the leader carries this member's feedback: this member, or the top of its cascade.
pub fn feedback_member(view: &View<'_>, cluster: &Cluster) -> Option<MemberName> {
    if leads(view, cluster) {
        return Some(view.me.name.clone());
    }
    cascade_path(cluster, Follower::this_member(view))?.pop()
}

/// The members from `from` up to the one that streams from the leader. `None` if one of them is tagged `nostream`, or
/// the cascade has a cycle.
fn cascade_path(cluster: &Cluster, from: Follower<'_>) -> Option<Vec<MemberName>> {
    let (mut path, mut last) = (vec![from.name.clone()], from);
    while !last.tags.nostream() {
        let upstream = last.cascade_upstream(cluster).filter(|name| cluster.leader_name() != Some(name));
        let Some((name, member)) = upstream.and_then(|name| cluster.members.get_key_value(&name)) else {
            return Some(path);
        };
        if path.contains(name) {
            return None;
        }
        path.push(name.clone());
        last = Follower::recorded(name, member);
    }
    None
}

pub fn configuration_errors(view: &View<'_>, cluster: &Cluster) -> Vec<Note> {
    if !view.settings.use_slots {
        return Vec::new();
    }
    let conflicts =
        logical_among(view, &view.settings.permanent_slots).filter(|(name, ..)| is_member_slot(view, cluster, name));
    let conflicts = conflicts.map(|(name, database, plugin)| {
        format!(
            "Permanent logical replication slot {{'{name}': {{'database': '{database}', 'plugin': '{plugin}'}}}} is \
             conflicting with physical replication slot for cluster member"
        )
    });
    conflicts.chain(shared_slot_names(cluster)).map(Note::error).collect()
}

/// Members whose names map to the same slot name. Such a slot protects the WAL of neither.
fn shared_slot_names(cluster: &Cluster) -> Vec<String> {
    // Distinct member names that are valid slot names cannot conflict.
    if cluster.members.keys().all(MemberName::is_slot_name) {
        return Vec::new();
    }
    let mut slots: Vec<(String, &str)> = cluster.members.keys().map(|name| (name.slot_name(), name.as_str())).collect();
    slots.sort_unstable();
    let shared_slot_names = slots.chunk_by(|(one, _), (next, _)| one == next).filter(|owners| owners.len() > 1);
    let text = |owners: &[(String, &str)]| {
        let names: Vec<&str> = owners.iter().map(|(_, name)| *name).collect();
        let slot = &owners[0].0;
        format!("Following cluster members share a replication slot name: {} map to {slot}", names.join(", "))
    };
    shared_slot_names.map(text).collect()
}
