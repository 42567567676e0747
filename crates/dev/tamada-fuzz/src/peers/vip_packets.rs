//! What the keeper of a virtual IP reads: a client's SYN, a neighbor's answer, and the kernel's list of sockets.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use tamada_vip::readers;

use super::pieces::tagged;
use crate::KIB;

pub const MEMORY_LIMIT: usize = 4 * KIB;

const FRAME: u8 = 0;
const NEIGHBOR: u8 = 1;
const SOCKETS: u8 = 2;

const V4: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 9);
const V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 9);
const MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];
const OTHER_MAC: [u8; 6] = [2, 0, 0, 0, 0, 2];

pub fn read(input: &[u8]) -> Option<()> {
    let (&tag, packet) = input.split_first()?;
    let check = match tag {
        FRAME => frame,
        NEIGHBOR => neighbor,
        _ => return sockets(packet),
    };
    check(packet, V4.into(), &V4.octets()).or(check(packet, V6.into(), &V6.octets()))
}

/// The reset goes back to the sender, from the virtual IP, with a valid checksum.
fn frame(frame: &[u8], ip: IpAddr, octets: &[u8]) -> Option<()> {
    let reset = readers::reset(frame, ip, MAC)?;
    assert_eq!((&reset[..6], &reset[6..12]), (&frame[6..12], &frame[..6]));
    // In both versions of IP, the header ends with the source and the destination.
    let tcp = reset.len() - 20;
    let covered = &reset[tcp - 2 * octets.len()..];
    assert!(covered.starts_with(octets));
    assert_eq!(reset[tcp + 13], 0x14, "the flags are RST and ACK");
    let sum: u32 = covered.as_chunks().0.iter().map(|pair| u32::from(u16::from_be_bytes(*pair))).sum();
    assert_eq!((sum + 6 + 20) % 0xffff, 0);
    assert!(reset.len() <= frame.len(), "a frame that is too short for a SYN is answered");
    Some(())
}

fn neighbor(packet: &[u8], ip: IpAddr, octets: &[u8]) -> Option<()> {
    let mac = readers::holder(packet, ip)?;
    let has = |part: &[u8]| packet.windows(part.len()).any(|window| window == part);
    assert!(has(octets) && has(&mac));
    Some(())
}

fn sockets(mut datagram: &[u8]) -> Option<()> {
    while !datagram.is_empty() {
        let (_, body, rest) = readers::message(datagram)?;
        assert!(body.len() + rest.len() < datagram.len(), "the reader does not advance");
        let (local, _) = readers::endpoints(body)?;
        assert_eq!(local.ip(), local.ip().to_canonical(), "an IPv6 socket hides its IPv4 connection");
        datagram = rest;
    }
    Some(())
}

pub fn examples() -> Vec<Vec<u8>> {
    let (v4, v6, ports) = (V4.octets(), V6.octets(), [40_000, 5432].map(u16::to_be_bytes).concat());
    let syn = [&ports[..], &[0xff; 4], &[0; 4], &[5 << 4, 2], &[0; 6]].concat();
    let ipv4 = [&[8, 0, 0x45, 0, 0, 40, 0, 0, 0x40, 0, 64, 6, 0, 0, 10, 0, 0, 5][..], &v4].concat();
    let ipv6 = [&[0x86, 0xdd, 0x60, 0, 0, 0, 0, 20, 6, 64][..], &[0xfd; 16], &v6].concat();
    let frame = |header: &[u8]| tagged(FRAME, [&MAC[..], &OTHER_MAC, header, &syn].concat());
    let socket = |family: u8, address: &[u8]| {
        let header = [&88_u32.to_ne_bytes()[..], &18_u16.to_ne_bytes(), &[0; 10]].concat();
        [&header[..], &[family, 1, 0, 0], &ports, address, address, &[0; 32]].concat()
    };
    vec![
        frame(&ipv4),
        frame(&ipv6),
        tagged(NEIGHBOR, [&[0, 1, 8, 0, 6, 4, 0, 2][..], &OTHER_MAC, &v4, &MAC, &[0; 4]].concat()),
        tagged(NEIGHBOR, [&[136, 0, 0, 0, 0x60, 0, 0, 0][..], &v6, &[2, 1], &OTHER_MAC].concat()),
        tagged(SOCKETS, [socket(2, &v4.repeat(4)), socket(10, &V4.to_ipv6_mapped().octets())].concat()),
    ]
}
