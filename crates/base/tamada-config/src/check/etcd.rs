//! The `etcd` and `etcd3` sections, which have the same keys.

use tamada_model::{Document, Etcd3Config, EtcdEndpoints};

use crate::address::hosts_and_port;
use crate::path::{port, scalars, secret, text};
use crate::rows::{ETCD_PORT, key, row};

use super::dcs_common::{Problem, tls_files};
use super::url::Url;

pub fn etcd(section: &Document) -> Etcd3Config {
    let (username, password, https) = match url(section) {
        Some(url) => (url.username, url.password, url.https),
        None => (
            text(section, key!("etcd3", "username")),
            secret(section, key!("etcd3", "password")),
            protocol(section) == "https",
        ),
    };
    Etcd3Config {
        endpoints: endpoints(section).unwrap_or_default(),
        fixed_endpoints: row!("etcd3", "use_proxies").flag(section) || text(section, key!("etcd3", "proxy")).is_some(),
        https,
        username,
        password,
        tls: tls_files(section),
        key_password: secret(section, key!("etcd3", "key_password")),
    }
}

pub fn problems(section: &Document) -> Vec<Problem> {
    endpoints(section).err().map(|problem| ("", problem.to_owned())).into_iter().collect()
}

/// The endpoints come from the first of `proxy`, `url`, `hosts` and `host` that is set. `srv` is used as well, unless
/// `proxy` is set.
fn endpoints(section: &Document) -> Result<EtcdEndpoints, &'static str> {
    if !["http", "https"].contains(&protocol(section).as_str()) {
        return Err("protocol must be http or https");
    }
    let proxied = text(section, key!("etcd3", "proxy")).is_some();
    let srv = text(section, key!("etcd3", "srv"))
        .filter(|_| !proxied)
        .map(|domain| (domain, text(section, key!("etcd3", "srv_suffix"))));
    let hosts = match (url_text(section), url(section)) {
        (Some(_), Some(url)) => vec![(url.host, url.port)],
        (Some(_), None) => return Err("proxy or url is not a URL such as https://host:2379"),
        (None, _) => listed_hosts(section),
    };
    if hosts.is_empty() && srv.is_none() {
        return Err("has no address: set hosts, host, url, proxy or srv");
    }
    Ok(EtcdEndpoints { srv, hosts })
}

fn listed_hosts(section: &Document) -> Vec<(String, u16)> {
    let port = port(section, key!("etcd3", "port")).unwrap_or(ETCD_PORT);
    let listed = scalars(section, key!("etcd3", "hosts"))
        .or_else(|| scalars(section, key!("etcd3", "host")))
        .unwrap_or_default();
    listed.iter().filter_map(|host| hosts_and_port(host.trim(), Some(port))).collect()
}

fn protocol(section: &Document) -> String {
    row!("etcd3", "protocol").text(section).to_lowercase()
}

fn url_text(section: &Document) -> Option<String> {
    text(section, key!("etcd3", "proxy")).or_else(|| text(section, key!("etcd3", "url")))
}

fn url(section: &Document) -> Option<Url> {
    Url::parse(&url_text(section)?, ETCD_PORT)
}
