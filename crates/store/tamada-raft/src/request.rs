//! The requests that a client sends to a node, or that a node forwards to the leader, and their responses.
//!
//! Raft's own RPCs are in `consensus::message`.

mod message;

use std::time::Duration;

use bytes::Bytes;
use openraft::Vote;
use prost::Message;

use crate::client::{Changes, Consistency, MemberChange, ReadReply, StoreError, StoreStatus, WatchEnd};
use crate::codec::CodecError;
use crate::{Command, LeaseId, LeaseView, Outcome, Range, Revision};

#[derive(Clone, PartialEq, Debug)]
pub enum Request {
    Submit(Command),
    /// Renews the lease from the voters' memory, if the key is attached to it.
    Extend {
        key: Bytes,
        lease: LeaseId,
    },
    /// How long ago any of the keys was extended. The sender has no use for an age above `enough`.
    ExtensionAge {
        keys: Vec<Bytes>,
        enough: Duration,
    },
    Read {
        ranges: Vec<Range>,
        consistency: Consistency,
    },
    Lease(LeaseId),
    Leases,
    Status,
    Change(MemberChange),
    /// The sender wants to be a member at this address.
    Join {
        node: u64,
        address: String,
    },
}

#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    Outcome(Outcome),
    Read(ReadReply),
    Lease(Option<LeaseView>),
    Leases(Vec<LeaseId>),
    Status(StoreStatus),
    /// A description of what was done, for the operator.
    Message(String),
    /// The age of an extension, by a majority.
    Age(Duration),
    Voter(VoterAnswer),
}

/// One voter's reply to `Extend` or `ExtensionAge`.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct VoterAnswer {
    #[prost(fixed64, tag = "1")]
    pub node: u64,
    /// The index after the entry of its applied membership.
    #[prost(uint64, tag = "2")]
    pub membership: u64,
    #[prost(uint64, tag = "3")]
    age_ms: u64,
}

impl VoterAnswer {
    pub fn new(node: u64, membership: u64, age: Duration) -> Self {
        Self { node, membership, age_ms: message::millis(age) }
    }

    pub fn age(self) -> Duration {
        Duration::from_millis(self.age_ms)
    }
}

#[derive(Clone, PartialEq, Debug)]
pub enum Failure {
    Indeterminate(String),
    Store(StoreError),
    /// The request was certainly not executed, because the recipient is not the leader.
    NotLeader,
}

/// How far a request may still be forwarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hop {
    /// The recipient forwards it to the leader, through another node if necessary.
    First,
    /// The recipient forwards it to the leader, but not through another node.
    Relayed,
    /// The recipient executes it, or answers that it is not the leader.
    Last(Option<Follower>),
}

/// The node that forwards a read, and the vote that it had after the read began.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Follower {
    pub node: u64,
    pub vote: Vote<u64>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct RequestEnvelope {
    pub request: Request,
    pub timeout: Duration,
    pub hop: Hop,
}

impl Request {
    /// Whether the request changes state, and so may still take effect after the caller has timed out.
    pub fn is_write(&self) -> bool {
        match self {
            Self::Submit(_) | Self::Change(_) | Self::Join { .. } => true,
            // A repeated or late extension only delays an expiry.
            Self::Extend { .. } | Self::ExtensionAge { .. } => false,
            Self::Read { .. } | Self::Lease(_) | Self::Leases | Self::Status => false,
        }
    }
}

impl RequestEnvelope {
    pub fn to_bytes(&self) -> Vec<u8> {
        message::RequestEnvelope::from(self).encode_to_vec()
    }

    pub fn from_bytes(bytes: &[u8]) -> Result<Self, CodecError> {
        message::RequestEnvelope::decode(bytes).map_err(CodecError::from)?.try_into()
    }
}

pub fn response_to_bytes(response: &Result<Reply, Failure>) -> Vec<u8> {
    message::Response::from(response).encode_to_vec()
}

/// A further field of a response, to be appended to its bytes. Releases up to 0.2.0 neither send nor read it.
#[derive(Clone, PartialEq, Message)]
pub struct NodeList {
    #[prost(string, repeated, tag = "32")]
    pub addresses: Vec<String>,
    /// The node that the client should use instead. Releases up to 0.5.0 neither send nor read it.
    #[prost(string, optional, tag = "33")]
    pub better: Option<String>,
}

/// The outer error means that the bytes cannot be decoded.
pub fn response_from_bytes(bytes: &[u8]) -> Result<Result<Reply, Failure>, CodecError> {
    message::Response::decode(bytes).map_err(CodecError::from)?.try_into()
}

/// One message on a remote watch stream. The request that opens the stream is a [`Range`], whose `at` is the start
/// revision.
#[derive(Clone, PartialEq, Debug)]
pub enum WatchMessage {
    Started(Revision),
    Changes(Changes),
    End(WatchEnd),
}

impl WatchMessage {
    pub fn to_bytes(&self) -> Vec<u8> {
        message::WatchMessage::from(self).encode_to_vec()
    }

    pub fn from_bytes(bytes: &[u8]) -> Result<Self, CodecError> {
        message::WatchMessage::decode(bytes).map_err(CodecError::from)?.try_into()
    }
}
