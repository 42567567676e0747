//! Bootstraps a new cluster: initdb or a custom method, then the first start.

use std::path::{Path, PathBuf};

use serde_json::Value;
use tamada_model::document::{boolean, scalar_text, truthy};
use tamada_model::{Document, Role, Secret, State};

use super::fill::Filler;
use super::method_command::MethodCommand;
use super::remove::immediately;
use super::start::Start;
use super::stop::RunCallback;
use super::{JobHandle, Outcome};
use crate::callbacks::Callback;
use crate::configure::{files, recovery};
use crate::inspect::data_dir::{self, Files};
use crate::options::{Program, options};
use crate::process::child;
use crate::storage::staging::{Destinations, Targets};
use crate::supervisor::CustomBootstrap;
use crate::tools::Tool;
use crate::{PgError, Postgres};

impl Postgres {
    pub(super) async fn bootstrap(&self, handle: &JobHandle) -> Outcome {
        self.check_empty(handle).await?;
        self.shared().bootstrapping = true;
        let config = self.config();
        let state = match &config.bootstrap.method {
            Some((name, section)) => self.custom_bootstrap(name, section, handle).await?,
            None => self.initdb(handle).await?,
        };
        self.end_restore().await?;
        self.files(files::prepare_first_start).await?;
        let role = if self.recovery_configured().await? { Role::Replica } else { Role::Primary };
        let start = Start { role, timeout: None, callback: Some(Callback::OnStart), state };
        self.start(start, handle).await.map(Into::into)
    }

    /// Verifies that the data directory is empty, so that a mistaken job destroys no data. A server that still runs
    /// after its directory was removed is stopped.
    pub(super) async fn check_empty(&self, handle: &JobHandle) -> Result<(), PgError> {
        self.shared().copy_layout = None;
        let markers = self.0.markers.clone();
        self.files(move |config| match data_dir::scan(&config.data_dir, &markers) {
            Files::Empty => Ok(()),
            Files::Unreadable(why) => Err(PgError::Misconfigured(format!("{:?}: {why}", config.data_dir))),
            Files::Present(_) => {
                Err(PgError::Misconfigured(format!("data directory {:?} is not empty", config.data_dir)))
            }
        })
        .await?;
        if self.postmaster().is_some() {
            self.stop(&immediately(Some(self.config().retry_timeout)), RunCallback::No, handle).await?;
        }
        Ok(())
    }

    async fn recovery_configured(&self) -> Result<bool, PgError> {
        self.files(|config| Ok(data_dir::recovery_configured(&config.data_dir))).await
    }

    /// Runs initdb, and returns the state for the first start.
    async fn initdb(&self, handle: &JobHandle) -> Result<State, PgError> {
        self.enter_state(State::InitDb, handle);
        let done = self.run_initdb(handle).await;
        if done.is_err() {
            self.enter_state(State::InitDbFailed, handle);
        }
        done?;
        self.reread_version().await?;
        Ok(State::Starting)
    }

    async fn run_initdb(&self, handle: &JobHandle) -> Result<(), PgError> {
        let config = self.config();
        let user = options(&config.bootstrap.initdb, Program::InitDb);
        if !user.errors.is_empty() {
            return Err(PgError::Misconfigured(user.errors.join("; ")));
        }
        let mut command = child::command(&self.tools().path(Tool::InitDb));
        // The new cluster gets the operator's locale, not the C locale in which the agent reads messages.
        command.env_remove("LC_ALL").env_remove("LANG");
        for name in ["LC_ALL", "LANG"] {
            command.envs(std::env::var_os(name).map(|value| (name, value)));
        }
        command.args(&user.args);
        if let Some(name) = &config.superuser.username {
            command.arg(format!("--username={name}"));
        }
        let password = match &config.superuser.password {
            Some(secret) if !secret.is_empty() => Some(PasswordFile::write(secret)?),
            Some(_) | None => None,
        };
        command.args(password.as_ref().map(|file| format!("--pwfile={}", file.0.display())));
        let destinations = Destinations { wal_dir: user.wal_dir(), ..Destinations::default() };
        let command = |targets: &Targets| {
            command.args(targets.wal_dir.as_ref().map(|directory| format!("--waldir={}", directory.display())));
            command.arg("-D").arg(&targets.data_dir);
            command
        };
        self.fill_directory("running", Filler::Tool, &destinations, command, |_| Ok(()), handle).await?.into_result()
    }

    /// Runs the custom bootstrap method, and returns the state for the first start.
    async fn custom_bootstrap(&self, name: &str, section: &Document, handle: &JobHandle) -> Result<State, PgError> {
        self.enter_state(State::CustomBootstrap, handle);
        let done = self.run_custom_bootstrap(name, section, handle).await;
        if done.is_err() {
            self.enter_state(State::CustomBootstrapFailed, handle);
        }
        done?;
        self.files(|config| {
            files::restore_backups(config)?;
            files::remove_trigger(config)
        })
        .await?;
        self.reread_version().await?;
        self.configure_target(section).await?;
        self.shared().custom_bootstrap = Some(custom_bootstrap_options(section));
        Ok(State::BootstrapStarting)
    }

    async fn run_custom_bootstrap(&self, name: &str, section: &Document, handle: &JobHandle) -> Result<(), PgError> {
        let config = self.config();
        let standard = vec![("scope", config.scope.clone()), ("datadir", config.data_dir.display().to_string())];
        let method = MethodCommand::for_bootstrap(name, section, standard)?;
        let (label, destinations) = ("Running custom bootstrap script", Destinations::default());
        let command = |_: &Targets| method.command();
        method.result(self.fill_directory(label, Filler::Script, &destinations, command, |_| Ok(()), handle).await?)
    }

    /// Writes the method's `recovery_conf`, keeps the recovery configuration that it left, or removes it.
    async fn configure_target(&self, section: &Document) -> Result<(), PgError> {
        if let Some(conf) = section.get("recovery_conf").and_then(Value::as_object) {
            let wanted = recovery::to_target(&self.config(), conf, self.major());
            let written = wanted.clone();
            self.files(move |config| files::write_recovery(config, &written)).await?;
            self.shared().recovery = wanted.parameters;
            return Ok(());
        }
        let keep = section.get("keep_existing_recovery_conf").is_some_and(truthy);
        if keep { Ok(()) } else { self.files(files::remove_recovery).await }
    }

    pub(super) async fn reread_version(&self) -> Result<(), PgError> {
        self.forget_data();
        let major = self.files(|config| Ok(data_dir::major(&config.data_dir))).await?;
        self.shared().major = major;
        Ok(())
    }
}

/// A recovery that ends by itself runs without `hot_standby`, so that it does not stop at a parameter that the source
/// raised.
fn custom_bootstrap_options(section: &Document) -> CustomBootstrap {
    let keeps_recovery = section.get("keep_existing_recovery_conf").is_some_and(truthy);
    let conf = section.get("recovery_conf").and_then(Value::as_object);
    let value = |key: &str| conf.and_then(|conf| conf.get(key));
    let promotes = value("recovery_target_action").is_some_and(|action| scalar_text(action) == "promote")
        || value("pause_at_recovery_target").and_then(boolean) == Some(false);
    CustomBootstrap { keeps_recovery, without_hot_standby: keeps_recovery || promotes }
}

/// A temporary file for initdb's `--pwfile`, removed when dropped.
struct PasswordFile(PathBuf);

impl PasswordFile {
    fn write(secret: &Secret) -> Result<Self, PgError> {
        use std::io::Write as _;
        use std::os::unix::fs::OpenOptionsExt as _;
        let name = format!("tamada-{}-{}", std::process::id(), tamada_net::clock::boottime().as_nanos());
        let file = Self(std::env::temp_dir().join(name));
        let failed = |error| PgError::file("writing the password for initdb to", &file.0)(error);
        let mut open = std::fs::OpenOptions::new();
        let mut to = open.write(true).create_new(true).mode(0o600).open(&file.0).map_err(failed)?;
        to.write_all(secret.expose().as_bytes()).map_err(failed)?;
        Ok(file)
    }
}

impl Drop for PasswordFile {
    fn drop(&mut self) {
        remove_quietly(&self.0);
    }
}

fn remove_quietly(path: &Path) {
    // A leftover is harmless: it is in the temporary directory, readable only by the agent's user.
    let _ = std::fs::remove_file(path);
}
