//! Adopts what the agent finds at startup: a running server, a stopped one, or an empty data directory.

use std::time::Duration;

use tamada_model::{ControlState, Live, Role, State};
use tamada_os::clock::Deadline;
use tamada_pg_client::{Client, ClientError};

use crate::address::Addresses;
use crate::configure::files;
use crate::inspect::data_dir::{self, Contents, Files};
use crate::markers::Marker;
use crate::{PgError, Postgres, bootstrap_record};

/// A server that does not respond within this time is adopted anyway; later probes keep trying to reach it.
const TIMEOUT: Duration = Duration::from_secs(5);

/// PostgreSQL shows a promotion that still replays WAL only by refusing to pause or resume the replay. Resuming one
/// that is not paused has no effect, and a promotion ends a pause.
const FAILS_IF_PROMOTING: &str =
    "SELECT CASE WHEN NOT pg_catalog.pg_is_wal_replay_paused() THEN pg_catalog.pg_wal_replay_resume() END";
/// "object_not_in_prerequisite_state": the promotion is ongoing, or has just ended.
const NOT_A_STANDBY: &str = "55000";

impl Postgres {
    pub async fn adopt(&self) {
        let (config, markers) = (self.config(), self.0.markers.clone());
        let upgrade = self.upgrade().seen.clone();
        let scan = move || {
            upgrade.refresh(&config.data_dir);
            if let Err(error) = crate::storage::recover(&config, &markers) {
                tracing::error!("could not clean up after an interrupted copy or rewind: {}", error.with_causes());
            }
            (data_dir::scan(&config.data_dir, &markers), bootstrap_record::method(&config))
        };
        match self.0.files.disk.probes.run(TIMEOUT, scan).await {
            Ok((Files::Present(contents), method)) => {
                self.0.data.with(|data| data.scan = Some(((*contents).clone(), method)));
                self.set_data_major(contents.major);
                self.warn_of_fixed_target();
                let unfinished = self.files_quick(|config| Ok(bootstrap_record::unfinished(config))).await;
                let is_unfinished = matches!(unfinished, Ok(Some(_)));
                self.0.lifecycle.with(|lifecycle| lifecycle.adopted_unfinished_bootstrap = is_unfinished);
                if let Err(error) = self.adopt_files(contents.recovery_configured, contents.pid_file.is_some()).await {
                    tracing::warn!("cannot read the existing configuration files: {}", error.with_causes());
                }
                match self.0.process.track_postmaster(contents.pid_file.as_ref()) {
                    Some(_) => self.adopt_running(&contents).await,
                    None => self.adopt_stopped(contents.recovery_configured).await,
                }
            }
            Ok((Files::Empty | Files::Unreadable(_), _)) | Err(_) => self.set_role(Role::Uninitialized),
        }
    }

    /// Loads the files that an earlier agent wrote. They are the active configuration even if the server refuses
    /// connections.
    async fn adopt_files(&self, is_standby: bool, has_started: bool) -> Result<(), PgError> {
        self.0.configurator.load_last_good().await?;
        let markers = self.0.markers.clone();
        let kept = self.files_quick(move |_| Ok(markers.read(Marker::RestoreCommand))).await?;
        self.0.conf.with(|conf| conf.kept_restore_command = kept);
        if is_standby || has_started {
            let own = self.files_quick(files::read_agent_conf).await?;
            let mut recovery = own.map(|own| own.recovery).unwrap_or_default();
            // A promoted server still runs with the recovery target settings from its start. If they were removed
            // from the file, PostgreSQL would log at every reload that they cannot be changed without a restart.
            recovery.retain(|name, _| is_standby || name.starts_with("recovery_target"));
            let conninfo = recovery.get("primary_conninfo").map_or("", String::as_str);
            self.0.source_names.adopt(conninfo);
            self.0.conf.with(|conf| conf.recovery = recovery);
        }
        // Patroni and older releases keep no record of the last start. Their file is the best evidence of it.
        self.0.conf.with(|conf| {
            if has_started && conf.last_good.record.parameters.is_empty() {
                conf.last_good.record.parameters = conf.parameters.clone();
            }
        });
        Ok(())
    }

    /// A stopped former primary gets the role `demoted`, so that it is not started as a primary automatically.
    pub(crate) async fn adopt_stopped(&self, recovery_configured: bool) {
        self.0.wal.refresh_control(Deadline::after(TIMEOUT)).await;
        let state = self.0.data.with(|data| data.control.as_ref().map(|control| control.state));
        let readable = state.is_some_and(|state| state != ControlState::Unknown);
        self.set_state(State::Stopped);
        self.set_role(match (readable, recovery_configured) {
            (false, _) => Role::Uninitialized,
            (true, true) => Role::Replica,
            (true, false) => Role::Demoted,
        });
    }

    async fn adopt_running(&self, contents: &Contents) {
        self.0.standbys.load_leader_name().await;
        self.0.wal.refresh_control(Deadline::after(TIMEOUT)).await;
        self.adopt_addresses().await;
        if let Ok(Err(error)) = tokio::time::timeout(TIMEOUT, self.load_restored_access()).await {
            tracing::warn!("cannot check whether the data was restored: {}", error.with_causes());
        }
        let is_unfinished = self.0.lifecycle.with(|lifecycle| lifecycle.adopted_unfinished_bootstrap);
        if !is_unfinished && let Err(error) = self.files_quick(bootstrap_record::record_use).await {
            tracing::warn!("cannot record that bootstrap.method must not overwrite this data: {}", error.with_causes());
        }
        let Some(postmaster) = self.postmaster() else { return };
        self.set_role(if contents.recovery_configured { Role::Replica } else { Role::Primary });
        // The jobs that finish a restore decide about its promotion.
        self.0.server.with(|server| server.may_be_promoting = !is_unfinished && !contents.unfinished_restore);
        let result = tokio::time::timeout(TIMEOUT, self.query_once(&postmaster)).await;
        match result.unwrap_or(Err(PgError::TimedOut(TIMEOUT))) {
            Ok(live) => self.adopt_live_server(&live).await,
            Err(error) => {
                tracing::warn!("the running PostgreSQL server does not respond yet: {}", error.with_causes());
                let starting = matches!(error, PgError::Rejecting { .. });
                self.set_state(if starting { State::Starting } else { State::Running });
            }
        }
    }

    /// Gives an adopted standby the role `promoted` if it was told to promote. It becomes a primary without any further
    /// step, so it has to keep its lock or be stopped. PostgreSQL removes the file `promote` when it has seen it.
    pub(crate) async fn adopt_promotion(&self, client: &mut Client, live: &Live) -> Result<(), PgError> {
        if self.0.server.with(|server| server.may_be_promoting) && !live.is_primary() {
            let is_requested = self.files_quick(|config| Ok(config.data_dir.join("promote").exists())).await;
            let has_begun = match client.query(FAILS_IF_PROMOTING).await {
                Ok(_) => false,
                Err(ClientError::Refused { sqlstate, .. }) => sqlstate == NOT_A_STANDBY,
                Err(error) => return Err(error.into()),
            };
            if has_begun || is_requested.unwrap_or(false) {
                tracing::info!("PostgreSQL was told to promote before this agent started, and has not finished");
                self.set_role(Role::Promoted);
            }
        }
        self.0.server.with(|server| server.may_be_promoting = false);
        Ok(())
    }

    /// The port comes from the pid file, the socket directories from the configuration.
    async fn adopt_addresses(&self) {
        let config = self.config();
        let addresses = Addresses::new(&config, crate::supervisor::sockets(&config));
        self.0.connector.addresses.set(addresses);
    }

    async fn adopt_live_server(&self, live: &Live) {
        self.set_state(State::Running);
        if self.role() != Role::Promoted {
            self.set_role(if live.is_primary() { Role::Primary } else { Role::Replica });
        }
        if let Err(error) = self.adopt_configuration(live).await {
            tracing::warn!("cannot adopt the configuration of the running PostgreSQL server: {}", error.with_causes());
        }
    }

    async fn adopt_configuration(&self, live: &Live) -> Result<(), PgError> {
        if live.standby().is_some() && self.0.conf.with(|conf| conf.recovery.is_empty()) {
            let mut active = self.query_active_settings().await?;
            // The options of a point-in-time recovery must not reach the file, and through it later backups.
            if active.get("recovery_target_action").is_some_and(|action| action.from_command_line) {
                active.clear();
            }
            let set = active.into_iter().filter(|(_, current)| !current.value.is_empty());
            self.0.conf.with(|conf| conf.recovery = set.map(|(name, current)| (name, current.value)).collect());
        }
        let directories = self.files_quick(check_socket_directories).await;
        self.0.configurator.converge(None).await;
        directories
    }
}

fn check_socket_directories(config: &tamada_model::PostgresConfig) -> Result<(), PgError> {
    let sockets =
        crate::supervisor::sockets(config).map(|list| ("unix_socket_directories".to_owned(), list.to_owned()));
    files::check_directories(config, &sockets.into_iter().collect())
}
