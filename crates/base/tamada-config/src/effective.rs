//! Merges the built-in defaults, the dynamic configuration and the local configuration, in rising precedence.
//!
//! Timeouts and whatever must be equal on all members are dynamic only. This host's addresses and paths are local only.
//! Other `postgresql` and `backup` keys may be in either, and the local value wins. A key in the wrong layer is ignored,
//! as in Patroni.

use std::collections::HashMap;

use serde_json::Value;
use tamada_model::Document;
use tamada_model::document::truthy;

use crate::controlled;
use crate::legacy;
use crate::path::{at, section, set};
use crate::rows;

/// Top-level keys that are not copied from the local configuration as they are.
const DYNAMIC_ONLY: [&str; 5] = ["ttl", "loop_wait", "retry_timeout", "standby_cluster", "postgresql"];

/// The only local values over which the dynamic configuration wins.
pub const DEFAULT_PARAMETERS: &str = "postgresql.default_parameters";

/// Merges the layers. `dynamic` has valid values only; refused parameters in it are named in the warnings.
pub fn effective(local: &Document, dynamic: &Document, warnings: &mut Vec<String>) -> Document {
    let mut parameters = Parameters::default();
    controlled::defaults().into_iter().for_each(|(name, value)| set_parameter(&mut parameters, &name, value));
    take_default_parameters(&mut parameters, local, warnings);
    let mut postgresql = section(dynamic, "postgresql").cloned().unwrap_or_default();
    if let Some(Value::Object(wanted)) = postgresql.shift_remove("parameters") {
        take_dynamic_parameters(&mut parameters, &wanted, warnings);
    }
    for local_only in rows::all().filter(|row| !row.is_dynamic() && row.section() == "postgresql") {
        postgresql.shift_remove(local_only.key());
    }
    let mut result = Document::new();
    overlay_local(local, &mut result, &mut postgresql, &mut parameters);
    postgresql.insert("parameters".to_owned(), Value::Object(parameters.values));
    result.insert("postgresql".to_owned(), Value::Object(postgresql));
    take_dynamic_backup(dynamic, &mut result);
    legacy::rewrite(&mut result);
    result
}

/// Key by key, so that neither a program nor a path comes from the DCS.
fn take_dynamic_backup(dynamic: &Document, result: &mut Document) {
    for row in rows::all().filter(|row| row.is_dynamic() && row.section() == "backup.pgbackrest") {
        if let (None, Some(value)) = (at(result, row.path), at(dynamic, row.path)) {
            set(result, row.path, value.clone());
        }
    }
}

fn take_default_parameters(parameters: &mut Parameters, local: &Document, warnings: &mut Vec<String>) {
    for (name, value) in section(local, DEFAULT_PARAMETERS).into_iter().flatten() {
        match controlled::find(name) {
            None => set_parameter(parameters, name, value.clone()),
            Some(_) => warnings.push(format!("{DEFAULT_PARAMETERS}.{name} is ignored, it can't depend on the host")),
        }
    }
}

fn take_dynamic_parameters(parameters: &mut Parameters, wanted: &Document, warnings: &mut Vec<String>) {
    for (name, value) in wanted {
        match controlled::find(name) {
            None => set_parameter(parameters, name, value.clone()),
            Some(parameter) => match parameter.accept(value) {
                Some(value) => set_parameter(parameters, parameter.name, value),
                None => warnings.push(parameter.refusal(value)),
            },
        }
    }
}

#[derive(Default)]
struct Parameters {
    values: Document,
    /// From the lower-case name to the name in `values`.
    spellings: HashMap<String, String>,
}

/// Parameter names are case-insensitive; the last spelling is kept.
fn set_parameter(parameters: &mut Parameters, name: &str, value: Value) {
    let earlier = parameters.spellings.insert(name.to_ascii_lowercase(), name.to_owned());
    if let Some(other_spelling) = earlier.filter(|earlier| earlier != name) {
        parameters.values.shift_remove(&other_spelling);
    }
    parameters.values.insert(name.to_owned(), value);
}

fn overlay_local(local: &Document, result: &mut Document, postgresql: &mut Document, parameters: &mut Parameters) {
    for (key, value) in local {
        match key.as_str() {
            "postgresql" => overlay_local_postgresql(value, postgresql, parameters),
            key if DYNAMIC_ONLY.contains(&key) => {}
            key => {
                let value = if truthy(value) { value.clone() } else { Value::Object(Document::new()) };
                result.insert(key.to_owned(), value);
            }
        }
    }
}

fn overlay_local_postgresql(local: &Value, postgresql: &mut Document, parameters: &mut Parameters) {
    let Value::Object(local) = local else { return };
    for (key, value) in local {
        match (key.as_str(), value) {
            ("use_slots", _) => {}
            ("parameters", Value::Object(wanted)) => {
                for (name, value) in wanted.iter().filter(|(name, _)| controlled::find(name).is_none()) {
                    set_parameter(parameters, name, value.clone());
                }
            }
            ("parameters", _) => {}
            (key, value) => drop(postgresql.insert(key.to_owned(), value.clone())),
        }
    }
}
