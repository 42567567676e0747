//! The store, as whoever uses it sees it: near, in a voter of this process, or far, through the addresses of voters.
//!
//! Each call has a time it may use in total. A write that was sent and not answered is [`Submitted::Unclear`]: it may
//! have happened, or may happen yet.

use std::time::Duration;

use tokio::sync::mpsc;

use crate::node::LocalNode;
use crate::remote::RemoteClient;
use crate::request::{Failure, Reply, Request};
use crate::transport::Security;
use crate::{Change, Command, Keys, LeaseId, LeaseView, Outcome, Range, RangeReply, Refusal, Revision, Txn};

/// A way to the store. Clones share it; it can be used from any runtime.
#[derive(Clone)]
pub struct Client(Backend);

#[derive(Clone)]
enum Backend {
    /// Through the voter of this process while it lives, and then through the others.
    Local(LocalNode, RemoteClient),
    Remote(RemoteClient),
}

/// How a write ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Submitted {
    /// A majority has it on disk, and this is what it did.
    Done(Outcome),
    /// Sent, but no clear answer came.
    Indeterminate(String),
    /// Certainly not done.
    Failed(StoreError),
}

/// Why the store could not be used; sorted by what the caller does about it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StoreError {
    /// No answer from a majority in time. Try again.
    #[error("{0}")]
    Unreachable(String),
    /// The store will not do this. An operator must act.
    #[error("{0}")]
    Refused(String),
}

/// Which conditions a reading must meet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Consistency {
    /// Ordered after every write that was acknowledged before we asked.
    Linearizable,
    /// May lag, but is never older than this revision.
    AtLeast(Revision),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadReply {
    /// The newest revision at the moment of reading.
    pub revision: Revision,
    /// One for each range that was asked for, all of one moment.
    pub ranges: Vec<Result<RangeReply, Refusal>>,
}

/// Changes as they happen. Ends when dropped.
pub struct Watch {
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
    #[error("what is older than revision {oldest} is no longer kept")]
    Compacted { oldest: Revision },
    #[error("{0}")]
    Lost(String),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MemberChange {
    /// Lets a node at this address join, as a copy without a vote.
    Add { address: String },
    /// Takes a node out, dead or alive.
    Remove { address: String },
    /// Gives a copy a vote.
    Promote { address: String },
}

/// The store as one node, and through it the consensus leader, sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StoreStatus {
    /// The number of this store, chosen when it was founded; 0: it is not founded yet.
    pub cluster: u64,
    /// Who answers.
    pub address: String,
    pub node: u64,
    pub leader: Option<String>,
    pub term: u64,
    pub revision: Revision,
    /// How far the log is applied on the node that answers.
    pub applied: u64,
    /// How far the last snapshot reaches.
    pub snapshot: u64,
    pub disk_bytes: u64,
    /// The node that answers hears a majority.
    pub quorum: bool,
    pub members: Vec<MemberStatus>,
    /// Addresses that may join and have not come yet.
    pub invited: Vec<String>,
    /// One sentence each, for the operator.
    pub warnings: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberStatus {
    pub address: String,
    pub node: u64,
    pub voter: bool,
    /// How long ago the consensus leader last heard from it; `None`: not since it leads, or nobody leads.
    pub last_contact: Option<Duration>,
    /// Entries of the log that it has not confirmed yet; `None`: not known.
    pub behind: Option<u64>,
}

/// Where the node of this process stands, by what it knows itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalStatus {
    pub cluster: u64,
    pub node: u64,
    pub term: u64,
    pub revision: Revision,
    /// It hears a majority.
    pub quorum: bool,
}

impl Client {
    pub(crate) fn local(node: LocalNode, others: RemoteClient) -> Self {
        Self(Backend::Local(node, others))
    }

    /// Through the voters at these addresses (`host:port`). Connections are made when they are needed, on the runtime of
    /// whoever calls.
    pub fn remote(addresses: Vec<String>, security: Security) -> Self {
        Self(Backend::Remote(RemoteClient::new(addresses, security)))
    }

    /// A transaction: once at most.
    pub async fn submit(&self, txn: Txn, timeout: Duration) -> Submitted {
        self.write(Command::Txn(txn), timeout).await
    }

    /// What is older than this revision need not be kept.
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

    /// The lease as the consensus leader sees it now; `None`: there is none.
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

    /// Asks nobody. `None`: this process has no node, or one that the consensus goes on without.
    pub fn local_status(&self) -> Option<LocalStatus> {
        match &self.0 {
            Backend::Local(node, _) if node.is_running() => node.local_status(),
            Backend::Local(..) | Backend::Remote(_) => None,
        }
    }

    pub async fn status(&self, timeout: Duration) -> Result<StoreStatus, StoreError> {
        match self.request(Request::Status, timeout).await {
            Ok(Reply::Status(status)) => Ok(status),
            other => Err(StoreError::from_response(other)),
        }
    }

    /// Answers with what was done, in a sentence.
    pub async fn change(&self, change: MemberChange, timeout: Duration) -> Result<String, StoreError> {
        match self.request(Request::Change(change), timeout).await {
            Ok(Reply::Message(text)) => Ok(text),
            other => Err(StoreError::from_response(other)),
        }
    }

    /// All changes of these keys: from this revision on, if it is given, else from now on.
    pub async fn watch(&self, keys: Keys, from: Option<Revision>, timeout: Duration) -> Result<Watch, StoreError> {
        match &self.0 {
            Backend::Local(node, remote) if node.is_running() => match node.watch(keys.clone(), from).await {
                Err(StoreError::Unreachable(reason)) if remote.has_no_addresses() => {
                    Err(StoreError::Unreachable(reason))
                }
                Err(StoreError::Unreachable(_)) => remote.watch(keys, from, timeout).await,
                begun => begun,
            },
            Backend::Local(_, remote) | Backend::Remote(remote) => remote.watch(keys, from, timeout).await,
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
        match &self.0 {
            Backend::Local(node, _) if node.is_running() => node.request(request, timeout).await,
            Backend::Local(_, remote) | Backend::Remote(remote) => remote.request(request, timeout).await,
        }
    }
}

impl StoreError {
    /// What is left of an answer that is not the one we asked for.
    fn from_response(response: Result<Reply, Failure>) -> Self {
        match response {
            Ok(_) => Self::Refused("the store answered something else than what it was asked".to_owned()),
            Err(Failure::Store(error)) => error,
            Err(Failure::Indeterminate(reason)) => Self::Unreachable(reason),
            Err(Failure::NotLeader) => Self::Unreachable("the store's voters have no leader now".to_owned()),
        }
    }
}

impl Watch {
    /// The newest revision when the watch began.
    pub fn start_revision(&self) -> Revision {
        self.start_revision
    }

    pub(crate) fn ended(end: WatchEnd) -> Self {
        let (sender, changes) = mpsc::channel(1);
        // There is room for one, and the receiver is here.
        let _ = sender.try_send(Err(end));
        Self { start_revision: 0, changes }
    }

    /// Waits for the next changes. Nothing is lost if the waiting is given up.
    pub async fn next(&mut self) -> Result<Changes, WatchEnd> {
        let ended = || Err(WatchEnd::Lost("the store was closed".to_owned()));
        self.changes.recv().await.unwrap_or_else(ended)
    }
}
