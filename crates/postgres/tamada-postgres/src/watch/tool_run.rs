//! Runs a program that copies or restores data. Logs its command line and its output, and tracks its progress.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use tamada_model::{Mono, Progress, Wait};
use tamada_os::clock::mono;
use tamada_os::locked;
use tamada_process::child::ChildError;
use tamada_process::{child, pasteable};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::unix::pipe;
use tokio::process::Command;
use tokio::sync::watch;

use super::Waits;
use crate::PgError;
use crate::job::CancelToken;
use crate::process::tool_output::{self, Line};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);
const KEPT_LINES: usize = 20;
const KEPT_WARNINGS: usize = 3;
/// pgBackRest gives one for a file and one for its copy.
const MAX_CAUSES: usize = 2;
/// A longer line is split.
const MAX_LINE_LENGTH: u64 = 4096;
/// pgBackRest reports its progress only at the level `detail`. An option on its command line takes precedence.
const PGBACKREST_LEVEL: &str = "PGBACKREST_LOG_LEVEL_CONSOLE";

/// How a program ended.
#[derive(Debug)]
pub(crate) struct ToolExit {
    pub program: String,
    /// The exit code, or minus the signal that ended it.
    pub code: i32,
    /// The end of its output, with secrets masked.
    pub last_lines: Vec<String>,
    /// The Citus group, for the commands in its error.
    group: Option<i64>,
}

impl ToolExit {
    pub fn is_success(&self) -> bool {
        self.code == 0
    }

    /// # Errors
    /// The program failed. The error quotes its first error message, or else its last line.
    pub fn into_result(self) -> Result<(), PgError> {
        if self.is_success() {
            return Ok(());
        }
        let is_error =
            |line: &String| ["ERROR: ", "error: ", "FATAL: ", "ASSERT: "].iter().any(|level| line.contains(level));
        let quoted = self.last_lines.iter().position(is_error).map(|first| with_causes(&self.last_lines[first..]));
        let quoted = quoted.or_else(|| self.last_lines.last().cloned());
        let detail = crate::pgbackrest::s3_error::summary(&self.last_lines.join("\n"), self.group).or(quoted);
        let detail = detail.unwrap_or_else(|| "it printed nothing".to_owned());
        Err(PgError::Exited { tool: self.program, code: self.code.to_string(), detail })
    }
}

/// The first line. If that ends with a colon, its causes follow on the lines before the next message.
fn with_causes(lines: &[String]) -> String {
    let Some((first, rest)) = lines.split_first() else { return String::new() };
    let is_message = |line: &str| ["INFO: ", "WARN: ", "ERROR: "].iter().any(|level| line.starts_with(level));
    let causes = rest.iter().take_while(|line| first.ends_with(':') && !is_message(line)).take(MAX_CAUSES);
    let mut quoted: Vec<&str> = [first].into_iter().chain(causes).map(String::as_str).collect();
    quoted.dedup();
    quoted.join(" ")
}

/// The state of the program that is running.
#[derive(Clone)]
struct Run(Arc<Mutex<RunState>>);

/// Refers to a [`Run`] until that ends.
#[derive(Default)]
pub(crate) struct CurrentRun(Weak<Mutex<RunState>>);

struct RunState {
    program: String,
    started: Mono,
    bytes: Option<u64>,
    percent: Option<u8>,
    last_lines: VecDeque<String>,
    warnings: Vec<String>,
}

impl Waits {
    /// The progress of the program that is copying or restoring the data directory, if there is one.
    pub fn progress(&self) -> Option<Progress> {
        self.current_run().map(|run| run.progress())
    }

    /// Takes the size of the data directory as the progress of a program that reports none.
    pub(crate) fn record_size(&self, bytes: u64) {
        if let Some(run) = self.current_run() {
            let mut state = run.state();
            if state.bytes != Some(bytes) && state.percent.is_none() {
                self.record_progress_of(Wait::Script);
            }
            state.bytes = if state.percent.is_none() { Some(bytes) } else { state.bytes };
        }
    }

    fn current_run(&self) -> Option<Run> {
        self.current_run.with(|run| run.0.upgrade()).map(Run)
    }

    /// Runs the program until it exits, is cancelled or stalls. `label` precedes its command line in the log, and `started`
    /// gets its process group.
    pub(crate) async fn run_tool(
        &self,
        label: &str,
        command: Command,
        cancel: &CancelToken,
        started: impl FnOnce(i32),
    ) -> Result<ToolExit, PgError> {
        let run = Run::new(&command);
        self.current_run.set(CurrentRun(Arc::downgrade(&run.0)));
        let group = self.config.get().group();
        let exit = run.execute(label, command, group, cancel, started).await;
        self.current_run.set(CurrentRun::default());
        exit
    }

    /// Like [`child::run_collecting`], but tracks the progress that the program prints, and leaves those lines out.
    pub(crate) async fn run_tool_collecting(
        &self,
        command: Command,
        cancel: &CancelToken,
        started: impl FnOnce(i32),
    ) -> Result<child::Output, PgError> {
        let run = Run::new(&command);
        self.current_run.set(CurrentRun(Arc::downgrade(&run.0)));
        let keeps = |line: &[u8]| {
            let line = String::from_utf8_lossy(line);
            let is_progress = matches!(tool_output::classify(&line), Line::CopiedInAll { .. });
            if is_progress {
                run.state().read(&line);
            }
            !is_progress
        };
        tokio::select! {
            output = child::run_filtering(command, cancel, started, keeps) => Ok(output?),
            never = run.log_progress() => match never {},
        }
    }
}

/// Like [`Waits::run_tool`], for a program that is no part of a job. Its progress is not the member's. Returns its
/// first warnings.
pub(crate) async fn run_in_background(
    label: &str,
    command: Command,
    group: Option<i64>,
    cancel: &CancelToken,
    percent: &watch::Sender<Option<u8>>,
) -> Result<Vec<String>, PgError> {
    let run = Run::new(&command);
    let mut execution = std::pin::pin!(run.execute(label, command, group, cancel, |_| {}));
    loop {
        if let Ok(exit) = tokio::time::timeout(PROGRESS_INTERVAL, &mut execution).await {
            return exit?.into_result().map(|()| run.state().warnings.clone());
        }
        percent.send_replace(run.progress().percent);
    }
}

impl Run {
    async fn execute(
        &self,
        label: &str,
        mut command: Command,
        group: Option<i64>,
        cancel: &CancelToken,
        started: impl FnOnce(i32),
    ) -> Result<ToolExit, PgError> {
        tracing::info!("{label}: {}", pasteable::command_line(&command));
        let program = self.state().program.clone();
        if program == "pgbackrest" && std::env::var_os(PGBACKREST_LEVEL).is_none() {
            command.env(PGBACKREST_LEVEL, "detail");
        }
        let output = capture(&mut command).map_err(|source| PgError::NotRun { tool: program.clone(), source })?;
        // Ends when the pipe closes: after this call, if a process that the program left behind still writes.
        let relay = tokio::spawn(self.clone().relay(output));
        let code = tokio::select! {
            code = child::run_reporting_group(command, cancel, started) => code,
            never = self.log_progress() => match never {},
        };
        let _ = tokio::time::timeout(child::DRAIN_TIMEOUT, relay).await;
        let mut last_lines: Vec<String> = self.state().last_lines.drain(..).collect();
        let code = match code {
            Err(ChildError::Stalled(waited)) => {
                last_lines.push(format!("error: {waited}"));
                -libc::SIGTERM
            }
            other => other?,
        };
        let exit = ToolExit { program, code, last_lines, group };
        if exit.is_success() {
            tracing::info!("finished {}", self.progress());
        } else if !tracing::event_enabled!(tracing::Level::INFO) {
            exit.last_lines.iter().for_each(|line| tracing::error!("{}: {line}", exit.program));
        }
        Ok(exit)
    }

    fn new(command: &Command) -> Self {
        let program = Path::new(command.as_std().get_program()).file_name().unwrap_or_default();
        let program = program.to_string_lossy().into_owned();
        let state = RunState {
            program,
            started: mono(),
            bytes: None,
            percent: None,
            last_lines: VecDeque::new(),
            warnings: Vec::new(),
        };
        Self(Arc::new(Mutex::new(state)))
    }

    fn state(&self) -> MutexGuard<'_, RunState> {
        locked(&self.0)
    }

    fn progress(&self) -> Progress {
        let state = self.state();
        let elapsed = mono().since(state.started);
        Progress { program: state.program.clone(), bytes: state.bytes, percent: state.percent, elapsed }
    }

    async fn log_progress(&self) -> Infallible {
        loop {
            tokio::time::sleep(PROGRESS_LOG_INTERVAL).await;
            tracing::info!("progress of {}", self.progress());
        }
    }

    async fn relay(self, output: pipe::Receiver) {
        let (mut output, mut line) = (BufReader::new(output), Vec::new());
        while (&mut output).take(MAX_LINE_LENGTH).read_until(b'\n', &mut line).await.is_ok_and(|length| length > 0) {
            String::from_utf8_lossy(&line).split('\r').for_each(|part| self.state().read(part));
            line.clear();
        }
    }
}

impl RunState {
    fn read(&mut self, line: &str) {
        match tool_output::classify(line) {
            Line::CopiedInAll { bytes, percent } => (self.bytes, self.percent) = (Some(bytes), Some(percent.min(100))),
            Line::CopiedFile { bytes, percent } => {
                // Until the first report, `bytes` may hold the size of the directory.
                let before = self.percent.and(self.bytes).unwrap_or_default();
                (self.bytes, self.percent) = (Some(before.saturating_add(bytes)), Some(percent.min(100)));
            }
            Line::Detail(detail) => tracing::debug!("{}: {}", self.program, pasteable::mask(detail)),
            Line::Message("") => {}
            Line::Message(message) => {
                let message = pasteable::mask(message);
                tracing::info!("{}: {}", self.program, message.trim_start_matches(&format!("{}: ", self.program)));
                // A warning about an option comes before the log's settings apply, and so has no time.
                let warning = message.trim_start_matches("P00   ").strip_prefix("WARN: ").map(str::to_owned);
                let is_kept = |new: &String| self.warnings.len() < KEPT_WARNINGS && !self.warnings.contains(new);
                let warning = warning.filter(is_kept);
                self.warnings.extend(warning);
                if self.last_lines.len() == KEPT_LINES {
                    self.last_lines.pop_front();
                }
                self.last_lines.push_back(message);
            }
        }
    }
}

/// Sends stdout and stderr through one pipe, which keeps their order.
fn capture(command: &mut Command) -> io::Result<pipe::Receiver> {
    let (reader, writer) = io::pipe()?;
    command.stdout(writer.try_clone()?).stderr(writer);
    pipe::Receiver::from_owned_fd(reader.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_distinct_warnings_are_kept() {
        let run = Run::new(&Command::new("pgbackrest"));
        run.state().read("P00   WARN: early");
        for line in ["WARN: a", "INFO: b", "WARN: a", "WARN: c", "WARN: d", "WARN: e"] {
            run.state().read(&format!("2030-01-01 00:00:00.000 P00   {line}"));
        }
        assert_eq!(run.state().warnings, ["early", "a", "c"]);
    }

    #[test]
    fn an_error_that_ends_with_a_colon_is_quoted_with_its_causes() {
        for (output, quote) in [
            ("INFO: begin|ERROR: no file:|Format: a|Format: a|INFO: end", "ERROR: no file: Format: a"),
            ("ERROR: no file:|Missing: a|Checksum: b|more", "ERROR: no file: Missing: a Checksum: b"),
            ("ERROR: no file:|Missing: a|INFO: end", "ERROR: no file: Missing: a"),
            ("error: no space|removing the directory", "error: no space"),
            ("one|two", "two"),
        ] {
            let last_lines = output.split('|').map(str::to_owned).collect();
            let error =
                ToolExit { program: "tool".into(), code: 1, last_lines, group: None }.into_result().unwrap_err();
            assert_eq!(error.to_string(), format!("tool exited with code=1: {quote}"));
        }
    }
}
