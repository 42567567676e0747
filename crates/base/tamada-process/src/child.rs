//! Runs child programs: short ones with a timeout, and long ones until they are cancelled or make no
//! progress.
//!
//! A program must not outlive the agent, or the next agent would start the same work in the same directory. So each one
//! runs in a [`ProcessGroup`].

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};

use crate::group::ProcessGroup;
use crate::{foreign_variables, table};

/// How long a cancelled program may take to clean up.
const GRACE: Duration = Duration::from_secs(10);
/// The output ends later than the program only if that has left a process behind.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a program has no exit code.
#[derive(Debug, thiserror::Error)]
pub enum ChildError {
    #[error("{tool} could not be run")]
    NotRun {
        tool: String,
        #[source]
        source: io::Error,
    },
    #[error("timed out after {:.1} s", .0.as_secs_f64())]
    TimedOut(Duration),
    /// The program made no progress within its limit. The message says what it waited for.
    #[error("{0}")]
    Stalled(String),
    #[error("cancelled")]
    Cancelled,
}

/// Decides when a long program is ended.
pub trait Interrupt {
    /// A program is not started after a cancellation.
    fn is_cancelled(&self) -> bool;

    /// Returns when the program with this pid is to be ended, with the reason.
    fn interrupts(&self, pid: i32) -> impl Future<Output = ChildError> + Send;
}

#[derive(Debug, Clone)]
pub struct Output {
    /// The exit code, or minus the signal that ended it.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    pub fn ok(&self) -> bool {
        self.code == 0
    }
}

pub fn code(status: ExitStatus) -> i32 {
    use std::os::unix::process::ExitStatusExt as _;
    status.code().unwrap_or_else(|| -status.signal().unwrap_or_default())
}

/// A command with the C locale, no standard input, and no variable that is meant for others. Root gets here with `--validate-config`.
pub fn command(program: &Path) -> Command {
    let mut command = Command::from(tamada_os::privilege::command(program));
    for name in foreign_variables::inherited() {
        command.env_remove(name);
    }
    command.env("LANG", "C").env("LC_ALL", "C").stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// A shell that runs `line` in `directory`. It changes the directory itself, because a spawn that did so would block
/// the agent while that disk hangs.
pub fn shell_in(directory: &Path, line: &str) -> Command {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", r#"cd -P "$1" && exec /bin/sh -c "$2""#, "sh"]).arg(directory).arg(line);
    shell
}

/// Runs a short program and collects its output. It is killed at the timeout.
pub async fn output(mut command: Command, timeout: Duration) -> Result<Output, ChildError> {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let name = name(&command);
    let run = async {
        let (child, group) = ProcessGroup::spawn(command).await?;
        child.wait_with_output().await.inspect(|_| group.release())
    };
    match tokio::time::timeout(timeout, run).await {
        Err(_) => Err(ChildError::TimedOut(timeout)),
        Ok(Err(source)) => Err(ChildError::NotRun { tool: name, source }),
        Ok(Ok(output)) => Ok(Output {
            code: code(output.status),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }),
    }
}

fn name(command: &Command) -> String {
    command.as_std().get_program().to_string_lossy().into_owned()
}

/// Runs a long program until it exits, is cancelled or stalls, and returns the exit code. It inherits the agent's stdout
/// and stderr.
pub async fn run(command: Command, cancel: &impl Interrupt) -> Result<i32, ChildError> {
    run_reporting_group(command, cancel, |_| {}).await
}

/// Like [`run`], and calls `started` with the process group right after the spawn.
pub async fn run_reporting_group(
    command: Command,
    cancel: &impl Interrupt,
    started: impl FnOnce(i32),
) -> Result<i32, ChildError> {
    let (mut child, group, tool) = spawn(command, cancel, started).await?;
    wait(&mut child, group, tool, cancel).await
}

/// Like [`run_reporting_group`], and collects the output. A program that stalls has failed, with that as its last line.
pub async fn run_collecting(
    command: Command,
    cancel: &impl Interrupt,
    started: impl FnOnce(i32),
) -> Result<Output, ChildError> {
    run_filtering(command, cancel, started, |_| true).await
}

/// Like [`run_collecting`]. `keeps` gets each line of stderr as it arrives, and says whether it is collected.
pub async fn run_filtering(
    mut command: Command,
    cancel: &impl Interrupt,
    started: impl FnOnce(i32),
    keeps: impl Fn(&[u8]) -> bool,
) -> Result<Output, ChildError> {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let (mut child, group, tool) = spawn(command, cancel, started).await?;
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    let (out, err) = (child.stdout.take(), child.stderr.take());
    let reading = async { tokio::join!(read(out, &mut stdout, |_| true), read(err, &mut stderr, keeps)) };
    let ended = with_pipes(wait(&mut child, group, tool.clone(), cancel), reading).await;
    let [stdout, stderr] = [stdout, stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    match ended {
        Err(ChildError::Stalled(waited)) => {
            Ok(Output { code: -libc::SIGTERM, stdout, stderr: format!("{stderr}{tool}: error: {waited}\n") })
        }
        other => other.map(|code| Output { code, stdout, stderr }),
    }
}

/// Serves a program's pipes until it has `ended`, and then for at most `DRAIN_TIMEOUT`: a process that it has left
/// behind may keep them open.
pub(crate) async fn with_pipes<T>(ended: impl Future<Output = T>, pipes: impl Future) -> T {
    let (mut ended, mut pipes) = (pin!(ended), pin!(pipes));
    tokio::select! {
        _ = &mut pipes => {}
        ended = &mut ended => {
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, pipes).await;
            return ended;
        }
    }
    ended.await
}

/// Also returns the program's name.
async fn spawn(
    command: Command,
    cancel: &impl Interrupt,
    started: impl FnOnce(i32),
) -> Result<(Child, ProcessGroup, String), ChildError> {
    if cancel.is_cancelled() {
        return Err(ChildError::Cancelled);
    }
    let tool = name(&command);
    let spawned = ProcessGroup::spawn(command).await;
    let (child, group) = spawned.map_err(|source| ChildError::NotRun { tool: tool.clone(), source })?;
    started(group.id);
    Ok((child, group, tool))
}

async fn wait(
    child: &mut Child,
    group: ProcessGroup,
    tool: String,
    cancel: &impl Interrupt,
) -> Result<i32, ChildError> {
    tokio::select! {
        status = child.wait() => {
            group.release();
            status.map(code).map_err(|source| ChildError::NotRun { tool, source })
        }
        error = cancel.interrupts(group.id) => {
            terminate(child, &group, &tool).await;
            Err(error)
        }
    }
}

async fn read(stream: Option<impl tokio::io::AsyncRead + Unpin>, bytes: &mut Vec<u8>, keeps: impl Fn(&[u8]) -> bool) {
    use tokio::io::AsyncBufReadExt as _;
    let Some(mut stream) = stream.map(tokio::io::BufReader::new) else { return };
    // After a read error, keep what was read so far.
    while let Ok(length @ 1..) = stream.read_until(b'\n', bytes).await {
        let start = bytes.len() - length;
        if !keeps(&bytes[start..]) {
            bytes.truncate(start);
        }
    }
}

async fn terminate(child: &mut Child, processes: &ProcessGroup, tool: &str) {
    let pid = processes.id;
    tracing::info!("Terminating {tool}");
    let Some(group) = Pid::from_raw(pid) else { return };
    // The group may have exited already. A suspended process handles SIGTERM only when it continues.
    let _ = kill_process_group(group, Signal::TERM);
    let _ = kill_process_group(group, Signal::CONT);
    if tokio::time::timeout(GRACE, processes.wait(child)).await.is_err() {
        let descendants = table::descendants(pid);
        let _ = kill_process_group(group, Signal::KILL);
        kill_all(&descendants);
        // A process that hangs in the kernel runs no more code of its own.
        if tokio::time::timeout(GRACE, processes.wait(child)).await.is_err() {
            tracing::warn!("{tool} (pid {pid}) has not exited after SIGKILL; it probably waits for a disk or a mount");
        }
    }
}

/// SIGKILL to each; those already gone do not matter.
pub fn kill_all(pids: &[i32]) {
    signal_all(pids, Signal::KILL);
}

pub fn signal_all(pids: &[i32], signal: Signal) {
    for pid in pids.iter().filter_map(|pid| Pid::from_raw(*pid)) {
        let _ = rustix::process::kill_process(pid, signal);
    }
}

/// Appends arguments to an owned command.
pub fn with_args<S: AsRef<OsStr>>(mut command: Command, args: impl IntoIterator<Item = S>) -> Command {
    command.args(args);
    command
}
