//! Checks a host for what the first backup of a new cluster, or its restore, will need.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tamada_config::restored::Source;
use tamada_config::{LocalConfig, backup_repository, format_errors};
use tamada_model::{Document, ManagedRepository, RepositoryUrl};

use super::setting;
use super::user::User;
use crate::adopt::program;
use crate::backups::PASSPHRASE;

#[derive(Debug, thiserror::Error)]
pub enum RepositoryError {
    #[error("the cluster needs pgBackRest, but {0} is not installed\nHint: install the package pgbackrest.")]
    NotInstalled(String),
    #[error(
        "the backup repository {0} is not a directory\nHint: mount the shared storage there, writable for postgres."
    )]
    NoDirectory(String),
    #[error("bootstrap.repository {0}")]
    Section(String),
    #[error(
        "{user} cannot read the backups in {url}: {reason}\n\
         Hint: check the permissions. Keys for S3 and {PASSPHRASE} must be in the environment of `tamada init`; the \
         original cluster has the latter in ca/backup-passphrase. To install without this check, give --skip-network-checks."
    )]
    Unreadable { user: String, url: String, reason: String },
    #[error("{0} has no backups\nHint: mount the repository there; it has the directories archive and backup.")]
    NoBackups(String),
    #[error(
        "{url} has no backups in the stanza {stanza}, only in: {found}\nHint: repeat `tamada init` with --stanza NAME."
    )]
    NoStanza { url: String, stanza: String, found: String },
    #[error(
        "the copy would archive into the stanza that it is restored from: {0} and {1} are the same directory\n\
         Hint: repeat `tamada init` with another --backup-repo, or none."
    )]
    WritesToSource(String, String),
    #[error(
        "{} has files of an earlier cluster, which would take the place of the restored data or of the new DCS\n\
         Hint: stop that cluster's service, and move the directory away. For a host of the restored cluster, install a \
         directory from `tamada init replace`.",
        .0.display()
    )]
    Remains(PathBuf),
}

/// For a host without a configuration, in a cluster that begins with a restore.
pub fn check_empty(document: &Document) -> Result<(), RepositoryError> {
    let directory = |key| setting(document, key).map(Path::new);
    let data = directory("postgresql.data_dir").filter(|path| path.join("PG_VERSION").exists());
    let has_state = |path: &&Path| {
        let mut entries = path.read_dir().into_iter().flatten().flatten();
        entries.any(|entry| {
            ["lost+found", tamada_model::RaftVoter::BOOTSTRAP_PERMIT].iter().all(|it| entry.file_name() != *it)
        })
    };
    data.or(directory("raft.data_dir").filter(has_state))
        .map_or(Ok(()), |path| Err(RepositoryError::Remains(path.into())))
}

/// Returns a line for the report, or nothing. A host that joins a cluster is not checked, because the repository may be
/// another by then.
pub fn check(local: &LocalConfig, user: &User, tries_source: bool) -> Result<String, RepositoryError> {
    let document = local.document();
    let Some(bootstrap) = document.get("bootstrap") else { return Ok(String::new()) };
    let method = bootstrap["method"].as_str();
    let section =
        bootstrap["repository"].as_object().filter(|it| method == Some("repository") && !it.contains_key("command"));
    let source = section.map(Source::parse).transpose().map_err(RepositoryError::Section)?;
    let own = bootstrap["dcs"].as_object().and_then(backup_repository::url);
    if source.is_none() && (own.is_none() || setting(document, "raft.join").is_some()) {
        return Ok(String::new());
    }
    let name =
        document.get("backup").and_then(|backup| backup["pgbackrest"]["program"].as_str()).unwrap_or("pgbackrest");
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let program = std::env::split_paths(&search_path).map(|directory| directory.join(name)).find(|path| path.is_file());
    let program = program.ok_or_else(|| RepositoryError::NotInstalled(name.to_owned()))?;
    if let Some(own) = own.as_ref().filter(|own| own.s3.is_none() && !Path::new(&own.path).is_dir()) {
        return Err(RepositoryError::NoDirectory(own.path.clone()));
    }
    let stanza = bootstrap["dcs"]["backup"]["pgbackrest"]["stanza"].as_str().unwrap_or_default();
    let in_use = own.as_ref().and_then(|own| Some((own, identity(own, stanza)?)));
    let Some(source) = source else {
        return Ok(in_use
            .filter(|_| method.is_none())
            .map(|(own, _)| empty_database_note(own, stanza))
            .unwrap_or_default());
    };
    if let Some((own, found)) = in_use.filter(|_| source.is_copy)
        && source.stanza.as_deref().is_none_or(|named| named == stanza)
        && identity(&source.url, stanza) == Some(found)
    {
        return Err(RepositoryError::WritesToSource(own.to_string(), source.url.to_string()));
    }
    let Some(repository) = reader(local, &source)?.filter(|_| tries_source) else { return Ok(String::new()) };
    let list = |repository: &ManagedRepository| list(&program, repository, user, source.stanza.as_deref());
    // The agent reads a stanza that is not encrypted without the passphrase.
    let found = match list(&repository) {
        Err(first) if repository.is_encrypted() => match list(&ManagedRepository { may_encrypt: false, ..*repository })
        {
            Err(RepositoryError::Unreadable { .. }) => Err(first),
            plain => plain,
        },
        found => found,
    }?;
    Ok(match source.is_copy || source.stanza.is_some() || found.iter().any(|name| name == stanza) {
        true => String::new(),
        false => format!(
            "\nWarning: {} has no backups in the stanza {stanza}, only in: {}. The restore waits, unless this cluster had \
             moved there.\nHint: for a copy under another name, use `tamada init --restore-from`.",
            source.url,
            found.join(", ")
        ),
    })
}

fn empty_database_note(url: &RepositoryUrl, stanza: &str) -> String {
    format!(
        "\nWarning: {url} already has the stanza {stanza}. If no other host has its data, this one creates an EMPTY \
         database.\nHint: after the loss of all hosts, use `tamada init --restore`."
    )
}

/// The same for every path and mount of a stanza's directory. `None` if it has no such directory.
fn identity(url: &RepositoryUrl, stanza: &str) -> Option<(u64, u64)> {
    let metadata = Path::new(&url.path).join("backup").join(stanza).metadata().ok().filter(|_| url.s3.is_none())?;
    Some((metadata.dev(), metadata.ino()))
}

/// The settings with which the agent will read the source. `None` if the operator has a pgBackRest configuration.
fn reader(local: &LocalConfig, source: &Source) -> Result<Option<Box<ManagedRepository>>, RepositoryError> {
    let checked = tamada_config::check(local, Some(&source.reading("any")));
    let checked =
        checked.map_err(|errors| RepositoryError::Section(format!("cannot be used: {}", format_errors(&errors))))?;
    Ok(checked.postgres.pgbackrest.and_then(|tool| tool.managed))
}

/// The stanzas that have a backup: at least one, and `wanted` among them.
fn list(
    program: &Path,
    repository: &ManagedRepository,
    user: &User,
    wanted: Option<&str>,
) -> Result<Vec<String>, RepositoryError> {
    let url = repository.url.to_string();
    let unreadable = |reason: String| RepositoryError::Unreadable { user: user.name.clone(), url: url.clone(), reason };
    let mut command = Command::new(program);
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.envs(tamada_postgres::repository_variables(repository)).current_dir("/");
    command.args(["--no-config", "--io-timeout=10", "--output=json", "info"]);
    let output = user.run(&mut command).and_then(|command| program::output(command, ""));
    // An error quotes the bytes of a file that pgBackRest cannot decrypt, and does not escape them.
    let output = output.map_err(|error| unreadable(error.to_string()))?.replace(char::is_control, " ");
    let stanzas: Vec<Value> = serde_json::from_str(&output).map_err(|error| unreadable(error.to_string()))?;
    let with_backups = stanzas.iter().filter(|stanza| stanza["backup"][0].is_object());
    let found: Vec<String> = with_backups.filter_map(|stanza| Some(stanza["name"].as_str()?.to_owned())).collect();
    if found.iter().any(|name| wanted.is_none_or(|wanted| wanted == name)) {
        return Ok(found);
    }
    // pgBackRest exits with 0, and gives a stanza that it cannot read this status. Later lines may quote a request.
    let meant = stanzas.iter().filter(|stanza| found.is_empty() || stanza["name"].as_str() == wanted);
    let failure = meant.map(|stanza| &stanza["repo"][0]["status"]).find(|status| status["code"] == 99);
    Err(match (failure.and_then(|status| status["message"].as_str()), wanted) {
        (Some(message), _) if message.contains("Salted__") => {
            unreadable(format!("they are encrypted, and `tamada init` had no {PASSPHRASE}"))
        }
        (Some(message), _) if ["[CryptoError]", "[FormatError]"].iter().any(|kind| message.starts_with(kind)) => {
            unreadable(format!(
                "they are encrypted, and {PASSPHRASE} was not set or does not fit them; or their file backup.info is damaged"
            ))
        }
        (Some(message), _) => {
            let lines = message.lines().take(2).take_while(|line| !line.starts_with("***"));
            unreadable(lines.collect::<Vec<_>>().join(" ").trim_end_matches(':').to_owned())
        }
        (None, Some(stanza)) if !found.is_empty() => {
            RepositoryError::NoStanza { url, stanza: stanza.to_owned(), found: found.join(", ") }
        }
        (None, Some(_) | None) => RepositoryError::NoBackups(url),
    })
}
