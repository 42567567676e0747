//! A major upgrade in the event loop: its background task, and the ends of its jobs.

use tamada_model::{JobEnd, Now, UpgradeCheck, UpgradeJob};

use crate::rules::upgrade::wanted_task;
use crate::types::decision::Note;
use crate::types::state::{DivergenceCheckState, ProbeHistory, StartAttempt};
use crate::types::upgrade::{RunningTask, TaskEnd};

use super::{Agent, Effect};

impl Agent {
    /// Starts the task that should run, after cancelling one that should not. Without the DCS, a task runs on.
    pub(super) fn converge_task(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let wanted = match self.observed.as_ref().zip(self.cluster()) {
            _ if self.state.exit.shutting_down => None,
            Some((seen, cluster)) if !self.cycle.observation_stale => wanted_task(&self.view(seen, now), cluster),
            Some(_) | None => return,
        };
        if let Some(running) = &mut self.state.upgrade.task {
            if !running.cancelled && wanted.as_ref() != Some(&running.task) {
                running.cancelled = true;
                effects.push(Effect::Cancel(running.id));
            }
        } else if let Some(task) = wanted.filter(|_| self.running.is_none()) {
            let id = self.next_job;
            self.next_job += 1;
            self.state.upgrade.task = Some(RunningTask { id, task: task.clone(), cancelled: false });
            effects.push(Effect::Log(Note::info(format!("beginning the {}", task.text()))));
            effects.push(Effect::StartTask(id, task));
        }
    }

    pub(super) fn task_ended(&mut self, result: Result<UpgradeCheck, String>, now: Now, effects: &mut Vec<Effect>) {
        self.cycle.requested = true;
        self.cycle.observation_stale = true;
        let Some(RunningTask { task, cancelled: false, .. }) = self.state.upgrade.task.take() else { return };
        if let Err(error) = &result {
            effects.push(Effect::Log(Note::error(format!("{} failed: {error}", task.text()))));
        }
        self.state.upgrade.task_end = Some(TaskEnd { task, result, at: now.mono });
    }

    pub(super) fn upgrade_job_ended(&mut self, job: &UpgradeJob, end: &JobEnd, was_cancelled: bool) {
        self.state.upgrade.job_error = match end {
            JobEnd::Failed(error) if !was_cancelled => Some(error.clone()),
            _ => None,
        };
        self.state.start = StartAttempt::default();
        if *job == UpgradeJob::Exchange {
            self.state.postgres = ProbeHistory::default();
            self.state.divergence = DivergenceCheckState::default();
        }
    }
}
