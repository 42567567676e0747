//! Logical slots, and the old catalog rows that decoding needs.
//!
//! Vacuum removes catalog rows unless a local slot needs them or a standby has asked for them through
//! `hot_standby_feedback`. Standbys replay the removal even if they still need the rows.

use std::time::Duration;

use tamada_model::{CopiedSlots, LogicalSlot, Lsn, Slot, SlotPlan, SlotServerRole, UpstreamMember};

use super::node::Files;
use super::{ConnectionId, Net, PgEvent, PgModel, StepKind};
use crate::Host;
use crate::wal::{Point, RecordKind};

/// `wal_receiver_status_interval`
const FEEDBACK_EVERY: Duration = Duration::from_secs(10);

/// The changes that a consumer received in one read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Decoded {
    /// The position of the first change.
    pub from: Lsn,
    pub to: Point,
    /// Vacuum had removed catalog rows that the decoding needed.
    pub catalog_rows_missing: bool,
}

/// The model derives transaction IDs from LSNs.
fn transaction_at(lsn: Lsn) -> u32 {
    (lsn.bytes() / 8) as u32
}

/// `restart_lsn` and `catalog_xmin` lag one step behind the confirmed position.
fn advance_slot(slot: &mut Slot, to: Lsn) {
    slot.restart_lsn = slot.confirmed_flush_lsn;
    slot.catalog_xmin = slot.catalog_xmin.max(slot.confirmed_flush_lsn.map(transaction_at));
    slot.confirmed_flush_lsn = Some(to);
}

/// An active slot counts even if it is marked as lost.
fn oldest_catalog_xmin(files: &Files) -> Option<u32> {
    files.slots.values().filter(|slot| slot.active || !slot.is_lost()).filter_map(|slot| slot.catalog_xmin).min()
}

impl PgModel {
    /// Schedules the next autovacuum.
    pub(super) fn vacuum_later(&mut self, host: Host) {
        if self.config.has_consumer {
            self.schedule_for_server(host, 1_000, 20_000, StepKind::Vacuum);
        }
    }

    pub(super) fn vacuum(&mut self, host: Host, net: &mut dyn Net) {
        let Some(files) = self.node(host).files().filter(|_| self.node(host).is_writable()) else { return };
        let (end, newest) = (files.end, transaction_at(files.end.1));
        let before = oldest_catalog_xmin(files).map_or(newest, |oldest_catalog_xmin| oldest_catalog_xmin.min(newest));
        if before > self.wal.vacuumed(end) && !self.node(host).faults.disk_full {
            let end = self.wal.append(end, RecordKind::Vacuum(before), self.now);
            self.flushed(host, end);
            self.send_to_standbys(host, net);
        }
        self.vacuum_later(host);
    }

    /// Sends `hot_standby_feedback` to the upstream.
    pub(super) fn feed_back(&mut self, standby: Host, connection: ConnectionId) {
        let (now, reported) = (self.now, self.node(standby).files().and_then(oldest_catalog_xmin));
        let reported = reported.filter(|_| self.node(standby).feedback);
        let Some(link) = self.node_mut(standby).connection_mut(connection) else { return };
        if link.fed_back.is_some_and(|before| now.since(before) < FEEDBACK_EVERY) {
            return;
        }
        link.fed_back = Some(now);
        let upstream = link.upstream;
        if let Some(slot) = self.slot_of(standby, upstream) {
            // `catalog_xmin` only moves forward, or is cleared.
            slot.catalog_xmin =
                reported.map(|reported| slot.catalog_xmin.map_or(reported, |before| before.max(reported)));
        }
    }

    /// Runs one round of maintenance of the permanent logical slots.
    pub(super) fn sync_logical_slots(&mut self, host: Host, plan: &SlotPlan, net: &mut dyn Net) {
        if !self.node(host).is_responsive() {
            return;
        }
        self.node_mut(host).feedback = plan.feedback;
        match &plan.place {
            _ if plan.logical.is_empty() => self.node_mut(host).supervisor.copies.discard_proofs(),
            SlotServerRole::Primary => self.make_logical_slots(host, &plan.logical),
            SlotServerRole::Standby { leader, feedback_slot } => {
                self.advance_copies(host, &plan.logical);
                if let Some(leader) = leader {
                    self.compare_copies(host, &plan.logical, leader, feedback_slot.as_deref(), net);
                }
            }
        }
    }

    fn make_logical_slots(&mut self, host: Host, wanted: &[LogicalSlot]) {
        let node = self.node_mut(host);
        node.supervisor.copies.discard_proofs();
        let Some(files) = node.files_mut() else { return };
        let (end, before) = (files.end.1, files.slots.len());
        for LogicalSlot { name, database, plugin, .. } in wanted {
            files.slots.entry(name.clone()).or_insert_with(|| Slot {
                name: name.clone(),
                logical: true,
                database: Some(database.clone()),
                plugin: Some(plugin.clone()),
                restart_lsn: Some(end),
                confirmed_flush_lsn: Some(end),
                catalog_xmin: Some(transaction_at(end)),
                wal_status: Some("reserved".to_owned()),
                ..Slot::default()
            });
        }
        if files.slots.len() > before {
            self.emit(PgEvent::LogicalSlotMade { host });
        }
    }

    fn advance_copies(&mut self, host: Host, wanted: &[LogicalSlot]) {
        let Some(replayed) = self.node(host).recovery().map(|recovery| recovery.replayed) else { return };
        let Some(files) = self.node_mut(host).files_mut() else { return };
        for wanted in wanted {
            let slot = files.slots.get_mut(&wanted.name).filter(|slot| slot.logical && !slot.is_lost());
            let to = wanted.lsn.map(|reported| reported.min(replayed));
            if let Some((slot, to)) = slot.zip(to).filter(|(slot, to)| slot.confirmed_flush_lsn < Some(*to)) {
                advance_slot(slot, to);
            }
        }
    }

    fn compare_copies(
        &mut self,
        host: Host,
        wanted: &[LogicalSlot],
        leader: &UpstreamMember,
        feedback_slot: Option<&str>,
        net: &mut dyn Net,
    ) {
        self.node_mut(host).supervisor.copies.follow(&leader.name, feedback_slot);
        let Some(from) = Host::named(&leader.host).filter(|from| self.can_query_slots(host, *from, net)) else {
            return;
        };
        let Some(remote) = self.node(from).files().map(|files| files.slots.clone()) else { return };
        let feedback = feedback_slot.and_then(|name| remote.get(name)?.catalog_xmin);
        let node = self.node(host);
        let (Some(files), Some(recovery)) = (node.files(), node.recovery()) else { return };
        let (mut copies, mut found) = (node.supervisor.copies.clone(), CopiedSlots::default());
        for LogicalSlot { name, lsn, .. } in wanted {
            let ours = files.slots.get(name).filter(|ours| !ours.is_lost());
            match (ours, remote.get(name)) {
                (Some(ours), Some(remote)) => {
                    copies.compare(ours, remote, feedback, recovery.replayed);
                }
                (None, Some(remote)) if remote.restart_lsn >= Some(files.wal_from) && lsn.is_some() => {
                    found.to_copy.push(name.clone());
                }
                (Some(_) | None, None) | (None, Some(_)) => {}
            }
            if ours.is_some() && !copies.is_proven(name) {
                found.unverified.push(name.clone());
            }
        }
        copies.conclude(found);
        self.node_mut(host).supervisor.copies = copies;
    }

    /// Whether `leader` is a reachable primary.
    pub(super) fn can_query_slots(&self, host: Host, leader: Host, net: &mut dyn Net) -> bool {
        self.is_reachable(host, leader, net) && self.node(leader).is_writable()
    }

    /// The consumer reads all available changes. `None`: the slot is missing or unusable.
    pub fn decode(&mut self, host: Host, name: &str) -> Option<Decoded> {
        if !self.node(host).is_writable() {
            return None;
        }
        let vacuumed = self.node(host).point().map(|end| self.wal.vacuumed(end));
        let files = self.node_mut(host).files_mut()?;
        let to = files.end;
        let slot = files.slots.get_mut(name).filter(|slot| slot.logical && !slot.is_lost())?;
        let (from, catalog_rows_missing) = (slot.confirmed_flush_lsn?, slot.catalog_xmin < vacuumed);
        advance_slot(slot, to.1);
        Some(Decoded { from, to, catalog_rows_missing })
    }

    /// An operator drops the slot to resynchronize the consumer.
    pub fn drop_slot(&mut self, host: Host, name: &str) {
        if let Some(files) = self.node_mut(host).files_mut() {
            files.slots.remove(name);
        }
    }
}
