//! REST requests that change the `pitr` or the `upgrade` key. The core decides on the new value, and the agents act on
//! it in their next HA cycle.

use std::fmt::Display;
use std::time::Duration;

use tamada_dcs::{Dcs, WriteResult};
use tamada_model::{Cluster, DcsConfig, Operation, PitrRequest, Reply, Settings, UpgradeRequest};
use tamada_wire::keys::{pitr_object, upgrade_object};

/// A write conflicts with an agent's only when that completes a step, so a few attempts are enough.
const ATTEMPTS: u32 = 10;

pub async fn pitr(store: &dyn Dcs, request: &PitrRequest, settings: &Settings) -> Reply {
    let dry_run = matches!(request, PitrRequest::Start(start) if start.dry_run);
    write(store, dry_run, settings.retry_timeout, |cluster| {
        tamada_core::next_pitr(request, cluster, settings).map(|pitr| Operation::Pitr(Box::new(pitr)))
    })
    .await
}

pub async fn upgrade(store: &dyn Dcs, dcs: &DcsConfig, request: &UpgradeRequest, settings: &Settings) -> Reply {
    if !matches!(dcs, DcsConfig::Raft(_) | DcsConfig::Etcd3(_)) {
        let section = dcs.section();
        return Reply::text(
            409,
            format!("the DCS must be etcd3 or the embedded store, not {section}; upgrade by hand"),
        );
    }
    let dry_run = matches!(request, UpgradeRequest::Start(start) if start.dry_run);
    write(store, dry_run, settings.retry_timeout, |cluster| {
        let next = tamada_core::next_upgrade(request, cluster, settings, tamada_net::clock::now().wall);
        next.map(|upgrade| Operation::Upgrade(Box::new(upgrade)))
    })
    .await
}

async fn write<Refusal: Display>(
    store: &dyn Dcs,
    dry_run: bool,
    timeout: Duration,
    next: impl Fn(&Cluster) -> Result<Operation, Refusal>,
) -> Reply {
    for _ in 0..ATTEMPTS {
        let cluster = match store.read(timeout).await {
            Ok(cluster) => cluster,
            Err(error) => return Reply::text(503, format!("the DCS cannot be read: {error}")),
        };
        let operation = match next(&cluster) {
            Ok(operation) => operation,
            Err(refusal) => return Reply::text(409, refusal.to_string()),
        };
        let (body, name, phase) = match &operation {
            Operation::Pitr(pitr) => {
                let name = format!("point-in-time recovery of {} to {}", pitr.member, pitr.plan.target);
                (pitr_object(pitr), name, pitr.phase.text())
            }
            Operation::Upgrade(upgrade) => {
                (upgrade_object(upgrade), format!("major upgrade to {}", upgrade.plan.to), upgrade.phase.text())
            }
        };
        if dry_run {
            return Reply::json(200, body);
        }
        match store.set_operation(&operation, operation.version_in(&cluster), timeout).await {
            WriteResult::Done(_) => {
                tracing::warn!("{name}: a request has set the phase \"{phase}\"");
                return Reply::json(200, body);
            }
            WriteResult::Conflict => {}
            WriteResult::Indeterminate(reason) => {
                return Reply::text(503, format!("the request may or may not have taken effect: {reason}"))
                    .indeterminate();
            }
            WriteResult::Failed(error) => return Reply::text(503, format!("the DCS refused the write: {error}")),
        }
    }
    Reply::text(409, "the operation's key keeps changing; try again")
}
