//! This member's name, tags and published addresses.

use tamada_model::document::scalar_text;
use tamada_model::{DcsConfig, Document, Me, MemberName, PostgresConfig, RestApiConfig, Site, Tags};

use crate::address::{authority, hosts_and_port};
use crate::path::{section, text};
use crate::rows::{POSTGRES_PORT, key};

pub fn local_member(effective: &Document, restapi: &RestApiConfig, postgres: &PostgresConfig, dcs: &DcsConfig) -> Me {
    let conn_url = |host: &str, port: u16| format!("postgres://{}/{}", authority(host, port), postgres.database);
    let (host, port) = &postgres.connect_address;
    let proxy = text(effective, key!("postgresql.proxy_address"))
        .and_then(|address| hosts_and_port(&address, Some(POSTGRES_PORT)));
    Me {
        name: MemberName::new(text(effective, key!("name")).unwrap_or_default()),
        scope: postgres.scope.clone(),
        group: postgres.group(),
        tags: Tags(section(effective, key!("tags")).cloned().unwrap_or_default()),
        site: text(effective, key!("site")).and_then(Site::new),
        conn_url: conn_url(host, *port),
        api_url: api_url(restapi),
        proxy_url: proxy.map(|(host, port)| conn_url(&host, port)),
        may_bootstrap: effective.contains_key("bootstrap") || (postgres.citus.is_some() && !is_joining(effective)),
        has_leaderless_method: postgres
            .create_replica_methods
            .iter()
            .any(|method| postgres.works_without_leader(method)),
        has_backups: postgres.pgbackrest.is_some(),
        is_voter: dcs.raft().is_some_and(|raft| raft.voter.is_some()),
    }
}

/// Whether `tamada init add` or `replace` wrote the file for a cluster that exists.
pub(super) fn is_joining(file: &Document) -> bool {
    !file.contains_key("bootstrap") && file.contains_key("secrets") && text(file, key!("raft.join")).is_some()
}

pub(super) fn api_url(restapi: &RestApiConfig) -> String {
    let scheme = if restapi.tls.cert.is_some() { "https" } else { "http" };
    let (host, port) = &restapi.connect_address;
    format!("{scheme}://{}/patroni", authority(host, *port))
}

/// Warnings about a member name that PostgreSQL or the `/sync` key cannot hold as it is.
pub fn name_warnings(name: &MemberName) -> Vec<String> {
    let (text, slot) = (name.as_str(), name.slot_name());
    let mut warnings = Vec::new();
    if name.application_name() != text || text.contains(',') || text.trim() != text {
        warnings.push(format!(
            "name {text:?} is not valid as an application_name or in the /sync key, so the alias {} is used there; \
             this member can be a synchronous standby only while the leader is a Tamada release that knows aliases",
            name.alias()
        ));
    }
    if slot.len() == 63 && !name.is_slot_name() {
        warnings.push(format!(
            "name {text:?} fills all 63 characters of its replication slot name {slot}; members whose names differ \
             only beyond that share a slot, and only one of them can stream"
        ));
    }
    warnings
}

/// Patroni's warnings about tags that contradict each other.
pub fn tag_conflicts(local_member: &Me) -> Vec<String> {
    let line = |(flag, set, priority, number): (&str, bool, &str, i64)| {
        let set = local_member.tags.0.get(flag).map_or_else(|| set.to_string(), scalar_text);
        format!("Conflicting configuration between {flag}: {set} and {priority}: {number}. Defaulting to {flag}: {set}")
    };
    local_member.tags.contradictions().into_iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_need_an_alias_or_overflow_a_slot_name_are_warned_about() {
        let long = "x".repeat(64);
        for (name, count) in [("pg-1.example", 0), ("nöde", 1), ("a,b", 1), (long.as_str(), 2)] {
            let warnings = name_warnings(&name.into());
            assert_eq!(warnings.len(), count, "{warnings:?}");
            assert!(warnings.iter().all(|warning| warning.contains(name)), "{warnings:?}");
        }
    }
}
