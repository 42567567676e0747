//! `tamada init --backup-repo`: the backup settings in a new cluster's files, and the check of a host for them.

use std::path::Path;

use serde_json::Value;
use tamada_config::backup_repository::{directory, set_up, url};
use tamada_model::citus::Group;
use tamada_model::{Document, RepositoryUrl};

use crate::cluster::Options;
use crate::render::quoted;

const KEY_VARIABLES: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Backups {
    pub repository: Option<RepositoryUrl>,
    /// The access key and its secret.
    pub s3_keys: Option<(String, String)>,
    /// The cluster begins with the repository's data.
    pub restores: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum BackupsError {
    #[error("a repository in S3 needs its keys in the environment variables {}", KEY_VARIABLES.join(" and "))]
    NoKeys,
    #[error("the cluster has backups, but pgbackrest is not in PATH\nHint: install the package pgbackrest.")]
    NotInstalled,
    #[error(
        "the backup repository {0} is not a directory\nHint: mount the shared storage there, writable for postgres."
    )]
    NoDirectory(String),
}

impl Backups {
    pub fn read_keys(&mut self) -> Result<(), BackupsError> {
        if self.repository.as_ref().is_some_and(|url| url.s3.is_some()) {
            let is_key = |text: &String| !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic());
            let [key, secret] = KEY_VARIABLES.map(|name| std::env::var(name).ok().filter(is_key));
            self.s3_keys = Some(key.zip(secret).ok_or(BackupsError::NoKeys)?);
        }
        Ok(())
    }

    pub fn keys_section(&self) -> Option<String> {
        let (key, secret) = self.s3_keys.as_ref()?;
        Some(format!("backup:\n  s3_key: {}\n  s3_key_secret: {}\n", quoted(key), quoted(secret)))
    }
}

/// The lines of `bootstrap.dcs`.
pub fn dynamic_lines(options: &Options, group: Option<Group>) -> String {
    let Some(repository) = &options.backups.repository else { return String::new() };
    let text = tamada_config::yaml::dump(
        &set_up(&Document::new(), &options.name, group.map(i64::from), Some(repository)).into(),
    );
    text.lines().map(|line| format!("    {line}\n")).collect()
}

/// The last lines of `bootstrap`, for `--restore`.
pub fn restore_lines(options: &Options, member: &str, state_dir: &str) -> String {
    if !options.backups.restores {
        return String::new();
    }
    let (scope, pgpass) = (&options.name, Path::new(state_dir).join("pgpass"));
    format!(
        "  # The first data is the last backup with all archived WAL.
  method: restore
  restore:
    command: pgbackrest --config={}/pgbackrest.conf --stanza={scope} restore
    keep_existing_recovery_conf: true
    no_params: true
",
        directory(&pgpass, scope, member).display()
    )
}

/// Only for a host of a new cluster: by the time that one is added, the repository may be another.
pub fn check_host(document: &Document) -> Result<(), BackupsError> {
    let is_added = document.get("raft").is_some_and(|raft| raft.get("join").is_some());
    let dynamic = document.get("bootstrap").and_then(|bootstrap| bootstrap.get("dcs")).and_then(Value::as_object);
    let Some(repository) = dynamic.and_then(url).filter(|_| !is_added) else { return Ok(()) };
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    if !std::env::split_paths(&search_path).any(|directory| directory.join("pgbackrest").is_file()) {
        return Err(BackupsError::NotInstalled);
    }
    match repository.s3.is_some() || Path::new(&repository.path).is_dir() {
        true => Ok(()),
        false => Err(BackupsError::NoDirectory(repository.path)),
    }
}
