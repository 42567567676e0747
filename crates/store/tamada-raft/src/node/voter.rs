//! Starts and stops a node. It has its own thread and runtime, so that a busy agent cannot delay its responses.

use std::path::PathBuf;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

use super::network::{self, Network};
use super::rpc::RpcHandler;
use super::status::Contacts;
use super::{LocalNode, Node, divergence, event_log, join, lease_expiry, promotion, registry, relocate, superseded};
use crate::address_book::AddressBook;
use crate::client::Client;
use crate::consensus::{self, LeaderQuorum, Proposer, Raft, Ticker};
use crate::disk::{self, Disk, Health, Identity as Kept};
use crate::notify_test;
use crate::peers::Peers;
use crate::remote::{Discovery, RemoteClient};
use crate::transport::{BindError, Identity, Listener, Role, Security};

/// Opening verifies the file, which takes well under a second on a working disk.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Every acknowledged write is on disk, so a file that was not closed loses nothing.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The validated `raft` section of the configuration. Addresses are `host:port`.
#[derive(Clone, Debug, Default)]
pub struct VoterConfig {
    /// Shown in the status.
    pub name: Option<String>,
    /// Where the keys of its cluster are. Names are unique only among the nodes with one prefix.
    pub key_prefix: Option<String>,
    /// Admits the node once without an invitation, and lets the Raft leader promote it.
    pub join_id: Option<String>,
    pub never_bootstraps: bool,
    /// The process runs no database, so the node leads only while no other can.
    pub is_witness: bool,
    /// While this file exists, a node without partners ignores `never_bootstraps`. A node with a store deletes it.
    pub bootstrap_permit: Option<PathBuf>,
    pub data_dir: PathBuf,
    /// The address at which other nodes reach this one.
    pub self_addr: String,
    /// The address to listen on, if it differs from `self_addr`.
    pub bind_addr: Option<String>,
    pub partner_addrs: Vec<String>,
    pub security: Security,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used. The message says why, and what to do.
    #[error("{0}")]
    Storage(String),
    #[error("{0}")]
    Superseded(String),
    #[error(transparent)]
    Listen(#[from] BindError),
    #[error("could not start a thread for the DCS: {0}")]
    Thread(std::io::Error),
    #[error("the DCS's thread exited during startup")]
    Panicked,
}

/// Why a node does not run, by whether another start can help.
#[derive(Clone, Debug, thiserror::Error)]
pub enum VoterFailure {
    /// `store recover` has replaced its store, so it never starts with this data again.
    #[error("{0}")]
    Superseded(String),
    #[error("{0}")]
    Other(String),
}

impl From<StartError> for VoterFailure {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Superseded(reason) => Self::Superseded(reason),
            StartError::Storage(_) | StartError::Listen(_) | StartError::Thread(_) | StartError::Panicked => {
                Self::Other(error.to_string())
            }
        }
    }
}

/// A running node, which may also be a learner. Dropping it stops the node.
pub struct Voter {
    client: Client,
    ended: watch::Receiver<Option<VoterFailure>>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Voter {
    /// Starts the node, and returns when it is listening.
    pub fn start(config: VoterConfig) -> Result<Self, StartError> {
        let (ready, started) = std::sync::mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        let (end_sender, ended) = watch::channel(None);
        let folder = config.data_dir.clone();
        let thread = std::thread::Builder::new().name("store".to_owned());
        let book = Arc::new(AddressBook::new(config.partner_addrs.clone(), Some(folder.clone())));
        let live = move || StoreThread { config, ready, stop: stopped, ended: end_sender, current: None, book }.run();
        let thread = thread.spawn(live).map_err(StartError::Thread)?;
        let client = started.recv_timeout(OPEN_TIMEOUT).map_err(|error| match error {
            RecvTimeoutError::Timeout => StartError::Storage(format!(
                "the DCS in {} did not open within {} s: check that disk",
                folder.display(),
                OPEN_TIMEOUT.as_secs()
            )),
            RecvTimeoutError::Disconnected => StartError::Panicked,
        })??;
        Ok(Self { client, ended, stop: Some(stop), thread: Some(thread) })
    }

    /// A client that uses this node directly, and the other voters after this node has stopped.
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Receives the error if the node stops by itself.
    pub fn ended(&self) -> watch::Receiver<Option<VoterFailure>> {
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
            // The panic hook has already reported a panic.
            let _ = thread.join();
        }
    }
}

type Ready = std::sync::mpsc::Sender<Result<Client, StartError>>;

/// What the store's thread keeps when a diverged node is replaced with an empty one.
struct StoreThread {
    config: VoterConfig,
    ready: Ready,
    stop: oneshot::Receiver<()>,
    ended: watch::Sender<Option<VoterFailure>>,
    /// `None` until the first node has started.
    current: Option<watch::Sender<LocalNode>>,
    book: Arc<AddressBook>,
}

enum End {
    Stopped,
    Failed(VoterFailure),
    /// With the addresses of the majority.
    Diverged(Vec<String>),
}

impl StoreThread {
    fn run(mut self) {
        tamada_os::protection::share_priority();
        let failure = loop {
            match self.run_node() {
                Ok(End::Stopped | End::Failed(_)) => return,
                Ok(End::Diverged(majority)) => match self.prepare_rejoin(majority) {
                    Ok(()) => {}
                    Err(failure) => break failure,
                },
                Err(error) if self.current.is_none() => return drop(self.ready.send(Err(error))),
                Err(error) => break error.into(),
            }
        };
        tracing::error!("{failure}");
        self.ended.send_replace(Some(failure));
    }

    fn prepare_rejoin(&mut self, mut majority: Vec<String>) -> Result<(), VoterFailure> {
        let VoterConfig { self_addr, data_dir, partner_addrs, .. } = &mut self.config;
        let kept = disk::set_aside(data_dir).map_err(|error| {
            VoterFailure::Other(format!(
                "{self_addr} could not set its diverged DCS data aside ({error}): stop it, move {} away, and start it",
                data_dir.display()
            ))
        })?;
        tracing::warn!("{self_addr} keeps its former DCS data in {}, and rejoins", kept.display());
        majority.retain(|address| !partner_addrs.contains(address));
        partner_addrs.append(&mut majority);
        Ok(())
    }

    /// Each node has a runtime of its own, so that none of its tasks and connections outlives it.
    fn run_node(&mut self) -> Result<End, StartError> {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().thread_keep_alive(Duration::MAX).build().map_err(StartError::Thread)?;
        // Tokio panics if its blocking pool is empty and the host refuses a thread, and each dial uses that pool.
        runtime.spawn_blocking(|| ());
        let end = runtime.block_on(self.serve());
        // Do not wait for tasks that hang on a dead disk.
        runtime.shutdown_background();
        end
    }

    async fn serve(&mut self) -> Result<End, StartError> {
        let notify_test = self.current.as_ref().map(|current| current.borrow().node.notify_test.clone());
        let (node, listening) = begin(self.config.clone(), notify_test.unwrap_or_default()).await?;
        let node_ended = watch::Sender::new(None);
        let local = LocalNode { node: node.clone(), runtime: Handle::current(), ended: node_ended.subscribe() };
        let tasks = [
            tokio::spawn(listening),
            tokio::spawn(network::run_ticker(node.clone())),
            tokio::spawn(join::stay_joined(node.clone())),
            tokio::spawn(join::maintain_cluster(node.clone())),
            tokio::spawn(registry::stay_registered(node.clone(), self.book.clone())),
            tokio::spawn(promotion::promote_learners(node.clone())),
            tokio::spawn(relocate::find_moved_members(node.clone())),
            tokio::spawn(lease_expiry::expire_leases(node.clone())),
            tokio::spawn(event_log::log_changes(node.clone())),
        ];
        if let Some(current) = &self.current {
            current.send_replace(local);
        } else {
            let others = RemoteClient::new(self.book.clone(), Discovery::On, node.config.security.clone());
            let current = self.current.insert(watch::Sender::new(local));
            // If the caller has given up, `stop` is closed too.
            let _ = self.ready.send(Ok(Client::local(current.subscribe(), others)));
        }
        let end = tokio::select! {
            _ = &mut self.stop => End::Stopped,
            reason = failed(&node) => End::Failed(VoterFailure::Other(reason)),
            reason = superseded::detect(&node) => End::Failed(VoterFailure::Superseded(reason)),
            majority = divergence::detect(&node) => End::Diverged(majority),
        };
        let reason = match &end {
            End::Stopped => None,
            End::Failed(failure) => {
                self.ended.send_replace(Some(failure.clone()));
                Some(failure.clone())
            }
            End::Diverged(majority) => Some(VoterFailure::Other(format!(
                "{} has applied another history than the voters {}, which agree: it stops serving its keys",
                node.config.self_addr,
                majority.join(", ")
            ))),
        };
        if let Some(reason) = reason {
            tracing::error!("{reason}");
            node_ended.send_replace(Some(reason));
        }
        for task in tasks {
            task.abort();
        }
        // Run both together: openraft's shutdown waits for the disk, and only closing the disk ends a wait for space.
        // An error means that openraft has already stopped.
        let closed = async { tokio::join!(node.raft.shutdown(), node.disk.close()) };
        if tokio::time::timeout(CLOSE_TIMEOUT, closed).await.is_err() {
            tracing::warn!("the DCS stops without closing its file: {}", node.unavailable_reason());
        }
        Ok(end)
    }
}

async fn begin(
    mut config: VoterConfig,
    notify_test: Arc<OnceLock<notify_test::Handler>>,
) -> Result<(Arc<Node>, impl Future<Output = ()>), StartError> {
    let disk = Disk::open(&config.data_dir).map_err(StartError::Storage)?;
    let set_aside = disk::last_set_aside(&config.data_dir);
    // Its store runs elsewhere, even if its configuration names no partner.
    config.never_bootstraps |= set_aside.is_some();
    let stored = identify(&disk, &config).await.map_err(StartError::Storage)?;
    let (log, machine) = consensus::open(&disk).map_err(StartError::Storage)?;
    let membership = consensus::stored_membership(log.clone(), machine.clone()).await.map_err(StartError::Storage)?;
    // This comes before the bind, so that nodes that start together do not wait for each other's answers.
    if let Err(reason) = superseded::check_at_start(&disk, &config, &membership).await {
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, disk.close()).await;
        return Err(StartError::Superseded(reason));
    }
    let address = config.bind_addr.as_deref().unwrap_or(&config.self_addr);
    let listener = Listener::bind(address, &config.security).await?;
    let identity = identity_source(&disk, &config);
    let peers = Arc::new(Peers::new(config.security.clone(), identity.clone()));
    let contacts = Arc::new(Contacts::default());
    let quorum = LeaderQuorum::default();
    let divergence = Arc::new(divergence::Divergence::default());
    let network = Network {
        peers: peers.clone(),
        contacts: contacts.clone(),
        quorum: quorum.clone(),
        log: log.clone(),
        divergence: divergence.clone(),
    };
    let raft = Raft::new(stored.node, consensus::raft_config(), network, log.clone(), machine.clone());
    let raft = raft.await.map_err(|error| StartError::Storage(format!("could not start the DCS: {error}")))?;
    let proposer = Proposer::start(raft.clone());
    let ticker = Ticker::new(raft.clone(), stored.node, disk.clone(), log.clone(), proposer.clone(), quorum);
    tokio::spawn(consensus::limit_log_size(raft.clone(), log.clone(), machine.clone()));
    let node_slot = Arc::new(OnceLock::new());
    let listening = listener.serve(Arc::new(RpcHandler(node_slot.clone(), identity)));
    let node = Arc::new(Node {
        me: stored.node,
        config,
        raft,
        proposer,
        ticker,
        log,
        machine,
        disk,
        peers,
        contacts,
        callers: relocate::Callers::default(),
        changing: tokio::sync::Mutex::default(),
        has_joined: false.into(),
        join_error: Mutex::default(),
        seed_warning: Mutex::default(),
        predecessor: Mutex::default(),
        divergence,
        set_aside,
        notify_test,
    });
    // This cannot fail, because the slot was created above.
    let _ = node_slot.set(node.clone());
    Ok((node, listening))
}

/// Returns the stored identity, after updating its address if `raft.self_addr` has changed.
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
            knows_extensions: true,
        }
    })
}

/// Resolves with the reason when the disk or openraft has failed.
async fn failed(node: &Node) -> String {
    let mut health = node.disk.health();
    loop {
        if let Health::Failed(reason) = &*health.borrow_and_update() {
            return reason.clone();
        }
        tokio::select! {
            biased;
            Ok(()) = health.changed() => {}
            () = consensus::stopped(&node.raft) => break,
        }
    }
    match &node.raft.metrics().borrow().running_state {
        Err(fatal) => format!("the DCS's voter stopped: {fatal}"),
        Ok(()) => "the DCS's voter stopped".to_owned(),
    }
}
