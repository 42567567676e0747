//! Raw TCP sockets on a virtual IP: some notice that clients come and go, and others prompt clients to send a segment.

use std::io;
use std::net::{IpAddr, SocketAddr};

use libc::{BPF_ABS, BPF_B, BPF_IND, BPF_JMP, BPF_JSET, BPF_K, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::net::UdpSocket;

use super::Connection;
use crate::segment::{ACK, FLAGS, SYN, segment};

/// The kernel drops the segments that do not fit. A listing finds their connections.
const RECEIVE_BUFFER: usize = 16 * 1024;
/// More than that buffer holds. A flood of segments cannot keep the reader busy.
const MAX_QUEUED: usize = 128;
/// The longest IPv4 header, and the ports.
const HEAD: usize = 64;

fn open(ip: IpAddr) -> io::Result<Socket> {
    let local = SocketAddr::new(ip, 0);
    let socket = Socket::new(Domain::for_address(local), Type::RAW.nonblocking(), Some(Protocol::TCP))?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
    socket.bind(&local.into())?;
    Ok(socket)
}

/// Receives the segments that have one of some flags. The kernel filters out all others.
pub struct Segments(UdpSocket);

impl Segments {
    pub fn watch(ip: IpAddr, flags: u8) -> io::Result<Self> {
        let socket = open(ip)?;
        socket.attach_filter(&filter(ip, flags))?;
        // A raw socket is read like any other with datagrams.
        UdpSocket::from_std(socket.into()).map(Self)
    }

    /// Waits until one has arrived.
    pub async fn seen(&self) -> io::Result<()> {
        self.0.peek_sender().await.map(drop)
    }

    /// Removes those that have arrived, and returns their connections.
    pub fn take(&self) -> Vec<Connection> {
        let mut head = [0; HEAD];
        let next =
            |_| self.0.try_recv_from(&mut head).ok().map(|(length, from)| connection(&head[..length], from.ip()));
        (0..MAX_QUEUED).map_while(next).flatten().collect()
    }
}

fn connection(packet: &[u8], from: IpAddr) -> Option<Connection> {
    let ip_header = if from.is_ipv4() { usize::from(packet.first()? & 0x0f) * 4 } else { 0 };
    let &[source, destination, ..] = packet.get(ip_header..)?.as_chunks().0 else { return None };
    let client = SocketAddr::new(from, u16::from_be_bytes(source));
    Some(Connection { client, port: u16::from_be_bytes(destination) })
}

fn filter(ip: IpAddr, flags: u8) -> Vec<SockFilter> {
    let instruction = |code: u32, skip_if_false, operand| SockFilter::new(code as u16, 0, skip_if_false, operand);
    // Only an IPv4 socket receives the IP header too.
    let mut program = match ip {
        IpAddr::V4(_) => {
            vec![instruction(BPF_LDX | BPF_B | BPF_MSH, 0, 0), instruction(BPF_LD | BPF_B | BPF_IND, 0, FLAGS as u32)]
        }
        IpAddr::V6(_) => vec![instruction(BPF_LD | BPF_B | BPF_ABS, 0, FLAGS as u32)],
    };
    program.extend([
        instruction(BPF_JMP | BPF_JSET | BPF_K, 1, u32::from(flags)),
        instruction(BPF_RET | BPF_K, 0, u32::MAX),
        instruction(BPF_RET | BPF_K, 0, 0),
    ]);
    program
}

/// Sends each client two segments with wrong sequence numbers. Neither can end a connection: the client discards them,
/// and answers with the right numbers.
///
/// Every TCP answers an ACK outside its window (RFC 9293, 3.10.7.4), but Linux's connection tracking takes that for
/// invalid, so it does not pass a host's firewall or a container's NAT. A SYN-ACK does pass, and gets a challenge ACK
/// (RFC 5961, 4.2). It is the second, because older kernels send only about 1000 of those in a second.
pub fn prompt(ip: IpAddr, connections: &[Connection]) -> io::Result<()> {
    let ours = octets(ip);
    for of_host in connections.chunk_by(|a, b| a.client.ip() == b.client.ip()) {
        // The segments for a host that is down stay in the send buffer for seconds, so each host gets its own.
        let (socket, host) = (open(ip)?, of_host[0].client.ip());
        let (theirs, destination) = (octets(host), SocketAddr::new(host, 0).into());
        for Connection { client, port } in of_host {
            for flags in [ACK, SYN | ACK] {
                // An error concerns only this host, which may have no route.
                let _ = socket.send_to(&segment((&ours, *port), (&theirs, client.port()), flags, 0), &destination);
            }
        }
    }
    Ok(())
}

fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().into(),
        IpAddr::V6(ip) => ip.octets().into(),
    }
}
