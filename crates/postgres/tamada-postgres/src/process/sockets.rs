//! Finds the TCP connections whose local address the host has lost. The kernel keeps them open until they time out.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::path::PathBuf;

use tamada_process::activity::Activity;

/// Those of `processes` that have such a connection, each with its former address.
pub(crate) fn without_address(processes: Vec<Activity>) -> Vec<(Activity, IpAddr)> {
    let tables = ["/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6"].map(std::fs::read_to_string);
    let sockets: BTreeMap<_, _> = tables.iter().flatten().flat_map(|table| table.lines()).filter_map(parse).collect();
    let with_lost_address = |process: Activity| {
        let ip =
            process.list_open_files().iter().filter_map(|file| sockets.get(file).copied()).find(|ip| is_lost(*ip))?;
        Some((process, ip))
    };
    processes.into_iter().filter_map(with_lost_address).collect()
}

/// With `net.ipv4.ip_nonlocal_bind`, only the lookup of a route fails. Nothing is sent.
fn is_lost(ip: IpAddr) -> bool {
    let routed = UdpSocket::bind((ip, 0)).and_then(|socket| socket.connect(socket.local_addr()?));
    routed.is_err_and(|error| matches!(error.kind(), ErrorKind::AddrNotAvailable | ErrorKind::NetworkUnreachable))
}

/// The kernel prints an address as 32-bit words in the host's byte order.
fn parse(line: &str) -> Option<(PathBuf, IpAddr)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (hex, _port) = fields.get(1)?.split_once(':')?;
    let word = |at: usize| u32::from_str_radix(hex.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
    let ip = match hex.len() {
        8 => IpAddr::from(word(0)?),
        _ => IpAddr::from(<[u8; 16]>::try_from([word(0)?, word(8)?, word(16)?, word(24)?].concat()).ok()?),
    };
    Some((format!("socket:[{}]", fields.get(9)?).into(), ip.to_canonical()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn both_address_families_are_read() {
        for (hex, ip) in [
            ("0100000A", "10.0.0.1"),
            ("000000FD000000000000000001000000", "fd00::1"),
            ("0000000000000000FFFF00000100000A", "10.0.0.1"),
        ] {
            let line = format!("  1: {hex}:1538 {hex}:9C40 01 00000000:00000000 00:00000000 00000000 100 0 4711 1");
            assert_eq!(parse(&line), Some(("socket:[4711]".into(), ip.parse().unwrap())));
        }
    }
}
