//! Starts, tracks and cancels jobs. At most one job runs at a time.

use tamada_model::{CloneSource, FailedReinitialize, Job, JobEnd, Mono, Now, ShutdownPosition, State};

use crate::rules::requests;
use crate::types::decision::Note;
use crate::types::state::BootstrapAttempt;
use crate::types::view::JobView;

use super::{Agent, Effect, JobId, RequestId};

#[derive(Clone, Debug)]
pub struct RunningJob {
    pub id: JobId,
    pub job: Job,
    pub since: Mono,
    pub state: Option<State>,
    pub shut_down: Option<ShutdownPosition>,
    /// The REST request that waits for the outcome.
    pub requested_by: Option<RequestId>,
    /// [`Effect::Cancel`] has been emitted for it.
    pub cancelled: bool,
}

impl Agent {
    pub(super) fn start(&mut self, job: Job, requested_by: Option<RequestId>, now: Now, effects: &mut Vec<Effect>) {
        assert!(self.running.is_none(), "only one job runs at a time");
        let id = self.next_job;
        self.next_job += 1;
        self.track_detachment(&job, None, now);
        if creates_cluster(&job) {
            self.state.bootstrap = BootstrapAttempt::new(now.mono);
        }
        let (job_, since) = (job.clone(), now.mono);
        self.running =
            Some(RunningJob { id, job: job_, since, state: None, shut_down: None, requested_by, cancelled: false });
        effects.push(Effect::Start(id, job));
    }

    pub(super) fn cancel(&mut self, effects: &mut Vec<Effect>) {
        if let Some(running) = self.running.as_mut().filter(|running| !running.cancelled) {
            running.cancelled = true;
            effects.push(Effect::Cancel(running.id));
        }
    }

    pub(super) fn job_progress(&mut self, id: JobId, state: Option<State>, shut_down: Option<ShutdownPosition>) {
        if let Some(running) = self.running.as_mut().filter(|running| running.id == id) {
            running.state = state.or(running.state);
            running.shut_down = shut_down.or(running.shut_down);
            self.cycle.requested = true;
        }
    }

    pub(super) fn job_ended(&mut self, id: JobId, end: JobEnd, now: Now, effects: &mut Vec<Effect>) {
        let Some(running) = self.running.take_if(|running| running.id == id) else {
            return;
        };
        if let Some(requested_by) = running.requested_by {
            effects.push(Effect::Reply(requested_by, requests::restart_reply(&end)));
        }
        self.track_detachment(&running.job, Some(&end), now);
        self.track_reinitialize(&running.job, &end, now);
        self.state.postgres.was_running = false;
        self.cycle.requested = true;
        self.cycle.observation_stale = true;
        self.fencing.promotion_unobserved |= self.makes_primary(&running.job);
        match &end {
            JobEnd::Failed(why) => {
                effects.push(Effect::Log(Note::error(format!("{} failed: {why}", self.state.job_name(&running.job)))));
                self.state.record_failure(&running.job, why);
                self.back_off_after_job(&running.job, now);
            }
            JobEnd::Deferred(why) => {
                effects.push(Effect::Log(Note::info(why.clone())));
                self.wait_a_second(now);
            }
            JobEnd::Done | JobEnd::StillStarting | JobEnd::Stopped(_) => self.retry.failed_jobs = 0,
            // A member that waits for the repository asks it again.
            JobEnd::ArchiveRead(answer) if answer.unread.is_some() && self.state.lease.is_none() => {
                self.wait_a_second(now);
            }
            JobEnd::PrePromoteRefused | JobEnd::HoldsKeptCommits | JobEnd::ArchiveRead(_) | JobEnd::Cancelled => {}
        }
        self.update_from_job_end(&running.job, &end, effects);
        if let Job::Upgrade(job) = &running.job {
            self.upgrade_job_ended(job, &end, running.cancelled);
        }
        self.repair_job_ended(&running.job, &end, now);
        if matches!(end, JobEnd::Done | JobEnd::StillStarting) {
            self.state.forget_failure();
        }
    }

    /// A failed reinitialization may be followed by a start on the old data, which a caller would take for success.
    fn track_reinitialize(&mut self, job: &Job, end: &JobEnd, now: Now) {
        match (job, end) {
            (Job::Reinitialize { .. }, JobEnd::Failed(error) | JobEnd::Deferred(error)) => {
                self.status.failed_reinitialize = Some(FailedReinitialize { error: error.clone(), at: now.wall });
            }
            (Job::Reinitialize { .. } | Job::Clone { .. }, JobEnd::Done | JobEnd::StillStarting) => {
                self.status.failed_reinitialize = None;
            }
            (_, _) => {}
        }
    }

    pub(super) fn job_view(&self) -> JobView {
        match &self.running {
            None => JobView::Idle,
            Some(running) => JobView::Running {
                job: running.job.clone(),
                since: running.since,
                state: running.state,
                shut_down: running.shut_down,
            },
        }
    }
}

/// Whether the job bootstraps the cluster, with initdb or by cloning a standby cluster's source.
fn creates_cluster(job: &Job) -> bool {
    matches!(job, Job::Bootstrap | Job::Clone { source: CloneSource::Remote(_), .. })
}
