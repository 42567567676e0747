//! Decides when a standby copies logical slots from the leader.
//!
//! The agent copies a slot's files, because PostgreSQL cannot create the slot in recovery. PostgreSQL reads them only
//! at startup, so each copy costs a restart, and a slot that keeps being invalidated would disconnect clients in every
//! loop. Repeated copies therefore back off exponentially, until all slots have stayed valid for the current delay. The
//! first copy of a declared slot is not delayed.
//!
//! Any client with `REPLICATION` can make an undeclared slot. For those, a standby restarts at most hourly, and only one
//! at a time: it announces the restart in its member key, and goes ahead if no other key has that flag. Of two that have
//! announced it at once, the later name withdraws.

use std::time::Duration;

use tamada_model::{Cluster, Job, Live, LogicalSlot, MemberName, Mono, SlotOrigin, SlotPlan, SlotServerRole};

use crate::types::decision::{Decision, Note, Reason};
use crate::types::state::StateUpdate;
use crate::types::state::copy_backoff::CopyBackoff;
use crate::types::view::View;

use super::{others, streams_on_leader_timeline};

const RESTART_INTERVAL: Duration = Duration::from_secs(3600);
/// The time from the announcement to the restart. Slots that a tool makes in a row then share one restart, and a slot
/// that it drops at once costs none.
const NOTICE: Duration = Duration::from_secs(5);
/// In bytes of WAL. A restarted standby confirms commits again only after it has replayed what it had received.
const MAX_BACKLOG: u64 = 16 << 20;

/// `None` if there is nothing to copy, or PostgreSQL should not be restarted now.
pub fn copy(view: &View<'_>, cluster: &Cluster, plan: &SlotPlan) -> Option<Decision> {
    let SlotServerRole::Standby { leader: Some(from), .. } = plan.place.clone() else { return None };
    let is_declared_due = due(view, plan).any(|slot| !plan.undeclared.contains_key(&slot.name));
    if !(is_declared_due && may_restart(view, cluster) || wants_turn(view, cluster, plan) && has_turn(view, cluster)) {
        return None;
    }
    let slots: Vec<LogicalSlot> = missing(view, plan).cloned().collect();
    let has_new = slots.iter().any(|slot| !view.state.slot_copies.names.contains(&slot.name));
    let names = slots.iter().map(|slot| slot.name.clone()).collect();
    let reason = Reason::CopyingSlots { leader: from.name.clone(), slots: names };
    let before = view.state.slot_copies.backoff.filter(|copies| copies.count > 0 && !has_new);
    let warning = before.map(|copies| repeated_copy_warning(copies, view.now.mono));
    Some(Decision::run(Job::CopySlots { from, slots }, reason).update(StateUpdate::CopyingSlots).notes(warning))
}

fn missing<'a>(view: &'a View<'_>, plan: &'a SlotPlan) -> impl Iterator<Item = &'a LogicalSlot> {
    let found = view.postgres().copied_slots.as_ref();
    plan.logical.iter().filter(move |slot| found.is_some_and(|found| found.to_copy.contains(&slot.name)))
}

/// The missing slots that the backoff does not delay.
fn due<'a>(view: &'a View<'_>, plan: &'a SlotPlan) -> impl Iterator<Item = &'a LogicalSlot> {
    let copies = &view.state.slot_copies;
    let backs_off = copies.backoff.is_some_and(|backoff| view.now.mono < backoff.next());
    missing(view, plan).filter(move |slot| !backs_off || !copies.names.contains(&slot.name))
}

/// Announces a restart for undeclared slots, or withdraws the announcement. `None`: no change.
pub fn turn(view: &View<'_>, cluster: &Cluster, plan: &SlotPlan) -> Option<StateUpdate> {
    let has_announced = view.state.slot_restart.announced.is_some();
    let is_first = rivals(view, cluster).all(|name| has_announced && *name > view.me.name);
    let is_returning = has_announced && !streams_on_leader_timeline(view, cluster);
    let announces = is_first && wants_turn(view, cluster, plan) || is_returning;
    (announces != has_announced).then_some(StateUpdate::AnnounceSlotRestart(announces))
}

fn wants_turn(view: &View<'_>, cluster: &Cluster, plan: &SlotPlan) -> bool {
    let is_synchronous = cluster.sync.as_ref().is_some_and(|sync| sync.value.lists(&view.me.name));
    let positions = view.live().and_then(Live::standby).and_then(|standby| standby.received.zip(standby.replayed));
    let is_behind = positions.is_some_and(|(received, replayed)| (received - replayed).bytes() > MAX_BACKLOG);
    due(view, plan).any(|slot| plan.undeclared.contains_key(&slot.name))
        && view.state.slot_restart.last.is_none_or(|last| view.now.mono.since(last) >= RESTART_INTERVAL)
        && !(is_synchronous && is_behind)
        && may_restart(view, cluster)
}

fn has_turn(view: &View<'_>, cluster: &Cluster) -> bool {
    view.state.slot_restart.announced.is_some_and(|at| view.now.mono.since(at) >= NOTICE)
        && cluster.member(&view.me.name).is_some_and(|key| key.copies_slots)
        && rivals(view, cluster).next().is_none()
}

/// The other standbys that have announced a restart.
fn rivals<'a>(view: &View<'a>, cluster: &'a Cluster) -> impl Iterator<Item = &'a MemberName> {
    let is_rival = |name: &&MemberName| cluster.leader_name() != Some(*name);
    others(view, cluster).filter(|(_, key)| key.copies_slots).map(|(name, _)| name).filter(is_rival)
}

/// A standby does not restart while it has acknowledged a failsafe leader, because a leader without the DCS cannot
/// choose another synchronous standby. It must also be streaming, with no failover pending.
fn may_restart(view: &View<'_>, cluster: &Cluster) -> bool {
    streams_on_leader_timeline(view, cluster)
        && !view.settings.pause
        && cluster.failover.is_none()
        && view.state.failsafe.grant.is_none()
}

/// Warns at promotion about logical slots that were not verified against the leader's. That includes a former leader's
/// own slots after a restart, because another member may have been the leader without updating `/history`.
pub fn unproven(view: &View<'_>) -> Option<Note> {
    let found = view.postgres().copied_slots.as_ref();
    let is_unproven = |name: &String| found.is_none_or(|found| found.unverified.contains(name));
    let ours = view.live()?.slots.iter().filter(|slot| slot.logical && !slot.is_native());
    let permanent =
        ours.filter(|slot| slot.origin == SlotOrigin::Copy || view.settings.permanent_slots.contains_key(&slot.name));
    let permanent = permanent.map(|slot| &slot.name);
    let names: Vec<String> = permanent.filter(|name| is_unproven(name)).map(|name| format!("'{name}'")).collect();
    let set = names.join(", ");
    (!set.is_empty()).then(|| {
        Note::warning(format!("Logical replication slots that might be unsafe to use after promote: {{{set}}}"))
    })
}

fn repeated_copy_warning(copies: CopyBackoff, now: Mono) -> Note {
    let minutes = CopyBackoff::one_more(Some(copies), now).delay().as_secs() / 60;
    Note::warning(format!(
        "Copied logical slots became unusable {} time(s) in a row; the next copy after this one waits at least {minutes} min",
        copies.count
    ))
}
