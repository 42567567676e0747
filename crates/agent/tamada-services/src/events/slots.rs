//! Records the gaps that the primary finds in what its logical consumers receive. Only a new copy of the consumer's data
//! closes a gap, and that begins with a new slot, so the event ends when the slot is dropped.
//!
//! A lost physical slot is replaced before `doctor` sees it, so that is recorded here too, as is the loss of a slot
//! that a client has made.

use std::collections::BTreeMap;
use std::sync::Arc;

use tamada_model::Live;
use tamada_os::clock;
use tamada_postgres::SlotIdentity;
use tamada_wire::events::{Event, Kind};

use super::Shared;
use super::detect::Input;
use crate::service::{self, Round, Service};

pub(super) struct Gaps {
    shared: Arc<Shared>,
    identities: BTreeMap<String, SlotIdentity>,
}

impl Gaps {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, identities: BTreeMap::new() }
    }
}

impl Service for Gaps {
    const NAME: &'static str = "slot-gaps";

    async fn round(&mut self, service::Input { report, layers, .. }: &service::Input) -> Round {
        let Self { shared, identities } = self;
        for gap in shared.context.postgres.slots().take_slot_gaps() {
            record(shared, Kind::SlotGap, &gap.slot, gap.to_string(), Vec::new());
        }
        for slot in shared.context.postgres.slots().take_recreated_slots() {
            let leads = report.cluster.as_ref().is_some_and(|cluster| cluster.leader_name() == Some(&report.name));
            if leads && layers.checked.settings.permanent_slots.contains_key(&slot) {
                let text = format!(
                    "the physical slot {slot} has lost its WAL and was created again, so its consumer has a gap. Hint: \
                     give the consumer that WAL from the archive, or a new base backup; if the slot is not needed: \
                     {} -s slots.{slot}=null",
                    report.ctl().bare("edit-config")
                );
                record(shared, Kind::SlotRecreated, &slot, text, Vec::new());
            }
        }
        for slot in shared.context.postgres.slots().take_missing_slots() {
            // A declared slot is created again, which is reported as a gap.
            if !layers.checked.settings.permanent_slots.contains_key(&slot) {
                let text = format!(
                    "the slot {slot} was not carried over to the new primary {}, so its consumer misses what it had not \
                     read. Hint: create the slot again, and give the consumer a new copy of the data",
                    report.name
                );
                record(shared, Kind::SlotNotCarriedOver, &slot, text, Vec::new());
            }
        }
        for slot in shared.context.postgres.slots().take_dropped_slots() {
            let text = format!(
                "the slot {slot} was dropped, because it is not declared and no limit bounds its WAL, so its consumer \
                 misses what it had not read. Hint: set max_slot_wal_keep_percent, or declare it under slots; then copy \
                 the consumer's data again"
            );
            record(shared, Kind::UndeclaredSlotDropped, &slot, text, Vec::new());
        }
        match report.postgres.as_ref().and_then(|facts| facts.probe.live()).is_some_and(Live::is_primary) {
            true => end_gaps(shared, identities).await,
            false => identities.clear(),
        }
        Round::default()
    }

    /// Each identity is a fact of its own. Without it, a slot that was replaced would keep its predecessor's gap.
    fn recover(&mut self) {}
}

/// `identities` has the slot that each open event was first seen with, because it may be replaced between two reports.
async fn end_gaps(shared: &Shared, identities: &mut BTreeMap<String, SlotIdentity>) {
    let list = shared.list.borrow().clone();
    let gaps: Vec<&Event> = list.open().filter(|event| event.kind == Kind::SlotGap).collect();
    identities.retain(|id, _| gaps.iter().any(|gap| gap.id == *id));
    for gap in gaps {
        let slot = gap.subject.as_deref().unwrap_or_default();
        let Ok(identity) = shared.context.postgres.slots().slot_identity(slot).await else { continue };
        if identity.is_none_or(|now| *identities.entry(gap.id.clone()).or_insert(now) != now) {
            let text = format!("the logical slot {slot}, whose consumer may have missed commits, was dropped");
            record(shared, Kind::SlotDropped, slot, text, vec![gap.id.clone()]);
        }
    }
}

fn record(shared: &Shared, kind: Kind, slot: &str, text: String, ends: Vec<String>) {
    let (report, list) = (shared.context.report(), shared.list.borrow().clone());
    let input = Input { report: &report, list: &list, rank: None, now: clock::now() };
    shared.record(vec![Event { ends, ..input.event(kind, Some(slot), text) }]);
}
