//! One node of the store, a voter or a learner, and how it serves client requests.
//!
//! A client need not know the leader: `routing` takes the request there. A write is never sent twice. If its response
//! is lost, the result is `Failure::Indeterminate`.

mod divergence;
mod event_log;
mod extension;
mod forwarded_read;
mod join;
mod lease_expiry;
mod links;
mod lone_node;
mod members;
mod network;
mod predecessor;
mod promotion;
mod registry;
mod relocate;
mod revoked;
mod routing;
mod rpc;
mod status;
mod superseded;
mod voter;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use openraft::error::{CheckIsLeaderError, ClientWriteError, RaftError};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::check_timer::next_check;
use crate::client::{Consistency, KeyWatch, LocalStatus, ReadReply, Rejoin, StoreError, WatchEnd};
use crate::clock;
use crate::consensus::{LogStore, Proposer, Raft, StateMachine, Ticker};
use crate::disk::Disk;
use crate::keyspace::validate_txn;
use crate::peers::Peers;
use crate::request::{Failure, Hop, Reply, Request, RequestEnvelope};
use crate::{Command, KeyValue, Keys, Outcome, Range, Revision, notify_test};

pub use links::VoterLink;
pub(crate) use registry::former_key;
pub use revoked::REVOKED_CERTIFICATES;
pub use status::even_count_advice;
pub use voter::{StartError, Voter, VoterConfig, VoterFailure};

use status::{Contacts, Leader};

/// The delay before retrying a request that did not reach the leader, unless a new leader is known sooner.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const PARTICIPATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of changes queued for a watch, in addition to the state machine's queue.
const WATCH_QUEUE: usize = 16;
const STOPPED: &str = "the DCS's voter in this process was stopped";

pub(crate) struct Node {
    me: u64,
    config: VoterConfig,
    raft: Raft,
    proposer: Proposer,
    ticker: Ticker,
    log: LogStore,
    machine: StateMachine,
    disk: Disk,
    peers: Arc<Peers>,
    contacts: Arc<Contacts>,
    callers: relocate::Callers,
    /// Serializes membership changes.
    changing: tokio::sync::Mutex<()>,
    /// The Raft leader has confirmed this node's membership since its start. Its own log may predate its removal.
    has_joined: AtomicBool,
    /// Why this node cannot join the cluster. Set and cleared by `join`.
    join_error: Mutex<Option<String>>,
    seed_warning: Mutex<Option<String>>,
    predecessor: Mutex<Option<predecessor::Predecessor>>,
    divergence: Arc<divergence::Divergence>,
    /// Where the node has last set a diverged store aside.
    set_aside: Option<PathBuf>,
    notify_test: Arc<OnceLock<notify_test::Handler>>,
}

/// A handle to the node in this process. Requests run on the node's own runtime.
#[derive(Clone)]
pub(crate) struct LocalNode {
    node: Arc<Node>,
    runtime: Handle,
    /// The error that stopped the node, if any. The channel is closed after a regular stop.
    ended: watch::Receiver<Option<VoterFailure>>,
}

impl LocalNode {
    pub fn is_running(&self) -> bool {
        self.ended.has_changed().is_ok() && self.ended.borrow().is_none()
    }

    pub async fn request(&self, request: Request, time_limit: Duration) -> Result<Reply, Failure> {
        let node = self.node.clone();
        let response = self.runtime.spawn(async move { node.run_with_retries(request, time_limit).await }).await;
        response.unwrap_or_else(|_| Err(Failure::Indeterminate(STOPPED.to_owned())))
    }

    pub async fn watch(&self, keys: Keys, from: Option<Revision>) -> Result<KeyWatch, StoreError> {
        let node = self.node.clone();
        let stopped = |_| Err(StoreError::Unreachable(STOPPED.to_owned().into()));
        self.runtime.spawn(async move { node.watch(keys, from) }).await.unwrap_or_else(stopped)
    }

    /// Passes on the changes of another node's watch until this node can serve one again. The other node may be a
    /// distant witness.
    pub fn until_participating(&self, mut remote: KeyWatch) -> KeyWatch {
        let (node, start_revision) = (self.node.clone(), remote.start_revision);
        let (sender, changes) = mpsc::channel(WATCH_QUEUE);
        self.runtime.spawn(async move {
            let forward = async { while sender.send(remote.next().await).await.is_ok() {} };
            tokio::select! {
                () = forward => {}
                () = sender.closed() => {}
                () = node.until_participation_is(true) => {
                    drop(sender.send(Err(WatchEnd::Lost("the local voter takes part again".to_owned()))).await);
                }
            }
        });
        KeyWatch { start_revision, changes }
    }

    pub fn local_status(&self) -> Option<LocalStatus> {
        self.node.local_status()
    }

    pub fn stored(&self, keys: Keys) -> Vec<KeyValue> {
        if self.is_running() { self.node.stored(keys) } else { Vec::new() }
    }

    pub fn rejoins(&self) -> Vec<Rejoin> {
        self.node.rejoins()
    }

    pub fn on_notify_test(&self, handler: notify_test::Handler) {
        self.node.notify_test.get_or_init(|| handler);
    }

    pub fn is_refused(&self) -> bool {
        self.node.is_excluded() && self.node.join_error().is_some()
    }

    /// The recovered node knows it for good. The others see only that the former voters are invited.
    pub fn may_be_recovered(&self) -> bool {
        !self.node.disk.identity().former_partners.is_empty() || !self.node.machine.invited().is_empty()
    }

    /// Whether the disk has failed, is full or hangs.
    pub fn has_disk_problem(&self) -> bool {
        matches!(*self.node.disk.health().borrow(), crate::disk::Health::Failed(_))
            || self.node.disk_problem().is_some()
    }

    pub fn problem(&self) -> Option<String> {
        if !self.is_running() {
            return Some(self.ended.borrow().as_ref().map_or_else(|| STOPPED.to_owned(), ToString::to_string));
        }
        (!self.node.participates()).then(|| self.node.unavailable_reason())
    }
}

impl Node {
    /// Retries an "unreachable" error until the timeout, because a node that has just started or reconnected usually
    /// finds the others within moments.
    async fn run_with_retries(&self, request: Request, time_limit: Duration) -> Result<Reply, Failure> {
        let deadline = clock::boottime() + time_limit;
        loop {
            let time_limit = deadline.saturating_sub(clock::boottime());
            match self.run(RequestEnvelope { request: request.clone(), timeout: time_limit, hop: Hop::First }).await {
                Err(Failure::Store(StoreError::Unreachable(_))) if clock::boottime() + RETRY_INTERVAL < deadline => {
                    sleep(RETRY_INTERVAL).await
                }
                response => return response,
            }
        }
    }

    pub async fn run(&self, envelope: RequestEnvelope) -> Result<Reply, Failure> {
        let sent = Sent::default();
        let deadline = clock::boottime() + envelope.timeout;
        match timeout(envelope.timeout, self.serve(&envelope, deadline, &sent)).await {
            Ok(response) => response,
            Err(_) if sent.get() => {
                Err(Failure::Indeterminate(format!("no answer in time: {}", self.unavailable_reason())))
            }
            Err(_) => Err(unreachable(self.unavailable_reason())),
        }
    }

    async fn serve(&self, envelope: &RequestEnvelope, deadline: Duration, sent: &Sent) -> Result<Reply, Failure> {
        match (&envelope.request, envelope.hop) {
            (Request::Status, Hop::First | Hop::Relayed) => Ok(Reply::Status(self.status().await)),
            (Request::Extend { key, lease }, Hop::First) => self.extend(key, *lease, deadline).await,
            (Request::Extend { key, lease }, _) => self.confirm_extension(key, *lease),
            (Request::ExtensionAge { keys, enough }, Hop::First) => {
                self.extension_age(keys, *enough, deadline).await.map(Reply::Age)
            }
            (Request::ExtensionAge { keys, .. }, _) => self.report_extension(keys),
            (request, Hop::First) => self.via_any(request, deadline, sent).await,
            (request, Hop::Relayed) => self.via_leader(request, deadline, sent).await,
            (Request::Read { ranges, consistency: Consistency::Linearizable }, Hop::Last(Some(follower)))
                if self.is_confirmed_by(follower) =>
            {
                Ok(self.read(ranges))
            }
            (request, Hop::Last(_)) => match self.leader() {
                Leader::Me => self.while_leader(request, sent).await,
                Leader::Other { .. } | Leader::Unknown => Err(Failure::NotLeader),
            },
        }
    }

    /// Whether the Raft cluster runs without this node, so that its state may be stale: it is not a member, it was
    /// refused, it has diverged, or it cannot write.
    fn is_excluded(&self) -> bool {
        let is_out = self.join_error().is_some() && !self.has_live_leader();
        !self.is_member() || is_out || self.divergence.is_outvoted() || self.disk_problem().is_some()
    }

    /// Starts a watch, which ends when this node stops participating in the cluster. Otherwise the watch would wait
    /// forever for changes that the node no longer receives.
    pub fn watch(self: &Arc<Self>, keys: Keys, from: Option<Revision>) -> Result<KeyWatch, StoreError> {
        if !self.participates() {
            return Err(StoreError::Unreachable(self.unavailable_reason().into()));
        }
        let mut watch = self.machine.watch(keys, from);
        let (sender, changes) = mpsc::channel(WATCH_QUEUE);
        let (node, start_revision) = (self.clone(), watch.start_revision());
        tokio::spawn(async move {
            loop {
                let next = tokio::select! {
                    next = watch.next() => next,
                    () = sender.closed() => return,
                    () = node.until_participation_is(false) => Err(WatchEnd::Lost(node.unavailable_reason())),
                };
                let is_last = next.is_err();
                if sender.send(next).await.is_err() || is_last {
                    return;
                }
            }
        });
        Ok(KeyWatch { start_revision, changes })
    }

    fn participates(&self) -> bool {
        self.has_quorum() && !self.is_excluded()
    }

    async fn until_participation_is(&self, wanted: bool) {
        while self.participates() != wanted {
            next_check(PARTICIPATION_CHECK_INTERVAL).await;
        }
    }

    async fn as_leader(&self, request: &Request, sent: &Sent) -> Result<Reply, Failure> {
        match request {
            Request::Submit(command) => self.propose(command.clone(), sent).await,
            Request::Extend { .. } | Request::ExtensionAge { .. } => unreachable!("`serve` routes these to no leader"),
            Request::Read { ranges, consistency: Consistency::Linearizable } => self.read_linearizable(ranges).await,
            Request::Read { ranges, consistency: Consistency::AtLeast(revision) } => {
                self.read_local(ranges, *revision).await
            }
            Request::Lease(id) => self.confirm_leadership().await.map(|()| Reply::Lease(self.machine.lease(*id))),
            Request::Leases => self.confirm_leadership().await.map(|()| Reply::Leases(self.machine.leases())),
            Request::Status => Ok(Reply::Status(self.own_status())),
            Request::Change(change) => {
                self.confirm_leadership().await?;
                sent.set(true);
                self.change(change).await
            }
            Request::Join { node, address } => {
                self.confirm_leadership().await?;
                sent.set(true);
                self.handle_join(*node, address).await
            }
        }
    }

    async fn propose(&self, command: Command, sent: &Sent) -> Result<Reply, Failure> {
        if let Command::Txn(txn) = &command
            && let Err(refusal) = validate_txn(txn)
        {
            // Every voter would reject it, so keep it out of the log.
            return Ok(Reply::Outcome(Outcome { revision: self.machine.revision(), result: Err(refusal) }));
        }
        if self.proposer.is_held() {
            return Err(Failure::NotLeader);
        }
        sent.set(true);
        match self.proposer.propose(command).await {
            Ok(outcome) => Ok(Reply::Outcome(outcome)),
            // The outcome is indeterminate, because openraft returns this error both for an entry that was never
            // appended and for one that was truncated later. A truncated entry can still be committed:
            // 1. This node appends it and replicates it to one follower, then is partitioned.
            // 2. A third node is elected without the entry, and makes this node truncate it.
            // 3. The third node fails before it commits anything. The follower is elected and commits the entry.
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                Err(Failure::Indeterminate("the Raft leader changed before the write was committed".to_owned()))
            }
            Err(error) => Err(Failure::Indeterminate(format!("the DCS's voter stopped: {error}"))),
        }
    }

    async fn read_linearizable(&self, ranges: &[Range]) -> Result<Reply, Failure> {
        self.confirm_leadership().await?;
        Ok(self.read(ranges))
    }

    /// Returns when a majority has confirmed this node's leadership after the call began, and all earlier commits are
    /// applied (Raft's ReadIndex).
    async fn confirm_leadership(&self) -> Result<(), Failure> {
        if !self.has_quorum() {
            // Do not send the ReadIndex heartbeats: they would make the minority believe that it has a leader.
            return Err(unreachable(self.unavailable_reason()));
        }
        match self.raft.ensure_linearizable().await {
            Ok(_) => Ok(()),
            // openraft tries once and waits one second, which proves little on a busy host. The caller retries until
            // its timeout, here or on the new leader.
            Err(RaftError::APIError(
                CheckIsLeaderError::ForwardToLeader(_) | CheckIsLeaderError::QuorumNotEnough(_),
            )) => Err(Failure::NotLeader),
            Err(RaftError::Fatal(fatal)) => Err(unreachable(format!("the DCS's voter stopped: {fatal}"))),
        }
    }

    /// Reads the local state. Fails without a quorum, so that a partitioned node does not serve stale data
    /// indefinitely.
    async fn read_local(&self, ranges: &[Range], at_least: Revision) -> Result<Reply, Failure> {
        if !self.has_quorum() {
            return Err(unreachable(self.unavailable_reason()));
        }
        self.machine.wait_for_revision(at_least).await;
        Ok(self.read(ranges))
    }

    fn read(&self, ranges: &[Range]) -> Reply {
        let (revision, ranges) = self.machine.read(ranges);
        Reply::Read(ReadReply { revision, ranges })
    }
}

/// Whether a write may have reached a node that executes it.
#[derive(Default)]
struct Sent(AtomicBool);

impl Sent {
    fn set(&self, sent: bool) {
        self.0.store(sent, Ordering::Relaxed);
    }

    fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// The failure of an attempt that got no response. Only a request that was not sent may be repeated.
    fn failure(&self, reason: String) -> Failure {
        if self.get() { Failure::Indeterminate(reason) } else { Failure::NotLeader }
    }
}

fn unreachable(reason: String) -> Failure {
    Failure::Store(StoreError::Unreachable(reason.into()))
}
