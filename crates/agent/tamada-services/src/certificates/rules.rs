//! Which hosts are gone, and which certificates go with them.
//!
//! A false revocation can cost the store its majority. So a host is gone only by its removal or its successor, never
//! because it is down, has lost its vote, or has another certificate.

use std::collections::BTreeMap;

use tamada_core::rules::removal;
use tamada_model::{Cluster, MemberName, Settings};
use tamada_raft::{Revision, StoreStatus};
use tamada_wire::certificates::HostRecord;

/// For each host. A certificate that is renewed so often has expired by then.
const CERTIFICATES_MAX: usize = 32;

/// A stored record.
pub struct Host {
    pub id: String,
    pub created: Revision,
    pub record: HostRecord,
}

/// The ID and the record that a host should write, if any. `own` has the certificates that it uses now.
pub fn own_record(hosts: &[Host], own: HostRecord) -> Option<(String, HostRecord)> {
    let is_own = |stored: &HostRecord| match own.node {
        Some(_) => stored.node == own.node,
        None => {
            let shares_certificate = stored.certificates.iter().any(|known| own.certificates.contains(known));
            has_same_name(stored, &own) && (stored.agent == own.agent || shares_certificate)
        }
    };
    let Some(Host { id, record: stored, .. }) =
        hosts.iter().filter(|it| is_own(&it.record)).max_by_key(|it| it.created)
    else {
        return Some((own.node.map(|node| format!("{node:016x}")).or(own.agent.clone())?, own));
    };
    let former = stored.certificates.iter().filter(|known| !own.certificates.contains(known));
    let mut certificates: Vec<String> = former.chain(&own.certificates).cloned().collect();
    certificates.drain(..certificates.len().saturating_sub(CERTIFICATES_MAX));
    let record = HostRecord { node: stored.node, certificates, ..own };
    (record != *stored).then(|| (id.clone(), record))
}

fn has_same_name(a: &HostRecord, b: &HostRecord) -> bool {
    (&a.cluster, &a.name) == (&b.cluster, &b.name)
}

/// The hosts that belong to one cluster, and to its store.
pub struct Present<'a> {
    pub prefix: &'a Option<String>,
    pub settings: &'a Settings,
    pub cluster: &'a Cluster,
    /// Without them, [`Self::gone`] returns the hosts that may be gone.
    pub nodes: Option<&'a StoreStatus>,
}

impl Present<'_> {
    /// The members of the store's other clusters are left to their own agents.
    pub fn gone<'h>(&self, hosts: &'h [Host]) -> Vec<&'h Host> {
        let is_gone = |host: &&Host| {
            let is_successor = |other: &Host| {
                other.created > host.created
                    && has_same_name(&other.record, &host.record)
                    && (self.nodes.is_none() || self.has(&other.record))
            };
            (host.record.agent.is_none() || host.record.cluster == *self.prefix)
                && !self.has(&host.record)
                && (self.is_removed(&host.record) || hosts.iter().any(is_successor))
        };
        hosts.iter().filter(is_gone).collect()
    }

    /// A member that has recorded no certificate, such as one of an older release.
    pub fn unrecorded(&self, hosts: &[Host]) -> Option<String> {
        let records = || hosts.iter().map(|host| &host.record);
        let nodes = self.nodes.into_iter().flat_map(|status| status.members.iter().chain(&status.former));
        let nodes = nodes.filter(|node| records().all(|it| it.node != Some(node.node)));
        let names = self.cluster.members.keys().chain(self.cluster.roster_entries().map(|(name, _)| name));
        let names = names.filter(|name| records().all(|it| it.cluster != *self.prefix || it.name != name.as_str()));
        nodes
            .map(|node| node.name.as_ref().unwrap_or(&node.address).clone())
            .chain(names.map(ToString::to_string))
            .next()
    }

    /// Its node is in the store or is awaited after `store recover`, or its agent has the member key.
    fn has(&self, host: &HostRecord) -> bool {
        let mut nodes = self.nodes.into_iter().flat_map(|status| status.members.iter().chain(&status.former));
        let agent = self.cluster.member(&MemberName::new(&host.name)).and_then(|member| member.agent);
        nodes.any(|node| Some(node.node) == host.node) || agent.is_some_and(|it| Some(it.to_string()) == host.agent)
    }

    /// A member needs the store until it has stopped, and so does `member remove`, which may run on that very host. The
    /// record of a witness's removal stays when another takes its name.
    fn is_removed(&self, host: &HostRecord) -> bool {
        let (cluster, name) = (self.cluster, MemberName::new(&host.name));
        let mut removals = cluster.roster.iter().flat_map(|roster| roster.value.removed.values());
        cluster.claim().is_none()
            && match host.agent {
                Some(_) => cluster.member(&name).is_none() && removal::due(self.settings, cluster, &name).is_some(),
                None => removals.any(|removal| removal.node_id.is_some() && removal.node_id == host.node),
            }
    }
}

/// The certificates of the hosts that are gone, each with its host's name, except those that another host has used.
pub fn revoked<'h>(hosts: &'h [Host], gone: &[&'h Host]) -> BTreeMap<&'h str, &'h str> {
    let named = |host: &&'h Host| {
        let record = &host.record;
        record.certificates.iter().map(move |certificate| (certificate.as_str(), record.name.as_str()))
    };
    let mut revoked: BTreeMap<_, _> = gone.iter().flat_map(named).collect();
    for staying in hosts.iter().filter(|host| gone.iter().all(|other| other.id != host.id)) {
        revoked.retain(|certificate, _| staying.record.certificates.iter().all(|used| used != certificate));
    }
    revoked
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tamada_model::AgentId;
    use tamada_raft::MemberStatus;
    use tamada_wire::fixture;

    use super::*;

    /// The members `a` and `b` with the nodes 1 and 2, the witness `w` with 3, and `c` without a node.
    struct Case {
        hosts: Vec<Host>,
        keys: BTreeMap<String, Value>,
        status: StoreStatus,
        starts: u64,
    }

    impl Case {
        fn new() -> Self {
            let mut case = Self { hosts: Vec::new(), keys: BTreeMap::new(), status: StoreStatus::default(), starts: 0 };
            for (name, node) in [("a", Some(1)), ("b", Some(2)), ("w", Some(3)), ("c", None)] {
                case.start(name, node, &name.to_uppercase());
            }
            case
        }

        fn start(&mut self, name: &str, node: Option<u64>, certificate: &str) {
            self.starts += 1;
            let agent = (name != "w").then(|| AgentId { instance: 1, process: self.starts }.to_string());
            self.keys.extend(agent.iter().map(|agent| (format!("members/{name}"), json!({"agent": agent}))));
            self.status.members.retain(|known| Some(known.node) != node);
            self.status.members.extend(node.map(|node| MemberStatus { node, ..MemberStatus::default() }));
            let own =
                HostRecord { cluster: None, name: name.into(), node, agent, certificates: vec![certificate.into()] };
            let Some((id, record)) = own_record(&self.hosts, own.clone()) else { return };
            match self.hosts.iter_mut().find(|host| host.id == id) {
                Some(host) => host.record = record,
                None => self.hosts.push(Host { id, created: self.starts, record }),
            }
            assert_eq!(own_record(&self.hosts, own), None, "one write is enough");
        }

        fn lose(&mut self, name: &str, node: u64) {
            self.keys.remove(&format!("members/{name}"));
            self.status.members.retain(|known| known.node != node);
        }

        fn record_removal(&mut self, name: &str, node: u64) {
            let removal = json!({"at": "2030-01-01T00:00:00Z", "node_id": format!("{node:016x}")});
            self.keys.insert("roster".into(), json!({"removed": {name: removal}}));
        }

        fn revoked(&self) -> String {
            let keys: Vec<_> = self.keys.iter().map(|(key, value)| (key.as_str(), value.clone())).collect();
            let (cluster, settings) = (fixture::cluster(&keys), Settings::default());
            let present = Present { prefix: &None, settings: &settings, cluster: &cluster, nodes: Some(&self.status) };
            let gone = present.gone(&self.hosts);
            let suspected = Present { nodes: None, ..present }.gone(&self.hosts);
            assert!(gone.iter().all(|host| suspected.iter().any(|other| other.id == host.id)));
            match present.unrecorded(&self.hosts) {
                Some(name) => format!("waits for {name}"),
                None => Vec::from_iter(revoked(&self.hosts, &gone).into_keys()).join(" "),
            }
        }
    }

    #[test]
    fn a_removal_revokes_every_certificate_of_the_host_once_it_has_left() {
        let mut case = Case::new();
        case.start("b", Some(2), "B2");
        case.record_removal("b", 2);
        case.lose("nobody", 2);
        assert_eq!(case.revoked(), "", "it still runs");
        case.lose("b", 2);
        let claim = json!({"id": "1", "command": "", "by": "", "renewed_at": "2030-01-01T00:00:00Z", "ttl_ms": 1});
        case.keys.insert("claim".into(), json!({"held": claim}));
        assert_eq!(case.revoked(), "", "the command still runs");
        case.keys.remove("claim");
        assert_eq!(case.revoked(), "B B2");
        case.keys.insert("sync".into(), json!({"leader": "a", "sync_standby": "b"}));
        assert_eq!(case.revoked(), "", "it may have the only copy of a commit");
    }

    #[test]
    fn a_host_that_is_down_has_lost_its_vote_or_its_disk_or_is_renewed_stays() {
        let mut case = Case::new();
        case.start("c", None, "C");
        case.start("a", Some(1), "A2");
        case.start("a", None, "A2");
        [("b", 2), ("w", 3), ("c", 0)].into_iter().for_each(|(name, node)| case.lose(name, node));
        assert_eq!(case.revoked(), "");
        case.start("b", Some(12), "B");
        case.start("w", Some(13), "W");
        assert_eq!(case.revoked(), "");
    }

    #[test]
    fn a_successor_revokes_once_the_former_node_has_left() {
        for (name, node, new_node, certificate) in
            [("b", 2, Some(12), "B"), ("w", 3, Some(13), "W"), ("c", 0, None, "C")]
        {
            let mut case = Case::new();
            case.start(name, new_node, "new");
            assert_eq!(case.revoked().is_empty(), new_node.is_some(), "{name}");
            case.lose("nobody", node);
            assert_eq!(case.revoked(), certificate);
        }
    }

    #[test]
    fn a_witness_that_was_added_again_outlives_a_recovery() {
        let mut case = Case::new();
        case.record_removal("w", 3);
        assert_eq!(case.revoked(), "");
        let former = case.status.members.remove(2);
        assert_eq!(case.revoked(), "W");
        case.status.former.push(former);
        assert_eq!(case.revoked(), "");
        case.status.former.clear();
        case.start("w", Some(13), "W2");
        case.lose("w", 13);
        assert_eq!(case.revoked(), "W");
    }

    #[test]
    fn a_certificate_that_another_host_uses_or_may_use_stays() {
        let mut case = Case::new();
        case.start("c", None, "B");
        case.lose("c", 0);
        case.lose("b", 2);
        case.record_removal("b", 2);
        assert_eq!(case.revoked(), "");
        case.keys.insert("members/old".into(), json!({}));
        assert_eq!(case.revoked(), "waits for old");
        case.status.members.push(MemberStatus { node: 9, address: "old:2222".into(), ..MemberStatus::default() });
        assert_eq!(case.revoked(), "waits for old:2222");
    }
}
