//! The `consul` section.

use tamada_model::{ConsulConfig, ConsulConsistency, ConsulService, Document};

use crate::address::{hosts_and_port, unbracket};
use crate::path::{port, scalars, secret, text};
use crate::rows::{key, row};

use super::dcs_common::{Problem, port_problem, tls_files};
use super::url::Url;

pub fn consul(section: &Document, effective: &Document) -> ConsulConfig {
    let (https, host, port) = address(section).unwrap_or_default();
    let tls = tls_files(section);
    let consistency = match row!("consul", "consistency").text(section).to_lowercase().as_str() {
        "consistent" => ConsulConsistency::Consistent,
        "stale" => ConsulConsistency::Stale,
        _ => ConsulConsistency::Default,
    };
    ConsulConfig {
        scope: text(effective, key!("scope")).unwrap_or_default(),
        host,
        port,
        https,
        verify: tls.ca.is_some() || row!("consul", "verify").flag(section),
        tls,
        token: secret(section, key!("consul", "token")),
        datacenter: text(section, key!("consul", "dc")),
        consistency,
        checks: scalars(section, key!("consul", "checks")).unwrap_or_default(),
        service: row!("consul", "register_service").flag(section).then(|| service(section)),
    }
}

fn service(section: &Document) -> ConsulService {
    let mut tags = scalars(section, key!("consul", "service_tags")).unwrap_or_default();
    tags.sort();
    ConsulService {
        tags,
        check_interval: row!("consul", "service_check_interval").text(section),
        check_tls_server_name: text(section, key!("consul", "service_check_tls_server_name")),
    }
}

/// Whether to use TLS, the host and the port. `port` wins over a port in `host`, as in Patroni.
fn address(section: &Document) -> Result<(bool, String, u16), Problem> {
    let default = ConsulConfig::default();
    if let Some(url) = text(section, key!("consul", "url")) {
        let url = Url::parse(&url, default.port).ok_or(("url", "is not a URL such as https://host:8500".to_owned()))?;
        return Ok((url.https, url.host, url.port));
    }
    let hosts = scalars(section, key!("consul", "host")).unwrap_or_default();
    let (host, port_of_host) = match hosts.as_slice() {
        [] => (default.host, default.port),
        // The check of the value's type reports an invalid address.
        [host] => hosts_and_port(host, Some(default.port)).unwrap_or_default(),
        [..] => return Err(("host", "has several addresses: name one Consul agent, usually the local one".to_owned())),
    };
    let https = row!("consul", "scheme").text(section).eq_ignore_ascii_case("https");
    Ok((https, unbracket(&host).to_owned(), port(section, key!("consul", "port")).unwrap_or(port_of_host)))
}

pub fn problems(section: &Document) -> Vec<Problem> {
    address(section).err().into_iter().chain(port_problem(section)).collect()
}

pub fn warnings(consul: &ConsulConfig) -> Vec<String> {
    let warning = "consul.checks: when one of these checks fails, Consul releases the leader lock before its TTL has \
                   passed, and a replica may be promoted while the primary is still writable; remove the key";
    if consul.checks.is_empty() { Vec::new() } else { vec![warning.to_owned()] }
}
