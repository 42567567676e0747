//! The `consul` section.

use tamada_model::{ConsulConfig, ConsulConsistency, ConsulService, Document};

use crate::address::{hosts_and_port, unbracket};
use crate::path::{flag, port, scalars, secret, text};
use crate::rows::dcs::{CONSUL_HOST, CONSUL_VERIFY, SERVICE_CHECK_INTERVAL};

use super::dcs_common::{Problem, port_problem, tls_files};
use super::url::Url;

const DEFAULT_PORT: u16 = 8500;

pub fn consul(section: &Document, effective: &Document) -> ConsulConfig {
    let (https, host, port) = address(section).unwrap_or_default();
    let tls = tls_files(section);
    let consistency = match text(section, "consistency").map(|mode| mode.to_lowercase()).as_deref() {
        Some("consistent") => ConsulConsistency::Consistent,
        Some("stale") => ConsulConsistency::Stale,
        Some(_) | None => ConsulConsistency::Default,
    };
    ConsulConfig {
        scope: text(effective, "scope").unwrap_or_default(),
        host,
        port,
        https,
        verify: tls.ca.is_some() || CONSUL_VERIFY.flag(effective),
        tls,
        token: secret(section, "token"),
        datacenter: text(section, "dc"),
        consistency,
        checks: scalars(section, "checks").unwrap_or_default(),
        service: flag(section, "register_service").then(|| service(section, effective)),
    }
}

fn service(section: &Document, effective: &Document) -> ConsulService {
    let mut tags = scalars(section, "service_tags").unwrap_or_default();
    tags.sort();
    ConsulService {
        tags,
        check_interval: SERVICE_CHECK_INTERVAL.text(effective),
        check_tls_server_name: text(section, "service_check_tls_server_name"),
    }
}

/// Whether to use TLS, the host and the port. `port` wins over a port in `host`, as in Patroni.
fn address(section: &Document) -> Result<(bool, String, u16), Problem> {
    if let Some(url) = text(section, "url") {
        let url = Url::parse(&url, DEFAULT_PORT).ok_or(("url", "is not a URL such as https://host:8500".to_owned()))?;
        return Ok((url.https, url.host, url.port));
    }
    let hosts = scalars(section, "host").unwrap_or_default();
    let (host, port_of_host) = match hosts.as_slice() {
        [] => hosts_and_port(CONSUL_HOST.default, None).unwrap_or_default(),
        // The check of the value's type reports an invalid address.
        [host] => hosts_and_port(host, Some(DEFAULT_PORT)).unwrap_or_default(),
        [..] => return Err(("host", "has several addresses: name one Consul agent, usually the local one".to_owned())),
    };
    let https = text(section, "scheme").is_some_and(|scheme| scheme.eq_ignore_ascii_case("https"));
    Ok((https, unbracket(&host).to_owned(), port(section, "port").unwrap_or(port_of_host)))
}

pub fn problems(section: &Document) -> Vec<Problem> {
    address(section).err().into_iter().chain(port_problem(section)).collect()
}

pub fn warnings(consul: &ConsulConfig) -> Vec<String> {
    let mut warnings = Vec::new();
    if !consul.checks.is_empty() {
        warnings.push(
            "consul.checks: when one of these checks fails, Consul releases the leader lock before its TTL has passed, \
             and a replica may be promoted while the primary is still writable; remove the key"
                .to_owned(),
        );
    }
    warnings
}
