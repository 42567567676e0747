//! Parses `http` and `https` URLs.

use hyper::Uri;

use crate::address::{host_header, unbracket};

/// The parts of a URL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Address {
    pub https: bool,
    /// Without the brackets of IPv6.
    pub host: String,
    pub port: u16,
    /// The value of the `Host` header.
    pub authority: String,
    pub path_and_query: String,
}

impl Address {
    pub fn parse(url: &str) -> Result<Self, String> {
        let uri: Uri = url.parse().map_err(|error| format!("{url}: {error}"))?;
        let default_port = match uri.scheme_str() {
            Some("http") => 80,
            Some("https") => 443,
            Some(_) | None => return Err(format!("{url}: not an http or https URL")),
        };
        let host = uri.host().filter(|host| !host.is_empty()).ok_or_else(|| format!("{url}: no host"))?;
        let port = uri.port_u16().unwrap_or(default_port);
        let path_and_query = uri.path_and_query().map_or("/", |path| path.as_str());
        let (https, host) = (uri.scheme_str() == Some("https"), unbracket(host));
        Ok(Self {
            https,
            host: host.to_owned(),
            port,
            authority: host_header(host, port, https),
            path_and_query: path_and_query.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed() {
        let address = Address::parse("http://[::1]:8009/patroni?a=b").unwrap();
        assert_eq!((address.host.as_str(), address.port), ("::1", 8009));
        assert_eq!(address.authority, "[::1]:8009");
        assert_eq!(address.path_and_query, "/patroni?a=b");
        assert_eq!(Address::parse("http://h").unwrap().path_and_query, "/");
        let address = Address::parse("https://h").unwrap();
        assert_eq!((address.https, address.port, address.authority.as_str()), (true, 443, "h"));
        for bad in ["ftp://h/", "h:8008", "/patroni", ""] {
            assert!(Address::parse(bad).is_err(), "{bad}");
        }
    }
}
