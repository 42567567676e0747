//! The part of PostgreSQL's protocol that precedes authentication: a client's first packets, and errors.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _};

const CANCEL_REQUEST: u32 = 80_877_102;
const SSL_REQUEST: u32 = 80_877_103;
const GSSENC_REQUEST: u32 = 80_877_104;
/// PostgreSQL's limit, with the length field.
const MAX_STARTUP_PACKET: usize = 10_004;
/// The first byte of a TLS handshake record. No valid packet length begins with it.
const TLS_HANDSHAKE: u8 = 0x16;
/// With the header.
pub const MAX_TLS_RECORD: usize = 16_384 + 5;
/// A longer first error is passed on unread.
const MAX_ERROR: usize = 4096;

/// The answer to `SSLRequest` or `GSSENCRequest` after which the client continues without encryption.
pub const NO_ENCRYPTION: &[u8] = b"N";
/// A fatal TLS alert, `internal_error`.
pub const TLS_ALERT: &[u8] = &[0x15, 3, 3, 0, 2, 2, 80];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// `StartupMessage` of any version. The server checks it.
    Startup,
    /// `SSLRequest` or `GSSENCRequest`.
    EncryptionRequest,
    /// The first record of a TLS handshake (`sslnegotiation=direct`).
    DirectTls,
    /// `CancelRequest`, with a key of any length.
    Cancel,
}

/// A packet that a client sends before authentication.
pub struct Packet {
    pub kind: Kind,
    pub bytes: Vec<u8>,
}

/// Reads exactly one packet, so that whatever follows it stays in the socket.
pub async fn read_packet(client: &mut (impl AsyncRead + Unpin)) -> io::Result<Packet> {
    let mut header = [0; 8];
    client.read_exact(&mut header).await?;
    let [a, b, c, d, e, f, g, h] = header;
    let (kind, length) = if a == TLS_HANDSHAKE {
        (Kind::DirectTls, 5 + usize::from(u16::from_be_bytes([d, e])))
    } else {
        let kind = match u32::from_be_bytes([e, f, g, h]) {
            CANCEL_REQUEST => Kind::Cancel,
            SSL_REQUEST | GSSENC_REQUEST => Kind::EncryptionRequest,
            _ => Kind::Startup,
        };
        (kind, u32::from_be_bytes([a, b, c, d]) as usize)
    };
    let maximum = if kind == Kind::DirectTls { MAX_TLS_RECORD } else { MAX_STARTUP_PACKET };
    if !(header.len()..=maximum).contains(&length) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "invalid length of startup packet"));
    }
    // The buffer grows with the bytes that arrive, not with the length that the client announces.
    let mut bytes = header.to_vec();
    client.take((length - header.len()) as u64).read_to_end(&mut bytes).await?;
    if bytes.len() < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(Packet { kind, bytes })
}

/// Reads the start of a server's answer: at least one byte, and all of an `ErrorResponse`. A
/// `NegotiateProtocolVersion` is read together with the message that follows it.
pub async fn read_answer(server: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    // The answer to a login without a password has hundreds of bytes. If it arrives in two pieces, PgBouncer 1.18 drops
    // the connection, and opens no other for `server_login_retry`.
    let mut answer = Vec::with_capacity(MAX_ERROR);
    loop {
        if server.read_buf(&mut answer).await? == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed the connection"));
        }
        let is_incomplete = match after_negotiation(&answer) {
            rest @ &[b'E' | b'v', a, b, c, d, ..] => {
                (rest.len()..=MAX_ERROR).contains(&(u32::from_be_bytes([a, b, c, d]) as usize))
            }
            [first, ..] => matches!(first, b'E' | b'v'),
            [] => true,
        };
        if !is_incomplete {
            return Ok(answer);
        }
    }
}

/// The answer without a complete `NegotiateProtocolVersion`. A server sends that first, even before an error, if the
/// client asks for a newer minor version or for an unknown protocol option.
fn after_negotiation(answer: &[u8]) -> &[u8] {
    let &[b'v', a, b, c, d, ..] = answer else { return answer };
    answer[1..].get(u32::from_be_bytes([a, b, c, d]) as usize..).unwrap_or(answer)
}

/// The message, if the answer is an error of a server that is starting up or shutting down.
pub fn unavailable(answer: &[u8]) -> Option<String> {
    let [b'E', _, _, _, _, fields @ ..] = after_negotiation(answer) else { return None };
    let field = |tag: u8| fields.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(&[tag]));
    // admin_shutdown, crash_shutdown and cannot_connect_now
    matches!(field(b'C')?, b"57P01" | b"57P02" | b"57P03")
        .then(|| String::from_utf8_lossy(field(b'M').unwrap_or_default()).into_owned())
}

/// An error that the router itself sends.
pub struct Fatal {
    pub sqlstate: &'static str,
    pub message: String,
    pub detail: String,
    pub hint: &'static str,
}

impl Fatal {
    /// The `ErrorResponse` message.
    pub fn encode(&self) -> Vec<u8> {
        let fields = [
            (b'S', "FATAL"),
            (b'V', "FATAL"),
            (b'C', self.sqlstate),
            (b'M', &self.message),
            (b'D', &self.detail),
            (b'H', self.hint),
        ];
        let mut body = Vec::new();
        for (tag, text) in fields.into_iter().filter(|(_, text)| !text.is_empty()) {
            body.push(tag);
            body.extend(text.bytes().filter(|byte| *byte != 0));
            body.push(0);
        }
        body.push(0);
        [&b"E"[..], &(body.len() as u32 + 4).to_be_bytes(), &body].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(sqlstate: &'static str) -> Vec<u8> {
        Fatal { sqlstate, message: "not\0 now".into(), detail: String::new(), hint: "" }.encode()
    }

    #[tokio::test]
    async fn an_error_is_read_whole_wherever_it_is_split() {
        for negotiation in [&b""[..], b"v\0\0\0\x0c\0\x03\0\0\0\0\0\0"] {
            let error = [negotiation, &error("57P03")].concat();
            for split in 1..error.len() {
                let answer = read_answer(&mut error[..split].chain(&error[split..])).await.unwrap();
                assert_eq!(unavailable(&answer).as_deref(), Some("not now"), "split at {split}");
            }
        }
    }

    #[tokio::test]
    async fn the_answer_to_a_trusted_login_is_not_split() {
        let sent = [&b"R\0\0\0\x08\0\0\0\0"[..], &[b'S'; 1000]].concat();
        assert_eq!(read_answer(&mut &sent[..]).await.unwrap(), sent);
    }

    #[tokio::test]
    async fn other_answers_are_for_the_client() {
        // The postmaster reports a failed fork in the format of protocol 2, which has no length.
        for sent in [&b"S"[..], b"R\0\0\0\x08\0\0\0\0", b"Ecould not fork new process\n\0", &error("28P01")] {
            let answer = read_answer(&mut &*sent).await.unwrap();
            assert_eq!((&answer[..], unavailable(&answer)), (sent, None));
        }
    }

    #[tokio::test]
    async fn a_packet_is_read_without_what_follows() {
        let long_cancel = [&[0, 0, 0, 44, 4, 210, 22, 46][..], &[7; 36]].concat();
        for (packet, kind) in [
            (&b"\0\0\0\x09\0\x03\0\x02\0"[..], Kind::Startup),
            (&[0, 0, 0, 8, 4, 210, 22, 47], Kind::EncryptionRequest),
            (&[0, 0, 0, 8, 4, 210, 22, 48], Kind::EncryptionRequest),
            (&[0x16, 3, 1, 0, 5, 1, 2, 3, 4, 5], Kind::DirectTls),
            (&long_cancel, Kind::Cancel),
        ] {
            let sent = [packet, b"next"].concat();
            let mut rest = &sent[..];
            let read = read_packet(&mut rest).await.unwrap();
            assert_eq!((read.kind, &read.bytes[..], rest), (kind, packet, &b"next"[..]));
        }
    }

    #[tokio::test]
    async fn an_impossible_length_is_refused() {
        for mut sent in [
            &b"GET / HTTP/1.1\r\n"[..],
            &[0, 0, 0, 7, 0, 3, 0, 0],
            &[0x16, 3, 1, 0, 0, 0, 0, 0],
            &[0x16, 3, 1, 0x40, 1, 0, 0, 0],
        ] {
            assert_eq!(read_packet(&mut sent).await.err().unwrap().kind(), io::ErrorKind::InvalidData);
        }
    }
}
