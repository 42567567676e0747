//! The [`Postgres`] handle, and the state that it keeps between probes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use tamada_model::{
    Control, Discarded, Lineage, MemberName, PendingRestart, PgMajor, PgVersion, PostgresConfig, Role, Slot, State,
    StoppedRecovery, SyncNames, SystemId, Timeline, TimelineFingerprint, WalReceiver,
};
use tamada_process::watched::ProcessHandle;
use tokio::sync::{OwnedMutexGuard, watch};

use crate::address::Addresses;
use crate::callbacks::{Callback, Callbacks};
use crate::cluster_history::ClusterHistory;
use crate::configure::converge::Schedule;
use crate::configure::last_good::LastGood;
use crate::configure::parameters::role_class;
use crate::configure::pending::Pending;
use crate::configure::reload::ReloadState;
use crate::configure::source_name::SourceName;
use crate::configure::upstream::RecoveryCache;
use crate::disk::Disk;
use crate::inspect::catch_up::StandstillWatch;
use crate::inspect::local_wal::ReplayProgress;
use crate::inspect::sender_names::SenderNames;
use crate::leader_name::LeaderName;
use crate::markers::Markers;
use crate::missing_wal::MissingWal;
use crate::process::binary::{Binary, Installed};
use crate::process::postmaster::Postmaster;
use crate::process::tool_run::CurrentRun;
use crate::slots::{Consumers, SlotCopies};
use crate::tools::Tools;

/// The local PostgreSQL instance. Clones are cheap and share all state.
#[derive(Clone)]
pub struct Postgres(
    pub(crate) Arc<Inner>,
    /// The one pgBackRest repository that this clone uses, if it is from [`Self::repositories`].
    pub(crate) Option<u32>,
);

pub(crate) struct Inner {
    pub tools: Tools,
    pub markers: Markers,
    pub upgrade: crate::upgrade::LastSeen,
    pub disk: Disk,
    pub stall: crate::stall::Checks,
    pub callbacks: Callbacks,
    pub watches: crate::watch::Watches,
    pub kept_wal: crate::kept_wal::KeptWal,
    pub manifest_source: std::sync::OnceLock<crate::ManifestSource>,
    pub restore_planner: std::sync::OnceLock<crate::RestorePlanner>,
    /// The running postmaster, if one is known.
    pub postmaster: watch::Sender<Option<Arc<Postmaster>>>,
    pub heartbeat: crate::heartbeat::Heartbeat,
    /// Held while pgBackRest lists only the backups, which any REST client may ask for.
    pub listing_backups: tokio::sync::Mutex<()>,
    /// Held while pgBackRest reads the WAL archive too.
    pub reading_archive: tokio::sync::Mutex<()>,
    /// Held while the copy of a verification exists.
    pub verifying: tokio::sync::Mutex<()>,
    /// Held while the flag file of the implied `restore_command` is created or removed.
    pub changing_wal_flag: Arc<tokio::sync::Mutex<()>>,
    /// The number of running jobs. While there is one, probes do not change the role or state.
    pub jobs: Arc<AtomicUsize>,
    config: RwLock<Arc<PostgresConfig>>,
    /// The walsenders of the synchronous standbys at the last probe.
    pub senders: watch::Sender<Vec<Arc<ProcessHandle>>>,
    /// Held while a configuration is computed and written, so that an older one cannot overwrite a newer one.
    pub config_lock: Arc<tokio::sync::Mutex<()>>,
    /// The number of changes of `synchronous_standby_names` in progress. While there is one, the probed value may be
    /// outdated.
    pub sync_names_writers: Arc<AtomicUsize>,
    shared: Mutex<SharedState>,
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

/// The state kept between probes. The comments say when a field is set and cleared, and what a stale value would cause.
pub(crate) struct SharedState {
    /// Set by jobs and by the core. If stale, the wrong callbacks run.
    pub role: Role,
    /// Set by jobs, and by a probe that sees a start finish.
    pub state: State,
    /// Set at start and by each verification of the configuration.
    pub pending_restart: PendingRestart,
    pub pending: Pending,
    pub schedule: Schedule,
    pub reload: ReloadState,
    pub last_good: LastGood,
    /// The parameters of a server that was launched and is not ready yet.
    pub launched_with: Option<BTreeMap<String, String>>,
    /// `application_name` → member, for the members whose name is not their `application_name`.
    pub aliases: BTreeMap<String, MemberName>,
    /// Updated by each DCS read and each probe. If stale, a connection is taken for a member, or the reverse.
    pub sender_names: SenderNames,
    /// Updated by each DCS read. If stale, `{members}` in `pg_hba` stands for the wrong hosts.
    pub member_hosts: BTreeMap<MemberName, String>,
    /// Updated while this member follows the source of a standby cluster.
    pub source_name: SourceName,
    /// Read at adoption, and replaced whenever the primary leads under another name or with another postmaster.
    pub leader_name: Option<LeaderName>,
    /// An adopted standby may have been told to promote. Cleared when it has answered whether it was.
    pub may_be_promoting: bool,
    /// Replaced when the postmaster changes. If stale, a diverged standby can acknowledge commits.
    pub diverged_standbys_shut_out: Arc<tokio::sync::OnceCell<()>>,
    /// Whether the upstream that this agent last wrote is a standby cluster's source without a host.
    pub follows_archive: Option<bool>,
    /// Set by the first callback event, never cleared.
    pub callback_called: bool,
    /// Set from the start of a bootstrap to the end of `post_bootstrap`. Suppresses callbacks.
    pub bootstrapping: bool,
    /// Held during an attempt to finish an interrupted bootstrap, and during the delay after a failed one.
    pub resuming_post_bootstrap: Arc<tokio::sync::Mutex<()>>,
    /// Set when a custom bootstrap method has finished; cleared at the end of `post_bootstrap` or when the bootstrap is
    /// abandoned.
    pub custom_bootstrap: Option<CustomBootstrap>,
    /// The agent found a custom bootstrap unfinished, and has not started a server since. The recovery settings of the
    /// running one must stay in place.
    pub adopted_unfinished_bootstrap: bool,
    /// Set while a custom bootstrap waits for the operator.
    pub stopped_recovery: Option<StoppedRecovery>,
    /// The storage layout before the last bootstrap or copy began; taken when that is rolled back.
    pub copy_layout: Option<crate::storage::Layout>,
    /// The tablespace locations as they were last recorded.
    pub recorded_tablespaces: Option<std::collections::BTreeSet<std::path::PathBuf>>,
    /// The program that is copying or restoring the data directory.
    pub current_run: CurrentRun,
    /// The callback to run when the starting server is ready. Cleared when it runs.
    pub pending_callback: Option<Callback>,
    /// From `pg_control`; cleared when the data is removed or replaced. If stale, a wrong system identifier is
    /// published.
    pub system_id: Option<SystemId>,
    /// The last scan of the data directory, with the pid of the postmaster that ran then. It stands in for a scan that
    /// is slow.
    pub last_scan: Option<(i32, crate::probe::Scan)>,
    /// The last output of pg_controldata; refreshed by every probe while no postmaster runs.
    pub control: Option<Control>,
    /// The major version of the programs and the content of `pg_control` that gave this output.
    pub control_input: Option<(PgMajor, Vec<u8>)>,
    /// From `IDENTIFY_SYSTEM`; cleared when the postmaster changes. `standby_timeline` explains the risk of a stale
    /// value.
    pub timeline: Option<Timeline>,
    /// The fingerprint of the current timeline; cleared with `timeline`. If stale, different timelines are taken for
    /// the same, or the reverse.
    pub fingerprint: Option<TimelineFingerprint>,
    /// The last probed timeline and its history.
    pub history: Option<Lineage>,
    /// If stale, a standby that has just started is taken for one that has reached the end of its WAL.
    pub replay: ReplayProgress,
    /// Replaced when the replay position moves. If stale, a standby is reported as unable to catch up.
    pub standstill: StandstillWatch,
    /// If stale, a failover waits for the backup repository.
    pub missing_wal: MissingWal,
    /// From the last HA cycle that has read the DCS. If stale, a restore takes the newest timeline for a foreign one.
    pub cluster_history: ClusterHistory,
    /// Where the running server listens; set at start and at adoption.
    pub addresses: Addresses,
    /// The parameters last written to `postgresql.conf`.
    pub parameters: BTreeMap<String, String>,
    /// Whether `parameters` may differ from the file, because a write has failed or this agent has not written it yet.
    /// Cleared by the next write. While it is set, no standby becomes synchronous.
    pub conf_is_unknown: bool,
    /// The `synchronous_standby_names` that the core has chosen. `None` until its first decision; the value in the file
    /// applies meanwhile. If stale, the wrong standbys are synchronous until the next probe.
    pub sync_names: Option<SyncNames>,
    /// The recovery parameters last wanted; written with every postgresql.conf.
    pub recovery: BTreeMap<String, String>,
    /// The postmaster's options for a recovery target; set only while the job that needs them starts the server.
    pub recovery_options: Vec<String>,
    /// The timeline that the standby targeted when this agent last started it.
    pub newest_history_at_start: Option<Timeline>,
    /// The `restore_command` that came with the data; read at adoption and whenever the upstream is set.
    pub kept_restore_command: Option<String>,
    pub recovery_cache: RecoveryCache,
    /// The WAL receiver at the last probe; cleared when the upstream is changed.
    pub receiver: Option<WalReceiver>,
    /// The slots at the last probe; cleared when they or the postmaster change. A stale value costs at most one
    /// needless or failed statement.
    pub slots: Option<Vec<Slot>>,
    /// The WAL that the last rewind discarded; cleared when the data is removed or replaced. If stale, an old loss is
    /// reported again.
    pub discarded: Option<Discarded>,
    /// Whether the last slot plan needs `hot_standby_feedback`. `None` before the first plan; the value in the file
    /// applies meanwhile. If stale, the primary vacuums rows that logical slots here need, or retains them needlessly.
    pub feedback: Option<bool>,
    /// Reset when the postmaster changes.
    pub slot_copies: SlotCopies,
    /// Outlives the postmaster, because a member restarts between its times as a standby and as the primary.
    pub consumers: Consumers,
    /// The pid of the backend that is advancing a logical slot.
    pub advancing_backend: Option<i32>,
    /// The error of the last monitoring query; it is logged when it changes.
    pub query_error: Option<String>,
    /// Whether a failure of that query was logged as an error, so that its end is logged too.
    pub query_failure_logged: bool,
    /// By user; updated by each local login. A stale value costs one failed login.
    pub former_logins: BTreeMap<String, crate::passwords::FormerLogin>,
    /// Read from the marker at each start and at adoption; cleared when the roles have been set. A stale value costs
    /// failed logins.
    pub restored_access: Option<crate::roles::access::RestoredAccess>,
    /// Held while the roles of restored data are set, and during the delay after a failure.
    pub fitting_roles: Arc<tokio::sync::Mutex<()>>,
    /// Whether `pg_rewind --help` succeeds; checked once for each major version.
    pub rewind_works: Option<bool>,
    /// The version that the running server reports.
    pub server_version: Option<PgVersion>,
    /// Reset when the postmaster changes.
    pub binary: Binary,
    /// The installed server program, as last examined while no server ran.
    pub program: Option<Installed>,
    /// Major version of the data directory.
    pub major: Option<PgMajor>,
}

/// How the server is started during a custom bootstrap.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CustomBootstrap {
    pub keeps_recovery: bool,
    pub without_hot_standby: bool,
    /// The server logs to a file from which the agent learns how the recovery ends.
    pub captures_log: bool,
}

impl SharedState {
    /// Records a successful write of `postgresql.conf`.
    pub fn record_written(&mut self, parameters: BTreeMap<String, String>) {
        self.parameters = parameters;
        self.conf_is_unknown = false;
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

    pub(crate) fn new(config: PostgresConfig, major: PgMajor) -> Self {
        let shared = SharedState {
            role: Role::Uninitialized,
            state: State::Stopped,
            pending_restart: PendingRestart::new(),
            pending: Pending::default(),
            schedule: Schedule::default(),
            reload: ReloadState::default(),
            last_good: LastGood::default(),
            launched_with: None,
            aliases: BTreeMap::new(),
            sender_names: SenderNames::default(),
            member_hosts: BTreeMap::new(),
            source_name: SourceName::default(),
            leader_name: None,
            may_be_promoting: false,
            diverged_standbys_shut_out: Arc::default(),
            follows_archive: None,
            callback_called: false,
            bootstrapping: false,
            resuming_post_bootstrap: Arc::default(),
            custom_bootstrap: None,
            adopted_unfinished_bootstrap: false,
            stopped_recovery: None,
            copy_layout: None,
            recorded_tablespaces: None,
            current_run: CurrentRun::default(),
            pending_callback: None,
            system_id: None,
            last_scan: None,
            control: None,
            control_input: None,
            timeline: None,
            fingerprint: None,
            history: None,
            replay: ReplayProgress::default(),
            standstill: StandstillWatch::default(),
            missing_wal: MissingWal::default(),
            cluster_history: ClusterHistory::default(),
            addresses: Addresses::new(&config, sockets(&config)),
            parameters: BTreeMap::new(),
            conf_is_unknown: true,
            sync_names: None,
            recovery: BTreeMap::new(),
            recovery_options: Vec::new(),
            newest_history_at_start: None,
            kept_restore_command: None,
            recovery_cache: RecoveryCache::default(),
            receiver: None,
            slots: None,
            discarded: None,
            feedback: None,
            slot_copies: SlotCopies::default(),
            consumers: Consumers::default(),
            advancing_backend: None,
            query_error: None,
            query_failure_logged: false,
            former_logins: BTreeMap::new(),
            restored_access: None,
            fitting_roles: Arc::default(),
            rewind_works: None,
            server_version: None,
            binary: Binary::default(),
            program: None,
            major: None,
        };
        let inner = Inner {
            tools: Tools::new(&config).of(major),
            markers: Markers::new(&config.data_dir, &config.pgpass),
            upgrade: Default::default(),
            disk: Disk::default(),
            stall: Default::default(),
            callbacks: Callbacks::default(),
            watches: Default::default(),
            kept_wal: Default::default(),
            manifest_source: Default::default(),
            restore_planner: Default::default(),
            postmaster: watch::Sender::new(None),
            heartbeat: Default::default(),
            listing_backups: tokio::sync::Mutex::new(()),
            reading_archive: tokio::sync::Mutex::new(()),
            verifying: tokio::sync::Mutex::new(()),
            changing_wal_flag: Arc::default(),
            jobs: Arc::default(),
            config: RwLock::new(Arc::new(config)),
            senders: watch::Sender::new(Vec::new()),
            config_lock: Arc::default(),
            sync_names_writers: Arc::default(),
            shared: Mutex::new(shared),
        };
        Self(Arc::new(inner), None)
    }

    pub(crate) fn config(&self) -> Arc<PostgresConfig> {
        self.0.config.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn replace_config(&self, config: PostgresConfig) {
        self.tools().accept_placeholder(&config.bin_dir);
        *self.0.config.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(config);
    }

    /// The guard is held only briefly, never across an await.
    pub(crate) fn shared(&self) -> MutexGuard<'_, SharedState> {
        self.0.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn tools(&self) -> &Tools {
        &self.0.tools
    }

    /// The major version of the data directory, or else that of the programs.
    pub(crate) fn major(&self) -> PgMajor {
        self.shared().major.unwrap_or_else(|| self.tools().major())
    }

    /// The known postmaster, if it is still running.
    pub(crate) fn postmaster(&self) -> Option<Arc<Postmaster>> {
        self.0.postmaster.borrow().clone().filter(|postmaster| postmaster.is_alive())
    }

    pub(crate) fn set_postmaster(&self, postmaster: Option<Arc<Postmaster>>) {
        let pid = |postmaster: &Option<Arc<Postmaster>>| postmaster.as_ref().map(|postmaster| postmaster.pid);
        if pid(&self.0.postmaster.borrow()) == pid(&postmaster) {
            return;
        }
        let mut shared = self.shared();
        shared.timeline = None;
        shared.fingerprint = None;
        shared.history = None;
        shared.replay = ReplayProgress::default();
        shared.server_version = None;
        shared.binary = Binary::default();
        shared.diverged_standbys_shut_out = Arc::default();
        shared.slots = None;
        shared.slot_copies = SlotCopies::default();
        drop(shared);
        self.0.postmaster.send_replace(postmaster);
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
        self.shared().role
    }

    pub fn set_role(&self, role: Role) {
        self.shared().role = role;
    }

    /// Sets the role of a server that keeps running, and applies that role's parameters, `pg_hba` and `pg_ident`.
    pub fn switch_role(&self, role: Role) {
        let before = std::mem::replace(&mut self.shared().role, role);
        let is_different = before == Role::Promoted || role_class(before) != role_class(role);
        let config = self.config();
        let has_no_role_settings =
            config.role_parameters.is_empty() && config.role_pg_hba.is_empty() && config.role_pg_ident.is_empty();
        if is_different && !has_no_role_settings && self.postmaster().is_some() {
            self.converge_in_background();
        }
    }

    pub fn state(&self) -> State {
        self.shared().state
    }

    pub fn set_state(&self, state: State) {
        self.shared().state = state;
    }

    /// Runs a job's file operation on another thread.
    pub(crate) async fn files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&PostgresConfig) -> Result<T, crate::PgError> + Send + 'static,
    ) -> Result<T, crate::PgError> {
        let config = self.config();
        self.await_files(move || work(&config)).await?
    }

    /// Like [`Self::files`] with a short timeout, for work that an HA cycle waits for.
    pub(crate) async fn files_quick<T: Send + 'static>(
        &self,
        work: impl FnOnce(&PostgresConfig) -> Result<T, crate::PgError> + Send + 'static,
    ) -> Result<T, crate::PgError> {
        let config = self.config();
        self.0.disk.cycle_work.run(CYCLE_FILES_TIMEOUT, move || work(&config)).await?
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.0.jobs.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn data_dir(&self) -> std::path::PathBuf {
        self.config().data_dir.clone()
    }
}

/// Enough for a few small files. A disk that takes longer is considered hung.
const CYCLE_FILES_TIMEOUT: Duration = Duration::from_secs(2);
/// Enough for a few such operations.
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
