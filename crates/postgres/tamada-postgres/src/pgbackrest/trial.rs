//! Tries a repository for `tamadactl backups setup`, with a configuration that is not in force yet.
//!
//! pgBackRest has no command that only writes a file. So a member creates a stanza in a numbered directory below the
//! repository's, its mark. That also shows that pgBackRest knows this PostgreSQL version, and on the primary that it
//! can log in. Members that find each other's marks share the repository.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use super::{PgBackRest, Repository, config_file, info, records};
use crate::connect::StatementTimeout;
use crate::supervisor::conf_path;
use crate::{PgError, Postgres};
use tamada_backup::{CatalogDepth, CatalogError};
use tamada_model::document::scalar_text;
use tamada_model::{Ctl, ManagedRepository, PostgresConfig, RepositoryUrl, Role, SystemId};
use tamada_os::clock::Deadline;
use tamada_pg_client::{Client, ClientError, os_user_name};
use tamada_process::{child, pasteable};

const TIMEOUT: Duration = Duration::from_secs(30);
/// pgBackRest retries a connection for this many seconds before it says why that fails.
pub(super) const IO_TIMEOUT: &str = "--io-timeout=5";
/// How long a trial waits for a server that is starting or restarting.
const START_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// While `archive_mode` is off, only `reset_val` shows the command.
const ARCHIVING: &str = "SELECT name, reset_val, sourcefile FROM pg_catalog.pg_settings \
    WHERE name IN ('archive_mode', 'archive_command', 'archive_library')";
const ALTERED: &str = "SELECT lower(name), setting FROM pg_catalog.pg_file_settings \
    WHERE sourcefile LIKE '%/postgresql.auto.conf' AND lower(name) IN ('archive_mode', 'archive_command')";

#[derive(Debug, thiserror::Error)]
pub enum TrialError {
    #[error("pgBackRest is not installed, or not in the agent's PATH\nHint: install the package pgbackrest")]
    NotInstalled,
    #[error("{0} is not a directory\nHint: mount the shared storage there, writable for the agent's user")]
    NoDirectory(String),
    #[error(
        "the user {user} cannot write to {path}\nHint: choose a directory that belongs to {user}, on a writable mount; \
         over NFS, {user} needs the same uid on all hosts"
    )]
    NotWritable { path: String, user: String },
    #[error("{0}\nHint: run the command again when `tamadactl list` shows the member as running or streaming")]
    NotRunning(PgError),
    #[error("{0} is inside the data directory")]
    InDataDir(String),
    #[error(
        "pgBackRest prefers the agent's variable {0} to the agent's file\nHint: remove the variable, and restart the \
         agent and PostgreSQL"
    )]
    Overridden(String),
    #[error(
        "its backup.pgbackrest.config names a file of your own\nHint: remove that key, or leave --repo out to add only \
         the schedule"
    )]
    OwnConfig,
    #[error(
        "{name} is already '{value}' in {place}\nHint: remove that setting. To keep a pgBackRest configuration of your \
         own and add only the schedule, leave --repo out"
    )]
    ForeignArchiving { name: String, value: String, place: String },
    #[error("it has not read the new configuration")]
    NotRead,
    #[error("its archive_command is still '{0}'")]
    NotReloaded(String),
    #[error("archive_mode is off\nHint: turn archiving on for your pgbackrest.conf, or give --repo")]
    NotArchiving,
    #[error(
        "the stanza {stanza} holds the backups of another cluster, with system ID {theirs}\nHint: choose another \
         repository, or set another backup.pgbackrest.stanza"
    )]
    OtherCluster { stanza: String, theirs: SystemId },
    #[error(
        "the stanza {stanza} belongs to {owner}, which has this one's system ID\nHint: choose another repository, or set \
         another backup.pgbackrest.stanza; if that cluster is gone for good, set backup.repository with `{}`, and \
         run `{} --take-over`",
        Ctl::in_group(*group, "edit-config"),
        Ctl::in_group(*group, "backups stanza")
    )]
    Owned { stanza: String, owner: String, group: Option<i64> },
    #[error(
        "this cluster is a copy, and the stanza {0} has no recorded owner, so it may be production's\nHint: choose another repository, or \
         set another backup.pgbackrest.stanza"
    )]
    MayBeOriginals(String),
    #[error(
        "the stanza {0} is encrypted with a passphrase that this member does not use, so it may hold the backups of \
         another cluster\nHint: choose another repository, or give its passphrase with --encrypt"
    )]
    OtherPassphrase(String),
    #[error("the trial did not finish within {} s; the repository may hang", TIMEOUT.as_secs())]
    TimedOut,
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    #[error("{}", .0.with_causes())]
    Failed(PgError),
}

impl From<PgError> for TrialError {
    fn from(error: PgError) -> Self {
        match error {
            PgError::NotRun { source, .. } if source.kind() == std::io::ErrorKind::NotFound => Self::NotInstalled,
            PgError::TimedOut(_) => Self::TimedOut,
            PgError::Unreachable { .. } | PgError::Rejecting { .. } => Self::NotRunning(error),
            error => Self::Failed(error),
        }
    }
}

impl From<ClientError> for TrialError {
    fn from(error: ClientError) -> Self {
        PgError::from(error).into()
    }
}

#[derive(Clone, Copy)]
pub enum TrialAction {
    LeaveMark(u64),
    RemoveMarks,
    ListStanzas,
}

#[derive(Default)]
pub struct TrialResult {
    pub marks: Vec<u64>,
    pub stanzas: Vec<String>,
    pub needs_restart: bool,
    pub repository_host: Option<String>,
    /// The trial went on without the passphrase, because the stanza exists and is not encrypted.
    pub has_plain_stanza: bool,
}

impl PgBackRest {
    /// Checks the operator's own configuration.
    pub async fn try_own_repository(&self, server: &Postgres) -> Result<TrialResult, TrialError> {
        drop(self.connect_once_started().await?);
        let catalog = self.catalog(CatalogDepth::BackupsOnly).await?;
        self.require_own_stanza(catalog.stanza, catalog.system_id)?;
        if !server.0.inspector.primary_settings().await?.archives {
            return Err(TrialError::NotArchiving);
        }
        // Only pgBackRest knows all the places where the option can be set. It shows that of the first repository.
        let repository = self.repository()?;
        if repository.config.repo.is_some_and(|repo| repo > 1) {
            return Ok(TrialResult::default());
        }
        let help = repository.run(&["help", "archive-get", "repo-host"]).await?;
        Ok(TrialResult { repository_host: repository_host(&help), ..TrialResult::default() })
    }

    /// Works on the repository of `proposed`, with files of its own. `other_owner` names the cluster that the
    /// records in a stanza show to own it, unless that is this one.
    pub async fn try_repository(
        &self,
        server: &Postgres,
        mut proposed: PostgresConfig,
        action: TrialAction,
        other_owner: impl FnOnce(&[String]) -> Option<String>,
    ) -> Result<TrialResult, TrialError> {
        let deadline = Deadline::after(TIMEOUT);
        let _turn = deadline.limit(self.turns.trial.lock()).await.ok_or(TrialError::TimedOut)?;
        let tool = proposed.pgbackrest.as_mut().ok_or_else(|| self.not_configured())?;
        let managed = tool.managed.as_mut().ok_or(TrialError::OwnConfig)?;
        managed.directory.as_mut_os_string().push(".trial");
        let managed = (**managed).clone();
        (tool.config, tool.repo) = (Some(managed.config_file()), None);
        let repository = Repository { config: tool.clone(), deadline, connector: self.connector.clone() };
        let marks = format!("tamada-setup-{}", tool.stanza);
        let trial = async {
            self.write_files(Some(proposed.clone())).await?;
            let mark = match action {
                TrialAction::LeaveMark(mark) => mark,
                TrialAction::RemoveMarks => {
                    repository.run(&["repo-rm", IO_TIMEOUT, "--recurse", &marks]).await?;
                    return Ok(TrialResult::default());
                }
                TrialAction::ListStanzas => {
                    return Ok(TrialResult { stanzas: list(&repository, "archive").await?, ..TrialResult::default() });
                }
            };
            if let Some(variable) = config_file::overriding_variable(&proposed) {
                return Err(TrialError::Overridden(variable));
            }
            let needs_restart = self.check_archiving(&proposed, &managed.archive_command).await?;
            check_place(&managed, &proposed.data_dir, deadline).await?;
            let has_plain_stanza = repository.has_plain_stanza().await?;
            if has_plain_stanza {
                let mut plain = proposed.clone();
                plain.pgbackrest.iter_mut().flat_map(|tool| &mut tool.managed).for_each(|it| it.may_encrypt = false);
                self.write_files(Some(plain)).await?;
            }
            let stanza = &repository.config.stanza;
            if repository.is_undecrypted().await? {
                return Err(TrialError::OtherPassphrase(stanza.clone()));
            }
            let listing = repository.json(&["info", IO_TIMEOUT]).await?;
            if !info::lacks_stanza(&listing) {
                let mut found = info::parse(&listing, stanza, proposed.group())?;
                self.require_own_stanza(stanza.clone(), found.catalog.system_id)?;
                // A copy has its original's system ID.
                if super::place(&proposed) != super::place(&self.config.get()) {
                    let directory = found.archives.pop().unwrap_or_default();
                    let files = records::read_files(&repository, &directory, BTreeMap::new()).await?;
                    let texts: Vec<_> = files.into_values().map(|file| file.text).collect();
                    if let Some(owner) = other_owner(&texts) {
                        return Err(TrialError::Owned { stanza: stanza.clone(), owner, group: proposed.group() });
                    }
                    if texts.is_empty() && proposed.is_isolated {
                        return Err(TrialError::MayBeOriginals(stanza.clone()));
                    }
                }
            }
            let path = format!("--repo1-path={}/{marks}/{mark}", managed.url.path.trim_end_matches('/'));
            let online = if server.role() == Role::Primary { "--online" } else { "--no-online" };
            repository.run(&["stanza-create", IO_TIMEOUT, online, &path]).await?;
            let marks = list(&repository, &marks).await?.iter().filter_map(|name| name.parse().ok()).collect();
            Ok(TrialResult { marks, needs_restart, has_plain_stanza, ..TrialResult::default() })
        };
        let result: Result<TrialResult, TrialError> = trial.await;
        // The next trial overwrites files that stay.
        let _ = self
            .files
            .disk
            .records
            .run(Duration::from_secs(5), move || std::fs::remove_dir_all(managed.directory))
            .await;
        result
    }

    /// The names of the stanzas in the repository that is in force.
    pub async fn stanzas(&self) -> Result<Vec<String>, PgError> {
        self.write_config().await?;
        list(&self.repository()?, "archive").await
    }

    /// Removes the placeholders that `ALTER SYSTEM` has set, which would override the implied settings. Fails until the
    /// server has the command that archives to `url`, and then returns whether `archive_mode` is off.
    pub async fn apply_repository(&self, url: &RepositoryUrl) -> Result<bool, TrialError> {
        let config = self.config.get();
        let managed = super::managed(&config).filter(|managed| managed.url == *url).ok_or(TrialError::NotRead)?;
        self.write_config().await?;
        let mut client = self.connect_once_started().await?;
        for row in client.query(ALTERED).await?.iter().flatten() {
            let (name, value) = (row.text(0), row.text(1));
            if ManagedRepository::is_placeholder(&name, &value) {
                tracing::info!("removing {name} = '{value}' from postgresql.auto.conf, for backup.repository");
                client.query(&format!("ALTER SYSTEM RESET {name}")).await?;
                client.query("SELECT pg_catalog.pg_reload_conf()").await?;
            }
        }
        let rows = client.query(ARCHIVING).await?.concat();
        let setting = |name: &str| rows.iter().find(|row| row.text(0) == name).map(|row| row.text(1));
        match setting("archive_command").unwrap_or_default() {
            command if command == managed.archive_command => Ok(setting("archive_mode").as_deref() == Some("off")),
            command => Err(TrialError::NotReloaded(pasteable::mask(&command))),
        }
    }

    async fn connect_once_started(&self) -> Result<Client, PgError> {
        let deadline = Deadline::after(START_TIMEOUT);
        loop {
            match self.connector.connect_locally("diagnostics", StatementTimeout::Short).await {
                Err(PgError::Unreachable { .. } | PgError::Rejecting { .. }) if !deadline.has_passed() => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    fn require_own_stanza(&self, stanza: String, theirs: SystemId) -> Result<(), TrialError> {
        let is_foreign = self.data.with(|data| data.system_id).is_some_and(|ours| ours != theirs);
        if is_foreign { Err(TrialError::OtherCluster { stanza, theirs }) } else { Ok(()) }
    }

    /// Fails if another archiving would override the implied settings, or be ended by them. Returns whether
    /// `archive_mode` is off.
    async fn check_archiving(&self, proposed: &PostgresConfig, command: &str) -> Result<bool, TrialError> {
        let refusal = |name: &str, value: &str, place: &str| {
            Err(TrialError::ForeignArchiving { name: name.into(), value: pasteable::mask(value), place: place.into() })
        };
        let is_conflict = |name: &str, value: &str| match name.to_ascii_lowercase().as_str() {
            "archive_command" => value != command && !ManagedRepository::is_placeholder(name, value),
            "archive_library" => !value.is_empty(),
            _ => false,
        };
        for (name, value) in proposed.role_parameters.values().chain([&proposed.parameters]).flatten() {
            if !value.is_null() && is_conflict(name, &scalar_text(value)) {
                return refusal(name, &scalar_text(value), "postgresql.parameters");
            }
        }
        let rows = self.connect_once_started().await?.query(ARCHIVING).await?;
        let mut is_off = false;
        for row in rows.iter().flatten() {
            let (name, value, file) = (row.text(0), row.text(1), row.text(2));
            is_off |= name == "archive_mode" && value == "off";
            // The agent's own file is about to follow the parameters above.
            if is_conflict(&name, &value) && Path::new(&file) != conf_path(&self.config.get()) {
                return refusal(&name, &value, &file);
            }
        }
        Ok(is_off)
    }
}

/// The names in a directory of the repository; none if it does not exist.
async fn list(repository: &Repository, directory: &str) -> Result<Vec<String>, PgError> {
    let found = repository.json(&["repo-ls", IO_TIMEOUT, directory]).await?;
    Ok(found.as_object().into_iter().flatten().map(|(name, _)| name.clone()).filter(|name| name != ".").collect())
}

/// Newer versions show `<multi>` if the repositories differ, and one of them may then be local.
fn repository_host(help: &str) -> Option<String> {
    help.lines().find_map(|line| line.strip_prefix("current: ")).filter(|host| *host != "<multi>").map(str::to_owned)
}

/// pgBackRest would create a missing directory, also where a mount is missing.
async fn check_place(managed: &ManagedRepository, data_dir: &Path, deadline: Deadline) -> Result<(), TrialError> {
    let path = &managed.url.path;
    if managed.url.s3.is_some() {
        return Ok(());
    }
    if Path::new(path).starts_with(data_dir) {
        return Err(TrialError::InDataDir(path.clone()));
    }
    // A shell asks, so that a mount that hangs keeps no thread of the agent.
    let test = format!("test -d {0} || exit 2; test -w {0} && test -x {0}", pasteable::quote(path));
    match child::output(child::shell_in(Path::new("/"), &test), deadline.left()).await.map_err(PgError::from)?.code {
        0 => Ok(()),
        1 => Err(TrialError::NotWritable { path: path.clone(), user: os_user_name() }),
        _ => Err(TrialError::NoDirectory(path.clone())),
    }
}
