//! Gathers the facts for events that no report has. A cheap check decides when the costly one is made.

use std::sync::Arc;
use std::time::Duration;

use tamada_diagnose::doctor::{elapsed, expiring_certificate, overdue_archiving, redundancy};
use tamada_model::{Cluster, Mono};
use tamada_os::clock;
use tamada_postgres::Upkeep;
use tamada_wire::time::ZonedTime;
use tokio::time::{sleep, timeout};

use super::detect::Check;
use super::{Shared, replace};

const TIMEOUT: Duration = Duration::from_secs(3);
const HOST_INTERVAL: Duration = Duration::from_secs(15);
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(3600);
/// PostgreSQL waits a minute after three failed attempts, so one bad moment delays a file that long.
const ARCHIVE_GRACE: Duration = Duration::from_secs(75);
const CLUSTER_INTERVAL: Duration = Duration::from_secs(5);
const SURVEY_INTERVAL: Duration = Duration::from_secs(300);
/// Shorter than the delay of the events, so that each rests on two surveys.
const SURVEY_INTERVAL_WITH_PROBLEM: Duration = Duration::from_secs(15);

pub(super) async fn host(shared: &Shared) {
    let (mut next_read, mut layers) = (Mono::default(), shared.context.layers());
    loop {
        sleep(shared.context.periods.scale(HOST_INTERVAL)).await;
        let archiving = archiving(shared).await;
        shared.inspected.send_modify(|inspected| inspected.archiving = archiving);
        let (before, now) = (std::mem::replace(&mut layers, shared.context.layers()), clock::now().mono);
        if now >= next_read || !Arc::ptr_eq(&before, &layers) {
            let check = certificate(shared).await;
            next_read = now + if check == Some(Check::Passed) { CERTIFICATE_INTERVAL } else { HOST_INTERVAL * 4 };
            shared.inspected.send_modify(|inspected| inspected.certificates = check);
        }
    }
}

async fn upkeep(shared: &Shared) -> Option<Upkeep> {
    shared.context.report().postgres.as_ref()?.probe.live()?;
    timeout(TIMEOUT, shared.context.postgres.inspector().upkeep()).await.ok()?.ok()
}

async fn archiving(shared: &Shared) -> Option<Check> {
    let backlog = shared.context.host.archive_backlog().await.ok()?;
    let waited = backlog.oldest_at.map(|oldest| elapsed(oldest, clock::now().wall)).unwrap_or_default();
    if waited < ARCHIVE_GRACE {
        return Some(Check::Passed);
    }
    let server = upkeep(shared).await?.server;
    if !server.archives {
        return Some(Check::Passed);
    }
    let overdue = overdue_archiving(shared.name.as_str(), server.failed_archive.as_deref(), backlog.files, waited);
    overdue.map(|(_, message)| Check::Failed(message))
}

/// Any client may read the events, so the text names the setting and not the file.
async fn certificate(shared: &Shared) -> Option<Check> {
    let of_postgres = upkeep(shared).await.map(|server| server.tls_files);
    let has_all_files = of_postgres.is_some();
    let all = shared.context.host.certificates(of_postgres.unwrap_or_default()).await.ok()?;
    let expiring = all.iter().filter(|file| expiring_certificate(file, clock::now().wall).is_some());
    match expiring.filter_map(|file| Some((*file.expires_at.as_ref().ok()?, &file.setting))).min() {
        Some((at, setting)) => {
            let (name, at) = (&shared.name, ZonedTime::utc(at).format("%Y-%m-%d %H:%M"));
            Some(Check::Failed(format!("the certificate in {setting} of {name} is valid only until {at} UTC")))
        }
        None => has_all_files.then_some(Check::Passed),
    }
}

/// Only the member that records the cluster's events asks the others and the DCS nodes.
pub(super) async fn cluster(shared: &Shared) {
    let (mut surveyed, mut next_survey) = (None, Mono::default());
    loop {
        sleep(CLUSTER_INTERVAL).await;
        let (Some(cluster), now) = (&shared.keys_if_recorder(), clock::now().mono) else {
            surveyed = None;
            shared.inspected.send_modify(|inspected| inspected.redundancy = None);
            continue;
        };
        let outline = (outline(cluster), voters_in_contact(shared).await);
        if replace(&mut surveyed, |_| Some(outline)) || now >= next_survey {
            let found = Box::pin(redundancy(&shared.context.client, &shared.context.layers().checked, cluster)).await;
            let has_problem = cluster.members.len() > 1 && found.failover_obstacle.is_some()
                || found.voters.iter().flatten().any(|voter| voter.problem.is_some());
            let interval = if has_problem { SURVEY_INTERVAL_WITH_PROBLEM } else { SURVEY_INTERVAL };
            next_survey = now + shared.context.periods.scale(interval);
            shared.inspected.send_modify(|inspected| inspected.redundancy = Some(found));
        }
    }
}

/// What a failover depends on in the keys, except for the WAL positions, which change all the time.
fn outline(cluster: &Cluster) -> impl PartialEq + use<> {
    let members = cluster.members.iter().map(|(name, key)| {
        (name.clone(), key.agent, key.state.clone(), key.is_streaming(), key.tags.nofailover(), key.timeline)
    });
    let config = cluster.config.as_ref().map(|config| config.version.clone());
    (cluster.leader_name().cloned(), members.collect::<Vec<_>>(), cluster.trusted_sync().cloned(), config)
}

async fn voters_in_contact(shared: &Shared) -> Option<Vec<bool>> {
    let status = shared.embedded_store.as_ref()?.status(TIMEOUT).await.ok()?;
    let voters = status.members.iter().filter(|node| node.voter);
    Some(voters.map(|node| node.is_in_contact()).collect())
}
