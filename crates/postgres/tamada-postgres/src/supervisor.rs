//! The [`Postgres`] handle, and the parts that it consists of.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tamada_model::{PgMajor, PostgresConfig, Role, State};
use tamada_process::runner::Runner;
use tamada_process::watched::ProcessHandle;
use tokio::sync::{OwnedMutexGuard, watch};

use crate::callbacks::Callbacks;
use crate::configure::parameters::role_class;
use crate::configure::source_name::SourceName;
use crate::connect::Connector;
use crate::disk::{Disk, FileOps};
use crate::guarded::Guarded;
use crate::hba::Hba;
use crate::markers::Markers;
use crate::pgbackrest::PgBackRest;
use crate::process::binary::Installed;
use crate::process::postmaster::Postmaster;
use crate::slots::Consumers;
use crate::state::{BootstrapState, ConfState, DataState, Lifecycle, ServerState};
use crate::synchronous::sender_names::SenderNames;
use crate::timelines::cluster_history::{ClusterHistory, HistorySupply};
use crate::tools::Tools;
use crate::upgrade::MajorUpgrade;
use crate::watch::Watches;
use crate::watch::tool_run::CurrentRun;

/// The configuration in force. Clones see every reload.
pub(crate) type SharedConfig = Guarded<Arc<PostgresConfig>>;

/// The local PostgreSQL instance. Clones are cheap and share all state.
#[derive(Clone)]
pub struct Postgres(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub tools: Tools,
    pub markers: Markers,
    pub disk: Arc<Disk>,
    pub files: FileOps,
    pub connector: Connector,
    pgbackrest: PgBackRest,
    hba: Hba,
    upgrade: MajorUpgrade,
    pub stall: crate::stall::Checks,
    pub callbacks: Callbacks,
    runner: Runner,
    pub watches: Arc<Watches>,
    pub kept_wal: crate::archiver::kept_wal::KeptWal,
    pub restore_planner: std::sync::OnceLock<crate::RestorePlanner>,
    /// The running postmaster, if one is known.
    pub postmaster: watch::Sender<Option<Arc<Postmaster>>>,
    pub heartbeat: crate::connect::heartbeat::Heartbeat,
    /// Held while the copy of a verification exists.
    pub verifying: tokio::sync::Mutex<()>,
    /// Held while the flag file of the implied `restore_command` is created or removed.
    pub changing_wal_flag: Arc<tokio::sync::Mutex<()>>,
    /// The number of running jobs. While there is one, probes do not change the role or state.
    pub jobs: Arc<AtomicUsize>,
    config: SharedConfig,
    /// The walsenders of the synchronous standbys at the last probe.
    pub senders: watch::Sender<Vec<Arc<ProcessHandle>>>,
    /// Held while a configuration is computed and written, so that an older one cannot overwrite a newer one.
    pub config_lock: Arc<tokio::sync::Mutex<()>>,
    /// The number of changes of `synchronous_standby_names` in progress. While there is one, the probed value may be
    /// outdated.
    pub sync_names_writers: Arc<AtomicUsize>,
    /// Held during an attempt to finish an interrupted bootstrap, and during the delay after a failed one.
    pub resuming_post_bootstrap: Arc<tokio::sync::Mutex<()>>,
    /// Held while the roles of restored data are set, and during the delay after a failure.
    pub fitting_roles: Arc<tokio::sync::Mutex<()>>,

    // The state that several modules share, by lifetime.
    pub server: Guarded<ServerState>,
    pub data: Guarded<DataState>,
    pub bootstrap: Guarded<BootstrapState>,
    pub conf: Guarded<ConfState>,
    pub lifecycle: Guarded<Lifecycle>,

    // The state of single topics. It outlives both the server and the data.
    /// From the last HA cycle that has read the DCS. If stale, a restore takes the newest timeline for a foreign one.
    pub cluster_history: Guarded<ClusterHistory>,
    pub history_supply: Guarded<HistorySupply>,
    /// Updated by each DCS read and each probe. If stale, a connection is taken for a member, or the reverse.
    pub sender_names: Guarded<SenderNames>,
    pub aliases: Guarded<crate::synchronous::Aliases>,
    /// Updated while this member follows the source of a standby cluster.
    pub source_name: Guarded<SourceName>,
    /// A member restarts between its times as a standby and as the primary.
    pub consumers: Guarded<Consumers>,
    pub last_probe: Guarded<crate::probe::LastProbe>,
    pub tablespaces: Guarded<crate::storage::locations::Recorded>,
    /// The installed server program, as last examined while no server ran.
    pub program: Guarded<Option<Installed>>,
    /// Replaced after each survey. If stale, a tie in the leader race is broken the wrong way.
    pub equivalence: Guarded<Option<Arc<tamada_model::Equivalence>>>,
    /// The program that is copying or restoring the data directory.
    pub current_run: Guarded<CurrentRun>,
    /// The storage layout before the last bootstrap or copy began; taken when that is rolled back.
    pub copy_layout: Guarded<Option<crate::storage::Layout>>,
    /// Set by a clone from the repository, and cleared when the standby streams. Meanwhile no second one is tried.
    pub has_unproven_clone: Guarded<bool>,
}

/// Increments a counter for as long as it lives.
pub(crate) struct InProgress(Arc<AtomicUsize>);

impl InProgress {
    pub fn begin(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(count))
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The exclusive right to write the configuration. A writing thread that hangs keeps it.
pub(crate) type ConfigLock = Arc<OwnedMutexGuard<()>>;

impl Postgres {
    /// # Errors
    /// Another writer did not release the lock in time.
    pub(crate) async fn lock_config(&self) -> Result<ConfigLock, crate::PgError> {
        let config_lock = Arc::clone(&self.0.config_lock).lock_owned();
        let config_lock = tokio::time::timeout(CONFIG_LOCK_TIMEOUT, config_lock).await;
        config_lock.map(Arc::new).map_err(|_| crate::PgError::TimedOut(CONFIG_LOCK_TIMEOUT))
    }

    /// Supervises the callbacks and the checks for stalls. The agent adds its own tasks, so that one runner knows all.
    pub fn runner(&self) -> &Runner {
        &self.0.runner
    }

    pub(crate) fn new(config: PostgresConfig, major: PgMajor) -> Self {
        let (tools, markers) = (Tools::new(&config).of(major), Markers::new(&config.data_dir, &config.pgpass));
        let (config, data, postmaster) = (Guarded::new(Arc::new(config)), Guarded::default(), watch::Sender::new(None));
        let (disk, watches) = (Arc::default(), Arc::default());
        let files = FileOps::new(&config, &disk, &watches);
        let connector = Connector::new(&config, &tools, &files, &data, postmaster.subscribe());
        let (conf, lifecycle, cluster_history) = Default::default();
        let hba = Hba::new(&config, &tools, &connector, &conf, &lifecycle);
        let pgbackrest = PgBackRest::new(&config, &tools, &markers, &files, &connector, &data, &cluster_history);
        let inner = Inner {
            tools,
            markers,
            upgrade: MajorUpgrade::new(&files),
            disk,
            files,
            connector,
            pgbackrest,
            hba,
            stall: Default::default(),
            callbacks: Callbacks::default(),
            runner: Runner::default(),
            watches,
            kept_wal: Default::default(),
            restore_planner: Default::default(),
            postmaster,
            heartbeat: Default::default(),
            verifying: tokio::sync::Mutex::new(()),
            changing_wal_flag: Arc::default(),
            jobs: Arc::default(),
            senders: watch::Sender::new(Vec::new()),
            config_lock: Arc::default(),
            sync_names_writers: Arc::default(),
            resuming_post_bootstrap: Arc::default(),
            fitting_roles: Arc::default(),
            server: Guarded::default(),
            data,
            bootstrap: Guarded::default(),
            conf,
            lifecycle,
            cluster_history,
            history_supply: Guarded::default(),
            sender_names: Guarded::default(),
            aliases: Guarded::default(),
            source_name: Guarded::default(),
            consumers: Guarded::default(),
            last_probe: Guarded::default(),
            tablespaces: Guarded::default(),
            program: Guarded::default(),
            equivalence: Guarded::default(),
            current_run: Guarded::default(),
            copy_layout: Guarded::default(),
            has_unproven_clone: Guarded::default(),
            config,
        };
        Self(Arc::new(inner))
    }

    pub(crate) fn config(&self) -> Arc<PostgresConfig> {
        self.0.config.get()
    }

    pub(crate) fn replace_config(&self, config: PostgresConfig) {
        self.tools().accept_placeholder(&config.bin_dir);
        self.0.config.set(Arc::new(config));
    }

    pub fn pgbackrest(&self) -> &PgBackRest {
        &self.0.pgbackrest
    }

    pub fn hba(&self) -> &Hba {
        &self.0.hba
    }

    pub fn upgrade(&self) -> &MajorUpgrade {
        &self.0.upgrade
    }

    pub(crate) fn tools(&self) -> &Tools {
        &self.0.tools
    }

    pub(crate) fn major(&self) -> PgMajor {
        self.0.connector.major()
    }

    pub(crate) fn postmaster(&self) -> Option<Arc<Postmaster>> {
        self.0.connector.postmaster()
    }

    pub(crate) fn set_postmaster(&self, postmaster: Option<Arc<Postmaster>>) {
        let pid = |postmaster: &Option<Arc<Postmaster>>| postmaster.as_ref().map(|postmaster| postmaster.pid);
        if pid(&self.0.postmaster.borrow()) == pid(&postmaster) {
            return;
        }
        self.0.server.set(ServerState::default());
        self.0.postmaster.send_replace(postmaster);
    }

    /// Drops what is known about a data directory that is gone or about to be replaced.
    pub(crate) fn forget_data(&self) {
        self.0.data.set(DataState::default());
    }

    /// Resolves when the running postmaster exits, even if another process started it. Never resolves if none runs.
    pub async fn postmaster_exit(&self) {
        let mut changes = self.0.postmaster.subscribe();
        loop {
            let current = changes.borrow_and_update().clone();
            let exited = async {
                match &current {
                    Some(postmaster) => postmaster.exited().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = exited => break,
                // The sender is part of `self`, so this cannot fail.
                _ = changes.changed() => {}
            }
        }
        self.set_postmaster(None);
    }

    pub fn role(&self) -> Role {
        self.0.lifecycle.with(|lifecycle| lifecycle.role)
    }

    pub fn set_role(&self, role: Role) {
        self.0.lifecycle.with(|lifecycle| lifecycle.role = role);
    }

    /// Sets the role of a server that keeps running, and applies that role's parameters, `pg_hba` and `pg_ident`.
    pub fn switch_role(&self, role: Role) {
        let before = self.0.lifecycle.with(|lifecycle| std::mem::replace(&mut lifecycle.role, role));
        if role == Role::Demoted {
            self.postpone_checks();
        }
        let is_different = before == Role::Promoted || role_class(before) != role_class(role);
        let config = self.config();
        let has_no_role_settings =
            config.role_parameters.is_empty() && config.role_pg_hba.is_empty() && config.role_pg_ident.is_empty();
        if is_different && !has_no_role_settings && self.postmaster().is_some() {
            self.converge_in_background(None);
        }
    }

    pub fn state(&self) -> State {
        self.0.lifecycle.with(|lifecycle| lifecycle.state)
    }

    pub fn set_state(&self, state: State) {
        self.0.lifecycle.with(|lifecycle| lifecycle.state = state);
    }

    /// See [`FileOps::run`].
    pub(crate) async fn files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&PostgresConfig) -> Result<T, crate::PgError> + Send + 'static,
    ) -> Result<T, crate::PgError> {
        self.0.files.run(work).await
    }

    /// See [`FileOps::run_quick`].
    pub(crate) async fn files_quick<T: Send + 'static>(
        &self,
        work: impl FnOnce(&PostgresConfig) -> Result<T, crate::PgError> + Send + 'static,
    ) -> Result<T, crate::PgError> {
        self.0.files.run_quick(work).await
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.0.jobs.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn data_dir(&self) -> std::path::PathBuf {
        self.config().data_dir.clone()
    }
}

/// Enough for a few quick file operations.
const CONFIG_LOCK_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn sockets(config: &PostgresConfig) -> Option<&str> {
    config.parameters.get("unix_socket_directories").and_then(serde_json::Value::as_str)
}

pub(crate) fn conf_path(config: &PostgresConfig) -> std::path::PathBuf {
    config.config_dir.join(format!("{}.conf", config.config_base_name))
}

pub(crate) fn is_inside(path: &Path, directory: &Path) -> bool {
    path.starts_with(directory)
}
