//! Batches commands into log entries.
//!
//! openraft handles one entry at a time: it writes it, waits for fsync, and replicates it. With an fsync of half a
//! second that allows two entries per second, and leases would expire while their renewals are queued. Commands that
//! arrive while an entry is in flight therefore go into the next entry together.
//!
//! An entry costs every voter an fsync, so a command that is not urgent waits for one that is.

use std::collections::VecDeque;
use std::time::Duration;

use openraft::error::{ClientWriteError, Fatal, RaftError};
use tokio::sync::{mpsc, oneshot};

use super::{Batch, NodeAddr, Raft};
use crate::clock::Deadline;
use crate::codec;
use crate::{Command, Outcome};

/// The number of queued commands. Further proposers wait for a free slot.
const QUEUE: usize = 256;

/// Large enough that a command rarely waits for two entries, and small enough that an entry fits one request.
const BATCH_COMMANDS_MAX: usize = 128;
const BATCH_BYTES_MAX: usize = 512 * 1024;

/// How long a command that is not urgent waits. With a `ttl` of 3 s, a leader renews its lock within this time.
pub(crate) const DEFERRAL: Duration = Duration::from_millis(600);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Urgency {
    Now,
    Deferred,
}

pub(crate) type ProposeError = RaftError<u64, ClientWriteError<u64, NodeAddr>>;

/// Proposes commands. Clones share one queue.
#[derive(Clone)]
pub(crate) struct Proposer(mpsc::Sender<Proposal>);

struct Proposal {
    command: Command,
    urgency: Urgency,
    done: oneshot::Sender<Result<Outcome, ProposeError>>,
}

impl Proposer {
    /// Runs on the caller's runtime until the last clone is dropped.
    pub(crate) fn start(raft: Raft) -> Self {
        let (queue, waiting) = mpsc::channel(QUEUE);
        tokio::spawn(run(raft, waiting));
        Self(queue)
    }

    /// Returns when the command is committed and applied locally, or when its outcome cannot be determined on this
    /// node. The errors are those of `Raft::client_write`. A command whose caller gives up while it is queued is never
    /// proposed.
    pub(crate) async fn propose(&self, command: Command) -> Result<Outcome, ProposeError> {
        self.propose_with(Urgency::Now, command).await
    }

    pub(crate) async fn propose_with(&self, urgency: Urgency, command: Command) -> Result<Outcome, ProposeError> {
        let stopped = || RaftError::Fatal(Fatal::Stopped);
        let (done, answer) = oneshot::channel();
        self.0.send(Proposal { command, urgency, done }).await.map_err(|_| stopped())?;
        answer.await.unwrap_or_else(|_| Err(stopped()))
    }
}

async fn run(raft: Raft, mut waiting: mpsc::Receiver<Proposal>) {
    let mut received = VecDeque::new();
    loop {
        if received.is_empty() {
            let Some(first) = waiting.recv().await else { return };
            received.push_back(first);
        }
        let latest = Deadline::after(DEFERRAL);
        while received.len() < BATCH_COMMANDS_MAX
            && received.iter().all(|proposal| proposal.urgency == Urgency::Deferred)
            && let Some(Some(next)) = latest.limit(waiting.recv()).await
        {
            received.push_back(next);
        }
        let batch = next_batch(&mut received, &mut waiting);
        if !batch.is_empty() {
            propose_in_term(&raft, batch).await;
        }
    }
}

/// Takes the proposals that fit one entry.
fn next_batch(received: &mut VecDeque<Proposal>, waiting: &mut mpsc::Receiver<Proposal>) -> Vec<Proposal> {
    let mut batch: Vec<Proposal> = Vec::new();
    let mut bytes = 0;
    while batch.len() < BATCH_COMMANDS_MAX
        && let Some(proposal) = received.pop_front().or_else(|| waiting.try_recv().ok())
    {
        if !proposal.done.is_closed() {
            bytes += codec::encode_command(&proposal.command).len();
            if !batch.is_empty() && bytes > BATCH_BYTES_MAX {
                received.push_front(proposal);
                break;
            }
            batch.push(proposal);
        }
    }
    batch
}

/// An entry holds up the next one only within its term. openraft never answers for an entry that a snapshot has
/// replaced, which would block all writes when this node is the leader again.
async fn propose_in_term(raft: &Raft, batch: Vec<Proposal>) {
    let mut metrics = raft.server_metrics();
    let vote = metrics.borrow().vote;
    let mut entry = Box::pin(propose(raft.clone(), batch));
    tokio::select! {
        biased;
        () = &mut entry => return,
        _ = metrics.wait_for(|metrics| metrics.vote != vote) => {}
    }
    tokio::spawn(entry);
}

async fn propose(raft: Raft, batch: Vec<Proposal>) {
    let (commands, waiting): (Vec<_>, Vec<_>) =
        batch.into_iter().map(|proposal| (proposal.command, proposal.done)).unzip();
    // Sending fails if the caller has given up, which is fine.
    match raft.client_write(Batch(commands)).await {
        Ok(written) => waiting.into_iter().zip(written.data).for_each(|(done, outcome)| drop(done.send(Ok(outcome)))),
        Err(error) => waiting.into_iter().for_each(|done| drop(done.send(Err(error.clone())))),
    }
}
