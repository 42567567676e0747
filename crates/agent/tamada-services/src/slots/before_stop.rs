//! Delays the stop of the leader's agent while a standby lacks the copy of a logical slot. That standby may be the next
//! leader, and the slot's consumer would lose its unread changes.

use std::sync::Arc;
use std::time::Duration;

use tamada_api::client::Client;
use tamada_model::{Cluster, MissingSlots, Report};
use tokio::sync::watch;

const TIMEOUT: Duration = Duration::from_secs(30);
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The cluster, if a stop of this agent would hand it over with logical slots. In a pause, PostgreSQL keeps running.
pub fn cluster_with_slots(report: &Report) -> Option<&Cluster> {
    let cluster = report.cluster.as_deref()?;
    let leads = cluster.running_leader() == Some(&report.name) && report.lease_until.is_some();
    (leads && !report.pause && !cluster.status.logical_slots.is_empty()).then_some(cluster)
}

/// Returns when no standby is known to lack a copy, or after [`TIMEOUT`].
pub async fn await_copies(client: Client, reports: watch::Receiver<Arc<Report>>) {
    let all_copied = async {
        let mut logged = None;
        loop {
            let report = reports.borrow().clone();
            let Some(missing) = missing_copy(&client, &report).await else { return };
            if logged.as_ref() != Some(&missing) {
                let seconds = TIMEOUT.as_secs();
                tracing::warn!("the stop waits for up to {seconds} s, or for a second signal: {missing}");
            }
            logged = Some(missing);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    if tokio::time::timeout(TIMEOUT, all_copied).await.is_err() {
        tracing::warn!("stopping although a standby lacks the copy of a logical slot");
    }
}

async fn missing_copy(client: &Client, report: &Report) -> Option<String> {
    let cluster = cluster_with_slots(report)?;
    for (name, member) in &cluster.members {
        if *name == report.name || member.tags.nofailover() {
            continue;
        }
        let Some(status) = client.status_of(name, member, QUERY_TIMEOUT).await else { continue };
        // A standby reports no slots while it restarts for their copies.
        let usable = status.logical_slots.or(member.copies_slots.then(Vec::new));
        if let Some(slots) = usable.and_then(|usable| MissingSlots::among(&cluster.status.logical_slots, &usable)) {
            return Some(format!("{name} has no usable copy of {slots}"));
        }
    }
    None
}
