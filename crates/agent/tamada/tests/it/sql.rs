//! Runs SQL from within the test's process, which costs a tenth of starting `psql`.

use std::io;
use std::time::Duration;

use rustix::process::Uid;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_postgres::tls::NoTlsStream;
use tokio_postgres::{Client, Config, Connection, Error, NoTls, SimpleQueryMessage};

use crate::cluster::LIMIT;
use crate::testbed::machine::Machine;

/// Debian's and conda-forge's servers have different default socket directories.
pub const SOCKETS: &str = "/var/run/postgresql,/tmp";
/// It covers the login too: a frozen server accepts the connection and never responds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// A session over the local socket.
#[derive(Clone, Copy)]
pub struct Session<'a> {
    pub database: &'a str,
    pub port: u16,
    /// After this time the client disconnects, with an error. Without it, the test fails after [`LIMIT`].
    pub timeout: Option<Duration>,
}

impl Session<'_> {
    pub const DEFAULT: Self = Self { database: "postgres", port: 5432, timeout: None };
}

/// Runs the statements in a session of their own, and returns their rows as `psql -At` prints them.
///
/// Panics after [`LIMIT`]. `statement_timeout` does not make a commit fail that waits for a standby.
pub fn run(machine: &Machine, conninfo: &str, statements: &str) -> Result<String, String> {
    let (config, requests): (Config, _) =
        (conninfo.parse().expect("a valid connection string"), vec![statements.to_owned()]);
    let work = async move { query(async move { config.connect(NoTls).await.map_err(describe) }, requests).await };
    run_with_timeout(machine, None, statements, work)
}

/// Like [`run`], with peer authentication. `postgres` is that user's ID, unless the servers run as the test's own user.
///
/// Each request is sent by itself, as by `psql -c … -c …`, and the first error ends the session.
pub fn run_locally(
    machine: &Machine,
    postgres: Option<Uid>,
    session: Session<'_>,
    requests: &[&str],
) -> Result<String, String> {
    let (mut config, port) = (Config::new(), session.port);
    config.dbname(session.database);
    if postgres.is_some() {
        config.user("postgres");
    }
    let connect = async move {
        let socket = connect_as(postgres, port).await.map_err(|error| format!("cannot connect: {error}"))?;
        config.connect_raw(socket, NoTls).await.map_err(describe)
    };
    let work = query(connect, requests.iter().map(|request| (*request).to_owned()).collect());
    run_with_timeout(machine, session.timeout, &requests.join("; "), work)
}

fn run_with_timeout(
    machine: &Machine,
    limit: Option<Duration>,
    statements: &str,
    work: impl Future<Output = Result<String, String>> + Send + 'static,
) -> Result<String, String> {
    let result = machine.block_on(async move { timeout(limit.unwrap_or(LIMIT), work).await });
    result.unwrap_or_else(|_| match limit {
        Some(limit) => Err(format!("no response within {limit:?}")),
        None => panic!("timed out after {LIMIT:?}: {statements}"),
    })
}

/// Must run on the machine, whose mount namespace has the socket.
async fn connect_as(user: Option<Uid>, port: u16) -> io::Result<UnixStream> {
    let connect = move || -> io::Result<_> {
        if let Some(user) = user {
            rustix::thread::set_thread_res_uid(None::<Uid>, user, None::<Uid>)?;
        }
        let in_directory = |directory| std::os::unix::net::UnixStream::connect(format!("{directory}/.s.PGSQL.{port}"));
        let (first, second) = SOCKETS.split_once(',').expect("there are two directories");
        in_directory(first).or_else(|_| in_directory(second))
    };
    let (sender, receiver) = oneshot::channel();
    // The server asks the kernel for the effective user of the thread that connected. A thread of the runtime's pool
    // would keep that user for its next work.
    std::thread::spawn(move || drop(sender.send(connect())));
    let socket = receiver.await.expect("the thread does not panic")?;
    socket.set_nonblocking(true)?;
    UnixStream::from_std(socket)
}

async fn query<S: AsyncRead + AsyncWrite + Unpin>(
    connect: impl Future<Output = Result<(Client, Connection<S, NoTlsStream>), String>>,
    requests: Vec<String>,
) -> Result<String, String> {
    let (client, connection) = timeout(CONNECT_TIMEOUT, connect).await.map_err(|_| "the connection timed out")??;
    // The connection ends when the client is dropped.
    let (rows, _) = tokio::join!(read_rows(client, requests), connection);
    Ok(rows.map_err(describe)?.join("\n").trim().to_owned())
}

async fn read_rows(client: Client, requests: Vec<String>) -> Result<Vec<String>, Error> {
    let mut rows = Vec::new();
    for request in requests {
        for message in client.simple_query(&request).await? {
            if let SimpleQueryMessage::Row(row) = message {
                rows.push(Vec::from_iter((0..row.len()).map(|column| row.get(column).unwrap_or_default())).join("|"));
            }
        }
    }
    Ok(rows)
}

fn describe(error: Error) -> String {
    std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string)
}
