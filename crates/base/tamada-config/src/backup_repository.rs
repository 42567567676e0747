//! `backup.repository`: the settings that a set-up stores, and what each member derives from them.

use std::path::{Path, PathBuf};

use serde_json::Value;
use tamada_model::document::scalar_text;
use tamada_model::{Ctl, Document, ManagedRepository, PgBackRestConfig, PostgresConfig, RepositoryUrl, Secret};

use crate::path::{at, integer, remove, secret, section, section_mut, set, text, text_entries, texts};
use crate::rows::{key, row};

/// In seconds: how long a commit stays unarchived.
const ARCHIVE_TIMEOUT: u32 = 60;
const VERIFICATION: (&str, &str) = ("verify", "0 4 * * sun");
const SCHEDULE: [(&str, &str); 3] = [("full", "0 1 * * sun"), ("diff", "0 1 * * mon-sat"), VERIFICATION];
pub(crate) const PARAMETER_SECTIONS: [&str; 4] = [
    key!("postgresql.parameters"),
    key!("postgresql.parameters_primary"),
    key!("postgresql.parameters_replica"),
    key!("postgresql.parameters_standby_leader"),
];

pub fn url(dynamic: &Document) -> Option<RepositoryUrl> {
    text(dynamic, key!("backup.repository"))?.parse().ok()
}

/// Whether a passphrase applies to the repository.
pub fn may_encrypt(dynamic: &Document) -> bool {
    row!("backup.encrypted").flag(dynamic)
}

/// Encryption is the default, so only its absence is stored.
pub fn with_encryption(mut dynamic: Document, is_wanted: bool) -> Document {
    if is_wanted {
        remove(&mut dynamic, key!("backup.encrypted"));
    } else {
        set(&mut dynamic, key!("backup.encrypted"), false.into());
    }
    dynamic
}

/// How many full and how many differential backups are kept at most.
pub fn retention(dynamic: &Document) -> [i64; 2] {
    let diff = integer(dynamic, key!("backup.retention.diff"), None);
    [row!("backup.retention.full").integer(dynamic), diff.unwrap_or(i64::MAX)]
}

/// The dynamic configuration after a set-up. A stanza, a retention and a schedule that it has already stay, and
/// placeholders for archiving go.
pub fn set_up(dynamic: &Document, scope: &str, group: Option<i64>, repository: Option<&RepositoryUrl>) -> Document {
    let mut after = dynamic.clone();
    let mut defaults = vec![(key!("backup.schedule"), SCHEDULE.into_iter().collect::<Value>())];
    if let Some(repository) = repository {
        set(&mut after, key!("backup.repository"), repository.to_string().into());
        let mut stanza = plain(scope.trim_start_matches(|c: char| !c.is_alphanumeric()));
        // Each Citus group has its own data, and the groups may share a repository.
        stanza.extend(group.map(|group| format!("-{group}")));
        defaults.push((key!("backup.pgbackrest.stanza"), stanza.into()));
        defaults.push((key!("backup.retention.full"), row!("backup.retention.full").default_value()));
        for path in PARAMETER_SECTIONS.into_iter().filter(|path| section(dynamic, path).is_some()) {
            section_mut(&mut after, path).retain(|name, value| !is_placeholder(name, value));
        }
    }
    for (path, value) in defaults.into_iter().filter(|(path, _)| at(dynamic, path).is_none()) {
        set(&mut after, path, value);
    }
    after
}

fn is_placeholder(name: &str, value: &Value) -> bool {
    ManagedRepository::is_placeholder(name, &scalar_text(value))
}

/// A set-up cannot edit the member's file, so placeholders there yield by themselves. One in the dynamic configuration
/// stays: that is how an operator discards WAL while the repository is out of order.
fn drop_local_placeholders(postgres: &mut PostgresConfig, dynamic: &Document) {
    let is_dynamic = |name: &str| {
        let mut all = PARAMETER_SECTIONS.into_iter().filter_map(|path| section(dynamic, path)).flatten();
        all.any(|(own, value)| own.eq_ignore_ascii_case(name) && !value.is_null())
    };
    for parameters in postgres.role_parameters.values_mut().chain([&mut postgres.parameters]) {
        parameters.retain(|name, value| !is_placeholder(name, value) || is_dynamic(name));
    }
}

/// Like [`set_up`], for a repository on a host of its own. pgBackRest takes backups only there, but restores anywhere.
pub fn set_up_verification(dynamic: &Document) -> Document {
    let mut after = dynamic.clone();
    if at(dynamic, key!("backup.schedule")).is_none() {
        set(&mut after, key!("backup.schedule"), [VERIFICATION].into_iter().collect::<Value>());
    }
    after
}

/// The directory of a member's pgBackRest configuration. Members on one machine may share the parent.
pub fn directory(beside: &Path, scope: &str, member: &str) -> PathBuf {
    beside.with_file_name(plain(&format!("pgbackrest-{scope}-{member}")))
}

fn plain(name: &str) -> String {
    name.replace(|c: char| !c.is_alphanumeric() && !"-_.".contains(c), "_")
}

/// Whether a stanza in the DCS or in a command may have this name: a letter or a digit of any script, followed by those
/// and `-_.`. pgBackRest accepts any text, even `../a`, and builds paths from it.
pub fn is_stanza_name(name: &str) -> bool {
    name.starts_with(char::is_alphanumeric) && plain(name) == name
}

/// Gives pgBackRest the agent's file, and turns archiving on. What the operator has set wins, with a warning.
pub(crate) fn apply(postgres: &mut PostgresConfig, dynamic: &Document, effective: &Document) -> Option<String> {
    let url = url(dynamic)?;
    let Some(tool) = &mut postgres.pgbackrest else {
        return Some("backup.repository has no effect until backup.pgbackrest.stanza is set".to_owned());
    };
    if tool.config.is_some() {
        return Some("backup.repository has no effect on this member, which has backup.pgbackrest.config".to_owned());
    }
    // The agent can write beside the password file, but not beside a data directory that is a mount point.
    let beside = if postgres.pgpass.starts_with(&postgres.data_dir) { &postgres.data_dir } else { &postgres.pgpass };
    let options: Vec<(String, String)> = text_entries(effective, key!("backup.pgbackrest.options"));
    let mut repository = ManagedRepository {
        url,
        directory: directory(beside, &postgres.scope, postgres.name.as_str()),
        archive_command: String::new(),
        retention_full: row!("backup.retention.full").integer(dynamic),
        retention_diff: integer(dynamic, key!("backup.retention.diff"), None).and_then(|count| count.try_into().ok()),
        has_schedule: crate::schedule::backup_schedule(dynamic).into_keys().any(|task| task != VERIFICATION.0),
        s3_key: secret(effective, key!("backup.s3_key")),
        s3_key_secret: secret(effective, key!("backup.s3_key_secret")),
        s3_token: secret(effective, key!("backup.s3_token")),
        options: options.into_iter().map(|(name, value)| (name, Secret::new(value))).collect(),
        may_encrypt: may_encrypt(dynamic),
        is_clone_source: texts(effective, key!("postgresql.create_replica_methods")).is_none_or(|all| all.is_empty()),
    };
    repository.archive_command = archive_command(tool, &repository.config_file());
    let command = Value::from(repository.archive_command.as_str());
    (tool.config, tool.managed) = (Some(repository.config_file()), Some(Box::new(repository)));
    drop_local_placeholders(postgres, dynamic);
    let implied = [
        ("archive_mode", "on".into()),
        ("archive_timeout", ARCHIVE_TIMEOUT.into()),
        ("archive_command", command.clone()),
    ];
    for (name, value) in implied {
        if !postgres.parameters.iter().any(|(own, value)| own.eq_ignore_ascii_case(name) && !value.is_null()) {
            postgres.parameters.insert(name.to_owned(), value);
        }
    }
    (postgres.parameters.get("archive_command") != Some(&command))
        .then(|| "postgresql.parameters.archive_command replaces the command for backup.repository".to_owned())
}

fn archive_command(tool: &PgBackRestConfig, file: &Path) -> String {
    let quoted = |word: &str| match word.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c)) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''").replace('%', "%%")),
    };
    let (program, file) = (quoted(&tool.program.to_string_lossy()), quoted(&file.to_string_lossy()));
    format!("{program} --config={file} --stanza={} archive-push %p", quoted(&tool.stanza))
}

/// A warning for an edit that ends the backups, as a `PUT /config` without the section does.
pub(crate) fn lost_settings(before: &Document, after: &Document, group: Option<i64>) -> Option<String> {
    let paths = [key!("backup.repository"), key!("backup.pgbackrest.stanza"), key!("backup.schedule")];
    let path = paths.into_iter().find(|path| at(before, path).is_some() && at(after, path).is_none())?;
    let effect = match url(before) {
        _ if path == key!("backup.schedule") => "no more backups are scheduled".to_owned(),
        Some(url) => format!(
            "backups and archiving end, and WAL accumulates until PostgreSQL restarts; to undo that, run {} --repo \
             '{url}'",
            Ctl::in_group(group, "backups setup")
        ),
        None => "a member without a stanza in its own file can neither take nor restore a backup".to_owned(),
    };
    Some(format!("dynamic configuration: {path} is removed, so {effect}"))
}
