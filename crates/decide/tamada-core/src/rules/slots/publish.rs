//! Builds the leader's `/status`: its WAL position, the slot positions to which standbys advance their slots, and the
//! slots to retain for absent members.

use std::collections::BTreeMap;

use tamada_model::{Cluster, Lsn, Mono, Slot, SlotOrigin, Status};

use crate::rules::divergence::timelines_collide;
use crate::rules::switchback;
use crate::types::view::View;

use super::{others, retains_member_slots, survival, undeclared};

pub fn status(view: &View<'_>, cluster: &Cluster) -> Option<Status> {
    let (optime, slots) = (view.wal_position()?, positions(view)?);
    let undeclared_slots = undeclared::slots(view, cluster);
    // Keep the published fingerprint of the current timeline. A restarted agent cannot compute it once the WAL is
    // recycled.
    let fingerprints = [view.fingerprint(), cluster.status.fingerprint];
    let origin = fingerprints.into_iter().flatten().find(|origin| Some(origin.timeline) == view.timeline());
    // A standby leader may have received WAL on a later timeline than it has replayed, so it publishes no timeline.
    let timeline = view.timeline().filter(|_| view.is_primary());
    let is_archived = view.present().is_some_and(|data| data.is_newest_archived && data.newest_timeline == timeline);
    let (retain_slots, logical_slots) = (retained(view, cluster), survival::published(view, cluster));
    Some(Status {
        optime,
        slots,
        retain_slots,
        undeclared_slots,
        logical_slots,
        lost_slots: survival::lost(view, cluster),
        timeline,
        fingerprint: origin,
        archived_timeline: if is_archived { timeline } else { cluster.status.archived_timeline },
        ended: false,
        recovered: false,
        current_site: view.me.site.clone(),
        switchback: switchback::record(view, cluster),
    })
}

/// Whether the leader has to write `/status` in this cycle, although its lease needs no renewal yet.
///
/// Candidates compare their lag with the published position, so it must not be older than `loop_wait`. An idle leader
/// writes nothing, and cycles in quick succession share one write unless the set of slots has changed.
pub fn is_status_due(view: &View<'_>, cluster: &Cluster, last_renewal: Mono) -> bool {
    let Some(current) = status(view, cluster).filter(|current| *current != cluster.status) else { return false };
    let same_slots = current.slots.keys().eq(cluster.status.slots.keys())
        && current.logical_slots == cluster.status.logical_slots
        && current.undeclared_slots == cluster.status.undeclared_slots;
    !same_slots || view.now.mono.since(last_renewal) >= view.settings.loop_wait / 10
}

/// The slot positions to publish: all slots plus one for this member, which the next leader needs. If
/// `member_slots_ttl` is 0, only the permanent and undeclared slots. `None` if PostgreSQL cannot be queried.
pub fn positions(view: &View<'_>) -> Option<BTreeMap<String, Lsn>> {
    let (live, optime) = (view.live()?, view.wal_position()?);
    let own = view.me.name.slot_name();
    let undeclared = |name: &str| live.slots.iter().any(|slot| slot.name == name && slot.origin == SlotOrigin::Client);
    let of_interest =
        |name: &str| retains_member_slots(view) || view.settings.permanent_slots.contains_key(name) || undeclared(name);
    let theirs = live.slots.iter().filter_map(|slot| Some((slot.name.clone(), position_of(slot, optime)?)));
    let all = theirs.chain([(own, optime)]);
    Some(all.filter(|(name, _)| of_interest(name)).collect())
}

/// The published position to which a local slot may be advanced.
///
/// A standby advances a slot only on the timeline for which the position was published, and a primary never does. If a
/// consumer had reached 500 on the former leader and the new one was promoted at 400, advancing to 500 would skip the
/// new WAL in between.
///
/// Patroni and failsafe leaders publish no timeline. Their positions are used unless the local data may have diverged,
/// or the slots would retain WAL forever.
pub fn may_advance_to(view: &View<'_>, cluster: &Cluster, slot: &str) -> Option<Lsn> {
    let status = &cluster.status;
    let collides = timelines_collide(view.fingerprint(), status.fingerprint);
    let may_have_diverged =
        view.state.divergence.rewind.is_pending() || view.state.divergence.rewind.needs_reinitialize();
    let is_on_ours = status.timeline.map_or(!may_have_diverged, |on| Some(on) == view.timeline()) && !collides;
    let counts = is_on_ours && !view.is_primary();
    status.slots.get(slot).copied().filter(|_| counts)
}

/// A client's physical slot that has not been used yet retains no WAL, so its copies must not either.
fn position_of(slot: &Slot, optime: Lsn) -> Option<Lsn> {
    match slot.logical {
        true => slot.confirmed_flush_lsn,
        false => slot.restart_lsn.or((slot.origin == SlotOrigin::Client).then_some(optime)),
    }
}

fn retained(view: &View<'_>, cluster: &Cluster) -> Vec<String> {
    if !retains_member_slots(view) {
        return Vec::new();
    }
    let mut names: Vec<String> = view
        .state
        .leader
        .retained_slots
        .iter()
        .filter(|(_, seen)| view.now.mono.since(**seen) < view.settings.member_slots_ttl)
        .map(|(name, _)| name.clone())
        .collect();
    names.extend(current_member_slots(view, cluster));
    // A restarted agent remembers no members, so it keeps the list that it had published.
    if view.state.lease.is_none() {
        names.extend(cluster.status.retain_slots.iter().cloned());
    }
    names.retain(|slot| !cluster.is_removed_slot(slot));
    names.sort();
    names.dedup();
    names
}

/// The slots of all current members, streaming or not, including this member's own. Otherwise a member whose PostgreSQL
/// has been down for longer than `member_slots_ttl` would lose its slot as soon as its key expires in a reboot.
pub fn current_member_slots(view: &View<'_>, cluster: &Cluster) -> Vec<String> {
    let Some(live) = view.live() else {
        return Vec::new();
    };
    let existing = |slot: &String| live.slots.iter().any(|own| own.name == *slot && !own.logical);
    let theirs = others(view, cluster).map(|(name, _)| name.slot_name()).filter(existing);
    let ours = (!view.me.tags.nostream()).then(|| view.me.name.slot_name());
    theirs.chain(ours).filter(|slot| !view.settings.permanent_slots.contains_key(slot)).collect()
}
