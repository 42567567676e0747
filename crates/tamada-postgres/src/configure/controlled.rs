//! Parameters the cluster must agree on. They go to the postmaster's command line, where ALTER SYSTEM cannot reach
//! them, and a value that would endanger the cluster is replaced by the default (postgres.md 5.2).

use std::collections::BTreeMap;

use serde_json::Value;
use tamada_model::document::scalar_text;
use tamada_model::{Document, PgMajor, PostgresConfig, units};

struct Controlled {
    name: &'static str,
    default: DefaultValue,
    valid: Valid,
    since: PgMajor,
    place: Place,
}

enum DefaultValue {
    Text(&'static str),
    ListenAddresses,
    Port,
    Scope,
}

/// What may be asked for.
#[derive(Clone, Copy)]
enum Valid {
    Nothing,
    WalLevel,
    OnlyTrue,
    AtLeast(i64),
    AtLeastMegabytes(i64),
    Boolean,
}

#[derive(Clone, Copy, PartialEq)]
enum Place {
    CommandLine,
    File,
}

const ALWAYS: PgMajor = PgMajor::of(9);

const fn row(name: &'static str, default: DefaultValue, valid: Valid, since: PgMajor, place: Place) -> Controlled {
    Controlled { name, default, valid, since, place }
}

/// In the order of the command line.
const TABLE: [Controlled; 14] = [
    row("listen_addresses", DefaultValue::ListenAddresses, Valid::Nothing, ALWAYS, Place::CommandLine),
    row("port", DefaultValue::Port, Valid::Nothing, ALWAYS, Place::CommandLine),
    row("cluster_name", DefaultValue::Scope, Valid::Nothing, ALWAYS, Place::CommandLine),
    row("wal_level", DefaultValue::Text("hot_standby"), Valid::WalLevel, ALWAYS, Place::CommandLine),
    row("hot_standby", DefaultValue::Text("on"), Valid::OnlyTrue, ALWAYS, Place::CommandLine),
    row("max_connections", DefaultValue::Text("100"), Valid::AtLeast(25), ALWAYS, Place::CommandLine),
    row("max_wal_senders", DefaultValue::Text("10"), Valid::AtLeast(3), ALWAYS, Place::CommandLine),
    row("wal_keep_size", DefaultValue::Text("128MB"), Valid::AtLeastMegabytes(16), PgMajor::of(13), Place::File),
    row("max_prepared_transactions", DefaultValue::Text("0"), Valid::AtLeast(0), ALWAYS, Place::CommandLine),
    row("max_locks_per_transaction", DefaultValue::Text("64"), Valid::AtLeast(32), ALWAYS, Place::CommandLine),
    row("track_commit_timestamp", DefaultValue::Text("off"), Valid::Boolean, ALWAYS, Place::CommandLine),
    row("max_replication_slots", DefaultValue::Text("10"), Valid::AtLeast(4), ALWAYS, Place::CommandLine),
    row("max_worker_processes", DefaultValue::Text("8"), Valid::AtLeast(2), ALWAYS, Place::CommandLine),
    row("wal_log_hints", DefaultValue::Text("on"), Valid::Boolean, ALWAYS, Place::CommandLine),
];

/// Known before 13 only; its value becomes `wal_keep_size`.
const WAL_KEEP_SEGMENTS: &str = "wal_keep_segments";

pub(crate) fn is_controlled(name: &str) -> bool {
    name == WAL_KEEP_SEGMENTS || TABLE.iter().any(|row| row.name == name)
}

/// The controlled parameters in force, and a warning for each refused value.
pub(crate) fn values(config: &PostgresConfig, major: PgMajor) -> (BTreeMap<String, String>, Vec<String>) {
    let mut warnings = Vec::new();
    let mut values = BTreeMap::new();
    for row in TABLE.iter().filter(|row| row.since <= major) {
        let value = chosen(row, config, &mut warnings);
        values.insert(row.name.to_owned(), if value == "hot_standby" { "replica".to_owned() } else { value });
    }
    (values, warnings)
}

fn chosen(row: &Controlled, config: &PostgresConfig, warnings: &mut Vec<String>) -> String {
    let default = || match row.default {
        DefaultValue::Text(text) => text.to_owned(),
        DefaultValue::ListenAddresses => config.listen_addresses.clone(),
        DefaultValue::Port => config.port.to_string(),
        DefaultValue::Scope => config.scope.clone(),
    };
    let Some(configured) = configured(row, &config.parameters) else { return default() };
    match accepted(&configured, row.valid) {
        Some(value) => value,
        None => {
            let default = default();
            if !matches!(row.valid, Valid::Nothing) {
                let (name, configured) = (row.name, scalar_text(&configured));
                warnings.push(format!(
                    "postgresql parameter {name}={configured} failed validation, defaulting to {default}"
                ));
            }
            default
        }
    }
}

fn configured(row: &Controlled, parameters: &Document) -> Option<Value> {
    let configured = parameters.get(row.name).filter(|value| !value.is_null()).cloned();
    if row.name != "wal_keep_size" || configured.is_some() {
        return configured;
    }
    // 5.3: n segments of 16 MB.
    let segments = units::integer(&scalar_text(parameters.get(WAL_KEEP_SEGMENTS)?), None)?;
    Some(Value::String(format!("{}MB", segments.saturating_mul(16))))
}

fn accepted(value: &Value, valid: Valid) -> Option<String> {
    let text = scalar_text(value);
    match valid {
        Valid::Nothing => None,
        Valid::WalLevel => {
            let level = text.to_lowercase();
            ["hot_standby", "replica", "logical"]
                .contains(&level.as_str())
                .then_some(level)
                .or_else(|| text.eq_ignore_ascii_case("archive").then(|| "replica".to_owned()))
        }
        Valid::OnlyTrue => units::boolean(&text).filter(|on| *on).map(|_| "on".to_owned()),
        Valid::AtLeast(least) => {
            units::integer(&text, None).filter(|number| *number >= least).map(|number| number.to_string())
        }
        Valid::AtLeastMegabytes(least) => {
            units::integer(&text, Some("MB")).filter(|number| *number >= least).map(|_| text)
        }
        Valid::Boolean => units::boolean(&text).map(|_| text),
    }
}

/// `--name=value` for each that belongs on the command line, in the table's order.
pub(crate) fn command_line(parameters: &BTreeMap<String, String>) -> Vec<String> {
    TABLE
        .iter()
        .filter(|row| row.place == Place::CommandLine)
        .filter_map(|row| Some(format!("--{}={}", row.name, parameters.get(row.name)?)))
        .collect()
}

pub(crate) fn is_on_command_line(name: &str) -> bool {
    TABLE.iter().any(|row| row.name == name && row.place == Place::CommandLine)
}
