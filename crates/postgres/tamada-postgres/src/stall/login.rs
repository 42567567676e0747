//! Checks that a new client can log in and run a statement, and tells the server's own faults from all other causes.
//!
//! Only positive evidence makes a stall: an error about the server's files or internals, or logins that sleep on one of
//! its internal locks while no load explains that and no WAL is written. Anything else is a [`LoginObstacle`], which
//! `doctor` reports.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Awaited, LoginObstacle, Lsn, Mono, Overdue, Preload, Probe};
use tamada_os::clock::mono;
use tamada_pg_client::{Client, Row};
use tamada_process::pasteable;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Stalls;
use super::backends::{Holders, PendingLogins, Sleeper};
use super::databases::{self, Databases};
use crate::PgError;
use crate::configure::libraries::names;
use crate::connect::{Connector, LOGIN_CHECK, StatementTimeout};
use crate::disk::Disk;
use crate::guarded::Guarded;
use crate::process::postmaster::Postmaster;
use crate::state::DataState;

/// A login costs milliseconds with SCRAM and TLS, and lines in the server's log.
const INTERVAL: Duration = Duration::from_secs(15);
/// After a failure, the interval grows from the first of these to the second.
const RETRY: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(10)];
/// Logins that are slow for a shorter time are not reported.
const SLOW: Duration = Duration::from_secs(10);
const SECOND: Duration = Duration::from_secs(1);

/// The other clients, the slots that are not reserved, the processes that are past their login, and the busiest other
/// database. `reserved_connections` exists from PostgreSQL 16, and the state `starting` from 18.
const STATEMENT: &str = "SELECT count(*) FILTER (WHERE backend_type = 'client backend') - 1, \
    current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int \
        - coalesce(current_setting('reserved_connections', true)::int, 0), \
    string_agg(pid::text, ' ') FILTER (WHERE state IS DISTINCT FROM 'starting'), \
    (SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2 \
        AND datname <> current_database() ORDER BY pg_stat_get_db_xact_commit(oid) DESC LIMIT 1) \
    FROM pg_stat_get_activity(NULL)";

const HAS_NEW_CLIENT: &str = "SELECT count(*) > 0 FROM pg_stat_get_activity(NULL) \
    WHERE backend_type = 'client backend' AND state <> 'starting' AND application_name NOT LIKE 'Patroni%' \
    AND backend_start > now() - interval '1 ms' *";

/// The libraries that the agent's sessions load: the parameter, its value, what has set it, whether it is in the catalog,
/// and whether it is for the agent's role alone.
const PRELOADS: &str = "SELECT * FROM (SELECT split_part(item, '=', 1) AS name, substr(item, strpos(item, '=') + 1), \
        CASE setdatabase WHEN 0 THEN 'ALTER ROLE ALL' ELSE 'ALTER DATABASE' END, true, setrole <> 0 \
        FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) item \
        WHERE (setrole = 0 OR pg_get_userbyid(setrole) = session_user) \
            AND (setdatabase = 0 OR datname = current_database()) \
    UNION ALL SELECT lower(name), setting, \
        replace(substring(sourcefile, '[^/]*$'), 'postgresql.auto.conf', 'ALTER SYSTEM'), false, false \
        FROM pg_file_settings) AS settings \
    WHERE name IN ('session_preload_libraries', 'local_preload_libraries') ORDER BY 4 DESC, 3";

/// The checks of one postmaster.
#[derive(Default)]
pub(crate) struct Logins {
    started_at: Option<Mono>,
    is_running: bool,
    /// The start of the last check, if it has passed.
    passed_at: Option<Mono>,
    failing_since: Option<Mono>,
    obstacle: Option<(LoginObstacle, String)>,
    fault: Option<Fault>,
    /// The check's login waits for a lock, and ends as soon as that is free.
    is_queued: bool,
    holders: Holders,
    /// A primary's flush position, and the last two probes that found it changed, the earlier one first.
    flushed: Option<Lsn>,
    flushed_at: [Option<Mono>; 2],
    pub(super) databases: Databases,
}

struct Fault {
    /// `None` if logins hang.
    error: Option<String>,
    /// The fault counts from its first sighting to its last, so one that has just ended causes no failover.
    seen: (Mono, Mono),
    sleeper: Option<Sleeper>,
    preload: Option<Preload>,
}

impl Logins {
    fn record_obstacle(&mut self, obstacle: Option<(LoginObstacle, String)>) {
        (self.obstacle, self.fault) = (obstacle, None);
    }

    fn record_fault(&mut self, error: Option<String>, sleeper: Option<Sleeper>, preload: Option<Preload>) {
        let at = self.started_at.filter(|_| error.is_some()).unwrap_or_else(mono);
        let since = self.fault.take().filter(|fault| fault.sleeper == sleeper).map_or(at, |fault| fault.seen.0);
        (self.obstacle, self.fault) = (None, Some(Fault { error, seen: (since, at), sleeper, preload }));
    }

    fn record_position(&mut self, flushed: Lsn) {
        if self.flushed.replace(flushed).is_some_and(|before| before != flushed) {
            self.flushed_at = [self.flushed_at[1], Some(mono())];
        }
    }

    /// Whether the open sessions still commit. One flush does not show that, because the background writer adds a record
    /// after the last commit.
    fn is_writing(&self) -> bool {
        self.flushed_at[0].is_some_and(|at| mono().since(at) < self.failing_for().min(SLOW))
    }

    fn failing_for(&self) -> Duration {
        self.failing_since.map_or(Duration::ZERO, |since| mono().since(since))
    }

    pub(super) fn overdue(&self) -> Option<Overdue> {
        let Fault { error, seen: (first, last), preload, .. } = self.fault.as_ref()?;
        let waited = Duration::from_secs(last.since(*first).as_secs());
        // A shared memory segment was removed, or a library is newer than the running server. With files missing, a
        // restart would only end the sessions that still work.
        let restart_may_help =
            error.as_ref().is_none_or(|error| error.contains("/PostgreSQL.") || error.contains("undefined symbol"));
        let awaited = Awaited::Login {
            error: error.clone(),
            restart_may_help,
            preload: preload.clone(),
            is_one_database: false,
            since_last: mono().since(*last),
        };
        (!waited.is_zero()).then_some(Overdue { awaited, waited })
    }

    pub(crate) fn check_is_useful(&self) -> Result<(), PgError> {
        match self.overdue() {
            Some(Overdue { awaited: Awaited::Login { preload: Some(_), .. }, .. }) => Ok(()),
            Some(check) => Err(PgError::Stalled(check.awaited.to_string())),
            None if self.is_queued => Err(Self::lock_error()),
            None => Ok(()),
        }
    }

    pub(crate) fn lock_error() -> PgError {
        PgError::Stalled("logins wait for a lock".to_owned())
    }

    pub(super) fn passed_at(&self) -> Option<Mono> {
        self.passed_at.filter(|_| self.databases.failing_for().is_none())
    }

    pub(super) fn is_running(&self) -> bool {
        self.is_running
    }
}

impl Stalls {
    /// A broken library counts at once, because the agent logs in without it before the check has tried other databases.
    pub(crate) fn logins_fail(&self) -> bool {
        let has_broken_preload = self.data.with(|data| data.has_broken_preload);
        self.connector.logins().with(|logins| logins.fault.is_some() || has_broken_preload && logins.obstacle.is_none())
    }

    pub(super) fn check_login_if_due(&self, probe: &Probe) {
        let is_due = self.connector.logins().with(|logins| {
            if let Some(primary) = probe.live().filter(|live| live.is_primary()) {
                logins.record_position(primary.wal_position());
            }
            let interval = match probe {
                Probe::Skipped | Probe::Rejecting => {
                    logins.record_obstacle(None);
                    logins.databases.forget();
                    return false;
                }
                Probe::Live(_) if logins.passed_at.is_some() => {
                    logins.databases.failing_for().map_or(INTERVAL, |time| (time / 4).clamp(RETRY[0], RETRY[1]))
                }
                Probe::Live(_) | Probe::Failed { .. } => (logins.failing_for() / 4).clamp(RETRY[0], RETRY[1]),
            };
            logins.started_at.is_none_or(|at| mono().since(at) >= interval)
        });
        if is_due {
            self.start_login_check();
        }
    }

    /// What keeps clients or the agent out, other than a stall. With `fresh`, a new check gets a second to end.
    pub async fn login_obstacle(&self, fresh: bool) -> Option<(LoginObstacle, String)> {
        if let Some(check) = fresh.then(|| self.start_login_check()).flatten() {
            let _ = timeout(SECOND, check).await;
        }
        self.connector.postmaster().and_then(|_| self.connector.logins().with(|logins| logins.obstacle.clone()))
    }

    fn start_login_check(&self) -> Option<tokio::task::JoinHandle<()>> {
        let postmaster = self
            .connector
            .postmaster()
            .filter(|_| !self.lifecycle.is_busy() && self.lifecycle.custom_start().is_none())?;
        let check = Check {
            connector: self.connector.clone(),
            disk: Arc::clone(&self.files.disk),
            data: self.data.clone(),
            postmaster,
            logins: self.connector.logins(),
            started_at: mono(),
        };
        if check.logins.with(|logins| std::mem::replace(&mut logins.is_running, true)) {
            return None;
        }
        check.logins.with(|logins| logins.started_at = Some(check.started_at));
        // Ends with the login, or with the postmaster.
        Some(tokio::spawn(async move {
            tokio::select! {
                () = Box::pin(check.run()) => {}
                () = check.postmaster.exited() => {}
            }
            check.logins.with(|logins| (logins.is_running, logins.is_queued) = (false, false));
        }))
    }
}

struct Check {
    connector: Connector,
    disk: Arc<Disk>,
    data: Guarded<DataState>,
    postmaster: Arc<Postmaster>,
    logins: Guarded<Logins>,
    started_at: Mono,
}

impl Check {
    async fn attempt(&self, database: Option<&str>) -> Result<(Row, Client), PgError> {
        let mut client = self.connector.connect_to_database(LOGIN_CHECK, StatementTimeout::Short, database).await?;
        Ok((client.query_row(STATEMENT).await?, client))
    }

    async fn run(&self) {
        let error = match self.attempt(None).await {
            Ok((row, client)) => {
                self.passed(&row).await;
                return databases::check(&self.connector, client).await;
            }
            Err(error) => error,
        };
        self.logins.with(|logins| {
            logins.passed_at = None;
            logins.databases.forget();
            logins.failing_since.get_or_insert(mono());
        });
        let obstacle = match &error {
            PgError::TimedOut(_) => return self.await_login().await,
            PgError::Refused { sqlstate, message } => match LoginObstacle::of_error(sqlstate, message) {
                None => return self.failed(pasteable::mask(message)).await,
                // Logins that hang soon take all slots.
                Some(obstacle @ (LoginObstacle::Connections | LoginObstacle::Slow)) => {
                    return self.examine(obstacle, message, &mut None).await;
                }
                Some(obstacle) => Some((obstacle, pasteable::mask(message))),
            },
            PgError::ConnectionFailed { why, .. } => Some((LoginObstacle::NotAdmitted, why.clone())),
            // The server is starting or stopping.
            _ => None,
        };
        self.logins.with(|logins| logins.record_obstacle(obstacle));
    }

    async fn passed(&self, row: &Row) {
        self.data.with(|data| {
            data.other_database = Some(row.get(3).map(str::to_owned));
            data.has_broken_preload = false;
        });
        self.logins.with(|logins| {
            (logins.passed_at, logins.failing_since) = (logins.started_at, None);
            (logins.fault, logins.is_queued) = (None, false);
        });
        let full = row.number::<u32>(0).zip(row.number::<u32>(1)).filter(|(used, slots)| used >= slots);
        let full = full.map(|(_, slots)| format!("all {slots} slots that are not reserved are in use"));
        let pending = self.pending(row.text(2).split(' ').filter_map(|pid| pid.parse().ok()).collect()).await;
        let obstacle = pending.obstacle().or(full.map(|text| (LoginObstacle::Connections, text)));
        self.logins.with(|logins| logins.record_obstacle(obstacle));
    }

    async fn failed(&self, error: String) {
        let settings = self.preloads().await.unwrap_or_default();
        let named = settings
            .iter()
            .find(|row| names(&row.text(1)).any(|library| error.contains(library.trim_start_matches("$libdir"))));
        let preload =
            named.map(|row| Preload { parameter: row.text(0), set_by: row.text(2), is_in_catalog: row.boolean(3) });
        self.data.with(|data| data.has_broken_preload = preload.is_some());
        if settings.iter().any(|row| row.boolean(4)) || self.admits_others(Some("template1")).await {
            return self.logins.with(|logins| logins.record_obstacle(Some((LoginObstacle::Other, error))));
        }
        self.logins.with(|logins| logins.record_fault(Some(error), None, preload));
    }

    /// Keeps a login open until it ends. Closing it would not end its backend, so further ones follow ever more rarely.
    async fn await_login(&self) {
        let (mut attempts, mut next, mut admits_others) = (JoinSet::new(), Duration::ZERO, None);
        loop {
            let waited = mono().since(self.started_at);
            if waited >= next {
                (next, admits_others) = (waited * 4, None);
                let mut target = self.connector.local_target(LOGIN_CHECK, StatementTimeout::Unlimited, None);
                // It waits where every client does, and each timeout would be logged.
                target.options += " -c lock_timeout=0";
                attempts.spawn(async move { Client::open(&target).await?.query_row(STATEMENT).await });
            }
            tokio::select! {
                ended = attempts.join_next() => {
                    if let Some(Ok(Ok(row))) = ended {
                        self.passed(&row).await;
                    }
                    return;
                }
                () = sleep(SECOND) => {}
            }
            self.examine(LoginObstacle::Slow, "the agent's login does not complete", &mut admits_others).await;
        }
    }

    /// Looks at what the logins in progress wait for. `apparent` is the obstacle if they show none.
    async fn examine(&self, apparent: LoginObstacle, text: &str, admits_others: &mut Option<bool>) {
        let pending = self.pending(Vec::new()).await;
        self.logins.with(|logins| logins.is_queued = apparent == LoginObstacle::Slow && pending.wait_for_lock());
        let sleeper = self.logins.with(|logins| pending.deadlocked(&mut logins.holders));
        let sleeper = if self.logins.with(|logins| logins.is_writing()) { None } else { sleeper };
        if sleeper.is_some() && admits_others.is_none() {
            // A login that hangs in a template would block `CREATE DATABASE`.
            *admits_others = Some(self.admits_others(None).await);
        }
        self.logins.with(|logins| {
            if sleeper.is_some() && *admits_others == Some(false) {
                return logins.record_fault(None, sleeper, None);
            }
            let counts = apparent != LoginObstacle::Slow || logins.failing_for() >= SLOW;
            logins.record_obstacle(pending.obstacle().or(counts.then(|| (apparent, text.to_owned()))));
        });
    }

    async fn pending(&self, logged_in: Vec<i32>) -> PendingLogins {
        let postmaster = self.postmaster.pid;
        let read = move || PendingLogins::read(postmaster, &logged_in);
        self.disk.samples.run(SECOND, read).await.unwrap_or_default()
    }

    /// Whether another database may admit clients, or one has logged in since the check began to fail. `fallback`
    /// is tried if the agent has never seen the list of databases.
    async fn admits_others(&self, fallback: Option<&str>) -> bool {
        let known = self.data.with(|data| data.other_database.clone());
        if let Some(database) = known.unwrap_or(fallback.map(str::to_owned))
            && self.attempt(Some(&database)).await.err().is_none_or(|error| concerns_only_the_agent(&error))
        {
            return true;
        }
        let query = format!("{HAS_NEW_CLIENT} {}", self.logins.with(|logins| logins.failing_for()).as_millis());
        self.connector.heartbeat_row(&query).await.is_ok_and(|row| row.boolean(0))
    }

    /// The rows of [`PRELOADS`], if the agent gets in without those libraries.
    async fn preloads(&self) -> Result<Vec<Row>, PgError> {
        let mut client = self.connector.connect_without_libraries(LOGIN_CHECK, StatementTimeout::Short).await?;
        Ok(client.query_rows(PRELOADS).await?)
    }
}

/// `pg_hba.conf` often keeps the superuser out of an application's database, which says nothing about its clients.
fn concerns_only_the_agent(error: &PgError) -> bool {
    let PgError::Refused { sqlstate, message } = error else {
        return matches!(error, PgError::ConnectionFailed { .. });
    };
    matches!(LoginObstacle::of_error(sqlstate, message), Some(LoginObstacle::NotAdmitted | LoginObstacle::Password))
}
