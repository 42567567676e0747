//! One connection to PgBouncer's admin console, for one target.
//!
//! PgBouncer behaves as follows. `PAUSE` takes effect at once, and its reply comes when the last transaction has ended.
//! The pause outlives the connection. A `RESUME` is executed while a `PAUSE` still waits, also on the same connection,
//! and that `PAUSE` then gets no reply. Every error has the same SQLSTATE, so only its text identifies it.
//!
//! A pause belongs to one process. With `so_reuseport`, a load balancer or a Kubernetes Service, each connection to an
//! address may reach another process, so such a console is not paused.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tamada_config::pooler::{CONSOLE_USER, Version};
use tamada_model::Wait;
use tamada_net::error_chain::chain;
use tamada_pg_client::{ClientError, ResultSet, Session};

use crate::target::{self, Target};

/// How long one attempt to resume or inspect a target may take, including the login.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The connections that test whether an address leads to one process. Two processes that are chosen at random pass as
/// one in 4,096 tests.
const PROBES: usize = 12;
/// The connections that search for the paused one among several processes.
const SEARCHES: usize = 100;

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
    #[error("its address leads to several PgBouncer processes, and a pause would reach only one")]
    SeveralProcesses,
}

impl From<ClientError> for ConsoleError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused { message, .. } if message == "already suspended/paused" => Self::AlreadyPaused,
            ClientError::Refused { message, .. } if message == "admin access needed" => Self::NotAdmin,
            ClientError::Refused { message: why, .. } | ClientError::ConnectionFailed { why, .. } => Self::Refused(why),
            ClientError::Unreachable { why, .. } | ClientError::Rejecting { why, .. } => Self::Unreachable(why),
            other => Self::Unreachable(chain(&other)),
        }
    }
}

pub(crate) struct Console {
    session: Session,
    target: Target,
    user: String,
    /// Whether [`Self::pause`] has sent a command whose reply has not been read.
    is_pausing: bool,
}

impl Console {
    pub async fn connect(target: &Target) -> Result<Self, ConsoleError> {
        let info = target::conninfo(&target.console).map_err(|problem| ConsoleError::Refused(problem.to_string()))?;
        Ok(Self {
            session: Session::connect_untrusted(&info).await?,
            target: target.clone(),
            user: info.user(),
            is_pausing: false,
        })
    }

    /// Checks that the target could be paused, and changes nothing. Returns its pools in session mode, which a pause
    /// cannot drain.
    pub async fn inspect(&mut self) -> Result<Vec<String>, ConsoleError> {
        // This command always fails, and its error shows both a global pause and missing rights. PgBouncer logs it.
        if !self.shows_no_obstacle().await? {
            match self.session.execute("PAUSE pgbouncer").await.map_err(ConsoleError::from) {
                Ok(_) | Err(ConsoleError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        if self.target.database.is_some()
            && !self.databases_where("SHOW DATABASES", "name", ("paused", "1")).await?.is_empty()
        {
            return Err(ConsoleError::AlreadyPaused);
        }
        if self.is_shared().await? {
            return Err(ConsoleError::SeveralProcesses);
        }
        self.databases_where("SHOW POOLS", "database", ("pool_mode", "session")).await
    }

    /// Whether `SHOW`, which is not logged, proves that the user has the rights and that there is no global pause.
    async fn shows_no_obstacle(&mut self) -> Result<bool, ConsoleError> {
        let version = self.version().await?.unwrap_or_default();
        // Version 1.18 has no `SHOW STATE`.
        if Version::parse(&version) < Some(Version(1, 19)) {
            return Ok(false);
        }
        let admins = self.setting("admin_users").await?.unwrap_or_default();
        let is_admin = admins.split(',').any(|name| name.trim() == self.user);
        Ok(is_admin && self.show("SHOW STATE", ("key", "active"), ["value"]).await?.concat() == ["yes"])
    }

    /// Such as `1.24.1`.
    pub async fn version(&mut self) -> Result<Option<String>, ConsoleError> {
        let text = self.session.execute("SHOW VERSION").await?.and_then(|set| set.rows.concat().pop()?);
        Ok(text.and_then(|text| Some(text.split_whitespace().nth(1)?.to_owned())))
    }

    /// `None` if this version has no such setting.
    pub async fn setting(&mut self, key: &str) -> Result<Option<String>, ConsoleError> {
        Ok(self.show("SHOW CONFIG", ("key", key), ["value"]).await?.concat().pop())
    }

    /// Returns when the last transaction has ended. After the future is dropped, only [`Self::resume`] may follow.
    pub async fn pause(&mut self) -> Result<(), ConsoleError> {
        self.is_pausing = true;
        let reply = self.session.execute(&command("PAUSE", self.target.database.as_deref())).await;
        // The first client after the pause then gets the next server's parameters. A pooler's logins wait for their
        // lookup anyway; those of another PgBouncer would begin to.
        if reply.is_ok() && self.user == CONSOLE_USER {
            // The pause is in effect whatever this returns, and the next primary checks the parameters.
            let _ = self.reconnect().await;
        }
        self.is_pausing = false;
        Ok(reply.map(drop)?)
    }

    /// Makes PgBouncer replace its server connections, and forget the parameters that it tells new clients.
    pub async fn reconnect(&mut self) -> Result<(), ConsoleError> {
        Ok(self.session.execute("RECONNECT").await.map(drop)?)
    }

    /// Also succeeds if the target is not paused. Returns whether it was, unless a `PAUSE` was still waiting.
    pub async fn resume(&mut self) -> Result<bool, ConsoleError> {
        let mut reply = self.session.execute(&command("RESUME", self.target.database.as_deref())).await;
        if self.is_pausing {
            // That reply may have been the one to `PAUSE`. The next one is not sent before `RESUME` is executed.
            reply = self.session.execute("SHOW VERSION").await;
        }
        match reply.map_err(ConsoleError::from) {
            Err(ConsoleError::Refused(why)) if why.contains("not paused") || why.contains("no such database") => {
                Ok(false)
            }
            other => other.map(|_| true),
        }
    }

    /// Whether other connections to the same address reach another process: one that does not list this connection.
    async fn is_shared(&mut self) -> Result<bool, ConsoleError> {
        if self.session.uses_unix_socket() {
            return Ok(false);
        }
        let own = self.admin_clients().await?;
        let is_direct = own.iter().any(|[address, port, ..]| self.target.is_at(address, port));
        if is_direct && self.setting("so_reuseport").await?.as_deref() != Some("1") {
            return Ok(false);
        }
        let probe = async || Console::connect(&self.target).await?.admin_clients().await;
        let mut probes: FuturesUnordered<_> = (0..PROBES).map(|_| probe()).collect();
        let finds_another = async {
            while let Some(clients) = probes.next().await {
                if clients.is_ok_and(|clients| !clients.iter().any(|client| own.contains(client))) {
                    return true;
                }
            }
            false
        };
        // A connection that fails or hangs says nothing about the number of processes.
        Ok(tokio::time::timeout(Wait::PgBouncerProbe.fixed_limit(), finds_another).await.unwrap_or(false))
    }

    /// The connections to this process's console, each with PgBouncer's own end first.
    async fn admin_clients(&mut self) -> Result<Vec<[String; 5]>, ConsoleError> {
        let columns = ["local_addr", "local_port", "addr", "port", "ptr"];
        self.show("SHOW CLIENTS", ("database", target::CONSOLE_DATABASE), columns).await
    }

    /// The target's databases in the rows that have this value.
    async fn databases_where(
        &mut self,
        show: &str,
        name_column: &str,
        condition: (&str, &str),
    ) -> Result<Vec<String>, ConsoleError> {
        let mut names = self.show(show, condition, [name_column]).await?.concat();
        names.retain(|name| self.target.database.as_ref().is_none_or(|database| database == name));
        names.sort();
        names.dedup();
        Ok(names)
    }

    /// The `wanted` columns of the rows that have this value. A missing field is empty.
    async fn show<const N: usize>(
        &mut self,
        show: &str,
        (column, value): (&str, &str),
        wanted: [&str; N],
    ) -> Result<Vec<[String; N]>, ConsoleError> {
        let Some(ResultSet { columns, rows }) = self.session.execute(show).await? else { return Ok(Vec::new()) };
        let field = |row: &[Option<String>], name: &str| {
            row.get(columns.iter().position(|column| column.name == name)?).cloned().flatten()
        };
        let matching = rows.iter().filter(|row| field(row, column).as_deref() == Some(value));
        Ok(matching.map(|row| wanted.map(|name| field(row, name).unwrap_or_default())).collect())
    }
}

/// One attempt to resume the target, on a new connection.
///
/// If the address leads to several processes, "not paused" may come from the wrong one. An older agent pauses such a
/// console, and processes may have been added since the pause began.
pub(crate) async fn resume(target: &Target) -> Result<(), ConsoleError> {
    let mut first = attempt(Console::connect(target)).await?;
    if attempt(first.resume()).await? || !attempt(first.is_shared()).await? {
        return Ok(());
    }
    for _ in 0..SEARCHES {
        if attempt(async { Console::connect(target).await?.resume().await }).await? {
            break;
        }
    }
    Ok(())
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
