//! The sentences about backup tasks, which `tamadactl`, `doctor`, the dashboard and the events share.

use std::time::Duration;

use tamada_model::{Wall, rough_duration};
use tamada_wire::backup_tasks::{BackupTasks, Outcome, Task};
use tamada_wire::events::one_line;
use tamada_wire::time::ZonedTime;

pub const EXPIRY_WAITS: &str =
    "no backup expires until a verification succeeds, or `backups verify --cancel` dismisses the failure";

pub fn minute(at: Wall) -> String {
    format!("{} UTC", ZonedTime::utc(at).format("%Y-%m-%d %H:%M"))
}

pub fn duration(outcome: &Outcome) -> String {
    rough_duration(Duration::from_secs(outcome.seconds.max(1)))
}

/// `last restored on 2030-01-31 04:04 UTC, in 4 min`
pub fn last_restored(tasks: &BackupTasks) -> Option<String> {
    let last = tasks[Task::Verify].last_success.as_ref()?;
    Some(format!("last restored on {}, in {}", minute(last.ended_at), duration(last)))
}

pub fn failure(tasks: &BackupTasks, task: Task) -> Option<String> {
    let (last, error) = tasks[task].failure()?;
    Some(one_line(&format!("the {} on {} failed at {}: {error}", task.noun(), last.member, minute(last.ended_at))))
}

pub fn running(tasks: &BackupTasks, task: Task) -> Option<String> {
    let claim = tasks[task].running.as_ref()?;
    let step = claim.step.clone().or_else(|| claim.percent.map(|percent| format!("{percent}%")));
    let step = step.map_or_else(String::new, |step| format!(": {step}"));
    Some(one_line(&format!("the {} runs on {}{step}", task.noun(), claim.member)))
}

/// The arguments of `tamadactl` that run the task.
pub fn command(task: Task, scope: &str) -> String {
    match task {
        Task::Full => format!("backup {scope}"),
        Task::Diff => format!("backup {scope} --type diff"),
        Task::Incr | Task::Expire => format!("backup {scope} --type incr"),
        Task::Verify => format!("backups verify {scope}"),
    }
}
