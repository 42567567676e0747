//! Generates the JSON Schema of the file for `tamadactl apply` from the rows of the dynamic configuration.
//!
//! Editors read YAML 1.2, where `on` is a string, so the schema accepts each spelling that the agents do.

use serde_json::{Value, json};
use tamada_model::Document;

use crate::redact::MASK;
use crate::rows::{self, Kind, Row};

/// The keys that a file cannot change, with the commands that do.
pub const OF_OPERATIONS: [(&str, &str); 7] = [
    ("pause", "pause or resume"),
    ("standby_cluster", "promote-cluster or demote-cluster"),
    ("isolated", "edit-config"),
    ("vip_withheld", "edit-config"),
    ("on_hold", "start-jobs"),
    ("subscriptions", "edit-config"),
    ("poolers", "pooler"),
];
pub const SLOT_SECTIONS: [&str; 3] = ["slots", "permanent_slots", "permanent_replication_slots"];

pub fn json_schema() -> String {
    let mut properties = properties("");
    properties.retain(|key, _| OF_OPERATIONS.iter().all(|(owned, _)| owned != key));
    let mut schema = json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "A Tamada cluster, for tamadactl apply",
        "type": "object",
        "properties": properties,
        "additionalProperties": false,
    });
    schema["properties"]["complete"] = switch(&[]);
    schema["properties"]["complete"]["description"] = "Reset the settings that this file omits.".into();
    schema["properties"]["notify"] = mapping(json!({"webhook": {"const": MASK}}), false.into());
    schema["properties"]["notify"]["description"] = "The cluster has a webhook from `tamadactl notify webhook`.".into();
    format!("{schema:#}\n")
}

fn properties(section: &str) -> Document {
    let rows = rows::all().filter(|row| row.is_dynamic() && row.section() == section && !row.key().contains('<'));
    let property = |row: &Row| {
        let mut schema = value(row);
        schema["description"] = row.help.into();
        (row.key().to_owned(), schema)
    };
    rows.map(property).collect()
}

fn mapping(properties: impl Into<Value>, others: Value) -> Value {
    let mut schema = json!({"type": ["object", "null"], "properties": properties.into()});
    schema["additionalProperties"] = others;
    schema
}

fn switch(more: &[&str]) -> Value {
    let words = ["on", "off", "yes", "no", "true", "false"].iter().chain(more).map(|word| json!(word));
    json!({"enum": Vec::from_iter([json!(true), json!(false), json!(1), json!(0), Value::Null].into_iter().chain(words))})
}

fn value(row: &Row) -> Value {
    let scalar = json!({"type": ["string", "number", "boolean", "null"]});
    match row.kind {
        Kind::Section if row.path == "postgresql" => {
            mapping(properties(row.path), mapping(properties("postgresql.<method>"), true.into()))
        }
        Kind::Section => mapping(properties(row.path), false.into()),
        Kind::Map if SLOT_SECTIONS.contains(&row.path) => {
            let slot = json!({
                "type": {"enum": ["physical", "logical"]}, "database": scalar, "plugin": scalar, "cluster_type": scalar,
            });
            mapping(Document::new(), mapping(slot, false.into()))
        }
        Kind::Map if row.section() == "postgresql" => mapping(properties(row.path), scalar),
        Kind::Map | Kind::SecretMap => json!({"type": ["object", "null"]}),
        Kind::Maps => json!({"type": ["array", "null"], "items": {"type": "object"}}),
        Kind::Texts | Kind::Names => json!({"type": ["array", "string", "null"], "items": {"type": "string"}}),
        Kind::Options => json!({"type": ["array", "object", "null"]}),
        Kind::Bool | Kind::Truthy => switch(&[]),
        Kind::SynchronousMode | Kind::FailsafeMode => switch(&["quorum"]),
        Kind::Choice(choices, _) => json!({"enum": Vec::from_iter(choices.iter().map(Some).chain([None]))}),
        Kind::Integer(range) => {
            let mut schema = json!({"type": ["integer", "string", "null"], "pattern": "^-?[0-9]"});
            for (key, limit, none) in [("minimum", range.min, i64::MIN), ("maximum", range.max, i64::MAX)] {
                if limit != none {
                    schema[key] = limit.into();
                }
            }
            schema
        }
        Kind::Real { .. } | Kind::Seconds(_) => json!({"type": ["number", "string", "null"], "pattern": "^[0-9.]+$"}),
        Kind::Text | Kind::Secret | Kind::Scalar | Kind::DataDir | Kind::BinDir | Kind::Binary | Kind::Cron => scalar,
        // Only local keys have these.
        Kind::Listen { .. }
        | Kind::ConnectAddress { .. }
        | Kind::Peer
        | Kind::Peers { .. }
        | Kind::ZooKeeperHosts
        | Kind::LogFormat
        | Kind::WatchdogMode
        | Kind::TagBool
        | Kind::TagPriority
        | Kind::Anything => json!({}),
    }
}
