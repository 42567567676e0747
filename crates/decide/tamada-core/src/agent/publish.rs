//! Publishes this member's report, member record and `Why:` line.

use std::sync::Arc;

use tamada_model::{Code, Diagnosis, DroppedRequest, Member, Now, Report, Severity, rough_duration};

use crate::rules::explain::diagnose;
use crate::rules::{catch_up, data, slots};
use crate::types::decision::{Decision, Housekeeping, Note, NoteLevel, Reason};

use super::{Agent, Effect, report};

impl Agent {
    pub(super) fn publish_report(&mut self, now: Now, effects: &mut Vec<Effect>) {
        self.published.lease_end = self.state.lease.map(|lease| lease.ends_at());
        self.update_diagnosis(now);
        let report = self.report(now);
        let lines = report.diagnosis.log_lines();
        if !self.exited && self.status.log_filter.admits_explanation(&lines, now.mono) {
            effects.push(Effect::LogExplanation(report.diagnosis.code.severity(), lines));
        }
        effects.extend(self.pause_reminder(now).map(Effect::Log));
        effects.push(Effect::PublishReport(Arc::new(report)));
    }

    /// A pause that is forgotten goes unnoticed until a failover does not happen.
    fn pause_reminder(&mut self, now: Now) -> Option<Note> {
        let since = self.state.paused_since?.mono;
        self.status.log_filter.admits_pause_reminder(since, now.mono).then(|| {
            Note::warning(format!(
                "The cluster has been paused for at least {}, and has no automatic failover. To end the pause: {}",
                rough_duration(now.mono.since(since)),
                self.setup.me.ctl().command("resume")
            ))
        })
    }

    /// Explains the last decision. `since` is kept for as long as the code stays the same.
    pub(super) fn update_diagnosis(&mut self, now: Now) {
        self.status.leading_since.take_if(|_| self.state.lease.is_none());
        let decided = self.status.reason.as_ref().zip(self.observed.as_deref());
        let Some(mut diagnosis) = decided.and_then(|(reason, seen)| diagnose(reason, &self.view(seen, now))) else {
            return;
        };
        if let Some(last) = self.status.diagnosis.as_ref().filter(|last| last.code == diagnosis.code) {
            diagnosis.since = last.since;
        }
        if matches!(diagnosis.code, Code::Starting | Code::CrashRecovery | Code::Restarting | Code::Promoting) {
            self.status.leading_since = None;
        }
        // A warning in between, such as that of a lost standby, does not begin another term as the leader.
        if matches!(diagnosis.code, Code::Leading | Code::StandbyStalled) {
            let since = *self.status.leading_since.get_or_insert(now);
            if diagnosis.code == Code::Leading {
                diagnosis.since = since;
            }
        }
        let goes_on = matches!(decided, Some((Reason::StoppedWithForeignSystemId { .. }, _)));
        if diagnosis.code.severity() == Severity::Fatal && !goes_on {
            self.status.fatal.get_or_insert_with(|| diagnosis.clone());
        }
        self.status.diagnosis = Some(diagnosis);
    }

    /// Keeps the cause for the response to the request. The next decision replaces the diagnosis too soon for that.
    pub(super) fn record_dropped_request(&mut self, decision: &Decision, now: Now) {
        let drops = decision.housekeeping.iter().any(|task| matches!(task, Housekeeping::ClearFailover(_)));
        let Some(seen) = self.observed.as_deref().filter(|_| drops) else { return };
        let was_abandoned = matches!(decision.reason, Reason::SwitchoverAbandoned { .. });
        let lines = if was_abandoned && let Some(why) = diagnose(&decision.reason, &self.view(seen, now)) {
            why.cause.into_iter().chain(why.hint.map(|hint| format!("Hint: {hint}"))).collect()
        } else {
            let warning = decision.notes.iter().rfind(|note| note.level == NoteLevel::Warning);
            Vec::from_iter(warning.map(|note| note.text.clone()))
        };
        self.status.dropped_request = Some(DroppedRequest { at: now.mono, lines, was_abandoned });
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
        let known = self.observed.as_deref().zip(self.dcs.last_read.as_ref());
        report::report(&report::ReportInputs {
            setup: &self.setup,
            state: &self.state,
            seen: self.observed.as_deref(),
            last_read: self.dcs.last_read.as_ref(),
            slots_to_survive: known.and_then(|(seen, read)| slots::must_survive(&self.view(seen, now), &read.cluster)),
            job: self.job_view(),
            armed: self.fencing.armed,
            diagnosis: self.status.diagnosis.clone().unwrap_or_else(|| Diagnosis::new(Code::AgentStarting, now)),
            failed_reinitialize: self.status.failed_reinitialize.as_ref(),
            dropped_request: self.status.dropped_request.as_ref(),
            status_message: &self.status.message,
            next_cycle: now.mono + self.cycle_interval(),
        })
    }

    /// The member record at the end of an HA cycle, with what the data is worth now.
    pub(super) fn judged_member_record(&self, now: Now) -> Option<Member> {
        let view = self.view(self.observed.as_deref()?, now);
        let record = self.member_record()?;
        let data = view.cluster().map(|cluster| data::published_state(&view, cluster, self.status.reason.as_ref()));
        let stopped_at = record.stopped_for_pitr.and_then(|_| data::stopped_at(&view));
        Some(Member { data: data.or(record.data), stopped_at, ..record })
    }

    pub(super) fn member_record(&self) -> Option<Member> {
        let seen = self.observed.as_ref()?;
        let mut record = report::member(&self.setup, &self.state, seen, &self.job_view());
        let reason = self.status.reason.as_ref();
        let obstacle = reason.and_then(|reason| catch_up::obstacle(reason, &seen.postgres, &self.setup.settings));
        if let Some((last, _)) = &self.published.member {
            (record.data, record.stopped_at) = (last.data, record.stopped_for_pitr.and(last.stopped_at));
        }
        record.stuck = record.stuck.or(obstacle.map(|(_, cause)| cause));
        if self.dcs.last_read.as_ref().is_some_and(|read| read.cluster.removal(&self.setup.me.name).is_some()) {
            record.tags.0.insert("nosync".to_owned(), true.into());
        }
        Some(record)
    }
}
