//! A node's life: opened, bound, started, and stopped; on a thread and a runtime of its own, so that nothing which keeps
//! the agent busy keeps its voter from answering.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;

use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

use super::network::{self, Network};
use super::rpc::RpcHandler;
use super::status::Contacts;
use super::{LocalNode, Node, event_log, join, lease_expiry};
use crate::client::Client;
use crate::consensus::{self, LeaderQuorum, Proposer, Raft, Ticker};
use crate::disk::{Disk, Health, Identity as Kept};
use crate::peers::Peers;
use crate::remote::RemoteClient;
use crate::transport::{Identity, Listener, Role, Security};

/// How a node of the store is set up (the `raft` section, checked). Addresses are `host:port`.
#[derive(Clone, Debug)]
pub struct VoterConfig {
    pub data_dir: PathBuf,
    /// How the others reach this node, and its name among them.
    pub self_addr: String,
    /// Where it listens, if not there.
    pub bind_addr: Option<String>,
    pub partner_addrs: Vec<String>,
    pub security: Security,
}

/// A running node. Stops when dropped.
pub struct Voter {
    client: Client,
    ended: watch::Receiver<Option<String>>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Voter {
    /// Returns when the node can be reached. The error is the sentence for the operator.
    pub fn start(config: VoterConfig) -> Result<Self, String> {
        let (ready, started) = std::sync::mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        let (end_sender, ended) = watch::channel(None);
        let thread = std::thread::Builder::new().name("store".to_owned());
        let live = move || match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                runtime.block_on(run(config, ready, stopped, end_sender));
                // What hangs on a dead disk is not waited for.
                runtime.shutdown_background();
            }
            Err(error) => drop(ready.send(Err(format!("no runtime for the store can be started: {error}")))),
        };
        let thread = thread.spawn(live).map_err(|error| format!("no thread for the store can be started: {error}"))?;
        let client = started.recv().unwrap_or_else(|_| Err("the store's thread ended at once".to_owned()))?;
        Ok(Self { client, ended, stop: Some(stop), thread: Some(thread) })
    }

    /// The way to the store through this node, without a network hop to it. When the node has ended, it leads through the
    /// others.
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Why the node had to end by itself, once it has.
    pub fn ended(&self) -> watch::Receiver<Option<String>> {
        self.ended.clone()
    }

    /// Returns when the node has stopped and its file is closed.
    pub async fn stop(self) {
        let mut ended = self.ended.clone();
        drop(tokio::task::spawn_blocking(move || drop(self)).await);
        while ended.changed().await.is_ok() {}
    }
}

impl Drop for Voter {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // A panic was told where it happened.
            let _ = thread.join();
        }
    }
}

type Ready = std::sync::mpsc::Sender<Result<Client, String>>;

async fn run(
    config: VoterConfig,
    ready: Ready,
    stop: oneshot::Receiver<()>,
    end_sender: watch::Sender<Option<String>>,
) {
    let (node, listening) = match begin(config).await {
        Ok(begun) => begun,
        Err(reason) => return drop(ready.send(Err(reason))),
    };
    let local = LocalNode { node: node.clone(), runtime: Handle::current(), ended: end_sender.subscribe() };
    let others = RemoteClient::new(node.config.partner_addrs.clone(), node.config.security.clone());
    let tasks = [
        tokio::spawn(listening),
        tokio::spawn(network::run_ticker(node.clone())),
        tokio::spawn(join::stay_joined(node.clone())),
        tokio::spawn(join::maintain_cluster(node.clone())),
        tokio::spawn(lease_expiry::expire_leases(node.clone())),
        tokio::spawn(event_log::log_changes(node.clone())),
    ];
    if ready.send(Ok(Client::local(local, others))).is_ok() {
        tokio::select! {
            _ = stop => {}
            reason = failed(&node) => {
                tracing::error!("{reason}");
                end_sender.send_replace(Some(reason));
            }
        }
    }
    for task in tasks {
        task.abort();
    }
    // The consensus waits for the disk, and a full disk must not hold us up. An error says that it has stopped already.
    let (_, ()) = tokio::join!(node.raft.shutdown(), node.disk.close());
}

async fn begin(config: VoterConfig) -> Result<(Arc<Node>, impl Future<Output = ()>), String> {
    let disk = Disk::open(&config.data_dir)?;
    let stored = identify(&disk, &config).await?;
    let address = config.bind_addr.as_deref().unwrap_or(&config.self_addr);
    let listener = Listener::bind(address, &config.security).await?;
    let identity = identity_source(&disk, &config);
    let peers = Arc::new(Peers::new(config.security.clone(), identity.clone()));
    let contacts = Arc::new(Contacts::default());
    let quorum = LeaderQuorum::default();
    let network = Network { peers: peers.clone(), contacts: contacts.clone(), quorum: quorum.clone() };
    let (log, machine) = consensus::open(&disk)?;
    let raft = Raft::new(stored.node, consensus::raft_config(), network, log.clone(), machine.clone());
    let raft = raft.await.map_err(|error| format!("the store could not be started: {error}"))?;
    let proposer = Proposer::start(raft.clone());
    let ticker = Ticker::new(raft.clone(), stored.node, disk.clone(), quorum);
    tokio::spawn(consensus::limit_log_size(raft.clone(), log, machine.clone()));
    let node_slot = Arc::new(OnceLock::new());
    let listening = listener.serve(Arc::new(RpcHandler(node_slot.clone(), identity)));
    let node = Arc::new(Node {
        me: stored.node,
        config,
        raft,
        proposer,
        ticker,
        machine,
        disk,
        peers,
        contacts,
        changing: tokio::sync::Mutex::default(),
        join_error: Mutex::default(),
    });
    // It was created here, and nobody else has filled it.
    let _ = node_slot.set(node.clone());
    Ok((node, listening))
}

/// Who we are. The number is the disk's; the address may be a new one.
async fn identify(disk: &Disk, config: &VoterConfig) -> Result<Kept, String> {
    let stored = disk.identity();
    if stored.address == config.self_addr {
        return Ok(stored);
    }
    let stored = Kept { address: config.self_addr.clone(), ..stored };
    let failed = |error| format!("{}: {error}", config.data_dir.display());
    disk.set_identity(stored.clone()).await.map_err(failed)?;
    Ok(stored)
}

fn identity_source(disk: &Disk, config: &VoterConfig) -> Arc<dyn Fn() -> Identity + Send + Sync> {
    let (disk, address) = (disk.clone(), config.self_addr.clone());
    Arc::new(move || {
        let stored = disk.identity();
        Identity {
            role: Role::Voter,
            cluster: stored.cluster,
            node: stored.node,
            address: address.clone(),
            software: concat!("tamada ", env!("CARGO_PKG_VERSION")).to_owned(),
        }
    })
}

/// Resolves when the node cannot go on.
async fn failed(node: &Node) -> String {
    let mut health = node.disk.health();
    let mut metrics = node.raft.metrics();
    loop {
        if let Health::Failed(reason) = &*health.borrow_and_update() {
            return reason.clone();
        }
        if let Err(fatal) = &metrics.borrow_and_update().running_state {
            return format!("the store's voter stopped: {fatal}");
        }
        tokio::select! {
            _ = health.changed() => {}
            changed = metrics.changed() => if changed.is_err() { return "the store's voter stopped".to_owned() },
        }
    }
}
