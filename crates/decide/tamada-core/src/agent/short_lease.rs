//! Lets a primary with a short lease outlast an outage of its link, or a stall of its host, as in the migration of a
//! virtual machine.
//!
//! The lease is renewed between two HA cycles, so that enough of it is left whenever either begins. After a stall the
//! renewal gets time to succeed before the demotion. Neither moves the fencing deadline of a lease.

use tamada_model::{Mono, Now};

use crate::types::decision::{Decision, Reason, Verdict};
use crate::types::fencing::WatchdogState;
use crate::types::lease::Grantor;

use super::extension::EXTENSION_INTERVAL;
use super::plan::{Then, plan};
use super::{Acting, Agent, Effect, Stage};

impl Agent {
    /// When to renew without an HA cycle.
    pub(super) fn extra_renewal_at(&self, now: Now) -> Option<Mono> {
        self.routine_renewal_at(now).filter(|_| self.is_idle())
    }

    /// Only a primary whose last cycle had nothing else to do renews without a cycle. An extension gets the first try.
    fn routine_renewal_at(&self, now: Now) -> Option<Mono> {
        let lease = self.state.lease.filter(|lease| lease.by == Grantor::Dcs && now.mono < lease.fence_at())?;
        let is_routine = self.status.reason == Some(Reason::LeaderWithLock) && !self.state.exit.shutting_down;
        let is_current = self.cluster().is_some() && !self.cycle.observation_stale && self.running.is_none();
        let due = lease.extra_renewal_at().filter(|_| is_routine && is_current)?;
        Some(if self.extensible_lease(now).is_some() { due + EXTENSION_INTERVAL } else { due })
    }

    /// Drops the result of a read or renewal that a stall has interrupted, so that a new renewal goes first. Otherwise
    /// a read of the DCS and a probe of PostgreSQL would use up the rest of the lease. Returns whether it did so.
    pub(super) fn restart_after_stall(&mut self, sent_at: Mono, now: Now) -> bool {
        let was_interrupted = self.state.lease.and_then(|lease| lease.resumed_at).is_some_and(|at| sent_at < at);
        let restarts = was_interrupted && self.routine_renewal_at(now).is_some_and(|at| now.mono >= at);
        if restarts {
            self.stage = Stage::Idle;
            self.cycle.requested = true;
        }
        restarts
    }

    /// Returns whether a renewal was sent. It goes before a cycle that is due, because after a stall little time is left.
    pub(super) fn renew_between_cycles(&mut self, now: Now, effects: &mut Vec<Effect>) -> bool {
        let is_due = self.extra_renewal_at(now).is_some_and(|at| now.mono >= at);
        let Some(observed) = self.observed.as_deref().filter(|_| is_due) else { return false };
        let actions = plan(&Decision::new(Verdict::Renew, Reason::LeaseDue), &self.view(observed, now)).actions;
        self.stage = Stage::Acting(Box::new(Acting {
            actions: actions.into(),
            housekeeping: Default::default(),
            sent_at: now.mono,
            in_flight: None,
            then: Then::DecideIfFailed,
        }));
        self.run_actions(now, effects);
        true
    }

    pub(super) fn allow_for_watchdog(&mut self) {
        if let Some(lease) = &mut self.state.lease {
            lease.may_stop_late = self.state.watchdog == WatchdogState::NotRequired;
        }
    }

    /// A leader that runs has an event for each renewal or timeout, so half a lease without any is a stall.
    pub(super) fn notice_stall(&mut self, now: Now) {
        let last = self.cycle.last_event.replace(now.mono);
        if let Some(lease) = &mut self.state.lease
            && last.is_some_and(|last| now.mono.since(last) > lease.ttl / 2)
        {
            lease.resumed_at = Some(now.mono);
        }
    }
}
