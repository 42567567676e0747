//! A host as the command line names it: `db1=10.0.0.1`, `db1=db1.example.com`, or only the address.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tamada_net::address::{authority, unbracket};

/// PostgreSQL's limit for the name of a replication slot, and that of a label in DNS.
const MAX_NAME: usize = 63;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Address {
    Ip(IpAddr),
    /// In lower case.
    Name(String),
}

/// `name` is `None` if only the address was given.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostArgument {
    pub name: Option<String>,
    pub address: Address,
}

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum SyntaxError {
    #[error("a name has 1 to {MAX_NAME} letters, digits, `-` or `_`, and begins with a letter or a digit")]
    Name,
    #[error("{0:?} is neither an IP address nor a host name; give it without a port or a prefix length")]
    Address(String),
    #[error("other hosts cannot connect to {0}; give the host's own address in the network")]
    NotUnicast(IpAddr),
}

/// The name of a cluster or a member. It becomes the name of a directory.
pub fn name(text: &str) -> Result<String, SyntaxError> {
    let is_valid = text.len() <= MAX_NAME
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
    if is_valid { Ok(text.to_owned()) } else { Err(SyntaxError::Name) }
}

/// `db1` or `db1=10.0.0.11`. The caller looks the name up.
pub fn name_and_new_address(text: &str) -> Result<(String, Option<Address>), SyntaxError> {
    match text.split_once('=') {
        Some((name, address)) => Ok((name.to_owned(), Some(address.parse()?))),
        None => Ok((text.to_owned(), None)),
    }
}

impl Address {
    pub fn with_port(&self, port: u16) -> String {
        authority(&self.to_string(), port)
    }

    pub fn is_loopback(&self) -> bool {
        match self {
            Self::Ip(ip) => ip.is_loopback(),
            Self::Name(name) => name == "localhost",
        }
    }
}

impl FromStr for Address {
    type Err = SyntaxError;

    fn from_str(text: &str) -> Result<Self, SyntaxError> {
        if let Ok(ip) = unbracket(text).parse::<IpAddr>().map(|ip| ip.to_canonical()) {
            // A link-local IPv6 address is usable only with an interface, which differs between hosts.
            let is_special = match ip {
                IpAddr::V4(ip) => ip.is_broadcast(),
                IpAddr::V6(ip) => ip.is_unicast_link_local(),
            };
            let is_unicast = !(is_special || ip.is_unspecified() || ip.is_multicast());
            return if is_unicast { Ok(Self::Ip(ip)) } else { Err(SyntaxError::NotUnicast(ip)) };
        }
        let host = text.strip_suffix('.').unwrap_or(text);
        match host.len() <= 253 && !is_mistyped_ip(host) && host.split('.').all(|label| name(label).is_ok()) {
            true => Ok(Self::Name(host.to_ascii_lowercase())),
            false => Err(SyntaxError::Address(text.to_owned())),
        }
    }
}

/// The last label is a number, as in 10.0.0.256, or the three others are, as in 10.0.0.o3.
fn is_mistyped_ip(host: &str) -> bool {
    let is_number: Vec<bool> = host.split('.').map(|label| label.chars().all(|c| c.is_ascii_digit())).collect();
    matches!(is_number[..], [.., true] | [true, true, true, _])
}

impl fmt::Display for Address {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.fmt(out),
            Self::Name(name) => name.fmt(out),
        }
    }
}

impl Serialize for Address {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

impl HostArgument {
    /// A host without a name is called by the first label of its host name, or else `default`.
    pub fn name_or(&self, default: String) -> String {
        let label = match &self.address {
            Address::Name(name) => name.split('.').next().map(str::to_owned),
            Address::Ip(_) => None,
        };
        self.name.clone().or(label).unwrap_or(default)
    }
}

impl FromStr for HostArgument {
    type Err = SyntaxError;

    fn from_str(text: &str) -> Result<Self, SyntaxError> {
        match text.split_once('=') {
            Some((given, address)) => Ok(Self { name: Some(name(given)?), address: address.parse()? }),
            None => Ok(Self { name: None, address: text.parse()? }),
        }
    }
}

impl fmt::Display for HostArgument {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(out, "{name}={}", self.address),
            None => self.address.fmt(out),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_one_spelling() {
        for (text, expected) in [
            ("db1=[FD00:0::1]", "db1=fd00::1"),
            ("::ffff:10.0.0.1", "10.0.0.1"),
            ("a=DB1.Example.com.", "a=db1.example.com"),
        ] {
            assert_eq!(text.parse::<HostArgument>().unwrap().to_string(), expected);
        }
    }

    #[test]
    fn mistyped_hosts_are_refused() {
        let addresses =
            ["", "10.0.0.256", "10.0.0.o3", "10.0.1", "10.0.0.1:5432", "10.0.0.1/24", "[fd00::1]:5432", "a..b", "a b"];
        let special = ["0.0.0.0", "::", "224.0.0.1", "255.255.255.255", "fe80::1"];
        let names = ["=10.0.0.1", "../x=10.0.0.1", "-a=10.0.0.1", "a'b=10.0.0.1"];
        for text in [&addresses[..], &special, &names].concat() {
            assert!(text.parse::<HostArgument>().is_err(), "{text}");
        }
    }
}
