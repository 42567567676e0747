//! The check of client routing: what the router, the virtual IP and the pausing of PgBouncer fail to do, and whether
//! `pg_hba.conf` admits the router's clients without a password, or from any address.

mod across_members;
pub mod bypasses;

use std::collections::BTreeSet;
use std::net::IpAddr;

use tamada_config::pooler::{MOVE_HINT, ON_DEFAULT_PORT, Pooler};
use tamada_model::POSTGRES_PORT;
use tamada_wire::diagnostics::{HbaRule, Routing, Unread};

use super::{Input, facts};
use crate::doctor::finding::{Code, Findings, Severity};

pub fn routing(input: &Input<'_>, findings: &mut Findings) -> String {
    let members = input.each(findings, facts);
    let reports: Vec<_> = members.iter().filter_map(|(name, facts)| Some((*name, facts.routing.as_ref()?))).collect();
    for (name, routing) in &reports {
        for problem in &routing.problems {
            // A newer agent may report a code that this program does not know.
            let code = problem.code.known().unwrap_or(Code::SettingNotApplied);
            if code == Code::NotChecked {
                findings.not_checked_on(name, &problem.message);
                continue;
            }
            let status = if code == Code::VipDuplicate { Severity::Critical } else { Severity::Warning };
            findings.add(status, code, format!("{name}: {}", problem.message)).on(name).hint(&problem.hint);
        }
    }
    report_default_ports(&reports, findings);
    let addresses = across_members::compare(input, findings);
    let routers: Vec<_> = reports.iter().filter(|(_, routing)| routing.has_router).collect();
    let mut open_to_other_hosts = Vec::new();
    for (server, facts) in &members {
        let rules = match facts.restricted.as_ref().and_then(|restricted| Some(&restricted.hba_rules.as_ref()?.0)) {
            Some(Ok(rules)) => rules.as_slice(),
            Some(Err(_)) | None if routers.is_empty() => continue,
            Some(Err(unread)) => {
                let error = format!("its agent cannot read pg_hba_file_rules: {}", unread.error);
                super::damage::report_unread(input, findings, server, &Unread { error, ..*unread });
                continue;
            }
            None => {
                findings.not_checked_on(server, "pg_hba.conf is shown only to a caller that may write to its REST API");
                continue;
            }
        };
        let mut sources = Vec::new();
        for (router, routing) in &routers {
            let to_server = routing.router_sources.iter().filter(|source| source.member == *server);
            let addresses: Vec<IpAddr> = to_server.filter_map(|source| source.address.parse().ok()).collect();
            if addresses.is_empty() && rules.iter().any(trusts_the_address) {
                findings.not_checked_on(server, &format!("{router} does not know its router's address towards it"));
            }
            sources.extend(addresses.into_iter().map(|address| Source { router, address, is_local: router == server }));
        }
        report_open_rules(server, rules, &sources, findings);
        if rules.iter().any(|rule| trusts_the_address(rule) && !is_for_this_host(rule)) {
            open_to_other_hosts.push(*server);
        }
    }
    let routers = match routers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ") {
        names if names.is_empty() => "no member runs a router".to_owned(),
        names => format!("no pg_hba.conf admits the clients of the router on {names} without a password"),
    };
    let passed = match open_to_other_hosts.join(", ") {
        names if names.is_empty() => addresses + &routers,
        names => format!(
            "{addresses}{routers}; run no `tamada router` on the other hosts that pg_hba.conf trusts on {names}"
        ),
    };
    bypasses::report(&members, &passed, findings);
    passed
}

/// Only a PgBouncer that has answered counts, because an operator may have left the port out of `pooler add`.
fn report_default_ports(reports: &[(&str, &Routing)], findings: &mut Findings) {
    let is_default = |name, address| Pooler::new(name, address).is_ok_and(|pooler| pooler.port == POSTGRES_PORT);
    let tried = reports.iter().flat_map(|(_, routing)| routing.poolers.iter().flatten());
    let found = tried.filter(|pooler| {
        pooler.version.is_some() && pooler.address.as_ref().is_some_and(|address| is_default(&pooler.name, address))
    });
    for name in BTreeSet::from_iter(found.map(|pooler| &pooler.name)) {
        let message = format!("the pooler {name} {ON_DEFAULT_PORT}");
        findings.add(Severity::Note, Code::PoolerOnDefaultPort, message).about(name).hint(MOVE_HINT);
    }
}

/// A router, as one PostgreSQL server sees it.
struct Source<'a> {
    router: &'a str,
    address: IpAddr,
    /// The router and the server belong to the same member.
    is_local: bool,
}

fn report_open_rules(server: &str, rules: &[HbaRule], sources: &[Source<'_>], findings: &mut Findings) {
    for (index, rule) in rules.iter().enumerate().filter(|(_, rule)| trusts_the_address(rule)) {
        let admitted = sources.iter().filter(|source| reaches(rule, &rules[..index], source));
        let routers: Vec<_> = admitted.map(|source| format!("{} (from {})", source.router, source.address)).collect();
        if routers.is_empty() {
            continue;
        }
        let HbaRule { line, kind, databases, users, method, .. } = rule;
        let address = address_as_written(rule);
        let message = format!(
            "line {line} of pg_hba.conf on {server} ({kind} {databases} {users} {address} {method}) admits clients of \
             the router on {} without a password",
            routers.join(", ")
        );
        let hint = "PostgreSQL sees the router's address, not the client's: use scram-sha-256 or cert for that address";
        findings.warn(Code::RouterTrusted, message).on(server).hint(hint);
    }
}

/// `pg_hba_file_rules` splits `10.0.0.0/24` into an address and a mask.
pub fn address_as_written(HbaRule { address, netmask, .. }: &HbaRule) -> String {
    let Some(netmask) = netmask else { return address.clone() };
    let bits = match netmask.parse() {
        Ok(IpAddr::V4(mask)) => u128::from(mask.to_bits()) << 96,
        Ok(IpAddr::V6(mask)) => mask.to_bits(),
        Err(_) => return format!("{address} {netmask}"),
    };
    match bits.leading_ones() {
        length if length == bits.count_ones() => format!("{address}/{length}"),
        _ => format!("{address} {netmask}"),
    }
}

/// With `ident`, the router's host vouches for the user that runs the router, not for the client.
fn trusts_the_address(rule: &HbaRule) -> bool {
    matches!(rule.method.as_str(), "trust" | "ident")
}

fn is_for_this_host(rule: &HbaRule) -> bool {
    matches!(rule.address.as_str(), "samehost" | "localhost")
        || rule.address.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

/// PostgreSQL applies the first rule that matches. In doubt a rule counts as matching, and an earlier one as not.
fn reaches(rule: &HbaRule, earlier: &[HbaRule], source: &Source<'_>) -> bool {
    let is_hidden = earlier.iter().any(|first| matches(first, source) == Some(true) && covers(first, rule));
    matches(rule, source) != Some(false) && !is_hidden
}

/// `None` if only the server can know: it depends on its subnets or on its DNS.
fn matches(rule: &HbaRule, source: &Source<'_>) -> Option<bool> {
    let is_same_host = source.is_local || source.address.is_loopback();
    match (rule.address.as_str(), &rule.netmask) {
        (network, Some(netmask)) => Some(match (source.address, network.parse().ok()?, netmask.parse().ok()?) {
            (IpAddr::V4(address), IpAddr::V4(network), IpAddr::V4(mask)) => address & mask == network & mask,
            (IpAddr::V6(address), IpAddr::V6(network), IpAddr::V6(mask)) => address & mask == network & mask,
            _ => false,
        }),
        ("all", None) => Some(true),
        ("samehost", None) => Some(is_same_host),
        ("samenet", None) => is_same_host.then_some(true),
        ("localhost", None) => Some(source.address.is_loopback()),
        (_, None) => None,
    }
}

/// Whether `first` applies to every connection type, database and user of `later`. The database `all` does not include
/// physical replication.
fn covers(first: &HbaRule, later: &HbaRule) -> bool {
    let lists = |list: &str, name: &str| list.split(',').any(|entry| entry == name);
    let has_database = |name| lists(&first.databases, name) || name != "replication" && lists(&first.databases, "all");
    (first.kind == "host" || first.kind == later.kind)
        && later.databases.split(',').all(has_database)
        && later.users.split(',').all(|name| lists(&first.users, name) || lists(&first.users, "all"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(text: &str) -> HbaRule {
        let words: Vec<_> = text.split(' ').map(str::to_owned).collect();
        let [kind, databases, users, address, method] = words.try_into().unwrap();
        let netmask = address.split_once('/').map(|(_, netmask)| netmask.to_owned());
        let address = address.split('/').next().unwrap().to_owned();
        HbaRule { line: 1, kind, databases, users, address, netmask, method }
    }

    #[test]
    fn a_rule_is_quoted_with_its_prefix_length() {
        for (address, quoted) in [
            ("10.0.0.0/255.255.255.0", "10.0.0.0/24"),
            ("fd00::/ffff:ffff::", "fd00::/32"),
            ("10.0.0.0/255.0.255.0", "10.0.0.0 255.0.255.0"),
            ("samenet", "samenet"),
        ] {
            assert_eq!(address_as_written(&rule(&format!("host all all {address} trust"))), quoted);
        }
    }

    #[test]
    fn a_rule_is_found_if_it_can_be_the_first_to_match_the_router() {
        for (file, is_found) in [
            ("host all all 10.0.0.0/255.255.255.0 trust", true),
            ("host all all 10.0.0.0/255.255.255.0 ident", true),
            ("host all all 10.0.0.0/255.255.255.0 scram-sha-256", false),
            ("host all all 10.0.1.0/255.255.255.0 trust", false),
            ("host all all 127.0.0.1/255.255.255.255 trust", false),
            ("host all all ::/:: trust", false),
            ("host all all samehost trust", false),
            ("host all all samenet trust", true),
            ("host all all .example.com trust", true),
            ("host all all 10.0.0.2/255.255.255.255 md5; host app bob all trust", false),
            ("host all all all md5; host replication all all trust", true),
            ("hostssl all all all md5; host all all all trust", true),
            ("host all bob all reject; host all all all trust", true),
            ("host all all samenet md5; host all all all trust", true),
        ] {
            let rules: Vec<_> = file.split("; ").map(rule).collect();
            let source = Source { router: "b", address: "10.0.0.2".parse().unwrap(), is_local: false };
            let mut findings = Findings::new("routing");
            report_open_rules("a", &rules, &[source], &mut findings);
            assert_eq!(findings.or_passed(String::new())[0].code.is_some(), is_found, "{file}");
        }
    }
}
