//! Refuses new TCP connections to an address that this host has just given up.
//!
//! Until the next owner has announced the address, clients still send to this host, whose kernel drops their packets.
//! A client repeats a lost SYN only after a second, which is longer than a switchover. A reset lets it retry at once.
//!
//! The host does not answer ARP or neighbour solicitations for the address, so it attracts no traffic.

use std::io::{self, Read as _};
use std::net::IpAddr;
use std::time::Duration;

use socket2::{Domain, SockFilter, Socket, Type};
use tokio::io::unix::AsyncFd;
use tokio::task::AbortHandle;

use crate::announce::link_address;
use crate::segment::{ACK, FLAGS, RST, SYN, TCP, checksum, segment};

/// Covers a switchover with a slow promotion.
const DURATION: Duration = Duration::from_secs(3);
const ETHERNET_HEADER: usize = 14;
const HOP_LIMIT: u8 = 64;

/// Stops when it is dropped, or after [`DURATION`].
pub struct Refuser(AbortHandle);

impl Refuser {
    pub fn start(ip: IpAddr, index: u32, mac: [u8; 6]) -> io::Result<Self> {
        let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), None)?;
        socket.attach_filter(&filter(ip))?;
        socket.bind(&link_address(index, if ip.is_ipv4() { libc::ETH_P_IP } else { libc::ETH_P_IPV6 }))?;
        // SAFETY: a `Socket` keeps its descriptor for as long as it lives.
        let socket = unsafe { AsyncFd::register(socket) }?;
        Ok(Self(tokio::spawn(tokio::time::timeout(DURATION, serve(socket, ip, mac))).abort_handle()))
    }
}

impl Drop for Refuser {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn serve(socket: AsyncFd<Socket>, ip: IpAddr, mac: [u8; 6]) -> io::Result<()> {
    let mut frame = [0; 128];
    loop {
        let length = socket.async_io(tokio::io::Interest::READABLE, |mut socket| socket.read(&mut frame)).await?;
        if let Some(reset) = reset(&frame[..length], ip, mac) {
            // A client that gets no reset repeats its SYN.
            let _ = socket.get_ref().send(&reset);
        }
    }
}

/// Keeps the host's other traffic out of the socket, by the last four bytes of the destination address.
fn filter(ip: IpAddr) -> [SockFilter; 4] {
    let (offset, word) = match ip {
        IpAddr::V4(ip) => (16, ip.to_bits()),
        IpAddr::V6(ip) => (36, ip.to_bits() as u32),
    };
    let instruction = |code: u32, skip_if_false, operand| SockFilter::new(code as u16, 0, skip_if_false, operand);
    [
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, ETHERNET_HEADER as u32 + offset),
        instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, word),
        instruction(libc::BPF_RET | libc::BPF_K, 0, u32::MAX),
        instruction(libc::BPF_RET | libc::BPF_K, 0, 0),
    ]
}

/// The reply to an Ethernet frame, if that is a SYN for `ip` and was sent to `mac`.
pub fn reset(frame: &[u8], ip: IpAddr, mac: [u8; 6]) -> Option<Vec<u8>> {
    let (ethernet, packet) = frame.split_at_checked(ETHERNET_HEADER).filter(|(ethernet, _)| ethernet[..6] == mac)?;
    let (client, ours, payload) = tcp_in(packet, ip)?;
    let syn = payload.first_chunk::<20>().filter(|header| header[FLAGS] & (SYN | ACK | RST) == SYN)?;
    let next = u32::from_be_bytes([syn[4], syn[5], syn[6], syn[7]]).wrapping_add(1);
    let port = |at: usize| u16::from_be_bytes([syn[at], syn[at + 1]]);
    let tcp = segment((ours, port(2)), (client, port(0)), RST | ACK, next);
    let header = if ip.is_ipv4() {
        let mut header = [&[0x45, 0, 0, 40, 0, 0, 0x40, 0, HOP_LIMIT, TCP, 0, 0], ours, client].concat();
        let sum = checksum(&header);
        header[10..12].copy_from_slice(&sum);
        header
    } else {
        [&[0x60, 0, 0, 0, 0, 20, TCP, HOP_LIMIT], ours, client].concat()
    };
    Some([&ethernet[6..12], &mac, &ethernet[12..], &header, &tcp].concat())
}

/// The source, the destination and the payload of an unfragmented TCP packet for `ip`.
fn tcp_in(packet: &[u8], ip: IpAddr) -> Option<(&[u8], &[u8], &[u8])> {
    match ip {
        IpAddr::V4(ip) => {
            let header = packet.first_chunk::<20>().filter(|header| header[0] & 0x0f >= 5)?;
            let is_whole = header[6] & 0x3f == 0 && header[7] == 0;
            let payload = packet.get(usize::from(header[0] & 0x0f) * 4..)?;
            (is_whole && header[9] == TCP && header[16..] == ip.octets())
                .then(|| (&header[12..16], &header[16..], payload))
        }
        IpAddr::V6(ip) => {
            let (header, payload) = packet.split_first_chunk::<40>()?;
            (header[6] == TCP && header[24..] == ip.octets()).then(|| (&header[8..24], &header[24..], payload))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_syn_for_this_host_and_address_is_answered() {
        let (ip, mac) = (IpAddr::from([10, 0, 0, 10]), [2, 0, 0, 0, 0, 1]);
        let ethernet = [2, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 5, 8, 0];
        let header = [0x45, 0, 0, 40, 0, 0, 0x40, 0, 64, TCP, 0, 0, 10, 0, 0, 5, 10, 0, 0, 10];
        let tcp = [0xc0, 0, 0x15, 0x38, 0, 0, 0, 7, 0, 0, 0, 0, 0x50, SYN, 0xff, 0xff, 0, 0, 0, 0];
        let syn = [&ethernet[..], &header, &tcp].concat();
        let reply = reset(&syn, ip, mac).unwrap();
        assert_eq!(reply[34..48], [0x15, 0x38, 0xc0, 0, 0, 0, 0, 0, 0, 0, 0, 8, 0x50, RST | ACK]);
        assert_eq!(checksum(&reply[14..34]), [0, 0]);
        assert!((0..syn.len()).all(|length| reset(&syn[..length], ip, mac).is_none()));
        let mut short_header = syn.clone();
        (short_header[14], short_header[27]) = (0x40, SYN);
        assert_eq!(reset(&short_header, ip, mac), None, "the IP header is read as that of TCP");
        for (what, at, value) in [("MAC", 5, 2), ("fragment", 21, 1), ("UDP", 23, 17), ("IP", 33, 11), ("ACK", 47, ACK)]
        {
            let mut other = syn.clone();
            other[at] = value;
            assert_eq!(reset(&other, ip, mac), None, "{what}");
        }
    }
}
