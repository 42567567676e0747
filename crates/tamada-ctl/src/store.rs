//! Collects and formats the status of the embedded store's nodes.
//!
//! Every node is queried separately, because without a majority no node can report on the others.

mod outage;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use tamada_net::Cause;
use tamada_raft::transport::Security;
use tamada_raft::{Client, MemberStatus, StoreError, StoreStatus};
use tokio::task::JoinSet;

use crate::failure::Failure;
use crate::format::{EmptyCells, Format, Sheet};

pub use outage::Outage;

/// A node waits up to one second for the Raft leader before it responds.
const STATUS_TIMEOUT: Duration = Duration::from_secs(4);

/// Each node's status or error, by the address at which it was queried.
pub struct NodeStatuses {
    by_address: BTreeMap<String, Result<StoreStatus, StoreError>>,
    security: Security,
}

impl NodeStatuses {
    /// Queries these nodes, and then the other members that they list.
    pub async fn gather(addresses: Vec<String>, security: Security) -> Self {
        Self::gather_within(addresses, security, STATUS_TIMEOUT).await
    }

    /// `timeout` is for each of the two rounds.
    pub async fn gather_within(addresses: Vec<String>, security: Security, timeout: Duration) -> Self {
        let mut nodes = Self { by_address: BTreeMap::new(), security };
        nodes.query(addresses, timeout).await;
        nodes.query(nodes.not_queried(), timeout).await;
        nodes
    }

    async fn query(&mut self, addresses: Vec<String>, timeout: Duration) {
        let mut requests = JoinSet::new();
        for address in addresses {
            let client = Client::remote(vec![address.clone()], self.security.clone());
            requests.spawn(async move { (address, client.status(timeout).await) });
        }
        self.by_address.extend(requests.join_all().await);
    }

    fn not_queried(&self) -> Vec<String> {
        let mentioned = self.responses().flat_map(|status| &status.members).map(|member| &member.address);
        let mut fresh: Vec<String> = mentioned.filter(|address| !self.knows(address)).cloned().collect();
        fresh.sort();
        fresh.dedup();
        fresh
    }

    fn knows(&self, address: &str) -> bool {
        self.by_address.contains_key(address) || self.responses().any(|status| status.address == address)
    }

    /// The statuses of the nodes that responded.
    pub fn responses(&self) -> impl Iterator<Item = &StoreStatus> {
        self.by_address.values().filter_map(|result| result.as_ref().ok())
    }

    /// The authoritative status: that of the Raft leader in the newest term, or else of one of its followers. `None` if
    /// there is no majority.
    pub fn of_majority(&self) -> Option<&StoreStatus> {
        let follows = self.responses().filter(|status| status.quorum && status.leader.is_some());
        follows.max_by_key(|status| (status.term, status.leader.as_ref() == Some(&status.address)))
    }

    /// A client for the nodes that responded, the leader first.
    pub fn client(&self) -> Option<Client> {
        let leader = &self.of_majority()?.leader;
        let mut addresses: Vec<String> = self.responses().map(|status| status.address.clone()).collect();
        addresses.sort_by_key(|address| Some(address) != leader.as_ref());
        Some(Client::remote(addresses, self.security.clone()))
    }

    /// Whether nodes respond, and none of them belongs to a Raft cluster yet.
    fn is_first_start(&self) -> bool {
        self.responses().next().is_some() && self.responses().all(|status| status.cluster == 0)
    }

    /// The failure of a `store` command that needs a majority.
    pub fn failure(&self) -> Failure {
        Failure::Command(self.why_no_majority()).with_hints(self.outage().map(|outage| outage.remedy))
    }

    fn why_no_majority(&self) -> String {
        if self.responses().next().is_none() {
            return format!("No node of the embedded store responds: {}", self.unreachable().join("; "));
        }
        if self.is_first_start() {
            return "The Raft cluster is not bootstrapped yet. It bootstraps once all nodes in raft.partner_addrs respond".to_owned();
        }
        "No majority of the Raft voters is reachable: the embedded store cannot be read or written until enough are back"
            .to_owned()
    }

    /// Why the store cannot be read, for a sentence about the DCS; `None` if there is a majority.
    fn lost_majority(&self) -> Option<String> {
        if self.of_majority().is_some() {
            return None;
        }
        let state = match self.responses().next() {
            None => "no node of the embedded store responds",
            Some(_) if self.is_first_start() => "the embedded store is not bootstrapped yet",
            Some(_) => "the embedded store has no Raft majority",
        };
        Some([vec![state.to_owned()], self.unreachable()].concat().join("; "))
    }

    /// The error of the first node that is reachable but refused the request.
    pub fn refusal(&self) -> Option<&str> {
        self.by_address.values().find_map(|result| match result {
            Err(StoreError::Refused(reason)) => Some(reason.as_str()),
            Ok(_) | Err(StoreError::Unreachable(_)) => None,
        })
    }

    /// Why this node does not count towards a majority now.
    pub fn problem_of(&self, address: &str) -> Option<String> {
        match (self.responses().find(|status| status.address == address), self.by_address.get(address)) {
            (Some(status), _) | (None, Some(Ok(status))) => {
                let problem = match status.cluster {
                    _ if status.disk_problem.is_some() => "it cannot write to its disk",
                    _ if status.is_cut_off => "it is cut off from the Raft leader",
                    0 => "it is waiting for the other voters",
                    _ => "it is not in contact with a majority",
                };
                (!status.quorum).then(|| problem.to_owned())
            }
            (None, Some(Err(error))) => Some(error.to_string().trim_start_matches(&format!("{address}: ")).to_owned()),
            (None, None) => Some("it was not queried".to_owned()),
        }
    }

    /// What to do about the problem of a node, if it is not a lost majority.
    pub fn remedy_for(&self, address: &str) -> Option<&'static str> {
        let Some(status) = self.responses().find(|status| status.address == address) else {
            // The store's client passes on the words of rustls.
            let is_wrong_host = self.problem_of(address)?.contains("not valid for name");
            return crate::tls_hint::for_dcs(is_wrong_host.then_some(Cause::TlsHostName));
        };
        match (&status.disk_problem, status.is_cut_off) {
            (Some(_), _) => Some("repair or free the disk of its raft.data_dir, and it resumes by itself"),
            (None, true) => Some("repair the network between it and the Raft leader"),
            (None, false) => None,
        }
    }

    /// `10.0.0.3:2222: connection refused`, for each node that returned no status.
    pub fn unreachable(&self) -> Vec<String> {
        self.by_address.values().filter_map(|result| Some(result.as_ref().err()?.to_string())).collect()
    }

    /// The members as the majority sees them. Without a majority, each node's own view.
    pub fn sheet(&self, format: Format) -> Sheet {
        match self.of_majority() {
            Some(status) => self.members(status, format),
            None => self.self_reports(format),
        }
    }

    fn members(&self, status: &StoreStatus, format: Format) -> Sheet {
        let invited = status.invited.iter().map(|address| invited(status, address));
        let rows: BTreeMap<&String, Vec<Value>> = status
            .members
            .iter()
            .map(|member| (&member.address, self.member(status, member, format)))
            .chain(invited)
            .collect();
        let mut columns = vec!["Address", "Role", "Heard", "Behind", "Size"];
        if !format.is_table() {
            columns.extend(["Store", "Term", "Revision"]);
        }
        let title = Some(format!(" Store: {} ", cluster_id(status)));
        Sheet { title, columns, rows: rows.into_values().collect(), empty: EmptyCells::Omitted }
    }

    fn member(&self, status: &StoreStatus, member: &MemberStatus, format: Format) -> Vec<Value> {
        let is_leader = status.leader.as_ref() == Some(&member.address);
        let role = match (is_leader, member.voter) {
            (true, _) => "Leader",
            (false, true) => "Voter",
            (false, false) => "Copy",
        };
        let own = self.responses().find(|own| own.address == member.address);
        let response = member.last_contact.filter(|_| !is_leader);
        let behind = member.behind.filter(|_| !is_leader);
        [
            member.address.clone().into(),
            role.into(),
            response.map_or_else(|| if is_leader { empty() } else { "never".into() }, |ago| seconds(ago, format)),
            behind.map_or_else(empty, Value::from),
            own.map_or_else(empty, |own| size(own.disk_bytes, format)),
            cluster_id(status).into(),
            status.term.into(),
            status.revision.into(),
        ]
        .into()
    }

    fn self_reports(&self, format: Format) -> Sheet {
        let row = |status: &StoreStatus| {
            vec![
                status.address.clone().into(),
                status.leader.clone().map_or_else(|| "nobody".into(), Value::from),
                status.term.into(),
                status.revision.into(),
                if status.quorum { "yes" } else { "no" }.into(),
                size(status.disk_bytes, format),
            ]
        };
        let columns = vec!["Address", "Follows", "Term", "Revision", "Hears a majority", "Size"];
        let title = Some(" Store: no majority ".to_owned());
        Sheet { title, columns, rows: self.responses().map(row).collect(), empty: EmptyCells::Omitted }
    }

    /// The lines below the table.
    pub fn footer(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(status) = self.of_majority() {
            let leader = status.leader.as_deref().unwrap_or("nobody");
            lines.push(format!(" Leader: {leader}, term {}, revision {}", status.term, status.revision));
        }
        lines.extend(self.warnings().into_iter().map(|warning| format!(" Warning: {warning}")));
        lines
    }

    /// One warning for each unreachable node, and the nodes' own warnings.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings: Vec<String> =
            self.unreachable().into_iter().map(|reason| format!("no answer: {reason}")).collect();
        for status in self.responses() {
            for warning in &status.warnings {
                let line = format!("{}: {warning}", status.address);
                // Several nodes may report the same warning; it is printed once.
                if !warnings.iter().any(|known| known.ends_with(warning.as_str())) {
                    warnings.push(line);
                }
            }
        }
        warnings
    }
}

/// The row of a node that was added and has not joined yet.
fn invited<'s>(status: &'s StoreStatus, address: &'s String) -> (&'s String, Vec<Value>) {
    let unknown = [empty(), empty(), empty()];
    let row = [address.clone().into(), "Invited".into()].into_iter().chain(unknown);
    (address, row.chain([cluster_id(status).into(), status.term.into(), status.revision.into()]).collect())
}

/// The cluster ID, formatted as in the log.
fn cluster_id(status: &StoreStatus) -> String {
    format!("{:016x}", status.cluster)
}

/// `0.4 s` in a table, otherwise `0.4`.
fn seconds(time: Duration, format: Format) -> Value {
    let tenths = (time.as_secs_f64() * 10.0).round() / 10.0;
    if format.is_table() { format!("{tenths:.1} s").into() } else { tenths.into() }
}

/// `1.5 MiB` in a table, otherwise bytes.
pub fn size(bytes: u64, format: Format) -> Value {
    if format.is_table() { format!("{:.1} MiB", bytes as f64 / 1_048_576.0).into() } else { bytes.into() }
}

fn empty() -> Value {
    Value::String(String::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(address: &str, voter: bool, response: Option<Duration>, behind: Option<u64>) -> MemberStatus {
        MemberStatus { address: address.to_owned(), node: 1, voter, last_contact: response, behind }
    }

    fn node_status(address: &str, leader: Option<&str>, term: u64, quorum: bool) -> StoreStatus {
        let second = Some(Duration::from_millis(1240));
        let members = vec![
            member("a:1", true, second, Some(0)),
            member("b:1", true, None, None),
            member("c:1", false, second, Some(7)),
        ];
        StoreStatus {
            cluster: 0xc0ffee,
            address: address.to_owned(),
            leader: leader.map(str::to_owned),
            term,
            revision: 42,
            disk_bytes: 1_572_864,
            quorum,
            members,
            ..StoreStatus::default()
        }
    }

    fn nodes(responses: Vec<StoreStatus>, unreachable: &[&str]) -> NodeStatuses {
        let unreachable = unreachable.iter().map(|address| {
            ((*address).to_owned(), Err(StoreError::Unreachable(format!("{address}: connection refused"))))
        });
        let responses = responses.into_iter().map(|status| (status.address.clone(), Ok(status)));
        NodeStatuses { by_address: responses.chain(unreachable).collect(), security: Security::default() }
    }

    fn shown(nodes: &NodeStatuses) -> String {
        let mut lines = vec![nodes.sheet(Format::Pretty).text(Format::Pretty)];
        lines.extend(nodes.footer());
        lines.join("\n")
    }

    #[test]
    fn the_leader_of_the_newest_term_is_trusted() {
        let old_leader = node_status("a:1", Some("a:1"), 3, false);
        let mut leader = node_status("c:1", Some("c:1"), 4, true);
        leader.invited = vec!["d:1".to_owned()];
        let nodes = nodes(vec![old_leader, leader], &["b:1"]);
        let expected = "\
+ Store: 0000000000c0ffee --+--------+---------+
| Address | Role    | Heard | Behind |    Size |
+---------+---------+-------+--------+---------+
| a:1     | Voter   | 1.2 s |      0 | 1.5 MiB |
| b:1     | Voter   | never |        |         |
| c:1     | Leader  |       |        | 1.5 MiB |
| d:1     | Invited |       |        |         |
+---------+---------+-------+--------+---------+
 Leader: c:1, term 4, revision 42
 Warning: no answer: b:1: connection refused";
        assert_eq!(shown(&nodes), expected);
        assert_eq!(nodes.lost_majority(), None);
    }

    #[test]
    fn a_voter_that_cannot_write_or_is_cut_off_has_a_problem_and_a_remedy() {
        let hung = StoreStatus { disk_problem: Some("hangs".to_owned()), ..node_status("a:1", Some("c:1"), 4, false) };
        let cut_off = StoreStatus { is_cut_off: true, ..node_status("b:1", Some("c:1"), 4, false) };
        let nodes = nodes(vec![hung, cut_off, node_status("c:1", Some("c:1"), 4, true)], &[]);
        assert_eq!(nodes.problem_of("a:1").unwrap(), "it cannot write to its disk");
        assert!(nodes.remedy_for("a:1").unwrap().contains("raft.data_dir"));
        assert_eq!(nodes.problem_of("b:1").unwrap(), "it is cut off from the Raft leader");
        assert!(nodes.remedy_for("b:1").unwrap().contains("network"));
        assert_eq!((nodes.problem_of("c:1"), nodes.remedy_for("c:1")), (None, None));
    }

    #[test]
    fn without_a_majority_each_node_is_listed_separately() {
        let mut alone = node_status("a:1", None, 5, false);
        alone.warnings = vec!["2 voters survive the loss of none".to_owned()];
        let nodes = nodes(vec![alone], &["b:1"]);
        let expected = "\
+ Store: no majority ------+----------+------------------+---------+
| Address | Follows | Term | Revision | Hears a majority |    Size |
+---------+---------+------+----------+------------------+---------+
| a:1     | nobody  |    5 |       42 | no               | 1.5 MiB |
+---------+---------+------+----------+------------------+---------+
 Warning: no answer: b:1: connection refused
 Warning: a:1: 2 voters survive the loss of none";
        assert_eq!(shown(&nodes), expected);
        assert!(nodes.client().is_none());
        assert!(nodes.why_no_majority().starts_with("No majority"));
        assert_eq!(nodes.lost_majority().unwrap(), "the embedded store has no Raft majority; b:1: connection refused");
    }

    #[test]
    fn json_has_plain_numbers() {
        let nodes = nodes(vec![node_status("c:1", Some("c:1"), 4, true)], &[]);
        let first = nodes.sheet(Format::Json).text(Format::Json);
        let expected = "[{\"Address\": \"a:1\", \"Role\": \"Voter\", \"Heard\": 1.2, \"Behind\": 0, \
                        \"Store\": \"0000000000c0ffee\", \"Term\": 4, \"Revision\": 42}, ";
        assert!(first.starts_with(expected), "{first}");
    }
}
