//! The address `{members}`: a rule that has it is written once for each member of the cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Range;

use tamada_model::Cluster;
use tamada_net::address::unbracket;

use super::line::{Field, fields};

pub const PLACEHOLDER: &str = "{members}";

/// A member's host. It comes from the DCS, so only what parses reaches the file.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Host {
    Ip(IpAddr),
    Name(String),
}

pub type Hosts = BTreeSet<Host>;

impl Host {
    pub fn parse(text: &str) -> Option<Self> {
        if let Ok(ip) = unbracket(text).parse::<IpAddr>() {
            return Some(Self::Ip(ip.to_canonical()));
        }
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        let is_label =
            |label: &str| !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
        // PostgreSQL would take `10.1` for an address, and the method for its mask.
        let is_number = |label: &str| label.starts_with("0x") || label.chars().all(|c| c.is_ascii_digit());
        let is_valid = name.len() <= 253 && name.split('.').all(is_label) && !name.split('.').all(is_number);
        is_valid.then_some(Self::Name(name))
    }
}

pub fn hosts(cluster: &Cluster) -> Hosts {
    cluster.member_hosts().iter().filter_map(|host| Host::parse(host)).collect()
}

/// Where a rule's address is, if that is the placeholder.
pub(super) fn address_span(line: &str, placeholder: &str) -> Option<Range<usize>> {
    let fields = fields(line);
    let span = fields.get(3)?.span.clone();
    (fields[0].text().starts_with("host") && line[span.clone()] == *placeholder).then_some(span)
}

pub fn is_in(line: &str) -> bool {
    address_span(line, PLACEHOLDER).is_some()
}

/// The lines that PostgreSQL gets for this one.
///
/// A host name in `pg_hba.conf` needs reverse DNS, and a failover should not depend on that. So a rule that demands a
/// client certificate admits such a member from any address. Other rules get the name: with `trust`, `all` would admit
/// every client.
pub fn expand(line: &str, hosts: &Hosts) -> Vec<String> {
    let Some(span) = address_span(line, PLACEHOLDER) else { return vec![line.to_owned()] };
    let method: Vec<String> = fields(line).iter().skip(4).map(Field::text).collect();
    let address = |host: &Host| match host {
        Host::Ip(ip) => format!("{ip}/{}", if ip.is_ipv4() { 32 } else { 128 }),
        Host::Name(_) if needs_certificate(&method) => "all".to_owned(),
        Host::Name(name) => format!("\"{name}\""),
    };
    let (before, after) = (&line[..span.start], &line[span.end..]);
    let mut lines: Vec<_> = hosts.iter().map(|host| format!("{before}{}{after}", address(host))).collect();
    lines.dedup();
    lines
}

/// `method` is a rule's method with its options.
pub fn needs_certificate(method: &[String]) -> bool {
    method.iter().any(|word| word == "cert" || word.starts_with("clientcert=verify-"))
        && method.iter().all(|word| word != "reject")
}

/// A list without the placeholder stays as it is, byte for byte.
pub fn expand_all(entries: &[String], hosts: &Hosts) -> Vec<String> {
    if !entries.iter().any(|entry| entry.contains(PLACEHOLDER)) {
        return entries.to_vec();
    }
    super::line::split(entries).iter().flat_map(|line| expand(line, hosts)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_becomes_all_only_with_a_client_certificate() {
        let hosts = ["10.0.0.1", "[fd00::1]", "All", "db.example."].into_iter().filter_map(Host::parse).collect();
        for (method, names) in [("md5 clientcert=verify-ca", &["all"][..]), ("trust", &["\"all\"", "\"db.example\""])] {
            let addresses = ["10.0.0.1/32", "fd00::1/128"].iter().chain(names);
            let expected: Vec<_> = addresses.map(|address| format!("hostssl a b {address} {method}")).collect();
            assert_eq!(expand(&format!("hostssl a b {{members}} {method}"), &hosts), expected);
        }
        assert_eq!(expand("host a b all md5 # {members}", &hosts).len(), 1);
    }

    #[test]
    fn other_text_is_no_host() {
        for text in ["", "all trust", "a\nb", "0.0.0.0/0", ".example.com", "@file", "a\"", "10.1", "0x7f", "a,b"] {
            assert_eq!(Host::parse(text), None, "{text}");
        }
    }
}
