//! The connections to other nodes, by address, and the RPCs that they carry.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tamada_os::locked;

use crate::client::StoreError;
use crate::request::{Failure, NodeList, Reply, RequestEnvelope, response_from_bytes};
use crate::transport::{CallError, Identity, Peer, Role, Security};

/// The `kind` of a request frame. A number is never reused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
pub enum Rpc {
    Append = 1,
    Vote = 2,
    Snapshot = 3,
    PreVote = 4,
    Heartbeat = 5,
    Compare = 6,
    Request = 10,
    Introduction = 11,
    Watch = 12,
    NotifyTest = 13,
}

impl Rpc {
    pub fn of(number: u16) -> Option<Self> {
        Self::try_from(i32::from(number)).ok()
    }
}

/// What nodes exchange before bootstrap, when there is no membership yet.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Introduction {
    #[prost(fixed64, tag = "1")]
    pub node: u64,
    #[prost(string, tag = "2")]
    pub address: String,
    #[prost(string, repeated, tag = "3")]
    pub partners: Vec<String>,
    /// The node has no log and no snapshot.
    #[prost(bool, tag = "4")]
    pub empty: bool,
    /// The node takes no part in a bootstrap, and joins afterwards.
    #[prost(bool, tag = "5")]
    pub never_bootstraps: bool,
    /// The IDs that the node had before each `store recover` on it.
    #[prost(fixed64, repeated, tag = "6")]
    pub former_nodes: Vec<u64>,
}

/// A member that answers at another address than the membership has for it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Move {
    pub node: u64,
    pub from: String,
    pub to: String,
}

/// Connections to other nodes, opened on demand.
pub(crate) struct Peers {
    security: Security,
    introduce: Arc<dyn Fn() -> Identity + Send + Sync>,
    known: Mutex<BTreeMap<String, PeerClient>>,
    /// Set by `node::relocate`, until the membership has the new addresses.
    pub moves: Mutex<Vec<Move>>,
}

/// A client of one other node.
#[derive(Clone)]
pub(crate) struct PeerClient(Arc<Peer>);

impl Peers {
    pub fn new(security: Security, introduce: Arc<dyn Fn() -> Identity + Send + Sync>) -> Self {
        Self { security, introduce, known: Mutex::default(), moves: Mutex::default() }
    }

    /// Connections that any store accepts, because they carry no cluster ID.
    pub fn of_client(security: Security) -> Self {
        let software = concat!("tamada ", env!("CARGO_PKG_VERSION")).to_owned();
        let client = Identity {
            role: Role::Client,
            cluster: None,
            node: 0,
            address: String::new(),
            software,
            knows_extensions: false,
        };
        Self::new(security, Arc::new(move || client.clone()))
    }

    /// The client of a member that has this address in the membership.
    pub fn of_member(&self, node: u64, address: &str) -> PeerClient {
        let moves = locked(&self.moves);
        let moved = moves.iter().find(|moved| moved.node == node && moved.from == address);
        self.at(moved.map_or(address, |moved| &moved.to))
    }

    pub fn at(&self, address: &str) -> PeerClient {
        let mut known = self.known.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        if let Some(client) = known.get(address) {
            return client.clone();
        }
        let peer = Peer::new(address.to_owned(), &self.security, self.introduce.clone());
        let client = PeerClient(Arc::new(peer));
        known.insert(address.to_owned(), client.clone());
        client
    }
}

impl PeerClient {
    pub async fn call(&self, kind: Rpc, body: Vec<u8>, timeout: Duration) -> Result<Bytes, CallError> {
        self.0.call(kind as u16, body.into(), timeout).await
    }

    pub fn notify(&self, kind: Rpc, body: Vec<u8>) {
        self.0.notify(kind as u16, body.into());
    }

    /// Sends a client request. The outer error is a transport failure.
    pub async fn run(&self, envelope: &RequestEnvelope) -> Result<Result<Reply, Failure>, CallError> {
        let response = self.call(Rpc::Request, envelope.to_bytes(), envelope.timeout).await?;
        Ok(decode_response(&response))
    }

    /// Also returns what the response says about the store's nodes.
    pub async fn run_and_list_nodes(
        &self,
        envelope: &RequestEnvelope,
    ) -> Result<(Result<Reply, Failure>, NodeList), CallError> {
        let response = self.call(Rpc::Request, envelope.to_bytes(), envelope.timeout).await?;
        Ok((decode_response(&response), NodeList::decode(response).unwrap_or_default()))
    }

    pub async fn introduce(&self, own: &Introduction, timeout: Duration) -> Result<Introduction, CallError> {
        let response = self.call(Rpc::Introduction, own.encode_to_vec(), timeout).await?;
        Introduction::decode(response).map_err(|error| CallError::Refused(format!("invalid response: {error}").into()))
    }

    pub fn peer(&self) -> &Peer {
        &self.0
    }
}

fn decode_response(bytes: &[u8]) -> Result<Reply, Failure> {
    let undecodable = |error| Err(Failure::Store(StoreError::Refused(format!("invalid response: {error}").into())));
    response_from_bytes(bytes).unwrap_or_else(undecodable)
}
