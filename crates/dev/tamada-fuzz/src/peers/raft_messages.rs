//! The messages of the peer protocol. Whatever is decoded reads back equal, and commands are applied.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{EntryPayload, Snapshot, Vote};
use prost::Message as _;
use tamada_raft::consensus::message::*;
use tamada_raft::consensus::{
    self, Batch, Entry, Heartbeat, Membership, NodeAddr, PreVote, Quorum, SnapshotMeta, StoredMembership,
};
use tamada_raft::disk::Stored;
use tamada_raft::keyspace::Keyspace;
use tamada_raft::peers::{Introduction, Rpc};
use tamada_raft::request::*;
use tamada_raft::*;

use super::node::{DISK, Node, nothing_stored, position};
use crate::{KIB, memory};

/// A field of two bytes starts a list, which has room for four items of up to 128 bytes.
const MEMORY_PER_BYTE: usize = 256;

/// Fails unless the decoder's memory follows the length of its input. A target's own limit is too wide to show that,
/// because a short request may have a long reply.
pub fn decoded<T, E>(bytes: &[u8], decode: impl FnOnce(&[u8]) -> Result<T, E>) -> Option<T> {
    let mut value = None;
    let peak = memory::peak_during(|| value = decode(bytes).ok());
    assert!(peak <= MEMORY_PER_BYTE * bytes.len() + 16 * KIB, "decoding {} bytes took {peak}", bytes.len());
    value
}

pub fn reads_back<T: PartialEq + Debug, E: Debug, B: AsRef<[u8]>>(
    bytes: &[u8],
    decode: impl Fn(&[u8]) -> Result<T, E>,
    encode: impl Fn(&T) -> B,
) -> Option<T> {
    let value = decoded(bytes, &decode)?;
    assert_eq!(decode(encode(&value).as_ref()).unwrap(), value);
    Some(value)
}

pub fn request(node: &Node, kind: Rpc, body: &[u8]) -> Option<()> {
    match kind {
        Rpc::Append => {
            let (to, quorum, sent) = decoded(body, append_from_bytes)?;
            let (to_2, quorum_2, read) = append_from_bytes(&append_to_bytes(to, quorum, &sent)).unwrap();
            assert_eq!((to, quorum, sent.vote, &sent.entries), (to_2, quorum_2, read.vote, &read.entries));
            assert_eq!((sent.prev_log_id, sent.leader_commit), (read.prev_log_id, read.leader_commit));
            node.apply(sent.entries);
        }
        Rpc::Snapshot => {
            let (to, vote, sent) = decoded(body, snapshot_from_bytes)?;
            let (to_2, vote_2, read) = snapshot_from_bytes(&snapshot_to_bytes(to, &vote, &sent)).unwrap();
            assert_eq!((to, vote, &sent.meta, &sent.snapshot), (to_2, vote_2, &read.meta, &read.snapshot));
            let snapshot = Some((consensus::entry::snapshot_to_bytes(&sent.meta), *sent.snapshot));
            consensus::load(&DISK, &Stored { snapshot, ..nothing_stored() }).ok()?;
        }
        Rpc::Vote => _ = reads_back(body, vote_from_bytes, |(to, vote)| vote_to_bytes(*to, vote))?,
        Rpc::PreVote => _ = reads_back(body, pre_vote_from_bytes, |(to, vote)| pre_vote_to_bytes(*to, vote))?,
        Rpc::Heartbeat => _ = reads_back(body, heartbeat_from_bytes, |(to, beat)| heartbeat_to_bytes(*to, beat))?,
        Rpc::Request => {
            let sent = reads_back(body, RequestEnvelope::from_bytes, RequestEnvelope::to_bytes)?;
            let reply = Ok(node.execute(sent.request));
            assert_eq!(response_from_bytes(&response_to_bytes(&reply)).unwrap(), reply);
        }
        Rpc::Introduction | Rpc::NotifyTest => reply(kind, body)?,
        Rpc::Compare => {
            reads_back(body, |bytes| CompareRequest::decode(bytes), CompareRequest::encode_to_vec).map(drop)?
        }
        Rpc::Watch => {
            let range = reads_back(body, codec::decode_range, codec::encode_range)?;
            node.machine().watch(range.keys, range.at);
        }
    }
    Some(())
}

pub fn reply(kind: Rpc, body: &[u8]) -> Option<()> {
    match kind {
        Rpc::Append => reads_back(body, append_reply_from_bytes, append_reply_to_bytes).map(drop),
        Rpc::Snapshot => reads_back(body, snapshot_reply_from_bytes, snapshot_reply_to_bytes).map(drop),
        Rpc::Vote => reads_back(body, vote_reply_from_bytes, vote_reply_to_bytes).map(drop),
        Rpc::PreVote => reads_back(body, pre_vote_reply_from_bytes, |yes| pre_vote_reply_to_bytes(*yes)).map(drop),
        Rpc::Heartbeat | Rpc::NotifyTest => Some(()),
        Rpc::Compare => reads_back(body, Comparison::from_bytes, Comparison::to_bytes).map(drop),
        Rpc::Request => {
            reads_back(body, |bytes| NodeList::decode(bytes), NodeList::encode_to_vec);
            reads_back(body, response_from_bytes, response_to_bytes).map(drop)
        }
        Rpc::Introduction => {
            reads_back(body, |bytes| Introduction::decode(bytes), Introduction::encode_to_vec).map(drop)
        }
        Rpc::Watch => reads_back(body, WatchMessage::from_bytes, WatchMessage::to_bytes).map(drop),
    }
}

/// A log that uses every kind of command, comparison and operation.
pub fn commands() -> Vec<Command> {
    let (leader, all) = (Keys::One("/a/leader".into()), Keys::prefix(b"/a/"));
    let put =
        |key: &'static str, value, lease| Op::Put(Put { key: key.into(), value, lease, previous: Previous::Return });
    let txn = |when, then| Txn { when, then, otherwise: vec![Op::Range(Range::of(leader.clone()))] };
    let compare = |is, to| Compare { keys: leader.clone(), is, to };
    let grant = |id| Op::Grant { id, ttl: Duration::from_millis(1500) };
    let is_ours = vec![
        compare(Is::Equal, Operand::Lease(7)),
        compare(Is::NotEqual, Operand::Value("n2".into())),
        compare(Is::Greater, Operand::Version(0)),
        compare(Is::Less, Operand::Modified(9)),
    ];
    let acquire = vec![grant(7), put("/a/leader", Update::Set("n1".into()), Update::Set(7))];
    let renew = txn(is_ours, vec![Op::KeepAlive(7), put("/a/leader", Update::Keep, Update::Keep)]);
    let earlier = Op::Range(Range { keys: Keys::From("/".into()), at: Some(2), limit: 1, part: Part::KeysOnly });
    vec![
        Command::SetClusterId { cluster: 4711 },
        Command::Invite { address: "b:2222".into() },
        Command::Txn(txn(vec![compare(Is::Equal, Operand::Created(0))], acquire)),
        Command::Txn(txn(vec![], vec![Op::Txn(renew), put("/a/config", Update::Set("{}".into()), Update::Set(0))])),
        Command::Txn(txn(vec![], vec![earlier, grant(0), grant(8), Op::Revoke(8)])),
        Command::Compact(2),
        Command::Expire(vec![Expiry { lease: 7, renewed: 3 }]),
        Command::Txn(txn(vec![], vec![Op::Delete(Delete { keys: all, previous: Previous::Return })])),
        Command::Disinvite { address: "b:2222".into() },
    ]
}

/// The entries after [`snapshot`].
pub fn entries() -> Vec<Entry> {
    let commands = commands().into_iter().skip(3).map(|command| EntryPayload::Normal(Batch(vec![command])));
    let payloads = commands.chain([EntryPayload::Blank, EntryPayload::Membership(membership())]);
    (3..).zip(payloads).map(|(index, payload)| Entry { log_id: position(index), payload }).collect()
}

pub fn snapshot() -> (SnapshotMeta, Vec<u8>) {
    let mut keyspace = Keyspace::default();
    (0..3).zip(commands()).for_each(|(index, command)| drop(keyspace.apply(index, &command)));
    let last_membership = StoredMembership::new(Some(position(0)), membership());
    (SnapshotMeta { last_log_id: Some(position(2)), last_membership, snapshot_id: "id".into() }, keyspace.to_snapshot())
}

fn membership() -> Membership {
    let member = |node| (node, NodeAddr { address: format!("n{node}:2222") });
    Membership::new(vec![BTreeSet::from([1]), BTreeSet::from([1, 2])], BTreeMap::from([1, 2, 3].map(member)))
}

fn client_requests() -> Vec<Request> {
    let mut requests: Vec<_> = commands().into_iter().map(Request::Submit).collect();
    let ranges = [None, Some(2), Some(99)].map(|at| Range { at, ..Range::of(Keys::prefix(b"/a/")) }).to_vec();
    let read = Request::Read { ranges, consistency: Consistency::AtLeast(1) };
    requests.splice(4..4, [read, Request::Lease(7), Request::Leases, Request::Status]);
    requests.push(Request::Change(MemberChange::Add { address: "b:2222".into() }));
    requests.push(Request::Join { node: 2, address: "b:2222".into() });
    requests.push(Request::Extend { key: "/a/1".into(), lease: 7 });
    requests.push(Request::ExtensionAge { keys: vec!["/a/1".into()], enough: std::time::Duration::ZERO });
    requests
}

fn introduction() -> (Rpc, Vec<u8>) {
    let (address, partners) = ("a:2222".into(), vec!["b:2222".into()]);
    (
        Rpc::Introduction,
        Introduction { node: 1, address, partners, empty: true, never_bootstraps: true, former_nodes: vec![7] }
            .encode_to_vec(),
    )
}

pub fn requests() -> Vec<(Rpc, Vec<u8>)> {
    let (vote, last) = (Vote::new_committed(2, 1), Some(position(2)));
    let append = AppendEntriesRequest { vote, prev_log_id: last, entries: entries(), leader_commit: last };
    let (meta, content) = snapshot();
    let hop = Hop::Last(Some(tamada_raft::request::Follower { node: 2, vote }));
    let envelope = |request| RequestEnvelope { request, timeout: Duration::from_secs(1), hop }.to_bytes();
    let others = [
        (Rpc::Watch, codec::encode_range(&Range { at: Some(2), ..Range::of(Keys::prefix(b"/a/")) })),
        (Rpc::Append, append_to_bytes(2, Quorum::Lost, &append)),
        (Rpc::Snapshot, snapshot_to_bytes(2, &vote, &Snapshot { meta, snapshot: Box::new(content.into()) })),
        (Rpc::Vote, vote_to_bytes(2, &VoteRequest::new(vote, last))),
        (Rpc::PreVote, pre_vote_to_bytes(2, &PreVote { last, relieves_witness: true })),
        (Rpc::Heartbeat, heartbeat_to_bytes(2, &Heartbeat { vote, resigns: true })),
        introduction(),
    ];
    client_requests().into_iter().map(|request| (Rpc::Request, envelope(request))).chain(others).collect()
}

pub fn replies() -> Vec<(Rpc, Vec<u8>)> {
    let (vote, last, node) = (Vote::new(2, 1), Some(position(2)), Node::empty());
    let nodes = NodeList { addresses: vec!["a:2222".into()], better: Some("b:2222".into()) }.encode_to_vec();
    let responses = client_requests().into_iter().map(|request| Ok(node.execute(request)));
    let responses = responses.chain([Err(Failure::NotLeader), Err(Failure::Indeterminate("no answer".into()))]);
    let responses = responses.map(|response| (Rpc::Request, [response_to_bytes(&response), nodes.clone()].concat()));
    let changes = Keyspace::default().apply(1, &commands()[2]).changes;
    let others = [
        (Rpc::Append, append_reply_to_bytes(&AppendEntriesResponse::PartialSuccess(last))),
        (Rpc::Append, append_reply_to_bytes(&AppendEntriesResponse::HigherVote(vote))),
        (Rpc::Snapshot, snapshot_reply_to_bytes(&SnapshotResponse::new(vote))),
        (Rpc::Vote, vote_reply_to_bytes(&VoteResponse::new(vote, last, true))),
        (Rpc::PreVote, pre_vote_reply_to_bytes(true)),
        (Rpc::Watch, WatchMessage::Started(1).to_bytes()),
        (Rpc::Watch, WatchMessage::Changes(Changes { revision: 2, changes }).to_bytes()),
        (Rpc::Watch, WatchMessage::End(WatchEnd::Compacted { oldest: 2 }).to_bytes()),
        introduction(),
    ];
    responses.chain(others).collect()
}
