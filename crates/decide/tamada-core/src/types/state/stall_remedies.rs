//! What has been tried against logins that fail and against a crash loop, so that each remedy is tried once.

use std::time::Duration;

use tamada_model::{Mono, PostgresFacts, Process};

/// A remedy has helped if no such fault follows for this long.
const PROBATION: Duration = Duration::from_secs(300);

/// Each time is that of the remedy, or of the last fault that has followed it.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct StallRemedies {
    /// With the postmaster that was killed.
    pub restart: Option<(Process, Mono)>,
    /// Another member was stalled as the leader, or the operator has chosen this one in spite of its stall.
    pub handover: Option<Mono>,
}

impl StallRemedies {
    pub fn observe(&mut self, facts: &PostgresFacts, now: Mono) {
        self.restart.take_if(|(_, at)| now.since(*at) >= PROBATION);
        self.handover.take_if(|at| now.since(*at) >= PROBATION);
        // No login counts just after a crash. A slow loop could otherwise outlast the probation before it is a stall.
        if facts.logged_in_at.is_none() || facts.overdue.iter().any(|check| check.awaited.may_replicate()) {
            self.restart.iter_mut().map(|(_, at)| at).chain(&mut self.handover).for_each(|at| *at = now);
        }
    }
}
