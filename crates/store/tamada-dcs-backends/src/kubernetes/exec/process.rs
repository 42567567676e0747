//! One run of a credential plugin.

use std::convert::Infallible;
use std::io::{self, ErrorKind, IsTerminal as _};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, ChildStderr, Command};

use super::protocol::{ExecConfig, ExecError, InteractiveMode, Issued};

const TIMEOUT: Duration = Duration::from_secs(30);
/// On a terminal, the user may have to log in with a browser.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(300);
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_STDOUT: u64 = 1 << 20;
/// How much of the end of the standard error a message quotes.
const MAX_STDERR: usize = 1000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    /// A member's agent, which no user attends.
    Agent,
    /// Any other program, such as `tamadactl`.
    Tool,
}

impl Caller {
    pub(super) fn lends_stdin(self, config: &ExecConfig) -> bool {
        self == Caller::Tool && config.interactive_mode != InteractiveMode::Never && io::stdin().is_terminal()
    }
}

/// Blocks, and must not be called on a runtime's thread.
pub(super) fn run(config: &ExecConfig, caller: Caller) -> Result<Issued, ExecError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    config.parse_response(&runtime.block_on(output(config, caller))?)
}

async fn output(config: &ExecConfig, caller: Caller) -> Result<Vec<u8>, ExecError> {
    let mut child = spawn(config, caller)?;
    let (stderr, mut tail) = (child.stderr.take(), Vec::new());
    let is_attended = stderr.is_none();
    let timeout = if is_attended { LOGIN_TIMEOUT } else { TIMEOUT };
    // The end of the standard error is not awaited, because a daemon that the plugin starts may keep it open.
    let finished = tokio::select! {
        biased;
        never = keep_tail(stderr, &mut tail) => match never {},
        finished = tokio::time::timeout(timeout, finish(&mut child)) => finished,
    };
    let Ok(finished) = finished else {
        kill(child, is_attended).await;
        return Err(ExecError::TimedOut { timeout, stderr: quote(&tail) });
    };
    let (status, stdout) = finished?;
    if status.success() { Ok(stdout) } else { Err(ExecError::Failed { status, stderr: quote(&tail) }) }
}

fn spawn(config: &ExecConfig, caller: Caller) -> Result<Child, ExecError> {
    let is_interactive = caller.lends_stdin(config);
    if config.interactive_mode == InteractiveMode::Always && !is_interactive {
        return Err(ExecError::NoTerminal);
    }
    // A plugin that reads no input may still print the address at which to log in.
    let is_attended = is_interactive || caller == Caller::Tool && io::stderr().is_terminal();
    let mut command = Command::new(&config.command);
    // These variables may hold the cluster's passwords.
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("PATRONI_")) {
        command.env_remove(name);
    }
    command
        .args(config.args.iter().flatten())
        .envs(config.env.iter().flatten().map(|variable| (&variable.name, &variable.value)))
        .env("KUBERNETES_EXEC_INFO", config.request(is_interactive))
        .stdin(if is_interactive { Stdio::inherit() } else { Stdio::null() })
        .stdout(Stdio::piped())
        .stderr(if is_attended { Stdio::inherit() } else { Stdio::piped() })
        .kill_on_drop(true);
    // An attended plugin stays in the terminal's process group, where it can read input and gets Ctrl-C.
    if !is_attended {
        command.process_group(0);
    }
    tamada_os::protection::withhold_from(command.as_std_mut());
    command.spawn().map_err(|error| match error.kind() {
        ErrorKind::NotFound if exists(config) => ExecError::NoInterpreter,
        ErrorKind::NotFound => {
            let hint = config.install_hint.as_deref().unwrap_or("install it, or correct PATH or the kubeconfig file");
            ExecError::NotInstalled(hint.trim().to_owned())
        }
        _ => ExecError::Io(error),
    })
}

/// The system reports a missing interpreter as it does a missing program.
fn exists(config: &ExecConfig) -> bool {
    if config.command.components().count() > 1 {
        return config.command.is_file();
    }
    let own = config.env.iter().flatten().rfind(|variable| variable.name == "PATH");
    let path = own.map(|variable| variable.value.clone().into()).or_else(|| std::env::var_os("PATH"));
    std::env::split_paths(&path.unwrap_or_default()).any(|directory| directory.join(&config.command).is_file())
}

async fn finish(child: &mut Child) -> io::Result<(ExitStatus, Vec<u8>)> {
    let mut stdout = Vec::new();
    if let Some(pipe) = child.stdout.take() {
        pipe.take(MAX_STDOUT).read_to_end(&mut stdout).await?;
    }
    Ok((child.wait().await?, stdout))
}

async fn keep_tail(mut stderr: Option<ChildStderr>, tail: &mut Vec<u8>) -> Infallible {
    while let Some(pipe) = &mut stderr
        && let Ok(1..) = pipe.read_buf(tail).await
    {
        tail.drain(..tail.len().saturating_sub(MAX_STDERR));
    }
    std::future::pending().await
}

async fn kill(mut child: Child, is_attended: bool) {
    let group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    if let Some(group) = group.filter(|_| !is_attended) {
        let _ = kill_process_group(group, Signal::KILL);
    }
    drop(tokio::time::timeout(KILL_TIMEOUT, child.kill()).await);
}

/// One line that continues a message.
fn quote(stderr: &[u8]) -> String {
    let line = String::from_utf8_lossy(stderr).split_whitespace().collect::<Vec<_>>().join(" ");
    if line.is_empty() { line } else { format!(": {line}") }
}
