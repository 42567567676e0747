//! Reports replication connections that use a member's name without being that member.

use serde_json::Value;
use tamada_model::{MemberName, PeerResponse};

use super::Input;
use crate::doctor::finding::{Code, Findings, Status};

pub fn conflicts(input: &Input<'_>, findings: &mut Findings) {
    let cluster = input.cluster;
    let has_no_standby =
        cluster.keys.trusted_sync().is_ok_and(|sync| sync.leader.is_some() && sync.standbys.is_empty());
    let (severity, consequence) = match cluster.settings.synchronous_mode_strict && has_no_standby {
        true => (Status::Critical, "; there is no synchronous standby, so commits wait"),
        false => (Status::Warning, ""),
    };
    for member in &cluster.members {
        let PeerResponse::Answered(status) = &member.status else { continue };
        let senders = status.body["replication"].as_array().map(Vec::as_slice).unwrap_or_default();
        let mut conflicts: Vec<String> =
            senders.iter().filter_map(|sender| Some(sender["name_conflict"].as_str()?.to_owned())).collect();
        if conflicts.is_empty() {
            conflicts.extend(input.cluster.keys.members.keys().filter_map(|name| duplicates(name, senders)));
        }
        for conflict in conflicts {
            findings
                .add(severity, Code::ConnectionNameConflict, format!("on {}, {conflict}{consequence}", member.name))
                .on(member.name.as_str())
                .hint("stop that client or change its application_name: PostgreSQL would count it as the member");
        }
    }
}

/// Patroni and older releases report no conflicts, but list their connections.
fn duplicates(name: &MemberName, senders: &[Value]) -> Option<String> {
    let streams_as_member = |sender: &&Value| {
        sender["state"] == "streaming" && name.is_application(sender["application_name"].as_str().unwrap_or_default())
    };
    let address = |sender: &Value| sender["client_addr"].as_str().unwrap_or("a local socket").to_owned();
    let addresses: Vec<String> = senders.iter().filter(streams_as_member).map(address).collect();
    let from = addresses.join(" and ");
    (addresses.len() > 1).then(|| format!("the replication connections from {from} have the name of the member {name}"))
}
