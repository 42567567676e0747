//! Sends Raft's RPCs to other nodes over the peer transport.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use openraft::error::{Fatal, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{Snapshot, Vote};

use super::Node;
use super::divergence::Divergence;
use super::status::Contacts;
use crate::codec::CodecError;
use crate::consensus::{
    Heartbeat, LEADER_OVERDUE, LeaderQuorum, LogStore, NodeAddr, PreVote, TickerNetwork, TypeConfig, message,
};
use crate::peers::{Peers, Rpc};
use crate::transport::CallError;

/// The retry delay for an unreachable node. A restarted node must get a heartbeat before its election timeout expires,
/// and after an outage little may be left of a lease.
const BACKOFF: Duration = Duration::from_millis(100);
/// A follower responds after fsync. A request that takes longer is sent again.
const APPEND_TIMEOUT: Duration = Duration::from_millis(1000);
/// A voter responds after fsync. The request is not repeated, so this must cover the slowest disk that a leader may have.
const VOTE_TIMEOUT: Duration = Duration::from_secs(3);
/// Covers a new connection to a distant voter. No other request waits for it.
const PRE_VOTE_TIMEOUT: Duration = Duration::from_secs(3);
/// A snapshot usually has a few hundred kilobytes, and at most some megabytes.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

/// A nearby node has answered a heartbeat by then.
const HEARTBEAT_TIME: Duration = Duration::from_millis(10);

#[derive(Clone)]
pub(super) struct Network {
    pub peers: Arc<Peers>,
    pub contacts: Arc<Contacts>,
    pub quorum: LeaderQuorum,
    pub log: LogStore,
    pub divergence: Arc<Divergence>,
}

/// openraft's connection to one node.
pub(super) struct RaftConnection {
    network: Network,
    to: u64,
    address: String,
    /// It has delivered entries, so a request without any is a heartbeat. openraft opens another one for each read.
    replicates: bool,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = RaftConnection;

    async fn new_client(&mut self, to: u64, addr: &NodeAddr) -> RaftConnection {
        RaftConnection { network: self.clone(), to, address: addr.address.clone(), replicates: false }
    }
}

impl RaftConnection {
    async fn call(&self, kind: Rpc, body: Vec<u8>, timeout: Duration) -> Result<bytes::Bytes, CallError> {
        if self.network.divergence.is_outvoted() {
            return Err(CallError::NotSent("this node has diverged".to_owned().into()));
        }
        let response = self.network.peers.of_member(self.to, &self.address).call(kind, body, timeout).await?;
        self.network.contacts.record(self.to);
        Ok(response)
    }

    /// Replaces a vote for this node that it has forgotten, as after a revert, with a later one for the peer. openraft
    /// would take it for its own, and lead in that term without an election.
    fn disown(&self, vote: &mut Vote<u64>, me: u64) {
        if vote.leader_id.node_id == me && Some(*vote) > self.network.log.vote() {
            *vote = Vote::new(vote.leader_id.term + 1, self.to);
        }
    }
}

type Failed<E> = RPCError<u64, NodeAddr, E>;

fn failed<E: std::error::Error>(error: CallError) -> Failed<E> {
    match error {
        CallError::NotSent(_) | CallError::Refused(_) | CallError::Revoked(_) => {
            RPCError::Unreachable(Unreachable::new(&error))
        }
        CallError::Lost(_) => RPCError::Network(NetworkError::new(&error)),
    }
}

fn decode_error<E: std::error::Error>(error: CodecError) -> Failed<E> {
    RPCError::Unreachable(Unreachable::new(&error))
}

impl RaftNetwork<TypeConfig> for RaftConnection {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, Failed<RaftError<u64>>> {
        let body = message::append_to_bytes(self.to, self.network.quorum.get(), &request);
        // openraft sends one request at a time, and a heartbeat after each commit. An entry that waited for that
        // heartbeat's reply would take two round trips to a distant voter.
        let is_overtaken = async {
            tokio::time::sleep(HEARTBEAT_TIME).await;
            self.network.log.grows_beyond(request.prev_log_id).await;
        };
        let response = tokio::select! {
            biased;
            response = self.call(Rpc::Append, body, APPEND_TIMEOUT) => response,
            () = is_overtaken, if self.replicates && request.entries.is_empty() => {
                Err(CallError::Lost("an entry takes the heartbeat's place".to_owned().into()))
            }
        };
        let mut reply = message::append_reply_from_bytes(&response.map_err(failed)?).map_err(decode_error)?;
        if let AppendEntriesResponse::HigherVote(vote) = &mut reply {
            self.disown(vote, request.vote.leader_id.node_id);
        }
        // After a conflict, requests without entries search for the end of the follower's log.
        self.replicates = match reply {
            AppendEntriesResponse::Success => self.replicates || !request.entries.is_empty(),
            AppendEntriesResponse::PartialSuccess(_)
            | AppendEntriesResponse::Conflict
            | AppendEntriesResponse::HigherVote(_) => false,
        };
        Ok(reply)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        _: RPCOption,
    ) -> Result<VoteResponse<u64>, Failed<RaftError<u64>>> {
        let body = message::vote_to_bytes(self.to, &request);
        let response = self.call(Rpc::Vote, body, VOTE_TIMEOUT).await.map_err(failed)?;
        let mut reply = message::vote_reply_from_bytes(&response).map_err(decode_error)?;
        self.disown(&mut reply.vote, request.vote.leader_id.node_id);
        Ok(reply)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<u64>,
        snapshot: Snapshot<TypeConfig>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, Fatal<u64>>> {
        let body = message::snapshot_to_bytes(self.to, &vote, &snapshot);
        let response = tokio::select! {
            response = self.call(Rpc::Snapshot, body, SNAPSHOT_TIMEOUT) => response,
            closed = cancel => return Err(closed.into()),
        };
        let response = response.map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))?;
        message::snapshot_reply_from_bytes(&response)
            .map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(BACKOFF))
    }
}

/// Runs heartbeats and election timers until openraft stops.
pub(super) async fn run_ticker(node: Arc<Node>) {
    node.ticker.clone().run(Voters(node)).await;
}

struct Voters(Arc<Node>);

impl TickerNetwork for Voters {
    async fn request_pre_vote(&self, voter: u64, addr: &NodeAddr, pre_vote: PreVote) -> Option<bool> {
        if self.0.divergence.is_outvoted() {
            return None;
        }
        let request = message::pre_vote_to_bytes(voter, &pre_vote);
        let response = self.0.peers.of_member(voter, &addr.address).call(Rpc::PreVote, request, PRE_VOTE_TIMEOUT).await;
        let response = response.ok()?;
        self.0.contacts.record(voter);
        message::pre_vote_reply_from_bytes(&response).ok()
    }

    fn reaches(&self, voter: u64, addr: &NodeAddr) -> bool {
        let client = self.0.peers.of_member(voter, &addr.address);
        client.peer().is_connected() && client.peer().silent_for() < LEADER_OVERDUE
    }

    fn is_witness(&self, node: u64) -> bool {
        // This node's own key may not be written yet.
        if node == self.0.me { self.0.config.is_witness } else { self.0.is_witness(node) }
    }

    fn send_heartbeat(&self, voter: u64, addr: &NodeAddr, heartbeat: Heartbeat) {
        if self.0.divergence.is_outvoted() {
            return;
        }
        // A lost heartbeat is followed by the next one.
        self.0
            .peers
            .of_member(voter, &addr.address)
            .notify(Rpc::Heartbeat, message::heartbeat_to_bytes(voter, &heartbeat));
    }
}
