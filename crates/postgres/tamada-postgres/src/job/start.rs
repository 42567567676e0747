//! Starts the server.
//!
//! Nothing is written until the start is known to be possible: a port in use, a data directory of another version or an
//! interrupted rewind fails the job first. Then the agent writes the configuration, waits until the previous server's
//! shared memory is released, and launches the postmaster. Readiness is read from the pid file, so that no rejected
//! connections clutter the server log.

use std::collections::BTreeMap;
use std::net::{TcpListener, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{PendingRestart, PostgresConfig, Role, State, SyncNames};
use tamada_os::clock::Deadline;
use tamada_process::table;

use super::start_failure::{CapturedOutput, READABLE_OUTPUT};
use super::{JobHandle, Outcome, recovery_watch};
use crate::callbacks::Callback;
use crate::configure::parameters::{Parameters, raise_to_minimums};
use crate::configure::reload::CONF;
use crate::configure::{controlled, converge, files};
use crate::inspect::{data_dir, recovery_log};
use crate::markers::Marker;
use crate::process::launch::{self, Launch};
use crate::process::orphans;
use crate::process::pid_file::{self, PidFile, Status};
use crate::process::postmaster::Postmaster;
use crate::tools::Tool;
use crate::{PgError, Postgres, bootstrap_record, roles};

/// The outcome of a start that did not fail.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Started {
    Ready,
    /// The timeout has passed, and the server is still starting.
    StillStarting,
}

/// The options of a start.
pub(crate) struct Start {
    pub role: Role,
    /// `None`: `pg_ctl_timeout`.
    pub timeout: Option<Duration>,
    /// The callback to run when the server is ready. `None` keeps the one that is already pending, if any.
    pub callback: Option<Callback>,
    pub state: State,
}

impl Postgres {
    /// Starts the server with its existing recovery configuration, so that a crashed primary comes back as a primary.
    pub(super) async fn start_primary(
        &self,
        timeout: Duration,
        names: Option<SyncNames>,
        handle: &JobHandle,
    ) -> Outcome {
        if names.is_some() {
            self.0.conf.with(|conf| conf.sync_names = names);
        }
        let limit = Some(timeout).filter(|timeout| !timeout.is_zero());
        let start =
            Start { role: Role::Primary, timeout: limit, callback: Some(Callback::OnStart), state: State::Starting };
        self.start(start, handle).await.map(Into::into)
    }

    pub(super) async fn start(&self, start: Start, handle: &JobHandle) -> Result<Started, PgError> {
        self.0.connector.close_connections();
        if self.0.process.discover().await?.is_some() {
            tracing::error!("Cannot start PostgreSQL because one is already running.");
            self.enter_state(State::Starting, handle);
            return Ok(Started::StillStarting);
        }
        if let Err(error) = self.check_startable().await {
            self.enter_state(State::StartFailed, handle);
            return Err(error);
        }
        let config = self.config();
        let timeout =
            start.timeout.unwrap_or(if config.pg_ctl_timeout.is_zero() { MINUTE } else { config.pg_ctl_timeout });
        let deadline = Deadline::after(timeout);
        self.begin(&start, handle);
        let ended = self.start_or_fall_back(start.role, deadline, handle).await;
        self.finish_start(ended, handle).await
    }

    pub(super) async fn start_once(
        &self,
        role: Role,
        output: Option<&CapturedOutput>,
        deadline: Deadline,
        handle: &JobHandle,
    ) -> Result<Started, PgError> {
        let parameters = self.prepare(&self.config(), role).await?;
        if !role.is_primary() {
            self.0.histories.remove_partial_fork_segments().await?;
            self.0.histories.put_histories_aside_for_start().await?;
            let newest = self.0.wal.newest_history().await;
            self.0.data.with(|data| data.newest_history_at_start = newest);
        }
        let can_be_promoted = self.files(|config| Ok(data_dir::recovery_configured(&config.data_dir))).await?;
        let postmaster = self.launch(&parameters, output, deadline, handle).await?;
        if !can_be_promoted {
            // SQL cannot tell the end of crash recovery from a promotion, and a needless WAL switch counts as lag.
            self.0.server.with(|server| server.diverged_standbys_shut_out = Arc::new(().into()));
        }
        self.await_ready(&postmaster, deadline, handle).await
    }

    fn begin(&self, start: &Start, handle: &JobHandle) {
        self.0.lifecycle.with(|lifecycle| {
            lifecycle.role = start.role;
            lifecycle.pending_callback = start.callback.or(lifecycle.pending_callback);
        });
        self.0.conf.with(|conf| conf.pending_restart = PendingRestart::new());
        self.enter_state(start.state, handle);
    }

    /// Detects what would make a start fail or do harm, before anything is written.
    async fn check_startable(&self) -> Result<(), PgError> {
        let major = self.with_markers(move |config, markers| {
            if markers.find(Marker::Rewind).is_some() {
                return Err(PgError::Misconfigured(format!(
                    "pg_rewind was interrupted in {:?} and may have left a mixture of files: it has to be rewound or \
                     reinitialized before PostgreSQL can run there",
                    config.data_dir
                )));
            }
            check_port(config)?;
            Ok(data_dir::major(&config.data_dir))
        });
        let major = major.await?.ok_or_else(|| {
            PgError::Misconfigured("the data directory has no readable PG_VERSION: reinitialize this member".to_owned())
        })?;
        self.set_data_major(Some(major));
        let programs = self.tools().major();
        if major != programs {
            return Err(PgError::Misconfigured(format!(
                "the data directory was created by PostgreSQL {major}, but the programs in {} are version {programs}: set \
                 postgresql.bin_dir to version {major}'s programs",
                self.tools().location()
            )));
        }
        Ok(())
    }

    /// Writes the configuration files and creates the directories. Returns the parameters for the command line.
    pub(super) async fn prepare(&self, config: &Arc<PostgresConfig>, role: Role) -> Result<Parameters, PgError> {
        let _config_lock = self.0.configurator.lock_config().await?;
        if !role.is_primary() {
            // A standby does not use synchronous replication.
            self.0.conf.with(|conf| conf.sync_names = Some(SyncNames::off()));
        }
        self.0.configurator.reread_restored_hold();
        let mut parameters = self.0.configurator.wanted_parameters(config, role).await?;
        let wanted = parameters.clone();
        if !role.is_primary() {
            self.0.wal.refresh_control(Deadline::after(MINUTE)).await;
            let major = self.major();
            let control_data = self.0.data.with(|data| data.control.clone());
            if let Some(control_data) = control_data {
                let pending = raise_to_minimums(&mut parameters, &control_data, major);
                self.0.conf.with(|conf| conf.pending_restart = pending);
            }
        }
        let custom = self.0.lifecycle.custom_start();
        let recovery = match role.is_primary() {
            true => self.0.conf.with(|conf| conf.recovery.clone()),
            false => self.0.configurator.recovery_to_write().await.unwrap_or_default(),
        };
        let has_started_before = !self.0.conf.with(|conf| conf.last_good.record.parameters.is_empty());
        if has_started_before && custom.is_none() {
            self.0.configurator.remember_unmanaged_access(config, role).await;
        }
        let access = self.0.configurator.wanted_access(config, &wanted, role);
        let mut texts: BTreeMap<_, _> = access.iter().map(|(file, text)| (file.name(), text.clone())).collect();
        texts.insert(CONF, files::render(config, &wanted, &recovery));
        if custom.is_some_and(|custom| custom.without_hot_standby) {
            parameters.insert("hot_standby".into(), "off".into());
            // Only a hot standby needs its source's value, and the workers would start with the promotion.
            if config.is_isolated {
                parameters.insert(controlled::WORKERS.into(), "0".into());
            }
        }
        // Values raised for a standby go to the command line only, so that the file does not differ from what is wanted.
        let (written, restored) = (wanted.clone(), self.load_restored_access().await?);
        let loaded = self.files(move |config| {
            files::check_directories(config, &written)?;
            files::write_conf(config, &written, &recovery)?;
            match custom {
                Some(custom) => files::write_bootstrap_rules(config, custom.keeps_recovery)?,
                None => {
                    bootstrap_record::record_use(config)?;
                    files::clean_auto_conf(config)?;
                    files::write_access(config, &access)?;
                }
            }
            if let Err(error) = roles::access::write(config, &written, restored.as_ref()) {
                tracing::warn!("cannot update the agent's temporary access to restored data: {}", error.with_causes());
            }
            Ok(converge::fingerprint(&files::loaded_by_server(config)))
        });
        let loaded = loaded.await?;
        let addresses =
            crate::address::Addresses::new(config, parameters.get("unix_socket_directories").map(String::as_str));
        self.0.connector.addresses.set(addresses);
        self.0.lifecycle.with(|lifecycle| lifecycle.adopted_unfinished_bootstrap = false);
        self.0.conf.with(|conf| {
            (conf.reload.written, conf.reload.loaded) = (texts, Some(loaded));
            conf.launched_with = Some(wanted.clone());
            conf.record_written(wanted);
        });
        Ok(parameters)
    }

    async fn launch(
        &self,
        parameters: &Parameters,
        output: Option<&CapturedOutput>,
        deadline: Deadline,
        handle: &JobHandle,
    ) -> Result<Arc<Postmaster>, PgError> {
        let old_pid_file = self.files(|config| Ok(pid_file::read(&config.data_dir).map(PidFile::resolved))).await?;
        if !orphans::wait_gone(old_pid_file, deadline.left()).await {
            return Err(PgError::Misconfigured(
                "processes of the previous server still hold its shared memory: kill them".to_owned(),
            ));
        }
        let mut launch = self.launch_command(parameters).await?;
        let log_file = self.open_log_file().await;
        // An earlier attempt of this job may have committed already; a fence since then must still prevent this one.
        if handle.cancel.is_cancelled() || !handle.cancel.commit() {
            tracing::info!("PostgreSQL start cancelled.");
            return Err(PgError::Cancelled);
        }
        if let Some(output) = output {
            launch.args.extend(READABLE_OUTPUT.map(str::to_owned));
            launch.stderr = output.writer().ok();
        }
        launch.stderr = launch.stderr.or_else(|| self.0.stalls.crash_output(log_file.as_ref())).or(log_file);
        let program = launch.program.display().to_string();
        // This blocks the main thread, so that no fence can come between the commit and the postmaster that it must find.
        let pid = launch::launch(&launch).map_err(|source| PgError::NotRun { tool: program, source })?;
        tracing::info!("postmaster pid={pid}");
        let started = table::stat(pid).and_then(|stat| table::created_at(&stat)).unwrap_or_default();
        let started = tamada_model::Wall::from_micros(started * 1_000_000);
        let postmaster = Postmaster::watch(pid, started, None).map(Arc::new).ok_or_else(|| self.early_exit_error())?;
        self.0.process.set_postmaster(Some(Arc::clone(&postmaster)));
        Ok(postmaster)
    }

    async fn launch_command(&self, parameters: &Parameters) -> Result<Launch, PgError> {
        let data_dir = self.data_dir();
        let mut args = vec!["-D".to_owned(), data_dir.display().to_string()];
        args.push(format!("--config-file={}", self.conf_path().display()));
        args.extend(controlled::command_line(parameters));
        args.extend(self.0.conf.with(|conf| conf.recovery_options.clone()));
        args.extend(self.socket_option().await);
        let program = self.tools().file_name(Tool::Postgres).to_owned();
        let stale_pid = self.files(move |config| Ok(pid_file::stale_pid(&config.data_dir, &program))).await?;
        if let Some(pid) = stale_pid {
            tracing::info!("Telling pg_ctl that it is safe to ignore postmaster.pid for process {pid}");
        }
        let mut stderr = None;
        if self.captures_recovery_log() {
            // The log's first error counts as the cause of a failed recovery.
            self.remove_stale_socket_locks().await;
            args.extend(recovery_log::SERVER_OPTIONS.map(str::to_owned));
            let open =
                |config: &PostgresConfig| recovery_watch::open_for_server(&bootstrap_record::recovery_log(config));
            stderr = Some(self.files(open).await?);
        }
        let manages_repository = crate::pgbackrest::managed(&self.config()).is_some();
        Ok(Launch {
            program: self.tools().path(Tool::Postgres),
            args,
            ignore_pid: stale_pid,
            stderr,
            manages_repository,
        })
    }

    pub(super) fn captures_recovery_log(&self) -> bool {
        self.0.lifecycle.custom_start().is_some_and(|custom| custom.captures_log)
    }

    fn early_exit_error(&self) -> PgError {
        PgError::StartFailed { quote: None, changed: Vec::new() }
    }

    /// Waits until the pid file says "ready", the postmaster exits, or the deadline passes.
    async fn await_ready(
        &self,
        postmaster: &Arc<Postmaster>,
        deadline: Deadline,
        handle: &JobHandle,
    ) -> Result<Started, PgError> {
        let mut pause = FIRST_POLL_INTERVAL;
        loop {
            if self.pid_file_says_ready(postmaster.pid).await {
                return Ok(Started::Ready);
            }
            // A replica that lacks WAL needs the HA cycle, which can change its upstream or clone it again.
            if deadline.has_passed() || self.role() == Role::Replica && self.0.histories.is_out_of_wal() {
                return Ok(Started::StillStarting);
            }
            tokio::select! {
                () = postmaster.exited() => {
                    tracing::error!("postmaster is not running");
                    return Err(self.early_exit_error());
                }
                () = handle.cancel.cancelled() => return Err(PgError::Cancelled),
                () = tokio::time::sleep(pause) => pause = (pause * 3 / 2).min(MAX_POLL_INTERVAL),
            }
        }
    }

    async fn pid_file_says_ready(&self, pid: i32) -> bool {
        let data_dir = self.data_dir();
        let file = self.0.files.disk.run(MINUTE, move || pid_file::read(&data_dir)).await;
        let Some(file) = file.ok().flatten().filter(|file| file.pid == pid) else { return false };
        self.0.process.track_postmaster(Some(&file));
        file.status == Status::Ready
    }

    async fn finish_start(&self, ended: Result<Started, PgError>, handle: &JobHandle) -> Result<Started, PgError> {
        match &ended {
            Ok(Started::Ready) => {
                self.on_started().await;
                handle.report(super::JobProgress::Working(State::Running));
            }
            Ok(Started::StillStarting) => tracing::warn!("Timed out waiting for PostgreSQL to start"),
            Err(PgError::Cancelled) if self.postmaster().is_some() => {}
            Err(_) => {
                self.0.conf.with(|conf| conf.launched_with = None);
                self.enter_state(State::StartFailed, handle);
                self.save_backups().await;
            }
        }
        ended
    }

    /// Called when the server accepts connections: runs the pending callback and saves the configuration as known to
    /// work.
    pub(crate) async fn on_started(&self) {
        self.0.stalls.expect_uptime();
        let (pending, role) = self.0.lifecycle.with(|lifecycle| {
            lifecycle.state = State::Running;
            (lifecycle.pending_callback.take(), lifecycle.role)
        });
        if let Some(callback) = pending {
            self.0.callbacks.fire(callback, role);
        }
        self.upgrade().remove_old_external_files();
        self.save_backups().await;
        let launched_with = self.0.conf.with(|conf| conf.launched_with.take());
        if let Some(parameters) = launched_with {
            self.0.configurator.update_last_good(|record| record.parameters = parameters).await;
        }
    }

    /// Skips the temporary configuration of a custom bootstrap.
    pub(super) async fn save_backups(&self) {
        if self.0.lifecycle.custom_start().is_some() {
            return;
        }
        let saved = self.files(|config| {
            files::save_backups(config);
            Ok(())
        });
        if let Err(error) = saved.await {
            tracing::warn!("could not write the .backup copies of the configuration files: {}", error.with_causes());
        }
    }
}

const MINUTE: Duration = Duration::from_secs(60);
/// A server with little to recover is ready within some tens of milliseconds.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// This interval does not slow down a long recovery.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Fails if another program listens on the port at every address. PostgreSQL starts if it can bind one of them.
fn check_port(config: &PostgresConfig) -> Result<(), PgError> {
    let mut taken = 0;
    let mut addresses = 0;
    for host in config.listen_addresses.split(',').map(str::trim).filter(|host| !host.is_empty()) {
        let host = if host == "*" { "0.0.0.0" } else { host };
        for address in (host, config.port).to_socket_addrs().into_iter().flatten() {
            addresses += 1;
            let bound = TcpListener::bind(address);
            taken += usize::from(bound.is_err_and(|error| error.kind() == std::io::ErrorKind::AddrInUse));
        }
    }
    if addresses > 0 && taken == addresses {
        return Err(PgError::Misconfigured(format!(
            "port {} on {} is taken by another program: stop it or change postgresql.listen",
            config.port, config.listen_addresses
        )));
    }
    Ok(())
}
