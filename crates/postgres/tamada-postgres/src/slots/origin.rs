//! Keeps track of why this server has each slot, which decides whether it may be dropped.
//!
//! The agent records the slots that it maintains, so any other is a client's. A copy of a client's slot becomes the
//! original in a promotion, but only if the former primary still published that slot.

use std::collections::BTreeSet;

use tamada_model::{Live, PgMajor, Slot, SlotOrigin, SlotPlan, Status, Wall};

use super::{SlotRecord, Slots, is_redefined, is_table_copy};
use crate::citus::is_shard_transfer_slot;

#[derive(Default)]
pub(super) struct Succession {
    /// `/status` as last read.
    pub published: Option<Status>,
    /// The start time of the server at the last probe, and whether it was a primary.
    server: Option<(Wall, bool)>,
    /// The published slots that this primary has started without, and that are not reported yet.
    missing: BTreeSet<String>,
}

impl SlotRecord {
    fn origin(&self, name: &String) -> SlotOrigin {
        if self.copies.contains(name) {
            SlotOrigin::Copy
        } else if self.permanent.contains(name) || self.declared.contains(name) || is_table_copy(name) {
            SlotOrigin::Managed
        } else {
            SlotOrigin::Client
        }
    }

    /// For a slot that the agent has dropped. A client may make another of that name at once.
    pub(super) fn forget(&mut self, name: &str) {
        for names in [&mut self.permanent, &mut self.declared, &mut self.copies] {
            names.remove(name);
        }
    }

    /// `is_superseded`: a primary on a later timeline has published the status, so no local slot is an original.
    fn follow(&mut self, status: &Status, live: &Live, is_superseded: bool) {
        let find = |name: &String| live.slots.iter().find(|slot| slot.name == *name);
        if status.optime.is_zero() {
            // The DCS has lost the list, which does not mean that the slots were dropped.
            self.copies.clear();
        } else if live.is_primary() {
            // An older release lists a failover slot only in `logical_slots`.
            let is_published = |slot: &Slot| match status.undeclared_slots.get(&slot.name) {
                Some(published) => *published == slot.definition(),
                None => status.logical_slots.contains(&slot.name),
            };
            self.copies.retain(|name| find(name).is_some_and(|slot| !is_published(slot)));
        } else {
            self.copies.retain(|name| find(name).is_some());
            for name in status.undeclared_slots.keys() {
                self.forget(name);
                self.copies.insert(name.clone());
            }
            for slot in &live.slots {
                let is_dropped = is_superseded && !status.logical_slots.contains(&slot.name);
                if is_dropped && !slot.synced && self.origin(&slot.name) == SlotOrigin::Client {
                    let names = if slot.failover { &mut self.permanent } else { &mut self.declared };
                    names.insert(slot.name.clone());
                }
            }
        }
    }
}

impl Slots {
    /// A slot that has left the plan stays in the record until it is gone. It would otherwise pass for a client's.
    pub(super) fn record_planned_slots(&self, plan: &SlotPlan) {
        let are_ours = self.connector.major() >= PgMajor::of(17)
            && (self.configurator.holds_consumers() || !self.has_native_slot_sync());
        let Some(slots) = self.server.with(|server| server.slots.clone()) else { return };
        let find = |name: &String| slots.iter().find(|slot| slot.name == *name);
        // An entry with another database or plugin does not take over a client's slot.
        let is_clients = |slot: &Slot| slot.origin == SlotOrigin::Client && is_redefined(plan, slot);
        let logical = plan.logical.iter().map(|slot| (&slot.name, are_ours));
        let planned = logical.chain(plan.wanted.iter().map(|slot| (&slot.name, false)));
        let planned: Vec<_> = planned
            .filter(|(name, _)| !plan.undeclared.contains_key(*name) && !find(name).is_some_and(is_clients))
            .collect();
        self.consumers.with(|consumers| {
            let record = &mut consumers.record;
            record.permanent.retain(|name| plan.failover_slots.contains(name) || find(name).is_some());
            record.declared.retain(|name| find(name).is_some_and(|slot| !slot.is_ignored(&plan.ignore)));
            for (name, is_permanent) in &planned {
                record.forget(name);
                let names = if *is_permanent { &mut record.permanent } else { &mut record.declared };
                names.insert((*name).clone());
            }
        });
    }

    /// Without the record, no slot counts as a client's by that alone.
    pub(super) fn mark_origins(&self, slots: &mut [Slot], is_primary: bool) {
        let (config, are_ours) = (self.config.get(), is_primary || !self.has_native_slot_sync());
        let (record, is_known) = self.consumers.with(|consumers| (consumers.record.clone(), consumers.has_read_record));
        for slot in slots {
            if is_known && !is_shard_transfer_slot(&config, slot) {
                slot.origin = record.origin(&slot.name);
            }
            let is_ours = record.permanent.contains(&slot.name) || slot.origin == SlotOrigin::Copy;
            slot.permanent = are_ours && slot.failover && is_ours;
        }
    }

    /// Called with the result of each probe.
    pub(crate) async fn observe_slots(&self, live: &mut Live) {
        self.read_slot_record().await;
        let is_primary = live.is_primary();
        self.follow_published_slots(live);
        let has_synced_slot = live.slots.iter().any(|slot| slot.synced);
        self.consumers.with(|consumers| {
            consumers.watch.was_standby |= !is_primary;
            consumers.native.has_synced_slot = has_synced_slot;
        });
        // On a standby, only PostgreSQL can advance or drop these.
        live.slots.retain(|slot| is_primary || !(slot.failover && slot.synced));
        self.mark_lost(&mut live.slots);
        self.mark_origins(&mut live.slots, is_primary);
        live.failover_slots.retain(|name| !live.slots.iter().any(|slot| slot.permanent && slot.name == *name));
        // Such a slot inherits its subscription's `failover`, and is gone after the copy. It must not turn PostgreSQL's
        // copying on, for which the standbys would drop their copies of the permanent slots.
        live.failover_slots.retain(|name| !is_table_copy(name));
    }

    fn follow_published_slots(&self, live: &Live) {
        let (timeline, server) = (self.latest_timeline(), (live.postmaster_start_time, live.is_primary()));
        self.consumers.with(|consumers| {
            let succession = &mut consumers.succession;
            let is_new = succession.server.replace(server).is_some_and(|before| before != server);
            let Some(status) = &succession.published else { return };
            consumers.record.follow(status, live, timeline.is_some() && status.timeline > timeline);
            if is_new && live.is_primary() {
                let published = status.undeclared_slots.keys().chain(&status.logical_slots);
                let missing =
                    published.filter(|name| live.slots.iter().all(|slot| slot.name != **name || slot.is_lost()));
                succession.missing.extend(missing.cloned());
            }
        });
    }

    /// The slots that a promotion, a recovery or an upgrade has lost since the last call.
    pub fn take_missing_slots(&self) -> BTreeSet<String> {
        self.consumers.with(|consumers| std::mem::take(&mut consumers.succession.missing))
    }
}
