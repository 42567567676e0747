//! Finds PostgreSQL's own explanation of a failed start or a crash.
//!
//! The postmaster outlives the agent, so the agent cannot read its output through a pipe. Messages are read from the
//! logging collector's file and from `postgresql.log_file`. Those that reached neither are obtained by repeating the
//! start with the output captured.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use tamada_model::PostgresConfig;
use tamada_process::pasteable;

use crate::Postgres;

/// The most output that is captured, or read from the end of a log file.
const MAX_OUTPUT: u64 = 1 << 20;
/// The collector may write its last lines after the postmaster has exited.
const COLLECTOR_POLLS: u32 = 20;
const COLLECTOR_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The options that make a repeated start log in the form that [`fatal_message`] reads.
pub(super) const READABLE_OUTPUT: [&str; 3] =
    ["--log_destination=stderr", "--lc_messages=C", "--log_min_messages=warning"];

/// A file in memory that takes the place of standard error. It cannot grow, so a server that keeps it does no harm.
pub(crate) struct CapturedOutput(File);

impl CapturedOutput {
    pub fn new() -> io::Result<Self> {
        let file = File::from(memfd_create("postmaster-stderr", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
        file.set_len(MAX_OUTPUT)?;
        fcntl_add_seals(&file, SealFlags::GROW)?;
        Ok(Self(file))
    }

    pub fn writer(&self) -> io::Result<File> {
        self.0.try_clone()
    }

    /// A pipe to `log_file` or else the agent's standard error, whose last lines arrive here once it is closed. Programs
    /// do the copying, because the server's log must not depend on the agent. They end with the pipe, and ignore the
    /// agent's terminal, which could suspend them and so block the server.
    pub fn copying_writer(&self, log_file: Option<&File>) -> io::Result<File> {
        let script = "trap '' HUP TTOU; if command -v tee && command -v tail; then \
                      exec 3>&2; tee /dev/stderr 2>&1 >&3 | tail -c 65536; fi; exec cat >&2";
        let (reader, writer) = io::pipe()?;
        let mut shell = tokio::process::Command::new("/bin/sh");
        if let Some(file) = log_file {
            shell.stderr(file.try_clone()?);
        }
        tamada_os::protection::withhold_from(shell.as_std_mut());
        shell.args(["-c", script]).current_dir("/").process_group(0).stdin(reader).stdout(self.writer()?).spawn()?;
        Ok(std::os::fd::OwnedFd::from(writer).into())
    }

    pub fn fatal_message(&self) -> Option<String> {
        fatal_message(read_from(&self.0, 0).ok()?.trim_end_matches('\0'))
    }
}

/// The files in which the server's messages may be, each with its length at one moment.
pub(super) type LogPositions = Vec<(PathBuf, u64)>;

impl Postgres {
    pub(super) async fn log_positions(&self) -> LogPositions {
        self.files_quick(|config| Ok(log_positions(config))).await.unwrap_or_default()
    }

    /// The fatal message that the server has written to a file since `before`.
    pub(super) async fn logged_fatal_message(&self, before: LogPositions) -> Option<String> {
        let start = |(path, length): (PathBuf, u64)| {
            let known = before.iter().find(|(known, start)| *known == path && *start <= length);
            (path, known.map_or(0, |(_, start)| *start))
        };
        let files: LogPositions = self.log_positions().await.into_iter().map(start).collect();
        for _ in 0..if files.is_empty() { 0 } else { COLLECTOR_POLLS } {
            let files = files.clone();
            let find = |(path, from): &(PathBuf, u64)| fatal_message(&read_from(&File::open(path).ok()?, *from).ok()?);
            if let Some(message) = self.files_quick(move |_| Ok(files.iter().find_map(find))).await.ok()? {
                return Some(message);
            }
            tokio::time::sleep(COLLECTOR_POLL_INTERVAL).await;
        }
        None
    }
}

/// The collector's file in the `stderr` format comes first, because it has the later messages.
fn log_positions(config: &PostgresConfig) -> LogPositions {
    let list = fs::read_to_string(config.data_dir.join("current_logfiles")).unwrap_or_default();
    let collected = list.lines().find_map(|line| Some(config.data_dir.join(line.strip_prefix("stderr ")?)));
    let paths = collected.into_iter().chain(config.log_file.clone());
    paths.filter_map(|path| fs::metadata(&path).ok().map(|metadata| (path, metadata.len()))).collect()
}

fn read_from(file: &File, from: u64) -> io::Result<String> {
    let end = file.metadata()?.len();
    let from = from.clamp(end.saturating_sub(MAX_OUTPUT), end);
    let mut bytes = vec![0; (end - from) as usize];
    file.read_exact_at(&mut bytes, from)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// These end a client's session or a WAL receiver, not the server.
const NOT_THE_CAUSE: [&str; 6] = [
    "the database system is ",
    "terminating ",
    "could not connect to the primary",
    "could not receive data from WAL stream",
    "could not start WAL streaming",
    "streaming replication receiver ",
];

/// These only sum up; the cause is in the `LOG` line before them.
const SUMMARIES: [&str; 3] = ["configuration file ", "could not load ", "could not create any "];

/// The last `FATAL` or `PANIC` message of the last start, with its `DETAIL` and `HINT`, on one line and without
/// `log_line_prefix`.
pub fn fatal_message(output: &str) -> Option<String> {
    let output = output.rfind("starting PostgreSQL").map_or(output, |at| &output[at..]);
    let lines: Vec<(&str, &str)> = output.lines().filter_map(severity_and_text).collect();
    let at = lines.iter().rposition(|(severity, text)| {
        ["FATAL", "PANIC"].contains(severity) && !NOT_THE_CAUSE.iter().any(|start| text.starts_with(start))
    })?;
    let is_summary = SUMMARIES.iter().any(|start| lines[at].1.starts_with(start)) && !lines[at].1.contains(": ");
    let cause = lines[..at].iter().rfind(|(severity, _)| is_summary && *severity == "LOG");
    let details = lines[at + 1..].iter().take_while(|(severity, _)| ["DETAIL", "HINT"].contains(severity));
    let quoted = [&lines[at]].into_iter().chain(details).chain(cause);
    Some(
        quoted.map(|(severity, text)| format!("{severity}: {}", without_secrets(text))).collect::<Vec<_>>().join(" | "),
    )
}

/// Reads the copied output, the server's log file, or the agent's standard error if that is a file.
pub(crate) fn last_crash(config: &PostgresConfig, copied: Option<&CapturedOutput>) -> Option<String> {
    let path = log_positions(config).into_iter().next().map_or("/proc/self/fd/2".into(), |(path, _)| path);
    let log = Some(path).filter(|path| path.is_file()).and_then(|path| File::open(path).ok());
    let mut files = copied.map(|output| &output.0).into_iter().chain(&log);
    files.find_map(|file| crash_message(read_from(file, 0).ok()?.trim_end_matches('\0')))
}

/// The postmaster's line about the last process that crashed, or that process's own message. The `DETAIL` is left out,
/// because it quotes the statement.
pub fn crash_message(output: &str) -> Option<String> {
    let output = output.rfind("starting PostgreSQL").map_or(output, |at| &output[at..]);
    let is_crash = |(severity, text): &(&str, &str)| {
        let Some((process, end)) = text.split_once(" (PID ") else { return false };
        let has_failed = process == "startup process" || !end.ends_with("exit code 1");
        *severity == "LOG" && !process.contains(':') && has_failed
    };
    let mut lines = output.lines().rev().filter_map(severity_and_text);
    let crash = lines.find(is_crash)?;
    let own = lines.take_while(|line| !is_crash(line)).take(20).find(|(severity, text)| match *severity {
        "FATAL" => crash.1.ends_with("exit code 1") && !NOT_THE_CAUSE.iter().any(|start| text.starts_with(start)),
        severity => severity == "PANIC",
    });
    Some(own.map_or(crash.1.to_owned(), |(severity, text)| format!("{severity}: {}", without_secrets(text))))
}

/// The message is shown without authentication, and PostgreSQL quotes whole commands, such as `ssl_passphrase_command`.
fn without_secrets(text: &str) -> String {
    let command = text.split_once("command \"").and_then(|(before, rest)| Some((before, rest.rsplit_once('"')?.1)));
    let text = command.map_or(text.to_owned(), |(before, after)| format!("{before}command \"…\"{after}"));
    pasteable::mask(&text)
}

/// PostgreSQL puts two spaces after the severity.
fn severity_and_text(line: &str) -> Option<(&str, &str)> {
    let (prefix, text) = line.split_once(":  ")?;
    let known = ["FATAL", "PANIC", "ERROR", "WARNING", "LOG", "DETAIL", "HINT"];
    Some((known.into_iter().find(|severity| prefix.ends_with(severity))?, text.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_is_found_among_other_messages() {
        let output = "\
            10:00:00 [1] FATAL:  an earlier start\n\
            10:00:01 [2] LOG:  starting PostgreSQL 15.8\n\
            10:00:01 [3] FATAL:  recovery aborted because of insufficient parameter settings\n\
            10:00:01 [3] DETAIL:  max_connections = 50 is a lower setting than on the primary server.\n\
            10:00:01 [4] FATAL:  the database system is starting up\n\
            10:00:01 [4] DETAIL:  Consistent recovery state has not been yet reached.\n\
            10:00:01 [2] LOG:  database system is shut down\n";
        let expected = "FATAL: recovery aborted because of insufficient parameter settings | DETAIL: max_connections \
                        = 50 is a lower setting than on the primary server.";
        assert_eq!(fatal_message(output).as_deref(), Some(expected));
        assert_eq!(fatal_message("FATAL:  an earlier start\nLOG:  starting PostgreSQL 15.8\n"), None);
    }

    #[tokio::test]
    async fn the_cause_of_a_crash_is_read_from_the_copied_output_without_the_statement() {
        let crash = "LOG:  server process (PID 7) was terminated by signal 6: Aborted\nDETAIL:  Failed process: x\n";
        assert_eq!(crash_message(crash).unwrap(), "server process (PID 7) was terminated by signal 6: Aborted");
        let (output, text) = (CapturedOutput::new().unwrap(), format!("PANIC:  No space\nFATAL:  no role\n{crash}"));
        io::Write::write_all(&mut output.copying_writer(None).unwrap(), text.as_bytes()).unwrap();
        let copied = async {
            while crash_message(&read_from(&output.0, 0).unwrap()).as_deref() != Some("PANIC: No space") {
                tokio::time::sleep(COLLECTOR_POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), copied).await.unwrap();
    }

    #[test]
    fn secrets_are_not_quoted() {
        let output = "FATAL:  command \"echo \"hunter2\"\" failed\nDETAIL:  host=a password=hunter2\n";
        let message = fatal_message(output).unwrap();
        assert!(message.starts_with("FATAL: command \"…\" failed") && !message.contains("hunter2"), "{message}");
    }

    #[test]
    fn a_summary_is_quoted_with_its_cause() {
        let output = "LOG:  invalid connection type \"hots\"\nCONTEXT:  line 1\nFATAL:  could not load pg_hba.conf\n";
        let expected = "FATAL: could not load pg_hba.conf | LOG: invalid connection type \"hots\"";
        assert_eq!(fatal_message(output).as_deref(), Some(expected));
    }
}
