//! The client API of the store. A client uses either the voter in this process or the addresses of remote voters.
//!
//! Each call takes a total timeout. A write that was sent but not answered is [`Submitted::Indeterminate`]: it may have
//! been applied, or may be applied later.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tamada_net::tls::Fingerprint;
use tokio::sync::{mpsc, watch};

use crate::address_book::AddressBook;
use crate::node::{LocalNode, VoterLink};
use crate::remote::{Discovery, RemoteClient};
use crate::request::{Failure, Reply, Request};
use crate::transport::{Detail, Security};
use crate::{Change, Command, KeyValue, Keys, LeaseId, LeaseView, Outcome, Range, RangeReply, Refusal, Revision, Txn};

/// A handle to the store. Clones share its connections, and it can be used from any runtime.
#[derive(Clone)]
pub struct Client {
    /// The node in this process, which is used while it runs. Another one takes its place when it rejoins.
    local: Option<watch::Receiver<LocalNode>>,
    remote: RemoteClient,
    /// Why the node that this process should run did not start.
    start_failure: Option<Arc<str>>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Submitted {
    /// The write is committed, with this outcome.
    Done(Outcome),
    /// The write was sent, but its outcome is unknown.
    Indeterminate(String),
    /// The write was certainly not applied.
    Failed(StoreError),
}

/// Why a request failed, classified by what the caller should do.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StoreError {
    /// No quorum answered in time. Retry.
    #[error("{0}")]
    Unreachable(Detail),
    /// The store refused the request. An operator must act.
    #[error("{0}")]
    Refused(Detail),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Consistency {
    /// Reflects every write that was acknowledged before the read began.
    Linearizable,
    /// May be stale, but is never older than this revision.
    AtLeast(Revision),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadReply {
    /// The store's revision at the time of the read.
    pub revision: Revision,
    /// One result for each requested range, all from the same state.
    pub ranges: Vec<Result<RangeReply, Refusal>>,
}

/// A stream of changes. Dropping it cancels the watch.
pub struct KeyWatch {
    pub(crate) start_revision: Revision,
    pub(crate) changes: mpsc::Receiver<Result<Changes, WatchEnd>>,
}

/// What one transaction changed among the watched keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changes {
    pub revision: Revision,
    pub changes: Vec<Change>,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WatchEnd {
    #[error("revisions before {oldest} are compacted")]
    Compacted { oldest: Revision },
    #[error("{0}")]
    Lost(String),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MemberChange {
    /// Invites the node at this address to join as a learner.
    Add { address: String },
    /// Removes a member, whether or not it is reachable.
    Remove { address: String },
    /// Promotes a learner to a voter.
    Promote { address: String },
}

/// The status of the store as one node sees it. The member list comes from the Raft leader, if it answers.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct StoreStatus {
    /// The cluster ID, chosen at bootstrap. It is 0 before that.
    #[prost(fixed64, tag = "1")]
    pub cluster: u64,
    /// The address of the reporting node.
    #[prost(string, tag = "2")]
    pub address: String,
    #[prost(fixed64, tag = "3")]
    pub node: u64,
    #[prost(string, optional, tag = "4")]
    pub leader: Option<String>,
    #[prost(uint64, tag = "5")]
    pub term: u64,
    #[prost(uint64, tag = "6")]
    pub revision: Revision,
    /// The last log index applied on the reporting node.
    #[prost(uint64, tag = "7")]
    pub applied: u64,
    /// The last log index included in its snapshot.
    #[prost(uint64, tag = "8")]
    pub snapshot: u64,
    #[prost(uint64, tag = "9")]
    pub disk_bytes: u64,
    /// Whether the reporting node is in contact with a majority of the voters.
    #[prost(bool, tag = "10")]
    pub quorum: bool,
    #[prost(message, repeated, tag = "11")]
    pub members: Vec<MemberStatus>,
    /// Addresses that were invited and have not joined yet.
    #[prost(string, repeated, tag = "12")]
    pub invited: Vec<String>,
    /// The nodes that `store recover` has invited, and that have neither joined nor been replaced.
    #[prost(message, repeated, tag = "18")]
    pub former: Vec<MemberStatus>,
    /// Messages for the operator.
    #[prost(string, repeated, tag = "13")]
    pub warnings: Vec<String>,
    /// Why the reporting node cannot write. It is also one of the warnings, and the node then has no `quorum`.
    #[prost(string, optional, tag = "14")]
    pub disk_problem: Option<String>,
    /// The reporting node reaches a majority of the voters, but not the Raft leader.
    #[prost(bool, tag = "15")]
    pub is_cut_off: bool,
    /// The voters from whose history the reporting node differs. It is also one of the warnings.
    #[prost(string, optional, tag = "17")]
    pub difference: Option<String>,
    /// The program and the libraries that an update has replaced under the reporting node.
    #[prost(string, repeated, tag = "16")]
    pub replaced: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MemberStatus {
    /// The `name` in the node's configuration, also while it is down. `None` if it has none, or runs an older release.
    #[prost(string, optional, tag = "6")]
    pub name: Option<String>,
    /// Where the keys of its cluster are, if it has said so.
    #[prost(string, optional, tag = "7")]
    pub key_prefix: Option<String>,
    #[prost(string, tag = "1")]
    pub address: String,
    #[prost(fixed64, tag = "2")]
    pub node: u64,
    #[prost(bool, tag = "3")]
    pub voter: bool,
    /// The time since the Raft leader's last contact with this member. `None` if there was none, or there is no leader.
    #[prost(uint64, optional, tag = "4")]
    pub last_contact_ms: Option<u64>,
    /// The number of log entries that the member has not acknowledged, if known.
    #[prost(uint64, optional, tag = "5")]
    pub behind: Option<u64>,
}

impl MemberStatus {
    /// Several times the pause between a member's replies to an idle Raft leader.
    const CONTACT_TIMEOUT: Duration = Duration::from_secs(3);

    pub fn last_contact(&self) -> Option<Duration> {
        self.last_contact_ms.map(Duration::from_millis)
    }

    pub fn is_in_contact(&self) -> bool {
        self.last_contact().is_some_and(|ago| ago < Self::CONTACT_TIMEOUT)
    }
}

/// A member that had applied another history than the majority, and has copied the store again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rejoin {
    /// Its address and name.
    pub node: String,
    /// Where it keeps its former store.
    pub directory: String,
    /// The Unix time at which it left, by its clock.
    pub at: u64,
}

/// The status of the node in this process, from local knowledge only.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalStatus {
    pub cluster: u64,
    pub node: u64,
    pub term: u64,
    pub revision: Revision,
    /// Whether the node is in contact with a majority of the voters.
    pub quorum: bool,
}

impl Client {
    pub(crate) fn local(node: watch::Receiver<LocalNode>, others: RemoteClient) -> Self {
        Self { local: Some(node), remote: others, start_failure: None }
    }

    fn node(&self) -> Option<LocalNode> {
        self.local.as_ref().map(|node| node.borrow().clone())
    }

    fn running_node(&self) -> Option<LocalNode> {
        self.node().filter(LocalNode::is_running)
    }

    /// A client of the voters at these addresses (`host:port`). It connects on demand, on the caller's runtime.
    pub fn remote(addresses: Vec<String>, security: Security) -> Self {
        let book = Arc::new(AddressBook::new(addresses, None));
        Self { local: None, remote: RemoteClient::new(book, Discovery::Off, security), start_failure: None }
    }

    /// Like [`Client::remote`], but it also uses the nodes that the store has now, and remembers them in `directory`.
    pub fn from_seeds(seeds: Vec<String>, directory: Option<PathBuf>, security: Security) -> Self {
        let book = Arc::new(AddressBook::new(seeds, directory));
        Self { local: None, remote: RemoteClient::new(book, Discovery::On, security), start_failure: None }
    }

    /// Moves requests and watches away from the voter on a silent host, which has these names and addresses.
    pub fn leave_host(&self, names: &[String]) {
        self.remote.leave_host(names);
    }

    /// Executes a transaction at most once.
    pub async fn submit(&self, txn: Txn, timeout: Duration) -> Submitted {
        self.write(Command::Txn(txn), timeout).await
    }

    /// Renews the lease without a flush, if the key is attached to it. **The result counts only if the caller's lease is
    /// still running when it arrives:** an ended lease may be expiring already.
    pub async fn extend(&self, key: Bytes, lease: LeaseId, timeout: Duration) -> Result<(), StoreError> {
        self.age(Request::Extend { key, lease }, timeout).await.map(drop)
    }

    /// Whether no extension of this key, for this TTL, was still running when the call began.
    pub async fn rules_out_extension(&self, key: Bytes, ttl: Duration, timeout: Duration) -> bool {
        self.age(Request::ExtensionAge { keys: vec![key], enough: ttl }, timeout).await.is_ok_and(|age| age >= ttl)
    }

    /// When the voter in this process last confirmed an extension of the key. Sends no request.
    pub fn extended_at(&self, key: &[u8]) -> Option<Duration> {
        self.running_node()?.extended_at(key)
    }

    async fn age(&self, request: Request, timeout: Duration) -> Result<Duration, StoreError> {
        let response = match self.running_node().filter(LocalNode::knows_voters) {
            Some(node) => node.request(request, timeout).await,
            None => self.remote.request(request, timeout).await,
        };
        match response {
            Ok(Reply::Age(age)) => Ok(age),
            other => Err(StoreError::from_response(other)),
        }
    }

    /// Discards the history before this revision.
    pub async fn compact(&self, before: Revision, timeout: Duration) -> Submitted {
        self.write(Command::Compact(before), timeout).await
    }

    pub async fn read(
        &self,
        ranges: Vec<Range>,
        consistency: Consistency,
        timeout: Duration,
    ) -> Result<ReadReply, StoreError> {
        match self.request(Request::Read { ranges, consistency }, timeout).await {
            Ok(Reply::Read(read)) => Ok(read),
            other => Err(StoreError::from_response(other)),
        }
    }

    /// The lease as the Raft leader sees it now, or `None` if it does not exist.
    pub async fn lease(&self, id: LeaseId, timeout: Duration) -> Result<Option<LeaseView>, StoreError> {
        match self.request(Request::Lease(id), timeout).await {
            Ok(Reply::Lease(lease)) => Ok(lease),
            other => Err(StoreError::from_response(other)),
        }
    }

    pub async fn leases(&self, timeout: Duration) -> Result<Vec<LeaseId>, StoreError> {
        match self.request(Request::Leases, timeout).await {
            Ok(Reply::Leases(leases)) => Ok(leases),
            other => Err(StoreError::from_response(other)),
        }
    }

    /// Sends no request. Returns `None` if this process has no node, or its node is excluded from the Raft cluster.
    pub fn local_status(&self) -> Option<LocalStatus> {
        self.running_node()?.local_status()
    }

    /// The keys as the node in this process has them, however outdated. Needs no majority, and sends no request.
    pub fn local_copy(&self, keys: Keys) -> Vec<KeyValue> {
        self.node().map(|node| node.stored(keys)).unwrap_or_default()
    }

    /// The members that have rejoined because they had diverged, as far as the node in this process knows.
    pub fn rejoins(&self) -> Vec<Rejoin> {
        self.running_node().map(|node| node.rejoins()).unwrap_or_default()
    }

    /// Lets the node in this process answer [`crate::notify_test::request`]. The first handler stays.
    pub fn on_notify_test(&self, handler: crate::notify_test::Handler) {
        if let Some(node) = self.node() {
            node.on_notify_test(handler);
        }
    }

    /// Whether the node in this process is outside the store, and cannot join without an operator. Sends no request.
    pub fn is_refused(&self) -> bool {
        self.node().is_some_and(|node| node.is_refused())
    }

    /// Whether a node refuses this host's certificate, because the host was removed or replaced.
    pub async fn is_own_certificate_revoked(&self) -> bool {
        self.remote.is_own_certificate_revoked().await
    }

    /// Completes when the node in this process has this certificate as revoked. Without a node it never does.
    pub async fn until_revoked(&self, certificate: Fingerprint) {
        match self.node() {
            Some(node) => node.until_revoked(certificate).await,
            None => std::future::pending().await,
        }
    }

    /// Why the node in this process does not take part in the store now. Sends no request.
    pub fn local_problem(&self) -> Option<String> {
        self.local_failure().or_else(|| self.node()?.problem())
    }

    /// Whether the disk is the cause of [`Client::local_problem`].
    pub fn has_disk_problem(&self) -> bool {
        self.node().is_some_and(|node| node.has_disk_problem())
    }

    /// Why the node in this process has not started, or has ended. Only a restart of the process ends that.
    pub fn local_failure(&self) -> Option<String> {
        let ended = || self.node().filter(|node| !node.is_running())?.problem();
        self.start_failure.as_deref().map(str::to_owned).or_else(ended)
    }

    /// For the client that takes the place of a node that did not start.
    pub fn after_failed_start(self, reason: &str) -> Self {
        Self { start_failure: Some(reason.into()), ..self }
    }

    /// Whether the node in this process has a sign of `store recover`. Sends no request.
    pub fn may_be_recovered(&self) -> bool {
        self.node().is_some_and(|node| node.may_be_recovered())
    }

    /// Measures the links from the node in this process to the other voters. Empty without such a node.
    pub async fn links(&self) -> Vec<VoterLink> {
        let Some(node) = self.running_node() else { return Vec::new() };
        node.links().await
    }

    pub async fn status(&self, timeout: Duration) -> Result<StoreStatus, StoreError> {
        match self.request(Request::Status, timeout).await {
            Ok(Reply::Status(status)) => Ok(status),
            other => Err(StoreError::from_response(other)),
        }
    }

    /// Changes the membership. Returns a description of the change for the operator.
    pub async fn change(&self, change: MemberChange, timeout: Duration) -> Result<String, StoreError> {
        match self.request(Request::Change(change), timeout).await {
            Ok(Reply::Message(text)) => Ok(text),
            other => Err(StoreError::from_response(other)),
        }
    }

    /// Watches these keys, starting at revision `from`, or after the current revision if it is `None`.
    pub async fn watch(&self, keys: Keys, from: Option<Revision>, timeout: Duration) -> Result<KeyWatch, StoreError> {
        let Some(node) = self.running_node() else { return self.remote.watch(keys, from, timeout).await };
        match node.watch(keys.clone(), from).await {
            Err(StoreError::Unreachable(_)) if !self.remote.has_no_addresses() => {
                Ok(node.until_participating(self.remote.watch(keys, from, timeout).await?))
            }
            begun => begun,
        }
    }

    async fn write(&self, command: Command, timeout: Duration) -> Submitted {
        match self.request(Request::Submit(command), timeout).await {
            Ok(Reply::Outcome(outcome)) => Submitted::Done(outcome),
            Err(Failure::Indeterminate(reason)) => Submitted::Indeterminate(reason),
            other => Submitted::Failed(StoreError::from_response(other)),
        }
    }

    async fn request(&self, request: Request, timeout: Duration) -> Result<Reply, Failure> {
        match self.running_node() {
            Some(node) => node.request(request, timeout).await,
            None => self.remote.request(request, timeout).await,
        }
    }
}

impl StoreError {
    /// The error for a response that is a failure or has an unexpected type.
    fn from_response(response: Result<Reply, Failure>) -> Self {
        match response {
            Ok(_) => Self::Refused("the DCS returned an unexpected response".to_owned().into()),
            Err(Failure::Store(error)) => error,
            Err(Failure::Indeterminate(reason)) => Self::Unreachable(reason.into()),
            Err(Failure::NotLeader) => Self::Unreachable("the DCS has no Raft leader".to_owned().into()),
        }
    }
}

impl KeyWatch {
    /// The store's revision when the watch started.
    pub fn start_revision(&self) -> Revision {
        self.start_revision
    }

    pub(crate) fn ended(end: WatchEnd) -> Self {
        let (sender, changes) = mpsc::channel(1);
        // This cannot fail: the channel has one free slot and the receiver exists.
        let _ = sender.try_send(Err(end));
        Self { start_revision: 0, changes }
    }

    /// Waits for the next changes. Cancel-safe.
    pub async fn next(&mut self) -> Result<Changes, WatchEnd> {
        let ended = || Err(WatchEnd::Lost("the DCS was closed".to_owned()));
        self.changes.recv().await.unwrap_or_else(ended)
    }
}
