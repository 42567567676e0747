//! The `duplicates` key: the agents that were refused because another agent has their name. Patroni ignores it.

use serde_json::{Value, json};
use tamada_model::{AgentId, Duplicate, MemberName};

use crate::{json, time};

/// Malformed entries are left out.
pub fn parse_duplicates(value: &[u8]) -> Vec<Duplicate> {
    let entries: Vec<Value> = serde_json::from_slice(value).unwrap_or_default();
    entries.iter().filter_map(parse_entry).collect()
}

fn parse_entry(entry: &Value) -> Option<Duplicate> {
    Some(Duplicate {
        name: MemberName::new(entry["name"].as_str()?),
        agent: AgentId::parse(entry["agent"].as_str()?)?,
        host: entry["host"].as_str()?.to_owned(),
        api_url: entry["api_url"].as_str()?.to_owned(),
        owner_api_url: entry["owner_api_url"].as_str()?.to_owned(),
        seen_at: time::instant(entry["seen_at"].as_str()?)?,
    })
}

pub fn duplicates_json(duplicates: &[Duplicate]) -> String {
    let entry = |refused: &Duplicate| {
        json!({
            "name": refused.name.as_str(),
            "agent": refused.agent.to_string(),
            "host": refused.host,
            "api_url": refused.api_url,
            "owner_api_url": refused.owner_api_url,
            "seen_at": time::utc_text(refused.seen_at),
        })
    };
    json::compact(&duplicates.iter().map(entry).collect())
}
