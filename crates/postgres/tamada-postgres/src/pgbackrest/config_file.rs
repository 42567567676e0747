//! Writes this member's pgBackRest configuration for `backup.repository`.
//!
//! pgBackRest has options only for a login through a Unix socket, which suits an operator's `sudo -u postgres`. The
//! agent's own runs get its superuser login from a libpq service file instead, so they need no further `pg_hba` rule
//! while its password is accepted.

use std::collections::BTreeMap;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use super::PgBackRest;
use super::stop_file::StopFile;
use crate::address::{self, Protocol};
use crate::{PgError, supervisor};
use tamada_model::{ManagedRepository, PgBackRestConfig, PostgresConfig};
use tamada_pg_client::{dsn, passfile};
use tamada_process::disk::Turn;

pub(super) const SERVICE: &str = "pgbackrest";
const HEADER: &str = "# Written by Tamada, which overwrites any edit. Set backup.pgbackrest.options instead.\n";
/// The highest retention that pgBackRest accepts.
pub(super) const KEEP_ALL: usize = 9_999_999;
const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn managed(config: &PostgresConfig) -> Option<&ManagedRepository> {
    config.pgbackrest.as_ref()?.managed.as_deref()
}

pub(super) fn service_file(repository: &ManagedRepository) -> PathBuf {
    repository.directory.join("pg_service.conf")
}

impl PgBackRest {
    /// Brings the files up to date. Does nothing with an operator's own configuration.
    pub(crate) async fn write_config(&self) -> Result<(), PgError> {
        if managed(&self.config.get()).is_none() {
            return Ok(());
        }
        self.write_files(None).await
    }

    /// The program with a copy of the configuration that no reload changes. A backup's workers start later than it does,
    /// and read the file again. They would write into a new repository, in which no stanza could then be created.
    pub(super) async fn tool_for_backup(&self) -> Result<PgBackRestConfig, PgError> {
        let tool = self.tool()?;
        let Some(original) = tool.managed.as_ref().map(|managed| managed.config_file()) else { return Ok(tool) };
        let copy = original.with_file_name("last-backup.conf");
        let config = Some(copy.clone());
        self.files.run(move |_| fs::copy(original, &copy).map_err(PgError::file("writing", &copy))).await?;
        Ok(PgBackRestConfig { config, ..tool })
    }

    /// For a source's configuration, which may hold keys that this cluster has no further use for.
    pub(crate) async fn remove_config(&self) {
        let Some(directory) = managed(&self.config.get()).map(|it| it.directory.clone()) else { return };
        let _ = self.files.watched(move || fs::remove_dir_all(directory)).await;
    }

    pub(super) async fn write_files(&self, proposed: Option<PostgresConfig>) -> Result<(), PgError> {
        self.config_turn().await?.run(TIMEOUT, self.config_writer(proposed)).await?.map(drop)
    }

    /// A thread that hangs keeps its turn.
    pub(super) async fn config_turn(&self) -> Result<Turn, PgError> {
        let turn = self.files.disk.pgbackrest_config.turn();
        tokio::time::timeout(TIMEOUT, turn).await.map_err(|_| PgError::TimedOut(TIMEOUT))
    }

    /// The work reads the configuration only when it has the turn, and returns what it has written.
    ///
    /// Every way into another stanza passes through here, so this is where that stanza is closed.
    pub(super) fn config_writer(
        &self,
        proposed: Option<PostgresConfig>,
    ) -> impl FnOnce() -> Result<Arc<PostgresConfig>, PgError> + Send + use<> {
        let (in_force, connector, admitted) = (self.config.clone(), self.connector.clone(), self.admitted.clone());
        move || {
            let is_trial = proposed.is_some();
            let config = proposed.map_or_else(|| in_force.get(), Into::into);
            let Some((tool, repository)) = config.pgbackrest.as_ref().zip(managed(&config)) else { return Ok(config) };
            let (host, port) = connector.local_address(Protocol::Sql);
            let text = section("global", &global_options(repository))?
                + &section("global:archive-get", &archive_get_options(repository))?
                + &section(&tool.stanza, &stanza_options(&config, port))?;
            let service = section(SERVICE, &login(&config, &host.to_string(), port))?;
            create_private(&repository.directory).map_err(PgError::file("creating", &repository.directory))?;
            let is_admitted = is_trial || admitted.get() == Some(tool.repository_name());
            let is_same = || fs::read_to_string(repository.config_file()).is_ok_and(|old| place(&old) == place(&text));
            if let Some(stop) = StopFile::of(tool).filter(|_| !is_admitted && !is_same()) {
                admitted.set(None);
                stop.mark_unchecked()?;
            }
            write_changed(&service_file(repository), &service)?;
            write_changed(&repository.config_file(), &text)?;
            Ok(config)
        }
    }
}

/// The lines of a configuration that say which stanza in which repository it leads to.
fn place(text: &str) -> Vec<&str> {
    let starts = ["repo1-type=", "repo1-path=", "repo1-s3-bucket=", "repo1-s3-endpoint="];
    let stanza = text.lines().rfind(|line| line.starts_with('['));
    text.lines().filter(|line| starts.iter().any(|start| line.starts_with(start))).chain(stanza).collect()
}

/// The parent may be `/tmp`, where another user could have prepared the directory.
pub(super) fn create_private(directory: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let found = fs::symlink_metadata(directory)?;
    match found.is_dir() && found.uid() == rustix::process::geteuid().as_raw() && found.mode() & 0o002 == 0 {
        true => Ok(()),
        false => Err(io::Error::other("it is not a private directory of the agent's user")),
    }
}

fn write_changed(path: &Path, sections: &str) -> Result<(), PgError> {
    let text = format!("{HEADER}{sections}");
    if passfile::is_private(path) && fs::read_to_string(path).is_ok_and(|old| old == text) {
        return Ok(());
    }
    tamada_os::file::replace(path, text.as_bytes(), 0o600).map_err(PgError::file("writing", path))
}

type Options = BTreeMap<String, String>;

/// Neither file has a way to quote.
fn section(name: &str, options: &Options) -> Result<String, PgError> {
    let mut text = format!("\n[{name}]\n");
    for (key, value) in options {
        if key.contains(['\n', '\r']) || value.contains(['\n', '\r']) {
            return Err(PgError::Misconfigured(format!("the option {key:?} for pgBackRest contains a line break")));
        }
        text += &format!("{key}={value}\n");
    }
    Ok(text)
}

fn global_options(repository: &ManagedRepository) -> Options {
    let mut options = Options::new();
    let mut set = |name: &str, value: &str| drop(options.insert(name.to_owned(), value.to_owned()));
    for name in ["lock-path", "log-path", "spool-path"] {
        set(name, &repository.directory.to_string_lossy());
    }
    // The output is in the agent's or PostgreSQL's log, and nothing would rotate these files.
    set("log-level-file", "off");
    set("compress-type", "zst");
    set("start-fast", "y");
    set("repo1-path", &repository.url.path);
    set("repo1-retention-full", &repository.retention_full.to_string());
    // Without the option, pgBackRest keeps them all too, but warns in each differential backup.
    set("repo1-retention-diff", &repository.retention_diff.map_or(KEEP_ALL, |count| count as usize).to_string());
    if leaves_expiry_to_agents(repository) {
        set("expire-auto", "n");
    }
    if let Some(bucket) = &repository.url.s3 {
        set("repo1-type", "s3");
        set("repo1-bundle", "y");
        set("repo1-s3-bucket", &bucket.name);
        set("repo1-s3-endpoint", &bucket.endpoint);
        set("repo1-s3-region", &bucket.region);
        set("repo1-s3-uri-style", &bucket.uri_style);
        bucket.ca_file.iter().for_each(|file| set("repo1-storage-ca-file", file));
        s3_login(repository).into_iter().for_each(|(name, value)| set(name, value));
    }
    for (name, value) in &repository.options {
        // YAML turns `yes` into a boolean.
        let value = match value.expose() {
            "True" | "true" => "y",
            "False" | "false" => "n",
            other => other,
        };
        set(name, value);
    }
    options.retain(|name, _| repository.may_encrypt || !name.starts_with("repo1-cipher-"));
    options
}

/// Whether a backup by hand is to expire nothing. Its expiry would count every backup, and ignore what holds the agents'.
pub(super) fn leaves_expiry_to_agents(repository: &ManagedRepository) -> bool {
    repository.has_schedule && operators_option(repository, "expire-auto").is_none()
}

/// The value that pgBackRest uses.
pub(super) fn option(repository: &ManagedRepository, name: &str) -> Option<String> {
    operators_option(repository, name).or_else(|| global_options(repository).remove(name))
}

fn operators_option(repository: &ManagedRepository, name: &str) -> Option<String> {
    std::env::var(variable(name)).ok().or_else(|| Some(repository.options.get(name)?.expose().to_owned()))
}

/// A withheld stanza has a stop file in the usual lock directory. For pgBackRest 2.45 that stops `archive-get` too.
fn archive_get_options(repository: &ManagedRepository) -> Options {
    [("lock-path".to_owned(), repository.directory.join("archive-get").display().to_string())].into()
}

/// The keys, or else the instance role. The operator may have chosen a type, or have keys in an option or a variable.
fn s3_login(repository: &ManagedRepository) -> Vec<(&'static str, &str)> {
    let own = |name| operators_option(repository, name);
    let keys = [
        ("repo1-s3-key", &repository.s3_key),
        ("repo1-s3-key-secret", &repository.s3_key_secret),
        ("repo1-s3-token", &repository.s3_token),
    ];
    match own("repo1-s3-key-type").as_deref() {
        None if keys.iter().all(|(name, value)| value.is_none() && own(name).is_none()) => {
            vec![("repo1-s3-key-type", "auto")]
        }
        None | Some("shared") => {
            keys.iter().filter_map(|(name, value)| Some((*name, value.as_ref()?.expose()))).collect()
        }
        Some(_) => Vec::new(),
    }
}

/// The variable that pgBackRest prefers to this option in a file.
fn variable(option: &str) -> String {
    format!("PGBACKREST_{}", option.to_uppercase().replace('-', "_"))
}

/// The environment with which pgBackRest reaches the repository without the agent's file.
pub fn repository_variables(repository: &ManagedRepository) -> impl Iterator<Item = (String, String)> + use<> {
    let options = global_options(repository).into_iter().filter(|(name, _)| name.starts_with("repo1-"));
    options.map(|(name, value)| (variable(&name), value))
}

/// A variable of the agent, and so of `archive_command`, that leads pgBackRest to another repository or server than the
/// file does, or to other keys.
pub(super) fn overriding_variable(config: &PostgresConfig) -> Option<String> {
    let mut options = global_options(managed(config)?);
    options.entry("repo1-type".to_owned()).or_insert_with(|| "posix".to_owned());
    options.retain(|name, _| name == "repo1-path" || name == "repo1-type" || name.starts_with("repo1-s3-"));
    options.insert("pg1-path".to_owned(), config.data_dir.display().to_string());
    let differs = |(name, value): &(String, String)| {
        std::env::var(name).is_ok_and(|set| set.trim_end_matches('/') != value.trim_end_matches('/'))
    };
    options.into_iter().map(|(name, value)| (variable(&name), value)).find(differs).map(|(name, _)| name)
}

fn stanza_options(config: &PostgresConfig, port: u16) -> Options {
    let socket = address::socket(supervisor::sockets(config), port).map(|host| ("pg1-socket-path", host.to_string()));
    let options = [
        ("pg1-path", config.data_dir.display().to_string()),
        ("pg1-port", port.to_string()),
        ("pg1-database", config.database.clone()),
    ];
    options.into_iter().chain(socket).map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Defaults are left out, because pgBackRest's libpq may be older than the server's.
fn login(config: &PostgresConfig, host: &str, port: u16) -> Options {
    let login = dsn::to_server(host, port, &config.superuser);
    let password = config.superuser.password.as_ref().map(|password| ("password", password.expose()));
    let pairs = login.iter().filter(|pair| !dsn::DEFAULTS.contains(pair)).chain(password);
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use tamada_model::Secret;

    use super::*;

    fn login(keys: &[&str], options: &[(&str, &str)]) -> String {
        let key = |index: usize| keys.get(index).map(|text| Secret::new(*text));
        let repository = ManagedRepository {
            url: "s3://bucket?region=r".parse().unwrap(),
            directory: PathBuf::new(),
            archive_command: String::new(),
            retention_full: 2,
            retention_diff: None,
            has_schedule: false,
            s3_key: key(0),
            s3_key_secret: key(1),
            s3_token: key(2),
            options: options.iter().map(|(name, value)| ((*name).to_owned(), Secret::new(*value))).collect(),
            may_encrypt: true,
            is_clone_source: true,
        };
        let text = section("global", &global_options(&repository)).unwrap();
        let lines = text.lines().filter_map(|line| line.strip_prefix("repo1-s3-"));
        lines.filter(|line| line.starts_with("key") || line.starts_with("token")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_instance_role_is_used_only_without_any_keys() {
        assert_eq!(login(&[], &[]), "key-type=auto");
        assert_eq!(login(&["k", "s", "t"], &[]), "key=k key-secret=s token=t");
        assert_eq!(login(&[], &[("repo1-s3-key", "k")]), "key=k");
        assert_eq!(login(&["k", "s"], &[("repo1-s3-key-type", "web-id")]), "key-type=web-id");
    }
}
