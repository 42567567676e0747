//! The `roster` key: the members that have joined, and those that were removed. Patroni ignores it.

use serde_json::{Value, json};
use tamada_model::{Document, MemberName, Removal, Roster, RosterEntry, Site, Wall};

use crate::{json, time};

/// A malformed value is an empty roster.
pub fn parse_roster(value: &[u8]) -> Roster {
    let roster: Value = serde_json::from_slice(value).unwrap_or_default();
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let instant = |value: &Value| value.as_str().and_then(time::instant);
    let mut parsed = Roster { generation: roster["generation"].as_u64().unwrap_or_default(), ..Roster::default() };
    for (name, entry) in roster["members"].as_object().into_iter().flatten() {
        let entry = RosterEntry {
            host: text(&entry["host"]),
            port: entry["port"].as_u64().and_then(|port| port.try_into().ok()),
            api_url: text(&entry["api_url"]),
            site: entry["site"].as_str().and_then(Site::new),
            joined_at: instant(&entry["joined_at"]).unwrap_or_default(),
            lost_since: instant(&entry["lost_since"]),
        };
        parsed.members.insert(MemberName::new(name), entry);
    }
    for (name, removal) in roster["removed"].as_object().into_iter().flatten() {
        let Some(at) = instant(&removal["at"]) else { continue };
        let node_id = removal["node_id"].as_str().and_then(|id| u64::from_str_radix(id, 16).ok());
        parsed.members.remove(&MemberName::new(name));
        parsed.removed.insert(MemberName::new(name), Removal { at, node: text(&removal["node"]), node_id });
    }
    parsed
}

pub fn roster_json(roster: &Roster) -> String {
    let instant = |at: Wall| Some(time::utc_text(at));
    let member = |(name, entry): (&MemberName, &RosterEntry)| {
        let fields = [
            ("host", entry.host.clone()),
            ("api_url", entry.api_url.clone()),
            ("site", entry.site.as_ref().map(Site::to_string)),
            ("joined_at", instant(entry.joined_at)),
            ("lost_since", entry.lost_since.and_then(instant)),
        ];
        let mut object = object(fields);
        if let Some(port) = entry.port {
            object["port"] = port.into();
        }
        (name.to_string(), object)
    };
    let removal = |(name, removal): (&MemberName, &Removal)| {
        let node_id = removal.node_id.map(|id| format!("{id:016x}"));
        (name.to_string(), object([("at", instant(removal.at)), ("node", removal.node.clone()), ("node_id", node_id)]))
    };
    let members: Document = roster.members.iter().map(member).collect();
    let removed: Document = roster.removed.iter().map(removal).collect();
    json::compact(&json!({"generation": roster.generation, "members": members, "removed": removed}))
}

fn object<const N: usize>(fields: [(&str, Option<String>); N]) -> Value {
    Value::Object(fields.into_iter().filter_map(|(name, text)| Some((name.to_owned(), text?.into()))).collect())
}
