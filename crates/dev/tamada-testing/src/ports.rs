//! Reserves TCP ports for a test until its process exits.
//!
//! Binding port 0 and closing the socket is not enough: before the test's server binds the port, or while it is
//! restarted, the kernel can give the port to another test or to an outgoing connection.
//!
//! So the ports are taken from outside the ephemeral range, and each is reserved by binding an abstract Unix socket
//! that is named after it. Such a socket needs no file and no privileges, is released however the process exits, and
//! belongs to the same network namespace as the port.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::RangeInclusive;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, PoisonError};

/// Returns an unused port that no other test gets before this process exits.
pub fn free_port() -> u16 {
    let ports = candidates(&ephemeral_range());
    // Concurrent tests start their search at different offsets.
    let first = std::process::id() as usize * 16 % ports.len();
    let found = ports[first..].iter().chain(&ports[..first]).find(|port| reserve(**port));
    *found.expect("thousands of ports are not all in use")
}

/// The ports from 10000 up that are outside the ephemeral range. If that leaves too few, the range is included; tests
/// still do not collide with each other.
fn candidates(ephemeral: &RangeInclusive<u16>) -> Vec<u16> {
    let unprivileged = 10_000..=u16::MAX;
    let outside: Vec<u16> = unprivileged.clone().filter(|port| !ephemeral.contains(port)).collect();
    if outside.len() < 1000 { unprivileged.collect() } else { outside }
}

fn ephemeral_range() -> RangeInclusive<u16> {
    let text = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let mut bounds = text.split_whitespace().map_while(|bound| bound.parse().ok());
    // The kernel's default range.
    bounds.next().unwrap_or(32_768)..=bounds.next().unwrap_or(60_999)
}

fn reserve(port: u16) -> bool {
    static HELD: Mutex<Vec<UnixDatagram>> = Mutex::new(Vec::new());
    let Some(name) = hold(port) else { return false };
    // A process that is not a test may be listening on the port.
    let is_free = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok();
    if is_free {
        HELD.lock().unwrap_or_else(PoisonError::into_inner).push(name);
    }
    is_free
}

fn hold(port: u16) -> Option<UnixDatagram> {
    let name = SocketAddr::from_abstract_name(format!("a port of Tamada's tests: {port}"));
    UnixDatagram::bind_addr(&name.expect("short enough for a socket")).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_port_is_given_once_and_can_be_listened_on() {
        let ports: BTreeSet<u16> = (0..50).map(|_| free_port()).collect();
        assert_eq!(ports.len(), 50);
        for port in ports {
            assert!(hold(port).is_none(), "{port} is held");
            TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
        }
    }

    #[test]
    fn a_port_in_use_is_not_given() {
        let port = free_port();
        let _taken = TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
        assert!(!reserve(port));
    }

    #[test]
    fn ephemeral_ports_are_avoided() {
        let ports = candidates(&(32_768..=60_999));
        assert_eq!((ports.first(), ports.last()), (Some(&10_000), Some(&65_535)));
        assert!(!ports.iter().any(|port| (32_768..=60_999).contains(port)));
        assert_eq!(candidates(&(1024..=65_535)).len(), 55_536, "falls back to all unprivileged ports");
    }
}
