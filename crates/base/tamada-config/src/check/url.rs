//! The URL of a DCS server.

use tamada_model::Secret;

use crate::address::hosts_and_port;

pub struct Url {
    pub https: bool,
    pub host: String,
    pub port: u16,
    pub username: Option<String>,
    pub password: Option<Secret>,
}

impl Url {
    pub fn parse(text: &str, default_port: u16) -> Option<Self> {
        let (scheme, rest) = text.split_once("://")?;
        let https = match scheme.to_lowercase().as_str() {
            "http" => false,
            "https" => true,
            _ => return None,
        };
        let authority = rest.split(['/', '?', '#']).next()?;
        let (user, address) =
            authority.rsplit_once('@').map_or((None, authority), |(user, address)| (Some(user), address));
        let (host, port) = hosts_and_port(address, Some(default_port))?;
        let host = crate::address::unbracket(&host).to_owned();
        let (username, password) = user.map_or((None, None), |user| match user.split_once(':') {
            Some((name, password)) => (Some(unescape(name)), Some(Secret::new(unescape(password)))),
            None => (Some(unescape(user)), None),
        });
        (!host.is_empty()).then_some(Self { https, host, port, username, password })
    }
}

/// Percent-decoding: `%40` becomes `@`.
pub fn unescape(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}
