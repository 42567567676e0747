//! The handle everybody else holds: [`Postgres`], and what it remembers between two looks.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use tamada_model::{
    Control, Discarded, Lsn, MemberName, PendingRestart, PgMajor, PgVersion, PostgresConfig, Role, Slot, State,
    SyncNames, SystemId, Timeline, TimelineFingerprint, WalReceiver,
};
use tokio::sync::{OwnedMutexGuard, watch};

use crate::address::Addresses;
use crate::callbacks::{Callback, Callbacks};
use crate::client::Client;
use crate::configure::converge::Schedule;
use crate::configure::last_good::LastGood;
use crate::configure::parameters::role_class;
use crate::configure::pending::Pending;
use crate::configure::reload::ReloadState;
use crate::configure::upstream::RecoveryCache;
use crate::configure::validate::Validator;
use crate::disk::Disk;
use crate::inspect::local_wal::ReplayProgress;
use crate::markers::Markers;
use crate::process::postmaster::Postmaster;
use crate::process::watched::ProcessHandle;
use crate::slots::SlotCopies;
use crate::tools::Tools;

/// One supervised PostgreSQL. Cheap to clone; all clones are the same.
#[derive(Clone)]
pub struct Postgres(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub tools: Tools,
    pub program_version: PgVersion,
    pub markers: Markers,
    pub disk: Disk,
    pub callbacks: Callbacks,
    pub validator: Validator,
    /// The running postmaster, if we know one; whoever waits for its end listens here.
    pub postmaster: watch::Sender<Option<Arc<Postmaster>>>,
    /// The kept connection of the monitoring query, and the postmaster it belongs to. Empty while it is in use or out
    /// of order.
    pub heartbeat: Mutex<Option<(i32, Client)>>,
    /// Held during the monitoring query, so that a health check and the HA cycle take turns on the kept connection.
    pub monitoring: tokio::sync::Mutex<()>,
    /// Jobs at work; while there is one, looks leave role and state alone.
    pub jobs: Arc<AtomicUsize>,
    config: RwLock<Arc<PostgresConfig>>,
    /// The connections of synchronous standbys, as the last look saw them.
    pub senders: watch::Sender<Vec<Arc<ProcessHandle>>>,
    /// Held by whoever writes the configuration of a running server: what is written last was worked out last.
    pub config_lock: Arc<tokio::sync::Mutex<()>>,
    /// Those who are about to write whom commits wait for: what a look shows may be another any moment.
    pub sync_names_writers: Arc<AtomicUsize>,
    shared: Mutex<SharedState>,
}

/// Counts some work as long as it lives, however it ends.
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

/// What outlives a look. Each line: who sets it, who clears it, what breaks if it is stale.
pub(crate) struct SharedState {
    /// Set by jobs and by the core; shown to everybody. Stale: the wrong callbacks fire.
    pub role: Role,
    /// Set by jobs and when a start-up is seen to have ended.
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
    /// Set by the first callback event, never cleared (ha-loop.md 24.2).
    pub callback_called: bool,
    /// Between winning the initialize race and the end of post_bootstrap: no callbacks (24.3).
    pub bootstrapping: bool,
    /// A custom bootstrap runs; set when its method is done, cleared at the end of post_bootstrap or when abandoned.
    pub custom_bootstrap: Option<CustomBootstrap>,
    /// The storage layout before the last bootstrap or copy began; taken when that is rolled back.
    pub copy_layout: Option<crate::storage::Layout>,
    /// What to tell when a started server is ready (postgres.md 9.3). Cleared when told.
    pub pending_callback: Option<Callback>,
    /// From pg_control; cleared when the directory is emptied or copied. Stale: a wrong identity is published.
    pub system_id: Option<SystemId>,
    /// The last account of pg_control; renewed whenever no postmaster runs.
    pub control: Option<Control>,
    /// By IDENTIFY_SYSTEM; cleared when the postmaster changes. Stale: see `standby_timeline`.
    pub timeline: Option<Timeline>,
    /// Of the timeline that the server is on; cleared together with that. Stale: our data is taken for another's, or
    /// another's for ours.
    pub fingerprint: Option<TimelineFingerprint>,
    /// A timeline that the server was seen on, and where those before it were left.
    pub history: Option<(Timeline, Vec<(Timeline, Lsn)>)>,
    /// How far a standby had replayed, and since when. Stale: a standby that has just begun passes for one that is at the end.
    pub replay: ReplayProgress,
    /// Where the running server listens; set at start and at adoption.
    pub addresses: Addresses,
    /// The parameters last written to `postgresql.conf`.
    pub parameters: BTreeMap<String, String>,
    /// Nobody knows whether these stand in `postgresql.conf`: a write has failed, or there was none since we began. Cleared by
    /// the next one. Stale: one too many, and until then no standby becomes synchronous.
    pub conf_is_unknown: bool,
    /// `synchronous_standby_names`, where the core decides about it. `None`: not decided since we began; what stands in
    /// the file holds. Stale: commits wait for the wrong ones until the next look.
    pub sync_names: Option<SyncNames>,
    /// The recovery parameters last wanted; written with every postgresql.conf.
    pub recovery: BTreeMap<String, String>,
    pub recovery_cache: RecoveryCache,
    /// The WAL receiver as the last look saw it; cleared when its upstream is changed.
    pub receiver: Option<WalReceiver>,
    /// The slots as the last look saw them; cleared when they are changed or the postmaster is. Stale: at worst one
    /// needless or refused statement.
    pub slots: Option<Vec<Slot>>,
    /// What the last rewind took back; cleared when the directory is emptied or copied. Stale: an old loss is told again.
    pub discarded: Option<Discarded>,
    /// `hot_standby_feedback` has to be on, as the last plan said. `None`: none came since we began; what stands in the file
    /// holds. Stale: the leader removes what logical slots here need, or keeps it for nobody.
    pub feedback: Option<bool>,
    /// Of the logical slots of a standby; cleared with the postmaster.
    pub slot_copies: SlotCopies,
    /// The server process that moves a logical slot on.
    pub advancing_backend: Option<i32>,
    /// The error of the last monitoring query; it is logged when it changes.
    pub query_error: Option<String>,
    /// Whether `pg_rewind --help` works; asked once.
    pub rewind_works: Option<bool>,
    /// The server of this version is running, as it said itself.
    pub server_version: Option<PgVersion>,
    /// Major version of the data directory.
    pub major: Option<PgMajor>,
}

/// What a custom bootstrap asks of the starts that belong to it (postgres.md 4.4, 5.7).
#[derive(Clone, Copy, Debug)]
pub(crate) struct CustomBootstrap {
    pub keeps_recovery: bool,
    pub without_hot_standby: bool,
}

impl SharedState {
    /// `postgresql.conf` is written.
    pub fn record_written(&mut self, parameters: BTreeMap<String, String>) {
        self.parameters = parameters;
        self.conf_is_unknown = false;
    }
}

/// Whoever has it writes the configuration alone; a thread that hangs at that keeps it.
pub(crate) type ConfigLock = Arc<OwnedMutexGuard<()>>;

impl Postgres {
    /// # Errors
    /// Somebody else hangs.
    pub(crate) async fn lock_config(&self) -> Result<ConfigLock, crate::PgError> {
        let config_lock = Arc::clone(&self.0.config_lock).lock_owned();
        let config_lock = tokio::time::timeout(CONFIG_LOCK_TIMEOUT, config_lock).await;
        config_lock.map(Arc::new).map_err(|_| crate::PgError::TimedOut(CONFIG_LOCK_TIMEOUT))
    }

    pub(crate) fn new(config: PostgresConfig, program_version: PgVersion) -> Self {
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
            callback_called: false,
            bootstrapping: false,
            custom_bootstrap: None,
            copy_layout: None,
            pending_callback: None,
            system_id: None,
            control: None,
            timeline: None,
            fingerprint: None,
            history: None,
            replay: ReplayProgress::default(),
            addresses: Addresses::new(&config, sockets(&config)),
            parameters: BTreeMap::new(),
            conf_is_unknown: true,
            sync_names: None,
            recovery: BTreeMap::new(),
            recovery_cache: RecoveryCache::default(),
            receiver: None,
            slots: None,
            discarded: None,
            feedback: None,
            slot_copies: SlotCopies::default(),
            advancing_backend: None,
            query_error: None,
            rewind_works: None,
            server_version: None,
            major: None,
        };
        Self(Arc::new(Inner {
            tools: Tools::new(&config),
            program_version,
            markers: Markers::new(&config.data_dir, &config.pgpass),
            disk: Disk::default(),
            callbacks: Callbacks::default(),
            validator: Validator::default(),
            postmaster: watch::Sender::new(None),
            heartbeat: Mutex::new(None),
            monitoring: tokio::sync::Mutex::new(()),
            jobs: Arc::default(),
            config: RwLock::new(Arc::new(config)),
            senders: watch::Sender::new(Vec::new()),
            config_lock: Arc::default(),
            sync_names_writers: Arc::default(),
            shared: Mutex::new(shared),
        }))
    }

    pub(crate) fn config(&self) -> Arc<PostgresConfig> {
        self.0.config.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn replace_config(&self, config: PostgresConfig) {
        *self.0.config.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(config);
    }

    /// Held for a few assignments, never across a wait.
    pub(crate) fn shared(&self) -> MutexGuard<'_, SharedState> {
        self.0.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn tools(&self) -> &Tools {
        &self.0.tools
    }

    /// The major version that counts: the data directory's, else the programs'.
    pub(crate) fn major(&self) -> PgMajor {
        self.shared().major.unwrap_or_else(|| self.0.program_version.major())
    }

    /// The running postmaster, if we know of one that lives.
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
        shared.slots = None;
        shared.slot_copies = SlotCopies::default();
        drop(shared);
        self.0.postmaster.send_replace(postmaster);
    }

    /// Resolves when the running postmaster exits, whoever started it; pends for ever if none runs.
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
                // The sender lives in ourselves, so this cannot fail.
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

    /// Of a server that runs on. It gets the settings, and lets in the clients, that the operator has for that role (5.1).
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

    /// Reads and writes of a few files in or near the data directory, off the async thread.
    pub(crate) async fn files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&PostgresConfig) -> Result<T, crate::PgError> + Send + 'static,
    ) -> Result<T, crate::PgError> {
        let config = self.config();
        self.0.disk.run(JOB_FILES_TIMEOUT, move || work(&config)).await?
    }

    /// The same for work that a pass waits for.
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

/// A job's work on files; it may have to write megabytes to a busy disk, or delete a directory of many files.
const JOB_FILES_TIMEOUT: Duration = Duration::from_secs(600);

/// A few small files; a disk that takes longer hangs.
const CYCLE_FILES_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a few of these.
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
