//! A small client for PostgreSQL's wire protocol: connect, query, read rows as text.
//!
//! The agent sends a few fixed queries, some of them in replication mode, which `tokio-postgres` does not support. The
//! simple query protocol serves both kinds in one round trip, without type lookups or a background task. After a query
//! has timed out or its future was dropped, the next one first discards its reply.

mod authentication;
pub mod defaults;
pub mod passfile;
mod rows;
mod session;
mod startup;
mod stream;
mod tls;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use futures_util::FutureExt as _;
use postgres_protocol::message::backend::{ErrorFields, Message};
use postgres_protocol::message::frontend;
use tamada_model::{PgVersion, Secret};
use tamada_net::tls::PeerAlert;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::OwnedSemaphorePermit;

pub use rows::{Row, Rows};
pub use session::{ResultColumn, ResultSet, Session};
pub use stream::{Host, TlsResponse, connect_tcp, request_tls};
pub use tls::key_refused_by_libpq;

use crate::ClientError;
use fallible_iterator::FallibleIterator as _;
use stream::Stream;

/// A server that does not accept a connection within this time is considered hung.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Connection options by their libpq keywords: TLS, authentication and `client_encoding`.
pub type SslOptions = BTreeMap<String, String>;

/// Where and as whom to connect.
#[derive(Clone, Debug)]
pub struct Target {
    pub host: Host,
    pub port: u16,
    /// Empty: libpq's default.
    pub user: String,
    pub password: Option<Secret>,
    pub database: String,
    pub application_name: String,
    /// Command-line options of the session: `-c statement_timeout=2000 …`.
    pub options: String,
    pub replication: Replication,
    /// The timeout of each query, and of opening a TCP connection; `None` if the caller enforces its own.
    pub timeout: Option<Duration>,
    /// An option that is missing here has libpq's default.
    pub ssl: SslOptions,
    /// Whether this is the agent's own server.
    pub local: bool,
}

/// libpq's option `replication`. A walsender counts against `max_wal_senders` instead of `max_connections`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Replication {
    Off,
    /// IDENTIFY_SYSTEM and TIMELINE_HISTORY instead of SQL.
    Physical,
    /// A walsender that also runs SQL. `pg_hba.conf` treats it as an ordinary session.
    Database,
}

impl Target {
    fn at(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    fn failed(&self, why: impl ToString) -> ClientError {
        ClientError::ConnectionFailed { at: self.at(), why: why.to_string(), is_wrong_password: false }
    }
}

/// One open connection.
pub struct Client {
    stream: Stream,
    buffer: BytesMut,
    at: String,
    pub timeout: Option<Duration>,
    pub version: PgVersion,
    pub replication: Replication,
    /// Released with the connection, for a caller that limits its sessions.
    pub permit: Option<OwnedSemaphorePermit>,
    /// A query was sent, and its reply has not been read to the end.
    awaits_reply: bool,
    /// What the server has reported at the login.
    parameters: Vec<(String, String)>,
    /// The login is complete, and no message is half sent.
    can_terminate: bool,
    /// How many more bytes the server may send.
    budget: usize,
}

impl Drop for Client {
    /// Sends `Terminate` if that needs no waiting. A backend that finds the connection closed instead handles SIGTERM
    /// inside the signal handler. That can deadlock it while it logs the closure, and then a fast shutdown never ends.
    fn drop(&mut self) {
        if self.can_terminate {
            let mut message = BytesMut::new();
            frontend::terminate(&mut message);
            let _ = tokio::task::unconstrained(self.send(&message)).now_or_never();
        }
    }
}

impl Client {
    /// Gives up after [`CONNECT_TIMEOUT`].
    pub async fn connect(target: &Target) -> Result<Self, ClientError> {
        // The future holds a TLS handshake, and would make that of every caller large.
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, Box::pin(Self::open(target))).await;
        connected.unwrap_or(Err(ClientError::TimedOut(CONNECT_TIMEOUT)))
    }

    /// Like [`Self::connect`], for a caller that ends the wait itself.
    pub async fn open(target: &Target) -> Result<Self, ClientError> {
        startup::connect(&defaults::apply(target).await?).await
    }

    /// Runs one or several statements. Returns one result set for each statement that returns rows.
    pub async fn query(&mut self, sql: &str) -> Result<Vec<Rows>, ClientError> {
        let timeout = self.timeout;
        let mut request = BytesMut::new();
        frontend::query(sql, &mut request).map_err(|error| unreachable(&self.at, error))?;
        let result = async {
            self.discard_reply().await?;
            self.awaits_reply = true;
            self.send(&request).await?;
            self.read_results().await
        };
        match timeout {
            Some(timeout) => tokio::time::timeout(timeout, result).await.unwrap_or(Err(ClientError::TimedOut(timeout))),
            None => result.await,
        }
    }

    /// Whether the last query has its reply, so that the server is ready for the next.
    pub fn is_idle(&self) -> bool {
        !self.awaits_reply
    }

    /// Waits for the reply to an abandoned query, if there is one. Fails only if the connection is of no further use.
    pub async fn discard_reply(&mut self) -> Result<(), ClientError> {
        if self.is_idle() {
            return Ok(());
        }
        if !self.can_terminate {
            return Err(unreachable(&self.at, "a query was sent only in part"));
        }
        // TLS may still hold the end of the query.
        self.send(&[]).await?;
        let reply = self.read_results().await;
        if self.is_idle() { Ok(()) } else { reply.map(drop) }
    }

    /// The rows of the last statement that returns any set.
    pub async fn query_rows(&mut self, sql: &str) -> Result<Rows, ClientError> {
        Ok(self.query(sql).await?.pop().unwrap_or_default())
    }

    /// The first row of the first set; an empty row when there is none.
    pub async fn query_row(&mut self, sql: &str) -> Result<Row, ClientError> {
        let sets = self.query(sql).await?;
        Ok(sets.into_iter().next().and_then(|rows| rows.into_iter().next()).unwrap_or_default())
    }

    /// Keeps this session's statements out of all logs and views, and its commits from waiting for a standby.
    pub async fn disable_logging_and_sync_commit(&mut self) -> Result<(), ClientError> {
        let settings = [
            // Any message can quote the statement: a sample, a lock wait, a plan, or a warning's `CONTEXT`.
            "log_min_messages TO panic",
            "log_min_error_statement TO panic",
            // Other processes log the text in `pg_stat_activity` after a deadlock or a crash.
            "track_activities TO off",
            // That extension otherwise insists on seeing the password itself.
            "credcheck.encrypted_password_allowed TO on",
            "pg_stat_statements.track_utility TO off",
            "pgaudit.log TO none",
            "synchronous_commit TO local",
        ];
        for setting in settings {
            self.query(&format!("SET {setting}")).await?;
        }
        Ok(())
    }

    /// Sends `START_REPLICATION`, and closes the connection when WAL arrives or the timeline has no more.
    pub async fn await_first_wal(mut self, command: &str) -> Result<(), ClientError> {
        let timeout = self.timeout.unwrap_or(CONNECT_TIMEOUT);
        let mut request = BytesMut::new();
        frontend::query(command, &mut request).map_err(|error| unreachable(&self.at, error))?;
        let result = async {
            self.send(&request).await?;
            loop {
                match self.receive().await? {
                    Message::ErrorResponse(body) => return Err(server_error(&self.at, body.fields())),
                    Message::CopyData(body) if body.data().starts_with(b"w") => return Ok(()),
                    Message::CopyDone | Message::ReadyForQuery(_) => return Ok(()),
                    _ => {}
                }
            }
        };
        tokio::time::timeout(timeout, result).await.unwrap_or(Err(ClientError::TimedOut(timeout)))
    }

    async fn read_results(&mut self) -> Result<Vec<Rows>, ClientError> {
        let mut sets: Vec<Rows> = Vec::new();
        let mut server_failure = None;
        loop {
            let message = match (self.receive().await, &server_failure) {
                (Ok(message), _) => message,
                // After a FATAL error the server closes the connection; its message is the cause.
                (Err(_), Some(ClientError::Refused { message: why, .. } | ClientError::Unreachable { why, .. })) => {
                    return Err(unreachable(&self.at, why));
                }
                (Err(error), _) => return Err(error),
            };
            match message {
                Message::RowDescription(_) => sets.push(Rows::new()),
                Message::DataRow(body) => {
                    let row = Row::read(&body).map_err(|error| unreachable(&self.at, error))?;
                    if let Some(rows) = sets.last_mut() {
                        rows.push(row);
                    }
                }
                Message::ErrorResponse(body) => server_failure = Some(server_error(&self.at, body.fields())),
                Message::ReadyForQuery(_) => {
                    self.awaits_reply = false;
                    return server_failure.map_or(Ok(sets), Err);
                }
                // Notices, parameter changes and command tags are not needed.
                _ => {}
            }
        }
    }

    async fn send(&mut self, bytes: &[u8]) -> Result<(), ClientError> {
        let sent = async {
            let could_terminate = std::mem::take(&mut self.can_terminate);
            self.stream.io().write_all(bytes).await?;
            self.can_terminate = could_terminate;
            self.stream.io().flush().await
        };
        sent.await.map_err(|error| unreachable(&self.at, error))
    }

    async fn receive(&mut self) -> Result<Message, ClientError> {
        loop {
            if self.buffer.starts_with(COPY_BOTH_RESPONSE) {
                self.buffer.advance(COPY_BOTH_RESPONSE.len());
            }
            // Parsing reserves the length that a header announces.
            let length = self.buffer.get(1..5).map_or(0, |mut length| length.get_u32() as usize);
            let left = self.budget.checked_sub(length).ok_or_else(|| unreachable(&self.at, "its reply is too long"))?;
            if let Some(message) = Message::parse(&mut self.buffer).map_err(|error| unreachable(&self.at, error))? {
                self.budget = left;
                return Ok(message);
            }
            match self.stream.io().read_buf(&mut self.buffer).await {
                Ok(0) => return Err(unreachable(&self.at, "the connection was closed")),
                Ok(_) => {}
                Err(error) if error.get_ref().is_some_and(|inner| inner.is::<PeerAlert>()) => {
                    let (at, why) = (self.at.clone(), error.to_string());
                    return Err(ClientError::ConnectionFailed { at, why, is_wrong_password: false });
                }
                Err(error) => return Err(unreachable(&self.at, error)),
            }
        }
    }
}

/// Reads files on another thread: a home directory can be on a volume that hangs.
async fn blocking<T: Send + 'static>(read: impl FnOnce() -> T + Send + 'static) -> Result<T, ClientError> {
    tokio::task::spawn_blocking(read).await.map_err(|error| ClientError::Thread(std::io::Error::other(error)))
}

fn unreachable(at: &str, why: impl ToString) -> ClientError {
    ClientError::Unreachable { at: at.to_owned(), why: why.to_string() }
}

/// The message with which a replication stream begins. `postgres-protocol` does not parse it.
const COPY_BOTH_RESPONSE: &[u8] = b"W\0\0\0\x07\0\0\0";

/// "cannot_connect_now": starting up, shutting down, in recovery without hot standby.
const CANNOT_CONNECT_NOW: &str = "57P03";
/// "admin_shutdown" and "crash_shutdown": the server has terminated the session.
const SESSION_ENDED: [&str; 2] = ["57P01", "57P02"];
const NO_SUCH_DATABASE: &str = "3D000";

fn server_error(at: &str, mut fields: ErrorFields<'_>) -> ClientError {
    let (mut sqlstate, mut message) = (String::new(), String::new());

    while let Ok(Some(field)) = fields.next() {
        let value = String::from_utf8_lossy(field.value_bytes()).into_owned();
        match field.type_() {
            b'C' => sqlstate = value,
            b'M' => message = value,
            // Only the detail tells a database whose directory is missing from one that was dropped.
            b'D' if sqlstate == NO_SUCH_DATABASE => message = format!("{message}: {value}"),
            _ => {}
        }
    }
    match sqlstate.as_str() {
        CANNOT_CONNECT_NOW => ClientError::Rejecting { at: at.to_owned(), why: message },
        state if SESSION_ENDED.contains(&state) => ClientError::Unreachable { at: at.to_owned(), why: message },
        _ => ClientError::Refused { sqlstate, message },
    }
}
