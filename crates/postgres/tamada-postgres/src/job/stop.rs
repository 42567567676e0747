//! Stops the server.
//!
//! A stop relies only on signals and on the process's exit. The disk is read only to find the end of the WAL, and the
//! stop does not wait for that read once the server has exited.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::FutureExt as _;
use rustix::process::Signal;
use tamada_model::{
    CheckpointFirst, ControlState, JobEnd, Mono, PgMajor, Role, ShutdownPosition, State, Stop, StopMode, Wait,
};
use tamada_net::error_chain::chain;
use tamada_os::clock::{Deadline, mono};
use tamada_process::{child, shell_words};

use super::backlog::Preparation;
use super::{JobHandle, JobProgress, Outcome};
use crate::callbacks::Callback;
use crate::inspect::control;
use crate::local_wal::waldump;
use crate::process::postmaster::Postmaster;
use crate::process::sessions::{self, Suspended};
use crate::{PgError, Postgres};

/// Whether this stop runs the `on_stop` callback.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RunCallback {
    Yes,
    /// The stop is part of a restart or of a larger job.
    No,
}

impl Postgres {
    pub(super) async fn stop_job(&self, stop: &Stop, handle: &JobHandle) -> Outcome {
        self.stop(stop, RunCallback::Yes, handle).await.map(JobEnd::Stopped)
    }

    /// Prepares a planned stop: runs a checkpoint and then `work`, while the server still accepts clients. Returns at
    /// once when the server exits, for example because it is fenced.
    pub async fn prepare_stop(&self, checkpoint_timeout: Option<Duration>, work: impl Future<Output = ()>) {
        let Some(postmaster) = self.postmaster() else { return };
        self.checkpoint_before_stop(Preparation::Thorough, checkpoint_timeout, &postmaster).await;
        tokio::select! {
            biased;
            () = postmaster.exited() => {}
            () = work => {}
        }
    }

    /// Fails only if the server is still running.
    pub(super) async fn stop(
        &self,
        stop: &Stop,
        callback: RunCallback,
        handle: &JobHandle,
    ) -> Result<Option<ShutdownPosition>, PgError> {
        let Some(postmaster) = self.0.process.discover().await? else {
            tracing::warn!("Postgresql is not running.");
            handle.report(JobProgress::NoClients);
            let position = self.position_after(stop, callback, handle).await;
            self.after_stop(None, handle);
            return Ok(position);
        };
        let role = self.role();
        if stop.checkpoint == CheckpointFirst::Yes && self.state() == State::Running {
            let preparation = if handle.is_planned_stop { Preparation::Thorough } else { Preparation::OneCheckpoint };
            self.checkpoint_before_stop(preparation, stop.timeout, &postmaster).await;
        }
        if callback == RunCallback::Yes {
            self.enter_state(State::Stopping, handle);
        }
        self.before_stop(handle).await;
        if handle.is_planned_stop {
            tokio::time::sleep(ROUTER_NOTICE).await;
        }
        self.0.connector.close_connections();
        self.0.stalls.expect_exit(postmaster.pid);
        if let Err(error) = self.shut_down(stop, &postmaster, handle).await {
            self.enter_state(State::StopFailed, handle);
            return Err(error);
        }
        self.0.process.set_postmaster(None);
        let position = self.position_after(stop, callback, handle).await;
        self.after_stop(Some(role).filter(|_| callback == RunCallback::Yes), handle);
        Ok(position)
    }

    fn after_stop(&self, callback: Option<Role>, handle: &JobHandle) {
        if let Some(role) = callback {
            // The role may have been set to `demoted` during the stop, when the leader lock was released early.
            let role = if self.role() == Role::Demoted { Role::Demoted } else { role };
            self.enter_state(State::Stopped, handle);
            self.0.callbacks.fire(Callback::OnStop, role);
        } else if self.state() != State::Restarting {
            self.enter_state(State::Stopped, handle);
        }
    }

    /// Leaves the shutdown less to write. A failure does not prevent the stop.
    async fn checkpoint_before_stop(
        &self,
        preparation: Preparation,
        timeout: Option<Duration>,
        postmaster: &Postmaster,
    ) {
        let checkpoint = self.work_off_backlog(preparation, timeout);
        let limited = async {
            match timeout {
                Some(timeout) => {
                    tokio::time::timeout(timeout, checkpoint).await.unwrap_or(Err(PgError::TimedOut(timeout)))
                }
                None => checkpoint.await,
            }
        };
        tokio::select! {
            done = limited => {
                if let Err(error) = done {
                    tracing::error!("Exception during CHECKPOINT: {}", error.with_causes());
                }
            }
            () = postmaster.exited() => {}
        }
    }

    /// Runs the `before_stop` script ahead of the job that gets this handle, which then skips it.
    pub async fn run_before_stop(&self, handle: &mut JobHandle) {
        self.before_stop(handle).await;
        handle.has_run_before_stop = true;
    }

    /// Runs the `before_stop` script. The stop continues whatever its result.
    async fn before_stop(&self, handle: &JobHandle) {
        let config = self.config();
        let Some(line) = config.before_stop.as_ref().filter(|_| !handle.has_run_before_stop) else { return };
        let Some((program, args)) = shell_words::split(line).and_then(|args| Some((args.first()?.clone(), args)))
        else {
            return tracing::error!("before_stop script `{line}` is empty or has an unclosed quote");
        };
        let command = child::with_args(tokio::process::Command::new(program), &args[1..]);
        match child::run(command, &handle.cancel.watched_by(&self.0.waits, Wait::BeforeStop)).await {
            Ok(code) => tracing::info!("before_stop script `{line}` exited with {code}"),
            Err(error) => tracing::error!("before_stop script `{line}`: {}", chain(&error)),
        }
    }

    async fn shut_down(&self, stop: &Stop, postmaster: &Postmaster, handle: &JobHandle) -> Result<(), PgError> {
        let requested = match stop.mode {
            StopMode::Fast => sessions::request_fast_shutdown(postmaster).await.map(Some),
            StopMode::Immediate => postmaster.signal(Signal::QUIT).map(|()| None),
        };
        let sessions = requested.map_err(|error| signal_error(postmaster, &error))?;
        let timeout = match stop.mode {
            StopMode::Fast => stop.timeout,
            StopMode::Immediate => Some(stop.timeout.unwrap_or(QUIT_TIMEOUT)),
        };
        let deadline = timeout.map(Deadline::after);
        if self.await_exit(stop, postmaster, sessions, deadline, handle).await {
            handle.report_no_clients_unless_shut_down();
            return Ok(());
        }
        // This point is reached only after a timeout.
        let again = stop.timeout.unwrap_or_default();
        if stop.mode == StopMode::Fast {
            tracing::warn!("Timeout during postmaster stop, aborting Postgres.");
            send(postmaster, Signal::QUIT)?;
            if postmaster.exited_within(again).await {
                return Ok(());
            }
        }
        self.0.process.kill(postmaster).await;
        Ok(())
    }

    /// Waits for the postmaster to exit, and reports meanwhile when the last client is gone and when the WAL has ended.
    async fn await_exit(
        &self,
        stop: &Stop,
        postmaster: &Postmaster,
        sessions: Option<Suspended>,
        deadline: Option<Deadline>,
        handle: &JobHandle,
    ) -> bool {
        // Reading all processes would compete for the processors with the sessions that are exiting.
        let exits = sessions.as_ref().map(|sessions| sessions.exits().shared());
        let watching = async {
            if let Some((sessions, exits)) = sessions.zip(exits.clone()) {
                sessions.resume_when_signalled().await;
                Deadline::after(SESSIONS_EXIT_TIME).limit(exits).await;
            }
            self.watch_shutdown(stop, postmaster, handle).await
        };
        let expired = async {
            match deadline {
                Some(deadline) => tokio::time::sleep(deadline.left()).await,
                None => std::future::pending().await,
            }
        };
        let exited = async {
            if let Some(exits) = exits.clone() {
                Deadline::after(SESSIONS_EXIT_TIME).limit(exits).await;
            }
            match stop.mode {
                StopMode::Fast => self.await_fast_shutdown(postmaster).await,
                StopMode::Immediate => postmaster.exited().await,
            }
        };
        tokio::select! {
            () = exited => true,
            () = expired => false,
            never = watching => match never {},
        }
    }

    /// Never returns; the caller drops it when the server has exited.
    async fn watch_shutdown(&self, stop: &Stop, postmaster: &Postmaster, handle: &JobHandle) -> Infallible {
        let (pid, since) = (postmaster.pid, mono());
        // If the titles cannot be read, clients are assumed to remain.
        while self
            .0
            .files
            .disk
            .samples
            .run(READ_TIMEOUT, move || sessions::of(pid).next().is_some())
            .await
            .unwrap_or(true)
        {
            tokio::time::sleep(poll_interval(since)).await;
        }
        handle.report(JobProgress::NoClients);
        if stop.report_shutdown && stop.mode == StopMode::Fast {
            let position = self.await_shut_down().await;
            handle.report(JobProgress::ShutDown(position));
        }
        std::future::pending().await
    }

    /// Waits until `pg_control` says "shut down", after which no WAL is written. On a standby this never happens.
    pub(super) async fn await_shut_down(&self) -> ShutdownPosition {
        let since = mono();
        loop {
            let data_dir = self.data_dir();
            let state = self.0.files.disk.polls.run(READ_TIMEOUT, move || control::read_state(&data_dir)).await;
            if matches!(state, Ok(Ok(ControlState::ShutDown)))
                && let Some(position) = self.shutdown_position().await
            {
                return position;
            }
            tokio::time::sleep(poll_interval(since)).await;
        }
    }

    /// The position that was already reported, or else the one in the files. It is not needed after a restart or an
    /// immediate stop.
    async fn position_after(&self, stop: &Stop, callback: RunCallback, handle: &JobHandle) -> Option<ShutdownPosition> {
        let progress = *handle.progress.borrow();
        match progress {
            JobProgress::ShutDown(position) => Some(position),
            JobProgress::Working(_) | JobProgress::NoClients => match (stop.mode, callback) {
                (StopMode::Fast, RunCallback::Yes) => self.shutdown_position().await,
                (StopMode::Immediate, _) | (_, RunCallback::No) => None,
            },
        }
    }

    /// Where a cleanly stopped primary's WAL ends.
    async fn shutdown_position(&self) -> Option<ShutdownPosition> {
        self.0.wal.refresh_control(Deadline::after(READ_TIMEOUT)).await;
        let control = self.0.data.with(|data| data.control.clone())?;
        waldump::shutdown_position(&self.0.wal, &control).await
    }
}

/// A switchover's clients wait for each step of the shutdown, which usually takes tens of milliseconds.
pub(crate) fn poll_interval(since: Mono) -> Duration {
    (mono().since(since) / 16).clamp(Duration::from_millis(2), Duration::from_millis(20))
}

/// The time that routers get to learn of the stop. A server that shuts down refuses clients inside TLS, where a router
/// cannot retry.
const ROUTER_NOTICE: Duration = Duration::from_millis(50);
/// How long an immediate shutdown may take before the postmaster and its children are killed. The backends of a frozen
/// postmaster would keep writing forever. Crash recovery follows either way.
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Sessions that take longer to exit are watched for progress.
const SESSIONS_EXIT_TIME: Duration = Duration::from_secs(1);
/// pg_control is one small file.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// A shutdown also writes unlogged tables, which a plain `CHECKPOINT` skips.
pub(crate) fn checkpoint_before_shutdown(major: PgMajor) -> &'static str {
    if major >= PgMajor::of(19) { "CHECKPOINT (FLUSH_UNLOGGED)" } else { "CHECKPOINT" }
}

pub(super) fn send(postmaster: &Postmaster, signal: Signal) -> Result<(), PgError> {
    postmaster.signal(signal).map_err(|error| signal_error(postmaster, &error))
}

fn signal_error(postmaster: &Postmaster, error: &std::io::Error) -> PgError {
    tracing::warn!("pg_ctl stop failed");
    PgError::Misconfigured(format!("cannot send the stop signal to postmaster {}: {error}", postmaster.pid))
}

impl JobHandle {
    /// A server that has exited has no clients. A reported shutdown position must not be overwritten.
    fn report_no_clients_unless_shut_down(&self) {
        let progress = *self.progress.borrow();
        match progress {
            JobProgress::ShutDown(_) | JobProgress::NoClients => {}
            JobProgress::Working(_) => self.report(JobProgress::NoClients),
        }
    }
}
