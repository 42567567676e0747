//! Handles RPCs from other nodes: Raft messages, client requests, introductions and watches.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message;
use tamada_net::tls::Fingerprint;
use tokio::sync::mpsc;

use super::Node;
use super::status::Leader;
use crate::codec;
use crate::consensus::{Quorum, message};
use crate::peers::Rpc;
use crate::request::{NodeList, RequestEnvelope, WatchMessage, response_to_bytes};
use crate::transport::{Handler, Identity, Role};

/// The number of watch messages queued for the connection.
const QUEUE: usize = 64;

const UNKNOWN_REQUEST: &str = "unknown request type; the peer may run a newer version";

/// Dispatches RPCs to the node. The slot is empty until the node has started.
pub(super) struct RpcHandler(pub Arc<std::sync::OnceLock<Arc<Node>>>, pub Arc<dyn Fn() -> Identity + Send + Sync>);

impl Handler for RpcHandler {
    fn identity(&self) -> Identity {
        (self.1)()
    }

    /// Refuses a node of another cluster. A node without a cluster ID may connect in order to join.
    fn admit(&self, peer: &Identity) -> Result<(), String> {
        let own = self.identity();
        match (own.cluster, peer.cluster) {
            (Some(ours), Some(theirs)) if ours != theirs => Err(format!(
                "{} belongs to the DCS {ours:016x}, and {} to the DCS {theirs:016x}: to make the second node join \
                 the first, stop it and move its raft.data_dir away",
                own.address, peer.address
            )),
            _ => {
                if let (Some(node), Role::Voter) = (self.0.get(), peer.role) {
                    node.callers.record(&peer.address);
                }
                Ok(())
            }
        }
    }

    fn until_revoked(&self, certificate: Fingerprint) -> BoxFuture<'static, ()> {
        let Some(node) = self.0.get().cloned() else { return Box::pin(std::future::pending()) };
        Box::pin(async move { node.until_revoked(certificate).await })
    }

    fn call(&self, peer: &Identity, kind: u16, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let (node, peer) = (self.0.get().cloned(), peer.clone());
        Box::pin(async move {
            let node = node.ok_or("this node is starting")?;
            let kind = Rpc::of(kind).ok_or(UNKNOWN_REQUEST)?;
            node.handle_rpc(&peer, kind, body).await.map(Bytes::from)
        })
    }

    fn stream(
        &self,
        _: &Identity,
        kind: u16,
        body: Bytes,
    ) -> BoxFuture<'static, Result<mpsc::Receiver<Bytes>, String>> {
        let node = self.0.get().cloned();
        Box::pin(async move {
            let node = node.ok_or("this node is starting")?;
            if Rpc::of(kind) != Some(Rpc::Watch) {
                return Err(UNKNOWN_REQUEST.to_owned());
            }
            node.serve_watch(&body)
        })
    }
}

impl Node {
    async fn handle_rpc(&self, peer: &Identity, kind: Rpc, body: Bytes) -> Result<Vec<u8>, String> {
        match kind {
            Rpc::Append => {
                let (to, quorum, request) = message::append_from_bytes(&body).map_err(text)?;
                self.check_recipient(to)?;
                self.check_leader(peer).await?;
                let entries = request.prev_log_id.into_iter().chain(request.entries.iter().map(|entry| entry.log_id));
                self.check_history(request.vote, request.leader_commit, entries.collect()).await?;
                self.contacts.record(peer.node);
                self.ticker.on_leader_message(&request.vote, quorum);
                self.check_disk()?;
                let response = self.raft.append_entries(request).await.map_err(text)?;
                Ok(message::append_reply_to_bytes(&response))
            }
            Rpc::Vote => {
                let (to, request) = message::vote_from_bytes(&body).map_err(text)?;
                self.check_recipient(to)?;
                self.check_candidate(peer).await?;
                self.contacts.record(peer.node);
                self.check_disk()?;
                self.ticker.on_vote_request(request.last_log_id);
                let response = self.raft.vote(request).await.map_err(text)?;
                Ok(message::vote_reply_to_bytes(&response))
            }
            Rpc::Snapshot => {
                let (to, vote, snapshot) = message::snapshot_from_bytes(&body).map_err(text)?;
                self.check_recipient(to)?;
                self.check_leader(peer).await?;
                self.check_history(vote, snapshot.meta.last_log_id, Vec::new()).await?;
                self.contacts.record(peer.node);
                self.ticker.on_leader_message(&vote, Quorum::Held);
                self.check_disk()?;
                let response = self.raft.install_full_snapshot(vote, snapshot).await.map_err(text)?;
                Ok(message::snapshot_reply_to_bytes(&response))
            }
            Rpc::PreVote => {
                let (to, pre_vote) = message::pre_vote_from_bytes(&body).map_err(text)?;
                self.check_recipient(to)?;
                self.contacts.record(peer.node);
                let granted = self.ticker.answer_pre_vote(peer.node, &pre_vote, self.config.is_witness).await;
                Ok(message::pre_vote_reply_to_bytes(granted))
            }
            Rpc::Heartbeat => {
                let (to, heartbeat) = message::heartbeat_from_bytes(&body).map_err(text)?;
                self.check_recipient(to)?;
                // A real successor also sends entries, which `check_history` judges.
                let vote = heartbeat.vote;
                if !(self.refuses(vote) || vote.committed && self.ticker.would_depose(vote.leader_id)) {
                    self.contacts.record(peer.node);
                    self.ticker.on_heartbeat(&heartbeat);
                }
                Ok(Vec::new())
            }
            Rpc::Compare => {
                let answer =
                    self.answer_compare(peer.node, &message::CompareRequest::decode(body).map_err(text)?).await;
                Ok(answer.ok_or("this node has applied no entry")?.to_bytes())
            }
            Rpc::Request => {
                let envelope = RequestEnvelope::from_bytes(&body).map_err(text)?;
                let mut response = response_to_bytes(&self.run(envelope).await);
                if peer.role == Role::Client && self.participates() {
                    let nodes = NodeList { addresses: self.member_addresses(), better: self.better_for_clients() };
                    response.extend(nodes.encode_to_vec());
                }
                Ok(response)
            }
            Rpc::Introduction => Ok(self.introduction().encode_to_vec()),
            Rpc::NotifyTest => match self.notify_test.get() {
                Some(test) => Ok(test().await),
                None => Ok(Vec::new()),
            },
            Rpc::Watch => Err("a watch is a stream".to_owned()),
        }
    }

    /// A witness refers its clients to a Raft leader that has a database, because its own link may be poor.
    fn better_for_clients(&self) -> Option<String> {
        let Leader::Other { node, address } = self.leader() else { return None };
        (self.config.is_witness && !self.is_witness(node) && !self.ticker.leader_is_overdue()).then_some(address)
    }

    /// A node that lost its disk has a new ID, and must not answer RPCs meant for its predecessor.
    fn check_recipient(&self, to: u64) -> Result<(), String> {
        if to == self.me {
            return Ok(());
        }
        Err(format!("the node at {} has a different node ID: it has lost its data directory", self.config.self_addr))
    }

    /// openraft's queue has no bound, and would grow for as long as the disk hangs.
    fn check_disk(&self) -> Result<(), String> {
        self.disk_problem().map_or(Ok(()), Err)
    }

    fn serve_watch(self: Arc<Self>, what: &[u8]) -> Result<mpsc::Receiver<Bytes>, String> {
        let range = codec::decode_range(what).map_err(text)?;
        let mut watch = self.watch(range.keys, range.at).map_err(text)?;
        let (sender, receiver) = mpsc::channel(QUEUE);
        tokio::spawn(async move {
            let mut message = WatchMessage::Started(watch.start_revision());
            loop {
                let is_last = matches!(message, WatchMessage::End(_));
                if sender.send(message.to_bytes().into()).await.is_err() || is_last {
                    return;
                }
                message = tokio::select! {
                    next = watch.next() => next.map_or_else(WatchMessage::End, WatchMessage::Changes),
                    () = sender.closed() => return,
                };
            }
        });
        Ok(receiver)
    }
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
