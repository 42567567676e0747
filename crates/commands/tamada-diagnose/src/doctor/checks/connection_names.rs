//! Reports replication connections that use a member's name without being that member.

use tamada_model::MemberName;
use tamada_wire::rest::SenderStatus;

use super::Input;
use crate::doctor::finding::{Code, Findings, Severity};

pub fn conflicts(input: &Input<'_>, findings: &mut Findings) {
    let cluster = input.cluster;
    let has_no_standby =
        cluster.keys.trusted_sync().is_ok_and(|sync| sync.leader.is_some() && sync.standbys.is_empty());
    let (severity, consequence) = match cluster.settings.synchronous_mode_strict && has_no_standby {
        true => (Severity::Critical, "; there is no synchronous standby, so commits wait"),
        false => (Severity::Warning, ""),
    };
    for member in &cluster.members {
        let senders = &member.reported.senders;
        let mut conflicts: Vec<String> = senders.iter().filter_map(|sender| sender.name_conflict.clone()).collect();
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
fn duplicates(name: &MemberName, senders: &[SenderStatus]) -> Option<String> {
    let named = senders.iter().filter(|sender| sender.is_streaming() && name.is_application(&sender.application_name));
    let addresses: Vec<_> = named.map(|sender| sender.client_addr.as_deref().unwrap_or("a local socket")).collect();
    let from = addresses.join(" and ");
    (addresses.len() > 1).then(|| format!("the replication connections from {from} have the name of the member {name}"))
}
