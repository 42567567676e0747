//! What the startup process of a server does, seen from outside, for the time in which it cannot be queried.

use std::time::Duration;

use tamada_process::table;

/// A standby that lacks WAL runs `restore_command` every few seconds, so a shorter run is not what holds it up.
pub(crate) const SLOW_COMMAND: Duration = Duration::from_secs(3);

pub(crate) struct StartupProcess {
    pub pid: i32,
    /// The WAL segment that it reads or waits for.
    pub segment: String,
    pub activity: Activity,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    Replaying,
    /// It runs `restore_command`.
    Restoring,
    /// Before a consistent state, PostgreSQL sleeps only when it has run out of WAL.
    OutOfWal,
}

/// `None` without a startup process, before it reads WAL, and with `update_process_title` off. May block, because a
/// process's title is read from its memory.
pub(crate) fn of(postmaster: i32) -> Option<StartupProcess> {
    table::children(postmaster).into_iter().find_map(|pid| {
        let segment = segment_in(&table::title(pid))?.to_owned();
        let activity = match table::stat(pid)?.sleeps {
            false => Activity::Replaying,
            true if table::children(pid).is_empty() => Activity::OutOfWal,
            true => Activity::Restoring,
        };
        Some(StartupProcess { pid, segment, activity })
    })
}

pub(crate) fn runs_slow_command(startup: i32) -> bool {
    table::children(startup).into_iter().filter_map(table::age).any(|age| age >= SLOW_COMMAND)
}

fn segment_in(title: &str) -> Option<&str> {
    let activity = table::process_type(title)?.strip_prefix("startup ")?.trim_start();
    let name = activity.strip_prefix("waiting for ").or_else(|| activity.strip_prefix("recovering "))?;
    name.split(' ').next().filter(|name| name.len() == 24)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_segment_is_read_from_the_title() {
        let segment = "000000020000000000000005";
        assert_eq!(segment_in(&format!("postgres: main: startup waiting for {segment}")), Some(segment));
        assert_eq!(segment_in(&format!("postgres: startup recovering {segment}")), Some(segment));
        assert_eq!(segment_in("postgres: main: startup"), None);
        assert_eq!(segment_in(&format!("postgres: main: archiver archiving {segment}")), None);
    }
}
