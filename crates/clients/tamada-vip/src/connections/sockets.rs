//! Lists the kernel's TCP connections to an address, over the netlink interface that `ss` uses.

use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};

use super::Connection;

const TIMEOUT: Duration = Duration::from_secs(1);
/// Unlike `SOCK_DIAG_BY_FAMILY`, it lists both families in one pass. An IPv6 socket can have IPv4 clients.
const TCPDIAG_GETSOCK: u16 = 18;
const HEADER: usize = size_of::<libc::nlmsghdr>();
/// The part of `struct inet_diag_req` before the states, and the whole.
const BEFORE_STATES: usize = 52;
const REQUEST: usize = 60;
/// The states in which a client may wait: `ESTABLISHED`, `FIN_WAIT1` and `CLOSE_WAIT`. An unfinished handshake is left
/// out, so that a forged source address does not stay in the list.
const STATES: u32 = 1 << 1 | 1 << 4 | 1 << 8;
/// The most that the kernel puts into one datagram.
const DATAGRAM: usize = 32 * 1024;

pub fn list(ip: IpAddr) -> io::Result<Vec<Connection>> {
    let protocol = Protocol::from(libc::NETLINK_SOCK_DIAG);
    let mut socket = Socket::new(Domain::from(libc::AF_NETLINK), Type::DGRAM, Some(protocol))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send(&request())?;
    let (mut connections, mut buffer) = (Vec::new(), vec![0; DATAGRAM]);
    loop {
        let length = socket.read(&mut buffer)?;
        let mut rest = &buffer[..length];
        while !rest.is_empty() {
            let (kind, body);
            (kind, body, rest) = message(rest).ok_or(io::ErrorKind::InvalidData)?;
            if kind != TCPDIAG_GETSOCK {
                // Both `NLMSG_DONE` and `NLMSG_ERROR` begin with the negative error number.
                return match body.first_chunk().map_or(0, |code| i32::from_ne_bytes(*code)) {
                    0 => Ok(connections),
                    code => {
                        let cause = io::Error::from_raw_os_error(-code);
                        Err(io::Error::other(format!("the kernel lists no sockets (module tcp_diag): {cause}")))
                    }
                };
            }
            let (local, client) = endpoints(body).ok_or(io::ErrorKind::InvalidData)?;
            connections.extend((local.ip() == ip).then_some(Connection { client, port: local.port() }));
        }
    }
}

fn request() -> Vec<u8> {
    let (length, flags) = ((HEADER + REQUEST) as u32, (libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16);
    let header = [&length.to_ne_bytes()[..], &TCPDIAG_GETSOCK.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8]].concat();
    [&header[..], &[0; BEFORE_STATES], &STATES.to_ne_bytes(), &[0; 4]].concat()
}

/// The type and the body of the first message, and the messages after it.
pub fn message(bytes: &[u8]) -> Option<(u16, &[u8], &[u8])> {
    let length = u32::from_ne_bytes(*bytes.first_chunk()?) as usize;
    let body = bytes.get(HEADER..length)?;
    Some((u16::from_ne_bytes([bytes[4], bytes[5]]), body, bytes.get(length.next_multiple_of(4)..).unwrap_or_default()))
}

/// The local and the remote end in a `struct inet_diag_msg`.
pub fn endpoints(body: &[u8]) -> Option<(SocketAddr, SocketAddr)> {
    let endpoint = |port: usize, address: usize| {
        let octets = body.get(address..)?;
        let ip = match i32::from(body[0]) {
            libc::AF_INET => IpAddr::from(*octets.first_chunk::<4>()?),
            _ => IpAddr::from(*octets.first_chunk::<16>()?).to_canonical(),
        };
        Some(SocketAddr::new(ip, u16::from_be_bytes([body[port], body[port + 1]])))
    };
    endpoint(4, 8).zip(endpoint(6, 24))
}
