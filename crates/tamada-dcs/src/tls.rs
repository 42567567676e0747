//! The TLS options of the etcd client.

use tamada_model::Etcd3Config;
use tamada_net::tls::{ClientOptions, Identity, Roots};

/// `protocol` is the application protocol to negotiate.
pub fn options(config: &Etcd3Config, protocol: &'static str) -> ClientOptions {
    let password = config.key_password.as_ref().map(|password| password.expose().to_owned());
    ClientOptions {
        roots: config.tls.ca.clone().map_or(Roots::System, Roots::File),
        identity: config.tls.cert.clone().map(|cert| Identity { cert, key: config.tls.key.clone(), password }),
        alpn: Some(protocol),
        ..ClientOptions::default()
    }
}
