//! PostgreSQL's configuration: parameters, `pg_hba.conf` and `pg_ident.conf`, recovery settings, and their files.

pub(crate) mod access;
pub mod auto_conf;
pub(crate) mod compare;
pub(crate) mod controlled;
pub(crate) mod converge;
pub mod files;
mod hold;
pub mod last_good;
pub(crate) mod libraries;
mod next_start;
pub(crate) mod parameters;
pub(crate) mod pending;
pub(crate) mod recovery;
pub(crate) mod reload;
mod slot_limit;
pub(crate) mod source_name;
pub(crate) mod standby_slots;
mod sync_names;
pub mod trial;
pub(crate) mod upstream;
pub mod validate;
pub(crate) mod verify;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use tamada_model::PostgresConfig;
use tamada_model::hold::Hold;
use tokio::sync::OwnedMutexGuard;

use crate::callbacks::Callbacks;
use crate::configure::sync_names::Aliases;
use crate::connect::Connector;
use crate::disk::FileOps;
use crate::guarded::Guarded;
use crate::hba::Hba;
use crate::lifecycle::Lifecycle;
use crate::pgbackrest::PgBackRest;
use crate::process::ServerProcess;
use crate::state::{ConfState, ServerState};
use crate::supervisor::{Common, SharedConfig};
use crate::tools::Tools;

/// Enough for a few quick file operations.
const CONFIG_LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The exclusive right to write the configuration. A writing thread that hangs keeps it.
pub(crate) type ConfigLock = Arc<OwnedMutexGuard<()>>;

/// Writes PostgreSQL's configuration files, and checks what the server makes of them.
#[derive(Clone)]
pub struct Configurator {
    config: SharedConfig,
    tools: Tools,
    files: FileOps,
    connector: Connector,
    lifecycle: Lifecycle,
    server: Guarded<ServerState>,
    conf: Guarded<ConfState>,
    process: ServerProcess,
    callbacks: Callbacks,
    hba: Hba,
    pgbackrest: PgBackRest,
    aliases: Guarded<Aliases>,
    /// What `hold.rs` has found in the data directory; `None` until it has looked.
    restored_hold: Guarded<Option<Option<Hold>>>,
    /// Held while a configuration is computed and written, so that an older one cannot overwrite a newer one.
    config_lock: Arc<tokio::sync::Mutex<()>>,
    /// The number of changes of `synchronous_standby_names` in progress. While there is one, the probed value may be
    /// outdated.
    sync_names_writers: Arc<AtomicUsize>,
}

impl Configurator {
    pub(crate) fn new(
        common: &Common,
        process: &ServerProcess,
        callbacks: &Callbacks,
        hba: &Hba,
        pgbackrest: &PgBackRest,
    ) -> Self {
        Self {
            config: common.config.clone(),
            tools: common.tools.clone(),
            files: common.files.clone(),
            connector: common.connector.clone(),
            lifecycle: common.lifecycle.clone(),
            server: common.server.clone(),
            conf: common.conf.clone(),
            process: process.clone(),
            callbacks: callbacks.clone(),
            hba: hba.clone(),
            pgbackrest: pgbackrest.clone(),
            aliases: Guarded::default(),
            restored_hold: Guarded::default(),
            config_lock: Arc::default(),
            sync_names_writers: Arc::default(),
        }
    }

    /// # Errors
    /// Another writer did not release the lock in time.
    pub(crate) async fn lock_config(&self) -> Result<ConfigLock, crate::PgError> {
        let config_lock = Arc::clone(&self.config_lock).lock_owned();
        let config_lock = tokio::time::timeout(CONFIG_LOCK_TIMEOUT, config_lock).await;
        config_lock.map(Arc::new).map_err(|_| crate::PgError::TimedOut(CONFIG_LOCK_TIMEOUT))
    }

    pub(crate) fn replace_config(&self, config: PostgresConfig) {
        self.tools.accept_placeholder(&config.bin_dir);
        self.config.set(Arc::new(config));
    }
}
