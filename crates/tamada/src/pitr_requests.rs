//! REST requests that change the `pitr` key. The core decides on the new value, and the agents act on it in their next
//! HA cycle.

use tamada_dcs::{Dcs, Freshness, WriteResult};
use tamada_model::{PitrRequest, Reply, Settings};
use tamada_wire::keys::pitr_object;

/// A write conflicts with an agent's only when the phase changes, so a few attempts are enough.
const ATTEMPTS: u32 = 5;

pub async fn write(store: &dyn Dcs, request: &PitrRequest, settings: &Settings) -> Reply {
    let timeout = settings.retry_timeout;
    for _ in 0..ATTEMPTS {
        let cluster = match store.read(Freshness::Linearizable, timeout).await {
            Ok(cluster) => cluster,
            Err(error) => return Reply::text(503, format!("the DCS cannot be read: {error}")),
        };
        let pitr = match tamada_core::next_pitr(request, &cluster, settings) {
            Ok(pitr) => pitr,
            Err(refusal) => return Reply::text(409, refusal.to_string()),
        };
        if matches!(request, PitrRequest::Start(start) if start.dry_run) {
            return Reply::json(200, pitr_object(&pitr));
        }
        match store
            .set_operation(
                &tamada_model::Operation::Pitr(Box::new(pitr.clone())),
                cluster.pitr.as_ref().map(|key| &key.version),
                timeout,
            )
            .await
        {
            WriteResult::Done(_) => {
                tracing::warn!(
                    "point-in-time recovery of {} to {}: a request has set the phase \"{}\"",
                    pitr.member,
                    pitr.plan.target,
                    pitr.phase.text()
                );
                return Reply::json(200, pitr_object(&pitr));
            }
            WriteResult::Conflict => {}
            WriteResult::Indeterminate(reason) => {
                return Reply::text(503, format!("the request may or may not have taken effect: {reason}"))
                    .indeterminate();
            }
            WriteResult::Failed(error) => return Reply::text(503, format!("the DCS refused the write: {error}")),
        }
    }
    Reply::text(409, "the pitr key keeps changing; try again")
}
