//! The protobuf encoding of client requests and responses. An absent field means "no". Field numbers are never reused.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use crate::client::{self, Consistency, MemberChange, ReadReply, StoreError, StoreStatus, WatchEnd};
use crate::codec::{self, CodecError};
use crate::consensus::entry::{vote_from_bytes, vote_to_bytes};
use crate::keyspace::OPS_MAX;
use crate::txn::RangeReply;

use super::{Failure, Hop, Reply, Request, VoterAnswer};

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RequestEnvelope {
    #[prost(uint64, tag = "1")]
    timeout_ms: u64,
    #[prost(enumeration = "HopNumber", tag = "2")]
    hop: i32,
    #[prost(oneof = "RequestKind", tags = "3, 4, 5, 6, 7, 8, 9, 12, 13")]
    kind: Option<RequestKind>,
    /// Releases up to 0.3.0 ignore this field, which only saves work. Releases up to 0.6.0 send a field 10.
    #[prost(message, optional, tag = "11")]
    follower: Option<Follower>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Follower {
    #[prost(fixed64, tag = "1")]
    node: u64,
    #[prost(bytes = "vec", tag = "2")]
    vote: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, PartialOrd, Ord, Hash, prost::Enumeration)]
enum HopNumber {
    First = 0,
    Relayed = 1,
    Last = 2,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum RequestKind {
    #[prost(bytes, tag = "3")]
    Submit(Vec<u8>),
    #[prost(message, tag = "4")]
    Read(Read),
    #[prost(int64, tag = "5")]
    Lease(i64),
    #[prost(message, tag = "6")]
    Leases(Empty),
    #[prost(message, tag = "7")]
    Status(Empty),
    #[prost(message, tag = "8")]
    Change(Change),
    #[prost(message, tag = "9")]
    Join(Join),
    #[prost(message, tag = "12")]
    Extend(Extend),
    #[prost(message, tag = "13")]
    ExtensionAge(ExtensionAge),
}

#[derive(Clone, PartialEq, prost::Message)]
struct Extend {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(int64, tag = "2")]
    lease: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ExtensionAge {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    keys: Vec<Bytes>,
    #[prost(uint64, tag = "2")]
    enough_ms: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Empty {}

#[derive(Clone, PartialEq, prost::Message)]
struct Read {
    #[prost(bytes = "vec", repeated, tag = "1")]
    ranges: Vec<Vec<u8>>,
    /// Absent for a linearizable read.
    #[prost(uint64, optional, tag = "2")]
    at_least: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Change {
    #[prost(enumeration = "ChangeKind", tag = "1")]
    kind: i32,
    #[prost(string, tag = "2")]
    address: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, PartialOrd, Ord, Hash, prost::Enumeration)]
enum ChangeKind {
    Unknown = 0,
    Add = 1,
    Remove = 2,
    Promote = 3,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Join {
    #[prost(fixed64, tag = "1")]
    node: u64,
    #[prost(string, tag = "2")]
    address: String,
}

/// Field 32 is [`super::NodeList`].
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Response {
    #[prost(oneof = "ResponseKind", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12")]
    result: Option<ResponseKind>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum ResponseKind {
    #[prost(string, tag = "1")]
    Indeterminate(String),
    #[prost(string, tag = "2")]
    Unreachable(String),
    #[prost(string, tag = "3")]
    Refused(String),
    #[prost(message, tag = "4")]
    NotLeader(Empty),
    #[prost(bytes, tag = "5")]
    Outcome(Vec<u8>),
    #[prost(message, tag = "6")]
    Read(ReadResponse),
    #[prost(message, tag = "7")]
    Lease(Lease),
    #[prost(message, tag = "8")]
    Leases(Leases),
    #[prost(message, tag = "9")]
    Status(StoreStatus),
    #[prost(string, tag = "10")]
    Message(String),
    #[prost(uint64, tag = "11")]
    AgeMs(u64),
    #[prost(message, tag = "12")]
    Voter(VoterAnswer),
}

#[derive(Clone, PartialEq, prost::Message)]
struct ReadResponse {
    #[prost(uint64, tag = "1")]
    revision: u64,
    #[prost(message, repeated, tag = "2")]
    ranges: Vec<RangeResult>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RangeResult {
    #[prost(bytes = "vec", optional, tag = "1")]
    reply: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "2")]
    refusal: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Lease {
    #[prost(bytes = "vec", optional, tag = "1")]
    view: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Leases {
    #[prost(int64, repeated, tag = "1")]
    ids: Vec<i64>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WatchMessage {
    #[prost(oneof = "WatchEvent", tags = "1, 2, 3, 4")]
    event: Option<WatchEvent>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum WatchEvent {
    #[prost(uint64, tag = "1")]
    Started(u64),
    #[prost(message, tag = "2")]
    Changes(Changes),
    #[prost(uint64, tag = "3")]
    Compacted(u64),
    #[prost(string, tag = "4")]
    Lost(String),
}

#[derive(Clone, PartialEq, prost::Message)]
struct Changes {
    #[prost(uint64, tag = "1")]
    revision: u64,
    #[prost(bytes = "vec", repeated, tag = "2")]
    changes: Vec<Vec<u8>>,
}

impl From<&super::RequestEnvelope> for RequestEnvelope {
    fn from(envelope: &super::RequestEnvelope) -> Self {
        let kind = match &envelope.request {
            Request::Submit(command) => RequestKind::Submit(codec::encode_command(command)),
            Request::Extend { key, lease } => RequestKind::Extend(Extend { key: key.clone(), lease: *lease }),
            Request::ExtensionAge { keys, enough } => {
                RequestKind::ExtensionAge(ExtensionAge { keys: keys.clone(), enough_ms: millis(*enough) })
            }
            Request::Read { ranges, consistency } => RequestKind::Read(Read {
                ranges: ranges.iter().map(codec::encode_range).collect(),
                at_least: match consistency {
                    Consistency::Linearizable => None,
                    Consistency::AtLeast(revision) => Some(*revision),
                },
            }),
            Request::Lease(id) => RequestKind::Lease(*id),
            Request::Leases => RequestKind::Leases(Empty {}),
            Request::Status => RequestKind::Status(Empty {}),
            Request::Change(change) => RequestKind::Change(change.into()),
            Request::Join { node, address } => RequestKind::Join(Join { node: *node, address: address.clone() }),
        };
        let (hop, follower) = match envelope.hop {
            Hop::First => (HopNumber::First, None),
            Hop::Relayed => (HopNumber::Relayed, None),
            Hop::Last(follower) => (HopNumber::Last, follower),
        };
        let follower = follower.map(|from| Follower { node: from.node, vote: vote_to_bytes(&from.vote).into() });
        Self { timeout_ms: millis(envelope.timeout), hop: hop.into(), kind: Some(kind), follower }
    }
}

impl TryFrom<RequestEnvelope> for super::RequestEnvelope {
    type Error = CodecError;

    fn try_from(envelope: RequestEnvelope) -> Result<Self, CodecError> {
        let follower =
            |from: &Follower| vote_from_bytes(&from.vote).map(|vote| super::Follower { node: from.node, vote });
        let hop = match envelope.hop() {
            HopNumber::First => Hop::First,
            HopNumber::Relayed => Hop::Relayed,
            HopNumber::Last => Hop::Last(envelope.follower.as_ref().map(follower).transpose()?),
        };
        let request = match envelope.kind.ok_or_else(unknown)? {
            RequestKind::Extend(Extend { key, lease }) => Request::Extend { key, lease },
            RequestKind::ExtensionAge(ExtensionAge { keys, enough_ms }) => {
                Request::ExtensionAge { keys, enough: Duration::from_millis(enough_ms) }
            }
            RequestKind::Submit(command) => Request::Submit(codec::decode_command(&command)?),
            RequestKind::Read(read) if read.ranges.len() > OPS_MAX => {
                return Err(CodecError::Invalid(format!("a read of {} ranges; at most {OPS_MAX}", read.ranges.len())));
            }
            RequestKind::Read(read) => Request::Read {
                ranges: read.ranges.iter().map(|range| codec::decode_range(range)).collect::<Result<_, _>>()?,
                consistency: read.at_least.map_or(Consistency::Linearizable, Consistency::AtLeast),
            },
            RequestKind::Lease(id) => Request::Lease(id),
            RequestKind::Leases(Empty {}) => Request::Leases,
            RequestKind::Status(Empty {}) => Request::Status,
            RequestKind::Change(change) => Request::Change(change.try_into()?),
            RequestKind::Join(join) => Request::Join { node: join.node, address: join.address },
        };
        Ok(Self { request, timeout: Duration::from_millis(envelope.timeout_ms), hop })
    }
}

impl From<&MemberChange> for Change {
    fn from(change: &MemberChange) -> Self {
        let (kind, address) = match change {
            MemberChange::Add { address } => (ChangeKind::Add, address),
            MemberChange::Remove { address } => (ChangeKind::Remove, address),
            MemberChange::Promote { address } => (ChangeKind::Promote, address),
        };
        Self { kind: kind.into(), address: address.clone() }
    }
}

impl TryFrom<Change> for MemberChange {
    type Error = CodecError;

    fn try_from(change: Change) -> Result<Self, CodecError> {
        let kind = change.kind();
        let address = change.address;
        match kind {
            ChangeKind::Add => Ok(Self::Add { address }),
            ChangeKind::Remove => Ok(Self::Remove { address }),
            ChangeKind::Promote => Ok(Self::Promote { address }),
            ChangeKind::Unknown => Err(unknown()),
        }
    }
}

impl From<&Result<Reply, Failure>> for Response {
    fn from(response: &Result<Reply, Failure>) -> Self {
        let result = match response {
            Ok(Reply::Outcome(outcome)) => ResponseKind::Outcome(codec::encode_outcome(outcome)),
            Ok(Reply::Read(read)) => ResponseKind::Read(read.into()),
            Ok(Reply::Lease(lease)) => {
                ResponseKind::Lease(Lease { view: lease.as_ref().map(codec::encode_lease_view) })
            }
            Ok(Reply::Leases(ids)) => ResponseKind::Leases(Leases { ids: ids.clone() }),
            Ok(Reply::Status(status)) => ResponseKind::Status(status.clone()),
            Ok(Reply::Message(text)) => ResponseKind::Message(text.clone()),
            Ok(Reply::Age(age)) => ResponseKind::AgeMs(millis(*age)),
            Ok(Reply::Voter(answer)) => ResponseKind::Voter(*answer),
            Err(Failure::Indeterminate(reason)) => ResponseKind::Indeterminate(reason.clone()),
            Err(Failure::Store(StoreError::Unreachable(reason))) => ResponseKind::Unreachable(reason.to_string()),
            Err(Failure::Store(StoreError::Refused(reason))) => ResponseKind::Refused(reason.to_string()),
            Err(Failure::NotLeader) => ResponseKind::NotLeader(Empty {}),
        };
        Self { result: Some(result) }
    }
}

impl TryFrom<Response> for Result<Reply, Failure> {
    type Error = CodecError;

    fn try_from(response: Response) -> Result<Self, CodecError> {
        Ok(match response.result.ok_or_else(unknown)? {
            ResponseKind::Outcome(outcome) => Ok(Reply::Outcome(codec::decode_outcome(&outcome)?)),
            ResponseKind::Read(read) => Ok(Reply::Read(read.try_into()?)),
            ResponseKind::Lease(lease) => {
                Ok(Reply::Lease(lease.view.map(|view| codec::decode_lease_view(&view)).transpose()?))
            }
            ResponseKind::Leases(leases) => Ok(Reply::Leases(leases.ids)),
            ResponseKind::Status(status) => Ok(Reply::Status(status)),
            ResponseKind::Message(text) => Ok(Reply::Message(text)),
            ResponseKind::AgeMs(age) => Ok(Reply::Age(Duration::from_millis(age))),
            ResponseKind::Voter(answer) => Ok(Reply::Voter(answer)),
            ResponseKind::Indeterminate(reason) => Err(Failure::Indeterminate(reason)),
            ResponseKind::Unreachable(reason) => Err(Failure::Store(StoreError::Unreachable(reason.into()))),
            ResponseKind::Refused(reason) => Err(Failure::Store(StoreError::Refused(reason.into()))),
            ResponseKind::NotLeader(Empty {}) => Err(Failure::NotLeader),
        })
    }
}

impl From<&ReadReply> for ReadResponse {
    fn from(read: &ReadReply) -> Self {
        let ranges = read.ranges.iter().map(|range| RangeResult {
            reply: range.as_ref().ok().map(RangeReply::encode_to_vec),
            refusal: range.as_ref().err().map(codec::encode_refusal),
        });
        Self { revision: read.revision, ranges: ranges.collect() }
    }
}

impl TryFrom<ReadResponse> for ReadReply {
    type Error = CodecError;

    fn try_from(read: ReadResponse) -> Result<Self, CodecError> {
        let range = |range: RangeResult| match (range.reply, range.refusal) {
            (Some(reply), _) => Ok(Ok(RangeReply::decode(&*reply)?)),
            (None, Some(refusal)) => codec::decode_refusal(&refusal).map(Err),
            (None, None) => Err(unknown()),
        };
        let ranges = read.ranges.into_iter().map(range).collect::<Result<_, _>>()?;
        Ok(Self { revision: read.revision, ranges })
    }
}

impl From<&super::WatchMessage> for WatchMessage {
    fn from(event: &super::WatchMessage) -> Self {
        let event = match event {
            super::WatchMessage::Started(revision) => WatchEvent::Started(*revision),
            super::WatchMessage::Changes(changes) => WatchEvent::Changes(Changes {
                revision: changes.revision,
                changes: changes.changes.iter().map(codec::encode_change).collect(),
            }),
            super::WatchMessage::End(WatchEnd::Compacted { oldest }) => WatchEvent::Compacted(*oldest),
            super::WatchMessage::End(WatchEnd::Lost(reason)) => WatchEvent::Lost(reason.clone()),
        };
        Self { event: Some(event) }
    }
}

impl TryFrom<WatchMessage> for super::WatchMessage {
    type Error = CodecError;

    fn try_from(event: WatchMessage) -> Result<Self, CodecError> {
        Ok(match event.event.ok_or_else(unknown)? {
            WatchEvent::Started(revision) => Self::Started(revision),
            WatchEvent::Changes(changes) => {
                let each = changes.changes.iter().map(|change| codec::decode_change(change));
                Self::Changes(client::Changes { revision: changes.revision, changes: each.collect::<Result<_, _>>()? })
            }
            WatchEvent::Compacted(oldest) => Self::End(WatchEnd::Compacted { oldest }),
            WatchEvent::Lost(reason) => Self::End(WatchEnd::Lost(reason)),
        })
    }
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn unknown() -> CodecError {
    CodecError::Unknown("request or response type")
}
