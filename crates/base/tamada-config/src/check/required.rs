//! Required keys, and rules that span several values.

use tamada_model::Document;

use crate::accept::check_value;
use crate::error::ValidationError;
use crate::local::LocalConfig;
use crate::path::{at, section, text};
use crate::rows::{self, chosen_dcs, key};

use super::dcs;

/// The placeholder in `synchronous_standby_names` while strict mode has no synchronous standby.
pub const RESERVED_NAME: &str = "__patroni_strict_sync_replica_placeholder__";

/// An error for each invalid value in the local configuration. The keys of a DCS that is not used may be anything.
pub fn invalid_local_values(local: &LocalConfig) -> Vec<ValidationError> {
    let is_used = |path: &str| !is_in_unused_dcs(local.document(), path);
    [local.unread_secrets(is_used), invalid_values(local, local.document(), is_used)].concat()
}

pub fn is_in_unused_dcs(document: &Document, path: &str) -> bool {
    let section = path.split_once('.').map(|(section, _)| section);
    section.is_some_and(|section| rows::DCS_SECTIONS.contains(&section)) && section != chosen_dcs(document)
}

/// An error for each invalid value whose path passes the filter.
pub fn invalid_values(
    local: &LocalConfig,
    document: &Document,
    is_relevant: impl Fn(&str) -> bool,
) -> Vec<ValidationError> {
    let rows = rows::all().filter(|row| row.is_local() && row.is_literal() && is_relevant(row.path));
    rows.filter_map(|row| {
        let problem = check_value(row.kind, at(document, row.path)?).err()?;
        Some(error_at(local, row.path, problem))
    })
    .collect()
}

/// Errors for missing keys and for values that conflict.
pub fn missing_or_conflicting(local: &LocalConfig, effective: &Document) -> Vec<ValidationError> {
    if local.document().is_empty() {
        return vec![empty(local)];
    }
    let mut errors = Vec::new();
    let mut missing = |path: &str, what: &str| {
        if at(effective, path).is_none() {
            errors.push(error_at(local, path, format!("is missing: {what}")));
        }
    };
    missing(key!("name"), "set a member name that is unique in the cluster");
    missing(key!("scope"), "set the name of the cluster");
    missing(key!("restapi.listen"), "set the address of the REST API, for example 0.0.0.0:8008");
    missing(key!("postgresql.listen"), "set the listen address of PostgreSQL, for example 0.0.0.0:5432");
    missing(key!("postgresql.data_dir"), "set the data directory of PostgreSQL");
    missing(
        key!("postgresql.authentication.replication"),
        "set the replication user's `username`, and its `password` if it has one",
    );
    if local.environment().get("HOME").is_none() {
        missing(
            key!("postgresql.pgpass"),
            "HOME is not set, so set the path of the password file that the agent writes",
        );
    }
    errors.extend(crate::keys::selecting::errors(local));
    errors.extend(incomplete_credentials(local, effective));
    errors.extend(name_is_reserved(local, effective));
    errors.extend(name_is_no_key(local, effective));
    errors.extend(dcs_errors(local, effective));
    errors
}

pub fn empty(local: &LocalConfig) -> ValidationError {
    let problem = match local.missing() {
        Some(file) => match file.try_exists() {
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                format!("configuration file {} cannot be read: {error}", file.display())
            }
            _ => format!("configuration file {} not found", file.display()),
        },
        None => "Config is empty.".to_owned(),
    };
    ValidationError { path: String::new(), location: local.location(""), problem }
}

pub fn error_at(local: &LocalConfig, path: &str, problem: String) -> ValidationError {
    ValidationError { path: path.to_owned(), location: local.location(path), problem }
}

/// An `authentication` section must have both `username` and `password`.
pub fn incomplete_credentials(local: &LocalConfig, effective: &Document) -> Vec<ValidationError> {
    let is_incomplete = |path: &&&str| {
        at(effective, path).is_some()
            && section(effective, path)
                .is_none_or(|users| ["username", "password"].iter().any(|key| !users.contains_key(*key)))
    };
    let problem = || "needs both `username` and `password`".to_owned();
    ["restapi.authentication", "ctl.authentication"]
        .iter()
        .filter(is_incomplete)
        .map(|path| error_at(local, path, problem()))
        .collect()
}

fn name_is_reserved(local: &LocalConfig, effective: &Document) -> Option<ValidationError> {
    let reserved = text(effective, key!("name")).as_deref() == Some(RESERVED_NAME);
    reserved.then(|| error_at(local, "name", format!("Node 'name' can't be set to '{RESERVED_NAME}'")))
}

/// A member whose key cannot be written or read back under its name is invisible to the others.
fn name_is_no_key(local: &LocalConfig, effective: &Document) -> Option<ValidationError> {
    // Merging turns an empty string, 0 and false into an empty section.
    let name =
        text(effective, key!("name")).or_else(|| section(effective, key!("name"))?.is_empty().then(String::new))?;
    let is_relative = |part: &str| ["", ".", ".."].contains(&part);
    let zookeeper_refuses = |c: char| c == '/' || c.is_control() || matches!(c, '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..);
    let problem = match chosen_dcs(effective)? {
        _ if name.is_empty() => "is empty, or an unquoted 0 or false: set a name that is unique in the cluster",
        "zookeeper" | "exhibitor" if is_relative(&name) || name.contains(zookeeper_refuses) => {
            "is not valid as a ZooKeeper node: choose a name without slashes, control characters and emoji, other than \
             `.` and `..`"
        }
        "etcd" if name.split('/').any(is_relative) => {
            "would be changed by etcd v2, which treats it as a path: choose a name without slashes, other than `.` and \
             `..`"
        }
        "etcd" if name.starts_with('_') || name.contains("/_") => {
            "would be hidden by etcd v2: choose a name without an underscore at its start or after a slash"
        }
        _ => return None,
    };
    Some(error_at(local, "name", problem.to_owned()))
}

/// Checks that a DCS is configured and has an address.
pub fn dcs_errors(local: &LocalConfig, effective: &Document) -> Vec<ValidationError> {
    if chosen_dcs(effective).is_none() {
        return vec![no_dcs(local)];
    }
    dcs::problems(effective).into_iter().map(|(path, problem)| error_at(local, &path, problem)).collect()
}

fn no_dcs(local: &LocalConfig) -> ValidationError {
    let problem = "no DCS is configured: add a `raft` section with self_addr, partner_addrs and data_dir for the \
     embedded store, or an `etcd3` section, for example `etcd3: {hosts: 'a:2379,b:2379,c:2379'}`; the other choices \
     are `etcd`, `consul`, `zookeeper`, `exhibitor` and `kubernetes`";
    ValidationError { path: String::new(), location: local.location(""), problem: problem.to_owned() }
}
