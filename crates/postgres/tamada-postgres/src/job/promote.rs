//! Promotes a standby to primary.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tamada_model::{JobEnd, LocalWal, Role};
use tamada_net::error_chain::chain;
use tamada_os::clock::Deadline;
use tamada_process::child::ChildError;
use tamada_process::{child, shell_words, table};

use super::{JobHandle, Outcome};
use crate::callbacks::Callback;
use crate::configure::parameters::manages_sync_names;
use crate::inspect::monitor::is_conflict;
use crate::local_wal;
use crate::tools::Tool;
use crate::{PgError, Postgres};

impl Postgres {
    pub(super) async fn promote(&self, wait: Duration, handle: &JobHandle) -> Outcome {
        match self.role() {
            Role::Primary => return Ok(JobEnd::Done),
            Role::Promoted => return self.promote_again(wait, handle).await,
            Role::Replica | Role::StandbyLeader | Role::Demoted | Role::Uninitialized => {}
        }
        if self.leave_unreached_timeline(handle).await? {
            // The restart has cleared `synchronous_standby_names`, so the next HA cycle prepares the promotion again.
            return Ok(JobEnd::StillStarting);
        }
        if !self.run_pre_promote(handle).await? {
            return Ok(JobEnd::PrePromoteRefused);
        }
        if !handle.cancel.commit() {
            tracing::info!("PostgreSQL promote cancelled.");
            return Ok(JobEnd::Cancelled);
        }
        self.postpone_checks();
        self.stop_advancing();
        self.leave_repository().await;
        if let Err(error) = self.restore_histories().await {
            tracing::warn!("{}", error.with_causes());
        }
        if let Err(error) = self.skip_taken_timelines().await {
            tracing::warn!("{}", error.with_causes());
        }
        self.pg_ctl_promote().await?;
        self.set_role(Role::Promoted);
        self.fire(Callback::OnRoleChange, Role::Promoted);
        Ok(self.await_primary(wait).await)
    }

    /// Repeats the request, because a server that restarted its recovery has forgotten it. That is harmless during a
    /// promotion, and a primary refuses it.
    async fn promote_again(&self, wait: Duration, handle: &JobHandle) -> Outcome {
        if !handle.cancel.commit() {
            return Ok(JobEnd::Cancelled);
        }
        if let Err(error) = self.pg_ctl_promote().await {
            tracing::debug!("promoting again: {}", error.with_causes());
        }
        Ok(self.await_primary(wait).await)
    }

    /// Returns whether the `pre_promote` script allows the promotion.
    async fn run_pre_promote(&self, handle: &JobHandle) -> Result<bool, PgError> {
        let config = self.config();
        let Some(line) = &config.pre_promote else { return Ok(true) };
        let args = shell_words::split(line).unwrap_or_default();
        let Some((program, args)) = args.split_first() else { return Ok(false) };
        let command = child::with_args(tokio::process::Command::new(program), args);
        match child::run(command, &handle.cancel).await {
            Err(ChildError::Cancelled) => Err(PgError::Cancelled),
            Err(error) => {
                tracing::error!("pre_promote script `{line}`: {}", chain(&error));
                Ok(false)
            }
            Ok(code) => {
                tracing::info!("pre_promote script `{line}` exited with {code}");
                Ok(code == 0)
            }
        }
    }

    async fn pg_ctl_promote(&self) -> Result<(), PgError> {
        let mut command = child::command(&self.tools().path(Tool::PgCtl));
        command.args(["promote", "-W", "-D"]).arg(self.data_dir());
        let output = child::output(command, PG_CTL_TIMEOUT).await?;
        if output.ok() {
            return Ok(());
        }
        let detail = output.stderr.trim().to_owned();
        Err(PgError::Exited { tool: "pg_ctl promote".to_owned(), code: output.code.to_string(), detail })
    }

    /// Waits for recovery to end. Until then the role is `promoted`.
    async fn await_primary(&self, wait: Duration) -> JobEnd {
        let deadline = Deadline::after(wait);
        let mut next_wake = Deadline::after(POLL_INTERVAL);
        loop {
            let replay = self.heartbeat_row(REPLAY_STATUS).await.ok();
            if replay.as_ref().is_some_and(|row| row.get(0) == Some("f")) {
                self.end_recovery_watch();
                self.shut_out_diverged_standbys().await;
                self.switch_role(Role::Primary);
                return JobEnd::Done;
            }
            if deadline.has_passed() || self.postmaster().is_none() {
                return JobEnd::StillStarting;
            }
            if replay.as_ref().is_some_and(|row| row.get(2) == Some("ReplicationSlotsyncShutdown")) {
                self.terminate_slot_sync().await;
            }
            if next_wake.has_passed() {
                let wait_event = replay.as_ref().and_then(|row| row.get(2)).map(str::to_owned);
                if wait_event.as_deref().is_some_and(is_conflict) {
                    self.terminate_conflicts().await;
                }
                // Each signal makes the process read its configuration, which would look like progress.
                if wait_event.as_deref().map(local_wal::from_wait_event) != Some(LocalWal::Replaying) {
                    self.wake_startup().await;
                }
                self.watch_promotion(replay.and_then(|row| row.lsn(1)), wait_event);
                next_wake = Deadline::after(WAKE_INTERVAL);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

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
        let once = self.0.server.with(|server| server.diverged_standbys_shut_out.clone());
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
    async fn switch_promotion_segment(&self) -> Result<(), PgError> {
        // In synchronous mode, the first standby may be named only later.
        let is_synchronous_mode = manages_sync_names(&self.config());
        let sql = format!(
            "SELECT CASE WHEN {HAS_LEFT_PROMOTION_SEGMENT} THEN NULL \
             WHEN {is_synchronous_mode} OR current_setting('synchronous_standby_names') <> '' \
             THEN pg_catalog.pg_switch_wal() END"
        );
        self.heartbeat_row(&sql).await.map(drop)
    }

    /// Before any reload, terminates each walsender whose standby has flushed more than it was sent and more than
    /// existed at the promotion. Such a standby cannot follow anyway. Patroni does not do this.
    ///
    /// Example, seen with PostgreSQL 15: c is ahead of the standby a, streams from it, reports its flush position, and
    /// hangs. a is promoted, and a reload makes c synchronous. The position that c reported on the old timeline now
    /// acknowledges new commits that only a has.
    async fn terminate_diverged_walsenders(&self) -> Result<(), PgError> {
        self.heartbeat_row(TERMINATE_DIVERGED_WALSENDERS).await.map(drop)
    }

    /// Sends SIGHUP to the startup process, which wakes it and has no other effect.
    ///
    /// A promotion right after the primary's exit can otherwise take `wal_retrieve_retry_interval` (5 s by default):
    /// the request wakes the startup process while it is still trying to stream, streaming then fails, and the process
    /// sleeps without being woken again.
    ///
    /// It also makes a standby connect at once to an upstream that has come back.
    pub async fn wake_startup(&self) {
        let Some(postmaster) = self.postmaster() else { return };
        let pid = postmaster.pid;
        let startup =
            self.0.disk.run(QUERY_TIMEOUT, move || table::children(pid).into_iter().find(|pid| is_startup(*pid)));
        if let Some(pid) = startup.await.ok().flatten().and_then(Pid::from_raw) {
            // The process may have exited meanwhile, which is the goal.
            let _ = kill_process(pid, Signal::HUP);
        }
    }
}

fn is_startup(pid: i32) -> bool {
    table::process_type(&table::title(pid)).is_some_and(|purpose| purpose.starts_with("startup"))
}

const REPLAY_STATUS: &str = "SELECT pg_catalog.pg_is_in_recovery(), pg_catalog.pg_last_wal_replay_lsn(), \
     (SELECT wait_event FROM pg_catalog.pg_stat_activity WHERE backend_type = 'startup' \
      ORDER BY backend_start DESC LIMIT 1)";

/// Also true on a server that has started without recovery. Fails on a standby.
const HAS_LEFT_PROMOTION_SEGMENT: &str = "pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_insert_lsn()) \
     IS DISTINCT FROM pg_catalog.pg_walfile_name(pg_catalog.pg_last_wal_replay_lsn())";

/// On a primary, `pg_last_wal_replay_lsn()` stays at the promotion point. A standby that really follows has flushed no
/// more than the primary. A logical walsender, which has a database, may start behind its subscriber.
const TERMINATE_DIVERGED_WALSENDERS: &str = "SELECT count(pg_catalog.pg_terminate_backend(pid)) FROM pg_catalog.pg_stat_replication \
     WHERE pid IN (SELECT pid FROM pg_catalog.pg_stat_activity WHERE datid IS NULL) \
       AND flush_lsn > pg_catalog.pg_last_wal_replay_lsn() \
       AND (flush_lsn > sent_lsn OR flush_lsn > pg_catalog.pg_current_wal_flush_lsn())";

/// pg_ctl writes a file and sends a signal.
const PG_CTL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const WAKE_INTERVAL: Duration = Duration::from_millis(60);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
