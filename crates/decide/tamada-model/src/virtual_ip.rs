//! A virtual IP address with its prefix length and its interface, and how often it is announced.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

/// The kernel's limit, without the terminating zero.
const MAX_INTERFACE_NAME: usize = 15;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VirtualIp {
    net: IpNet,
    interface: String,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error("{0:?} is not an IP address with a prefix length, such as 10.0.0.10/24 or fd00::10/64")]
    Syntax(String),
    #[error("the prefix length of {ip} must be between 1 and {max}, not {prefix}")]
    Prefix { ip: IpAddr, prefix: u8, max: u8 },
    #[error("{ip} is {what}, so it cannot be a virtual IP")]
    NotUnicast { ip: IpAddr, what: &'static str },
    #[error("{0:?} is not the name of a network interface: it must have 1 to 15 characters, and no space, / or :")]
    Interface(String),
}

impl VirtualIp {
    pub fn new(ip: IpAddr, prefix: u8, interface: &str) -> Result<Self, AddressError> {
        let max = if ip.is_ipv4() { 32 } else { 128 };
        let net = IpNet::new(ip, prefix).ok().filter(|_| prefix > 0).ok_or(AddressError::Prefix { ip, prefix, max })?;
        if let Some(what) = special_purpose(net) {
            return Err(AddressError::NotUnicast { ip, what });
        }
        let forbidden = |c: char| c.is_whitespace() || c.is_control() || c == '/' || c == ':';
        if !(1..=MAX_INTERFACE_NAME).contains(&interface.len()) || interface.contains(forbidden) {
            return Err(AddressError::Interface(interface.to_owned()));
        }
        Ok(Self { net, interface: interface.to_owned() })
    }

    /// Parses `ADDRESS/PREFIX`.
    pub fn parse(address: &str, interface: &str) -> Result<Self, AddressError> {
        let parts = address.split_once('/').and_then(|(ip, prefix)| Some((ip.parse().ok()?, prefix.parse().ok()?)));
        let (ip, prefix) = parts.ok_or_else(|| AddressError::Syntax(address.to_owned()))?;
        Self::new(ip, prefix, interface)
    }

    pub fn ip(&self) -> IpAddr {
        self.net.addr()
    }

    pub fn prefix(&self) -> u8 {
        self.net.prefix_len()
    }

    pub fn interface(&self) -> &str {
        &self.interface
    }

    pub fn net(&self) -> IpNet {
        self.net
    }
}

/// `ADDRESS/PREFIX`, without the interface.
impl fmt::Display for VirtualIp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.net.fmt(f)
    }
}

fn special_purpose(net: IpNet) -> Option<&'static str> {
    let ip = net.addr();
    // In a /31 or a /32, every address is a host's.
    let has_broadcast = ip.is_ipv4() && net.prefix_len() < 31;
    [
        (ip.is_unspecified(), "the wildcard address"),
        (ip.is_multicast(), "a multicast address"),
        (ip.is_loopback(), "a loopback address"),
        (ip != ip.to_canonical(), "an IPv4 address in IPv6 notation"),
        (has_broadcast && ip == net.network(), "the address of its network"),
        (has_broadcast && ip == net.broadcast(), "the broadcast address of its network"),
    ]
    .into_iter()
    .find_map(|(applies, what)| applies.then_some(what))
}

/// How often an address is announced after it was added. Two more rounds follow, 1 s and 5 s after the last of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Announcements {
    pub count: u32,
    pub pause: Duration,
}

impl Default for Announcements {
    fn default() -> Self {
        Self { count: 3, pause: Duration::from_millis(250) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_compared_after_parsing() {
        assert_eq!(VirtualIp::parse("FD00:0::0010/64", "eth0").unwrap().to_string(), "fd00::10/64");
        assert_eq!(VirtualIp::parse("10.0.0.0/31", "bond0.100").unwrap().to_string(), "10.0.0.0/31");
    }

    #[test]
    fn what_cannot_be_a_virtual_ip_is_refused() {
        for (address, interface, expected) in [
            ("10.0.0.10", "eth0", "with a prefix length"),
            ("db.example.org/24", "eth0", "with a prefix length"),
            ("10.0.0.10/33", "eth0", "between 1 and 32, not 33"),
            ("fd00::10/0", "eth0", "between 1 and 128, not 0"),
            ("0.0.0.0/24", "eth0", "wildcard"),
            ("ff02::1/64", "eth0", "multicast"),
            ("127.0.0.1/8", "lo", "loopback"),
            ("::ffff:10.0.0.10/64", "eth0", "IPv6 notation"),
            ("10.0.0.0/24", "eth0", "address of its network"),
            ("10.0.0.255/24", "eth0", "broadcast"),
            ("10.0.0.10/24", "", "network interface"),
            ("10.0.0.10/24", "eth0:1", "network interface"),
            ("10.0.0.10/24", "sixteen-letters-", "network interface"),
        ] {
            let error = VirtualIp::parse(address, interface).unwrap_err().to_string();
            assert!(error.contains(expected), "{address} on {interface}: {error}");
        }
    }
}
