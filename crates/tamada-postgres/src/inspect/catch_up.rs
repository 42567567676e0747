//! Checks whether a standby that has stopped replaying can still get its next WAL.
//!
//! PostgreSQL retries forever, and only its log says why. The agent sends the upstream the request that the WAL
//! receiver sends, and reads the error. An upstream that is down or has the WAL gives no finding.

use std::time::Duration;

use tamada_model::{Lsn, Mono, Standby, Stuck, Timeline};
use tamada_net::clock::Deadline;

use crate::connect::StatementTimeout;
use crate::{ConnInfo, PgError, Postgres};

/// The time without progress before the first check: twice the default `wal_retrieve_retry_interval`.
const FIRST_CHECK: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A finding is checked again rarely, because each check logs an error on the upstream.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
/// A `restore_command` that takes long to fail is called again at once, so PostgreSQL is never seen waiting.
const MAX_RESTORE_TIME: Duration = Duration::from_secs(300);

/// The SQLSTATE of "requested WAL segment has already been removed".
const UNDEFINED_FILE: &str = "58P01";
/// This error has no SQLSTATE of its own.
const NOT_IN_HISTORY: &str = "is not in this server's history";

/// A standby whose replay position has not moved. It is replaced as soon as the position moves.
pub(crate) struct Standstill {
    replayed: Option<Lsn>,
    since: Mono,
    next_check: Mono,
    finding: Option<Stuck>,
}

impl Postgres {
    /// The last finding. A check that is due runs in the background, so that a silent upstream delays no probe.
    pub(crate) fn check_catch_up(&self, standby: &Standby, now: Mono) -> Option<Stuck> {
        // A receiver shows `streaming` also for the moment before its request is refused.
        let receives = standby.receiver.as_ref().is_some_and(|receiver| receiver.timeline.is_some());
        let mut shared = self.shared();
        shared.standstill.take_if(|known| known.replayed != standby.replayed || receives && known.finding.is_none());
        let standstill = shared.standstill.get_or_insert(Standstill {
            replayed: standby.replayed,
            since: now,
            next_check: now + FIRST_CHECK,
            finding: None,
        });
        let next = standby.received.max(standby.replayed).zip(standby.timeline);
        if let Some((position, timeline)) = next.filter(|_| now >= standstill.next_check) {
            standstill.next_check = now + if standstill.finding.is_some() { RECHECK_INTERVAL } else { CHECK_INTERVAL };
            let (postgres, since) = (self.clone(), standstill.since);
            tokio::spawn(async move {
                match postgres.request_next_wal(position, timeline, now.since(since)).await {
                    Ok(Check::Inconclusive) => {}
                    Ok(Check::Done(finding)) => postgres.record_finding(since, finding),
                    Err(error) => tracing::debug!("cannot check the upstream's WAL: {}", error.with_causes()),
                }
            });
        }
        standstill.finding.clone()
    }

    fn record_finding(&self, since: Mono, finding: Option<Stuck>) {
        if let Some(standstill) = self.shared().standstill.as_mut().filter(|standstill| standstill.since == since) {
            standstill.finding = finding;
        }
    }

    async fn request_next_wal(&self, position: Lsn, timeline: Timeline, waited: Duration) -> Result<Check, PgError> {
        let sql = "SELECT current_setting('primary_conninfo'), current_setting('restore_command'), wait_event \
                   FROM pg_stat_activity WHERE backend_type = 'startup'";
        let row = self.connect_locally("replication check", StatementTimeout::Short).await?.query_row(sql).await?;
        let has_archive = !row.text(1).is_empty();
        let has_no_source = match row.get(2) {
            Some("RecoveryRetrieveRetryInterval") => true,
            Some("RecoveryApplyDelay" | "RecoveryPause") => false,
            Some(_) | None => waited >= MAX_RESTORE_TIME,
        };
        if !has_no_source {
            return Ok(Check::Inconclusive);
        }
        let Some((host, port)) = upstream_address(&row.text(0)) else { return Ok(Check::Done(None)) };
        let request = format!("START_REPLICATION PHYSICAL {position} TIMELINE {timeline}");
        match self.connect_replication_to(&host, port).await?.await_first_wal(&request).await {
            Ok(()) => Ok(Check::Done(None)),
            Err(PgError::Refused { sqlstate, message }) if sqlstate == UNDEFINED_FILE => {
                Ok(Check::Done(Some(Stuck::WalRemoved { error: message, has_archive })))
            }
            Err(PgError::Refused { message, .. }) if message.contains(NOT_IN_HISTORY) => {
                // The core rewinds the data if it can, and reports a rewind that fails.
                let can_rewind = self.can_rewind(Deadline::after(CHECK_INTERVAL)).await;
                Ok(Check::Done((!can_rewind).then_some(Stuck::Diverged { error: message })))
            }
            Err(error) => Err(error),
        }
    }
}

enum Check {
    /// PostgreSQL has not run out of WAL: it is restoring a segment, or replay is delayed.
    Inconclusive,
    Done(Option<Stuck>),
}

/// `None` without an upstream, and with several hosts, of which any may have the WAL.
fn upstream_address(primary_conninfo: &str) -> Option<(String, u16)> {
    let info = ConnInfo::parse(primary_conninfo).ok()?;
    let host = info.get("host").filter(|host| !host.contains(','))?;
    Some((host.to_owned(), info.get("port").map_or(Some(5432), |port| port.parse().ok())?))
}
