//! Permanent and ignored replication slots (configuration.md 4.2, postgres.md 15.5, 15.7).

use std::collections::BTreeMap;

use serde_json::Value;
use tamada_model::document::{scalar_text, truthy};
use tamada_model::{Document, PermanentSlot};

use crate::path::text;

/// The first non-empty of three names.
fn configured(dynamic: &Document) -> Option<&Document> {
    let names = ["permanent_replication_slots", "permanent_slots", "slots"];
    names.iter().find_map(|key| dynamic.get(*key).filter(|value| truthy(value)))?.as_object()
}

/// Entries that no slot could be made from are named in the adjustments.
pub fn permanent(dynamic: &Document, warnings: &mut Vec<String>) -> BTreeMap<String, PermanentSlot> {
    let Some(slots) = configured(dynamic) else { return BTreeMap::new() };
    let mut permanent = BTreeMap::new();
    for (name, value) in slots {
        match (is_slot_name(name), slot(value)) {
            (true, Some(slot)) => drop(permanent.insert(name.clone(), slot)),
            (false, _) => warnings.push(format!("Invalid permanent replication slot name '{name}'")),
            (true, None) => {
                warnings.push(format!("Bad value for slot '{name}' in permanent_slots: {}", scalar_text(value)))
            }
        }
    }
    permanent
}

fn is_slot_name(name: &str) -> bool {
    (1..=63).contains(&name.len()) && name.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'_'))
}

/// Logical when it says so or names database and plugin; physical when it says so or says nothing.
fn slot(value: &Value) -> Option<PermanentSlot> {
    let physical = |cluster_type| PermanentSlot::Physical { cluster_type };
    let settings = match value {
        Value::Object(settings) => settings,
        value if !truthy(value) => return Some(physical(None)),
        _ => return None,
    };
    let logical = text(settings, "database").zip(text(settings, "plugin"));
    match (text(settings, "type").as_deref(), logical) {
        (None | Some("logical"), Some((database, plugin))) => Some(PermanentSlot::Logical { database, plugin }),
        (None | Some("physical"), _) => Some(physical(text(settings, "cluster_type"))),
        (Some(_), _) => None,
    }
}

/// Matchers of slots to leave alone. Among them those that somebody wanted to have and misspelled: whoever mistypes a
/// plugin must not lose the place of its consumer.
pub fn ignored(dynamic: &Document) -> Vec<Document> {
    let matchers = dynamic.get("ignore_slots").and_then(Value::as_array).into_iter().flatten();
    let misspelled = configured(dynamic).into_iter().flatten().filter(|(_, value)| slot(value).is_none());
    let named = misspelled.map(|(name, _)| Document::from_iter([("name".to_owned(), name.clone().into())]));
    matchers.filter_map(|matcher| matcher.as_object().cloned()).chain(named).collect()
}
