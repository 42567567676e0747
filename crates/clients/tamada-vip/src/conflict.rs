//! Finds other hosts that have a virtual IP, by an ARP probe (RFC 5227) or a neighbour solicitation (RFC 4861, 4.3).
//! Neither changes where a neighbour sends that address's packets.

use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv6Addr, SocketAddrV6};
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};
use tamada_model::VirtualIp;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::announce::{ARP_REPLY, ARP_REQUEST, ETHERNET_AND_IPV4, link_address};
use crate::netlink::look_up;
use crate::{Capability, VipError};

const REPLY_TIME: Duration = Duration::from_millis(100);
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;

type Mac = [u8; 6];

/// The MAC addresses of the other hosts that answer for `vip`, and for none of `except`. `all` has this host's virtual
/// IPs. It blocks.
pub fn other_holders(vip: &VirtualIp, all: &[IpAddr], except: &[IpAddr]) -> Result<Vec<String>, VipError> {
    let failed = |error| VipError::from_io(&error, Capability::NetRaw);
    tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?.block_on(async {
        let interface = look_up(vip.interface()).await?;
        let Some(mac) = interface.mac else { return Ok(Vec::new()) };
        let mut holders = ask(vip.ip(), interface.index, mac).await.map_err(failed)?;
        // An ARP proxy, or another interface of this host, answers for this host's own address too.
        let mut addresses = interface.addresses.iter().map(|assigned| assigned.net.addr());
        let own = addresses.find(|ip| ip.is_ipv4() == vip.ip().is_ipv4() && !all.contains(ip));
        for known in own.iter().chain(except).collect::<BTreeSet<_>>() {
            if !holders.is_empty() {
                holders = &holders - &ask(*known, interface.index, mac).await.map_err(failed)?;
            }
        }
        Ok(holders.iter().map(|mac| mac.map(|byte| format!("{byte:02x}")).join(":")).collect())
    })
}

async fn ask(ip: IpAddr, index: u32, mac: Mac) -> io::Result<BTreeSet<Mac>> {
    let socket = send_request(ip, index, mac)?;
    // SAFETY: a `Socket` keeps its descriptor for as long as it lives.
    let socket = unsafe { AsyncFd::register(socket) }?;
    let (mut holders, mut packet) = (BTreeSet::new(), [0; 64]);
    let receive = async {
        loop {
            match socket.async_io(Interest::READABLE, |mut socket| socket.read(&mut packet)).await {
                Ok(length) => holders.extend(holder(&packet[..length], ip).filter(|other| *other != mac)),
                Err(error) => break error,
            }
        }
    };
    let failure = tokio::time::timeout(REPLY_TIME, receive).await;
    failure.map_or(Ok(holders), Err)
}

fn send_request(ip: IpAddr, index: u32, mac: Mac) -> io::Result<Socket> {
    match ip {
        IpAddr::V4(ip) => {
            let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), None)?;
            let broadcast = link_address(index, libc::ETH_P_ARP);
            socket.bind(&broadcast)?;
            let probe = [&ETHERNET_AND_IPV4[..], &[0, ARP_REQUEST], &mac, &[0; 10], &ip.octets()].concat();
            socket.send_to(&probe, &broadcast).map(|_| socket)
        }
        IpAddr::V6(ip) => {
            const SOURCE_LINK_LAYER_ADDRESS: [u8; 2] = [1, 1];
            let socket = Socket::new(Domain::IPV6, Type::RAW.nonblocking(), Some(Protocol::ICMPV6))?;
            socket.set_multicast_hops_v6(255)?;
            socket.set_multicast_loop_v6(false)?;
            let [.., high, low] = ip.segments();
            let solicited_nodes = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | high, low);
            let message = [&[SOLICITATION][..], &[0; 7], &ip.octets(), &SOURCE_LINK_LAYER_ADDRESS, &mac].concat();
            socket.send_to(&message, &SocketAddrV6::new(solicited_nodes, 0, 0, index).into()).map(|_| socket)
        }
    }
}

/// The MAC address in a packet that answers for `ip`.
pub fn holder(packet: &[u8], ip: IpAddr) -> Option<Mac> {
    let (is_answer, mac) = match ip {
        IpAddr::V4(ip) => (packet.get(14..18)? == ip.octets() && packet[7] == ARP_REPLY, 8..14),
        IpAddr::V6(ip) => (packet.get(8..24)? == ip.octets() && packet[0] == ADVERTISEMENT, 26..32),
    };
    packet.get(mac).filter(|_| is_answer)?.try_into().ok()
}
