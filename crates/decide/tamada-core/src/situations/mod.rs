//! Dispatches on the situation. Each situation has its own file, and the match is exhaustive.

mod bootstrapping;
mod busy;
pub mod classify;
mod dcs_unreachable;
mod demoting;
mod down;
mod following;
mod leaderless;
mod leading;
mod no_data;
mod operation;
mod pitr;
mod resume;
mod shutdown;
mod stalled;
mod standby_leader;
mod starting;
pub use demoting::SUCCESSOR_TIMEOUT;
mod system_id_mismatch;
mod upgrade;

use crate::types::decision::Step;
use crate::types::view::View;

use classify::{Situation, situation};

/// A pure function: the same view gives the same step, whatever started the cycle.
pub fn decide(view: &View<'_>) -> Step {
    dispatch(view, situation(view))
}

fn dispatch(view: &View<'_>, situation: Situation<'_>) -> Step {
    match situation {
        Situation::Stalled { cluster, check } => stalled::decide(view, cluster, check),
        Situation::ShuttingDown { cluster, busy } => shutdown::decide(view, cluster, busy),
        Situation::DcsUnreachable { error: reason, busy } => dcs_unreachable::decide(view, reason, busy),
        Situation::Busy { cluster, active: work } => busy::decide(view, cluster, work),
        Situation::Demoting { cluster, demotion } => demoting::decide(view, cluster, demotion),
        Situation::Bootstrapping { cluster, stage } => bootstrapping::decide(view, cluster, stage),
        Situation::Upgrade { cluster } => upgrade::decide(view, cluster),
        Situation::Pitr { cluster, key } => pitr::decide(view, cluster, key),
        Situation::UnfinishedRestore { cluster } => pitr::unfinished_restore(view, cluster),
        Situation::NoData { cluster, unreadable } => no_data::decide(view, cluster, unreadable),
        Situation::BootstrapWithData { cluster } => no_data::bootstrap_with_data(view, cluster),
        Situation::SystemIdMismatch { identity } => system_id_mismatch::decide(view, identity),
        Situation::Down { cluster, present } => down::decide(view, cluster, present),
        Situation::Starting { cluster } => starting::decide(view, cluster),
        Situation::Leading { cluster } => leading::decide(view, cluster),
        Situation::Following { cluster } => following::decide(view, cluster),
        Situation::Leaderless { cluster } => leaderless::decide(view, cluster),
    }
}
