//! Expires leases. The Raft leader decides by its own clock, and proposes the expiry through the log.
//!
//! `consensus::leases` explains why a lease never expires too early. The command names the renewal that the leader saw,
//! so a renewal that was already in flight still saves the lease.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::Node;
use super::status::Leader;
use crate::check_timer::check_after;
use crate::{Command, clock};

/// tokio's timers pause while the host is suspended, and leases do not, so never sleep longer than this.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// The delay after a proposal that failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn expire_leases(node: Arc<Node>) {
    let mut applied = node.machine.applied();
    loop {
        if node.leader() != Leader::Me {
            node.leader_changed(&node.leader()).await;
            continue;
        }
        let due = node.machine.expired_leases(clock::boottime());
        if due.is_empty() {
            let now = clock::boottime();
            let check = check_after(now, SLEEP_MAX);
            let next = node.machine.next_expiry().map_or(check, |end| end.min(check));
            tokio::select! {
                () = sleep(next.saturating_sub(now)) => {}
                _ = applied.changed() => {}
            }
            continue;
        }
        if node.proposer.propose(Command::Expire(due)).await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
    }
}
