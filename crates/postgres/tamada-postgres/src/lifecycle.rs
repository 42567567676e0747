//! Keeps checks that only report out of a change of the leader. Each needs a login, and would compete with the promotion
//! and with the standby that the first commits wait for.

use std::time::Duration;

use tamada_os::clock::Deadline;

use crate::Postgres;

/// No longer than `tamadactl` allows a member to notice a pending restart.
const DELAY: Duration = Duration::from_secs(1);

impl Postgres {
    /// A running delay is not extended, so a promotion that keeps failing cannot hide the findings.
    pub(crate) fn postpone_checks(&self) {
        let left = self.checks_postponed_for().unwrap_or(DELAY);
        self.0.lifecycle.with(|lifecycle| lifecycle.checks_postponed_until = Some(Deadline::after(left)));
    }

    /// How much longer a routine check should wait. One that an operator has asked for does not.
    pub fn checks_postponed_for(&self) -> Option<Duration> {
        self.0.lifecycle.get().checks_postponed_until.map(Deadline::left).filter(|left| !left.is_zero())
    }
}
