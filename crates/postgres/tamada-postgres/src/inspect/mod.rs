//! Read-only inspection of the data directory, `pg_control`, the WAL and a running server.

mod checksums;
pub mod control;
pub(crate) mod data_dir;
pub(crate) mod hba_rules;
pub mod history;
pub(crate) mod monitor;
pub mod recovery_log;
pub mod replication_commands;
pub(crate) mod startup_process;
pub(crate) mod superusers;
pub mod timeline_fingerprint;
pub(crate) mod trials;
pub(crate) mod upkeep;
pub mod wal_sample;
mod wraparound;

use crate::connect::Connector;
use crate::disk::FileOps;
use crate::guarded::Guarded;
use crate::lifecycle::Lifecycle;
use crate::markers::Markers;
use crate::state::ServerState;
use crate::supervisor::{Common, SharedConfig};

/// Examines the server for `doctor`, and finds the slots without WAL for the probe.
#[derive(Clone)]
pub struct Inspector {
    config: SharedConfig,
    markers: Markers,
    files: FileOps,
    connector: Connector,
    lifecycle: Lifecycle,
    server: Guarded<ServerState>,
    login_turns: Guarded<trials::LoginTurns>,
}

impl Inspector {
    pub(crate) fn new(common: &Common) -> Self {
        Self {
            config: common.config.clone(),
            markers: common.markers.clone(),
            files: common.files.clone(),
            connector: common.connector.clone(),
            lifecycle: common.lifecycle.clone(),
            server: common.server.clone(),
            login_turns: Guarded::default(),
        }
    }
}
