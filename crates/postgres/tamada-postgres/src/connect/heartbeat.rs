//! The kept connection to the local server, on which the agent's short queries take turns.
//!
//! A new connection costs a process, often TLS and SCRAM, and a cold catalog cache: as much as dozens of queries.

use std::sync::Mutex;
use std::time::Duration;

use tamada_os::locked;
use tamada_pg_client::{Client, Row};
use tokio::sync::MutexGuard;
use tokio::time::timeout;

use super::Connector;
use crate::PgError;
use crate::connect::StatementTimeout;

/// A query that takes longer may hang, so the next one opens a connection of its own.
const TURN_TIMEOUT: Duration = Duration::from_millis(100);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Heartbeat {
    /// With the pid of its postmaster. `None` while it is in use or broken.
    kept: Mutex<Option<(i32, Client)>>,
    turn: tokio::sync::Mutex<()>,
}

/// One use of the connection. Dropping it closes the connection, which may be in the middle of a query.
pub(crate) struct Turn<'a> {
    pub client: Client,
    postmaster: i32,
    heartbeat: &'a Heartbeat,
    _guard: Option<MutexGuard<'a, ()>>,
}

impl Turn<'_> {
    pub fn keep(self) {
        *locked(&self.heartbeat.kept) = Some((self.postmaster, self.client));
    }
}

impl Connector {
    /// The kept connection if it belongs to this postmaster, or a new one.
    pub(crate) async fn heartbeat(&self, postmaster: i32) -> Result<Turn<'_>, PgError> {
        let heartbeat = &self.heartbeat;
        let _guard = timeout(TURN_TIMEOUT, heartbeat.turn.lock()).await.ok();
        let kept = locked(&heartbeat.kept).take();
        let client = match kept.filter(|(owner, _)| *owner == postmaster) {
            Some((_, client)) => client,
            None => {
                self.check_login_is_useful()?;
                tracing::info!("establishing a new patroni heartbeat connection to postgres");
                self.connect_locally("heartbeat", StatementTimeout::Short).await?
            }
        };
        Ok(Turn { client, postmaster, heartbeat, _guard })
    }

    /// The statement must be safe to repeat: it is tried twice, because the server may have closed the connection.
    pub(crate) async fn heartbeat_rows(&self, sql: &str) -> Result<Vec<Row>, PgError> {
        let attempt = || async {
            let mut turn = self.heartbeat(self.running_postmaster()?.pid).await?;
            let sets = turn.client.query(sql).await?;
            turn.keep();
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

    /// Closes the kept connection before the server is stopped or started.
    pub(crate) fn close_connections(&self) {
        if locked(&self.heartbeat.kept).take().is_some() {
            tracing::info!("closed patroni connections to postgres");
        }
    }
}
