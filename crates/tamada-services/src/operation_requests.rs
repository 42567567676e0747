//! REST requests that change the `pitr` or the `upgrade` key. The core decides on the new value, and the agents act on
//! it in their next HA cycle.

use std::fmt::Display;
use std::future::ready;
use std::time::Duration;

use tamada_dcs::key::{self, Key};
use tamada_dcs::{BoxFuture, Change, Dcs, DcsError, UpdateError, WriteResult, update};
use tamada_model::{Cluster, DcsConfig, Operation, PitrRequest, Reply, Settings, UpgradeRequest};
use tamada_net::clock::Deadline;
use tamada_wire::keys::{pitr_object, upgrade_object};

/// A read and a write for each attempt of [`update`].
const MOST_REQUESTS: u32 = 2 * tamada_dcs::UPDATE_ATTEMPTS;

/// Gives each request to the DCS a timeout of its own, so that a slow read takes no time from the write.
struct OperationKey {
    timeout: Duration,
}

impl Key for OperationKey {
    type Read = Cluster;
    type Value = Operation;

    fn read<'d>(&self, dcs: &'d dyn Dcs, left: Duration) -> BoxFuture<'d, Result<Cluster, DcsError>> {
        key::Operation.read(dcs, left.min(self.timeout))
    }

    fn swap<'d>(
        &self,
        dcs: &'d dyn Dcs,
        read: &Cluster,
        value: Operation,
        left: Duration,
    ) -> BoxFuture<'d, WriteResult> {
        key::Operation.swap(dcs, read, value, left.min(self.timeout))
    }
}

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
    let change = |cluster: Cluster| {
        let operation = next(&cluster).map_err(|refusal| refusal.to_string());
        ready(operation.map(|operation| match dry_run {
            true => Change::Keep(operation),
            false => Change::Write(operation.clone(), operation),
        }))
    };
    match update(store, OperationKey { timeout }, Deadline::after(timeout * MOST_REQUESTS), change).await {
        Ok(operation) => accepted(&operation, dry_run),
        Err(UpdateError::Declined(refusal)) => Reply::text(409, refusal),
        Err(UpdateError::Contended) => Reply::text(409, "the operation's key keeps changing; try again"),
        Err(UpdateError::ReadFailed(error)) => Reply::text(503, format!("the DCS cannot be read: {error}")),
        Err(UpdateError::WriteFailed(error)) => Reply::text(503, format!("the DCS refused the write: {error}")),
        Err(UpdateError::Indeterminate(reason)) => {
            Reply::text(503, format!("the request may or may not have taken effect: {reason}")).indeterminate()
        }
    }
}

fn accepted(operation: &Operation, dry_run: bool) -> Reply {
    let (body, name, phase) = match operation {
        Operation::Pitr(pitr) => {
            let name = format!("point-in-time recovery of {} to {}", pitr.member, pitr.plan.target);
            (pitr_object(pitr), name, pitr.phase.text())
        }
        Operation::Upgrade(upgrade) => {
            (upgrade_object(upgrade), format!("major upgrade to {}", upgrade.plan.to), upgrade.phase.text())
        }
    };
    if !dry_run {
        tracing::warn!("{name}: a request has set the phase \"{phase}\"");
    }
    Reply::json(200, body)
}
