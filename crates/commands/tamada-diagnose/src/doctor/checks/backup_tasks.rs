//! The check of the backups and verifications that the agents run, and of restored copies.

use tamada_config::restored::is_isolated;
use tamada_config::value_at;
use tamada_model::ManagedRepository;
use tamada_model::document::scalar_text;
use tamada_wire::backup_tasks::{BackupTasks, Task};
use tamada_wire::beside::CopyState;

use super::{Input, data};
use crate::backups::{
    EXPIRY_WAITS, Problem, command, failure, failure_code, failure_hint, last_restored, minute, pgbackrest_remedy,
    running,
};
use crate::doctor::finding::{Code, Findings, Severity};

/// A task may wait for others that take hours.
const OVERDUE_SECONDS: f64 = 24.0 * 3600.0;

pub fn backups(input: &Input<'_>, findings: &mut Findings) -> String {
    let tasks = BackupTasks::of(&input.cluster.keys);
    let running = Task::ALL.into_iter().filter(|task| task.is_backup()).find_map(|task| running(&tasks, task));
    super::stanza::ownership(input, &tasks, findings);
    let age = data::backups(input, running, findings);
    for problem in Problem::ALL {
        let Some(message) = problem.text(&tasks) else { continue };
        let cure = pgbackrest_remedy(&message, input.ctl).filter(|_| problem == Problem::NotRestorable);
        findings.add_as_event(problem.code(), message).hint(cure.unwrap_or_else(|| problem.remedy(&tasks, input.ctl)));
    }
    if let Some(why) = tasks.check.as_ref().and_then(|check| check.lost_backup.as_ref()) {
        let hint = format!("to see what can be restored: {}", input.ctl.command("backups"));
        findings
            .add(Severity::Note, Code::BackupDamaged, format!("an older backup cannot be restored: {why}"))
            .hint(hint);
    }
    let now = tamada_os::clock::now().wall;
    for task in Task::ALL {
        let (state, command) = (&tasks[task], command(task, input.ctl));
        let due = state.request.as_ref().map(|request| request.at).or(state.schedule.as_ref().map(|it| it.next));
        let due = due.map(|due| due.max(tasks.keep_until.filter(|_| task == Task::Expire).unwrap_or(due)));
        let may_run = input.cluster.settings.standby_cluster.is_none() && !tasks.is_stanza_withheld();
        let is_waiting = state.running.is_none() && may_run;
        if let Some(message) = failure(&tasks, task) {
            let hint = failure_hint(&tasks, task, input.ctl) + &input.caveat(tamada_model::Action::Backup);
            findings.add_as_event(failure_code(task), message).hint(hint);
        } else if let Some(due) = due.filter(|due| is_waiting && now.seconds_from(*due) > OVERDUE_SECONDS) {
            let hint = match task == Task::Expire {
                true if tasks[Task::Verify].failure().is_some() => EXPIRY_WAITS.to_owned(),
                true => "it waits for restores, clones and verifications; see tamadactl list and backups".to_owned(),
                false => format!("{command} shows what it waits for"),
            };
            let message = format!("the {} has been due since {}", task.noun(), minute(due));
            findings.warn(Code::BackupTaskOverdue, message).hint(hint);
        }
    }
    let passed = [age].into_iter().chain(last_restored(&tasks)).collect::<Vec<_>>().join("; ");
    findings.pass_if_empty(passed.clone());
    copies(input, findings);
    super::stanza::isolation(input, findings);
    passed
}

/// The finding for a cluster in which no member has a `backup` section.
pub fn not_configured(input: &Input<'_>, findings: &mut Findings) {
    let code = Code::BackupsNotConfigured;
    if lacks_backups(input) == Some(true) {
        let hint = format!(
            "{} --repo DIRECTORY; if you take snapshots or dumps instead, add --ignore {code}",
            input.ctl.command("backups setup")
        );
        let message = "there are no backups, and a replica repeats every mistake, such as a dropped table";
        findings.warn(code, message).hint(hint);
    } else {
        let setup = input.ctl.bare("backups setup");
        let message = format!("the age of the last backup is unknown; to set backups up, run {setup}");
        findings.add(Severity::Note, code, message);
    }
}

/// A leader that archives WAL is a sign of another tool. A standby cluster or an isolated copy has its source's data.
fn lacks_backups(input: &Input<'_>) -> Option<bool> {
    let server = super::server(input.leader()?.diagnostics.as_ref().ok()?).ok()?;
    let config = &input.cluster.keys.config.as_ref()?.value;
    let parameter = |name: &str| value_at(config, &format!("postgresql.parameters.{name}")).map(scalar_text);
    let discards_wal = parameter("archive_library").is_none_or(|library| library.is_empty())
        && parameter("archive_command").is_some_and(|it| ManagedRepository::is_placeholder("archive_command", &it));
    let has_source = input.cluster.settings.standby_cluster.is_some() || is_isolated(config);
    Some((!server.archives || discards_wal) && !has_source)
}

/// A copy takes as much space as the database, and is easily forgotten. A ready one can fail when no command watches.
fn copies(input: &Input<'_>, findings: &mut Findings) {
    for member in &input.cluster.members {
        let (name, Some(copy)) = (member.name.as_str(), &member.copy) else { continue };
        let has = |state| format!("{name} has a copy with the target {} in {}: {state}", copy.target, copy.directory);
        let message = match &copy.state {
            CopyState::Working { progress } => has(progress.clone()),
            CopyState::Ready { expires_at, .. } => has(format!("kept until {}", minute(*expires_at))),
            CopyState::Failed { error } => {
                format!("the copy on {name} with the target {} has failed: {error}", copy.target)
            }
            CopyState::Planned => continue,
        };
        let goal =
            if copy.has_failed() { "fix the cause and restore it again; or to forget it" } else { "to remove it now" };
        let hint = format!("{goal}: {} --discard", input.ctl.command("pitr"));
        findings.add(Severity::Note, Code::RestoredCopy, message).on(name).hint(hint);
    }
}
