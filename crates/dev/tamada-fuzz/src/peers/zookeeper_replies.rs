//! ZooKeeper's replies: the session, the SASL login, watch events, and the reply to each kind of request.

use std::sync::Arc;
use std::time::Duration;

use bytes::BufMut as _;
use tamada_dcs_backends::zookeeper::connection::{Broken, Connection};
use tamada_dcs_backends::zookeeper::protocol::{EVENT_XID, NodeWatch, PING_XID, Request};
use tamada_dcs_backends::zookeeper::sasl;
use tamada_net::Stream;

use super::pieces::{self, tagged};
use super::runtime::converse;
use crate::{KIB, MAX_INPUT};

/// Far below the limit of a packet, because memory follows the bytes that arrive. The most goes to a list of empty
/// names: a string for every four bytes, in a list that doubles, and is then sorted.
pub const MEMORY_LIMIT: usize = 3 * size_of::<String>() * MAX_INPUT / 4 + 4 * MAX_INPUT + 64 * KIB;

const REQUESTS: u8 = 0;
const LOGIN: u8 = 1;
/// The pieces bring their own lengths.
const UNFRAMED: u8 = 2;

pub fn read(input: &[u8]) -> Option<()> {
    let (&tag, rest) = input.split_first()?;
    let packets = pieces::split(rest).map(|piece| if tag == UNFRAMED { piece.to_vec() } else { sized(piece) });
    converse(packets, async |stream| session(stream, tag).await).0
}

async fn session(stream: Box<dyn Stream>, tag: u8) -> Option<()> {
    let connection = Connection::open(stream, None, Duration::from_secs(30)).await.ok()??;
    if tag == LOGIN {
        // The client's nonce is random, so no input has the server's proof.
        return matches!(sasl::log_in(&connection, "user:password").await, Err(Broken::LoginRefused(_))).then_some(());
    }
    let requests = [
        Request::exists("/a", NodeWatch::Once),
        Request::get("/a"),
        Request::children("/a", NodeWatch::No),
        Request::multi(&[Request::check("/a", 1), Request::delete("/a", 1)]),
    ];
    let replies = connection.exchange(Arc::from(requests)).await.ok()?;
    let [exists, get, children, multi] = &replies[..] else { panic!("{} replies to four requests", replies.len()) };
    for reply in &replies {
        drop(reply.code.to_string());
    }
    let valid =
        [exists.stat().is_ok(), get.node().is_ok(), children.children().is_ok(), multi.failed_operation().is_ok()];
    (valid == [true; 4]).then_some(())
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

fn reply(xid: i32, code: i32, body: &[&[u8]]) -> Vec<u8> {
    let mut packet = Vec::new();
    packet.put_i32(xid);
    packet.put_i64(0x1_0000_0007);
    packet.put_i32(code);
    packet.extend(body.concat());
    packet
}

pub fn examples() -> Vec<Vec<u8>> {
    let number = i32::to_be_bytes;
    let session = [&number(0)[..], &number(30_000), &[1; 8], &sized(&[2; 16]), &[0]].concat();
    let stat = [1; 68];
    let failed = |code| [&number(-1)[..], &[0], &number(code), &number(code)].concat();
    let end = [&number(-1)[..], &[1], &number(-1)].concat();
    let found = [
        session.clone(),
        reply(1, 0, &[&stat]),
        reply(EVENT_XID, 0, &[&number(3), &number(3), &sized(b"/service/demo/leader")]),
        reply(2, 0, &[&sized(b"n1"), &stat]),
        reply(PING_XID, 0, &[]),
        reply(3, 0, &[&number(2), &sized(b"members"), &sized(b"leader")]),
        reply(4, 0, &[&failed(0), &failed(-103), &end]),
    ];
    let missing =
        [session.clone(), reply(1, -101, &[]), reply(2, -101, &[]), reply(3, -102, &[]), reply(4, 0, &[&end])];
    let challenge = sized(b"realm=\"zk-sasl-md5\",nonce=\"abc\",charset=utf-8,algorithm=md5-sess");
    let login = [session, reply(1, 0, &[&challenge]), reply(2, 0, &[&sized(b"rspauth=00")])];
    vec![
        tagged(UNFRAMED, pieces::join(found.iter().map(|packet| sized(packet)))),
        tagged(REQUESTS, pieces::join(found)),
        tagged(REQUESTS, pieces::join(missing)),
        tagged(LOGIN, pieces::join(login)),
    ]
}
