//! A Raft cluster in one process, with real disks and a network that a test can partition.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use openraft::error::{Fatal, RPCError, RaftError, RemoteError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{AnyError, Snapshot, Vote};
use tamada_os::locked;
use tamada_testing::wait_until_async;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::super::{
    Heartbeat, LeaderQuorum, NodeAddr, PreVote, Proposer, Quorum, Raft, StateMachine, Ticker, TickerNetwork,
    TypeConfig, limit_log_size, message, open, raft_config,
};
use crate::disk::Disk;
use crate::disk::testing::{Faults, Scratch};
use crate::{Command, Keys, Op, Previous, Put, Range, Txn, Update};

/// Only guards against a hanging test on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Default)]
struct TestNetwork(Arc<Mutex<Topology>>);

#[derive(Default)]
struct Topology {
    nodes: BTreeMap<u64, (Raft, Ticker)>,
    isolated: BTreeSet<u64>,
    /// Pairs that cannot reach each other, recorded in both directions.
    cut: BTreeSet<(u64, u64)>,
    witnesses: BTreeSet<u64>,
    /// A node that passes heartbeats and entries, and no pre-vote or vote.
    deaf_to_elections: Option<u64>,
}

impl TestNetwork {
    fn for_elections(&self, from: u64, to: u64) -> Option<(Raft, Ticker)> {
        self.between(from, to).filter(|_| locked(&self.0).deaf_to_elections != Some(to))
    }

    fn between(&self, from: u64, to: u64) -> Option<(Raft, Ticker)> {
        let topology = locked(&self.0);
        let is_cut = topology.isolated.contains(&from) != topology.isolated.contains(&to);
        if is_cut || topology.cut.contains(&(from, to)) { None } else { topology.nodes.get(&to).cloned() }
    }
}

#[derive(Clone)]
struct Net {
    network: TestNetwork,
    from: u64,
    quorum: LeaderQuorum,
}

struct Connection {
    net: Net,
    to: u64,
}

impl RaftNetworkFactory<TypeConfig> for Net {
    type Network = Connection;

    async fn new_client(&mut self, to: u64, _: &NodeAddr) -> Connection {
        Connection { net: self.clone(), to }
    }
}

fn cut() -> Unreachable {
    Unreachable::new(&AnyError::error("partitioned"))
}

impl Connection {
    fn node(&self) -> Result<(Raft, Ticker), Unreachable> {
        self.net.network.between(self.net.from, self.to).ok_or_else(cut)
    }

    fn remote(&self, error: RaftError<u64>) -> RPCError<u64, NodeAddr, RaftError<u64>> {
        RPCError::RemoteError(RemoteError::new(self.to, error))
    }
}

impl RaftNetwork<TypeConfig> for Connection {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RPCError<u64, NodeAddr, RaftError<u64>>> {
        let (raft, ticker) = self.node()?;
        let bytes = message::append_to_bytes(self.to, self.net.quorum.get(), &request);
        let (_, quorum, request) = message::append_from_bytes(&bytes).unwrap();
        ticker.on_leader_message(&request.vote, quorum);
        let answer = raft.append_entries(request).await.map_err(|error| self.remote(error))?;
        self.node()?;
        Ok(message::append_reply_from_bytes(&message::append_reply_to_bytes(&answer)).unwrap())
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        _: RPCOption,
    ) -> Result<VoteResponse<u64>, RPCError<u64, NodeAddr, RaftError<u64>>> {
        let (raft, ticker) = self.net.network.for_elections(self.net.from, self.to).ok_or_else(cut)?;
        let (_, request) = message::vote_from_bytes(&message::vote_to_bytes(self.to, &request)).unwrap();
        ticker.on_vote_request(request.last_log_id);
        let answer = raft.vote(request).await.map_err(|error| self.remote(error))?;
        self.node()?;
        Ok(message::vote_reply_from_bytes(&message::vote_reply_to_bytes(&answer)).unwrap())
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<u64>,
        snapshot: Snapshot<TypeConfig>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, Fatal<u64>>> {
        let (raft, ticker) = self.node()?;
        let bytes = message::snapshot_to_bytes(self.to, &vote, &snapshot);
        let (_, vote, snapshot) = message::snapshot_from_bytes(&bytes).unwrap();
        ticker.on_leader_message(&vote, Quorum::Held);
        let answer = raft.install_full_snapshot(vote, snapshot).await.map_err(|_| cut())?;
        Ok(message::snapshot_reply_from_bytes(&message::snapshot_reply_to_bytes(&answer)).unwrap())
    }
}

pub struct Node {
    pub id: u64,
    pub raft: Raft,
    pub disk: Disk,
    pub machine: StateMachine,
    pub faults: Arc<Faults>,
    pub proposer: Proposer,
    pub ticker: Ticker,
    ticker_task: JoinHandle<()>,
}

/// The voters of a test. A stopped voter keeps its directory.
pub struct Cluster {
    network: TestNetwork,
    folders: Vec<Scratch>,
    pub nodes: Vec<Option<Node>>,
}

/// The ticker's view of the network.
struct Peers {
    network: TestNetwork,
    own: u64,
}

impl TickerNetwork for Peers {
    async fn request_pre_vote(&self, to: u64, _: &NodeAddr, pre_vote: PreVote) -> Option<bool> {
        let (_, ticker) = self.network.for_elections(self.own, to)?;
        Some(ticker.answer_pre_vote(self.own, &pre_vote, self.is_witness(to)).await)
    }

    fn reaches(&self, to: u64, _: &NodeAddr) -> bool {
        self.network.between(self.own, to).is_some()
    }

    fn is_witness(&self, node: u64) -> bool {
        locked(&self.network.0).witnesses.contains(&node)
    }

    fn send_heartbeat(&self, to: u64, _: &NodeAddr, heartbeat: Heartbeat) {
        if let Some((_, ticker)) = self.network.between(self.own, to) {
            let (_, heartbeat) = message::heartbeat_from_bytes(&message::heartbeat_to_bytes(to, &heartbeat)).unwrap();
            ticker.on_heartbeat(&heartbeat);
        }
    }
}

impl Cluster {
    /// Bootstraps a cluster and waits for a leader.
    pub async fn of(count: usize) -> Self {
        let folders = (0..count).map(|_| Scratch::new()).collect();
        let mut cluster = Self { network: TestNetwork::default(), folders, nodes: Vec::new() };
        for index in 0..count {
            let node = cluster.begin(index).await;
            cluster.nodes.push(Some(node));
        }
        let place = |id| (id, NodeAddr { address: format!("{id}:1") });
        let members: BTreeMap<u64, NodeAddr> = cluster.ids().into_iter().map(place).collect();
        cluster.node(0).raft.initialize(members).await.unwrap();
        cluster.leader().await;
        cluster
    }

    async fn begin(&self, index: usize) -> Node {
        let faults = Arc::new(Faults::default());
        let disk = Disk::open_with_faults(self.folders[index].path(), Some(faults.clone())).unwrap();
        let (log, machine) = open(&disk).unwrap();
        let id = disk.identity().node;
        let quorum = LeaderQuorum::default();
        let net = Net { network: self.network.clone(), from: id, quorum: quorum.clone() };
        let raft = Raft::new(id, raft_config(), net, log.clone(), machine.clone()).await.unwrap();
        tokio::spawn(limit_log_size(raft.clone(), log.clone(), machine.clone()));
        let proposer = Proposer::start(raft.clone());
        let ticker = Ticker::new(raft.clone(), id, disk.clone(), log, proposer.clone(), quorum);
        locked(&self.network.0).nodes.insert(id, (raft.clone(), ticker.clone()));
        let ticker_task = tokio::spawn(ticker.clone().run(Peers { network: self.network.clone(), own: id }));
        Node { id, raft, disk, machine, faults, proposer, ticker, ticker_task }
    }

    pub async fn start(&mut self, index: usize) {
        self.nodes[index] = Some(self.begin(index).await);
    }

    pub async fn stop(&mut self, index: usize) {
        let node = self.nodes[index].take().unwrap();
        locked(&self.network.0).nodes.remove(&node.id);
        node.faults.slow_down(Duration::ZERO);
        node.ticker_task.abort();
        let (_, ()) = tokio::join!(node.raft.shutdown(), node.disk.close());
    }

    pub async fn stop_all(&mut self) {
        for index in 0..self.nodes.len() {
            if self.nodes[index].is_some() {
                self.stop(index).await;
            }
        }
    }

    pub fn node(&self, index: usize) -> &Node {
        self.nodes[index].as_ref().unwrap()
    }

    fn running(&self) -> impl Iterator<Item = (usize, &Node)> {
        self.nodes.iter().enumerate().filter_map(|(index, node)| Some((index, node.as_ref()?)))
    }

    fn ids(&self) -> Vec<u64> {
        self.running().map(|(_, node)| node.id).collect()
    }

    pub fn isolate(&self, index: usize) {
        locked(&self.network.0).isolated.insert(self.node(index).id);
    }

    pub fn cut_between(&self, a: usize, b: usize) {
        let (a, b) = (self.node(a).id, self.node(b).id);
        locked(&self.network.0).cut.extend([(a, b), (b, a)]);
    }

    pub fn make_witness(&self, index: usize) {
        locked(&self.network.0).witnesses.insert(self.node(index).id);
    }

    pub fn make_deaf_to_elections(&self, index: usize) {
        locked(&self.network.0).deaf_to_elections = Some(self.node(index).id);
    }

    pub fn heal(&self) {
        let mut topology = locked(&self.network.0);
        topology.isolated.clear();
        topology.cut.clear();
    }

    /// Waits until a running node that is not isolated names a leader, and that leader agrees.
    pub async fn leader(&self) -> usize {
        let isolated = locked(&self.network.0).isolated.clone();
        self.leader_among(|node| !isolated.contains(&node.id)).await
    }

    /// Waits for a leader among the nodes other than `not`.
    pub async fn leader_other_than(&self, not: usize) -> usize {
        let not = self.node(not).id;
        self.leader_among(|node| node.id != not).await
    }

    async fn leader_among(&self, counts: impl Fn(&Node) -> bool) -> usize {
        let connected: Vec<(usize, &Node)> = self.running().filter(|(_, node)| counts(node)).collect();
        let (_, any) = connected[0];
        let mut metrics = any.raft.server_metrics();
        let agreed = async {
            loop {
                let leader = metrics.borrow_and_update().current_leader;
                if let Some((index, node)) = connected.iter().find(|(_, node)| Some(node.id) == leader)
                    && node.raft.server_metrics().borrow().current_leader == leader
                {
                    return *index;
                }
                let _ = timeout(Duration::from_millis(50), metrics.changed()).await;
            }
        };
        timeout(TIMEOUT, agreed).await.expect("a leader")
    }

    /// Retries on the current leader until the write is committed, as a client does. On a busy machine, the first
    /// leader after a start may be replaced at once.
    pub async fn put(&self, key: &str, value: &str) {
        let put = async || self.node(self.leader().await).try_to_put(key, value).await.then_some(());
        wait_until_async(TIMEOUT, "a leader confirms the write", put).await;
    }

    /// A linearizable read, with the same retries as [`Self::put`].
    pub async fn get(&self, key: &str) -> Option<Bytes> {
        let get = async || {
            let leader = self.node(self.leader().await);
            leader.raft.ensure_linearizable().await.is_ok().then(|| leader.local_value(key))
        };
        wait_until_async(TIMEOUT, "a leader is still the leader", get).await
    }

    pub fn term(&self, index: usize) -> u64 {
        self.node(index).raft.metrics().borrow().current_term
    }
}

impl Node {
    /// For tests in which this node remains the leader.
    pub async fn put(&self, key: &str, value: &str) {
        self.proposer.propose(put(key, value)).await.unwrap().result.unwrap();
    }

    /// Returns false if this node is not, or is no longer, the leader.
    pub async fn try_to_put(&self, key: &str, value: &str) -> bool {
        self.proposer.propose(put(key, value)).await.is_ok_and(|outcome| outcome.result.is_ok())
    }

    pub fn local_value(&self, key: &str) -> Option<Bytes> {
        let (_, replies) = self.machine.read(&[Range::of(Keys::One(Bytes::copy_from_slice(key.as_bytes())))]);
        replies.into_iter().next().unwrap().unwrap().kvs.pop().map(|kv| kv.value)
    }
}

pub fn put(key: &str, value: &str) -> Command {
    let put = Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Update::Set(Bytes::copy_from_slice(value.as_bytes())),
        lease: Update::Set(0),
        previous: Previous::Omit,
    };
    Command::Txn(Txn { then: vec![Op::Put(put)], ..Txn::default() })
}
