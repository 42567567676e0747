//! What only a comparison of the members shows: a section that a possible leader lacks, and where the primary's virtual
//! IPs are.

use tamada_model::PeerResponse;

use crate::doctor::checks::Input;
use crate::doctor::finding::{Code, Findings, Severity};
use crate::doctor::observe::MemberFacts;
use crate::vip::{PrimaryAddresses, missing_hint};

/// Returns where the addresses are, as the start of the message of a passed check.
pub fn compare(input: &Input<'_>, findings: &mut Findings) -> String {
    // A member without diagnostics is reported as not checked. It may run Patroni with a vip-manager.
    let members: Vec<_> = input.cluster.members.iter().filter(|member| member.diagnostics.is_ok()).collect();
    let addresses = PrimaryAddresses::of(members.iter().map(|member| (&member.name, &member.reported)));
    let with_pgbouncer: Vec<_> =
        members.iter().filter(|member| has_pgbouncer(member)).map(|member| member.name.as_str()).collect();
    let is_leader = |member: &MemberFacts| input.cluster.keys.leader_name() == Some(&member.name);
    for member in members.iter().filter(|member| is_leader(member) || !member.key.tags.nofailover()) {
        let name = member.name.as_str();
        for ip in addresses.all() {
            let Some(cause) = addresses.not_configured(&member.name, ip) else { continue };
            let message = format!("{name} does not take the virtual IP {ip} as the leader: {cause}");
            let hint = format!("add it to {} on {name} and reload, or tag {name} nofailover", addresses.key(ip));
            findings.warn(Code::VipNotConfigured, message).on(name).hint(hint);
        }
        if !with_pgbouncer.is_empty() && !has_pgbouncer(member) {
            let others = with_pgbouncer.join(", ");
            let message = format!(
                "{name} does not pause PgBouncer as the leader: there is a pgbouncer section on {others}, but not on {name}"
            );
            let hint = format!("copy the section to {name}, and reload");
            findings.warn(Code::PgBouncerNotConfigured, message).on(name).hint(hint);
        }
    }
    locate(input, &addresses, findings);
    // An address stays on a host whose agent ends in a pause, and an owner's probe does not reach a host that is cut off.
    for (name, _) in input.cluster.keys.lost_members().filter(|_| !addresses.all().is_empty()) {
        findings.not_checked_on(name.as_str(), "its agent is absent, and its host may still have a virtual IP");
    }
    let place = |ip| format!("the virtual IP {ip} is on {}; ", addresses.holders(ip).first().unwrap_or(&"no member"));
    addresses.all().into_iter().map(place).collect()
}

fn has_pgbouncer(member: &MemberFacts) -> bool {
    let routing = member.facts().and_then(|facts| facts.routing.as_ref());
    routing.is_some_and(|routing| routing.has_pgbouncer)
}

fn locate(input: &Input<'_>, addresses: &PrimaryAddresses, findings: &mut Findings) {
    let is_standby_cluster = input.cluster.settings.standby_cluster.is_some();
    let running_leader = input.leader().filter(
        |leader| matches!(&leader.status, PeerResponse::Answered(peer) if !peer.in_recovery || is_standby_cluster),
    );
    let leader = running_leader.map(|leader| &leader.name);
    for ip in addresses.all() {
        let holders = addresses.holders(ip);
        let hosts = holders.join(" and ");
        if holders.len() > 1 {
            let leadership = leader.map_or("no leader is running".to_owned(), |name| format!("the leader is {name}"));
            let message = format!("the virtual IP {ip} is on {hosts} at once; {leadership}");
            let hint = "clients may reach the wrong server; the agents' logs say why the address is not removed";
            findings.add(Severity::Critical, Code::VipDuplicate, message).hint(hint);
        } else if let Some(leader) = leader
            && let Some(cause) = addresses.missing_on(leader, ip)
        {
            let elsewhere = if holders.is_empty() { String::new() } else { format!(" (it is on {hosts})") };
            // An agent reports only on the addresses of its own section.
            let (verb, hint) = match addresses.not_configured(leader, ip) {
                Some(_) => (
                    "add",
                    format!(
                        "add it to {} on {leader}; until then, only a vip-manager there can provide it",
                        addresses.key(ip)
                    ),
                ),
                None => ("have", missing_hint(&input.cluster.keys, input.ctl, leader.as_str())),
            };
            let message = format!("the leader {leader} does not {verb} the virtual IP {ip}{elsewhere}: {cause}");
            findings.add(Severity::Critical, Code::VipMissing, message).on(leader.as_str()).hint(hint);
        }
    }
}
