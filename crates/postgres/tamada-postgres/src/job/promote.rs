//! Promotes a standby to primary.

use std::time::Duration;

use tamada_model::{JobEnd, LocalWal, Role};
use tamada_net::error_chain::chain;
use tamada_os::clock::Deadline;
use tamada_process::child::ChildError;
use tamada_process::{child, shell_words};

use super::{JobHandle, Outcome};
use crate::callbacks::Callback;
use crate::inspect::monitor::is_conflict;
use crate::tools::Tool;
use crate::{PgError, Postgres, local_wal};

impl Postgres {
    pub(super) async fn promote(&self, wait: Duration, is_handed_over: bool, handle: &JobHandle) -> Outcome {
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
        self.0.lifecycle.postpone_checks();
        self.0.slots.stop_advancing();
        self.0.histories.leave_repository().await;
        if let Err(error) = self.0.histories.restore_histories().await {
            tracing::warn!("{}", error.with_causes());
        }
        if let Err(error) = self.0.timelines.skip_taken_timelines().await {
            tracing::warn!("{}", error.with_causes());
        }
        self.pg_ctl_promote().await?;
        self.0.server.with(|server| server.was_handed_over = is_handed_over);
        self.set_role(Role::Promoted);
        self.0.callbacks.fire(Callback::OnRoleChange, Role::Promoted);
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
        if output.ok() && output.stdout.is_empty() {
            return Err(PgError::broken_program(&self.tools().path(Tool::PgCtl), "nothing"));
        }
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
            let replay = self.0.connector.heartbeat_row(REPLAY_STATUS).await.ok();
            if replay.as_ref().is_some_and(|row| row.get(0) == Some("f")) {
                self.0.startup.end_recovery_watch();
                self.0.standbys.shut_out_diverged_standbys().await;
                self.switch_role(Role::Primary);
                return JobEnd::Done;
            }
            if deadline.has_passed() || self.postmaster().is_none() {
                return JobEnd::StillStarting;
            }
            if replay.as_ref().is_some_and(|row| row.get(2) == Some("ReplicationSlotsyncShutdown")) {
                self.0.slots.terminate_slot_sync().await;
            }
            if next_wake.has_passed() {
                let wait_event = replay.as_ref().and_then(|row| row.get(2)).map(str::to_owned);
                if wait_event.as_deref().is_some_and(is_conflict) {
                    self.0.startup.terminate_conflicts().await;
                }
                // Each signal makes the process read its configuration, which would look like progress.
                if wait_event.as_deref().map(local_wal::from_wait_event) != Some(LocalWal::Replaying) {
                    self.0.process.wake_startup().await;
                }
                self.0.startup.watch_promotion(replay.and_then(|row| row.lsn(1)), wait_event);
                next_wake = Deadline::after(WAKE_INTERVAL);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

const REPLAY_STATUS: &str = "SELECT pg_catalog.pg_is_in_recovery(), pg_catalog.pg_last_wal_replay_lsn(), \
     (SELECT wait_event FROM pg_stat_get_activity(NULL) WHERE backend_type = 'startup' \
      ORDER BY backend_start DESC LIMIT 1)";

/// pg_ctl writes a file and sends a signal.
const PG_CTL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const WAKE_INTERVAL: Duration = Duration::from_millis(60);
