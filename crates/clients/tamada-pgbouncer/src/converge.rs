//! What every member does about the record: mark it when a primary takes writes, and resume what is left in it.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tamada_config::Layers;
use tamada_dcs::DcsError;
use tamada_model::{MemberName, Mono, Report, Role};
use tamada_os::clock;
use tamada_os::clock::Deadline;
use tokio::time::sleep;

use crate::pause::OwnPause;
use crate::record::{self, Record};
use crate::{Inputs, Shared, console, until};

const DCS_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long the other members leave a pause that is over to the agent that began it.
const OWNER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a new primary has to get its addresses and mark the record. One that runs Patroni, or has no `pgbouncer`
/// section, never marks it.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn run(shared: &Shared) {
    let is_configured = |layers: &Arc<Layers>| layers.checked.pgbouncer.is_some();
    loop {
        until(shared.inputs.configuration.clone(), is_configured).await;
        let removed = async {
            until(shared.inputs.configuration.clone(), |layers| !is_configured(layers)).await;
            until(shared.own.subscribe(), |own| !own.is_held()).await;
        };
        tokio::select! {
            () = removed => {
                abandon_unlisted(shared);
                shared.record.send_replace(None);
            }
            never = follow_key(shared) => match never {},
            never = handle_records(shared) => match never {},
        }
    }
}

/// Keeps the last record that was read while the DCS is unreachable.
async fn follow_key(shared: &Shared) -> Infallible {
    let mut changes = shared.inputs.dcs.changed();
    loop {
        changes.mark_unchanged();
        match record::read(&*shared.inputs.dcs, DCS_TIMEOUT).await {
            Ok(record) => {
                shared.record.send_replace(record);
                if changes.changed().await.is_err() {
                    return pending().await;
                }
            }
            // The HA cycle logs that the DCS is unreachable.
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}

async fn handle_records(shared: &Shared) -> Infallible {
    loop {
        until(shared.record.subscribe(), Option::is_some).await;
        let Some(record) = shared.record.borrow().clone() else { continue };
        let replaced = until(shared.record.subscribe(), |now| now.as_ref().is_none_or(|now| now.id != record.id));
        let handled = async {
            join(mark_when_over(shared, &record), resume_when_due(shared, &record)).await;
            pending().await
        };
        tokio::select! {
            biased;
            () = replaced => shared.status().resume_errors.clear(),
            () = handled => {}
        }
    }
}

/// Marks the record when a primary takes writes, which makes the pausing agent resume.
async fn mark_when_over(shared: &Shared, record: &Record) {
    // The pausing agent's own primary takes writes until it is stopped.
    let is_own = shared.own.borrow().id() == Some(record.id);
    tokio::select! {
        () = takes_writes(&shared.inputs, Mono::default()), if !is_own => {}
        () = successor_is_silent(&shared.inputs, &record.member) => {}
    }
    while mark(shared, record.id, &BTreeSet::new()).await.is_err() {
        sleep(RETRY_INTERVAL).await;
    }
}

/// Sets `resume` and removes the settled targets, unless another pause has replaced this one.
async fn mark(shared: &Shared, id: i64, settled: &BTreeSet<String>) -> Result<Option<Record>, DcsError> {
    let change = |record: Record| match record.id == id {
        true => Record { resume: true, paused: &record.paused - settled, ..record },
        false => record,
    };
    record::update(&*shared.inputs.dcs, Deadline::after(DCS_TIMEOUT), |record| record.map(change)).await
}

/// Waits until this member is a primary that clients can reach, according to a probe not older than `since`.
///
/// PgBouncer connects right after `RESUME`, and refuses clients for `server_login_retry` if that fails.
pub(crate) async fn takes_writes(inputs: &Inputs, since: Mono) {
    until(inputs.reports.clone(), |report| is_writable(report, since)).await;
    let has_addresses = until(inputs.has_addresses.clone(), |has_addresses| *has_addresses);
    if Deadline::after(PRIMARY_TIMEOUT).limit(has_addresses).await.is_none() {
        // PgBouncer may use another address, or the router.
        tracing::warn!("resuming PgBouncer although a virtual IP address of the primary is still missing");
    }
}

fn is_writable(report: &Report, since: Mono) -> bool {
    report.probed_primary(clock::mono()).is_some()
        && report.postgres.as_ref().is_some_and(|facts| facts.observed_at >= since)
}

/// Waits until a member other than `former` has been the primary for [`PRIMARY_TIMEOUT`].
async fn successor_is_silent(inputs: &Inputs, former: &MemberName) {
    let has_successor = |report: &Arc<Report>| {
        let cluster = report.cluster.as_ref().filter(|cluster| cluster.leader_name() != Some(former));
        let leader = cluster.and_then(|cluster| cluster.leader_member());
        leader.is_some_and(|leader| leader.role == Some(Role::Primary) && leader.is_running())
    };
    loop {
        until(inputs.reports.clone(), has_successor).await;
        let lost = until(inputs.reports.clone(), |report| !has_successor(report));
        if Deadline::after(PRIMARY_TIMEOUT).limit(lost).await.is_none() {
            return;
        }
    }
}

/// Resumes the targets that this member knows, each until one `RESUME` has succeeded, and removes them from the record.
async fn resume_when_due(shared: &Shared, record: &Record) {
    let mut settled = await_turn(shared, record).await;
    loop {
        let marked = mark(shared, record.id, &settled).await;
        let current = marked.clone().unwrap_or_else(|_| shared.record.borrow().clone());
        let Some(current) = current.filter(|current| current.id == record.id) else { return };
        abandon_unlisted(shared);
        let mut left = shared.targets();
        left.retain(|target| current.paused.contains(&target.name) && !settled.contains(&target.name));
        shared.status().resume_errors.retain(|name, _| left.iter().any(|target| target.name == *name));
        if left.is_empty() && marked.is_ok() {
            return;
        }
        let results = join_all(left.iter().map(console::resume)).await;
        let has_progressed = results.iter().any(Result::is_ok);
        for (target, result) in left.into_iter().zip(results) {
            let name = target.name;
            match result {
                Ok(()) => {
                    tracing::info!("made sure that PgBouncer {name}, which {} paused, is resumed", record.member);
                    shared.status().resume_errors.remove(&name);
                    settled.insert(name);
                }
                Err(error) => {
                    if shared.status().resume_errors.insert(name.clone(), error.clone()).as_ref() != Some(&error) {
                        tracing::error!("cannot resume PgBouncer {name}: {error}; retrying until it succeeds");
                    }
                }
            }
        }
        if !has_progressed {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Removing a console from the configuration is how an operator ends the retries for a PgBouncer that is retired.
fn abandon_unlisted(shared: &Shared) {
    let targets = shared.targets();
    shared.status().resume_errors.retain(|name, _| {
        let is_listed = targets.iter().any(|target| target.name == *name);
        if !is_listed {
            tracing::warn!(
                "no longer trying to resume PgBouncer {name}, because neither pgbouncer.consoles nor poolers lists \
                 it; if it still runs, send RESUME by hand"
            );
        }
        is_listed
    });
}

/// Waits until it is up to this member to resume, and returns the targets that are known to need nothing.
async fn await_turn(shared: &Shared, record: &Record) -> BTreeSet<String> {
    if shared.own.borrow().id() == Some(record.id) {
        until(shared.own.subscribe(), |own| !own.is_held()).await;
        return match shared.own.borrow().clone() {
            OwnPause::Ended { settled, .. } => settled,
            OwnPause::None | OwnPause::Held { .. } => BTreeSet::new(),
        };
    }
    let is_over = until(shared.record.subscribe(), |record| record.iter().any(|record| record.resume));
    // The mark and the timeout have the same effect.
    let _ = tokio::time::timeout(record.max_pause, is_over).await;
    sleep(OWNER_TIMEOUT).await;
    BTreeSet::new()
}
