//! Reads a pgBackRest repository: its backups, its archived WAL, and the last commit in that WAL.
//!
//! Everything is read through pgBackRest, so remote, compressed and encrypted repositories work as local ones do.

pub mod archive;
mod backup;
mod config_file;
pub mod info;
mod last_transaction;
pub mod manifest;
pub mod tail;
mod trial;

use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use tamada_model::{Catalog, CatalogDepth, CatalogError, PgBackRestConfig, RestorePlan, SegmentSize};
use tamada_net::clock::Deadline;

use crate::process::{child, pasteable};
use crate::{PgError, Postgres};
pub(crate) use archive::ArchivedHistory;
pub(crate) use config_file::managed;
pub(crate) use manifest::Manifest;
pub use trial::{TrialError, TrialResult};

/// An object store may need this long to list a large archive.
const TIMEOUT: Duration = Duration::from_secs(60);

impl Postgres {
    /// Reads the repository. Calls take turns, so that many requests cannot start many processes.
    pub async fn backup_catalog(&self, depth: CatalogDepth) -> Result<Catalog, CatalogError> {
        let config = self.config().pgbackrest.clone().ok_or(CatalogError::NotConfigured)?;
        let deadline = Deadline::after(TIMEOUT);
        let lock = match depth {
            CatalogDepth::BackupsOnly => &self.0.listing_backups,
            CatalogDepth::WithArchive => &self.0.reading_archive,
        };
        let read = async {
            let _turn = tokio::time::timeout(TIMEOUT, lock.lock()).await;
            self.write_pgbackrest_config().await?;
            self.read_catalog(Repository { config, deadline }, depth).await
        };
        read.await.map_err(|error| match error {
            PgError::TimedOut(_) => {
                CatalogError::Unreadable(format!("pgBackRest did not finish within {} s", TIMEOUT.as_secs()))
            }
            error => CatalogError::Unreadable(error.with_causes()),
        })
    }

    /// The backups and the archived segments. Unlike the search for the last commit, this needs no data directory.
    pub(crate) async fn catalog_without_tails(&self) -> Result<Catalog, PgError> {
        self.write_pgbackrest_config().await?;
        let mut repository = self.repository()?;
        let stanza = self.read_stanza(&mut repository).await?;
        archive::read(&repository, stanza).await
    }

    /// The manifest of the plan's backup, and what the archive has of its timeline's history.
    pub(crate) async fn read_backup(&self, plan: &RestorePlan) -> Result<(Manifest, ArchivedHistory), PgError> {
        let mut repository = self.repository()?;
        let info::Stanza { catalog, archives, .. } = self.read_stanza(&mut repository).await?;
        let path = format!("backup/{}/{}/backup.manifest", catalog.stanza, plan.backup);
        let (text, data_dir) = (repository.run(&["repo-get", &path]).await?, self.data_dir());
        // The manifest lists every file of the backup, so parsing it must not hold up the HA loop.
        let manifest = self.0.disk.run(TIMEOUT, move || manifest::parse(&text, &data_dir)).await?;
        let manifest = manifest.ok_or_else(|| {
            PgError::Misconfigured(format!("{path} in the repository is damaged: choose another backup with --set"))
        })?;
        Ok((manifest, archive::history(&repository, &archives, plan.timeline).await?))
    }

    pub(crate) fn pgbackrest(&self) -> Result<PgBackRestConfig, PgError> {
        let configured = self.config().pgbackrest.clone();
        configured.ok_or_else(|| PgError::Misconfigured(CatalogError::NotConfigured.to_string()))
    }

    fn repository(&self) -> Result<Repository, PgError> {
        Ok(Repository { config: self.pgbackrest()?, deadline: Deadline::after(TIMEOUT) })
    }

    /// The later commands use the repository that was read.
    async fn read_stanza(&self, repository: &mut Repository) -> Result<info::Stanza, PgError> {
        let mut stanza = info::parse(&repository.json(&["info"]).await?, &repository.config.stanza)?;
        repository.config.repo = Some(stanza.catalog.repo);
        // Only a backup shows the size of the archived segments.
        if let Some(size) = self.segment_size().and_then(SegmentSize::new).filter(|_| stanza.catalog.backups.is_empty())
        {
            stanza.catalog.segment_size = size;
        }
        Ok(stanza)
    }

    async fn read_catalog(&self, mut repository: Repository, depth: CatalogDepth) -> Result<Catalog, PgError> {
        let stanza = self.read_stanza(&mut repository).await?;
        if depth == CatalogDepth::BackupsOnly {
            return Ok(stanza.catalog);
        }
        let mut catalog = archive::read(&repository, stanza).await?;
        self.read_tails(&repository, &mut catalog).await;
        Ok(catalog)
    }
}

/// The options that every pgBackRest command gets.
pub(crate) fn options(config: &PgBackRestConfig) -> Vec<String> {
    let file = config.config.iter().map(|path| format!("--config={}", path.display()));
    let repo = config.repo.iter().map(|repo| format!("--repo={repo}"));
    file.chain([format!("--stanza={}", config.stanza)]).chain(repo).collect()
}

/// The command line of the pgBackRest command `verb`, to which more options may be added.
pub(crate) fn command(config: &PgBackRestConfig, verb: &str) -> tokio::process::Command {
    let mut command = child::command(&config.program);
    let uses_all_repositories = ["stanza-create", "stanza-upgrade", "check"].contains(&verb);
    command.args(options(&PgBackRestConfig { repo: config.repo.filter(|_| !uses_all_repositories), ..config.clone() }));
    if let Some(managed) = config.managed.as_ref().filter(|_| uses_all_repositories || verb == "backup") {
        command.env("PGSERVICEFILE", config_file::service_file(managed)).env("PGSERVICE", config_file::SERVICE);
        command.arg("--reset-pg1-socket-path");
    }
    command.arg(verb);
    command
}

/// A `restore_command` that reads the repository.
///
/// Before pgBackRest 2.59, an asynchronous `archive-get` can time out at a timeline switch, which ends the recovery.
pub(crate) fn restore_command(config: &PgBackRestConfig, data_dir: &Path) -> String {
    let mut words = vec![config.program.display().to_string()];
    words.extend(options(config));
    words.push(format!("--pg1-path={}", data_dir.display()));
    let words: Vec<String> = words.iter().map(|word| pasteable::quote(word).replace('%', "%%")).collect();
    format!("{} --log-level-console=warn --no-archive-async archive-get %f %p", words.join(" "))
}

/// Runs the commands of one reading, which share a deadline.
struct Repository {
    config: PgBackRestConfig,
    deadline: Deadline,
}

impl Repository {
    /// Returns the output of a command, which is the first argument.
    async fn run(&self, arguments: &[&str]) -> Result<String, PgError> {
        if self.deadline.has_passed() {
            return Err(PgError::TimedOut(TIMEOUT));
        }
        let verb = arguments.first().copied().unwrap_or_default();
        let mut command = command(&self.config, verb);
        // The operator's configuration may send log lines to stdout, where they would mix with the output.
        command.args(["--log-level-console=off", "--log-level-stderr=error"]);
        command.args(arguments.iter().skip(1));
        let output = child::output(command, self.deadline.left()).await?;
        if output.ok() {
            return Ok(output.stdout);
        }
        Err(PgError::Exited {
            tool: format!("pgbackrest {verb}"),
            code: output.code.to_string(),
            detail: one_line(if output.stderr.is_empty() { &output.stdout } else { &output.stderr }),
        })
    }

    async fn json(&self, arguments: &[&str]) -> Result<Value, PgError> {
        let output = self.run(&[arguments, &["--output=json"]].concat()).await?;
        serde_json::from_str(&output).map_err(|error| {
            PgError::Misconfigured(format!("the output of {} is not JSON: {error}", self.config.program.display()))
        })
    }
}

/// A message of pgBackRest on one line, with secrets masked.
pub(crate) fn one_line(text: &str) -> String {
    pasteable::mask(&text.split_whitespace().collect::<Vec<_>>().join(" "))
}
