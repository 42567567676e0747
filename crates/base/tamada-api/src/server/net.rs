//! An address or a network of the allowlist.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};

/// A network or a single address. An IPv4-mapped IPv6 address, as a dual-stack socket reports it, is compared as IPv4.
/// Patroni refuses such clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Net(IpNet);

impl From<IpAddr> for Net {
    fn from(address: IpAddr) -> Self {
        Self(address.to_canonical().into())
    }
}

impl Net {
    /// `10.0.0.0/8`, `10.0.0.0/255.0.0.0`, `10.0.0.1`, `fd00::/8`; `None` for a host name.
    pub fn parse(text: &str) -> Option<Self> {
        let Some((address, prefix)) = text.trim().split_once('/') else {
            return text.trim().parse::<IpAddr>().ok().map(|address| Self(address.into()));
        };
        match prefix.parse() {
            Ok(bits) => IpNet::new(address.parse().ok()?, bits).ok().map(Self),
            Err(_) => Some(Self(Ipv4Net::with_netmask(address.parse().ok()?, prefix.parse().ok()?).ok()?.into())),
        }
    }

    pub fn contains(&self, other: IpAddr) -> bool {
        self.0.contains(&other.to_canonical())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_contain_their_addresses() {
        for (net, address, inside) in [
            ("10.0.0.0/8", "10.200.3.4", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("10.1.2.3/8", "10.200.3.4", true),
            ("10.1.0.0/255.255.0.0", "10.1.3.4", true),
            ("10.1.0.0/255.255.0.0", "10.2.3.4", false),
            ("0.0.0.0/0", "8.8.8.8", true),
            ("0.0.0.0/0", "::1", false),
            ("127.0.0.1", "127.0.0.1", true),
            ("127.0.0.1", "127.0.0.2", false),
            ("127.0.0.0/8", "::ffff:127.0.0.1", true),
            ("fd00::/8", "fdab::1", true),
            ("::/0", "fe80::1", true),
            ("::1", "::1", true),
            ("::1", "::2", false),
        ] {
            let net = Net::parse(net).unwrap();
            assert_eq!(net.contains(address.parse().unwrap()), inside, "{net:?} {address}");
        }
        for name in ["example.org", "10.0.0.0/33", "10.0.0.0/x", "10.0.0.0/255.0.255.0", ""] {
            assert_eq!(Net::parse(name), None, "{name}");
        }
    }
}
