//! The logical slots that are meant to outlive the primary: permanent and undeclared ones, and failover slots, which
//! only PostgreSQL copies. A switchover keeps them, and a promotion reports those that it loses.

use tamada_model::{Cluster, MissingSlots, PermanentSlot};

use crate::types::decision::Note;
use crate::types::view::View;

use super::undeclared;

/// `None` unless PostgreSQL runs as a primary.
pub fn must_survive(view: &View<'_>, cluster: &Cluster) -> Option<Vec<String>> {
    let live = view.live().filter(|live| live.is_primary())?;
    let permanent = undeclared::with_declared(view, cluster);
    let is_permanent =
        |name: &String| view.settings.use_slots && permanent.get(name).is_some_and(PermanentSlot::is_logical);
    let names = live.logical_slots().filter(|name| is_permanent(name) || live.failover_slots.contains(name));
    let mut names: Vec<String> = names.cloned().collect();
    names.sort();
    Some(names)
}

/// The list for `/status`. A lock holder keeps the former primary's until it is promoted. A standby cluster has none.
pub fn published(view: &View<'_>, cluster: &Cluster) -> Vec<String> {
    must_survive(view, cluster).unwrap_or_else(|| match view.settings.standby_cluster {
        Some(_) => Vec::new(),
        None => cluster.status.logical_slots.clone(),
    })
}

/// The permanent logical slots that are lost. A slot stays listed until a primary has a usable one of that name, or it
/// leaves `slots`: a leader that was cloned since has no other trace of the loss.
pub fn lost(view: &View<'_>, cluster: &Cluster) -> Vec<String> {
    let own = view.live().filter(|live| live.is_primary()).map_or(&[][..], |live| &live.slots);
    let is_lost = |name: &&String| match own.iter().find(|slot| slot.name == **name) {
        // A slot without a position is still being created, which may fail.
        Some(slot) if slot.is_lost() || slot.confirmed_flush_lsn.is_some() => slot.is_lost(),
        Some(_) | None => cluster.status.lost_slots.contains(name),
    };
    let logical = view.settings.permanent_slots.iter().filter(|(_, slot)| slot.is_logical());
    logical.map(|(name, _)| name).filter(is_lost).cloned().collect()
}

/// The published slots that are not permanent ones, unless this member is never promoted.
pub fn failover_slots(view: &View<'_>, cluster: &Cluster) -> Vec<String> {
    let is_needed = |name: &&String| !view.me.tags.nofailover() && !view.settings.permanent_slots.contains_key(*name);
    cluster.status.logical_slots.iter().filter(is_needed).cloned().collect()
}

/// The warning for a promotion. A former primary that is promoted again still has its own failover slots.
pub fn lost_by_promotion(view: &View<'_>, cluster: &Cluster) -> Option<Note> {
    let live = view.live()?;
    let own = live.slots.iter().filter(|slot| slot.is_native() && !slot.is_lost()).map(|slot| &slot.name);
    let usable: Vec<String> = live.logical_slots().chain(own).cloned().collect();
    let lost = MissingSlots::among(&cluster.status.logical_slots, &usable)?;
    Some(Note::warning(format!(
        "this promotion loses {lost}, of which this member has no usable copy; resynchronize the consumer"
    )))
}
