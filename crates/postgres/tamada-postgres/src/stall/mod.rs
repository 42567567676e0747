//! Collects evidence that the disks and the server make progress, and reports the checks that are overdue.
//!
//! | Check | File |
//! |---|---|
//! | each file system completes a flushed write and an uncached read | `volumes.rs` |
//! | the postmaster answers a new connection | `connection.rs` |
//! | a new client logs in and runs a statement | `login.rs`, `backends.rs` |
//! | the databases in use admit a login | `databases.rs` |
//! | the server stays up | `crashes.rs` |
//! | the processes that write or replay WAL and checkpoints are not stopped; killed processes have exited | `processes.rs` |
//!
//! A check is only slow while what it queues behind makes progress, or waits for a CPU.
//!
//! A probe starts the checks and never waits for them. A check that hangs is not started again, so all of them together
//! keep one thread and a few connections. They write no table and no WAL.

mod backends;
mod connection;
mod crashes;
mod databases;
mod login;
mod processes;
mod volumes;
mod wait;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::Duration;

use tamada_model::{Awaited, Live, Lsn, Mono, Overdue, Probe, Role};
use tamada_os::clock::mono;
use tamada_process::runner::Runner;

use crate::address::Protocol;
use crate::connect::Connector;
use crate::disk::FileOps;
use crate::guarded::Guarded;
use crate::lifecycle::Lifecycle;
use crate::state::DataState;
use crate::supervisor::{Common, SharedConfig};
pub(crate) use backends::login_waits_for_lock;
pub(crate) use crashes::Crashes;
pub use databases::DatabaseDuty;
pub(crate) use databases::databases_in_use;
pub(crate) use login::Logins;
pub(crate) use processes::Killed;
use tamada_os::locked;
use wait::{Wait, Witness};

/// The least time between two rounds of checks. With a `loop_wait` of 1 s, every second HA cycle starts one.
const INTERVAL: Duration = Duration::from_millis(1500);
/// The same while a standby lacks WAL. If this member's disk is the cause, a check must show that before the standby
/// counts as stalled.
const INTERVAL_WHILE_REPLICATING: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Checks {
    disk: Wait,
    scan: Wait,
    connection: Wait,
    stopped: Wait,
    /// The postmaster has replaced its children after a crash, and no probe has counted that yet.
    has_reset: Arc<AtomicBool>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The thread's queue. The thread exists from the first round on.
    rounds: Option<mpsc::SyncSender<Round>>,
    last_round: Option<Mono>,
    /// The postmaster that the last round checked.
    postmaster: Option<i32>,
    connecting: Option<tokio::task::JoinHandle<()>>,
    killed: Killed,
}

/// What the thread checks.
struct Round {
    /// `None` closes the files of the checks, so that a volume without a server can be unmounted.
    data_dir: Option<PathBuf>,
    postmaster: Option<i32>,
    is_primary: bool,
}

impl Checks {
    fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    fn start_thread(&self, runner: Runner) -> Option<mpsc::SyncSender<Round>> {
        let (rounds, inbox) = mpsc::sync_channel::<Round>(1);
        let (disk, stopped, has_reset) = (self.disk.clone(), self.stopped.clone(), Arc::clone(&self.has_reset));
        let run = move || {
            let check_rounds = || {
                let mut volumes = volumes::Volumes::new(disk.clone());
                let mut auxiliary = processes::Auxiliary::new(stopped.clone());
                for round in &inbox {
                    volumes.check(round.data_dir.as_deref(), round.postmaster.is_some());
                    auxiliary.check(round.postmaster, round.is_primary);
                    has_reset.fetch_or(auxiliary.has_new_checkpointer(round.postmaster), Ordering::Relaxed);
                }
            };
            while !runner.run_per_use("stall-checks", check_rounds) {
                // The check that has panicked would count as a stall.
                disk.end();
                stopped.end();
            }
        };
        // Ends when the sender of `rounds` is dropped.
        let spawned = std::thread::Builder::new().name("stall".into()).stack_size(256 * 1024).spawn(run);
        spawned.inspect_err(|error| tracing::warn!("cannot start the thread that checks the disks: {error}")).ok()?;
        Some(rounds)
    }
}

/// The checks that notice a hung disk or server.
#[derive(Clone)]
pub struct Stalls {
    config: SharedConfig,
    files: FileOps,
    connector: Connector,
    lifecycle: Lifecycle,
    runner: Runner,
    data: Guarded<DataState>,
    checks: Arc<Checks>,
}

impl Stalls {
    pub(crate) fn new(common: &Common) -> Self {
        Self {
            config: common.config.clone(),
            files: common.files.clone(),
            connector: common.connector.clone(),
            lifecycle: common.lifecycle.clone(),
            runner: common.runner.clone(),
            data: common.data.clone(),
            checks: Arc::default(),
        }
    }

    /// Runs a blocking read of the data directory, which is overdue for as long as it hangs.
    pub(crate) fn timed_scan<T, F: FnOnce() -> T>(&self, data_dir: &Path, scan: F) -> impl FnOnce() -> T + use<T, F> {
        let (wait, awaited) = (self.checks.scan.clone(), Awaited::Read(data_dir.to_owned()));
        move || {
            wait.begin(awaited, Witness::None);
            let result = scan();
            wait.end();
            result
        }
    }

    pub(crate) fn record_killed(&self, killed: Killed) {
        self.checks.state().killed.extend(killed);
    }

    /// `flushed` is a primary's flush position, if it has just reported one.
    pub(crate) fn overdue(&self, flushed: Option<Lsn>) -> Vec<Overdue> {
        let mut state = self.checks.state();
        // The scan is many operations without a witness, so it counts only while the disks are not checked.
        let scan = Some(&self.checks.scan).filter(|_| state.postmaster.is_none());
        let others = [&self.checks.connection, &self.checks.stopped].into_iter().chain(scan);
        // With one reading of the clock, the same check has waited longest at every probe.
        let now = mono();
        let disk = self.checks.disk.overdue(flushed, false, now);
        let disk_is_late = disk.is_some();
        let others = others.filter_map(|wait| wait.overdue(None, disk_is_late, now));
        disk.into_iter().chain(others).chain(state.killed.overdue()).collect()
    }

    /// Adds a crash loop and failing logins to `overdue`. Returns when the server last showed that it serves clients.
    pub(crate) async fn check_service(&self, probe: &Probe, is_down: bool, overdue: &mut Vec<Overdue>) -> Option<Mono> {
        self.count_crashes(probe, is_down).await;
        self.check_login_if_due(probe);
        let (failure, passed_at) = self
            .connector
            .logins()
            .with(|logins| (logins.overdue().or(logins.databases.overdue()), logins.passed_at()));
        self.crashes(|crashes| {
            overdue.extend(crashes.overdue(mono()).or(failure));
            passed_at.filter(|_| !crashes.has_just_crashed())
        })
    }

    /// Starts a round of checks if one is due. The disks are checked while a server runs or is being started.
    pub(crate) fn start_stall_checks(&self, primary: Option<&Live>) {
        let lacks_wal = |live: &Live| {
            let mut standbys = live.replication.iter().filter(|sender| !sender.is_logical && sender.sync_priority > 0);
            standbys.any(|sender| sender.flushed < Some(live.wal_position()))
        };
        let interval = if primary.is_some_and(lacks_wal) { INTERVAL_WHILE_REPLICATING } else { INTERVAL };
        let is_login_late = self.connector.logins().with(|logins| logins.is_running());
        let checks = &self.checks;
        let (now, postmaster) = (mono(), self.connector.postmaster().map(|postmaster| postmaster.pid));
        let mut state = checks.state();
        if state.postmaster != postmaster {
            state.connecting.take().inspect(|task| task.abort());
            checks.connection.end();
            checks.stopped.end();
        } else if state.last_round.is_some_and(|last| now.since(last) < interval) {
            return;
        }
        (state.postmaster, state.last_round) = (postmaster, Some(now));
        let is_starting =
            matches!(self.lifecycle.state(), tamada_model::State::Starting | tamada_model::State::Restarting);
        let data_dir = (postmaster.is_some() || is_starting).then(|| self.files.data_dir());
        if state.rounds.is_none() && data_dir.is_some() {
            state.rounds = checks.start_thread(self.runner.clone());
        }
        if let Some(rounds) = &state.rounds {
            // The queue is full while a check hangs.
            let _ = rounds.try_send(Round { data_dir, postmaster, is_primary: self.lifecycle.role() == Role::Primary });
        }
        if let Some(pid) = postmaster.filter(|_| state.connecting.as_ref().is_none_or(|task| task.is_finished()))
            && (is_login_late || !backends::awaits_connections(pid))
        {
            let (host, port) = self.connector.local_address(Protocol::Sql);
            // Ends with the answer, or is aborted when the postmaster changes.
            state.connecting = Some(tokio::spawn(connection::check(host, port, pid, checks.connection.clone())));
        }
    }
}
