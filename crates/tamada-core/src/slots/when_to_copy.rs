//! When a standby copies logical slots from the leader (postgres.md 15.14).
//!
//! PostgreSQL cannot make them in recovery, and reads them only when it starts: each copy costs a restart.
//!
//! 1. A slot is copied. WAL or catalog that it needs is removed soon after, for one reason or another.
//! 2. It is copied again, PostgreSQL restarts again; the reason is still there.
//! 3. Readers of this standby are thrown out in every loop, for ever.
//!
//! Therefore the next copy is waited for longer each time, until all have lasted for as long as that. A slot that has not
//! been copied yet does not wait.

use std::time::Duration;

use tamada_model::{Cluster, Job, LogicalSlot, Mono, SlotPlace, SlotPlan};

use super::streams_on_leader_timeline;
use crate::View;
use crate::agent_state::StateUpdate;
use crate::decision::{Decision, Note, Reason};

/// Copies in a row that did not last.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CopyBackoff {
    pub count: u32,
    pub last: Mono,
}

impl CopyBackoff {
    pub fn one_more(before: Option<Self>, now: Mono) -> Self {
        Self { count: before.map_or(0, |before| before.count) + 1, last: now }
    }

    /// The last one was given up before PostgreSQL was stopped for it. The next is not tried at once either.
    pub fn one_less(self) -> Self {
        Self { count: self.count.saturating_sub(1), ..self }
    }

    /// Not before then.
    pub fn next(self) -> Mono {
        self.last + self.delay()
    }

    fn delay(self) -> Duration {
        (MIN_DELAY * 2_u32.pow(self.count.min(16).saturating_sub(1))).min(MAX_DELAY)
    }

    /// For an operator who wonders about the restarts.
    fn warning(self, now: Mono) -> Note {
        let minutes = Self::one_more(Some(self), now).delay().as_secs() / 60;
        Note::warning(format!(
            "Copies of logical slots that did not last: {}; after this one at least {minutes} min pass before the next",
            self.count
        ))
    }
}

const MIN_DELAY: Duration = Duration::from_secs(60);
const MAX_DELAY: Duration = Duration::from_secs(3600);

/// `None`: nothing to copy, or this is not the time to restart PostgreSQL for it.
pub fn copy(view: &View<'_>, cluster: &Cluster, plan: &SlotPlan) -> Option<Decision> {
    let found = view.postgres().copied_slots.as_ref()?;
    let wanted = |slot: &&LogicalSlot| found.to_copy.contains(&slot.name);
    let slots: Vec<LogicalSlot> = plan.logical.iter().filter(wanted).cloned().collect();
    let SlotPlace::Standby { leader: Some(from), .. } = plan.place.clone() else { return None };
    let has_new = slots.iter().any(|slot| !view.state.copied_slot_names.contains(&slot.name));
    let backs_off = !has_new && view.state.slot_copies.is_some_and(|copies| view.now.mono < copies.next());
    if slots.is_empty() || backs_off || !may_restart(view, cluster) {
        return None;
    }
    let names = slots.iter().map(|slot| slot.name.clone()).collect();
    let reason = Reason::CopyingSlots { leader: from.name.clone(), slots: names };
    let before = view.state.slot_copies.filter(|copies| copies.count > 0 && !has_new);
    let warning = before.map(|copies| copies.warning(view.now.mono));
    Some(Decision::run(Job::CopySlots { from, slots }, reason).update(StateUpdate::CopyingSlots).notes(warning))
}

/// We are in step with the leader, and no failover is about to need us. A leader that goes on
/// without the store could not choose another standby to wait for (ha-loop.md 17.10).
fn may_restart(view: &View<'_>, cluster: &Cluster) -> bool {
    streams_on_leader_timeline(view, cluster)
        && !view.settings.pause
        && cluster.failover.is_none()
        && view.state.promise.is_none()
}

/// For whoever is promoted with them.
///
/// 1. A slot is copied, which takes a restart. PostgreSQL is up again.
/// 2. The leader is lost before the copy was compared with its slot.
///
/// Therefore what nobody has compared yet is unproven as well. So are a leader's own slots after a restart, whatever the key
/// `history` says: somebody may have led meanwhile and not come to write it. (Seed 8796093233685.)
pub fn unproven(view: &View<'_>) -> Option<Note> {
    let found = view.postgres().copied_slots.as_ref();
    let is_unproven = |name: &String| found.is_none_or(|found| found.unverified.contains(name));
    let ours = view.live()?.slots.iter().filter(|slot| slot.logical && !slot.failover).map(|slot| &slot.name);
    let permanent = ours.filter(|name| view.settings.permanent_slots.contains_key(*name));
    let names: Vec<String> = permanent.filter(|name| is_unproven(name)).map(|name| format!("'{name}'")).collect();
    let set = names.join(", ");
    (!set.is_empty()).then(|| {
        Note::warning(format!("Logical replication slots that might be unsafe to use after promote: {{{set}}}"))
    })
}
