//! Publishes this member's report, member record and `Why:` line.

use std::sync::Arc;

use tamada_model::{Member, Now, Report};

use super::{Agent, Effect, report};

impl Agent {
    pub(super) fn publish_report(&mut self, now: Now, effects: &mut Vec<Effect>) {
        self.published.lease_end = self.state.lease.map(|lease| lease.ends_at());
        let report = self.report(now);
        if self.status.log_filter.admits_explanation(&report) {
            effects.push(Effect::LogExplanation(report.explanation.clone()));
        }
        effects.push(Effect::PublishReport(Arc::new(report)));
    }

    /// Publishes at once, not at the end of the cycle, when the lease is lost or ends sooner than last published.
    ///
    /// `/primary` returns 200 until the published end. After `ttl` was lowered, a slow cycle could otherwise keep
    /// attracting clients although another member is already the leader.
    pub(super) fn publish_shortened_lease(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let ends = self.state.lease.map(|lease| lease.ends_at());
        let overstated = self
            .published
            .lease_end
            .is_some_and(|published| now.mono < published && ends.is_none_or(|ends| ends < published));
        if overstated {
            self.publish_report(now, effects);
        }
    }

    /// The current report for the REST API and the metrics.
    pub fn report(&self, now: Now) -> Report {
        report::report(&report::ReportInputs {
            setup: &self.setup,
            state: &self.state,
            seen: self.observed.as_deref(),
            last_read: self.dcs.last_read.as_ref(),
            job: self.job_view(),
            armed: self.fencing.armed,
            reason: self.status.reason.as_ref(),
            status_message: &self.status.message,
            next_cycle: now.mono + self.cycle_interval(),
        })
    }

    pub(super) fn member_record(&self) -> Option<Member> {
        let seen = self.observed.as_ref()?;
        Some(report::member(&self.setup, &self.state, seen, &self.job_view()))
    }

    /// The member record to write when the agent exits.
    pub fn final_member_record(&self) -> Option<Member> {
        self.member_record()
    }
}
