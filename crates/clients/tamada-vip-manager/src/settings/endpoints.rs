//! Parses the URL of an endpoint.

use std::fmt;

use hyper::Uri;
use percent_encoding::percent_decode_str;
use tamada_model::Secret;
use tamada_net::address::{authority, hosts_and_port};

/// It is displayed without the credentials.
#[derive(Clone, PartialEq, Debug)]
pub struct Url {
    pub is_https: bool,
    /// Without the brackets of IPv6.
    pub host: String,
    pub port: u16,
    /// Without a slash at the end, and so empty for the root.
    pub path: String,
    /// `user:password`.
    pub credentials: Option<Secret>,
}

impl Url {
    /// `is_https` applies to a URL without a scheme. Without `default_port`, the scheme's port is the default.
    pub fn parse(text: &str, is_https: bool, default_port: Option<u16>) -> Option<Self> {
        let (is_https, rest) = match text.split_once("://") {
            None => (is_https, text),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (false, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (true, rest),
            Some(_) => return None,
        };
        let (server, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (credentials, server) = server.rsplit_once('@').map_or((None, server), |(user, host)| (Some(user), host));
        let (host, port) = hosts_and_port(server, default_port.or(Some(if is_https { 443 } else { 80 })))?;
        let credentials = credentials.map(|text| Secret::new(percent_decode_str(text).decode_utf8_lossy()));
        let url = Self { is_https, host, port, path: path.trim_end_matches('/').to_owned(), credentials };
        (!url.host.is_empty() && url.to_string().parse::<Uri>().is_ok()).then_some(url)
    }

    /// Appends a path, with exactly one slash before it.
    pub fn join(&self, path: &str) -> Self {
        Self { path: format!("{}/{}", self.path, path.trim_start_matches('/')), ..self.clone() }
    }

    pub fn authority(&self) -> String {
        authority(&self.host, self.port)
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", if self.is_https { "https" } else { "http" }, self.authority(), self.path)
    }
}
