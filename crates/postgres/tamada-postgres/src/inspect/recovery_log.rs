//! Finds in PostgreSQL's log how far a recovery to a target came, and why it ended.

use std::path::PathBuf;

use tamada_model::{SegmentSize, WalBytes};

/// Options for the postmaster that send the messages read here to its stderr, in English.
pub(crate) const SERVER_OPTIONS: [&str; 4] =
    ["--logging_collector=off", "--log_destination=stderr", "--log_min_messages=warning", "--lc_messages=C"];

/// Why a recovery stopped without a promotion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecoveryEnd {
    /// The server has paused or shut down at the target.
    AtTarget,
    /// The archive has no more WAL, and the target has not come.
    EndOfWal,
    /// The target lies before the point at which the backup is consistent.
    TargetBeforeBackupEnd,
}

/// The facts from the log of one start.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct RecoveryLog {
    /// The target in PostgreSQL's words: a time, `XID 7`, `"name"`, `WAL location (LSN) "0/3000000"`.
    pub target: Option<String>,
    /// The last WAL segment that `restore_command` delivered.
    pub last_segment: Option<String>,
    /// The time of the last replayed commit. PostgreSQL logs it only when it has left the replay loop.
    pub last_commit: Option<String>,
    /// Where the replay stopped, such as `before commit of transaction 725, time …`.
    pub stopped_at: Option<String>,
    /// The first FATAL or PANIC message that is not a refused connection.
    pub fatal: Option<String>,
    pub end: Option<RecoveryEnd>,
}

impl RecoveryLog {
    pub fn read_line(&mut self, line: &str) {
        let after = |start: &str| line.split_once(start).map(|(_, rest)| rest.trim().to_owned());
        let segment = after("restored log file \"").and_then(|rest| Some(rest.split_once('"')?.0.to_owned()));
        self.last_segment = segment.filter(|name| !name.contains('.')).or(self.last_segment.take());
        self.target = after("starting point-in-time recovery to ").or(self.target.take());
        self.last_commit = after("last completed transaction was at log time ").or(self.last_commit.take());
        self.stopped_at = after("recovery stopping ").or(self.stopped_at.take());
        let fatal = after("FATAL: ").or_else(|| after("PANIC: "));
        self.fatal = self.fatal.take().or(fatal.filter(|message| !message.contains("the database system is ")));
        let ends = [
            ("shutdown at recovery target", RecoveryEnd::AtTarget),
            ("pausing at the end of recovery", RecoveryEnd::AtTarget),
            ("recovery ended before configured recovery target was reached", RecoveryEnd::EndOfWal),
            ("requested recovery stop point is before consistent recovery point", RecoveryEnd::TargetBeforeBackupEnd),
        ];
        self.end = ends.into_iter().find(|(message, _)| line.contains(message)).map(|(_, end)| end).or(self.end);
    }

    /// The segment after the last one that `restore_command` delivered, on the same timeline.
    pub fn missing_segment(&self, size: SegmentSize) -> Option<String> {
        let (timeline, start) = size.parse_file_name(self.last_segment.as_ref()?)?;
        Some(size.file_name(timeline, start + WalBytes::new(size.bytes())))
    }

    /// The location of a tablespace that could not be created, because its directory does not exist.
    pub fn missing_directory(&self) -> Option<PathBuf> {
        let (_, rest) = self.fatal.as_ref()?.split_once("directory \"")?;
        Some(PathBuf::from(rest.strip_suffix("\" does not exist")?)).filter(|path| path.is_absolute())
    }

    /// One sentence on why the recovery ended; `None` if the log does not say.
    pub fn explain(&self) -> Option<String> {
        let target = self.target.as_deref().map_or(String::new(), |target| format!(" {target}"));
        let Some(end) = self.end else { return self.fatal.as_ref().map(|fatal| format!("PostgreSQL: {fatal}")) };
        Some(match end {
            RecoveryEnd::AtTarget => {
                let place = self.stopped_at.as_ref().map_or(String::new(), |at| format!(" (replay stopped {at})"));
                format!("the recovery target{target} was reached{place}")
            }
            RecoveryEnd::EndOfWal => {
                let segment = match &self.last_segment {
                    Some(segment) => format!("the last WAL segment found is {segment}"),
                    None => "restore_command delivered no WAL".to_owned(),
                };
                let commit = match &self.last_commit {
                    Some(time) => format!("the last commit replayed is from {time}"),
                    None => "no commit was replayed".to_owned(),
                };
                format!("the archive ends before the recovery target{target}: {segment}, and {commit}")
            }
            RecoveryEnd::TargetBeforeBackupEnd => {
                format!("the recovery target{target} lies before the end of the restored backup")
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn explain(end: &str) -> Option<String> {
        let start = "LOG:  starting point-in-time recovery to 2030-01-01 00:00:00+00
            FATAL:  the database system is starting up
            LOG:  restored log file \"000000010000000000000004\" from archive
            LOG:  restored log file \"00000002.history\" from archive";
        let mut log = RecoveryLog::default();
        start.lines().chain(end.lines()).for_each(|line| log.read_line(line));
        log.explain()
    }

    #[test]
    fn the_missing_segment_depends_on_the_segment_size() {
        let log = RecoveryLog { last_segment: Some("00000002000000070000003F".into()), ..RecoveryLog::default() };
        let missing = |megabytes: u64| log.missing_segment(SegmentSize::new(megabytes << 20).unwrap());
        assert_eq!(missing(16).as_deref(), Some("000000020000000700000040"));
        assert_eq!(missing(64).as_deref(), Some("000000020000000800000000"));
    }

    #[test]
    fn the_ends_of_a_recovery_are_told_apart() {
        assert_eq!(explain(""), None);
        for (log, expected) in [
            (
                "LOG:  last completed transaction was at log time 2026-12-26 03:11:57+00
                 FATAL:  recovery ended before configured recovery target was reached",
                "the archive ends before the recovery target 2030-01-01 00:00:00+00: the last WAL segment found is \
                 000000010000000000000004, and the last commit replayed is from 2026-12-26 03:11:57+00",
            ),
            (
                "LOG:  recovery stopping before commit of transaction 725\nLOG:  shutdown at recovery target",
                "the recovery target 2030-01-01 00:00:00+00 was reached (replay stopped before commit of transaction 725)",
            ),
            (
                "FATAL:  requested recovery stop point is before consistent recovery point",
                "the recovery target 2030-01-01 00:00:00+00 lies before the end of the restored backup",
            ),
            ("FATAL:  could not locate a checkpoint record", "PostgreSQL: could not locate a checkpoint record"),
        ] {
            assert_eq!(explain(log).as_deref(), Some(expected));
        }
    }
}
