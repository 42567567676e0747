//! The agent's effective configuration: the local file as last read, merged with the dynamic configuration as last
//! accepted.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use serde_json::Value;
use tamada_config::dynamic::{Resolved, resolve};
use tamada_config::restored::{self, Restored};
use tamada_config::secrets::{self, Keys, Sealed};
use tamada_config::{CheckedConfig, Environment, Layers, LoadError, LocalConfig, StartValues, ValidationError};
use tamada_core::Setup;
use tamada_model::{Cluster, DYNAMIC_FILE, Document, KeyVersion, Versioned, document};
use tamada_process::disk::ThreadLimit;
use tokio::sync::watch;

use crate::tls_files;

pub struct Configuration {
    /// An invalid value in `/config` has been replaced by the last valid one here.
    layers: Arc<Layers>,
    /// The same for the REST thread.
    published: watch::Sender<Arc<Layers>>,
    /// Why the last reload was rejected.
    rejected_reload: watch::Sender<Option<String>>,
    /// `/config` with its record of last valid values brought up to date, if the DCS lacks that.
    to_store: Option<Versioned<Document>>,
    /// The version of `/config` that was checked last, so that each version is checked once.
    checked_version: Option<KeyVersion>,
    /// The text of the key `secrets` that was decrypted last, and with which keys.
    opened_secrets: Option<(String, Keys)>,
    /// Whether the data directory was in use, and no job running, in the last HA cycle.
    data_was_in_use: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{0}")]
    Load(#[from] LoadError),
    /// With the warnings about ignored keys: a misspelt key often explains a missing one.
    #[error("{}{}", tamada_config::format_errors(.0), .1.iter().map(|line| format!("\nWARNING: {line}")).collect::<String>())]
    Invalid(Vec<ValidationError>, Vec<String>),
    #[error("{0}")]
    Tls(#[from] tamada_api::tls::UnusableTls),
    #[error("{0}")]
    PgBouncer(#[from] tamada_pgbouncer::InvalidConsole),
}

/// Whether a reload changed the effective configuration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    Unchanged,
    Changed,
}

impl Configuration {
    /// Reads the file and the environment. Until the DCS has been read, the cached dynamic configuration or
    /// `bootstrap.dcs` stands in for `/config`.
    pub fn load(path: Option<&Path>) -> Result<Self, ConfigError> {
        let (environment, _) = Environment::take_from_process();
        let local = tamada_config::load(path, environment)?;
        Self::from_local(local)
    }

    pub fn from_local(local: LocalConfig) -> Result<Self, ConfigError> {
        let local = local.with_secrets(secrets::copy::load(&local));
        let checked = tamada_config::check(&local, None)
            .map_err(|errors| ConfigError::Invalid(errors, tamada_config::ignored_keys(&local, &Document::new())))?;
        check_components(&checked, None)?;
        let mut layers = Layers { local, dynamic: checked.bootstrap_dcs.clone(), checked };
        if let Some(cached) = read_cache(&layers.checked.postgres.data_dir) {
            let cached = resolve(&cached, &layers.dynamic).in_force;
            if let Ok(checked) = tamada_config::check(&layers.local, Some(&cached)) {
                (layers.dynamic, layers.checked) = (cached, checked);
            }
        }
        let layers = Arc::new(layers);
        Ok(Self {
            published: watch::Sender::new(layers.clone()),
            layers,
            rejected_reload: watch::Sender::default(),
            to_store: None,
            checked_version: None,
            opened_secrets: None,
            data_was_in_use: false,
        })
    }

    pub fn layers(&self) -> watch::Receiver<Arc<Layers>> {
        self.published.subscribe()
    }

    pub fn rejected_reload(&self) -> watch::Receiver<Option<String>> {
        self.rejected_reload.subscribe()
    }

    fn replace(&mut self, layers: Layers) {
        self.layers = Arc::new(layers);
        self.published.send_replace(self.layers.clone());
    }

    pub fn checked(&self) -> &CheckedConfig {
        &self.layers.checked
    }

    pub fn setup(&self) -> Setup {
        Setup {
            me: self.layers.checked.me.clone(),
            settings: self.layers.checked.settings.clone(),
            dynamic: self.layers.dynamic.clone(),
        }
    }

    /// Applies `/config` if its version has changed.
    pub fn update_from_dcs(&mut self, config: &Versioned<Arc<Document>>) -> Change {
        if self.checked_version.as_ref() == Some(&config.version) || config.value.is_empty() {
            return Change::Unchanged;
        }
        self.checked_version = Some(config.version.clone());
        let Resolved { in_force, to_store, warnings, .. } = resolve(&config.value, &self.layers.dynamic);
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        self.to_store =
            (to_store != *config.value).then(|| Versioned { version: config.version.clone(), value: to_store });
        if document::same(&Value::Object(self.layers.dynamic.clone()), &Value::Object(in_force.clone())) {
            return Change::Unchanged;
        }
        self.adopt(in_force)
    }

    /// Applies the secrets in the DCS that are newer than this agent's.
    pub fn update_secrets(&mut self, cluster: &Cluster) -> Change {
        let Layers { local, dynamic, checked } = &*self.layers;
        let Some(Versioned { value: text, .. }) = &cluster.secrets else { return Change::Unchanged };
        if self.opened_secrets.as_ref().is_some_and(|(last, keys)| last == text && *keys == checked.secrets_keys) {
            return Change::Unchanged;
        }
        self.opened_secrets = Some((text.clone(), checked.secrets_keys.clone()));
        let updated = local.with_secrets(Sealed::parse(text).open(&checked.secrets_keys));
        if updated.secrets() == local.secrets() {
            return Change::Unchanged;
        }
        match tamada_config::check_running(&updated, dynamic, &checked.start_values) {
            Ok(checked) => {
                let layers = Layers { local: updated, dynamic: dynamic.clone(), checked };
                self.replace(layers);
                Change::Changed
            }
            // No check depends on the secrets, and the rest has passed before.
            Err(_) => Change::Unchanged,
        }
    }

    /// What the leader should write over that version of `/config`, so that all members use the same values.
    pub fn to_store(&self) -> Option<&Versioned<Document>> {
        self.to_store.as_ref()
    }

    /// The configuration with which this member bootstraps a cluster from a repository.
    pub fn adopt_restored(&mut self, Restored { configuration, roles }: Restored) -> Change {
        let generation = tamada_os::clock::now().wall.micros().unsigned_abs();
        let secrets = roles.map(|names| restored::role_secrets(&names, generation)).unwrap_or_default();
        let Resolved { in_force, warnings, .. } = resolve(&configuration, &self.layers.dynamic);
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        self.adopt_with(self.layers.local.with_secrets(secrets), in_force)
    }

    pub fn adopt(&mut self, dynamic: Document) -> Change {
        self.adopt_with(self.layers.local.clone(), dynamic)
    }

    fn adopt_with(&mut self, local: LocalConfig, dynamic: Document) -> Change {
        match tamada_config::check_running(&local, &dynamic, &self.layers.checked.start_values) {
            Ok(checked) => {
                let logged: HashSet<_> = self.layers.checked.warnings.iter().collect();
                let new = checked.warnings.iter().filter(|warning| !logged.contains(warning));
                new.for_each(|warning| tracing::warn!("{warning}"));
                self.replace(Layers { local, dynamic, checked });
                Change::Changed
            }
            Err(errors) => {
                tracing::error!(
                    "Exception when setting dynamic_configuration: keeping the previous one: {}",
                    tamada_config::format_errors(&errors)
                );
                Change::Unchanged
            }
        }
    }

    /// Reads the files again (SIGHUP, `POST /reload`). An invalid file changes nothing.
    pub fn reload(&mut self) -> Change {
        self.reload_keeping(|_, start_values| start_values.clone())
    }

    /// A reload while the agent waits for the DCS at start. Only PostgreSQL's directories and programs are in use by
    /// then, so a corrected DCS address or name still applies.
    pub fn reload_before_dcs(&mut self) -> Change {
        self.reload_keeping(|local, start_values| match tamada_config::check(local, None) {
            Ok(checked) => checked.start_values.with_postgresql_of(start_values),
            Err(_) => start_values.clone(),
        })
    }

    fn reload_keeping(&mut self, kept: impl FnOnce(&LocalConfig, &StartValues) -> StartValues) -> Change {
        let result = self.try_reload(kept);
        self.rejected_reload.send_replace(result.clone().err());
        result.unwrap_or(Change::Unchanged)
    }

    /// An error has been logged.
    fn try_reload(&mut self, kept: impl FnOnce(&LocalConfig, &StartValues) -> StartValues) -> Result<Change, String> {
        let local = match self.layers.local.reload() {
            None => return Ok(Change::Unchanged),
            Some(Ok(local)) => local,
            Some(Err(failure)) => {
                let path = self.layers.local.path().map(Path::to_path_buf).unwrap_or_default();
                tracing::error!("Failed to reload config_file={}: {failure}", path.display());
                return Err(failure.to_string());
            }
        };
        if self.layers.local.has_same_content(&local) && self.layers.local.warnings() == local.warnings() {
            tracing::info!("No local configuration items changed.");
            self.log_tls_warnings();
            return Ok(Change::Unchanged);
        }
        match tamada_config::check_running(
            &local,
            &self.layers.dynamic,
            &kept(&local, &self.layers.checked.start_values),
        ) {
            Ok(checked) if let Err(error) = check_components(&checked, Some(&self.layers.checked)) => {
                tracing::error!(
                    "Exception when reloading local configuration: {error}; the previous one stays in force"
                );
                Err(error.to_string())
            }
            Ok(checked) => {
                self.replace(Layers { local, dynamic: self.layers.dynamic.clone(), checked });
                self.log_adjustments();
                self.log_outdated_bootstrap();
                Ok(Change::Changed)
            }
            Err(errors) => {
                let errors = tamada_config::format_errors(&errors);
                tracing::error!("Exception when reloading local configuration: {errors}");
                Err(errors)
            }
        }
    }

    pub fn log_adjustments(&self) {
        for line in &self.layers.checked.warnings {
            tracing::warn!("{line}");
        }
        self.log_tls_warnings();
    }

    pub fn log_outdated_bootstrap(&self) {
        if let Some(line) = self.layers.outdated_bootstrap().filter(|_| self.checked_version.is_some()) {
            tracing::info!("{line}");
        }
    }

    fn log_tls_warnings(&self) {
        tls_files::warnings(&self.layers.checked).iter().for_each(|warning| tracing::warn!("{warning}"));
    }

    fn cache_file(&self) -> PathBuf {
        self.layers.checked.postgres.data_dir.join(DYNAMIC_FILE)
    }

    /// Writes the cache file when the data directory comes into use. A bootstrap leaves none, and a restore an old one.
    pub fn keep_cached(&mut self, data_is_in_use: bool) {
        if data_is_in_use && !self.data_was_in_use {
            self.save_cache();
        }
        self.data_was_in_use = data_is_in_use;
    }

    /// Writes the cache file on another thread, because the disk may hang. The writers share one temporary file, so
    /// they take turns, and each writes the configuration that is current then.
    pub fn save_cache(&self) {
        static WRITER: LazyLock<ThreadLimit> = LazyLock::new(|| ThreadLimit::new(1));
        let (file, layers) = (self.cache_file(), self.layers());
        // Ends with the write.
        tokio::spawn(async move {
            let path = file.clone();
            let write = move || {
                let text = Value::Object(layers.borrow().dynamic.clone()).to_string();
                write_cache(&path, &text)
            };
            let written = WRITER.run(Duration::MAX, write).await;
            if let Err(error) = written.unwrap_or_else(|error| Err(std::io::Error::other(error))) {
                tracing::warn!("could not write {}: {error}", file.display());
            }
        });
    }
}

/// The checks that need code of other crates than `tamada-config`.
fn check_components(checked: &CheckedConfig, running: Option<&CheckedConfig>) -> Result<(), ConfigError> {
    tls_files::check(checked, running)?;
    Ok(checked.pgbouncer.iter().try_for_each(tamada_pgbouncer::check)?)
}

/// The dynamic configuration as the last agent cached it in the data directory.
pub fn read_cache(data_dir: &Path) -> Option<Document> {
    let file = data_dir.join(DYNAMIC_FILE);
    tamada_os::privilege::note_settings_from(&file);
    let text = std::fs::read_to_string(file).ok()?;
    serde_json::from_str(&text).ok().filter(|document: &Document| !document.is_empty())
}

/// Replaces the cache file atomically. Does nothing while the data directory has no `PG_VERSION`.
fn write_cache(file: &Path, text: &str) -> std::io::Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    let Some(directory) = file.parent() else {
        return Ok(());
    };
    if !directory.join("PG_VERSION").exists() {
        return Ok(());
    }
    let group_may_read = std::fs::metadata(directory)?.permissions().mode() & 0o050 == 0o050;
    let mode = if group_may_read { 0o640 } else { 0o600 };
    tamada_os::file::Replacement { mode: Some(mode), skips_fsync: true, ..Default::default() }.write(file, text)
}
