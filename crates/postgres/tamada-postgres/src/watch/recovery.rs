//! Watches the startup process during a start, a promotion, or replay from the archive, and clears what is in its way.
//!
//! These outlast their jobs, so the probes say which of them is under way, and a task takes the samples. What cannot be
//! cleared here is left to the core, which hands the lock over.

use std::time::Duration;

use rustix::process::Signal;
use tamada_model::{Live, Lsn, Mono, Probe, Role, Wait};
use tamada_os::clock::mono;
use tamada_os::locked;
use tamada_process::activity::{Activity, Work};

use super::{ProgressWatch, SAMPLE_INTERVAL, with_programs};
use crate::configure::parameters::Parameters;
use crate::connect::Connector;
use crate::guarded::Guarded;
use crate::inspect::monitor::is_conflict;
use crate::inspect::startup_process::SLOW_COMMAND;
use crate::lifecycle::Lifecycle;
use crate::process::ServerProcess;
use crate::state::ConfState;
use crate::supervisor::{Common, SharedConfig};
use crate::watch::Waits;

/// Enough to be promoted, or to begin streaming, after the replay of the local WAL.
const ARCHIVE_SUSPENSION: Duration = Duration::from_secs(60);
/// A start or a replay from the archive may take hours, and each sample scans the process table.
const SLOW_INTERVAL: Duration = Duration::from_secs(1);

/// The sessions that hold the lock which the startup process wants or, since PostgreSQL does not say which
/// snapshot or buffer pin is in the way, all that have a snapshot or have been in a transaction for a second.
///
/// `pg_blocking_pids` finds nothing for the startup process, which is not a backend.
const CONFLICTS: &str = "\
SELECT DISTINCT session.pid
  FROM pg_stat_get_activity(NULL) AS session, pg_stat_get_activity(NULL) AS startup
 WHERE startup.backend_type = 'startup' AND session.backend_type = 'client backend'
   AND session.pid <> pg_catalog.pg_backend_pid()
   AND CASE WHEN startup.wait_event = 'relation' THEN session.pid IN (
                 SELECT held.pid
                   FROM pg_catalog.pg_locks AS wanted JOIN pg_catalog.pg_locks AS held USING (database, relation)
                  WHERE wanted.pid = startup.pid AND NOT wanted.granted AND held.granted)
            WHEN startup.wait_event ~ '^(RecoveryConflict|BufferPin|BufferCleanup)'
            THEN session.xact_start < pg_catalog.now() - interval '1 s' OR session.backend_xmin IS NOT NULL END";

/// The logins that wait for a lock. Only PostgreSQL 18 and later list them, as `starting`.
const WAITING_LOGINS: &str = "SELECT pid FROM pg_lock_status() WHERE NOT granted \
    EXCEPT SELECT pid FROM pg_stat_get_activity(NULL) WHERE state IS DISTINCT FROM 'starting'";

pub(super) struct RecoveryProgress {
    watch: ProgressWatch,
    /// The postmaster and its step.
    of: (i32, Wait),
    replayed: Option<Lsn>,
    wait_event: Option<String>,
    /// The command that the startup process runs, and since when.
    command: Option<(i32, Mono)>,
}

enum Remedy {
    TerminateConflicts,
    /// With the startup process and its programs.
    RestartWithoutArchive(Vec<Activity>),
}

/// Watches the startup process, and knows where it gets its WAL.
#[derive(Clone)]
pub struct StartupWatch {
    config: SharedConfig,
    connector: Connector,
    lifecycle: Lifecycle,
    conf: Guarded<ConfState>,
    process: ServerProcess,
    waits: Waits,
}

impl StartupWatch {
    pub(crate) fn new(common: &Common, process: &ServerProcess, waits: &Waits) -> Self {
        Self {
            config: common.config.clone(),
            connector: common.connector.clone(),
            lifecycle: common.lifecycle.clone(),
            conf: common.conf.clone(),
            process: process.clone(),
            waits: waits.clone(),
        }
    }

    pub(crate) fn watch_startup_process(&self, probe: &Probe) {
        let is_promoted = self.lifecycle.role() == Role::Promoted;
        let should_stream =
            |live: &Live| self.has_upstream() && live.standby().is_some_and(|standby| standby.receiver.is_none());
        let step = match probe {
            Probe::Live(live) if is_promoted && !live.is_primary() => Wait::Promotion,
            Probe::Failed { .. } | Probe::Rejecting if is_promoted => Wait::Promotion,
            Probe::Rejecting => Wait::Start,
            Probe::Live(live) if !live.restore_command.is_empty() && should_stream(live) => Wait::Replay,
            Probe::Live(_) | Probe::Skipped | Probe::Failed { .. } => return self.end_recovery_watch(),
        };
        self.begin_recovery_watch(step);
    }

    pub fn has_upstream(&self) -> bool {
        self.conf.with(|conf| conf.recovery.contains_key("primary_conninfo"))
    }

    /// Whether an archive may be the only source of WAL. The configuration cannot tell, because a standby cluster is
    /// promoted by removing its source. So an adopted server without `primary_conninfo` counts, which loses no commit.
    fn may_follow_archive(&self) -> bool {
        !self.has_upstream() && self.conf.with(|conf| conf.follows_archive) != Some(false)
    }

    /// For the promotion's job, which knows the replay position and the wait event.
    pub(crate) fn watch_promotion(&self, replayed: Option<Lsn>, wait_event: Option<String>) {
        self.begin_recovery_watch(Wait::Promotion);
        if let Some(progress) = locked(&self.waits.watches.recovery).as_mut() {
            if replayed > progress.replayed {
                progress.watch.record_progress();
            }
            (progress.replayed, progress.wait_event) = (replayed.max(progress.replayed), wait_event);
        }
    }

    pub(crate) fn end_recovery_watch(&self) {
        *locked(&self.waits.watches.recovery) = None;
    }

    /// Leaves out the commands after one of them has hung. They come back like any other change of the configuration.
    pub(crate) fn suspend_hung_commands(&self, parameters: &mut Parameters) {
        if locked(&self.waits.watches.state).archive_suspended_until.is_some_and(|until| mono() < until) {
            // An empty value also overrides one in the base configuration.
            parameters.insert("restore_command".into(), String::new());
            parameters.remove("recovery_end_command");
        }
    }

    /// Whether the agent has written a `restore_command`, or the empty value that suspends one.
    pub(crate) fn has_configured_archive(&self) -> bool {
        let is_turned_off =
            self.config.get().recovery_conf.get("restore_command").is_some_and(|command| command.as_str() == Some(""));
        self.conf.with(|conf| {
            conf.recovery.get("restore_command").is_some_and(|command| !command.is_empty() || !is_turned_off)
        })
    }

    /// Ends a suspension, because only the archive can have this segment. It does so once per segment: PostgreSQL 13
    /// restarts to get the command back, which would put off an automatic clone forever.
    pub(crate) fn retry_archive_for(&self, segment: &str) {
        if self.lifecycle.role() == Role::Promoted {
            return;
        }
        let mut state = locked(&self.waits.watches.state);
        if state.archive_retried_for.as_deref() != Some(segment) && state.archive_suspended_until.take().is_some() {
            state.archive_retried_for = Some(segment.to_owned());
        }
    }

    /// Does nothing if this step is being watched already.
    fn begin_recovery_watch(&self, step: Wait) {
        let Some(postmaster) = self.connector.postmaster() else { return self.end_recovery_watch() };
        let (of, mut current) = ((postmaster.pid, step), locked(&self.waits.watches.recovery));
        if current.as_ref().is_some_and(|progress| progress.of == of) {
            return;
        }
        let (watch, startup) = (self.waits.watch(step), self.clone());
        let id = watch.id;
        *current = Some(RecoveryProgress { watch, of, replayed: None, wait_event: None, command: None });
        // Ends when this watch is ended or replaced.
        tokio::spawn(async move {
            let is_current =
                || locked(&startup.waits.watches.recovery).as_ref().is_some_and(|progress| progress.watch.id == id);
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            while is_current() {
                let server = startup.waits.sample_server().await;
                if let Some(remedy) = startup.check_recovery(id, &server) {
                    startup.apply_remedy(remedy).await;
                }
                tokio::time::sleep(if step == Wait::Promotion { SAMPLE_INTERVAL } else { SLOW_INTERVAL }).await;
            }
        });
    }

    /// Passes a sample to the watch with this ID, unless that has ended meanwhile.
    fn check_recovery(&self, id: u64, server: &[Activity]) -> Option<Remedy> {
        let may_restart = server.first().is_some_and(|postmaster| self.may_restart_without_archive(postmaster));
        let running = self.connector.postmaster().map(|postmaster| postmaster.pid);
        let may_follow_archive = self.may_follow_archive();
        let mut current = locked(&self.waits.watches.recovery);
        let progress = current.as_mut().filter(|progress| progress.watch.id == id)?;
        let (postmaster, step) = progress.of;
        let startup = with_programs(server, |process| process.is("startup"));
        // Without a startup process, the recovery is over or the server is shutting down.
        let is_over = if step == Wait::Replay { startup.len() < 2 } else { startup.is_empty() };
        if is_over && !server.is_empty() || running != Some(postmaster) {
            *current = None;
            return None;
        }
        let wait = progress.observe(&startup, may_restart, may_follow_archive);
        // If the command came back during a long replay, it would hang again, and the replay would start over.
        if step != Wait::Replay && progress.watch.waiting().idle < SLOW_INTERVAL {
            let until = &mut locked(&self.waits.watches.state).archive_suspended_until;
            *until = until.filter(|until| mono() < *until).map(|_| mono() + ARCHIVE_SUSPENSION);
        }
        let remedy = match wait {
            _ if !progress.watch.is_overdue() => return None,
            Wait::Conflict => Remedy::TerminateConflicts,
            Wait::Start | Wait::Replay | Wait::RecoveryCommand if may_restart && progress.command_is_overdue() => {
                Remedy::RestartWithoutArchive(startup)
            }
            _ => return None,
        };
        progress.watch.expire();
        Some(remedy)
    }

    async fn apply_remedy(&self, remedy: Remedy) {
        match remedy {
            Remedy::TerminateConflicts => self.terminate_conflicts().await,
            Remedy::RestartWithoutArchive(startup) => {
                locked(&self.waits.watches.state).archive_suspended_until = Some(mono() + ARCHIVE_SUSPENSION);
                // PostgreSQL takes a command that is ended by a signal for a fatal error, so the command cannot be
                // ended alone. The core starts the server again.
                self.process.stop_now();
                startup.iter().skip(1).for_each(|program| program.signal(Signal::KILL));
            }
        }
    }

    /// A restored backup is useless without the archive, and in a pause the operator is in control.
    fn may_restart_without_archive(&self, postmaster: &Activity) -> bool {
        !self.conf.with(|conf| conf.reload.paused)
            && self.lifecycle.custom_start().is_none()
            && !postmaster.title.contains(" --restore_command=")
    }

    pub(crate) async fn terminate_conflicts(&self) {
        self.terminate_blockers(CONFLICTS).await;
    }

    /// For a replay that waits for a session. A login that waits for a replayed lock keeps its snapshot, even after its
    /// client has gone, and no timeout of the session applies yet. Replay would wait for it until
    /// `max_standby_streaming_delay`, and only then release the lock.
    pub(crate) async fn terminate_waiting_logins(&self) {
        self.terminate_blockers(WAITING_LOGINS).await;
    }

    async fn terminate_blockers(&self, sql: &str) {
        match self.connector.terminate(sql).await {
            Ok(0) => {}
            Ok(count) => tracing::info!("sessions terminated because they block replay: {count}"),
            Err(error) => tracing::warn!("cannot terminate the sessions that block replay: {}", error.with_causes()),
        }
    }
}

impl RecoveryProgress {
    /// `startup` is the startup process and its programs. Returns what the step waits for now.
    fn observe(&mut self, startup: &[Activity], may_restart: bool, may_follow_archive: bool) -> Wait {
        let (_, step) = self.of;
        self.watch.observe(startup, Work::Server);
        let command = startup.get(1).map(|shell| shell.pid);
        if command != self.command.map(|(pid, _)| pid) {
            self.command = command.map(|pid| (pid, mono()));
            // A standby that cannot become consistent asks for the same file forever.
            if step != Wait::Start {
                self.watch.record_progress();
            }
        }
        // With a short limit, the command is still named before it is ended.
        let slow = self.watch.waiting().limit.map_or(SLOW_COMMAND, |limit| SLOW_COMMAND.min(limit / 2));
        let is_slow = self.command.is_some_and(|(_, since)| mono().since(since) >= slow);
        let Some(text) = obstacle(startup, is_slow, self.wait_event.as_deref()) else {
            return self.watch.waiting().wait;
        };
        self.watch.set_waits_for(text);
        let wait = match &self.wait_event {
            _ if step != Wait::Promotion => step,
            // Giving up the only source of WAL loses commits, so the operator's limit applies.
            _ if self.command.is_some() && may_restart && may_follow_archive => Wait::Replay,
            _ if self.watch.waiting().idle >= Wait::Promotion.fixed_limit() => Wait::Promotion,
            _ if self.command.is_some() && may_restart => Wait::RecoveryCommand,
            Some(event) if is_conflict(event) => Wait::Conflict,
            Some(_) | None => Wait::Promotion,
        };
        self.watch.set_wait(wait);
        wait
    }

    /// One run of the command has lasted the whole limit, as opposed to many that fail.
    fn command_is_overdue(&self) -> bool {
        self.command.zip(self.watch.waiting().limit).is_some_and(|((_, since), limit)| mono().since(since) >= limit)
    }
}

/// Describes the startup process, and its command only if this run of it is slow.
fn obstacle(startup: &[Activity], is_slow: bool, wait_event: Option<&str>) -> Option<String> {
    let text = super::describe(if is_slow { startup } else { startup.get(..1)? })?;
    Some(match wait_event {
        Some("RecoveryEndCommand") if is_slow => format!("{text} as recovery_end_command"),
        _ if is_slow => format!("{text} as restore_command"),
        Some(event) if startup.len() == 1 => format!("{text}, in wait event {event}"),
        Some(_) | None => text,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::titled;

    #[test]
    fn a_command_that_has_just_started_is_not_named() {
        let startup = [titled(7, 1, "postgres: startup"), titled(9, 7, "scp a b")];
        let text = |is_slow| obstacle(&startup, is_slow, Some("RestoreCommand")).unwrap();
        assert_eq!(text(false), "startup (pid 7)");
        assert_eq!(text(true), "startup (pid 7), which runs scp (pid 9) as restore_command");
    }
}
