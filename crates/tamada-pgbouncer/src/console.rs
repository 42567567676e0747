//! One connection to PgBouncer's admin console, for one target.
//!
//! PgBouncer behaves as follows. `PAUSE` takes effect at once, and its reply comes when the last transaction has ended.
//! The pause outlives the connection. A `RESUME` is executed while a `PAUSE` still waits, also on the same connection,
//! and that `PAUSE` then gets no reply. Every error has the same SQLSTATE, so only its text identifies it.

use std::time::Duration;

use tamada_postgres::{PgError, ResultSet, Session};

use crate::target::{self, Target};

/// How long one attempt to resume or inspect a target may take, including the login.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a console command did not take effect, or may not have.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub enum ConsoleError {
    /// The command may have been executed, or may still be.
    #[error("{0}")]
    Unreachable(String),
    #[error("{0}")]
    Refused(String),
    #[error("its user is not listed in admin_users")]
    NotAdmin,
    #[error("it is paused already")]
    AlreadyPaused,
}

impl From<PgError> for ConsoleError {
    fn from(error: PgError) -> Self {
        match error {
            PgError::Refused { message, .. } if message == "already suspended/paused" => Self::AlreadyPaused,
            PgError::Refused { message, .. } if message == "admin access needed" => Self::NotAdmin,
            PgError::Refused { message: why, .. } | PgError::ConnectionFailed { why, .. } => Self::Refused(why),
            PgError::Unreachable { why, .. } | PgError::Rejecting { why, .. } => Self::Unreachable(why),
            other => Self::Unreachable(other.with_causes()),
        }
    }
}

pub(crate) struct Console {
    session: Session,
    database: Option<String>,
    /// Whether a `PAUSE` was sent whose reply has not been read.
    is_pausing: bool,
}

impl Console {
    pub async fn connect(target: &Target) -> Result<Self, ConsoleError> {
        let info = target::conninfo(&target.console).map_err(|problem| ConsoleError::Refused(problem.to_string()))?;
        Ok(Self { session: Session::connect(&info).await?, database: target.database.clone(), is_pausing: false })
    }

    /// Checks that the target could be paused, and changes nothing. Returns its pools in session mode, which a pause
    /// cannot drain.
    pub async fn inspect(&mut self) -> Result<Vec<String>, ConsoleError> {
        // Version 1.18 has no `SHOW STATE`. This command always fails, and its error shows both a global pause and
        // missing rights.
        match self.session.execute("PAUSE pgbouncer").await.map_err(ConsoleError::from) {
            Ok(_) | Err(ConsoleError::Refused(_)) => {}
            Err(error) => return Err(error),
        }
        if self.database.is_some() && !self.databases_where("SHOW DATABASES", "name", ("paused", "1")).await?.is_empty()
        {
            return Err(ConsoleError::AlreadyPaused);
        }
        self.databases_where("SHOW POOLS", "database", ("pool_mode", "session")).await
    }

    /// Returns when the last transaction has ended. After the future is dropped, only [`Self::resume`] may follow.
    pub async fn pause(&mut self) -> Result<(), ConsoleError> {
        self.is_pausing = true;
        let reply = self.session.execute(&command("PAUSE", self.database.as_deref())).await;
        self.is_pausing = false;
        Ok(reply.map(drop)?)
    }

    /// Also succeeds if the target is not paused.
    pub async fn resume(mut self) -> Result<(), ConsoleError> {
        let mut reply = self.session.execute(&command("RESUME", self.database.as_deref())).await;
        if self.is_pausing {
            // That reply may have been the one to `PAUSE`. The next one is not sent before `RESUME` is executed.
            reply = self.session.execute("SHOW VERSION").await;
        }
        match reply.map_err(ConsoleError::from) {
            Err(ConsoleError::Refused(why)) if why.contains("not paused") || why.contains("no such database") => Ok(()),
            other => other.map(drop),
        }
    }

    /// The target's databases in the rows that have this value.
    async fn databases_where(
        &mut self,
        show: &str,
        name_column: &str,
        (column, value): (&str, &str),
    ) -> Result<Vec<String>, ConsoleError> {
        let Some(ResultSet { columns, rows }) = self.session.execute(show).await? else { return Ok(Vec::new()) };
        let field = |row: &[Option<String>], name: &str| {
            row.get(columns.iter().position(|column| column.name == name)?).cloned().flatten()
        };
        let matching = rows.iter().filter(|row| field(row, column).as_deref() == Some(value));
        let mut names: Vec<_> = matching.filter_map(|row| field(row, name_column)).collect();
        names.retain(|name| self.database.as_ref().is_none_or(|database| database == name));
        names.sort();
        names.dedup();
        Ok(names)
    }
}

/// One attempt to resume the target, on a new connection.
pub(crate) async fn resume(target: &Target) -> Result<(), ConsoleError> {
    attempt(async { Console::connect(target).await?.resume().await }).await
}

pub(crate) async fn attempt<T>(work: impl Future<Output = Result<T, ConsoleError>>) -> Result<T, ConsoleError> {
    let timed_out = |_| Err(no_response(ATTEMPT_TIMEOUT));
    tokio::time::timeout(ATTEMPT_TIMEOUT, work).await.unwrap_or_else(timed_out)
}

pub(crate) fn no_response(timeout: Duration) -> ConsoleError {
    ConsoleError::Unreachable(format!("no response within {:.1} s", timeout.as_secs_f64()))
}

fn command(verb: &str, database: Option<&str>) -> String {
    database.map_or_else(|| verb.to_owned(), |name| format!("{verb} \"{}\"", name.replace('"', "\"\"")))
}
