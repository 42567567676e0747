//! Runs a shell command that must not outlive a lease.
//!
//! A frozen agent can kill nothing, so a supervisor (`tamada run-leased`) stands between it and the command. The agent
//! writes each new deadline to the supervisor's input. When that passes, or the input is closed, the supervisor kills
//! the command with all its descendants.

use std::ffi::OsString;
use std::io::{self, Read as _};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use rustix::process::{WaitOptions, getpid, set_child_subreaper};
use tamada_model::Mono;
use tamada_os::clock::{self, Deadline};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::child::{self, Output};
use crate::group::ProcessGroup;
use crate::table;

/// The subcommand that runs [`supervise`].
pub const COMMAND: &str = "run-leased";
/// The exit code of a command that the supervisor has killed, as with `timeout`.
pub const KILLED: u8 = 124;

const MAX_OUTPUT: u64 = 1 << 20;
/// Timers do not count the time in which the host is suspended, and leases do.
const CLOCK_INTERVAL: Duration = Duration::from_millis(50);
/// A process that hangs in the kernel does not exit, but runs no more code of its own.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the command until it exits, or until the `deadline` of the current lease passes or is `None`. Dropping the
/// future kills it too.
pub async fn run<L>(
    line: &str,
    variables: Vec<(String, String)>,
    mut lease: watch::Receiver<L>,
    deadline: impl Fn(&L) -> Option<Mono>,
) -> io::Result<Output> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("tamada").args([COMMAND, line]).envs(variables).process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut supervisor = crate::spawner::spawn(command).await?;
    let mut input = supervisor.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let (out, err) = (supervisor.stdout.take(), supervisor.stderr.take());
    let extending = async move {
        loop {
            let Some(until) = deadline(&lease.borrow_and_update()) else { break };
            let is_sent = input.write_u64(until.since_boot().as_millis() as u64).await.is_ok();
            if !is_sent || !matches!(timeout(clock::mono().until(until), lease.changed()).await, Ok(Ok(()))) {
                break;
            }
        }
        drop(input);
        sleep(2 * EXIT_TIMEOUT).await;
    };
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    let reading = async { tokio::join!(read(out, &mut stdout), read(err, &mut stderr)) };
    let ended = async {
        tokio::select! {
            status = supervisor.wait() => status.map(child::code),
            // A slow supervisor is left to finish: without it, nothing would kill the command.
            () = extending => Ok(i32::from(KILLED)),
        }
    };
    let code = child::with_pipes(ended, reading).await?;
    let [stdout, stderr] = [stdout, stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    Ok(Output { code, stdout, stderr })
}

async fn read(stream: Option<impl AsyncRead + Unpin>, bytes: &mut Vec<u8>) {
    if let Some(stream) = stream {
        // After a read error, keep what was read so far.
        let _ = stream.take(MAX_OUTPUT).read_to_end(bytes).await;
    }
}

pub fn supervise(arguments: Vec<OsString>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(run_until_deadline(arguments))) {
        Ok(code) => code.into(),
        Err(error) => {
            eprintln!("could not run /bin/sh: {error}");
            ExitCode::FAILURE
        }
    }
}

fn next_deadline() -> Option<Mono> {
    let mut bytes = [0; 8];
    io::stdin().read_exact(&mut bytes).ok()?;
    Some(Mono::new(Duration::from_millis(u64::from_be_bytes(bytes))))
}

async fn run_until_deadline(arguments: Vec<OsString>) -> io::Result<u8> {
    // The agent may have been frozen since it decided to run the command.
    let Some(first) = next_deadline().filter(|first| clock::mono() < *first) else { return Ok(KILLED) };
    let (sender, mut deadline) = watch::channel(first);
    // Ends with the supervisor, or with its input.
    std::thread::Builder::new().spawn(move || {
        while let Some(next) = next_deadline() {
            sender.send_replace(next);
        }
    })?;
    // A process that leaves the group, as under `timeout` or `setsid`, thus remains a descendant.
    set_child_subreaper(Some(getpid()))?;
    let (mut shell, group) =
        ProcessGroup::spawn_here(Command::new("/bin/sh").arg("-c").args(arguments).stdin(Stdio::null()))?;
    let expired = async {
        loop {
            let left = clock::mono().until(*deadline.borrow_and_update());
            if left.is_zero() || matches!(timeout(left.min(CLOCK_INTERVAL), deadline.changed()).await, Ok(Err(_))) {
                break;
            }
        }
    };
    let code = tokio::select! {
        status = shell.wait() => status.map(child::code).map(|code| (if code < 0 { 128 - code } else { code }) as u8),
        () = expired => Ok(KILLED),
    };
    drop(group);
    kill_descendants().await;
    code
}

async fn kill_descendants() {
    let limit = Deadline::after(EXIT_TIMEOUT);
    // The wait fails when no child is left.
    while let Some(exited) = rustix::process::wait(WaitOptions::NOHANG).ok().filter(|_| !limit.has_passed()) {
        if exited.is_none() {
            child::kill_all(&table::descendants(std::process::id().cast_signed()));
            sleep(Duration::from_millis(2)).await;
        }
    }
}
