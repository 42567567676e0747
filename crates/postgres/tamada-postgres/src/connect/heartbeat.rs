//! The kept connection to the local server, on which the agent's short queries take turns.
//!
//! A new connection costs a process, often TLS and SCRAM, and a cold catalog cache. A busy server may have no slot or
//! task for it, and no login passes a locked catalog. So the connection is given up only when it has broken, or when
//! another one is open.
//!
//! Its queries call functions such as `pg_stat_get_activity` instead of the views, which join `pg_authid` and
//! `pg_database`. A standby keeps the lock of a lost primary's `VACUUM FULL` until it is promoted.

use std::pin::pin;
use std::sync::Mutex;
use std::time::Duration;

use rustix::process::Signal;
use tamada_os::clock::Deadline;
use tamada_os::locked;
use tamada_pg_client::{Client, Replication, Row};
use tamada_process::child::signal_all;
use tokio::sync::MutexGuard;
use tokio::time::timeout;

use super::{Connector, HEARTBEAT, StatementTimeout};
use crate::PgError;

/// A query that takes longer may hang, so the next one also tries to open a connection of its own.
const TURN_TIMEOUT: Duration = Duration::from_millis(100);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a connection in a walsender's slot, which a standby may need, tries to get an ordinary one.
const WALSENDER_TIME: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Heartbeat {
    /// `None` while it is in use.
    kept: Mutex<Option<Session>>,
    turn: tokio::sync::Mutex<()>,
}

struct Session {
    client: Client,
    postmaster: i32,
    replace_at: Option<Deadline>,
}

/// One use of the connection. Dropping it keeps the connection, even in the middle of a query.
pub(crate) struct Turn<'a> {
    session: Option<Session>,
    heartbeat: &'a Heartbeat,
    _guard: Option<MutexGuard<'a, ()>>,
}

impl Turn<'_> {
    pub fn client(&mut self) -> &mut Client {
        &mut self.session.as_mut().expect("a turn is handed out with a session").client
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut kept = locked(&self.heartbeat.kept);
        if self.session.as_ref().is_some_and(|session| kept.is_none() || session.client.is_idle()) {
            *kept = self.session.take();
        }
    }
}

impl Heartbeat {
    /// Waits until the kept connection is ready. The turn has none if that has broken, or is another postmaster's.
    async fn await_turn(&self, postmaster: i32) -> Turn<'_> {
        let _guard = Some(self.turn.lock().await);
        let session = locked(&self.kept).take().filter(|session| session.postmaster == postmaster);
        let mut turn = Turn { session, heartbeat: self, _guard };
        if turn.session.is_some() && turn.client().discard_reply().await.is_err() {
            turn.session = None;
        }
        turn
    }
}

impl Connector {
    /// The kept connection or a new one, whichever is ready first.
    pub(crate) async fn heartbeat(&self, postmaster: i32) -> Result<Turn<'_>, PgError> {
        let heartbeat = &*self.heartbeat;
        let mut kept = pin!(heartbeat.await_turn(postmaster));
        let substitute = async {
            tokio::time::sleep(TURN_TIMEOUT).await;
            self.open_heartbeat(postmaster).await
        };
        let mut turn = tokio::select! {
            biased;
            turn = &mut kept => turn,
            opened = substitute => match opened {
                Ok(session) => return Ok(Turn { session: Some(session), heartbeat, _guard: None }),
                Err(error) => timeout(QUERY_TIMEOUT, kept).await.or(Err(error))?,
            },
        };
        match &mut turn.session {
            None => turn.session = Some(self.open_heartbeat(postmaster).await?),
            Some(session) if session.replace_at.is_some_and(Deadline::has_passed) => {
                session.replace_at = Some(Deadline::after(WALSENDER_TIME));
                if let Ok(Ok(other)) = timeout(TURN_TIMEOUT * 3, self.open_heartbeat(postmaster)).await {
                    *session = other;
                }
            }
            Some(_) => {}
        }
        Ok(turn)
    }

    async fn open_heartbeat(&self, postmaster: i32) -> Result<Session, PgError> {
        self.check_login_is_useful()?;
        tracing::info!("establishing a new patroni heartbeat connection to postgres");
        let client = self.connect_locally(HEARTBEAT, StatementTimeout::Short).await?;
        let replace_at = (client.replication != Replication::Off).then(|| Deadline::after(WALSENDER_TIME));
        Ok(Session { client, postmaster, replace_at })
    }

    /// The statement must be safe to repeat: it is tried twice, because the server may have closed the connection.
    pub(crate) async fn heartbeat_rows(&self, sql: &str) -> Result<Vec<Row>, PgError> {
        let attempt = || async {
            let mut turn = self.heartbeat(self.running_postmaster()?.pid).await?;
            let sets = turn.client().query(sql).await?;
            Ok(sets.into_iter().next().unwrap_or_default())
        };
        let result = async {
            match attempt().await {
                Err(PgError::Unreachable { .. }) => attempt().await,
                other => other,
            }
        };
        timeout(QUERY_TIMEOUT, result).await.unwrap_or(Err(PgError::TimedOut(QUERY_TIMEOUT)))
    }

    /// The first of [`Self::heartbeat_rows`]; an empty row if there is none.
    pub(crate) async fn heartbeat_row(&self, sql: &str) -> Result<Row, PgError> {
        Ok(self.heartbeat_rows(sql).await?.into_iter().next().unwrap_or_default())
    }

    /// Terminates the backends whose pids the statement returns, and counts them. `pg_terminate_backend` would look up
    /// their roles in `pg_authid`.
    pub(crate) async fn terminate(&self, sql: &str) -> Result<usize, PgError> {
        let pids: Vec<i32> = self.heartbeat_rows(sql).await?.iter().filter_map(|row| row.number(0)).collect();
        signal_all(&pids, Signal::TERM);
        Ok(pids.len())
    }

    /// Closes the kept connection before the server is stopped or started.
    pub(crate) fn close_connections(&self) {
        if locked(&self.heartbeat.kept).take().is_some() {
            tracing::info!("closed patroni connections to postgres");
        }
    }
}
