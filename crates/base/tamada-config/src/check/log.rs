//! The `log` section.

use serde_json::Value;
use tamada_model::document::scalar_text;
use tamada_model::{Document, LogConfig, LogLevel};

use crate::path::{at, file, integer, section, text};
use crate::rows::{key, row};

pub fn log(effective: &Document, warnings: &mut Vec<String>) -> LogConfig {
    let json = row!("log.type").text(effective).eq_ignore_ascii_case("json");
    let (format, json_fields) = format(effective, json, warnings);
    LogConfig {
        json,
        level: row!("log.level").read(effective, level),
        format,
        json_fields,
        dateformat: text(effective, key!("log.dateformat")),
        static_fields: section(effective, key!("log.static_fields")).cloned().unwrap_or_default(),
        dir: file(effective, key!("log.dir")),
        mode: integer(effective, key!("log.mode"), None).and_then(|mode| u32::try_from(mode).ok()),
        file_num: row!("log.file_num").integer(effective),
        file_size: row!("log.file_size").integer(effective),
        loggers: loggers(effective, warnings),
        deduplicate_heartbeat_logs: row!("log.deduplicate_heartbeat_logs").flag(effective),
        max_queue_size: row!("log.max_queue_size").integer(effective),
    }
}

fn level(name: &str) -> Option<LogLevel> {
    Some(match name.to_uppercase().as_str() {
        "DEBUG" => LogLevel::Debug,
        "INFO" => LogLevel::Info,
        "WARN" | "WARNING" => LogLevel::Warning,
        "ERROR" => LogLevel::Error,
        "FATAL" | "CRITICAL" => LogLevel::Critical,
        _ => return None,
    })
}

fn loggers(effective: &Document, warnings: &mut Vec<String>) -> std::collections::BTreeMap<String, LogLevel> {
    let configured = section(effective, key!("log.loggers")).into_iter().flatten();
    configured
        .filter_map(|(name, value)| match level(&scalar_text(value)) {
            Some(level) => Some((name.clone(), level)),
            None => {
                warnings.push(format!("log.loggers.{name}: {} is not a level, ignored", scalar_text(value)));
                None
            }
        })
        .collect()
}

/// Returns the format of a plain log line and the fields of a JSON log line.
fn format(effective: &Document, json: bool, warnings: &mut Vec<String>) -> (String, Vec<(String, String)>) {
    let default = &row!("log.format").default_text();
    match (json, at(effective, key!("log.format"))) {
        (false, Some(Value::String(pattern))) => (pattern.clone(), Vec::new()),
        (false, None) => (default.to_owned(), Vec::new()),
        (false, Some(_)) => {
            warnings.push("log.format is a list but log.type is plain; the default format is used".to_owned());
            (default.to_owned(), Vec::new())
        }
        (true, Some(Value::Array(fields))) => (default.to_owned(), fields.iter().filter_map(field).collect()),
        (true, Some(pattern)) => (scalar_text(pattern), fields_of_pattern(&scalar_text(pattern))),
        (true, None) => (default.to_owned(), fields_of_pattern(default)),
    }
}

/// An item is `name`, or `{name: name_in_output}`.
fn field(item: &Value) -> Option<(String, String)> {
    match item {
        Value::Object(renamed) => renamed.iter().next().map(|(name, shown)| (name.clone(), scalar_text(shown))),
        Value::String(name) => Some((name.clone(), name.clone())),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) => None,
    }
}

/// The names in `%(name)s`.
fn fields_of_pattern(pattern: &str) -> Vec<(String, String)> {
    let names = pattern.split("%(").skip(1).filter_map(|tail| tail.split_once(')').map(|(name, _)| name.to_owned()));
    names.map(|name| (name.clone(), name)).collect()
}
