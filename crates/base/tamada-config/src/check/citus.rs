//! The `citus` section, and the settings that it implies.

use serde_json::Value;
use tamada_model::citus::CitusConfig;
use tamada_model::document::scalar_text;
use tamada_model::{Document, PostgresConfig};

use super::postgres::local_host;
use super::required::error_at;
use crate::error::ValidationError;
use crate::local::LocalConfig;
use crate::path::{integer, section, text};
use crate::rows::key;

const LIBRARIES: &str = "shared_preload_libraries";

/// The parameters that [`imply_parameters`] may set.
pub const IMPLIED_PARAMETERS: [&str; 4] = [LIBRARIES, "max_prepared_transactions", "wal_level", "citus.local_hostname"];

/// `None` unless the section has both keys.
pub fn citus(document: &Document) -> Option<CitusConfig> {
    Some(CitusConfig {
        group: integer(document, key!("citus.group"), None)?.try_into().ok()?,
        database: text(document, key!("citus.database"))?,
    })
}

/// For a client, which needs no `citus.database`.
pub fn citus_group(local: &LocalConfig) -> Option<i64> {
    integer(local.document(), key!("citus.group"), None)
}

pub fn error(local: &LocalConfig, effective: &Document) -> Option<ValidationError> {
    section(effective, key!("citus")).filter(|section| !section.is_empty())?;
    // Without its group, a member would use other keys in the DCS than the rest of that group.
    let keys = [key!("citus.group"), key!("citus.database")];
    if let Some(missing) = keys.into_iter().find(|key| text(effective, key).is_none()) {
        let problem = "is missing: the section needs a group and one database; citus.databases is not supported";
        return Some(error_at(local, missing, problem.to_owned()));
    }
    let group = integer(effective, key!("citus.group"), None)?;
    let is_valid = i32::try_from(group).is_ok_and(|group| group >= 0);
    (!is_valid).then(|| error_at(local, "citus.group", format!("must be from 0 to {}", i32::MAX)))
}

/// A failover that lost a prepared transaction would leave a distributed one half committed.
pub fn imply_synchronous_mode(local: &Document, bootstrap_dcs: &mut Document) {
    if citus(local).is_some() {
        bootstrap_dcs.entry("synchronous_mode").or_insert_with(|| "quorum".into());
    }
}

pub fn imply_parameters(postgres: &mut PostgresConfig) {
    if postgres.citus.is_none() {
        return;
    }
    let parameters = &mut postgres.parameters;
    let by_role = postgres.role_parameters.values_mut().filter(|parameters| get(parameters, LIBRARIES).is_some());
    by_role.chain([&mut *parameters]).for_each(load_citus_first);
    // Citus would choose this value itself, and the agent would then see a pending restart forever.
    if integer(parameters, "max_prepared_transactions", None) == Some(0) {
        let connections = integer(parameters, "max_connections", None).unwrap_or_default();
        set(parameters, "max_prepared_transactions", connections.saturating_mul(2));
    }
    // Citus moves and splits shards by logical replication.
    set(parameters, "wal_level", "logical");
    let sockets = get(parameters, "unix_socket_directories").filter(|_| postgres.use_unix_socket).unwrap_or_default();
    let socket = sockets.split(',').map(|path| path.trim().trim_matches('"')).find(|path| path.starts_with('/'));
    let host = socket.map_or_else(|| local_host(&postgres.listen_addresses), str::to_owned);
    set(parameters, "citus.local_hostname", host);
}

/// Citus refuses to start after another library has installed its hooks.
fn load_citus_first(parameters: &mut Document) {
    let configured = get(parameters, LIBRARIES).unwrap_or_default();
    let others = configured.split(',').map(str::trim).filter(|name| !["", "citus"].contains(&name.trim_matches('"')));
    set(parameters, LIBRARIES, ["citus"].into_iter().chain(others).collect::<Vec<_>>().join(","));
}

/// A null reads as an empty value.
fn get(parameters: &Document, name: &str) -> Option<String> {
    let (_, value) = parameters.iter().find(|(own, _)| own.eq_ignore_ascii_case(name))?;
    Some(if value.is_null() { String::new() } else { scalar_text(value) })
}

fn set(parameters: &mut Document, name: &str, value: impl Into<Value>) {
    parameters.retain(|own, _| !own.eq_ignore_ascii_case(name));
    parameters.insert(name.to_owned(), value.into());
}
