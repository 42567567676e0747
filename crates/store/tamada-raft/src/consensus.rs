//! The integration of openraft with Tamada's disk, keyspace and peer transport.
//!
//! openraft elects the leader and commits entries. This module supplies the log storage (`log`), the state machine
//! (`state_machine`), the RPC encoding (`message`), the settings (`config`), heartbeats and election timers
//! (`heartbeat`), and lease expiry (`leases`). Decision 5 in docs/design/decisions.md lists openraft's weak spots and
//! the workaround for each.
//!
//! ```text
//!   propose ──► Raft ──► LogStore ──► Disk        acknowledged after fsync
//!                │          └───── receive times ───┐
//!                └─ committed ──► StateMachine ◄────┘  keyspace, lease timers, watches
//! ```
//!
//! To use it, [`open`] the log and state machine of a disk and pass both to `Raft::new`, with [`config::raft`] and a
//! network. Keep a clone of the [`StateMachine`] for reads, watches and lease expiry. Write through a [`Proposer`],
//! which batches concurrent commands into one entry.

#![allow(clippy::result_large_err, reason = "the library's errors are as they are, and rare")]

mod config;
pub mod entry;
mod extensions;
mod force_new_cluster;
mod heartbeat;
mod idle;
mod leases;
mod log;
mod log_size_limit;
pub mod message;
mod propose;
mod purge_gate;
mod runtime;
mod state_machine;
mod watches;

use std::fmt;
use std::io;

use bytes::Bytes;
use openraft::{AnyError, LogId, StorageIOError};

use crate::codec::CodecError;
use crate::disk::{Disk, Stored};
use crate::{Command, Outcome};

pub(crate) use config::{ELECTION_TIME, raft as raft_config};
pub(crate) use extensions::may_detach;
pub(crate) use force_new_cluster::{NewCluster, force_new_cluster};
pub(crate) use heartbeat::{DISK_TIMEOUT, LEADER_OVERDUE, LeaderQuorum, Ticker, TickerNetwork, is_majority};
pub use heartbeat::{Heartbeat, PreVote, Quorum};
pub(crate) use idle::REPLY_PAUSE;
pub use log::LogStore;
pub(crate) use log_size_limit::limit_log_size;
pub(crate) use propose::{ProposeError, Proposer};
pub use state_machine::StateMachine;

openraft::declare_raft_types!(
    pub TypeConfig:
        D = Batch,
        R = Vec<Outcome>,
        NodeId = u64,
        Node = NodeAddr,
        SnapshotData = Bytes,
        AsyncRuntime = runtime::Runtime,
);

pub(crate) type Raft = openraft::Raft<TypeConfig>;
pub type Membership = openraft::Membership<u64, NodeAddr>;
pub type StoredMembership = openraft::StoredMembership<u64, NodeAddr>;
pub type SnapshotMeta = openraft::SnapshotMeta<u64, NodeAddr>;
pub type Entry = openraft::Entry<TypeConfig>;
type StorageError = openraft::StorageError<u64>;

/// The payload of one log entry: commands that were proposed concurrently. Each gets its own outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch(pub Vec<Command>);

#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct NodeAddr {
    /// `host:port`.
    pub address: String,
}

impl fmt::Display for NodeAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

/// Loads the log and the state machine from the disk.
pub(crate) fn open(disk: &Disk) -> Result<(LogStore, StateMachine), String> {
    let stored = disk.take_stored().ok_or("the DCS's data on this disk is open already")?;
    load(disk, &stored).map_err(|error| disk.damaged(error))
}

/// Decodes the stored records. Later changes go to `disk`.
pub fn load(disk: &Disk, stored: &Stored) -> Result<(LogStore, StateMachine), CodecError> {
    let machine = StateMachine::open(disk, stored.snapshot.as_ref())?;
    let log = LogStore::open(disk, machine.purge_gate(), machine.receive_times(), stored)?;
    Ok((log, machine))
}

/// The latest membership on the disk, committed or not, for use before openraft runs.
pub(crate) async fn stored_membership(mut log: LogStore, mut machine: StateMachine) -> Result<Membership, String> {
    let mut storage = openraft::StorageHelper::<TypeConfig, _, _>::new(&mut log, &mut machine);
    let state = storage.get_membership().await.map_err(|error| format!("the DCS cannot be read: {error}"))?;
    Ok(state.effective().membership().clone())
}

/// Returns when openraft has stopped. It watches the server metrics, because the others change with every heartbeat.
pub(crate) async fn stopped(raft: &Raft) {
    let mut metrics = raft.server_metrics();
    while metrics.changed().await.is_ok() {}
}

/// A storage error stops openraft permanently. A full disk therefore never gets here: see `disk::backend`.
fn write_error(error: &io::Error) -> StorageError {
    StorageIOError::write_logs(AnyError::new(error)).into()
}

fn read_error(error: &(impl std::error::Error + 'static)) -> StorageError {
    StorageIOError::read_logs(AnyError::new(error)).into()
}

/// The index after `last`. `None` stands for an empty log.
fn next_index(last: Option<LogId<u64>>) -> u64 {
    last.map_or(0, |last| last.index + 1)
}

#[cfg(test)]
mod tests;
