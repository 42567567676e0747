//! Runs the operator's callback programs on start, stop, restart, reload and role change.
//!
//! The agent does not wait for a callback and ignores its exit code, but reports one that hangs. Only the latest event
//! matters: a new event kills the running callback and its children, and replaces any event that is still queued.
//! `on_reload` has a separate queue.

use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tamada_model::{Role, Wait};
use tamada_os::locked;
use tamada_process::runner::Runner;
use tamada_process::{child, shell_words, spawner, table};
use tokio::process::{Child, Command};
use tokio::sync::Notify;

use crate::lifecycle::Lifecycle;
use crate::supervisor::{Common, SharedConfig};
use crate::watch::Waits;

const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// An event for which a callback can be configured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Callback {
    OnStart,
    OnStop,
    OnRestart,
    OnReload,
    OnRoleChange,
}

impl Callback {
    pub fn text(self) -> &'static str {
        match self {
            Callback::OnStart => "on_start",
            Callback::OnStop => "on_stop",
            Callback::OnRestart => "on_restart",
            Callback::OnReload => "on_reload",
            Callback::OnRoleChange => "on_role_change",
        }
    }
}

/// Runs one process at a time, with at most one event waiting.
#[derive(Default)]
struct Queue {
    state: Mutex<QueueState>,
    changed: Notify,
}

#[derive(Default)]
struct QueueState {
    waiting: Option<Vec<String>>,
    has_worker: bool,
}

/// The operator's callback programs.
#[derive(Clone)]
pub struct Callbacks {
    config: SharedConfig,
    lifecycle: Lifecycle,
    runner: Runner,
    waits: Waits,
    events: Arc<Queue>,
    reloads: Arc<Queue>,
}

impl Callbacks {
    pub(crate) fn new(common: &Common, waits: &Waits) -> Self {
        Self {
            config: common.config.clone(),
            lifecycle: common.lifecycle.clone(),
            runner: common.runner.clone(),
            waits: waits.clone(),
            events: Arc::default(),
            reloads: Arc::default(),
        }
    }

    /// Runs the callback, if one is configured and no bootstrap is in progress.
    pub fn fire(&self, callback: Callback, role: Role) {
        if !self.record_callback(callback) {
            return;
        }
        let config = self.config.get();
        let Some(command) = config.callbacks.get(callback.text()) else { return };
        let Some(mut argv) = shell_words::split(command).filter(|argv| !argv.is_empty()) else {
            tracing::error!("Failed to execute {command}: a quote is not closed");
            return;
        };
        let role = if role == Role::Promoted { Role::Primary } else { role };
        argv.extend([callback.text(), role.text(), config.scope.as_str()].map(str::to_owned));
        tracing::debug!(target: "patroni.postgresql.callback_executor", "CallbackExecutor.call({argv:?})");
        match callback {
            Callback::OnReload => self.reloads.submit(argv, self),
            Callback::OnStart | Callback::OnStop | Callback::OnRestart | Callback::OnRoleChange => {
                self.events.submit(argv, self);
            }
        }
    }

    /// Records that a callback event occurred. Returns `false` during a bootstrap, when callbacks are suppressed.
    fn record_callback(&self, callback: Callback) -> bool {
        let is_allowed = !self.lifecycle.bootstrap.with(|bootstrap| bootstrap.is_running);
        match callback {
            Callback::OnStart | Callback::OnStop | Callback::OnRestart | Callback::OnRoleChange => {
                self.lifecycle.with(|lifecycle| lifecycle.callback_called |= is_allowed);
            }
            Callback::OnReload => {}
        }
        is_allowed
    }
}

impl Queue {
    fn submit(self: &Arc<Self>, argv: Vec<String>, callbacks: &Callbacks) {
        let mut state = locked(&self.state);
        state.waiting = Some(argv);
        self.changed.notify_one();
        if !state.has_worker {
            state.has_worker = true;
            // The runner restarts a worker that panics, so `has_worker` stays true.
            callbacks.runner.spawn("callbacks", (Arc::clone(self), callbacks.waits.clone()), |(queue, waits)| {
                Box::pin(queue.run_worker(waits))
            });
        }
    }

    /// Runs until no event is waiting and no callback is running.
    async fn run_worker(&self, waits: &Waits) {
        let mut running: Option<(Child, Vec<String>)> = None;
        loop {
            if let Some(argv) = self.take() {
                if let Some((child, old)) = running.take() {
                    kill(child, &old).await;
                }
                running = start(argv).await;
            }
            let Some((child, _)) = &mut running else {
                if self.stop_if_idle() {
                    return;
                } else {
                    continue;
                };
            };
            let pid = child.id().unwrap_or_default().cast_signed();
            tokio::select! {
                _ = child.wait() => running = None,
                // This wait has no limit, because a callback may run for as long as the role lasts.
                _ = waits.program_stalls(pid, Wait::Callback) => {}
                () = self.changed.notified() => {}
            }
        }
    }

    fn take(&self) -> Option<Vec<String>> {
        locked(&self.state).waiting.take()
    }

    /// Returns whether the worker may exit. This is decided under the lock, so that no event is missed.
    fn stop_if_idle(&self) -> bool {
        let mut state = locked(&self.state);
        state.has_worker = state.waiting.is_some();
        !state.has_worker
    }
}

async fn start(argv: Vec<String>) -> Option<(Child, Vec<String>)> {
    let (program, rest) = argv.split_first()?;
    let mut command = Command::new(program);
    command.args(rest).stdin(Stdio::null());
    match spawner::spawn(command).await {
        Ok(child) => Some((child, argv)),
        Err(error) => {
            tracing::error!("Failed to execute {argv:?}: {error}");
            None
        }
    }
}

/// Suspends the process first, so that it cannot fork while its descendants are listed.
async fn kill(mut running: Child, argv: &[String]) {
    let Some(pid) = running.id().and_then(|pid| Pid::from_raw(pid as i32)) else { return };
    // Any of the processes may have exited already.
    let _ = kill_process(pid, Signal::STOP);
    child::kill_all(&table::descendants(pid.as_raw_nonzero().get()));
    if kill_process(pid, Signal::KILL).is_ok() {
        tracing::warn!("Killed {argv:?} because it was still running");
    }
    // A process that hangs in the kernel must not hold up the next event.
    let _ = tokio::time::timeout(KILL_TIMEOUT, running.wait()).await;
}
