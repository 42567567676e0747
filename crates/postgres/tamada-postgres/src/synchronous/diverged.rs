//! Keeps a standby that is ahead of a promotion from acknowledging the commits after it.

use super::SyncStandbys;
use crate::PgError;
use crate::configure::parameters::manages_sync_names;

/// Also true on a server that has started without recovery. Fails on a standby.
const HAS_LEFT_PROMOTION_SEGMENT: &str = "pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_insert_lsn()) \
     IS DISTINCT FROM pg_catalog.pg_walfile_name(pg_catalog.pg_last_wal_replay_lsn())";

/// On a primary, `pg_last_wal_replay_lsn()` stays at the promotion point. A standby that really follows has flushed no
/// more than the primary. A logical walsender, which has a database, may start behind its subscriber.
const TERMINATE_DIVERGED_WALSENDERS: &str = "SELECT count(pg_catalog.pg_terminate_backend(pid)) \
     FROM pg_stat_get_wal_senders() WHERE pid IN (SELECT pid FROM pg_stat_get_activity(NULL) WHERE datid IS NULL) \
       AND flush_lsn > pg_catalog.pg_last_wal_replay_lsn() \
       AND (flush_lsn > sent_lsn OR flush_lsn > pg_catalog.pg_current_wal_flush_lsn())";

impl SyncStandbys {
    /// Runs when a postmaster is seen as a primary, until it has succeeded once. A job, an operator or an earlier agent
    /// may have promoted the server.
    pub(crate) async fn shut_out_diverged_standbys(&self) {
        if let Err(error) = self.try_shut_out_diverged_standbys().await {
            tracing::warn!(
                "cannot disconnect diverged standbys after a promotion, will retry: {}",
                error.with_causes()
            );
        }
    }

    /// The order matters: after the switch, a diverged standby may have been sent more than it has flushed.
    pub(crate) async fn try_shut_out_diverged_standbys(&self) -> Result<(), PgError> {
        let once = self.server.with(|server| server.diverged_standbys_shut_out.clone());
        let attempt = || async {
            self.terminate_diverged_walsenders().await?;
            self.switch_promotion_segment().await
        };
        once.get_or_try_init(attempt).await.copied()
    }

    /// With synchronous replication, switches to a new WAL segment right after the promotion, so that a diverged
    /// standby is refused. Commits written before the switch are not protected.
    ///
    /// Example, seen with PostgreSQL 15: a crashes with WAL up to 900, and b is promoted at 500 with a as synchronous
    /// standby. Patroni or an operator makes a follow b. Every 5 s, b streams the rest of the segment that holds the
    /// fork, and a reports 900 as flushed before it notices that it cannot follow. b then acknowledges commits up to
    /// 900 that no standby has.
    ///
    /// Without synchronous replication, the padding would put replicas beyond `maximum_lag_on_failover` until they stream.
    /// After a complete handover no standby has diverged, and the first commit would wait for the padding.
    async fn switch_promotion_segment(&self) -> Result<(), PgError> {
        if self.server.with(|server| server.was_handed_over) {
            return Ok(());
        }
        // In synchronous mode, the first standby may be named only later.
        let is_synchronous_mode = manages_sync_names(&self.config.get());
        let sql = format!(
            "SELECT CASE WHEN {HAS_LEFT_PROMOTION_SEGMENT} THEN NULL \
             WHEN {is_synchronous_mode} OR current_setting('synchronous_standby_names') <> '' \
             THEN pg_catalog.pg_switch_wal() END"
        );
        self.connector.heartbeat_row(&sql).await.map(drop)
    }

    /// Before any reload, terminates each walsender whose standby has flushed more than it was sent and more than
    /// existed at the promotion. Such a standby cannot follow anyway. Patroni does not do this.
    ///
    /// Example, seen with PostgreSQL 15: c is ahead of the standby a, streams from it, reports its flush position, and
    /// hangs. a is promoted, and a reload makes c synchronous. The position that c reported on the old timeline now
    /// acknowledges new commits that only a has.
    async fn terminate_diverged_walsenders(&self) -> Result<(), PgError> {
        self.connector.heartbeat_row(TERMINATE_DIVERGED_WALSENDERS).await.map(drop)
    }
}
