//! What the leader writes to `/status` beside its position: where its slots are (15.6), so that the standbys move theirs
//! on, and whose are to be kept although they are away (15.4).

use std::collections::BTreeMap;

use tamada_model::{Cluster, Lsn, Mono, Slot, Status};

use super::{can_advance_slots, others, retains_member_slots};
use crate::View;
use crate::divergence::timelines_collide;
use crate::plant::{Plant, is_planted};

pub fn status(view: &View<'_>, cluster: &Cluster) -> Option<Status> {
    let (optime, slots) = (view.wal_position()?, positions(view)?);
    // Where it began may be recycled, and an agent that is new here cannot read it any more: what we have published of
    // our timeline stays.
    let origins = [view.fingerprint(), cluster.status.fingerprint];
    let origin = origins.into_iter().flatten().find(|origin| Some(origin.timeline) == view.timeline());
    // What a standby leader has received may be on a later one than what it has replayed.
    let timeline = view.timeline().filter(|_| view.is_primary());
    Some(Status { optime, slots, retain_slots: retained(view, cluster), timeline, fingerprint: origin, ended: false })
}

/// Whether the leader has to write `/status` in this cycle, although its lease needs no renewal yet.
///
/// Candidates compare their lag with the published position, so it must not be older than `loop_wait`. An idle leader
/// writes nothing, and cycles in quick succession share one write unless the set of slots has changed.
pub fn is_status_due(view: &View<'_>, cluster: &Cluster, last_renewal: Mono) -> bool {
    let Some(current) = status(view, cluster).filter(|current| *current != cluster.status) else { return false };
    let same_slots = current.slots.keys().eq(cluster.status.slots.keys());
    !same_slots || view.now.mono.since(last_renewal) >= view.settings.loop_wait / 10
}

/// With retention all of them, and our own, which is made by whoever leads next; else the permanent ones. `None`: it cannot
/// be told.
pub fn positions(view: &View<'_>) -> Option<BTreeMap<String, Lsn>> {
    let (live, optime) = (view.live()?, view.wal_position()?);
    let own = view.me.name.slot_name();
    let of_interest = |name: &str| retains_member_slots(view) || view.settings.permanent_slots.contains_key(name);
    let slots = can_advance_slots(view).then_some(&live.slots);
    let theirs = slots.into_iter().flatten().filter_map(position_of).map(|(name, lsn)| (name.to_owned(), lsn));
    let all = theirs.chain(can_advance_slots(view).then_some((own, optime)));
    Some(all.filter(|(name, _)| of_interest(name)).collect())
}

/// What a leader published of a slot, if ours may be moved on to there.
///
/// 1. a leads, and a backup has taken its WAL up to 500. a is lost; b leads on from 400.
/// 2. b moves its slot for the backup on to 500, by what a had told.
/// 3. The backup comes to b, and needs what b wrote after 400. It may be gone.
///
/// Therefore a slot is moved on only on the timeline of which the leader told, and a primary's only by its user. (Found by the
/// simulator, seeds 8796093071739, where a consumer of changes missed some, 140737489421795 and 140737490500970.) A leader
/// that does not tell its timeline, as the original and whoever leads without the store, is believed unless our data may have
/// left its history: else slots would keep all WAL. (Seed 175931711324311.)
pub fn may_advance_to(view: &View<'_>, cluster: &Cluster, slot: &str) -> Option<Lsn> {
    let status = &cluster.status;
    let collides = timelines_collide(view.fingerprint(), status.fingerprint);
    let may_have_diverged = view.state.rewind.is_pending() || view.state.rewind.needs_reinitialize();
    let is_on_ours = status.timeline.map_or(!may_have_diverged, |on| Some(on) == view.timeline()) && !collides;
    let counts = is_on_ours && !view.is_primary() || is_planted(Plant::OldPositionsMoveSlots);
    status.slots.get(slot).copied().filter(|_| counts && !is_planted(Plant::SlotsNeverMoved))
}

fn position_of(slot: &Slot) -> Option<(&str, Lsn)> {
    let lsn = if slot.logical { slot.confirmed_flush_lsn } else { slot.restart_lsn };
    lsn.map(|lsn| (slot.name.as_str(), lsn))
}

fn retained(view: &View<'_>, cluster: &Cluster) -> Vec<String> {
    if !retains_member_slots(view) {
        return Vec::new();
    }
    let mut names: Vec<String> = view
        .state
        .retained_slots
        .iter()
        .filter(|(_, seen)| view.now.mono.since(**seen) < view.settings.member_slots_ttl)
        .map(|(name, _)| name.clone())
        .collect();
    names.extend(slots_of_present(view, cluster));
    // An agent that was restarted while it led remembers nobody: what it told before is all there is.
    if view.state.lease.is_none() {
        names.extend(cluster.status.retain_slots.iter().cloned());
    }
    names.sort();
    names.dedup();
    names
}

/// 1. b's PostgreSQL does not start; its agent lives, and its slot keeps the WAL. After an hour somebody starts b's host anew.
/// 2. b's key runs out. Nobody has seen it stream for longer than `member_slots_ttl`, and its slot is dropped.
///
/// Therefore whoever is there counts, streaming or not. So do we: whoever leads next keeps ours.
pub fn slots_of_present(view: &View<'_>, cluster: &Cluster) -> Vec<String> {
    let Some(live) = view.live() else {
        return Vec::new();
    };
    let existing = |slot: &String| live.slots.iter().any(|own| own.name == *slot && !own.logical);
    let theirs = others(view, cluster).map(|(name, _)| name.slot_name()).filter(existing);
    let ours = (!view.me.tags.nostream()).then(|| view.me.name.slot_name());
    theirs.chain(ours).filter(|slot| !view.settings.permanent_slots.contains_key(slot)).collect()
}
