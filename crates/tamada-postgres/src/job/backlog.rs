//! Before a planned stop, works off what the clients would otherwise wait for: dirty pages, and WAL that the standbys
//! have not replayed. The clients add to both meanwhile, so each step goes on only while its backlog shrinks.

use std::time::Duration;

use tamada_model::WalBytes;
use tamada_net::clock::Deadline;
use tamada_pg_client::Client;

use super::stop::checkpoint_before_shutdown;
use crate::connect::StatementTimeout;
use crate::{PgError, Postgres};

/// The WAL since the last checkpoint began stands for the pages that it has left dirty. No row on a standby.
const SINCE_CHECKPOINT: &str = "SELECT pg_catalog.pg_current_wal_insert_lsn() - redo_lsn \
     FROM pg_catalog.pg_control_checkpoint() WHERE NOT pg_catalog.pg_is_in_recovery()";
const NOT_REPLAYED: &str = "SELECT sum(pg_catalog.pg_current_wal_lsn() - replay_lsn) \
     FROM pg_catalog.pg_stat_replication JOIN pg_catalog.pg_stat_activity USING (pid) \
     WHERE datid IS NULL AND NOT pg_catalog.pg_is_in_recovery()";
/// The shutdown would end these workers anyway. They can dirty pages faster than all clients together.
const END_AUTOVACUUM: &str = "SELECT count(pg_catalog.pg_terminate_backend(pid)) FROM pg_catalog.pg_stat_activity \
     WHERE backend_type = 'autovacuum worker'";

/// In bytes of WAL: a few pages, and some milliseconds of replay.
const FEW_PAGES: u64 = 16 << 10;
const SHORT_REPLAY: u64 = 1 << 20;
const MAX_REPETITIONS: usize = 3;
/// No checkpoint is repeated later than this after the start of the first.
const REPEAT_LIMIT: Duration = Duration::from_secs(30);
const REPLAY_LIMIT: Duration = Duration::from_secs(10);
const REPLAY_INTERVAL: Duration = Duration::from_millis(250);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

impl Postgres {
    pub(super) async fn work_off_backlog(&self) -> Result<(), PgError> {
        let mut client = self.0.connector.connect_locally("heartbeat", StatementTimeout::Unlimited).await?;
        let (checkpoint, deadline) = (checkpoint_before_shutdown(self.major()), Deadline::after(REPEAT_LIMIT));
        self.await_checkpoint(client.query(checkpoint)).await?;
        await_replay(&mut client).await?;
        let mut before = u64::MAX;
        for _ in 0..MAX_REPETITIONS {
            number(&mut client, END_AUTOVACUUM).await?;
            let left = number(&mut client, SINCE_CHECKPOINT).await?;
            if left < FEW_PAGES || left > before / 4 * 3 || deadline.has_passed() {
                break;
            }
            self.await_checkpoint(client.query(checkpoint)).await?;
            before = left;
        }
        Ok(())
    }
}

/// A standby replays all that it has before it is promoted, and before it streams and confirms commits again.
async fn await_replay(client: &mut Client) -> Result<(), PgError> {
    let (deadline, mut before) = (Deadline::after(REPLAY_LIMIT), u64::MAX);
    loop {
        let left = number(client, NOT_REPLAYED).await?;
        if left < SHORT_REPLAY || left >= before || deadline.has_passed() {
            return Ok(());
        }
        if before == u64::MAX {
            tracing::info!("waiting for the standbys to replay {} before the stop", WalBytes::new(left).pretty());
        }
        before = left;
        tokio::time::sleep(REPLAY_INTERVAL).await;
    }
}

async fn number(client: &mut Client, query: &str) -> Result<u64, PgError> {
    let row = Deadline::after(QUERY_TIMEOUT).limit(client.query_row(query)).await;
    Ok(row.ok_or(PgError::TimedOut(QUERY_TIMEOUT))??.number(0).unwrap_or_default())
}
