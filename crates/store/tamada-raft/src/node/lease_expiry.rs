//! Expires leases. The Raft leader decides by its own clock, and proposes the expiry through the log.
//!
//! `consensus::leases` explains why a lease never expires too early. The command names the renewal that the leader saw,
//! so a renewal that was already in flight still saves the lease.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::Node;
use super::status::Leader;
use crate::check_timer::check_after;
use crate::{Command, Expiry, clock};

/// tokio's timers pause while the host is suspended, and leases do not, so never sleep longer than this.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// The delay after a query or a proposal that failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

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
        let ended =
            Vec::from_iter(join_all(due.into_iter().map(|due| unextended(&node, due))).await.into_iter().flatten());
        if !ended.is_empty() && node.proposer.propose(Command::Expire(ended)).await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Returns the expiry if a majority rules out that the lease was extended.
async fn unextended(node: &Node, due: Expiry) -> Option<Expiry> {
    let (lease, began) = (node.machine.lease(due.lease)?, clock::boottime());
    match node.extension_age(&lease.keys, lease.ttl, began + QUERY_TIMEOUT).await {
        Ok(age) if age >= lease.ttl => return Some(due),
        Ok(age) => node.machine.postpone_expiry(due.lease, began.saturating_sub(age)),
        Err(_) => sleep(RETRY_INTERVAL).await,
    }
    None
}
