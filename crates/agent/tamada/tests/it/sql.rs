//! Runs SQL from within the test's process, which costs a tenth of starting `psql`.

use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::{Config, Error, NoTls, SimpleQueryMessage};

use crate::cluster::LIMIT;
use crate::testbed::machine::Machine;

/// It covers the login too: a frozen server accepts the connection and never responds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the statements in a session of their own, and returns their rows as `psql -At` prints them.
///
/// Panics after [`LIMIT`]. `statement_timeout` does not make a commit fail that waits for a standby.
pub fn run(machine: &Machine, conninfo: &str, statements: &str) -> Result<String, String> {
    let (config, text): (Config, _) = (conninfo.parse().expect("a valid connection string"), statements.to_owned());
    let result = machine.block_on(async move { timeout(LIMIT, query(config, text)).await });
    result.unwrap_or_else(|_| panic!("timed out after {LIMIT:?}: {statements}"))
}

async fn query(config: Config, statements: String) -> Result<String, String> {
    let connected = timeout(CONNECT_TIMEOUT, config.connect(NoTls)).await.map_err(|_| "the connection timed out")?;
    let (client, connection) = connected.map_err(describe)?;
    // The connection ends when the client is dropped.
    let (messages, _) = tokio::join!(async move { client.simple_query(&statements).await }, connection);
    let mut rows = Vec::new();
    for message in messages.map_err(describe)? {
        if let SimpleQueryMessage::Row(row) = message {
            rows.push(Vec::from_iter((0..row.len()).map(|column| row.get(column).unwrap_or_default())).join("|"));
        }
    }
    Ok(rows.join("\n").trim().to_owned())
}

fn describe(error: Error) -> String {
    std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string)
}
