//! Runs pgBackRest. This file reads a repository: its backups, its archived WAL, and the last commit in that WAL.
//!
//! Everything is read through pgBackRest, so remote, compressed and encrypted repositories work as local ones do.

pub mod archive;
mod backup;
pub mod backup_files;
mod check;
mod config_file;
mod expire;
pub mod info;
mod last_transaction;
pub mod manifest;
mod records;
pub(crate) mod s3_error;
mod segments;
mod stop_file;
pub mod tail;
mod timeline_ids;
mod trial;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tamada_backup::{Catalog, CatalogDepth, CatalogError};
use tamada_model::{Lsn, PgBackRestConfig, PostgresConfig, RepositoryUrl, RestorePlan, SegmentSize, Timeline};
use tamada_os::clock::Deadline;
use tamada_process::{child, foreign_variables, pasteable};
use tokio::sync::Mutex;

use crate::connect::Connector;
use crate::disk::FileOps;
use crate::guarded::Guarded;
use crate::markers::Markers;
use crate::state::DataState;
use crate::supervisor::SharedConfig;
use crate::timelines::cluster_history::ClusterHistory;
use crate::tools::Tools;
use crate::{PgError, session_settings};
pub(crate) use archive::ArchivedHistory;
pub use backup_files::Recheck;
pub(crate) use config_file::managed;
pub use config_file::repository_variables;
pub(crate) use last_transaction::WalRange;
pub(crate) use manifest::Manifest;
pub use records::RecordReader;
pub(crate) use stop_file::is_stanza_closed;
pub use trial::{TrialAction, TrialError, TrialResult};

/// An object store may need this long to list a large archive.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The exit code of `archive-get` for a segment that the repository lacks.
pub(crate) const NOT_ARCHIVED: &str = "1";

/// pgBackRest with one configuration and stanza. Clones are cheap, and take turns with each other.
#[derive(Clone)]
pub struct PgBackRest {
    config: SharedConfig,
    /// The one repository that this clone uses, if it is from [`Self::repositories`].
    repo: Option<u32>,
    tools: Tools,
    markers: Markers,
    files: FileOps,
    connector: Connector,
    /// The name of the stanza that needs no stop file when its configuration is written.
    admitted: Guarded<Option<String>>,
    data: Guarded<DataState>,
    history: Guarded<ClusterHistory>,
    turns: Arc<Turns>,
    inspections: Guarded<backup_files::Inspections>,
    /// By repository, timeline and its end.
    reviews: Guarded<BTreeMap<(u32, Timeline, Lsn), segments::Review>>,
}

#[derive(Default)]
struct Turns {
    /// Held while pgBackRest lists only the backups, which any REST client may ask for.
    listing_backups: Mutex<()>,
    /// Held while pgBackRest reads the WAL archive too.
    reading_archive: Mutex<()>,
    /// Held while the files of a proposed configuration exist.
    trial: Mutex<()>,
    /// Held while the copy of an archived segment is compared.
    comparing: Mutex<()>,
}

impl PgBackRest {
    pub(crate) fn new(
        config: &SharedConfig,
        tools: &Tools,
        markers: &Markers,
        files: &FileOps,
        connector: &Connector,
        data: &Guarded<DataState>,
        history: &Guarded<ClusterHistory>,
    ) -> Self {
        Self {
            config: config.clone(),
            repo: None,
            tools: tools.clone(),
            markers: markers.clone(),
            files: files.clone(),
            connector: connector.clone(),
            admitted: Guarded::default(),
            data: data.clone(),
            history: history.clone(),
            turns: Arc::default(),
            inspections: Guarded::default(),
            reviews: Guarded::default(),
        }
    }

    /// Reads the repository of `config`, from which a new cluster is restored, through files of its own. Neither the
    /// local data nor this cluster's history says anything about that repository.
    pub fn for_source(&self, mut config: PostgresConfig) -> Self {
        if let Some(tool) = &mut config.pgbackrest
            && let Some(managed) = &mut tool.managed
        {
            managed.directory.as_mut_os_string().push(".source");
            tool.config = Some(managed.config_file());
        }
        let (config, data, history) = (Guarded::new(Arc::new(config)), Guarded::default(), Guarded::default());
        let source = Self::new(&config, &self.tools, &self.markers, &self.files, &self.connector, &data, &history);
        Self { admitted: Guarded::new(source.stanza_in_force()), inspections: self.inspections.clone(), ..source }
    }

    /// Whether both use the same stanza in the same `backup.repository`.
    pub(crate) fn has_place_of(&self, other: &Self) -> bool {
        place(&self.config.get()) == place(&other.config.get())
    }

    /// Reads the repository. Calls take turns, so that many requests cannot start many processes.
    pub async fn catalog(&self, depth: CatalogDepth) -> Result<Catalog, CatalogError> {
        let repository = self.repository().map_err(|_| self.not_configured())?;
        let lock = match depth {
            CatalogDepth::BackupsOnly => &self.turns.listing_backups,
            CatalogDepth::WithArchive | CatalogDepth::AllRepositories => &self.turns.reading_archive,
        };
        let read = async {
            let _turn = tokio::time::timeout(TIMEOUT, lock.lock()).await;
            self.write_config().await?;
            match depth {
                CatalogDepth::BackupsOnly | CatalogDepth::WithArchive => self.read_catalog(repository, depth).await,
                CatalogDepth::AllRepositories => Box::pin(self.read_all_catalogs(repository)).await,
            }
        };
        read.await.map_err(|error| CatalogError::Unreadable(why_unreadable(&error)))
    }

    /// A clone for each repository in pgBackRest's configuration, beginning with the one that restores use.
    pub async fn repositories(&self) -> Result<Vec<Self>, PgError> {
        self.write_config().await?;
        let numbers = self.repository()?.numbers().await.map_err(backup::explain)?;
        Ok(match numbers.len() {
            0 | 1 => vec![self.clone()],
            _ => numbers.into_iter().map(|number| Self { repo: Some(number), ..self.clone() }).collect(),
        })
    }

    /// The text, with the name of this clone's repository if that is one of several.
    pub fn about_repository(&self, text: impl std::fmt::Display) -> String {
        self.repo.map_or_else(|| text.to_string(), |number| format!("repo{number}: {text}"))
    }

    /// The backups and the archived segments. Unlike the search for the last commit, this needs no data directory.
    pub(crate) async fn catalog_without_tails(&self) -> Result<Catalog, PgError> {
        self.write_config().await?;
        let mut repository = self.repository()?;
        let stanza = self.read_stanza(&mut repository).await?;
        Ok(self.with_own_history(archive::read(&repository, stanza).await?))
    }

    /// Everything that a plan needs but a target time: the archive, and the files of the backups.
    pub(crate) async fn catalog_for_clone(&self) -> Result<Catalog, PgError> {
        self.write_config().await?;
        let mut repository = self.repository()?;
        let stanza = self.read_stanza(&mut repository).await?;
        Ok(self.with_own_history(self.read_contents(&repository, stanza, Recheck::All).await?))
    }

    /// The manifest of the plan's backup, and what the archive has of its timeline's history.
    pub(crate) async fn read_backup(&self, plan: &RestorePlan) -> Result<(Manifest, ArchivedHistory), PgError> {
        let mut repository = self.repository()?;
        let info::Stanza { catalog, archives, .. } = self.read_stanza(&mut repository).await?;
        // A manifest can decay without a change of its size or time.
        if let Some(why) = Box::pin(self.manifest_defect(&repository, &plan.backup)).await {
            return Err(PgError::Misconfigured(format!(
                "the manifest of backup {} cannot be read ({why})",
                plan.backup
            )));
        }
        // The check has downloaded the manifest too, which can take most of the time.
        repository.deadline = Deadline::after(TIMEOUT);
        let path = format!("backup/{}/{}/backup.manifest", catalog.stanza, plan.backup);
        let manifest = match self.read_manifest(&repository, &path).await {
            Ok(manifest) => manifest,
            Err(error) => self.read_manifest(&repository, &format!("{path}.copy")).await.map_err(|_| error)?,
        };
        let own = self.history.with(|history| history.own(catalog.system_id));
        Ok((manifest, archive::history(&repository, &archives, plan.timeline, own).await?))
    }

    async fn read_manifest(&self, repository: &Repository, path: &str) -> Result<Manifest, PgError> {
        let (text, data_dir) = (repository.run(&["repo-get", path]).await?, self.files.data_dir());
        // The manifest lists every file of the backup, so parsing it must not hold up the HA loop.
        let manifest = self.files.disk.run(TIMEOUT, move || manifest::parse(&text, &data_dir)).await?;
        manifest.ok_or_else(|| {
            PgError::Misconfigured(format!("{path} in the repository is damaged: choose another backup with --set"))
        })
    }

    /// Whether this configuration encrypts, but its stanza exists and is not encrypted.
    pub async fn has_plain_stanza(&self) -> Result<bool, PgError> {
        self.write_config().await?;
        self.repository()?.has_plain_stanza().await
    }

    /// The option with which `restore` and `expire` accept a backup with damaged pages, if this pgBackRest needs one.
    /// From 2.60 on they refuse it, `restore` only after it has overwritten the data. The plan and the checks already
    /// prefer an intact backup, and report the damage.
    pub(crate) async fn accept_damage(&self) -> Result<Option<String>, PgError> {
        match self.repository()?.run(&["help", "expire", "checksum-page-error"]).await {
            Ok(_) => Ok(Some("--no-checksum-page-error".to_owned())),
            Err(PgError::Exited { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The command line of a restore. `placement` has the options that say where the files go.
    ///
    /// `--type=standby` makes sure that the restored files cannot become a primary by themselves. The replay gets the
    /// timeline from the agent; for any other than the backup's, newer versions of pgBackRest demand a history file.
    pub(crate) async fn restore(
        &self,
        plan: &RestorePlan,
        placement: Vec<String>,
    ) -> Result<tokio::process::Command, PgError> {
        let (tool, damage) = (self.tool()?, Vec::from_iter(self.accept_damage().await?));
        let source = [format!("--set={}", plan.backup), "--target-timeline=current".into(), "--type=standby".into()];
        let arguments = [options(&tool), source.into(), placement, damage, vec!["restore".into()]].concat();
        Ok(child::with_args(program(&tool), arguments))
    }

    pub(crate) fn tool(&self) -> Result<PgBackRestConfig, PgError> {
        let configured = self.config.get().pgbackrest.clone();
        let configured = configured.map(|config| PgBackRestConfig { repo: self.repo.or(config.repo), ..config });
        configured.ok_or_else(|| PgError::Misconfigured(self.not_configured().to_string()))
    }

    fn not_configured(&self) -> CatalogError {
        CatalogError::NotConfigured { group: self.config.get().group() }
    }

    fn repository(&self) -> Result<Repository, PgError> {
        Ok(Repository { config: self.tool()?, deadline: Deadline::after(TIMEOUT), connector: self.connector.clone() })
    }

    /// Every catalog passes through this, after the archive is listed and before anything is chosen from it.
    fn with_own_history(&self, catalog: Catalog) -> Catalog {
        match self.history.with(|history| history.own(catalog.system_id)) {
            Some(own) => self.history.with(|history| history.annotate(catalog)).led_by(&own),
            None => catalog,
        }
    }

    /// The later commands use the repository that was read.
    async fn read_stanza(&self, repository: &mut Repository) -> Result<info::Stanza, PgError> {
        let mut stanza =
            info::parse(&repository.json(&["info"]).await?, &repository.config.stanza, repository.config.group)?;
        repository.config.repo = Some(stanza.catalog.repo);
        // Only a backup shows the size of the archived segments.
        if let Some(size) = self
            .data
            .with(|data| data.segment_size())
            .and_then(SegmentSize::new)
            .filter(|_| stanza.catalog.backups.is_empty())
        {
            stanza.catalog.segment_size = size;
        }
        Ok(stanza)
    }

    /// A repository that cannot be read does not hide the others.
    async fn read_all_catalogs(&self, repository: Repository) -> Result<Catalog, PgError> {
        let first = self.read_catalog(repository.clone(), CatalogDepth::WithArchive).await;
        let numbers = repository.clone().numbers().await.unwrap_or_default();
        let Some((number, further)) = numbers.split_first() else { return first };
        let mut others = Vec::new();
        for number in further {
            let mut repository = repository.clone();
            repository.config.repo = Some(*number);
            let catalog = self.read_catalog(repository, CatalogDepth::WithArchive).await;
            others.push((*number, catalog.map_err(|error| why_unreadable(&error))));
        }
        let error = match first {
            Ok(catalog) => return Ok(Catalog { others, ..catalog }),
            Err(error) => error,
        };
        let Some(readable) = others.iter().find_map(|(_, catalog)| catalog.clone().ok()) else { return Err(error) };
        others.retain(|(number, _)| *number != readable.repo);
        others.insert(0, (*number, Err(why_unreadable(&error))));
        Ok(Catalog { others, ..readable })
    }

    async fn read_catalog(&self, mut repository: Repository, depth: CatalogDepth) -> Result<Catalog, PgError> {
        let stanza = self.read_stanza(&mut repository).await?;
        if depth == CatalogDepth::BackupsOnly {
            return Ok(self.with_own_history(stanza.catalog));
        }
        let mut catalog = self.with_own_history(self.read_contents(&repository, stanza, Recheck::All).await?);
        self.read_tails(&repository, &mut catalog).await;
        Ok(catalog)
    }

    /// Adds what [`Catalog::restorability`] needs.
    async fn read_contents(
        &self,
        repository: &Repository,
        mut stanza: info::Stanza,
        recheck: Recheck,
    ) -> Result<Catalog, PgError> {
        let references = std::mem::take(&mut stanza.references);
        let mut catalog = archive::read(repository, stanza).await?;
        self.inspect_backups(repository, &mut catalog, &references, recheck).await;
        Ok(catalog)
    }
}

fn why_unreadable(error: &PgError) -> String {
    match error {
        PgError::TimedOut(_) => format!("pgBackRest did not finish within {} s", TIMEOUT.as_secs()),
        error => error.with_causes(),
    }
}

/// The stanza and its `backup.repository`.
fn place(config: &PostgresConfig) -> Option<(&str, &RepositoryUrl)> {
    Some((&config.pgbackrest.as_ref()?.stanza, &managed(config)?.url))
}

/// The options that every pgBackRest command gets.
pub(crate) fn options(config: &PgBackRestConfig) -> Vec<String> {
    let file = config.config.iter().map(|path| format!("--config={}", path.display()));
    let repo = config.repo.iter().map(|repo| format!("--repo={repo}"));
    file.chain([format!("--stanza={}", config.stanza)]).chain(repo).collect()
}

fn program(config: &PgBackRestConfig) -> tokio::process::Command {
    let mut command = child::command(&config.program);
    if config.managed.is_some() {
        command.env_remove(foreign_variables::LOCK_PATH);
    }
    command
}

/// The command line of the pgBackRest command `verb`, to which more options may be added. With a managed configuration,
/// it logs in to the local server with the superuser's password, or by `peer` if the server refuses that.
async fn command(config: &PgBackRestConfig, verb: &str, connector: &Connector) -> tokio::process::Command {
    let mut command = program(config);
    let uses_all_repositories = ["stanza-create", "stanza-upgrade", "check"].contains(&verb);
    command.args(options(&PgBackRestConfig { repo: config.repo.filter(|_| !uses_all_repositories), ..config.clone() }));
    if let Some(managed) = config.managed.as_ref().filter(|_| uses_all_repositories || verb == "backup") {
        if let Some(user) = connector.peer_user().await {
            command.env("PGUSER", user);
        } else {
            command.env("PGSERVICEFILE", config_file::service_file(managed)).env("PGSERVICE", config_file::SERVICE);
            command.arg("--reset-pg1-socket-path");
        }
    }
    command.env("PGOPTIONS", session_settings::options(connector.major(), 0)).arg(verb);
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
#[derive(Clone)]
struct Repository {
    config: PgBackRestConfig,
    deadline: Deadline,
    connector: Connector,
}

impl Repository {
    /// Returns the output of a command, which is the first argument.
    async fn run(&self, arguments: &[&str]) -> Result<String, PgError> {
        if self.deadline.has_passed() {
            return Err(PgError::TimedOut(TIMEOUT));
        }
        let verb = arguments.first().copied().unwrap_or_default();
        let mut command = command(&self.config, verb, &self.connector).await;
        // The operator's configuration may send log lines to stdout, where they would mix with the output.
        command.args(["--log-level-console=off", "--log-level-stderr=error"]);
        command.args(arguments.iter().skip(1));
        let output = child::output(command, self.deadline.left()).await?;
        if output.ok() {
            return Ok(without_early_warnings(&output.stdout).to_owned());
        }
        Err(PgError::Exited {
            tool: format!("pgbackrest {verb}"),
            code: output.code.to_string(),
            detail: one_line(if output.stderr.is_empty() { &output.stdout } else { &output.stderr }, self.config.group),
        })
    }

    /// The numbers of all repositories, this one's first. Only pgBackRest knows all the places where one can be configured.
    async fn numbers(mut self) -> Result<Vec<u32>, PgError> {
        let own = self.config.repo.take();
        let info = self.json(&["info"]).await?;
        let keys = info[0]["repo"].as_array().into_iter().flatten().filter_map(|repo| repo["key"].as_u64());
        let mut numbers: Vec<u32> = keys.filter_map(|key| key.try_into().ok()).collect();
        numbers.sort_by_key(|number| Some(*number) != own);
        Ok(numbers)
    }

    async fn has_plain_stanza(&self) -> Result<bool, PgError> {
        if !self.config.managed.as_ref().is_some_and(|managed| managed.is_encrypted()) || !self.is_undecrypted().await?
        {
            return Ok(false);
        }
        let listing = self.run(&["info", trial::IO_TIMEOUT, "--output=json", "--repo1-cipher-type=none"]).await?;
        Ok(serde_json::from_str(&listing).is_ok_and(|listing| info::parse(&listing, &self.config.stanza, None).is_ok()))
    }

    /// Whether the stanza exists, and does not fit the configuration's passphrase, or its lack of one.
    async fn is_undecrypted(&self) -> Result<bool, PgError> {
        Ok(undecrypted(&self.run(&["info", trial::IO_TIMEOUT, "--output=json"]).await?).is_some())
    }

    async fn json(&self, arguments: &[&str]) -> Result<Value, PgError> {
        let output = self.run(&[arguments, &["--output=json"]].concat()).await?;
        serde_json::from_str(&output).map_err(|error| {
            PgError::Misconfigured(match undecrypted(&output) {
                Some(quote) => format!("{quote}: the passphrase (repo1-cipher-pass) is probably wrong"),
                None => format!("the output of {} is not JSON: {error}", self.config.program.display()),
            })
        })
    }
}

/// The error of `info` for a wrong passphrase, up to its first quotation. It goes on with the bytes that were read, which
/// can break the JSON.
fn undecrypted(output: &str) -> Option<&str> {
    let at = ["[CryptoError] ", "[FormatError] "].into_iter().find_map(|kind| output.find(kind))?;
    output[at..].split(['\'', '"', '\\']).next().map(str::trim_end)
}

/// Newer versions warn of an unknown option in a file or a variable before they apply the log levels, and on stdout.
fn without_early_warnings(mut output: &str) -> &str {
    while let Some((_, rest)) = output.split_once('\n').filter(|(line, _)| line.starts_with("P00   WARN: ")) {
        output = rest;
    }
    output
}

/// A message of pgBackRest on one line, with secrets masked.
pub(crate) fn one_line(text: &str, group: Option<i64>) -> String {
    let summary = s3_error::summary(text, group);
    let text = summary.as_deref().unwrap_or(text);
    pasteable::mask(&text.split_whitespace().collect::<Vec<_>>().join(" "))
}
