//! What the leader records in the dynamic configuration about the cluster's subscriptions, and about the work that waits
//! after a restore.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::json;
use tamada_model::Document;
use tamada_model::hold::Hold;

use crate::path::{remove, section, set, text};
use crate::rows::key;

/// By the subscription's OID, so that one that is created again starts afresh.
pub type Records = BTreeMap<u32, Record>;

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    pub name: String,
    pub database: String,
    /// Only a change of the leader that ends this timeline, or a later one, is still to be checked.
    pub since: u32,
    /// The timelines at whose end the cluster may have lost rows that the subscription had confirmed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lost: BTreeSet<u32>,
    /// The subscription has come back from a backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restored: bool,
}

pub fn records(config: &Document) -> Records {
    let entries = section(config, key!("subscriptions")).into_iter().flatten();
    entries.filter_map(|(oid, value)| oid.parse().ok().zip(Record::deserialize(value).ok())).collect()
}

pub fn hold(config: &Document) -> Hold {
    Hold::parse(&text(config, key!("on_hold")).unwrap_or_default())
}

/// The configuration with these records, and with `more` added to its hold.
pub fn with(config: &Document, records: &Records, more: &Hold) -> Document {
    let mut after = config.clone();
    match records.is_empty() {
        true => remove(&mut after, key!("subscriptions")),
        false => set(&mut after, key!("subscriptions"), json!(records)),
    }
    if !more.is_empty() {
        set(&mut after, key!("on_hold"), hold(config).union(more).to_string().into());
    }
    after
}
