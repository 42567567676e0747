//! The `zookeeper` and `exhibitor` sections.

use std::time::Duration;

use serde_json::Value;
use tamada_model::document::scalar_text;
use tamada_model::{Document, ExhibitorConfig, Secret, ZooKeeperAcl, ZooKeeperConfig, ZooKeeperSession};

use crate::accept::split_chroot;
use crate::address::{hosts_and_port, unbracket};
use crate::path::{self, at, is_scalar, port, scalars, scalars_in, secret};
use crate::redact;
use crate::rows::{ZOOKEEPER_PORT, key, row};

use super::dcs_common::{Problem, port_problem, tls_files};

/// ZooKeeper's permission bits.
const PERMISSIONS: [(&str, u8); 6] =
    [("READ", 1), ("WRITE", 2), ("CREATE", 4), ("DELETE", 8), ("ADMIN", 16), ("ALL", 31)];

pub fn zookeeper(section: &Document) -> ZooKeeperConfig {
    let (hosts, chroot) = split_chroot(at(section, key!("zookeeper", "hosts")).unwrap_or(&Value::Null));
    let hosts = scalars_in(&hosts);
    let hosts = hosts.iter().filter_map(|host| hosts_and_port(host.trim(), Some(ZOOKEEPER_PORT)));
    let hosts = hosts.map(|(host, port)| (unbracket(&host).to_owned(), port)).collect();
    ZooKeeperConfig { hosts, chroot, session: session(section) }
}

pub fn exhibitor(section: &Document) -> ExhibitorConfig {
    let hosts = scalars(section, key!("exhibitor", "hosts")).unwrap_or_default();
    ExhibitorConfig {
        hosts: hosts.iter().map(|host| unbracket(host).to_owned()).collect(),
        port: port(section, key!("exhibitor", "port")).unwrap_or_default(),
        poll_interval: Duration::from_secs(row!("exhibitor", "poll_interval").clamped(section).min(u32::MAX.into())),
        session: session(section),
    }
}

fn session(section: &Document) -> ZooKeeperSession {
    let credential = |(scheme, value): (&String, &Value)| (scheme.clone(), Secret::new(scalar_text(value)));
    ZooKeeperSession {
        use_ssl: row!("zookeeper", "use_ssl").flag(section),
        verify: row!("zookeeper", "verify").flag(section),
        tls: tls_files(section),
        key_password: secret(section, key!("zookeeper", "key_password")),
        acls: entries(section, key!("zookeeper", "set_acls")).map(acl).collect(),
        auth_data: entries(section, key!("zookeeper", "auth_data")).map(credential).collect(),
    }
}

fn entries<'d>(section: &'d Document, key: &str) -> impl Iterator<Item = (&'d String, &'d Value)> + use<'d> {
    path::section(section, key).into_iter().flatten()
}

fn acl((principal, permissions): (&String, &Value)) -> ZooKeeperAcl {
    let (scheme, id) = principal.split_once(':').unwrap_or(("x509", principal));
    let permissions =
        scalars_in(permissions).iter().filter_map(|name| permission(name)).fold(0, |all, bits| all | bits);
    ZooKeeperAcl { scheme: scheme.to_owned(), id: Secret::new(id), permissions }
}

fn permission(name: &str) -> Option<u8> {
    PERMISSIONS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, bits)| *bits)
}

pub fn problems(section: &Document) -> Vec<Problem> {
    let has_hosts = scalars(section, key!("zookeeper", "hosts")).is_some_and(|hosts| !hosts.is_empty());
    let missing =
        (!has_hosts).then(|| ("", "has no address: set hosts, for example 'a:2181,b:2181,c:2181'".to_owned()));
    missing.into_iter().chain(credential_problem(section)).chain(digest_problem(section)).collect()
}

pub fn exhibitor_problems(section: &Document) -> Vec<Problem> {
    let mut problems = Vec::from_iter(port_problem(section).into_iter().chain(credential_problem(section)));
    problems.extend(digest_problem(section));
    let hosts = scalars(section, key!("exhibitor", "hosts")).unwrap_or_default();
    if hosts.is_empty() || at(section, key!("exhibitor", "port")).is_none() {
        problems.push(("", "has no address: set both hosts and port".to_owned()));
    }
    let is_host = |host: &&String| !host.contains([':', '/']) || unbracket(host).parse::<std::net::Ipv6Addr>().is_ok();
    if let Some(host) = hosts.iter().find(|host| !is_host(host)) {
        problems.push(("hosts", format!("`{}` is not a host; the port belongs in `port`", redact::address(host))));
    }
    problems
}

fn credential_problem(section: &Document) -> Option<Problem> {
    let is_invalid = entries(section, key!("zookeeper", "auth_data")).any(|(_, credential)| !is_scalar(credential));
    is_invalid.then(|| ("auth_data", "must map each scheme to a string, for example `digest: 'user:password'`".into()))
}

/// The message does not quote the entry, which probably holds a password.
fn digest_problem(section: &Document) -> Option<Problem> {
    let mut ids =
        entries(section, key!("zookeeper", "set_acls")).filter_map(|(principal, _)| principal.strip_prefix("digest:"));
    let problem = "has a digest entry that is not digest:USER:HASH, with a hash of 28 characters of base64; make the \
                   hash with: printf 'USER:PASSWORD' | openssl sha1 -binary | base64";
    ids.any(|id| !id.split_once(':').is_some_and(|(_, hash)| is_sha1(hash))).then(|| ("set_acls", problem.into()))
}

/// 20 bytes are 27 characters of base64 and one of padding.
fn is_sha1(hash: &str) -> bool {
    let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"+/".contains(&byte);
    hash.strip_suffix('=').is_some_and(|digits| digits.len() == 27 && digits.bytes().all(is_base64))
}

/// Patroni ignores an unknown permission too.
pub fn warnings(name: &str, section: &Document) -> Vec<String> {
    let listed = entries(section, key!("zookeeper", "set_acls")).flat_map(|(_, permissions)| scalars_in(permissions));
    let known = PERMISSIONS.map(|(known, _)| known).join(", ");
    let warning = |word: String| format!("{name}.set_acls: {} is not one of {known}; ignored", redact::key(&word));
    listed.filter(|word| permission(word).is_none()).map(warning).collect()
}
