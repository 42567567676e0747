//! Extends a primary's lease from the memory of the embedded store's voters, beside the HA cycles.
//!
//! Reads and writes of the DCS wait for its disks, and a cycle waits for them and for PostgreSQL. An extension waits for
//! none of these, so a busy host keeps its primary. See `docs/design/leases.md`.

use std::time::Duration;

use tamada_model::{Mono, Now};

use crate::types::lease::{Grantor, HeldLease};

use super::{Agent, Effect};

/// An extension that has not succeeded in this time is requested again. The first request can still succeed.
pub(super) const EXTENSION_INTERVAL: Duration = Duration::from_millis(200);

impl Agent {
    pub(super) fn extension_at(&self, now: Now) -> Option<Mono> {
        let lease = self.extensible_lease(now)?;
        let due = lease.extra_renewal_at().unwrap_or(lease.renew_at());
        Some(self.dcs.extension_asked_at.map_or(due, |at| due.max(at + EXTENSION_INTERVAL)))
    }

    /// The other members must know that they have to wait for an extension. The voters count it for the TTL of the last
    /// written renewal. An agent whose HA cycles hang must lose the lock.
    pub(super) fn extensible_lease(&self, now: Now) -> Option<HeldLease> {
        let members = &self.dcs.last_read.as_ref().filter(|_| self.setup.me.is_voter)?.cluster.members;
        let all_wait = members.values().all(|member| member.waits_for_extensions);
        let serves = self.may_be_writable() && self.state.demotion.is_none() && !self.state.exit.shutting_down;
        let cycles_run = now.mono.since(self.observed.as_ref()?.postgres.observed_at) < 2 * self.setup.settings.ttl;
        let lease = self.state.lease_in_use().filter(|_| all_wait && serves && cycles_run)?;
        (lease.by == Grantor::Dcs && lease.written_ttl == self.lock_ttl() && now.mono < lease.fence_at())
            .then_some(lease)
    }

    pub(super) fn extend_lease(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if self.extension_at(now).is_some_and(|at| now.mono >= at) {
            self.dcs.extension_asked_at = Some(now.mono);
            effects.push(Effect::ExtendLease(HeldLease::from_dcs(now.mono, self.lock_ttl())));
        }
    }

    pub(super) fn on_lease_extended(&mut self, extended: HeldLease, now: Now, effects: &mut Vec<Effect>) {
        let HeldLease { requested_at, ttl, .. } = extended;
        let is_later = |lease: &HeldLease| lease.requested_at < requested_at && lease.written_ttl == ttl;
        let Some(lease) = self.extensible_lease(now).filter(is_later) else { return };
        self.state.lease = Some(HeldLease { requested_at, ttl, latency: now.mono.since(requested_at), ..lease });
        self.limit_isolated_lease();
        self.state.failsafe.voters.forget();
        self.refresh_retained_slots(now, effects);
        self.publish_report(now, effects);
    }
}
