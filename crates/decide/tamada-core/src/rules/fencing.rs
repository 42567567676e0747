//! Whether the guard (a separate process) and the kernel watchdog are ready enough for this member to lead.
//!
//! This matters only in mode `required`: a member without the device stays out of the leader race, and a leader that
//! loses it demotes. Patroni stops PostgreSQL immediately in that case. Tamada does a clean switchover instead, because
//! PostgreSQL and the agent are healthy, so no commit is lost.

use tamada_model::GuardMode;

use crate::types::fencing::{FencingDevice, GuardState, WatchdogState};
use crate::types::view::View;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fencing<'v> {
    Sufficient,
    /// The guard is starting; a running primary is left alone meanwhile.
    Pending,
    Missing(FencingDevice, &'v str),
}

pub fn fencing_status<'v>(view: &View<'v>) -> Fencing<'v> {
    if let WatchdogState::Failed(why) = &view.state.watchdog {
        return Fencing::Missing(FencingDevice::Watchdog, why);
    }
    match (view.settings.guard, &view.state.guard) {
        (GuardMode::Off | GuardMode::Automatic, _) | (GuardMode::Required, GuardState::Ready { .. }) => {
            Fencing::Sufficient
        }
        (GuardMode::Required, GuardState::Starting) => Fencing::Pending,
        (GuardMode::Required, GuardState::Failed(why)) => Fencing::Missing(FencingDevice::Guard, why),
    }
}

/// The device that must become active before PostgreSQL may be promoted.
pub fn pending_device(view: &View<'_>) -> Option<FencingDevice> {
    if view.settings.pause {
        return None;
    }
    match (fencing_status(view), &view.state.watchdog) {
        (Fencing::Pending, _) => Some(FencingDevice::Guard),
        (_, WatchdogState::Inactive) => Some(FencingDevice::Watchdog),
        (_, WatchdogState::NotRequired | WatchdogState::Running | WatchdogState::Failed(_)) => None,
    }
}
