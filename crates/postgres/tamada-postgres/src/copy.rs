//! A copy of the cluster, restored from the backup repository while the member's own server runs on. It serves
//! `pitr --beside` and `backups verify`.
//!
//! All its files lie in one directory, and its server is a child of the agent. It is promoted, because a server that is
//! paused just before the commit of a `DROP TABLE` already holds that table's lock.

mod access;
mod restore;
mod server;
mod settings;
mod space;
mod verify;
pub mod wal_filter;

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs, io};

use tamada_model::{Credentials, PostgresConfig, RecoveryPoint, RestorePlan, State};
use tamada_pg_client::os_user_name;
use tokio::sync::watch;

use crate::{CancelToken, JobHandle, PgBackRest, PgError, Postgres};
use restore::ReplayEnd;
use server::Server;
pub use verify::Verified;

/// Exists only in a copy that is complete.
const RECORD: &str = "copy.json";
/// The workers of a killed restore may create files for a moment longer.
const REMOVAL_ATTEMPTS: u32 = 10;
const REMOVAL_DELAY: Duration = Duration::from_millis(200);
const MAX_NAMED: usize = 5;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum CopyProgress {
    #[default]
    Preparing,
    Restoring {
        percent: u8,
    },
    Replaying {
        segment: String,
    },
    Checking,
}

impl fmt::Display for CopyProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CopyProgress::Preparing => f.write_str("reading the repository"),
            CopyProgress::Restoring { percent } => write!(f, "restoring the backup, {percent}%"),
            CopyProgress::Replaying { segment } => write!(f, "replaying {segment}"),
            CopyProgress::Checking => f.write_str("running pg_amcheck"),
        }
    }
}

/// Whatever the result of its other methods, the files stay until [`RestoredCopy::remove`] is called.
pub struct RestoredCopy {
    /// The instance whose programs and settings the copy takes.
    member: Postgres,
    repository: PgBackRest,
    /// The same programs with the copy's data directory and socket. Its waits and its progress are not the member's.
    own: Postgres,
    directory: PathBuf,
    server: Option<Server>,
}

impl Postgres {
    /// The copy of `pitr --beside`, whether it exists or not. Only connections depend on the port.
    pub fn copy_beside(&self, port: u16) -> RestoredCopy {
        RestoredCopy::new(self, self.pgbackrest(), "beside", port)
    }
}

impl RestoredCopy {
    fn new(member: &Postgres, repository: &PgBackRest, name: &str, port: u16) -> Self {
        let config = member.config();
        let data_dir = std::path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone());
        let directory = data_dir.with_added_extension("copies").join(name);
        let username = config.superuser.username.clone().or_else(|| Some(os_user_name()));
        let options = [("channel_binding".to_owned(), "disable".to_owned())].into();
        let config = PostgresConfig {
            data_dir: directory.join("data"),
            config_dir: directory.join("data"),
            pgpass: directory.join("pgpass"),
            // The member's pgBackRest configuration must never get the copy's paths.
            pgbackrest: None,
            log_file: None,
            port,
            superuser: Credentials { username, password: None, former_passwords: Vec::new(), options },
            ..PostgresConfig::clone(&config)
        };
        let own = Postgres::new(config, member.tools().major());
        own.0.connector.addresses.set(crate::address::Addresses::of_socket(&directory, port));
        Self { member: member.clone(), repository: repository.clone(), own, directory, server: None }
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Replaces any earlier copy, and leaves a writable server with the data of the plan's target.
    pub async fn restore(
        &mut self,
        plan: &RestorePlan,
        cancel: &CancelToken,
        progress: &watch::Sender<CopyProgress>,
    ) -> Result<RecoveryPoint, PgError> {
        let guard = self.space_guard(cancel);
        let work = async {
            self.restore_and_promote(plan, ReplayEnd::Target, progress).await?;
            let handle = JobHandle::new(State::Starting);
            if let Some(exact) = self.own.plan_without_overshoot(plan, &self.repository, &handle).await? {
                self.restore_and_promote(&exact, ReplayEnd::Target, progress).await?;
            }
            self.roll_back_prepared_transactions().await?;
            self.own.recovery_point().await
        };
        guard.run(work).await
    }

    /// Starts the complete copy that an earlier agent has left.
    pub async fn restart(&mut self, cancel: &CancelToken) -> Result<(), PgError> {
        // The member may have been upgraded since the restore.
        self.own.reread_version().await?;
        let progress = watch::Sender::default();
        self.space_guard(cancel).run(self.start(ReplayEnd::Target, &progress)).await.map(drop)
    }

    /// Returns why the copy must go: it was cancelled, its server has exited, or the disk is nearly full.
    pub async fn serve(&mut self, cancel: &CancelToken) -> PgError {
        let guard = self.space_guard(cancel).while_idle();
        let Some(server) = &mut self.server else { return PgError::Cancelled };
        let (Ok(error) | Err(error)) = guard.run(async { Ok(server.exited().await) }).await;
        error
    }

    /// Why this host cannot run some of the copy's databases. The text follows the member's name.
    pub async fn unusable_databases(&self) -> Result<Option<String>, PgError> {
        let survey = Box::pin(self.own.surveyor().survey(&Default::default(), &Default::default())).await?;
        let fatal: Vec<_> = survey.fatal(false).collect();
        Ok(fatal.first().map(|first| {
            let same = fatal.iter().filter(|unmet| unmet.code == first.code && unmet.name == first.name);
            let affected = Vec::from_iter(same.map(|unmet| unmet.affected.as_str()).take(MAX_NAMED)).join(", ");
            tamada_model::printable(&format!("{}, and so cannot run {affected}", first.text)).into_owned()
        }))
    }

    /// Marks the copy as complete, with a text for the next agent.
    pub async fn write_record(&self, text: String) -> Result<(), PgError> {
        self.write(self.directory.join(RECORD), text).await
    }

    pub async fn read_record(&self) -> Result<Option<String>, PgError> {
        let path = self.directory.join(RECORD);
        self.own.0.files.watched(move || fs::read_to_string(path).ok()).await
    }

    /// Stops the server and removes the files, if there are any.
    pub async fn remove(&mut self) -> Result<(), PgError> {
        self.stop().await?;
        let mut attempts = 1;
        loop {
            let directory = self.directory.clone();
            match self.own.0.files.watched(move || remove_directory(&directory)).await? {
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty && attempts < REMOVAL_ATTEMPTS => {}
                result => return result.map_err(PgError::file("removing", &self.directory)),
            }
            attempts += 1;
            tokio::time::sleep(REMOVAL_DELAY).await;
        }
    }

    async fn write(&self, path: PathBuf, text: String) -> Result<(), PgError> {
        let write = move || tamada_os::file::replace(&path, text, 0o600).map_err(PgError::file("writing", &path));
        self.own.0.files.watched(write).await?
    }
}

/// The record goes first, so that a half-removed copy is never started. No link is followed.
fn remove_directory(directory: &Path) -> io::Result<()> {
    if !directory.exists() {
        return Ok(());
    }
    let record = directory.join(RECORD);
    if record.exists() {
        fs::remove_file(&record)?;
        tamada_os::file::sync_parent(&record)?;
    }
    fs::remove_dir_all(directory)
}
