//! The agent's task that starts the guard process and keeps it running.
//!
//! Each agent starts a guard from its own binary. The previous agent's guard is terminated once the new one is active.
//! A guard that exits, or does not acknowledge a command within a second, is replaced.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tamada_core::{Event, GuardState};
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::sync::{mpsc, watch};

use super::own_unit::SOCKET_VARIABLE;
use super::previous::PreviousGuard;
use super::process::Process;
use super::process_handle::ProcessHandle;
use super::run::wake_guard;
use super::shm::{Ack, Action, SharedMemory};
use super::shm_file::ShmFile;

/// A guard normally starts within milliseconds.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// A guard normally acknowledges within milliseconds, but the machine may be busy.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// The first wait for an acknowledgement; each further wait is twice as long.
const FIRST_POLL: Duration = Duration::from_millis(4);
/// The delay between two attempts to start a guard.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// State shared within the agent, between the supervisor and the writer of commands.
#[derive(Clone, Debug, Default)]
pub struct Channel {
    /// The number of the last command written.
    pub number: u64,
    /// The core has sent a command. Until then, the previous agent's deadline is in force.
    pub has_core_command: bool,
    /// The guard to wake after a command is written.
    pub guard: Option<Arc<ProcessHandle>>,
    /// The running postmaster, which the guard has to identify.
    pub postmaster: Option<Process>,
    /// The data directory without symbolic links, as resolved last.
    pub data_dir: PathBuf,
}

pub struct Supervisor {
    pub shm: SharedMemory,
    pub shm_file: ShmFile,
    pub program: OsString,
    pub channel: watch::Sender<Channel>,
    pub events: mpsc::Sender<Event>,
    pub previous: Vec<PreviousGuard>,
    /// The last command for which fencing was logged.
    pub fenced: u64,
    /// Whether the guard was last logged as armed.
    pub armed: bool,
    /// The state that was last reported to the core.
    pub reported: Option<GuardState>,
}

struct Guard {
    process: Arc<ProcessHandle>,
    data_dir: PathBuf,
}

impl Supervisor {
    pub async fn run(mut self) {
        // The core may still have the state of a guard that was switched off.
        self.report_state(GuardState::Starting).await;
        loop {
            match self.start().await {
                Ok(guard) => {
                    self.monitor(&guard).await;
                    self.report_state(GuardState::Starting).await;
                }
                Err(reason) => {
                    self.report_state(GuardState::Failed(reason)).await;
                    self.terminate_previous();
                    tokio::time::sleep(RESTART_DELAY).await;
                }
            }
        }
    }

    async fn report_state(&mut self, state: GuardState) {
        if self.reported.as_ref() == Some(&state) {
            return;
        }
        if let GuardState::Failed(reason) = &state {
            tracing::error!("{}", no_guard_message(reason));
        }
        self.reported = Some(state.clone());
        // The receiver is gone only when the process is about to end.
        let _ = self.events.send(Event::Guard(state)).await;
    }

    /// Returns when the guard has to be replaced.
    async fn monitor(&mut self, guard: &Guard) {
        tokio::select! {
            () = guard.process.exited() => tracing::error!("the guard has exited; starting a new one"),
            () = self.supervise(guard) => {}
        }
    }

    /// Follows the guard's acknowledgements. Returns when one is missing, or when the data directory has moved.
    async fn supervise(&mut self, guard: &Guard) {
        let mut updates = self.channel.subscribe();
        loop {
            let channel = updates.borrow_and_update().clone();
            if channel.data_dir != guard.data_dir {
                return tracing::info!(
                    "data_dir now resolves to {}; starting a new guard for it",
                    channel.data_dir.display()
                );
            }
            let Some(ack) = self.await_ack(&channel).await else {
                return tracing::error!(
                    "the guard did not acknowledge a command within {ACK_TIMEOUT:?}; starting a new one"
                );
            };
            let state = self.state(channel.postmaster);
            self.log_changes(ack, &state);
            if channel.has_core_command {
                self.terminate_previous();
            }
            self.report_state(state).await;
            // Cannot fail, because `self` holds the sender.
            let _ = updates.changed().await;
        }
    }

    /// `None` if the guard has not acknowledged the command and the postmaster in time.
    async fn await_ack(&self, channel: &Channel) -> Option<Ack> {
        let mut waited = Duration::ZERO;
        loop {
            let ack = self.shm.ack();
            let checked = self.shm.identification().map(|identification| identification.postmaster);
            if ack.received >= channel.number && (channel.postmaster.is_none() || checked == self.shm.postmaster()) {
                return Some(ack);
            }
            if waited >= ACK_TIMEOUT {
                return None;
            }
            let pause = waited.max(FIRST_POLL);
            tokio::time::sleep(pause).await;
            waited += pause;
        }
    }

    fn state(&self, postmaster: Option<Process>) -> GuardState {
        match self.shm.identification().filter(|identification| Some(identification.postmaster) == postmaster) {
            Some(found) if found.can_signal => {
                GuardState::Ready { postmaster: Some(found.postmaster.pid.cast_unsigned()) }
            }
            Some(found) if found.postmaster.is_running() => GuardState::Failed(format!(
                "it is not permitted to signal the postmaster (pid {})",
                found.postmaster.pid
            )),
            Some(_) | None => GuardState::Ready { postmaster: None },
        }
    }

    /// Once the core has sent its first command, the deadline of an earlier agent's guard is out of date.
    fn terminate_previous(&mut self) {
        if self.channel.borrow().has_core_command {
            self.previous.drain(..).for_each(PreviousGuard::terminate);
        }
    }

    /// Logs when the guard has fenced PostgreSQL, or has been armed or disarmed.
    fn log_changes(&mut self, ack: Ack, state: &GuardState) {
        if ack.fenced != self.fenced {
            self.fenced = ack.fenced;
            tracing::error!("the guard stopped PostgreSQL, because this agent did not renew the leader lock in time");
        }
        let armed = self.shm.command().is_some_and(|command| match command.action {
            Action::Fence { .. } => self.armed || matches!(state, GuardState::Ready { postmaster: Some(_) }),
            Action::Disarm | Action::Exit => false,
        });
        if armed != self.armed {
            self.armed = armed;
            match armed {
                true => tracing::info!("guard armed: it stops PostgreSQL if the leader lock is not renewed in time"),
                false => tracing::info!("guard disarmed"),
            }
        }
    }

    /// Returns when the new guard is active and the one before it has been killed.
    async fn start(&self) -> Result<Guard, String> {
        let text = |error: std::io::Error| format!("it could not be started: {error}");
        let data_dir = self.channel.borrow().data_dir.clone();
        let command = self.command(&data_dir).map_err(text)?;
        let mut starting = tamada_process::spawner::spawn_guard(command).await.map_err(text)?;
        let mut output_text = Vec::new();
        let reading = async {
            if let Some(output) = &mut starting.stdout {
                // After a read error, the output so far is evaluated below.
                let _ = output.read_to_end(&mut output_text).await;
            }
            // The process has forked the guard, and exits at once.
            let _ = starting.wait().await;
        };
        let in_time = tokio::time::timeout(START_TIMEOUT, reading).await.is_ok();
        let output_text = String::from_utf8_lossy(&output_text);
        let (identity, rest) = output_text.trim().split_once('\n').unwrap_or((output_text.trim(), ""));
        let process = parse_identity(identity).and_then(ProcessHandle::open);
        match (process, rest.strip_prefix("ready ")) {
            (Some(process), Some(protections)) => {
                Ok(Guard { process: self.register(process, identity, protections), data_dir })
            }
            (Some(process), None) if !in_time => {
                // It could otherwise become active at any later time.
                let _ = process.signal(Signal::KILL);
                Err(format!("it was not ready within {START_TIMEOUT:?}"))
            }
            (Some(_) | None, _) => Err(format!("it failed at startup: {rest}")),
        }
    }

    fn command(&self, data_dir: &Path) -> std::io::Result<Command> {
        // The running binary, even if its file has been replaced since.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("tamada").arg("guard").arg(&self.shm_file.path).arg(data_dir).arg(&self.program);
        command.env_clear().stdin(Stdio::from(self.shm_file.file.try_clone()?)).stdout(Stdio::piped());
        command.envs(std::env::var_os(SOCKET_VARIABLE).map(|socket| (SOCKET_VARIABLE, socket)));
        // A guard without the capabilities still fences PostgreSQL.
        let pass_capability = || crate::capabilities::pass_to_guard().or(Ok(()));
        // SAFETY: between fork and exec, this makes only system calls.
        unsafe { command.pre_exec(pass_capability) };
        Ok(command)
    }

    fn register(&self, process: ProcessHandle, identity: &str, protections: &str) -> Arc<ProcessHandle> {
        tracing::info!("guard started (pid {}); {protections}", identity.split(' ').next().unwrap_or(identity));
        let handle = Arc::new(process);
        let mut before = None;
        self.channel.send_modify(|channel| before = channel.guard.replace(handle.clone()));
        if let Some(before) = before {
            // The new guard has killed the one recorded as active. That may have been a different one: a guard that
            // became active but did not report in time.
            let _ = before.signal(Signal::KILL);
        }
        // A command may have been written while the guard was starting.
        wake_guard(&handle);
        handle
    }
}

/// Parses a pid and a start time: `4711 987654`.
fn parse_identity(identity: &str) -> Option<Process> {
    let (pid, started) = identity.split_once(' ')?;
    Some(Process { pid: pid.parse().ok()?, started: started.parse().ok()? })
}

pub fn no_guard_message(reason: &str) -> String {
    format!("no guard is active, so the primary would stay writable if this agent hung or died: {reason}")
}
