//! The check of the backups and verifications that the agents run.

use tamada_wire::backup_tasks::{BackupTasks, Task};

use super::{Input, data};
use crate::backups::{command, failure, last_restored, minute};
use crate::doctor::finding::{Code, Findings, Status};

/// A task may wait for others that take hours.
const OVERDUE_SECONDS: f64 = 24.0 * 3600.0;

pub fn backups(input: &Input<'_>, findings: &mut Findings) -> String {
    let (age, tasks) = (data::backups(input, findings), BackupTasks::of(&input.cluster.keys));
    let now = tamada_clock::now().wall;
    for task in Task::ALL {
        let (state, command) = (&tasks[task], command(task, input.scope));
        let due = state.request.as_ref().map(|request| request.at).or(state.schedule.as_ref().map(|it| it.next));
        let due = due.map(|due| due.max(tasks.keep_until.filter(|_| task == Task::Expire).unwrap_or(due)));
        let is_waiting = state.running.is_none() && input.cluster.settings.standby_cluster.is_none();
        if let Some(message) = failure(&tasks, task) {
            let (status, code, remedy) = match task == Task::Verify {
                true => (Status::Critical, Code::VerificationFails, "fix the cause, or take a new full backup"),
                false => (Status::Warning, Code::BackupFails, "fix the cause"),
            };
            findings.add(status, code, message).hint(format!("{remedy}; then: tamadactl {command}"));
        } else if let Some(due) = due.filter(|due| is_waiting && now.seconds_from(*due) > OVERDUE_SECONDS) {
            let hint = match task == Task::Expire {
                true => "it waits for restores, clones and verifications; see tamadactl list and backups".to_owned(),
                false => format!("tamadactl {command} shows what it waits for"),
            };
            let message = format!("the {} has been due since {}", task.noun(), minute(due));
            findings.add(Status::Warning, Code::BackupTaskOverdue, message).hint(hint);
        }
    }
    [age].into_iter().chain(last_restored(&tasks)).collect::<Vec<_>>().join("; ")
}
