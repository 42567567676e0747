//! Keeps the configuration of a running server equal to the wanted one.
//!
//! A round writes the files and reloads (`reload.rs`, without a connection), then asks the server what it makes of them
//! (`verify.rs`). Every HA cycle compares a fingerprint of the files' metadata, the postmaster and the role with the
//! previous one, and starts a round only if it differs or a retry is due. An idle cycle costs a few `stat` calls.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tamada_model::{PostgresConfig, Role};
use tamada_os::clock::Deadline;

use super::Configurator;
use super::parameters::{manages_sync_names, role_class};
use super::pending::Step;
use crate::supervisor::InProgress;

/// After a failed write. Health checks can cause many cycles a second, so the interval is a time, not a cycle.
pub(super) const RETRY: Duration = Duration::from_secs(1);
/// For retries that cost the server a log line or a process.
pub(super) const SLOW_RETRY: Duration = Duration::from_secs(5);
/// For what no fingerprint shows, such as a new file in an `include_dir`.
const FULL_CHECK: Duration = Duration::from_secs(300);
pub(super) const PGBACKREST_ITEM: &str = "pgbackrest.conf";

/// When the next round is needed.
#[derive(Default)]
pub(crate) struct Schedule {
    watched: Arc<[PathBuf]>,
    fingerprint: Option<(u64, i32, &'static str)>,
    due: Option<Deadline>,
    rounds_running: Arc<AtomicUsize>,
    /// Whether the last round has reported what the server uses, or why it cannot tell.
    pub has_findings: bool,
}

impl Schedule {
    pub fn run_within(&mut self, time: Duration) {
        if self.due.is_none_or(|due| due.left() > time) {
            self.due = Some(Deadline::after(time));
        }
    }

    /// Whether a round is needed, and none is running. The fingerprint then counts as handled.
    fn starts_round(&mut self, fingerprint: (u64, i32, &'static str)) -> bool {
        let is_needed = self.fingerprint != Some(fingerprint) || self.due.is_some_and(Deadline::has_passed);
        let starts = is_needed && self.rounds_running.load(Ordering::Relaxed) == 0;
        if starts {
            self.fingerprint = Some(fingerprint);
        }
        starts
    }

    /// Whether the last round has findings, and no round is running or about to be repeated.
    pub fn is_settled(&self) -> bool {
        self.has_findings
            && self.rounds_running.load(Ordering::Relaxed) == 0
            && self.due.is_some_and(|due| due.left() > RETRY)
    }

    pub fn watch(&mut self, files: impl IntoIterator<Item = PathBuf>) {
        self.watched = files.into_iter().collect();
    }

    pub fn watched(&self) -> Arc<[PathBuf]> {
        Arc::clone(&self.watched)
    }
}

/// Changes when one of the files is written, replaced, removed or given other permissions. May block on the disk.
pub(crate) fn fingerprint(files: &[PathBuf]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for file in files {
        let metadata = std::fs::metadata(file).ok();
        metadata.map(|file| (file.ino(), file.size(), file.ctime(), file.ctime_nsec())).hash(&mut hasher);
    }
    hasher.finish()
}

impl Configurator {
    /// Replaces the configuration at once. A running server is reloaded if anything changed, or with `force` (SIGHUP).
    /// Later HA cycles retry whatever fails.
    pub fn reconfigure(&self, config: PostgresConfig, force: bool) -> impl Future<Output = ()> + Send + use<> {
        let changes_sync_names = manages_sync_names(&self.config.get()) != manages_sync_names(&config);
        self.replace_config(config);
        let in_progress = changes_sync_names.then(|| self.changing_sync_names());
        let round = self.conf.with(|conf| InProgress::begin(&conf.schedule.rounds_running));
        let configurator = self.clone();
        async move {
            let _round = round;
            if force {
                configurator.tools.validator().forget_rejections();
                configurator.conf.with(|conf| conf.last_good.unblock());
            }
            if configurator.lifecycle.custom_start().is_some() {
                tracing::info!("Skipping PostgreSQL configuration update while in custom bootstrap.");
            } else if configurator.connector.postmaster().is_some()
                && configurator.lifecycle.role() != Role::Uninitialized
            {
                configurator.conf.with(|conf| conf.reload.request(force));
                return configurator.converge(in_progress).await;
            }
            configurator.converge_within(Duration::ZERO);
            configurator.converge_pgbackrest().await;
        }
    }

    /// In pause a changed configuration is still applied, as by Patroni, but files edited by hand are left alone.
    pub fn set_paused(&self, paused: bool) {
        self.conf.with(|conf| conf.reload.paused = paused);
        self.converge_within(Duration::ZERO);
    }

    /// Makes an HA cycle start a round after at most this time.
    pub(crate) fn converge_within(&self, time: Duration) {
        self.conf.with(|conf| conf.schedule.run_within(time));
    }

    /// Called in every HA cycle with the [`fingerprint`] of the watched files. Never waits for the round it starts.
    pub(crate) fn converge_if_needed(&self, files: u64) {
        let Some(pid) = self.process.known_pid() else { return };
        let role = self.lifecycle.role();
        // A job writes the files itself. A server must not be reloaded before its promotion is complete.
        let is_in_transition = self.lifecycle.is_busy() || matches!(role, Role::Promoted | Role::Uninitialized);
        if is_in_transition || self.lifecycle.custom_start().is_some() {
            return;
        }
        if self.conf.with(|conf| conf.schedule.starts_round((files, pid, role_class(role)))) {
            self.converge_in_background(self.lifecycle.checks_postponed_for());
        }
    }

    /// Starts a round now if an HA cycle could, and otherwise leaves it to the next cycle.
    pub fn converge_soon(&self) {
        self.converge_within(Duration::ZERO);
        let last = self.conf.with(|conf| conf.schedule.fingerprint);
        if let Some((files, ..)) = last {
            self.converge_if_needed(files);
        }
    }

    /// With `verify_after`, the files are still written at once, and another round verifies them.
    pub(crate) fn converge_in_background(&self, verify_after: Option<Duration>) {
        let round = self.conf.with(|conf| InProgress::begin(&conf.schedule.rounds_running));
        let configurator = self.clone();
        // Ends after the round, or after the delay: the round that verifies it is another task.
        tokio::spawn(async move {
            let Some(delay) = verify_after else { return configurator.converge(None).await };
            configurator.converge_files(None).await;
            drop(round);
            tokio::time::sleep(delay).await;
            if !configurator.conf.with(|conf| conf.schedule.has_findings) {
                configurator.converge_soon();
            }
        });
    }

    /// One round. `changing_sync_names` ends with the write, so that the verification does not hold up the HA cycle.
    pub(crate) async fn converge(&self, changing_sync_names: Option<InProgress>) {
        if self.converge_files(changing_sync_names).await {
            self.verify().await;
        }
    }

    /// Returns `false` if the files must be left alone.
    async fn converge_files(&self, changing_sync_names: Option<InProgress>) -> bool {
        self.conf.with(|conf| {
            conf.schedule.due = Some(Deadline::after(FULL_CHECK));
            conf.schedule.has_findings = false;
        });
        if self.lifecycle.with(|lifecycle| lifecycle.adopted_unfinished_bootstrap) {
            return false;
        }
        // New values are checked before the lock is taken: a change of the synchronous standbys must not wait for that.
        drop(self.valid_parameters(&self.config.get(), self.lifecycle.role()).await);
        if let Err(error) = self.apply().await {
            tracing::debug!("the configuration is not applied yet: {}", error.with_causes());
            self.converge_within(RETRY);
        }
        drop(changing_sync_names);
        self.converge_pgbackrest().await;
        true
    }

    async fn converge_pgbackrest(&self) {
        let problem = self.pgbackrest.write_config().await.err().map(|error| {
            self.converge_within(SLOW_RETRY);
            (PGBACKREST_ITEM.to_owned(), format!("cannot write pgBackRest's configuration: {}", error.with_causes()))
        });
        self.conf.with(|conf| conf.pending.report(Step::PgBackRest, problem.into_iter().collect()));
    }
}
