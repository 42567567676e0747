//! Decides when a standby copies logical slots from the leader.
//!
//! The agent copies a slot's files, because PostgreSQL cannot create the slot in recovery. PostgreSQL reads them only
//! at startup, so each copy costs a restart, and a slot that keeps being invalidated would disconnect clients in every
//! loop. Repeated copies therefore back off exponentially, until all slots have stayed valid for the current delay. The
//! first copy of a slot is not delayed.

use tamada_model::{Cluster, Job, LogicalSlot, Mono, SlotPlan, SlotServerRole};

use crate::types::decision::{Decision, Note, Reason};
use crate::types::state::StateUpdate;
use crate::types::state::copy_backoff::CopyBackoff;
use crate::types::view::View;

use super::streams_on_leader_timeline;

/// `None` if there is nothing to copy, or PostgreSQL should not be restarted now.
pub fn copy(view: &View<'_>, cluster: &Cluster, plan: &SlotPlan) -> Option<Decision> {
    let found = view.postgres().copied_slots.as_ref()?;
    let wanted = |slot: &&LogicalSlot| found.to_copy.contains(&slot.name);
    let slots: Vec<LogicalSlot> = plan.logical.iter().filter(wanted).cloned().collect();
    let SlotServerRole::Standby { leader: Some(from), .. } = plan.place.clone() else { return None };
    let has_new = slots.iter().any(|slot| !view.state.slot_copies.names.contains(&slot.name));
    let backs_off = !has_new && view.state.slot_copies.backoff.is_some_and(|copies| view.now.mono < copies.next());
    if slots.is_empty() || backs_off || !may_restart(view, cluster) {
        return None;
    }
    let names = slots.iter().map(|slot| slot.name.clone()).collect();
    let reason = Reason::CopyingSlots { leader: from.name.clone(), slots: names };
    let before = view.state.slot_copies.backoff.filter(|copies| copies.count > 0 && !has_new);
    let warning = before.map(|copies| repeated_copy_warning(copies, view.now.mono));
    Some(Decision::run(Job::CopySlots { from, slots }, reason).update(StateUpdate::CopyingSlots).notes(warning))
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
    let ours = view.live()?.slots.iter().filter(|slot| slot.logical && !slot.is_native()).map(|slot| &slot.name);
    let permanent = ours.filter(|name| view.settings.permanent_slots.contains_key(*name));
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
