//! The `etcd` and `etcd3` sections, which have the same keys.

use tamada_model::{Document, Etcd3Config, EtcdEndpoints};

use crate::address::hosts_and_port;
use crate::path::{flag, port, scalars, secret, text};

use super::dcs_common::{Problem, tls_files};
use super::url::Url;

const DEFAULT_PORT: u16 = 2379;

pub fn etcd(section: &Document) -> Etcd3Config {
    let (username, password, https) = match url(section) {
        Some(url) => (url.username, url.password, url.https),
        None => {
            let https = text(section, "protocol").is_some_and(|protocol| protocol.eq_ignore_ascii_case("https"));
            (text(section, "username"), secret(section, "password"), https)
        }
    };
    Etcd3Config {
        endpoints: endpoints(section).unwrap_or_default(),
        fixed_endpoints: flag(section, "use_proxies") || text(section, "proxy").is_some(),
        https,
        username,
        password,
        tls: tls_files(section),
        key_password: secret(section, "key_password"),
    }
}

pub fn problems(section: &Document) -> Vec<Problem> {
    endpoints(section).err().map(|problem| ("", problem.to_owned())).into_iter().collect()
}

/// The endpoints come from the first of `proxy`, `url`, `hosts` and `host` that is set. `srv` is used as well, unless
/// `proxy` is set.
fn endpoints(section: &Document) -> Result<EtcdEndpoints, &'static str> {
    if let Some(protocol) = text(section, "protocol")
        && !["http", "https"].contains(&protocol.to_lowercase().as_str())
    {
        return Err("protocol must be http or https");
    }
    let proxied = text(section, "proxy").is_some();
    let srv = text(section, "srv").filter(|_| !proxied).map(|domain| (domain, text(section, "srv_suffix")));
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
    let port = port(section, "port").unwrap_or(DEFAULT_PORT);
    let listed = scalars(section, "hosts").or_else(|| scalars(section, "host")).unwrap_or_default();
    listed.iter().filter_map(|host| hosts_and_port(host.trim(), Some(port))).collect()
}

fn url_text(section: &Document) -> Option<String> {
    text(section, "proxy").or_else(|| text(section, "url"))
}

fn url(section: &Document) -> Option<Url> {
    Url::parse(&url_text(section)?, DEFAULT_PORT)
}
