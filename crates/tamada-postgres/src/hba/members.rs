//! The address `{members}`: a rule that has it is written once for each member of the cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use tamada_model::{Cluster, PostgresConfig};
use tamada_net::address::unbracket;
use tamada_net::clock::Deadline;

use super::line::{Field, fields};
use crate::job::CancelToken;
use crate::{PgError, Postgres};

pub const PLACEHOLDER: &str = "{members}";

/// Three HA cycles of the source, at the default `loop_wait`.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(30);
const ADMISSION_RETRY: Duration = Duration::from_millis(500);
/// The SQLSTATE of a refusal by `pg_hba.conf`. A wrong password has another.
const NOT_ADMITTED: &str = "28000";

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

fn placeholder(line: &str) -> Option<Range<usize>> {
    let fields = fields(line);
    let span = fields.get(3)?.span.clone();
    (fields[0].text().starts_with("host") && line[span.clone()] == *PLACEHOLDER).then_some(span)
}

pub fn is_in(line: &str) -> bool {
    placeholder(line).is_some()
}

/// The lines that PostgreSQL gets for this one.
///
/// A host name in `pg_hba.conf` needs reverse DNS, and a failover should not depend on that. So a rule that demands a
/// client certificate admits such a member from any address. Other rules get the name: with `trust`, `all` would admit
/// every client.
pub fn expand(line: &str, hosts: &Hosts) -> Vec<String> {
    let Some(span) = placeholder(line) else { return vec![line.to_owned()] };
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
pub(super) fn needs_certificate(method: &[String]) -> bool {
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

fn is_used(config: &PostgresConfig) -> bool {
    config.pg_hba.iter().chain(config.role_pg_hba.values()).flatten().any(|entry| entry.contains(PLACEHOLDER))
}

impl Postgres {
    /// Without a roster the DCS may have lost its data, so no member is forgotten then.
    pub(crate) fn record_member_hosts(&self, cluster: &Cluster) {
        let mut hosts = cluster.hosts_by_member();
        let mut shared = self.shared();
        for (name, host) in shared.member_hosts.iter().filter(|_| cluster.roster.is_none()) {
            hosts.entry(name.clone()).or_insert_with(|| host.clone());
        }
        if shared.member_hosts == hosts {
            return;
        }
        shared.member_hosts.clone_from(&hosts);
        drop(shared);
        if is_used(&self.config()) {
            for (name, host) in hosts.iter().filter(|(_, host)| Host::parse(host).is_none()) {
                tracing::warn!("member {name} gets no pg_hba rule: {host:?} is neither an IP address nor a host name");
            }
            self.converge_soon();
        }
    }

    /// This member counts before it has published its key.
    pub(crate) fn member_hosts(&self, config: &PostgresConfig) -> Hosts {
        let shared = self.shared();
        shared.member_hosts.values().chain([&config.connect_address.0]).filter_map(|host| Host::parse(host)).collect()
    }

    /// The source of a clone admits a new member once it has read that member's key. The copy reports any other error.
    pub(crate) async fn await_admission(&self, host: &str, port: u16, cancel: &CancelToken) {
        let (deadline, mut is_logged) = (Deadline::after(ADMISSION_TIMEOUT), false);
        while is_used(&self.config()) && !deadline.has_passed() && !cancel.is_cancelled() {
            let error = self.connect_replication_to(host, port).await.err();
            if !matches!(error, Some(PgError::Refused { sqlstate, .. }) if sqlstate == NOT_ADMITTED) {
                return;
            }
            if !std::mem::replace(&mut is_logged, true) {
                tracing::info!("waiting for {host} to add this member to its pg_hba.conf");
            }
            tokio::time::sleep(ADMISSION_RETRY).await;
        }
    }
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
