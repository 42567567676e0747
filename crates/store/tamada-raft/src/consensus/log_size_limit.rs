//! Limits the size of the log in bytes.
//!
//! openraft limits only the number of entries. A few thousand ordinary entries take less than a megabyte, but a few
//! thousand one-megabyte values would fill the disk. When the log grows too large, this module triggers a snapshot and
//! purges the log.

use std::time::Duration;

use openraft::LogIdOptionExt;
use tokio::time::timeout;

use super::{LogStore, Raft, StateMachine, stopped};

/// The log is compacted when it exceeds both this size and the size of the keyspace, so that a snapshot never costs
/// more than it frees. redb's copy-on-write makes the directory a few times as large.
const LOG_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// This much of the log is kept for followers that lag slightly.
const LOG_BYTES_KEPT: u64 = LOG_BYTES_MAX / 4;

/// If a snapshot takes longer, the next appended entry triggers another attempt.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs until openraft stops.
pub(crate) async fn limit_log_size(raft: Raft, log: LogStore, machine: StateMachine) {
    loop {
        tokio::select! {
            () = log.appended() => {}
            () = stopped(&raft) => return,
        }
        if log.total_bytes() > LOG_BYTES_MAX.max(machine.size_bytes()) {
            compact(&raft, &log).await;
        }
    }
}

/// Errors are ignored: either openraft has stopped, or the next appended entry triggers another attempt.
async fn compact(raft: &Raft, log: &LogStore) {
    let applied = raft.metrics().borrow().last_applied;
    let _ = raft.trigger().snapshot().await;
    let mut metrics = raft.metrics();
    let _ = timeout(SNAPSHOT_TIMEOUT, metrics.wait_for(|metrics| metrics.snapshot >= applied)).await;
    let in_snapshot = raft.metrics().borrow().snapshot.index();
    let not_needed = log.first_index_within(LOG_BYTES_KEPT).checked_sub(1);
    if let Some(upto) = in_snapshot.min(not_needed) {
        let _ = raft.trigger().purge_log(upto).await;
    }
}
