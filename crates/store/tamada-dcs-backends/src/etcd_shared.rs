//! What the clients of etcd's v2 and v3 APIs share: settings, SRV discovery, and the handling of stale or restored data.

pub mod discovery;
pub(crate) mod stale_response;

use tamada_model::{Etcd3Config, KeyVersion};
use tamada_net::tls::ClientOptions;
use tamada_net::{Cause, Detail};

use crate::http::{Endpoint, Options};

/// The names of the settings with the user and the password, for hints.
#[derive(Clone, Copy, Debug)]
pub struct LoginSettings {
    pub user: &'static str,
    pub password: &'static str,
}

impl LoginSettings {
    pub const V2: Self = Self { user: "etcd.username", password: "etcd.password" };
    pub const V3: Self = Self { user: "etcd3.username", password: "etcd3.password" };

    /// The message for a client that etcd refuses. `user` is the configured one, if any.
    pub fn refusal(self, user: Option<&str>, reason: &str) -> Detail {
        let Self { user: user_setting, password } = self;
        let text = match user {
            Some(user) => format!(
                "etcd refuses user \"{user}\" ({reason}); check {user_setting}, {password} and the role of that user"
            ),
            None => format!("etcd requires authentication ({reason}); set {user_setting} and {password}"),
        };
        Detail::new(Cause::Credentials, text)
    }
}

/// `protocol` is the application protocol to negotiate.
pub(crate) fn tls_options(config: &Etcd3Config, protocol: &'static str) -> ClientOptions {
    ClientOptions { alpn: Some(protocol), ..ClientOptions::from_files(&config.tls, config.key_password.as_ref()) }
}

/// The endpoints that are listed in the configuration.
pub(crate) fn configured(config: &Etcd3Config) -> Vec<Endpoint> {
    let endpoint = |(host, port): &(String, u16)| Endpoint { https: config.https, host: host.clone(), port: *port };
    config.endpoints.hosts.iter().map(endpoint).collect()
}

/// The options of an HTTP/1.1 client for the configured endpoints.
pub(crate) fn http_options(config: &Etcd3Config) -> Options {
    Options { name: "etcd", endpoints: configured(config), tls: tls_options(config, "http/1.1"), server_name: None }
}

pub(crate) fn version(revision: i64) -> KeyVersion {
    KeyVersion::new(revision.to_string())
}
