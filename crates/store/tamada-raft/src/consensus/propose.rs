//! Batches commands into log entries.
//!
//! openraft handles one entry at a time: it writes it, waits for fsync, and replicates it. With an fsync of half a
//! second that allows two entries per second, and leases would expire while their renewals are queued. Commands that
//! arrive while an entry is in flight therefore go into the next entry together.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::Vote;
use openraft::error::{ClientWriteError, Fatal, RaftError};
use tamada_os::locked;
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

/// How often a held proposer checks whether it may go on.
const HOLD_CHECK_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) type ProposeError = RaftError<u64, ClientWriteError<u64, NodeAddr>>;

/// Proposes commands. Clones share one queue.
#[derive(Clone)]
pub(crate) struct Proposer {
    queue: mpsc::Sender<Proposal>,
    hold: Hold,
}

/// Keeps the log from growing while a leader hands over, until the deadline or a new vote.
#[derive(Clone)]
struct Hold {
    raft: Raft,
    until: Arc<Mutex<Option<HoldEnd>>>,
}

#[derive(Clone, Copy)]
struct HoldEnd {
    vote: Vote<u64>,
    deadline: Deadline,
}

struct Proposal {
    command: Command,
    done: oneshot::Sender<Result<Outcome, ProposeError>>,
}

impl Hold {
    fn applies(&self) -> bool {
        let until = *locked(&self.until);
        until.is_some_and(|end| !end.deadline.has_passed() && end.vote == self.raft.server_metrics().borrow().vote)
    }
}

impl Proposer {
    /// Runs on the caller's runtime until the last clone is dropped.
    pub(crate) fn start(raft: Raft) -> Self {
        let (queue, waiting) = mpsc::channel(QUEUE);
        let hold = Hold { raft: raft.clone(), until: Arc::default() };
        tokio::spawn(run(raft, hold.clone(), waiting));
        Self { queue, hold }
    }

    /// Proposes nothing for this long, or until the leadership has passed on.
    pub(super) fn hold(&self, time: Duration) {
        let vote = self.hold.raft.server_metrics().borrow().vote;
        *locked(&self.hold.until) = Some(HoldEnd { vote, deadline: Deadline::after(time) });
    }

    pub(crate) fn is_held(&self) -> bool {
        self.hold.applies()
    }

    /// Returns when the command is committed and applied locally, or when its outcome cannot be determined on this
    /// node. The errors are those of `Raft::client_write`. A command whose caller gives up while it is queued is never
    /// proposed.
    pub(crate) async fn propose(&self, command: Command) -> Result<Outcome, ProposeError> {
        let stopped = || RaftError::Fatal(Fatal::Stopped);
        let (done, answer) = oneshot::channel();
        self.queue.send(Proposal { command, done }).await.map_err(|_| stopped())?;
        answer.await.unwrap_or_else(|_| Err(stopped()))
    }
}

async fn run(raft: Raft, hold: Hold, mut waiting: mpsc::Receiver<Proposal>) {
    let mut received = VecDeque::new();
    loop {
        if received.is_empty() {
            let Some(first) = waiting.recv().await else { return };
            received.push_back(first);
        }
        while hold.applies() {
            tokio::time::sleep(HOLD_CHECK_INTERVAL).await;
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
