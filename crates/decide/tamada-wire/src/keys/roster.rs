//! The `roster` key: the members that have joined, and those that were removed. Patroni ignores it.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tamada_model::formats::{read, read_entries, read_struct};
use tamada_model::{MemberName, Roster};

use crate::json;

/// A malformed value is an empty roster. A member stays listed however malformed its entry is.
pub fn parse_roster(value: &[u8]) -> Roster {
    let key: Value = serde_json::from_slice(value).unwrap_or_default();
    let entries = |field: &str| read_entries::<MemberName, Value>(&key[field]).into_iter();
    let removed: BTreeMap<_, _> =
        entries("removed").filter_map(|(name, removal)| Some((name, read_struct(&removal)?))).collect();
    let members = entries("members").filter(|(name, _)| !removed.contains_key(name));
    let members = members.map(|(name, entry)| (name, read_struct(&entry).unwrap_or_default())).collect();
    Roster { generation: read(&key["generation"]).unwrap_or_default(), members, removed }
}

pub fn roster_json(roster: &Roster) -> String {
    json::compact(&json!(roster))
}
