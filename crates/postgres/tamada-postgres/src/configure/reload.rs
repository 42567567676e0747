//! Writes the configuration files of a running server and makes it reload them.
//!
//! Nothing here needs a connection: the configuration being repaired may be the reason why the agent has none.

use std::collections::{BTreeMap, BTreeSet};

use rustix::process::Signal;
use tamada_model::{PendingConfiguration, PostgresConfig, Role};

use super::access::AccessFile;
use super::converge::{RETRY, fingerprint};
use super::parameters::{Parameters, SYNC_NAMES};
use super::pending::Step;
use super::{ConfigLock, Configurator, files};
use crate::PgError;
use crate::callbacks::Callback;
use crate::state::ConfState;
use crate::supervisor::conf_path;

pub(crate) const CONF: &str = "postgresql.conf";

/// What was written and reloaded, and what is still outstanding.
#[derive(Default)]
pub(crate) struct ReloadState {
    pub paused: bool,
    /// The text last written to each file.
    pub written: BTreeMap<&'static str, String>,
    /// Counts changes of the files, so that a verification can see that its result is out of date.
    pub generation: u64,
    /// Fingerprint of the managed files when the server last read them.
    pub loaded: Option<u64>,
    /// A wanted text has changed since then.
    reload_needed: bool,
    /// The operator changed the configuration: the reload runs `on_reload`.
    requested: bool,
}

impl ReloadState {
    /// With `force`, all files are written and reloaded, also in pause.
    pub fn request(&mut self, force: bool) {
        self.requested = true;
        if force {
            self.written.clear();
            self.loaded = None;
        }
    }

    fn should_write(&mut self, file: &str, text: &str) -> bool {
        let is_new = self.written.get(file).is_none_or(|written| written != text);
        self.reload_needed |= is_new;
        is_new || !self.paused
    }

    fn record_write(&mut self, file: &'static str, text: String, changed_on_disk: bool) {
        if changed_on_disk && self.written.get(file) == Some(&text) {
            tracing::warn!("{file} was changed outside the agent's configuration and has been restored");
        }
        self.generation += u64::from(changed_on_disk);
        self.written.insert(file, text);
    }

    fn should_reload(&self, files: u64) -> bool {
        self.loaded != Some(files) && (self.reload_needed || !self.paused)
    }
}

impl Configurator {
    pub(crate) async fn apply(&self) -> Result<(), PgError> {
        self.apply_locked(&self.lock_config().await?).await
    }

    /// Writes the files that differ, and reloads if the server has not read them as they are.
    ///
    /// # Errors
    /// `postgresql.conf` could not be written, or the server could not be signalled.
    pub(crate) async fn apply_locked(&self, config_lock: &ConfigLock) -> Result<(), PgError> {
        let role = self.lifecycle.role();
        // Read before the configuration: a request that arrives later may bring another one.
        let requested = self.conf.with(|conf| conf.reload.requested);
        let config = self.config.get();
        let written = self.write_files(config_lock, &config, role).await;
        let files = self.files.run_quick(|config| Ok(fingerprint(&files::loaded_by_server(config)))).await?;
        let reloads = self.conf.with(|conf| conf.reload.should_reload(files));
        if reloads {
            tracing::info!("Reloading PostgreSQL configuration.");
            self.signal_reload().await?;
        }
        let is_complete = written?;
        if requested && reloads {
            self.callbacks.fire(Callback::OnReload, role);
        } else if requested && is_complete {
            tracing::info!("No PostgreSQL configuration items changed, nothing to reload.");
        }
        self.conf.with(|conf| conf.reload.requested &= !(requested && is_complete));
        Ok(())
    }

    /// Writes each file even if another one fails, and schedules a retry. Returns whether all of them were written.
    ///
    /// # Errors
    /// `postgresql.conf` could not be written.
    pub(crate) async fn write_files(
        &self,
        config_lock: &ConfigLock,
        config: &PostgresConfig,
        role: Role,
    ) -> Result<bool, PgError> {
        let wanted = self.wanted_parameters(config, role).await?;
        // A custom bootstrap runs with makeshift rules that must never come back.
        if self.lifecycle.custom_start().is_none() {
            self.remember_unmanaged_access(config, role).await;
        }
        let access = self.wanted_access(config, &wanted, role);
        // The server may have been stopped meanwhile, and a job may be replacing the data directory.
        self.connector.postmaster().ok_or_else(not_running)?;
        let mut failed = PendingConfiguration::new();
        let mut record_failure = |file: &str, result: &Result<(), PgError>| {
            if let Err(error) = result {
                failed
                    .insert(file.to_owned(), format!("{file} is not up to date, will retry: {}", error.with_causes()));
            }
        };
        let written = self.write_conf(config_lock, config, wanted).await;
        record_failure(CONF, &written);
        for (file, text) in access {
            record_failure(file.name(), &self.write_access(config_lock, file, text).await);
        }
        let is_complete = failed.is_empty();
        if !is_complete {
            self.converge_within(RETRY);
        }
        self.conf.with(|conf| conf.pending.report(Step::Write, failed));
        written.map(|()| is_complete)
    }

    /// The writing thread holds the configuration lock until it ends, even after a timeout, and a failed write is
    /// repeated.
    ///
    /// Otherwise a slow write could land late: the agent gives up on clearing `synchronous_standby_names`, the server
    /// still shows b, and `/sync` names b. Then the write completes and a reload turns synchronous replication off, so
    /// b could be promoted without the latest commits.
    async fn write_conf(
        &self,
        config_lock: &ConfigLock,
        config: &PostgresConfig,
        wanted: Parameters,
    ) -> Result<(), PgError> {
        let recovery = self.recovery_to_write().await?;
        let text = files::render(config, &wanted, &recovery);
        if !self.conf.with(|conf| conf.reload.should_write(CONF, &text)) {
            return Ok(());
        }
        let changes_sync_names = self.conf.with(|conf| conf.parameters.get(SYNC_NAMES) != wanted.get(SYNC_NAMES));
        let in_progress = changes_sync_names.then(|| self.changing_sync_names());
        let (written, config_lock) = (wanted.clone(), ConfigLock::clone(config_lock));
        let done = self.files.run_quick(move |config| {
            let _held_until_written = (in_progress, config_lock);
            let changed = files::write_conf(config, &written, &recovery)?;
            files::clean_auto_conf(config).map(|()| changed)
        });
        let changed = done.await.inspect_err(|_| self.conf.with(ConfState::doubt))?;
        let before = self.conf.with(|conf| {
            conf.reload.record_write(CONF, text, changed);
            conf.record_written(wanted.clone())
        });
        self.log_changes(&before, &wanted);
        Ok(())
    }

    /// The recovery parameters of a standby stay as they are until the agent has chosen its upstream.
    pub(crate) async fn recovery_to_write(&self) -> Result<Parameters, PgError> {
        let chosen = self.conf.with(|conf| conf.recovery.clone());
        if !chosen.is_empty() {
            return Ok(chosen);
        }
        let found = self.files.run_quick(|config| match files::read_agent_conf(config)? {
            _ if !config.data_dir.join("standby.signal").exists() => Ok(Parameters::new()),
            Some(own) if !own.recovery.is_empty() => Ok(own.recovery),
            Some(_) | None => Err(PgError::Misconfigured(format!(
                "{} has no recovery parameters written by the agent, and this standby has no upstream yet",
                conf_path(config).display()
            ))),
        });
        found.await
    }

    async fn write_access(&self, config_lock: &ConfigLock, file: AccessFile, text: String) -> Result<(), PgError> {
        if !self.conf.with(|conf| conf.reload.should_write(file.name(), &text)) {
            return Ok(());
        }
        let written = crate::roles::access::text_with(self.connector.restored_access.get().as_ref(), file, &text);
        let config_lock = ConfigLock::clone(config_lock);
        let changed = self.files.run_quick(move |config| {
            let _held_until_written = config_lock;
            files::write_changed(config, &file.path(config), &written)
        });
        let changed = changed.await?;
        self.conf.with(|conf| conf.reload.record_write(file.name(), text, changed));
        Ok(())
    }

    fn log_changes(&self, before: &Parameters, after: &Parameters) {
        let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
        for name in names.into_iter().filter(|name| !before.is_empty() && before.get(*name) != after.get(*name)) {
            let [old, new] = [before, after].map(|values| values.get(name).map_or("None", String::as_str));
            let restart = if self.tools.validator().needs_restart(name) { " (restart might be required)" } else { "" };
            tracing::info!("Changed {name} from '{old}' to '{new}'{restart}");
        }
    }

    /// As `pg_ctl reload`.
    pub(crate) async fn signal_reload(&self) -> Result<(), PgError> {
        let files = self.files.run_quick(|config| Ok(fingerprint(&files::loaded_by_server(config)))).await.ok();
        // SIGHUP would kill a postmaster that has only just been launched. It handles signals before it writes its port.
        let postmaster = self.process.discover().await?.filter(|postmaster| postmaster.port.is_some());
        let path = self.files.data_dir();
        postmaster
            .ok_or_else(not_running)?
            .signal(Signal::HUP)
            .map_err(PgError::file("reloading the server in", &path))?;
        self.conf.with(|conf| (conf.reload.loaded, conf.reload.reload_needed) = (files, false));
        self.server.with(|server| server.recovery_cache = Default::default());
        Ok(())
    }
}

fn not_running() -> PgError {
    PgError::Misconfigured("cannot reload PostgreSQL: it is not running".to_owned())
}
