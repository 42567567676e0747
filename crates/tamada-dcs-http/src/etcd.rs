//! What the clients of etcd's v2 and v3 APIs share: settings, SRV discovery, and the handling of stale or restored data.

pub mod discovery;
pub mod known_lock;
pub mod stale_response;

use tamada_model::Etcd3Config;
use tamada_net::tls::{ClientOptions, Identity, Roots};

use crate::{Endpoint, Options};

/// `protocol` is the application protocol to negotiate.
pub fn tls_options(config: &Etcd3Config, protocol: &'static str) -> ClientOptions {
    let password = config.key_password.as_ref().map(|password| password.expose().to_owned());
    ClientOptions {
        roots: config.tls.ca.clone().map_or(Roots::System, Roots::File),
        identity: config.tls.cert.clone().map(|cert| Identity { cert, key: config.tls.key.clone(), password }),
        alpn: Some(protocol),
        ..ClientOptions::default()
    }
}

/// The endpoints that are listed in the configuration.
pub fn configured(config: &Etcd3Config) -> Vec<Endpoint> {
    let endpoint = |(host, port): &(String, u16)| Endpoint { https: config.https, host: host.clone(), port: *port };
    config.endpoints.hosts.iter().map(endpoint).collect()
}

/// The options of an HTTP/1.1 client for the configured endpoints.
pub fn http_options(config: &Etcd3Config) -> Options {
    Options { name: "etcd", endpoints: configured(config), tls: tls_options(config, "http/1.1"), server_name: None }
}
