//! The `duplicates` key: the agents that were refused because another agent has their name. Patroni ignores it.

use serde_json::{Value, json};
use tamada_model::Duplicate;
use tamada_model::formats::read_struct;

use crate::json;

/// Malformed entries are left out.
pub fn parse_duplicates(value: &[u8]) -> Vec<Duplicate> {
    let entries: Vec<Value> = serde_json::from_slice(value).unwrap_or_default();
    entries.iter().filter_map(read_struct).collect()
}

pub fn duplicates_json(duplicates: &[Duplicate]) -> String {
    json::compact(&json!(duplicates))
}
