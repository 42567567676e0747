//! What the member is doing: its role and state, and whether a job or a bootstrap is under way.

use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tamada_model::{Role, State};
use tamada_os::clock::Deadline;

use crate::guarded::Guarded;
use crate::state::{BootstrapState, CustomBootstrap, LifecycleState};
use crate::supervisor::InProgress;

/// No longer than `tamadactl` allows a member to notice a pending restart.
const DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Default)]
pub struct Lifecycle {
    state: Guarded<LifecycleState>,
    pub(crate) bootstrap: Guarded<BootstrapState>,
    /// The number of running jobs. While there is one, probes do not change the role or state.
    jobs: Arc<AtomicUsize>,
}

impl Lifecycle {
    pub(crate) fn with<R>(&self, access: impl FnOnce(&mut LifecycleState) -> R + RefUnwindSafe) -> R {
        self.state.with(access)
    }

    pub(crate) fn get(&self) -> LifecycleState {
        self.state.get()
    }

    pub(crate) fn role(&self) -> Role {
        self.get().role
    }

    pub(crate) fn state(&self) -> State {
        self.get().state
    }

    pub(crate) fn begin_job(&self) -> InProgress {
        InProgress::begin(&self.jobs)
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.jobs.load(Ordering::Relaxed) > 0
    }

    /// Keeps checks that only report out of a change of the leader. Each needs a login, and would compete with the
    /// promotion and with the standby that the first commits wait for.
    ///
    /// A running delay is not extended, so a promotion that keeps failing cannot hide the findings.
    pub(crate) fn postpone_checks(&self) {
        let left = self.checks_postponed_for().unwrap_or(DELAY);
        self.with(|lifecycle| lifecycle.checks_postponed_until = Some(Deadline::after(left)));
    }

    /// How much longer a routine check should wait. One that an operator has asked for does not.
    pub fn checks_postponed_for(&self) -> Option<Duration> {
        self.get().checks_postponed_until.map(Deadline::left).filter(|left| !left.is_zero())
    }

    /// `None` outside a custom bootstrap.
    pub(crate) fn custom_start(&self) -> Option<CustomBootstrap> {
        self.bootstrap.with(|bootstrap| bootstrap.custom)
    }
}
