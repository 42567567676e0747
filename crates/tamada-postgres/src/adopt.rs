//! Taking charge of what is there when the agent begins: a running server, a stopped one, or nothing (postgres.md 4.8,
//! ha-loop.md 4.6).

use std::time::Duration;

use tamada_model::{ControlState, Live, Role, State};

use crate::address::Addresses;
use crate::clock::Deadline;
use crate::configure::files;
use crate::inspect::data_dir::{self, Files};
use crate::{PgError, Postgres};

/// A server that does not answer within this time is adopted as it is, and looked at again and again.
const LIMIT: Duration = Duration::from_secs(5);

impl Postgres {
    pub async fn adopt(&self) {
        let (config, notes) = (self.config(), self.0.notes.clone());
        let look = move || {
            if let Err(error) = crate::storage::recover(&config, &notes) {
                tracing::error!("could not clean up after an interrupted copy or rewind: {}", error.in_words());
            }
            data_dir::look(&config.data_dir, &notes)
        };
        match self.0.disk.looking.work(LIMIT, look).await {
            Ok(Files::Present(seen)) => {
                self.memory().major = seen.major;
                if let Err(error) = self.adopt_files(seen.recovery_configured, seen.pid_file.is_some()).await {
                    tracing::warn!("cannot read the existing configuration files: {}", error.in_words());
                }
                match self.recognise(seen.pid_file.as_ref()) {
                    Some(_) => self.adopt_running(seen.recovery_configured).await,
                    None => self.adopt_stopped(seen.recovery_configured).await,
                }
            }
            Ok(Files::Empty | Files::Unreadable(_)) | Err(_) => self.set_role(Role::Uninitialized),
        }
    }

    /// What an earlier agent wrote is the configuration in force, whether or not the server accepts a connection.
    async fn adopt_files(&self, is_standby: bool, has_started: bool) -> Result<(), PgError> {
        self.load_last_good().await?;
        if is_standby {
            let own = self.files_soon(files::read_own).await?;
            self.memory().recovery = own.map(|own| own.recovery).unwrap_or_default();
        }
        let mut memory = self.memory();
        // Patroni and older releases keep no record of the last start. Their file is the best evidence of it.
        if has_started && memory.last_good.record.parameters.is_empty() {
            memory.last_good.record.parameters = memory.parameters.clone();
        }
        Ok(())
    }

    /// A stopped former primary is `demoted`: whatever it was before, it must not come back as one by itself.
    async fn adopt_stopped(&self, recovery_configured: bool) {
        self.refresh_control(Deadline::after(LIMIT)).await;
        let readable = self.memory().control.as_ref().is_some_and(|control| control.state != ControlState::Unknown);
        self.set_state(State::Stopped);
        self.set_role(match (readable, recovery_configured) {
            (false, _) => Role::Uninitialized,
            (true, true) => Role::Replica,
            (true, false) => Role::Demoted,
        });
    }

    async fn adopt_running(&self, recovery_configured: bool) {
        self.refresh_control(Deadline::after(LIMIT)).await;
        self.adopt_addresses().await;
        let Some(postmaster) = self.postmaster() else { return };
        let asked = tokio::time::timeout(LIMIT, self.ask_once(&postmaster)).await;
        match asked.unwrap_or(Err(PgError::TimedOut(LIMIT))) {
            Ok(live) => self.take_charge(&live).await,
            Err(error) => {
                tracing::warn!("The running PostgreSQL does not answer yet: {}", error.in_words());
                let starting = matches!(error, PgError::Rejecting { .. });
                self.set_state(if starting { State::Starting } else { State::Running });
                self.set_role(if recovery_configured { Role::Replica } else { Role::Primary });
            }
        }
    }

    /// Where it listens: the port from its pid file, the sockets as configured.
    async fn adopt_addresses(&self) {
        let config = self.config();
        let addresses = Addresses::new(&config, crate::supervisor::sockets(&config));
        self.memory().addresses = addresses;
    }

    async fn take_charge(&self, live: &Live) {
        let role = if live.is_primary() { Role::Primary } else { Role::Replica };
        self.set_state(State::Running);
        self.set_role(role);
        if let Err(error) = self.adopt_configuration(live).await {
            tracing::warn!("The running PostgreSQL's configuration could not be taken over: {}", error.in_words());
        }
    }

    async fn adopt_configuration(&self, live: &Live) -> Result<(), PgError> {
        if live.standby().is_some() && self.memory().recovery.is_empty() {
            let in_force = self.ask_in_force().await?;
            let set = in_force.into_iter().filter(|(_, current)| !current.value.is_empty());
            self.memory().recovery = set.map(|(name, current)| (name, current.value)).collect();
        }
        let directories = self.files_soon(files_directories).await;
        self.converge(None).await;
        directories
    }
}

fn files_directories(config: &tamada_model::PostgresConfig) -> Result<(), PgError> {
    let sockets =
        crate::supervisor::sockets(config).map(|list| ("unix_socket_directories".to_owned(), list.to_owned()));
    files::check_directories(config, &sockets.into_iter().collect())
}
