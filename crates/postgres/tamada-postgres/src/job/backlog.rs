//! Before a planned stop, works off what the clients would otherwise wait for: dirty pages, and WAL that the standbys
//! have not replayed. The clients add to both meanwhile, so each step goes on only while its backlog shrinks.

use std::collections::BTreeMap;
use std::time::Duration;

use tamada_model::WalBytes;
use tamada_os::clock::{Deadline, Stopwatch};
use tamada_pg_client::{Client, Row};

use super::stop::checkpoint_before_shutdown;
use crate::connect::{HEARTBEAT, StatementTimeout};
use crate::{PgError, Postgres};

/// The WAL since the last checkpoint began stands for the pages that it has left dirty. No row on a standby.
const SINCE_CHECKPOINT: &str = "SELECT pg_catalog.pg_current_wal_insert_lsn() - redo_lsn \
     FROM pg_catalog.pg_control_checkpoint() WHERE NOT pg_catalog.pg_is_in_recovery()";
const NOT_REPLAYED: &str = "SELECT pid, (pg_catalog.pg_current_wal_lsn() - replay_lsn) \
     FROM pg_catalog.pg_stat_replication JOIN pg_catalog.pg_stat_activity USING (pid) \
     WHERE datid IS NULL AND NOT pg_catalog.pg_is_in_recovery()";
/// The shutdown would end these workers anyway. They can dirty pages faster than all clients together.
const END_AUTOVACUUM: &str = "SELECT count(pg_catalog.pg_terminate_backend(pid)) FROM pg_catalog.pg_stat_activity \
     WHERE backend_type = 'autovacuum worker'";

/// In bytes of WAL: a few pages, and some milliseconds of replay.
const FEW_PAGES: u64 = 16 << 10;
const SHORT_REPLAY: u64 = 1 << 20;
const MAX_REPETITIONS: usize = 3;
/// Counts from the start of the first checkpoint. `POST /switchover` waits 20 s for the new leader, which
/// includes PgBouncer's pause, the shutdown and the promotion.
const LIMIT: Duration = Duration::from_secs(10);
const REPLAY_INTERVAL: Duration = Duration::from_millis(100);
/// A standby that has not gained on the primary for this long is not awaited.
const REPLAY_PAUSE: Duration = Duration::from_millis(500);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Preparation {
    /// For a stop that should not wait, such as that of a primary which can no longer be fenced.
    OneCheckpoint,
    Thorough,
}

impl Postgres {
    pub(super) async fn work_off_backlog(
        &self,
        preparation: Preparation,
        timeout: Option<Duration>,
    ) -> Result<(), PgError> {
        let deadline = Deadline::after(timeout.unwrap_or(LIMIT).min(LIMIT));
        let mut client = self.0.connector.connect_locally(HEARTBEAT, StatementTimeout::Unlimited).await?;
        let mut took = self.timed_checkpoint(&mut client).await?;
        if preparation == Preparation::OneCheckpoint {
            return Ok(());
        }
        await_replay(&mut client, Deadline::after(time_for_replay(deadline.left(), took))).await?;
        let mut before = u64::MAX;
        for _ in 0..MAX_REPETITIONS {
            rows(&mut client, END_AUTOVACUUM).await?;
            let left = rows(&mut client, SINCE_CHECKPOINT).await?.first().and_then(|row| row.number(0)).unwrap_or(0);
            if left < FEW_PAGES || left > before / 4 * 3 || deadline.left() <= took {
                break;
            }
            (before, took) = (left, self.timed_checkpoint(&mut client).await?);
        }
        Ok(())
    }

    async fn timed_checkpoint(&self, client: &mut Client) -> Result<Duration, PgError> {
        let started = Stopwatch::start();
        self.0.waits.await_checkpoint(client.query(checkpoint_before_shutdown(self.major()))).await?;
        Ok(started.time())
    }
}

/// The pages that get dirty during the wait need time for another checkpoint, or the shutdown would write them.
fn time_for_replay(left: Duration, checkpoint: Duration) -> Duration {
    left.saturating_sub(checkpoint * 2 + REPLAY_PAUSE).max(left / 2)
}

/// For each WAL sender, the least that its standby has had left to replay, and since when.
#[derive(Default)]
struct Replay(BTreeMap<i32, (u64, Stopwatch)>);

impl Replay {
    /// The largest backlog among the standbys that are catching up.
    fn awaited(&mut self, backlogs: impl IntoIterator<Item = (i32, u64)>) -> Option<u64> {
        let is_catching_up = |&(sender, left): &(i32, u64)| {
            let (least, since) = self.0.entry(sender).or_insert((left, Stopwatch::start()));
            if left < *least {
                (*least, *since) = (left, Stopwatch::start());
            }
            left >= SHORT_REPLAY && since.time() < REPLAY_PAUSE
        };
        backlogs.into_iter().filter(is_catching_up).map(|(_, left)| left).max()
    }
}

/// A standby replays all that it has before it is promoted, and before it streams and confirms commits again.
async fn await_replay(client: &mut Client, deadline: Deadline) -> Result<(), PgError> {
    let (mut replay, mut is_logged) = (Replay::default(), false);
    while !deadline.has_passed() {
        let senders = rows(client, NOT_REPLAYED).await?;
        let Some(left) = replay.awaited(senders.iter().filter_map(|row| row.number(0).zip(row.number(1)))) else {
            break;
        };
        if !std::mem::replace(&mut is_logged, true) {
            tracing::info!("waiting for a standby to replay {} before the stop", WalBytes::new(left).pretty());
        }
        tokio::time::sleep(REPLAY_INTERVAL).await;
    }
    Ok(())
}

async fn rows(client: &mut Client, query: &str) -> Result<Vec<Row>, PgError> {
    let rows = Deadline::after(QUERY_TIMEOUT).limit(client.query_rows(query)).await;
    Ok(rows.ok_or(PgError::TimedOut(QUERY_TIMEOUT))??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_replay_and_another_checkpoint_share_the_time() {
        let [quick, slow] = [1, 4].map(Duration::from_secs);
        assert!(time_for_replay(LIMIT - quick, quick) + quick < LIMIT - quick);
        assert_eq!(time_for_replay(LIMIT - slow, slow), Duration::from_secs(3));
    }

    #[tokio::test(start_paused = true)]
    async fn a_standby_that_catches_up_is_awaited_and_one_that_falls_behind_is_not() {
        let mut replay = Replay::default();
        for (candidate, delayed, expected) in [(30, 50, Some(50)), (20, 90, Some(20)), (0, 130, None)] {
            let awaited = replay.awaited([(1, candidate << 20), (2, delayed << 20)]);
            assert_eq!(awaited.map(|left| left >> 20), expected);
            tokio::time::advance(REPLAY_PAUSE).await;
        }
    }
}
