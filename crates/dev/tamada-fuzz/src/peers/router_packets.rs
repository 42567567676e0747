//! The router: a client's first packets, and a server's first answer.

use futures_util::FutureExt as _;
use tamada_router::proxy::protocol::{self, Fatal, MAX_TLS_RECORD};
use tokio::io::AsyncReadExt as _;

use super::pieces::{self, tagged};
use crate::KIB;

/// The longest packet, in a buffer that grows by doubling.
pub const MEMORY_LIMIT: usize = 2 * MAX_TLS_RECORD + 4 * KIB;

const CLIENT: u8 = 0;
const SERVER: u8 = 1;
const ERROR_TEXT: u8 = 2;

pub fn read(input: &[u8]) -> Option<()> {
    let (&tag, rest) = input.split_first()?;
    // The bytes may arrive in two reads.
    let mut pieces = pieces::split(rest);
    let (first, second) = (pieces.next()?, pieces.next().unwrap_or_default());
    match tag {
        CLIENT => client(first, second),
        SERVER => server(first, second),
        ERROR_TEXT => own_error(str::from_utf8(first).ok().filter(|text| text.len() < KIB)?),
        _ => None,
    }
}

/// The packets are exactly the bytes that were sent, because the router forwards them.
fn client(first: &[u8], second: &[u8]) -> Option<()> {
    let (mut stream, mut sent) = (first.chain(second), first.iter().chain(second).peekable());
    while sent.peek().is_some() {
        let packet = protocol::read_packet(&mut stream).now_or_never().unwrap().ok()?;
        assert!(packet.bytes.iter().eq(sent.by_ref().take(packet.bytes.len())));
    }
    Some(())
}

fn server(first: &[u8], second: &[u8]) -> Option<()> {
    let answer = protocol::read_answer(&mut first.chain(second)).now_or_never().unwrap().ok()?;
    assert!(answer.iter().eq(first.iter().chain(second).take(answer.len())));
    protocol::unavailable(&answer);
    Some(())
}

fn own_error(text: &str) -> Option<()> {
    let answer = protocol::read_answer(&mut &*error(text)).now_or_never().unwrap().unwrap();
    assert_eq!(protocol::unavailable(&answer), Some(text.replace('\0', "")));
    Some(())
}

fn error(text: &str) -> Vec<u8> {
    Fatal { sqlstate: "57P03", message: text.to_owned(), detail: text.to_owned(), hint: "" }.encode()
}

pub fn examples() -> Vec<Vec<u8>> {
    let packet = |code: u32, body: &[u8]| [&(8 + body.len() as u32).to_be_bytes(), &code.to_be_bytes(), body].concat();
    let startup = packet(3 << 16, b"user\0postgres\0\0");
    let (cancel, ssl, gss) = (80_877_102, packet(80_877_103, b""), packet(80_877_104, b""));
    let starting = error("the database system is starting up");
    let negotiation = b"v\0\0\0\x0c\0\x03\0\0\0\0\0\0".to_vec();
    vec![
        tagged(CLIENT, &startup),
        tagged(CLIENT, pieces::join([[gss, ssl.clone()].concat(), startup])),
        tagged(CLIENT, [ssl, packet(cancel, &[7; 8])].concat()),
        tagged(CLIENT, packet(cancel, &[7; 36])),
        tagged(CLIENT, [0x16, 3, 1, 0, 5, 1, 2, 3, 4, 5]),
        tagged(SERVER, protocol::NO_ENCRYPTION),
        tagged(SERVER, b"R\0\0\0\x08\0\0\0\0"),
        tagged(SERVER, b"Ecould not fork new process\n\0"),
        tagged(SERVER, &starting),
        tagged(SERVER, pieces::join([negotiation, starting])),
        tagged(ERROR_TEXT, "no primary is available"),
    ]
}
