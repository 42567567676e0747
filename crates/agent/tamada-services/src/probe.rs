//! Probes of PostgreSQL between two HA cycles. Their results go into the published report.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Report, Timeline};
use tamada_postgres::{Postgres, ProbeOptions};
use tokio::sync::{mpsc, oneshot, watch};

use crate::Context;

/// A server that has not responded within this time is reported as unreachable.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_WAITING: usize = 64;

/// A request for a new probe of PostgreSQL. `done` is signalled when the report contains the result.
pub struct ProbeRequest {
    /// `None` if the requester sees no leader, whatever this member saw last. A standby's timeline is then queried
    /// again.
    pub leader_timeline: Option<Timeline>,
    pub done: oneshot::Sender<()>,
}

/// Probes PostgreSQL when another member needs its current WAL position, and publishes the result in the report.
/// Requests that arrive during a probe share the next one.
pub fn start(context: &Context, reports: watch::Sender<Arc<Report>>) -> mpsc::Sender<ProbeRequest> {
    let (requests, inbox) = mpsc::channel(MAX_WAITING);
    let state = (context.postgres.clone(), inbox, reports);
    context.runner.spawn("probes", state, |(postgres, inbox, reports)| Box::pin(serve(postgres, inbox, reports)));
    requests
}

async fn serve(postgres: &Postgres, requests: &mut mpsc::Receiver<ProbeRequest>, reports: &watch::Sender<Arc<Report>>) {
    let mut waiting = Vec::new();
    while requests.recv_many(&mut waiting, MAX_WAITING).await > 0 {
        let leader_timeline = waiting.iter().map(|request| request.leader_timeline).min().flatten();
        probe_into_report(postgres, reports, leader_timeline).await;
        for request in waiting.drain(..) {
            // The requester may have timed out.
            let _ = request.done.send(());
        }
    }
}

/// Probes PostgreSQL between two HA cycles.
pub async fn probe_into_report(
    postgres: &Postgres,
    reports: &watch::Sender<Arc<Report>>,
    leader_timeline: Option<Timeline>,
) {
    let facts = Arc::new(postgres.probe(ProbeOptions { leader_timeline, timeout: PROBE_TIMEOUT }).await);
    reports.send_modify(|report| Arc::make_mut(report).update_postgres(facts));
}
