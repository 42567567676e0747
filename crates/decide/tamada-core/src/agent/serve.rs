//! Serves operators' requests between cycles. A request is never served on a view older than itself: a reinitialize
//! must not remove data on the strength of a leader that is gone.

use tamada_model::{Job, Now, Reply};

use crate::rules::requests;
use crate::types::state::{Rewind, StateUpdate};

use super::{Agent, Effect, PendingRequest};

impl Agent {
    /// Nothing is served on an observation from before the end of a job.
    ///
    /// After a rewind, for example, that observation still shows the old standby. A restart would start the rewound
    /// data, which has no `standby.signal`, as a second primary.
    pub(super) fn serve_requests(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if self.cycle.observation_stale {
            return;
        }
        while let Some(pending) = self.pending.pop_front() {
            let Some(seen) = self.observed.take_if(|_| pending.observed) else {
                return self.pending.push_front(pending);
            };
            let busy = self.running.as_ref().map(|running| self.state.job_name(&running.job));
            let answer = requests::serve(&self.view(&seen, now), &pending.request, busy.as_deref());
            self.observed = Some(seen);
            let id = pending.id;
            match answer {
                requests::Response::Reply(reply) => effects.push(Effect::Reply(id, reply)),
                requests::Response::Note(reply, note) => {
                    effects.push(Effect::Log(note));
                    effects.push(Effect::Reply(id, reply));
                }
                requests::Response::SetScheduledRestart(plan) => {
                    let (status, text) = match &plan {
                        Some(_) => (202, "Restart scheduled"),
                        None => (200, "scheduled restart deleted"),
                    };
                    self.state.scheduled_restart = plan;
                    self.cycle.requested = true;
                    effects.push(Effect::Reply(id, Reply::text(status, text)));
                }
                requests::Response::Restart(job) => self.restart(id, job, now, effects),
                requests::Response::Reinitialize(job) => {
                    self.state.divergence.rewind = Rewind::Unchecked;
                    self.start(job, None, now, effects);
                    effects.push(Effect::Reply(id, Reply::text(200, "reinitialize started")));
                    self.cycle.requested = true;
                }
                requests::Response::CancelFirst => {
                    self.cancel(effects);
                    let urgent = self.running.is_some();
                    return self.pending.push_front(PendingRequest { urgent, ..pending });
                }
            }
        }
    }

    /// If a request has cancelled a job, serves it before the agent can start another. Returns whether it started a
    /// job.
    pub(super) fn serve_urgent(&mut self, now: Now, effects: &mut Vec<Effect>) -> bool {
        let idle = self.running.is_none();
        let Some(pending) = self.pending.front_mut().filter(|pending| idle && pending.urgent) else {
            return false;
        };
        pending.urgent = false;
        self.serve_requests(now, effects);
        self.running.is_some()
    }

    /// Starts the requested restart. The reply is sent when the job ends.
    fn restart(&mut self, id: super::RequestId, job: Job, now: Now, effects: &mut Vec<Effect>) {
        if let Job::Restart { timeout } = &job {
            self.state.apply(&StateUpdate::StartTimeout(*timeout), now);
        }
        self.state.apply(&StateUpdate::Recovering, now);
        self.start(job, Some(id), now, effects);
        self.cycle.requested = true;
    }
}
