//! Writes the `duplicates` key when this agent is refused, and logs it when another agent is.

use std::collections::BTreeSet;
use std::time::Duration;

use tamada_dcs_lock::name::with_refusal;
use tamada_model::{AgentId, Cluster, Code, Duplicate, MemberName};
use tamada_os::{clock, host};
use tamada_wire::keys::{duplicates_json, parse_duplicates};

use crate::{AuxiliaryKey, Dcs};

const TIMEOUT: Duration = Duration::from_secs(2);

/// A failure is logged by the DCS client. The agent's next attempt to start repeats the write.
pub async fn record(dcs: &dyn Dcs, name: &MemberName, agent: AgentId, api_url: &str, owner_api_url: &str) {
    let Ok(key) = dcs.read_auxiliary(AuxiliaryKey::Duplicates, TIMEOUT).await else { return };
    let entries = key.as_ref().map(|key| parse_duplicates(key.value.as_bytes())).unwrap_or_default();
    let host = host::name().unwrap_or_default();
    let (api_url, owner_api_url) = (api_url.to_owned(), owner_api_url.to_owned());
    let refused = Duplicate { name: name.clone(), agent, host, api_url, owner_api_url, seen_at: clock::now().wall };
    let Some(entries) = with_refusal(entries, refused) else { return };
    let version = key.as_ref().map(|key| &key.version);
    dcs.set_auxiliary(AuxiliaryKey::Duplicates, duplicates_json(&entries), version, TIMEOUT).await;
}

/// Removes the entries of an agent that has joined under another name. They would be reported again when it stops.
pub async fn withdraw(dcs: &dyn Dcs, cluster: &Cluster, name: &MemberName, agent: AgentId) {
    let is_obsolete = |entry: &Duplicate| entry.agent.instance == agent.instance && entry.name != *name;
    if !cluster.duplicates.iter().any(is_obsolete) {
        return;
    }
    let Ok(Some(key)) = dcs.read_auxiliary(AuxiliaryKey::Duplicates, TIMEOUT).await else { return };
    let mut entries = parse_duplicates(key.value.as_bytes());
    entries.retain(|entry| !is_obsolete(entry));
    dcs.set_auxiliary(AuxiliaryKey::Duplicates, duplicates_json(&entries), Some(&key.version), TIMEOUT).await;
}

/// Logs each refused agent once for as long as it is reported.
#[derive(Default)]
pub struct DuplicateLog {
    logged: BTreeSet<u64>,
}

impl DuplicateLog {
    pub fn update(&mut self, cluster: &Cluster) {
        let (now, before) = (clock::now().wall, std::mem::take(&mut self.logged));
        for refused in cluster.duplicate_names(now) {
            self.logged.insert(refused.agent.instance);
            if !before.contains(&refused.agent.instance) {
                tracing::warn!("{} [{}]", refused.describe(now), Code::DuplicateName);
                tracing::info!("Hint: {}", Duplicate::HINT);
            }
        }
    }
}
