//! Builds TCP segments that have no data.

pub const TCP: u8 = 6;
pub const FIN: u8 = 0x01;
pub const SYN: u8 = 0x02;
pub const RST: u8 = 0x04;
pub const ACK: u8 = 0x10;
/// The offset of the flags in the header.
pub const FLAGS: usize = 13;

/// The octets of an IP address, and a port.
pub type Endpoint<'a> = (&'a [u8], u16);

/// Its sequence number and its window are 0.
pub fn segment(from: Endpoint<'_>, to: Endpoint<'_>, flags: u8, acknowledged: u32) -> Vec<u8> {
    let ports = [from.1.to_be_bytes(), to.1.to_be_bytes()].concat();
    let mut header = [&ports[..], &[0; 4], &acknowledged.to_be_bytes(), &[5 << 4, flags], &[0; 6]].concat();
    let sum = checksum(&[from.0, to.0, &[0, TCP, 0, 20], &header].concat());
    header[16..18].copy_from_slice(&sum);
    header
}

/// The Internet checksum (RFC 1071) of an even number of bytes.
pub fn checksum(bytes: &[u8]) -> [u8; 2] {
    let sum: u32 = bytes.as_chunks().0.iter().map(|pair| u32::from(u16::from_be_bytes(*pair))).sum();
    let folded = (sum & 0xffff) + (sum >> 16);
    (!((folded + (folded >> 16)) as u16)).to_be_bytes()
}
