//! What this member tells about itself, and what it must take back.

use std::sync::Arc;

use tamada_model::{Member, Now, Report};

use super::{Agent, Effect};
use crate::report;

impl Agent {
    pub(super) fn publish_report(&mut self, now: Now, effects: &mut Vec<Effect>) {
        self.published_lease_end = self.state.lease.map(|lease| lease.ends_at());
        effects.push(Effect::PublishReport(Arc::new(self.report(now))));
    }

    /// 1. a holds a lease of 30 s, and has told so: `/primary` answers 200 until its end.
    /// 2. An operator makes the ttl 5. a reads that, and renews the lock with it; the store is slow.
    /// 3. The pass goes on, or is begun anew with a fresh look. Before it ends, the five seconds are over, and b leads;
    ///    a is still asked for `/primary`, and sends clients to itself.
    ///
    /// Therefore a lease that ends sooner than we told, or is lost, is told of at once, not at the end of the pass.
    pub(super) fn publish_shortened_lease(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let ends = self.state.lease.map(|lease| lease.ends_at());
        let overstated = self
            .published_lease_end
            .is_some_and(|published| now.mono < published && ends.is_none_or(|ends| ends < published));
        if overstated {
            self.publish_report(now, effects);
        }
    }

    /// What this member tells about itself.
    pub fn report(&self, now: Now) -> Report {
        report::report(&report::ReportInputs {
            setup: &self.setup,
            state: &self.state,
            seen: self.observed.as_deref(),
            last_read: self.last_read.as_ref(),
            job: self.job_view(),
            armed: self.armed,
            reason: self.reason.as_ref(),
            status_message: &self.status_message,
            next_cycle: now.mono + self.cycle_interval(),
        })
    }

    pub(super) fn member_record(&self) -> Option<Member> {
        let seen = self.observed.as_ref()?;
        Some(report::member(&self.setup, &self.state, seen, &self.job_view()))
    }

    /// What is left to tell when the process goes: the record with the stopped state (21.5).
    pub fn final_member_record(&self) -> Option<Member> {
        self.member_record()
    }
}
