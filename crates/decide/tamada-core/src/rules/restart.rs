//! Restarts: whether the conditions of a request hold, and when a scheduled restart is due.

use std::time::Duration;

use tamada_model::{Action, Job, PgVersion, RestartConditions};

use crate::rules::fast_failover;
use crate::rules::schedule::{Due, due, format_timestamp};
use crate::types::decision::{Decision, Note, Reason};
use crate::types::state::StateUpdate;
use crate::types::view::View;

/// `Err`: the log line that says which condition does not hold.
pub fn conditions_hold(view: &View<'_>, conditions: &RestartConditions) -> Result<(), Note> {
    if conditions.role.is_some_and(|role| role != view.role()) {
        return Err(Note::info("not proceeding with the restart: host role mismatch"));
    }
    if let Some(wanted) = conditions.postgres_version.as_deref().and_then(PgVersion::parse)
        && view.live().is_some_and(|live| live.server_version >= wanted)
    {
        return Err(Note::info("not proceeding with the restart: postgres version mismatch"));
    }
    if conditions.restart_pending.is_some() && view.postgres().pending_restart.is_empty() {
        return Err(Note::info("not proceeding with the restart: pending restart flag is not set"));
    }
    Ok(())
}

pub fn job(view: &View<'_>, conditions: &RestartConditions) -> Job {
    Job::Restart { timeout: Some(timeout(view, conditions)) }
}

fn timeout(view: &View<'_>, conditions: &RestartConditions) -> Duration {
    conditions.timeout_seconds.map_or(view.settings.primary_start_timeout, Duration::from_secs)
}

enum Planned {
    Nothing,
    Later(Note),
    Cancel(Vec<Note>),
    Restart(Duration, Note),
}

pub enum ScheduledRestartStep {
    Restart(Box<Decision>),
    NoRestart(Vec<StateUpdate>, Vec<Note>),
}

pub fn scheduled_step(view: &View<'_>) -> ScheduledRestartStep {
    match planned(view) {
        Planned::Nothing => ScheduledRestartStep::NoRestart(Vec::new(), Vec::new()),
        Planned::Later(note) => ScheduledRestartStep::NoRestart(Vec::new(), vec![note]),
        Planned::Cancel(notes) => ScheduledRestartStep::NoRestart(vec![StateUpdate::DropScheduledRestart], notes),
        Planned::Restart(timeout, note) => {
            let restart = Decision::run(Job::Restart { timeout: Some(timeout) }, Reason::RestartInitiated)
                .update(StateUpdate::DropScheduledRestart)
                .update(StateUpdate::Recovering)
                .update(StateUpdate::StartTimeout(Some(timeout)))
                .note(note);
            ScheduledRestartStep::Restart(Box::new(restart))
        }
    }
}

fn planned(view: &View<'_>) -> Planned {
    let Some(plan) = view.state.scheduled_restart.as_ref().filter(|_| !view.settings.pause) else {
        return Planned::Nothing;
    };
    if let (Some(then), Some(now)) = (plan.postmaster_start_time, view.live().map(|live| live.postmaster_start_time))
        && then != now
    {
        let text =
            format!("Cancelling scheduled restart: postgres restart has already happened at {}", format_timestamp(now));
        return Planned::Cancel(vec![Note::info(text)]);
    }
    match due(Some(&plan.schedule), "restart", view.now.wall, view.settings.loop_wait) {
        Due::Unscheduled => Planned::Nothing,
        Due::Later(note) => Planned::Later(note),
        Due::Stale(note) => Planned::Cancel(vec![note]),
        Due::Now(_) if fast_failover::standby::may_have_to_vote(view) => {
            Planned::Later(Note::info("Postponing the scheduled restart: the leader's host does not answer"))
        }
        Due::Now(note) if let Some(blocker) = view.cluster().and_then(|cluster| cluster.blocker(Action::Restart)) => {
            Planned::Cancel(vec![note, Note::warning(format!("Cancelling scheduled restart: {}", blocker.cause))])
        }
        Due::Now(note) => match conditions_hold(view, &plan.conditions) {
            Ok(()) => Planned::Restart(timeout(view, &plan.conditions), note),
            Err(reason) => {
                let refusal = Note::warning("Scheduled restart: restart conditions are not satisfied");
                Planned::Cancel(vec![note, reason, refusal])
            }
        },
    }
}
