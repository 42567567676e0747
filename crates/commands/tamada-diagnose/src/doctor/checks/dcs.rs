//! The check of the DCS: its majority, redundancy, alarms and version.

use std::collections::BTreeSet;

use crate::dcs_kind::DcsKind;
use crate::doctor::finding::{Code, Findings, Severity};
use crate::doctor::observe::{DcsNode, DcsNodes, Observed};
use crate::{dcs_hint, host_hint};

pub fn dcs(observed: &Observed, findings: &mut Findings) -> String {
    let dcs = &observed.dcs;
    let inspect = dcs.kind.status_command();
    // No node can be judged with an expired certificate.
    if let (Err(error), Some((file, at))) = (&observed.cluster, &observed.expired_here) {
        let message = format!("the DCS cannot be read: {} ({error})", super::hosts::expiry(file, *at));
        findings.add(Severity::Critical, Code::DcsUnreachable, message).hint(crate::tls_hint::RENEW);
        return String::new();
    }
    if let Err(error) = &observed.cluster {
        let hint = match (&dcs.outage, dcs_hint::remedy(error, dcs_hint::THIS_COMMAND)) {
            _ if let Some(node) = dcs.nodes.iter().find(|node| voter_failure(node, observed).is_some()) => {
                host_hint::failed_voter_without_dcs(node.label(), dcs.outage.as_ref())
            }
            (Some(outage), _) => outage.remedy.clone(),
            (None, Some(remedy)) => remedy,
            (None, None) => format!(
                "without a majority of the DCS there is no failover, and no primary unless failsafe_mode is on; see \
                 {inspect}"
            ),
        };
        findings.add(Severity::Critical, Code::DcsUnreachable, format!("the DCS cannot be read: {error}")).hint(hint);
    }
    // An alarm may be the cause of the findings about single nodes, so it comes before them.
    for alarm in &dcs.alarms {
        match dcs.is_embedded() {
            true => drop(findings.warn(Code::DcsAlarm, alarm)),
            false => findings
                .add(Severity::Critical, Code::DcsAlarm, format!("etcd node {alarm}"))
                .hint("etcd refuses writes while an alarm is raised; remove the cause, then run etcdctl alarm disarm"),
        }
    }
    for difference in &dcs.differences {
        findings.warn(Code::DcsDiverged, difference).hint(
            "start every voter, and upgrade those of an older release; if no majority agrees even then, choose one \
             voter's keys with tamadactl store recover",
        );
    }
    let (total, healthy) = (dcs.nodes.len(), dcs.nodes.iter().filter(|node| node.problem.is_none()).count());
    let nodes = if dcs.lists_voters || dcs.is_embedded() { "voters" } else { "endpoints" };
    let count = match dcs.outage {
        // Without a majority none is healthy, which does not say how many to start.
        Some(_) => format!("{} of {total} {nodes} respond", dcs.nodes.iter().filter(|node| node.responds).count()),
        None => format!("{healthy} of {total} {nodes} are healthy"),
    };
    let if_running = match (dcs.nodes.iter().all(|node| node.responds), &dcs.outage) {
        (true, Some(_)) => "every voter runs; follow the hint for dcs-unreachable",
        (true, None) => "this node runs; check its log, and its network to the other voters",
        (false, _) => "this node runs; start the other voters, or repair its network to them",
    };
    for node in &dcs.nodes {
        let Some(problem) = &node.problem else { continue };
        let name = node.name.as_ref().map_or_else(String::new, |name| format!("{name} at "));
        let (host, failure) = (node.label(), voter_failure(node, observed));
        let keys = observed.cluster.as_ref().ok().map(|cluster| &cluster.keys);
        let hint = match (node.responds, node.remedy) {
            _ if failure.is_some() => host_hint::failed_voter(host),
            (false, _) if is_being_replaced(node, observed) => {
                "leave it off: a new node with its name takes its place after a minute of silence".to_owned()
            }
            (true, remedy) | (false, remedy @ Some(_)) => format!("{}; see {inspect}", remedy.unwrap_or(if_running)),
            (false, None) if dcs.is_embedded() => host_hint::lost(host, true, keys, false, observed.group),
            (false, None) => format!("start that node or repair the network to it; see {inspect}"),
        };
        let message = format!("DCS node {name}{}: {}; {count}", node.address, failure.unwrap_or(problem));
        let finding = findings.warn(Code::DcsNodeDown, message);
        finding.host.clone_from(&node.name);
        finding.hint(hint);
    }
    if let (Ok(cluster), DcsKind::Embedded | DcsKind::Etcd3) = (&observed.cluster, dcs.kind) {
        redundancy(dcs, cluster.settings.failsafe_mode.is_on(), findings);
    }
    let outdated: BTreeSet<_> = dcs.nodes.iter().filter_map(|node| node.version.as_ref().zip(node.fixed_in)).collect();
    for (version, fixed_in) in outdated {
        let message = format!("etcd {version} can revoke a live lease when its Raft leader stalls");
        findings.warn(Code::EtcdOutdated, message).hint(format!("upgrade etcd to {fixed_in} or later"));
    }
    let versions: BTreeSet<_> = dcs.nodes.iter().filter_map(|node| node.version.as_deref()).collect();
    let title = dcs.kind.title();
    match dcs.kind {
        DcsKind::Embedded => format!("{title}: {count}"),
        DcsKind::Etcd3 => format!("{title} {}: {count}", Vec::from_iter(versions).join(", ")),
        DcsKind::Kubernetes => format!("{title}: the cluster's objects can be read"),
        DcsKind::Consul | DcsKind::Etcd2 | DcsKind::Exhibitor | DcsKind::ZooKeeper => {
            format!("{title}: the cluster's keys can be read; for the state of its servers, see {inspect}")
        }
    }
}

/// What the node's agent knows, if that runs.
fn voter_failure<'o>(node: &DcsNode, observed: &'o Observed) -> Option<&'o String> {
    let members = observed.cluster.iter().chain(&observed.without_dcs).flat_map(|cluster| &cluster.members);
    let mut facts = members.flat_map(|member| &member.diagnostics).map(|diagnosed| &diagnosed.facts);
    facts.find(|facts| facts.voter.as_ref() == Some(&node.address))?.voter_failure.as_ref()
}

/// A member with the node's name runs its voter at another address.
fn is_being_replaced(node: &DcsNode, observed: &Observed) -> bool {
    let members = observed.cluster.iter().flat_map(|cluster| &cluster.members);
    let mut named = members.filter(|member| Some(member.name.as_str()) == node.name.as_deref());
    named.any(|member| member.diagnostics.iter().flat_map(|it| &it.facts.voter).any(|own| *own != node.address))
}

fn redundancy(dcs: &DcsNodes, has_failsafe_mode: bool, findings: &mut Findings) {
    let voters = dcs.nodes.len();
    if !dcs.lists_voters {
        return findings.not_checked("the number of voters is unknown, because the DCS's member list is not available");
    }
    if voters < 3 {
        let (status, effect) = match has_failsafe_mode {
            true => (Severity::Note, "stops failovers; failsafe_mode keeps the primary running"),
            false => (Severity::Warning, "stops the primary"),
        };
        let plural = if voters == 1 { "" } else { "s" };
        findings
            .add(status, Code::DcsNotRedundant, format!("the DCS has {voters} voter{plural}: losing one {effect}"))
            .hint(redundancy_hint(dcs));
    }
}

fn redundancy_hint(dcs: &DcsNodes) -> String {
    let missing = 3 - dcs.nodes.len();
    let learners = dcs.learners.iter().filter(|learner| learner.problem.is_none()).take(missing);
    let commands: Vec<_> = learners
        .map(|learner| format!("tamadactl store promote {}", tamada_model::shell_word(&learner.address)))
        .collect();
    if commands.len() < missing {
        let how = match dcs.kind == DcsKind::Embedded {
            true => "; `tamada init add` writes the files for another host or a witness",
            false => "",
        };
        return format!("run three voters on separate hosts{how}");
    }
    format!("enough nodes run, but not all of them vote: {}", commands.join("; "))
}
