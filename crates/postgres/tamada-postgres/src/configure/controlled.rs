//! The values of the parameters in [`tamada_model::controlled`], as the server gets them.
//!
//! Most go on the postmaster's command line, where `ALTER SYSTEM` cannot override them.

use serde_json::Value;
use tamada_model::controlled::{self, CONTROLLED, Controlled};
use tamada_model::document::scalar_text;
use tamada_model::{Document, PostgresConfig, units};

use super::hold;
use super::parameters::Parameters;

/// Removed in PostgreSQL 13; its value is converted to `wal_keep_size`.
const WAL_KEEP_SEGMENTS: &str = "wal_keep_segments";
const WAL_KEEP_SIZE: &str = "wal_keep_size";
pub(crate) const WORKERS: &str = "max_worker_processes";

pub(crate) fn is_controlled(name: &str) -> bool {
    controlled::find(name).is_some()
}

pub(crate) fn is_on_command_line(name: &str) -> bool {
    CONTROLLED.iter().any(|row| row.name == name) && ![WAL_KEEP_SEGMENTS, WAL_KEEP_SIZE].contains(&name)
}

/// The value of each controlled parameter, and a warning for each value that was replaced by its default.
pub(crate) fn values(config: &PostgresConfig) -> (Parameters, Vec<String>) {
    let mut warnings = Vec::new();
    let rows = CONTROLLED.iter().filter(|row| row.name != WAL_KEEP_SEGMENTS);
    let values = rows.map(|row| (row.name.to_owned(), value(row, config, &mut warnings))).collect();
    (values, warnings)
}

fn value(row: &Controlled, config: &PostgresConfig, warnings: &mut Vec<String>) -> String {
    let mut validated = || {
        let accepted = configured(row.name, &config.parameters).and_then(|value| {
            let accepted = row.accept(&value);
            warnings.extend(accepted.is_none().then(|| row.refusal(&value)));
            accepted
        });
        accepted.or_else(|| row.default_value()).map(|value| scalar_text(&value)).unwrap_or_default()
    };
    match row.name {
        "listen_addresses" => config.listen_addresses.clone(),
        "port" => config.port.to_string(),
        "cluster_name" => config.scope.clone(),
        // Subscriptions and the schedulers of extensions all need a background worker.
        WORKERS if config.is_isolated => "0".to_owned(),
        // `archive` and `hot_standby` are old names of `replica`.
        "wal_level" => if validated().eq_ignore_ascii_case("logical") { "logical" } else { "replica" }.to_owned(),
        // Every accepted value means `on`; the check only adds the warning.
        "hot_standby" => {
            validated();
            "on".to_owned()
        }
        _ => validated(),
    }
}

fn configured(name: &str, parameters: &Document) -> Option<Value> {
    let value = parameters.get(name).filter(|value| !value.is_null()).cloned();
    if name != WAL_KEEP_SIZE || value.is_some() {
        return value;
    }
    // As in Patroni, a segment counts as 16 MB.
    let segments = units::integer(&scalar_text(parameters.get(WAL_KEEP_SEGMENTS)?), None)?;
    Some(Value::String(format!("{}MB", segments.saturating_mul(16))))
}

/// `--name=value` for each parameter that belongs on the command line, in the order of the table.
pub(crate) fn command_line(parameters: &Parameters) -> Vec<String> {
    let names = CONTROLLED.iter().map(|row| row.name).filter(|name| is_on_command_line(name));
    let held = parameters.iter().filter(|(name, value)| hold::is_pinned(name, value)).map(|(name, _)| name.as_str());
    let option = |name: &str| Some(format!("--{name}={}", parameters.get(name)?));
    names.filter_map(option).chain(held.filter_map(option)).collect()
}
