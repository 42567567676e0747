//! Formats the status of the embedded store's nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use tamada_diagnose::store::NodeStatuses;
use tamada_raft::{MemberStatus, StoreStatus};

use crate::failure::Failure;
use crate::format::{EmptyCells, Format, Sheet, empty};

/// What the table calls the store and its leader.
#[derive(Clone, Copy)]
pub struct Titles {
    store: &'static str,
    pub leader: &'static str,
}

impl Titles {
    pub const ON_SCREEN: Self = Self { store: "DCS", leader: "Raft leader" };
    pub const PIPED: Self = Self { store: "Store", leader: "Leader" };
}

/// The failure of a `store` command that needs a majority.
pub fn failure(nodes: &NodeStatuses) -> Failure {
    Failure::Command(nodes.why_no_majority()).with_hints(nodes.outage().map(|outage| outage.remedy))
}

/// The members as the majority sees them. Without a majority, each node's own view.
pub fn sheet(nodes: &NodeStatuses, format: Format, titles: Titles) -> Sheet {
    match nodes.of_majority() {
        Some(status) => members(nodes, status, format, titles),
        None => self_reports(nodes, format, titles),
    }
}

fn members(nodes: &NodeStatuses, status: &StoreStatus, format: Format, titles: Titles) -> Sheet {
    let invited = status.invited.iter().map(|address| invited(status, address));
    let mut rows: BTreeMap<&String, Vec<Value>> = status
        .members
        .iter()
        .map(|member| (&member.address, member_row(nodes, status, member, format, titles.leader)))
        .chain(invited)
        .collect();
    let mut columns = vec!["Address", "Role", "Heard", "Behind", "Size"];
    if !format.is_table() {
        columns.extend(["Store", "Term", "Revision"]);
    }
    // Scripts read the other columns by position, so this one comes last. In TSV, a shell's `read` would append it to
    // the revision.
    if format != Format::Tsv && status.members.iter().any(|member| member.name.is_some()) {
        for (address, row) in &mut rows {
            let member = status.members.iter().find(|member| member.address == **address);
            row.truncate(columns.len());
            row.push(member.and_then(|member| member.name.clone()).map_or_else(empty, Value::from));
        }
        columns.push("Name");
    }
    let title = Some(format!(" {}: {} ", titles.store, cluster_id(status)));
    Sheet { title, columns, rows: rows.into_values().collect(), empty: EmptyCells::Omitted }
}

fn member_row(
    nodes: &NodeStatuses,
    status: &StoreStatus,
    member: &MemberStatus,
    format: Format,
    leader_title: &str,
) -> Vec<Value> {
    let is_leader = status.leader.as_ref() == Some(&member.address);
    let role = match (is_leader, member.voter) {
        (true, _) => leader_title,
        (false, true) => "Voter",
        (false, false) => "Copy",
    };
    let own = nodes.responses().find(|own| own.address == member.address);
    let response = member.last_contact().filter(|_| !is_leader);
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

fn self_reports(nodes: &NodeStatuses, format: Format, titles: Titles) -> Sheet {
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
    let title = Some(format!(" {}: no majority ", titles.store));
    Sheet { title, columns, rows: nodes.responses().map(row).collect(), empty: EmptyCells::Omitted }
}

/// The lines below the table.
pub fn footer(nodes: &NodeStatuses, leader_title: &str) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(status) = nodes.of_majority() {
        let leader = status.leader.as_deref().unwrap_or("nobody");
        lines.push(format!(" {leader_title}: {leader}, term {}, revision {}", status.term, status.revision));
    }
    lines.extend(nodes.warnings().into_iter().map(|warning| format!(" Warning: {warning}")));
    lines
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

#[cfg(test)]
mod tests {
    use tamada_raft::StoreError;
    use tamada_raft::transport::Security;

    use super::*;

    fn member(address: &str, voter: bool, response: Option<Duration>, behind: Option<u64>) -> MemberStatus {
        MemberStatus {
            name: None,
            key_prefix: None,
            address: address.to_owned(),
            node: 1,
            voter,
            last_contact_ms: response.map(|time| time.as_millis() as u64),
            behind,
        }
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
            let why = tamada_raft::transport::Detail::at(address, "connection refused");
            ((*address).to_owned(), Err(StoreError::Unreachable(why)))
        });
        let responses = responses.into_iter().map(|status| (status.address.clone(), Ok(status)));
        NodeStatuses::new(responses.chain(unreachable).collect(), Security::default())
    }

    fn shown(nodes: &NodeStatuses) -> String {
        let mut lines = vec![sheet(nodes, Format::Pretty, Titles::PIPED).text(Format::Pretty)];
        lines.extend(footer(nodes, "Leader"));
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
        assert_eq!(self::nodes(Vec::new(), &["d:1"]).problem_of("d:1").unwrap(), "connection refused");
    }

    #[test]
    fn without_a_majority_each_node_is_listed_separately() {
        let mut alone = node_status("a:1", None, 5, false);
        alone.warnings = vec!["the DCS stops if it loses 1 of its 2 voters".to_owned()];
        let nodes = nodes(vec![alone], &["b:1"]);
        let expected = "\
+ Store: no majority ------+----------+------------------+---------+
| Address | Follows | Term | Revision | Hears a majority |    Size |
+---------+---------+------+----------+------------------+---------+
| a:1     | nobody  |    5 |       42 | no               | 1.5 MiB |
+---------+---------+------+----------+------------------+---------+
 Warning: no answer: b:1: connection refused
 Warning: a:1: the DCS stops if it loses 1 of its 2 voters";
        assert_eq!(shown(&nodes), expected);
        assert!(nodes.client().is_none());
        assert!(nodes.why_no_majority().starts_with("No majority"));
        assert_eq!(nodes.lost_majority().unwrap(), "the DCS has no majority; b:1: connection refused");
    }

    #[test]
    fn a_removed_node_is_told_from_one_that_has_not_joined() {
        let nodes = nodes(vec![node_status("c:1", Some("c:1"), 4, true)], &[]);
        let was_removed = |(cluster, node)| nodes.was_removed(&StoreStatus { cluster, node, ..StoreStatus::default() });
        assert_eq!([(0xc0ffee, 1), (0xc0ffee, 2), (0, 2)].map(was_removed), [false, true, false]);
    }

    #[test]
    fn json_has_plain_numbers() {
        let nodes = nodes(vec![node_status("c:1", Some("c:1"), 4, true)], &[]);
        let first = sheet(&nodes, Format::Json, Titles::PIPED).text(Format::Json);
        let expected = "[{\"Address\": \"a:1\", \"Role\": \"Voter\", \"Heard\": 1.2, \"Behind\": 0, \
                        \"Store\": \"0000000000c0ffee\", \"Term\": 4, \"Revision\": 42}, ";
        assert!(first.starts_with(expected), "{first}");
    }
}
