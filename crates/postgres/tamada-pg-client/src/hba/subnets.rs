//! The address `{subnets}`: a rule that has it is written once for each subnet in which this host serves the cluster.
//!
//! PostgreSQL's own `samenet` stands for the subnets of every interface, and so for a provider's network too.

use std::collections::BTreeSet;

pub use ipnet::IpNet;

use super::members::address_span;

pub const PLACEHOLDER: &str = "{subnets}";
const LOOPBACK: [&str; 2] = ["127.0.0.1/32", "::1/128"];

pub type Subnets = BTreeSet<IpNet>;

#[derive(Clone, Default, PartialEq, Debug)]
pub struct HostSubnets {
    /// What the placeholder stands for, beside loopback.
    pub served: Subnets,
    /// The host's further subnets, which only `samenet` admits.
    pub others: Vec<IpNet>,
}

pub fn is_in(line: &str) -> bool {
    address_span(line, PLACEHOLDER).is_some()
}

/// A list without the placeholder stays as it is, byte for byte. Each new line ends with the placeholder as a comment,
/// from which a restarted agent and a copy of the cluster learn the subnets.
pub fn expand_all(entries: Vec<String>, subnets: &Subnets) -> Vec<String> {
    if !entries.iter().any(|entry| entry.contains(PLACEHOLDER)) {
        return entries;
    }
    let expand = |line: String| {
        let Some(span) = address_span(&line, PLACEHOLDER) else { return vec![line] };
        let networks = LOOPBACK.map(str::to_owned).into_iter().chain(subnets.iter().map(IpNet::to_string));
        networks.map(|net| format!("{}{net}{} # {PLACEHOLDER}", &line[..span.start], &line[span.end..])).collect()
    };
    super::line::split(&entries).into_iter().flat_map(expand).collect()
}

/// The subnets for which [`expand_all`] has written the lines of this file.
pub fn written_in(file: &str) -> Subnets {
    let lines = file.lines().filter(|line| line.ends_with(PLACEHOLDER));
    let addresses = lines.filter_map(|line| Some(super::line::fields(line).get(3)?.text()));
    addresses
        .filter(|address| !LOOPBACK.contains(&address.as_str()))
        .filter_map(|address| address.parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_written_for_loopback_and_each_subnet() {
        let entries = ["local all all peer # {subnets}", "hostssl a b {subnets} md5"].map(str::to_owned);
        let expanded = expand_all(entries.to_vec(), &["10.0.0.0/24".parse().unwrap()].into());
        let rules =
            ["127.0.0.1/32", "::1/128", "10.0.0.0/24"].map(|net| format!("hostssl a b {net} md5 # {{subnets}}"));
        assert_eq!(expanded, [&entries[..1], &rules].concat());
        assert_eq!(
            written_in(&(expanded.join("\n") + "\nhostssl a b 10.9.0.0/24 md5")),
            ["10.0.0.0/24".parse().unwrap()].into()
        );
    }
}
