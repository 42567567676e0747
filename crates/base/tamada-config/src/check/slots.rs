//! Permanent and ignored replication slots.

use std::collections::BTreeMap;

use serde_json::Value;
use tamada_model::document::{scalar_text, truthy};
use tamada_model::{Document, PermanentSlot};

use crate::path::text;

/// The section has three names; the first one that is not empty is used.
fn configured(dynamic: &Document) -> Option<&Document> {
    let names = ["permanent_replication_slots", "permanent_slots", "slots"];
    names.iter().find_map(|key| dynamic.get(*key).filter(|value| truthy(value)))?.as_object()
}

/// Invalid entries are skipped with a warning.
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

/// A slot is logical if it has `database` and `plugin` and no other `type`. It is physical with `type: physical` or
/// without a type. `None` if the entry is invalid.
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

/// The patterns of `ignore_slots`, plus the name of each invalid entry in `slots`. Otherwise a typo in `plugin` would
/// drop the slot and lose its consumer's position.
pub fn ignored(dynamic: &Document) -> Vec<Document> {
    let matchers = dynamic.get("ignore_slots").and_then(Value::as_array).into_iter().flatten();
    let misspelled = configured(dynamic).into_iter().flatten().filter(|(_, value)| slot(value).is_none());
    let named = misspelled.map(|(name, _)| Document::from_iter([("name".to_owned(), name.clone().into())]));
    matchers.filter_map(|matcher| matcher.as_object().cloned()).chain(named).collect()
}
