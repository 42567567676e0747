//! Creates the users of a new cluster and runs the `post_bootstrap` script.

use std::collections::BTreeMap;
use std::time::Duration;

use tamada_model::{JobEnd, PostgresConfig, Role, State};
use tamada_os::clock::Deadline;
use tamada_pg_client::dsn;
use tamada_process::child::ChildError;
use tamada_process::{child, shell_words};
use tokio::process::Command;

use super::{JobHandle, Outcome};
use crate::address::Protocol;
use crate::configure::files;
use crate::connect::{HEARTBEAT, StatementTimeout};
use crate::state::BootstrapState;
use crate::{PgError, Postgres, bootstrap_record, pgpass, roles};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Postgres {
    pub(super) async fn post_bootstrap(&self, handle: &JobHandle) -> Outcome {
        self.set_role(Role::Primary);
        let done = self.create_users_and_run_script(handle).await;
        if let Err(error) = &done
            && !matches!(error, PgError::Cancelled)
        {
            tracing::error!("post_bootstrap: {}", error.with_causes());
        }
        done?;
        self.0.lifecycle.bootstrap.set(BootstrapState::default());
        Ok(JobEnd::Done)
    }

    async fn create_users_and_run_script(&self, handle: &JobHandle) -> Result<(), PgError> {
        let config = self.config();
        let mut client = self.connect_for_roles().await?;
        let is_restored = self.0.lifecycle.custom_start().is_some();
        if is_restored {
            self.record_bootstrap_recovery(&mut client).await;
            self.0.configurator.lift_needless_hold(&mut client).await?;
        }
        if is_restored || config.superuser.username.is_some() && config.superuser.password.is_some() {
            roles::create_superuser(&mut client, &config).await?;
        }
        // The script may create the other roles itself.
        self.run_post_bootstrap_script(&config, handle).await?;
        if is_restored {
            roles::fit(&mut client, &config).await?;
        } else {
            roles::create_others(&mut client, &config).await?;
        }
        if config.bootstrap.has_users {
            tracing::error!(
                "User creation is not be supported starting from v4.0.0. Please use \"bootstrap.post_bootstrap\" script \
                 to create users."
            );
        }
        drop(client);
        // The extension may turn TLS on, with files that the replicas get only with their clone. Restored data may
        // need a restart before Citus is loaded, so it is prepared later.
        if !is_restored {
            self.prepare_citus().await?;
        }
        self.files(bootstrap_record::clear_post_bootstrap).await?;
        if is_restored { self.finish_custom_bootstrap(handle).await } else { Ok(()) }
    }

    /// After a custom bootstrap. The HA cycle would wait for ever for a server that refuses the agent. The data is kept.
    pub(super) async fn check_restored_login(&self, handle: &JobHandle) -> Result<(), PgError> {
        let deadline = Deadline::after(super::STATEMENT_TIMEOUT);
        while !deadline.has_passed() && self.postmaster().is_some() && !handle.cancel.is_cancelled() {
            match self.0.connector.connect_locally(HEARTBEAT, StatementTimeout::Short).await {
                Ok(_) => break,
                Err(error) if roles::is_login_failure(&error) => {
                    self.0.jobs.copy_layout.set(None);
                    return Err(roles::refused_by_restored_data(&error));
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
        Ok(())
    }

    /// The script gets a connection string as its argument.
    pub(super) async fn run_post_bootstrap_script(
        &self,
        config: &PostgresConfig,
        handle: &JobHandle,
    ) -> Result<(), PgError> {
        let Some(line) = &config.bootstrap.post_bootstrap else { return Ok(()) };
        let args = shell_words::split(line).unwrap_or_default();
        let Some((program, args)) = args.split_first() else {
            return Err(PgError::Misconfigured(format!("post_init script `{line}` is empty or has an unclosed quote")));
        };
        let mut command = child::with_args(Command::new(program), args);
        let (host, port) = self.0.connector.local_address(Protocol::Sql);
        // The rules of a custom bootstrap admit a superuser without a password only through the socket.
        let socket = self.0.connector.restored_socket().await.filter(|_| config.superuser.password.is_none());
        let host = socket.unwrap_or(host).to_string();
        let mut dsn = dsn::to_server(&host, port, &config.superuser);
        dsn.set("dbname", &config.database);
        command.arg(dsn.text(self.major())).env("PGOPTIONS", crate::session_settings::script_options(self.major()));
        // A script may ignore its argument and connect to localhost.
        let lines = pgpass::lines(&pgpass::Server { host: &format!("{host},localhost"), port }, &config.superuser);
        let has_password = self.files(move |config| pgpass::write(&config.pgpass, &lines)).await?;
        pgpass::pass_to(&mut command, has_password.then_some(config.pgpass.as_path()));
        match child::run(command, &handle.cancel).await {
            Ok(0) => Ok(()),
            Ok(code) => Err(PgError::Misconfigured(format!("post_init script {line} returned non-zero code {code}"))),
            Err(ChildError::Cancelled) => Err(PgError::Cancelled),
            Err(error) => {
                tracing::error!("post_init script {line} failed");
                Err(error.into())
            }
        }
    }

    /// Replaces the temporary rules with the real `pg_hba.conf`, and removes the recovery configuration.
    async fn finish_custom_bootstrap(&self, handle: &JobHandle) -> Result<(), PgError> {
        let logs_to_file = self.captures_recovery_log();
        self.0.lifecycle.bootstrap.with(|bootstrap| bootstrap.custom = None);
        self.0.conf.with(|conf| conf.recovery.clear());
        self.warn_of_fixed_target();
        let config = self.config();
        let parameters = self.0.configurator.wanted_parameters(&config, Role::Primary).await?;
        let own_hba = parameters.contains_key("hba_file");
        let (written, access) =
            (parameters.clone(), self.0.configurator.wanted_access(&config, &parameters, Role::Primary));
        self.files(move |config| {
            files::restore_hba(config)?;
            files::remove_recovery(config)?;
            files::write_conf(config, &written, &Default::default())?;
            files::clean_auto_conf(config)?;
            files::write_access(config, &access)
        })
        .await?;
        let is_pending = own_hba || logs_to_file || !self.0.conf.with(|conf| conf.pending_restart.is_empty());
        let restarts = is_pending || self.needs_restart(&parameters).await;
        self.close_restored_access().await?;
        if restarts { self.restart_without_callback(handle).await } else { self.files(bootstrap_record::close).await }
    }

    async fn restart_without_callback(&self, handle: &JobHandle) -> Result<(), PgError> {
        let start = super::start::Start { role: Role::Primary, timeout: None, callback: None, state: State::Starting };
        self.stop_and_start(start, handle).await.map(drop)
    }

    /// Whether the server runs with another `hot_standby` than wanted, which only a restart can change.
    async fn needs_restart(&self, parameters: &BTreeMap<String, String>) -> bool {
        let result = async {
            let mut client = self.0.connector.connect_locally(HEARTBEAT, StatementTimeout::Short).await?;
            client.query_row("SELECT current_setting('hot_standby')").await.map_err(PgError::from)
        };
        let running = result.await.ok().and_then(|row| row.get(0).map(str::to_owned));
        running.is_some_and(|running| parameters.get("hot_standby").is_some_and(|wanted| *wanted != running))
    }
}

/// The functions that pg_rewind needs if its user is not a superuser.
pub const REWIND_FUNCTIONS: [&str; 4] = [
    "pg_ls_dir(text, boolean, boolean)",
    "pg_stat_file(text, boolean)",
    "pg_read_binary_file(text)",
    "pg_read_binary_file(text, bigint, bigint, boolean)",
];
