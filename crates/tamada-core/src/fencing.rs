//! Whether this member may lead, as far as what watches over it goes: the guard, which is another process, and the
//! kernel's watchdog. Both are told by the core until when PostgreSQL may be writable (`agent/arm.rs`); here it hears
//! whether anybody is listening.
//!
//! Only where one is `required` it matters (ha-loop.md 13.1, 25.7): who has none does not run for leader, and a leader
//! that loses it gives up. The original stops PostgreSQL at once then; but PostgreSQL and we are well, so the lock goes to
//! a standby that has everything, and nothing is lost.

use std::fmt;

use tamada_model::GuardMode;

use crate::View;

/// What the program around us tells of the guard.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum GuardState {
    /// One is being started, in the place of one that is gone perhaps; or none is wanted.
    #[default]
    Starting,
    /// It runs, and has identified the postmaster with this pid.
    Ready { postmaster: Option<u32> },
    /// There is none, and why.
    Failed(String),
}

/// What it tells of the kernel's watchdog.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum WatchdogState {
    /// Nothing depends on it.
    #[default]
    NotRequired,
    /// It will be started when the core says that PostgreSQL may become writable.
    Inactive,
    Running,
    /// It cannot be used, and why.
    Failed(String),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FencingDevice {
    Guard,
    Watchdog,
}

impl fmt::Display for FencingDevice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Guard => "guard",
            Self::Watchdog => "watchdog",
        })
    }
}

/// What that means for leading.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fencing<'v> {
    Sufficient,
    /// The guard will be told in a moment; what runs goes on meanwhile.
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

/// Who must be on duty before PostgreSQL is promoted, and is not yet.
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
