//! The checks of the clients' rules: every possible leader has the same `pg_hba.conf` for them, and admits no network by
//! accident.

use std::collections::BTreeSet;

use tamada_wire::diagnostics::{HbaRule, HbaSource};

use super::routing::address_as_written;
use super::{Input, Unread, failed_query, hba_source, older_agent, restricted, trials};
use crate::doctor::finding::{Code, Findings};
use crate::doctor::observe::Diagnosed;

const MAX_QUOTED_RULES: usize = 3;
const MOVE_RULES: &str = "run sudo tamada init migrate on each host (without tamada init: move postgresql.pg_hba from \
                          the files to the dynamic configuration, and reload)";

struct Access<'a> {
    source: &'a HbaSource,
    rules: &'a [HbaRule],
    needs_reload: bool,
}

/// Each run of rules with the same method is a set, because their order does not matter.
type ClientRules = Vec<BTreeSet<String>>;

fn access(member: &Diagnosed) -> Result<Access<'_>, Unread> {
    let rules = restricted(member)?.hba_rules.as_ref().ok_or_else(older_agent)?;
    let rules = rules.0.as_ref().map_err(failed_query)?;
    Ok(Access { source: hba_source(member)?, rules, needs_reload: trials(member)?.hba_needs_reload })
}

pub fn clients(input: &Input<'_>, findings: &mut Findings) -> String {
    let [add, list] = ["hba add", "hba list"].map(|verb| input.ctl.bare(verb));
    let mut members = input.each(findings, access);
    if members.len() == input.cluster.members.len() {
        other_networks(input, &members, findings);
    }
    members.retain(|(name, _)| input.can_lead(name));
    let hiding: Vec<_> = members.iter().filter(|(_, one)| one.source.hides_dynamic).map(|(name, _)| *name).collect();
    if !hiding.is_empty() {
        let message = format!(
            "rules of postgresql.pg_hba in the dynamic configuration have no effect on {}, where the host's file has \
             its own list",
            hiding.join(", ")
        );
        let hint = match hiding.len() == input.cluster.members.len() {
            true => format!(
                "drop that list with {} -s postgresql.pg_hba=null, then {MOVE_RULES}, and add the rules with {add}",
                input.edit_config()
            ),
            // Another member may depend on the dynamic list.
            false => format!("give those files the rules of {list}, then {MOVE_RULES}"),
        };
        findings.warn(Code::HbaOverridden, message).on_members(&hiding).hint(hint);
    }
    members.sort_by_key(|(name, _)| !input.is_leader(name));
    let hosts = input.cluster.keys.member_hosts();
    let mut compared = Vec::new();
    for (name, access) in &members {
        if access.needs_reload {
            findings.cannot_be_checked(&format!(
                "pg_hba.conf on {name} was modified after the last reload, so other rules may be in force"
            ));
        }
        match access.source.depends_on_role && !input.is_leader(name) {
            true => findings.cannot_be_checked(&format!("a promotion changes pg_hba on {name}")),
            false => compared.push((*name, client_rules(access, &hosts))),
        }
    }
    let Some(((first, expected), others)) = compared.split_first() else { return "no member can lead".to_owned() };
    let differing = others.iter().filter(|(_, rules)| rules != expected);
    let (names, differences): (Vec<_>, Vec<_>) =
        differing.map(|(name, rules)| (*name, format!("{name} {}", difference(expected, rules)))).unzip();
    if !names.is_empty() {
        let message =
            format!("a failover would change who may connect: compared with {first}, {}", differences.join("; "));
        let hint = match members.iter().any(|(_, one)| one.source.is_local) {
            true => format!("make the lists alike and reload. To use {add} from then on, {MOVE_RULES}"),
            false => format!(
                "make the files alike and reload, or keep one list as postgresql.pg_hba of the dynamic configuration; \
                 see {list}"
            ),
        };
        findings.warn(Code::HbaDiffers, message).on_members(&names).hint(hint);
    }
    "every possible leader has the same rules for clients in pg_hba.conf".to_owned()
}

/// Only the rule that `tamada init` once wrote counts, and only when every agent knows the address that replaces it.
fn other_networks(input: &Input<'_>, members: &[(&str, Access<'_>)], findings: &mut Findings) {
    let [old, new] = ["samenet", "{subnets}"].map(|address| format!("hostssl all all {address} scram-sha-256"));
    let (mut names, mut networks) = (Vec::new(), BTreeSet::new());
    for (name, access) in members {
        let Some(others) = &access.source.other_subnets else { return };
        if !others.is_empty() && access.rules.iter().any(|rule| text(rule) == old) {
            names.push(*name);
            networks.extend(others.iter().map(String::as_str));
        }
    }
    if !names.is_empty() {
        let networks = Vec::from_iter(networks).join(", ");
        let message = format!("the rule '{old}' also admits {networks}, where the cluster has no address");
        let [add, remove] = ["hba add", "hba remove"].map(|verb| input.ctl.bare(verb));
        let hint =
            format!("add a rule for each of your clients there, then run: sudo {add} '{new}' && sudo {remove} '{old}'");
        findings.warn(Code::HbaAdmitsOtherNetwork, message).on_members(&names).hint(hint);
    }
}

fn text(rule: &HbaRule) -> String {
    format!("{} {} {} {} {}", rule.kind, rule.databases, rule.users, address_as_written(rule), rule.method)
}

fn client_rules(access: &Access<'_>, hosts: &BTreeSet<String>) -> ClientRules {
    let rules: Vec<_> = access.rules.iter().filter(|rule| !is_for_a_member(rule, access.source, hosts)).collect();
    rules.chunk_by(|a, b| a.method == b.method).map(|run| run.iter().copied().map(text).collect()).collect()
}

/// A host often lists only itself, or only the others. The logins show whether such rules suffice.
fn is_for_a_member(rule: &HbaRule, source: &HbaSource, hosts: &BTreeSet<String>) -> bool {
    let is_one_host = match rule.netmask.as_deref() {
        Some(mask) => mask.ends_with(".255") || mask.ends_with(":ffff"),
        None => !matches!(rule.address.as_str(), "all" | "samenet") && !rule.address.starts_with('.'),
    };
    let is_own_user = |user: &str| match user {
        "all" => hosts.contains(&rule.address) || rule.databases == "replication",
        user => source.own_users.iter().any(|own| own == user),
    };
    is_one_host && rule.users.split(',').all(is_own_user)
}

fn difference(expected: &ClientRules, found: &ClientRules) -> String {
    let [expected, found] = [expected, found].map(|runs| runs.iter().flatten().collect::<BTreeSet<_>>());
    let lacking = expected.difference(&found).map(|rule| format!("lacks \"{rule}\""));
    let mut parts: Vec<_> = lacking.chain(found.difference(&expected).map(|rule| format!("adds \"{rule}\""))).collect();
    if parts.len() > MAX_QUOTED_RULES {
        let rest = parts.split_off(MAX_QUOTED_RULES).len();
        parts.push(format!("and differs in {rest} more"));
    }
    if parts.is_empty() { "has the rules in another order".to_owned() } else { parts.join(", ") }
}
