//! The peer protocol: the handshake, the frames, and the messages in them. The first byte chooses the layer, and the
//! target encrypts where the input cannot.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use tamada_os::clock::Deadline;
use tamada_raft::keyspace::STORE_BYTES_MAX;
use tamada_raft::peers::Rpc;
use tamada_raft::transport::connection::Connection;
use tamada_raft::transport::crypto::{Encryptor, Hellos, Keys, TAG_BYTES};
use tamada_raft::transport::frame::{FrameType, Message, NO_REPLY};
use tamada_raft::transport::handshake::envelope::{Admission, HasPassword, Hello, introduction};
use tamada_raft::transport::handshake::{self, HandshakeError, Session};
use tamada_raft::transport::{CallError, Identity, service};

use super::node::{self, Node};
use super::pieces::{self, tagged};
use super::raft_messages;
use super::runtime::converse;

/// The largest reply: encoded, in its envelope, and decoded again with its keys.
pub const MEMORY_LIMIT: usize = 3 * STORE_BYTES_MAX as usize;

const HELLO_TO_LISTENER: u8 = 0;
const HELLO_TO_DIALER: u8 = 1;
const INTRODUCTION: u8 = 2;
const FRAMES_TO_LISTENER: u8 = 3;
const FRAMES_TO_DIALER: u8 = 4;
const REQUESTS: u8 = 5;
const REPLIES: u8 = 6;
/// In place of a frame's type: the rest of the piece is sent as it is.
const UNENCRYPTED: u8 = 0;

pub fn read(input: &[u8]) -> Option<()> {
    let (&layer, rest) = input.split_first()?;
    let messages = || pieces::split(rest).filter_map(|piece| Some((Rpc::of((*piece.first()?).into())?, &piece[1..])));
    match layer {
        HELLO_TO_LISTENER => hello_to_listener(rest),
        HELLO_TO_DIALER => hello_to_dialer(rest),
        INTRODUCTION => decrypted_introduction(rest),
        FRAMES_TO_LISTENER => frames_to_listener(rest),
        FRAMES_TO_DIALER => frames_to_dialer(rest),
        REQUESTS => {
            let node = Node::empty();
            messages().try_for_each(|(kind, body)| raft_messages::request(&node, kind, body))
        }
        REPLIES => messages().try_for_each(|(kind, body)| raft_messages::reply(kind, body)),
        _ => None,
    }
}

/// The reader's key is random, so the best that an input can do is to fail at the decryption.
fn hello_to_listener(input: &[u8]) -> Option<()> {
    let listen = async |mut stream| handshake::listen(&mut stream, &Node::empty(), None).await.err();
    let error = converse(pieces::split(input), listen).0.expect("a handshake without the key has succeeded");
    (error == HandshakeError::Refused("wrong raft.password".into())).then_some(())
}

fn hello_to_dialer(input: &[u8]) -> Option<()> {
    let dial = async |mut stream| handshake::dial(&mut stream, "b", &node::identity(), None).await.err();
    let error = converse(pieces::split(input), dial).0.expect("a handshake without the key has succeeded");
    (error == CallError::Refused("b does not know our raft.password".to_owned().into())).then_some(())
}

/// The writer cuts a long text, so it is the written form that reads back equal.
fn decrypted_introduction(input: &[u8]) -> Option<()> {
    let written = Admission::decode(input)?.encoded();
    assert_eq!(Admission::decode(&written).unwrap().encoded(), written);
    Some(())
}

fn keys() -> Keys {
    Keys::derive(b"shared", None, &Hellos { dialer: b"", listener: b"" })
}

fn records(input: &[u8], mut encryptor: Encryptor) -> impl Iterator<Item = BytesMut> {
    pieces::split(input).map(move |piece| match piece {
        [UNENCRYPTED, rest @ ..] => rest.into(),
        frame => {
            let mut record = BytesMut::new();
            record.put_u32((frame.len() + TAG_BYTES) as u32);
            record.put_slice(frame);
            encryptor.encrypt(&mut record, size_of::<u32>());
            record
        }
    })
}

fn frames_to_listener(input: &[u8]) -> Option<()> {
    let (encryptor, decryptor) = keys().of_listener();
    let session = Session { peer: node::identity(), encryptor, decryptor };
    let serve = async |stream| service::serve(Box::new(stream), session, Arc::new(Node::empty())).await;
    let (reason, written) = converse(records(input, keys().of_dialer().0), serve);
    (reason == "the peer closed the connection" && !written.is_empty()).then_some(())
}

/// The dialer has a call with the ID 1, and a watch with the ID 2.
fn frames_to_dialer(input: &[u8]) -> Option<()> {
    let (encryptor, decryptor) = keys().of_dialer();
    let session = Session { peer: node::identity(), encryptor, decryptor };
    let dial = async |stream| {
        let connection = Connection::open("b".into(), Box::new(stream), session);
        let deadline = Deadline::after(Duration::from_secs(3600));
        let call =
            async { raft_messages::reply(Rpc::Request, &connection.call(0, Bytes::new(), deadline).await.ok()?) };
        let watch = async {
            let mut stream = connection.subscribe(0, Bytes::new(), deadline).await.ok()?;
            while let Some(item) = stream.next().await.ok()? {
                raft_messages::reply(Rpc::Watch, &item)?;
            }
            Some(())
        };
        let (called, watched) = tokio::join!(biased; call, watch);
        called.and(watched)
    };
    converse(records(input, keys().of_listener().0), dial).0
}

/// The frame as the real writer makes it, before the encryption.
fn frame(frame_type: FrameType, kind: u16, id: u64, body: &[u8]) -> Vec<u8> {
    let mut record = BytesMut::new();
    Message { frame_type, kind, id, body: body.to_vec().into() }.encrypt_frame(&mut keys().of_dialer().0, &mut record);
    keys().of_listener().1.decrypt(&mut record[size_of::<u32>()..]).unwrap().to_vec()
}

/// Two frames, of which the first has the flag `more`.
fn split_frames(frame_type: FrameType, kind: u16, id: u64, body: &[u8]) -> [Vec<u8>; 2] {
    let (start, end) = body.split_at(body.len() / 2);
    let mut frames = [start, end].map(|part| frame(frame_type, kind, id, part));
    frames[0][1] = 1;
    frames
}

pub fn examples() -> Vec<Vec<u8>> {
    let (requests, replies) = (raft_messages::requests(), raft_messages::replies());
    let first = |messages: &[(Rpc, Vec<u8>)], kind| messages.iter().find(|(of, _)| *of == kind).unwrap().1.clone();
    let hello = Hello { share: [9; 32], password: HasPassword::No }.envelope();
    let handshake = [hello, introduction(&mut keys().of_dialer().0, &node::identity().encoded())];
    let handshake = pieces::join(handshake.map(Vec::from));
    let to_listener = [
        frame(FrameType::Subscribe, Rpc::Watch as u16, 1, &first(&requests, Rpc::Watch)),
        frame(FrameType::Call, Rpc::Request as u16, 2, &requests[2].1),
        frame(FrameType::Credit, 1, 1, b""),
        frame(FrameType::Call, Rpc::Heartbeat as u16, 3 | NO_REPLY, &first(&requests, Rpc::Heartbeat)),
        frame(FrameType::Ping, 0, 0, b""),
        frame(FrameType::Cancel, 0, 1, b""),
    ];
    let append = split_frames(FrameType::Call, Rpc::Append as u16, 4, &first(&requests, Rpc::Append));
    let to_dialer = [
        frame(FrameType::Opened, 0, 2, b""),
        frame(FrameType::Item, 0, 2, &first(&replies, Rpc::Watch)),
        frame(FrameType::Pong, 0, 0, b""),
        frame(FrameType::Refusal, 0, 3, b"this node is starting"),
        frame(FrameType::End, 0, 2, b""),
    ];
    let reply = split_frames(FrameType::Reply, 0, 1, &replies[2].1);
    let piece = |(kind, body): &(Rpc, Vec<u8>)| tagged(*kind as u8, body);
    let mut examples = vec![
        tagged(HELLO_TO_LISTENER, &handshake),
        tagged(HELLO_TO_DIALER, &handshake),
        tagged(INTRODUCTION, Admission::Accepted(Identity { cluster: None, ..node::identity() }).encoded()),
        tagged(INTRODUCTION, Admission::Rejected("it belongs to another store".into()).encoded()),
        tagged(FRAMES_TO_LISTENER, pieces::join(to_listener.into_iter().chain(append))),
        tagged(FRAMES_TO_DIALER, pieces::join(to_dialer.into_iter().chain(reply))),
        tagged(REQUESTS, pieces::join(requests.iter().map(piece))),
    ];
    examples.extend(requests.iter().map(|request| tagged(REQUESTS, piece(request))));
    examples.extend(replies.iter().map(|reply| tagged(REPLIES, piece(reply))));
    examples
}
