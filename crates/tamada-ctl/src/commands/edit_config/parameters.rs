//! Has a member try new PostgreSQL parameters with its own programs, which this host may lack.

use std::time::Duration;

use hyper::Method;
use serde_json::{Value, json};
use tamada_model::{Cluster, Document};

use crate::context::{Context, Request};

const TIMEOUT: Duration = Duration::from_secs(3);

/// `None` without an answer: the edit must also work with Patroni, and while the members are down.
pub async fn warnings(ctx: &Context, cluster: &Cluster, before: &Document, after: &Document) -> Option<Vec<String>> {
    let is_new = |entry: &_| !parameters(before).any(|old| old == *entry);
    let new: Document =
        parameters(after).filter(is_new).map(|(_, name, value)| (name.clone(), value.clone())).collect();
    let name = cluster.leader_name().or(cluster.members.keys().next()).filter(|_| !new.is_empty())?;
    let body = json!({"parameters": new});
    let request = Request { method: Method::POST, path: "/tamada/parameters", body: Some(&body), timeout: TIMEOUT };
    let reply: Value = serde_json::from_slice(&ctx.call(cluster.member(name)?, request).await.ok()?.body).ok()?;
    let warnings = reply["warnings"].as_array()?.iter().filter_map(Value::as_str);
    Some(warnings.map(|warning| format!("{name} would report: {warning}")).collect())
}

/// Each with its section, which may be that of a role, such as `parameters_primary`.
fn parameters(config: &Document) -> impl Iterator<Item = (&String, &String, &Value)> {
    let sections = config.get("postgresql").and_then(Value::as_object).into_iter().flatten();
    sections.filter(|(section, _)| section.starts_with("parameters")).flat_map(|(section, entries)| {
        entries.as_object().into_iter().flatten().map(move |(name, value)| (section, name, value))
    })
}
