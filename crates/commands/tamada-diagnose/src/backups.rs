//! The rules and sentences about backup tasks, which `tamadactl`, `doctor`, the dashboard and the events share.

use std::time::Duration;

use tamada_model::{Cluster, Code, Ctl, Wall, rough_duration};
use tamada_wire::backup_tasks::{BackupTasks, Outcome, Task};
use tamada_wire::events::one_line;
use tamada_wire::stanza::Ownership;
use tamada_wire::time::ZonedTime;

pub const EXPIRY_WAITS: &str =
    "no backup expires until a verification succeeds, or `backups verify --cancel` dismisses the failure";

/// What can be wrong with the repositories although every task succeeds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Problem {
    NotRestorable,
    Foreign,
    Damaged,
    Filling,
    ExpiryHeld,
}

impl Problem {
    pub const ALL: [Self; 5] = [Self::NotRestorable, Self::Foreign, Self::Damaged, Self::Filling, Self::ExpiryHeld];

    pub fn code(self) -> Code {
        [Code::NotRestorable, Code::ForeignHistory, Code::BackupDamaged, Code::RepositoryFilling, Code::ExpiryHeld]
            [self as usize]
    }

    /// The text of the event that ends it.
    pub fn end_text(self) -> &'static str {
        match self {
            Self::NotRestorable => "the newest archived commit can be restored again",
            Self::Foreign => "the stanza has only this cluster's history now",
            Self::Damaged => "the newest backup can be restored, and has no damaged pages",
            Self::Filling => "the repository has room again, or old backups expire",
            Self::ExpiryHeld => "old backups may expire again",
        }
    }

    /// `None` unless the primary has found this problem.
    pub fn text(self, tasks: &BackupTasks) -> Option<String> {
        let (check, expiry) = (tasks.check.as_ref()?, &tasks[Task::Expire]);
        let is_waiting = expiry.is_requested() && expiry.running.is_none();
        let is_held = check.expiry_held.is_some() || check.unrestorable.is_some();
        let text = match self {
            Self::NotRestorable => format!("the newest commit cannot be restored: {}", check.unrestorable.as_ref()?),
            Self::Foreign => check.foreign.clone()?,
            Self::Damaged => check.damaged.clone()?,
            Self::Filling if is_waiting || expiry.failure().is_some() || is_held => {
                format!("the repository is filling up, and no backup expires: {}", check.short_of_space.as_ref()?)
            }
            Self::Filling => return None,
            Self::ExpiryHeld => {
                let unverified = tasks[Task::Verify].failure().filter(|_| is_waiting);
                let why = check.expiry_held.as_deref().or(unverified.map(|_| "the last verification has failed"))?;
                format!("the agents expire no backup, so the repository grows: {why}")
            }
        };
        Some(one_line(&text))
    }

    pub fn remedy(self, tasks: &BackupTasks, ctl: Ctl<'_>) -> String {
        let [backup, backups, stanza] = ["backup", "backups", "backups stanza"].map(|verb| ctl.command(verb));
        match self {
            Self::NotRestorable if Task::ALL.into_iter().any(|task| task.is_backup() && tasks[task].is_requested()) => {
                format!("a backup is requested; follow it with: {backups}")
            }
            Self::NotRestorable => format!(
                "check that the repository is mounted, and that archive_command stores every segment there; then: \
                 {backup}"
            ),
            Self::Foreign => format!(
                "a restore by hand could bring back that other data; move this cluster to a stanza of its own: \
                 {stanza} --new NAME"
            ),
            Self::Damaged => format!(
                "remove the cause; for damaged pages, check the primary's disk, and switch over to a replica or rebuild \
                 those relations; then: {backup}"
            ),
            Self::Filling => format!("add space, or end what holds the expiry; see {backups}"),
            Self::ExpiryHeld => "fix that cause; old backups then expire after the next backup".to_owned(),
        }
    }
}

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

/// The cluster's claim on its stanza, unless no member has a stanza any more.
pub fn ownership<'a>(keys: &Cluster, tasks: &'a BackupTasks) -> Option<&'a Ownership> {
    tasks.ownership.as_ref().filter(|_| keys.members.values().any(|member| member.supports_pitr))
}

pub fn failure_code(task: Task) -> Code {
    if task == Task::Verify { Code::VerificationFails } else { Code::BackupFails }
}

pub fn failure(tasks: &BackupTasks, task: Task) -> Option<String> {
    let (last, error) = tasks[task].failure()?;
    Some(one_line(&format!("the {} on {} failed at {}: {error}", task.noun(), last.member, minute(last.ended_at))))
}

/// By a part of pgBackRest's error.
const REMEDIES: [(&str, &str); 3] = [
    (
        "[062]",
        "pgbackrest stop was run on that host; undo it there as postgres, with the --config and --stanza of \
         archive_command: pgbackrest start",
    ),
    (
        "advisory lock",
        "another backup runs, or an interrupted one still waits for its checkpoint; find 'pgBackRest [backup]' in \
         pg_stat_activity on the primary, and run CHECKPOINT or end that session",
    ),
    (
        ".lock': Resource temporarily unavailable",
        "another pgBackRest process holds that lock file, on the repository host if the error names one; if it hangs, \
         end it and its peer on the database host",
    ),
];

/// The remedy for an error of pgBackRest that has the same cause wherever it occurs.
pub fn pgbackrest_remedy(error: &str, ctl: Ctl<'_>) -> Option<String> {
    if let Some((_, remedy)) = REMEDIES.iter().find(|(quote, _)| error.contains(quote)) {
        return Some((*remedy).to_owned());
    }
    // Reads pgBackRest's error, which has its kind and the path only in its text.
    if ["Crypto", "Format"].iter().any(|kind| error.contains(&format!("[{kind}Error] unable to load info file"))) {
        return Some(format!(
            "give that host the repo1-cipher-pass and repo1-cipher-type of the others, and reload Tamada there; for a \
             repository that is not encrypted, run {}; otherwise the repository's info file is damaged",
            ctl.bare("backups setup")
        ));
    }
    let path =
        error.split_once("[13] Permission denied")?.0.rsplit('\'').nth(1).filter(|path| path.starts_with('/'))?;
    // Only an info file shows where the repository begins, and a recursive chown must not reach beyond it.
    let is_info = path.ends_with("/backup.info") || path.ends_with("/archive.info");
    let files = match path.rsplitn(4, '/').nth(3).filter(|_| is_info) {
        Some(repository) => format!("-R postgres: '{repository}/archive' '{repository}/backup'"),
        None => format!("postgres: '{path}'"),
    };
    Some(format!("see the owner with: namei -l '{path}'; if pgBackRest was run as root: sudo chown {files}"))
}

/// What to do about the failure of a task.
pub fn failure_hint(tasks: &BackupTasks, task: Task, ctl: Ctl<'_>) -> String {
    // pgBackRest's error for a label that does not follow the latest. Only labels of the same full backup are compared,
    // unless the new backup is a full one too.
    let error = tasks[task].failure().map_or("", |(_, error)| error);
    let was_clock_ahead = error.contains("[106]");
    // The agent's own stop file has to stay.
    let is_withheld = tasks.ownership.as_ref().is_some_and(|own| own.withheld);
    if let Some(remedy) = pgbackrest_remedy(error, ctl).filter(|_| !is_withheld) {
        return format!("{remedy}; then: {}", command(task, ctl));
    }
    let (remedy, next) = match task {
        Task::Diff | Task::Incr if was_clock_ahead => {
            ("an earlier backup is dated in the future; take a full one", Task::Full)
        }
        Task::Full if was_clock_ahead => ("correct the clock, or wait until the time of the latest label; then", task),
        Task::Verify => ("fix the cause, or take a new full backup; then", task),
        Task::Full | Task::Diff | Task::Incr | Task::Expire => ("fix the cause; then", task),
    };
    format!("{remedy}: {}", command(next, ctl))
}

pub fn running(tasks: &BackupTasks, task: Task) -> Option<String> {
    let claim = tasks[task].running.as_ref()?;
    let step = claim.step.clone().or_else(|| claim.percent.map(|percent| format!("{percent}%")));
    let step = step.map_or_else(String::new, |step| format!(": {step}"));
    Some(one_line(&format!("the {} runs on {}{step}", task.noun(), claim.member)))
}

/// The command that runs the task.
pub fn command(task: Task, ctl: Ctl<'_>) -> String {
    match task {
        Task::Full => ctl.command("backup"),
        Task::Diff => ctl.command("backup") + " --type diff",
        Task::Incr | Task::Expire => ctl.command("backup") + " --type incr",
        Task::Verify => ctl.command("backups verify"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_follows_from_the_error() {
        let denied = |path| format!("unable to open file '{path}' for read: [13] Permission denied HINT: 'x'");
        for (error, end) in [
            ("ERROR: [062]: stop file exists for stanza main".to_owned(), "pgbackrest start"),
            ("ERROR: [050]: unable to acquire pgBackRest advisory lock".to_owned(), "end that session"),
            ("lock on file '/l/main-archive.lock': Resource temporarily unavailable".to_owned(), "the database host"),
            ("repo1: [FormatError] unable to load info file '/r/archive.info'".to_owned(), "info file is damaged"),
            (denied("/backup/r/backup/main/backup.info"), "chown -R postgres: '/backup/r/archive' '/backup/r/backup'"),
            (denied("/mnt/backup/lock/main.lock"), "chown postgres: '/mnt/backup/lock/main.lock'"),
        ] {
            assert!(pgbackrest_remedy(&error, Ctl::new("main", None)).unwrap().ends_with(end), "{error}");
        }
        assert_eq!(pgbackrest_remedy("ERROR: [082]: WAL segment was not archived", Ctl::new("main", None)), None);
    }

    #[test]
    fn a_label_in_the_future_is_passed_with_a_full_backup() {
        for (error, command) in [("ERROR: [106]: new backup label", "backup main"), ("ERROR: [082]", "--type diff")] {
            let mut tasks = BackupTasks::default();
            tasks[Task::Diff].last = Some(Outcome { error: Some(error.to_owned()), ..Outcome::default() });
            assert!(failure_hint(&tasks, Task::Diff, Ctl::new("main", None)).ends_with(command));
        }
    }
}
