//! Slots that clients have made on the primary. Where their WAL is limited, they count as permanent slots.
//!
//! The primary publishes them in `/status`, which takes the place of their entries in `slots`. No primary creates one,
//! so a slot ends when its owner drops it: it leaves `/status`, and every member drops its copy.

use std::collections::BTreeMap;

use tamada_model::{Cluster, PermanentSlot, Slot, SlotOrigin};

use crate::types::view::View;

use super::permanent::is_member_slot;

/// The undeclared slots: those that a primary has, or else those that were published. A standby cluster has none.
pub fn slots(view: &View<'_>, cluster: &Cluster) -> BTreeMap<String, PermanentSlot> {
    let (settings, published) = (view.settings, &cluster.status.undeclared_slots);
    if !settings.use_slots || settings.standby_cluster.is_some() {
        return BTreeMap::new();
    }
    let counts = |slot: &&Slot| {
        let is_clients = slot.origin == SlotOrigin::Client || published.get(&slot.name) == Some(&slot.definition());
        is_clients && slot.has_wal_limit && !slot.is_ignored(&settings.ignore_slots)
    };
    let mut slots = match view.live().filter(|live| live.is_primary()) {
        Some(live) => live.slots.iter().filter(counts).map(|slot| (slot.name.clone(), slot.definition())).collect(),
        None => published.clone(),
    };
    slots.retain(|name, _| {
        !settings.permanent_slots.contains_key(name)
            && !is_member_slot(view, cluster, name)
            && !cluster.status.retain_slots.contains(name)
    });
    slots
}

/// The slots that are meant to survive a failover, declared or not.
pub fn with_declared(view: &View<'_>, cluster: &Cluster) -> BTreeMap<String, PermanentSlot> {
    let mut slots = slots(view, cluster);
    slots.extend(view.settings.permanent_slots.clone());
    slots
}
