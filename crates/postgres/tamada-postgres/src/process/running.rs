//! Tracks the running postmaster, and fences it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tamada_model::UpgradeStage;
use tamada_process::{child, table};

use crate::process::pid_file::{self, PidFile};
use crate::process::postmaster::{Postmaster, is_postmaster};
use crate::process::sessions;
use crate::stall::Killed;
use crate::tools::Tool;
use crate::{PgError, Postgres};

/// Reading one small file of the data directory.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// After SIGQUIT a postmaster ends its backends within milliseconds. No lease leaves more time than this for fencing.
const QUIT_TIMEOUT: Duration = Duration::from_millis(100);
/// A killed process that is left after this time waits for a disk.
const KILL_TIMEOUT: Duration = Duration::from_millis(200);

impl Postgres {
    /// The running postmaster: the known one, or else the one that the pid file names.
    pub(crate) async fn discover(&self) -> Result<Option<Arc<Postmaster>>, PgError> {
        if let Some(known) = self.postmaster() {
            return Ok(Some(known));
        }
        let data_dir = self.data_dir();
        let file = self.0.disk.run(READ_TIMEOUT, move || pid_file::read(&data_dir)).await?;
        Ok(self.track_postmaster(file.as_ref()))
    }

    /// Tracks the postmaster that `file` names, if it runs in this data directory. Forgets one that has exited.
    pub(crate) fn track_postmaster(&self, file: Option<&PidFile>) -> Option<Arc<Postmaster>> {
        if let Some(known) = self.postmaster() {
            return Some(self.with_port(known, file));
        }
        let data_dir = self.data_dir();
        // A server that pg_upgrade has started is not the member's.
        let found = file
            .filter(|_| !self.upgrade().seen.is_at(UpgradeStage::Building))
            .filter(|file| !file.single_user && is_postmaster(file, &data_dir, self.tools().file_name(Tool::Postgres)))
            .and_then(|file| Postmaster::watch(file.pid, file.started, file.port))
            .filter(|postmaster| !self.is_fenced(postmaster.pid))
            .map(Arc::new);
        if let Some(postmaster) = &found {
            sessions::resume_all(postmaster.pid);
        }
        self.set_postmaster(found.clone());
        found
    }

    /// Whether this postmaster and all its children have been killed, by whatever process, and only wait for a disk.
    fn is_fenced(&self, pid: i32) -> bool {
        if !table::is_killed(pid) {
            return false;
        }
        let mut family = table::descendants(pid);
        family.retain(|child| table::stat(*child).is_some_and(|stat| !stat.zombie));
        let is_fenced = family.iter().all(|child| table::is_killed(*child));
        if is_fenced {
            self.0.stall.record_killed(Killed::of(family.into_iter().chain([pid])));
        }
        is_fenced
    }

    /// Adds the port, which a newly launched postmaster writes to its pid file a moment later.
    fn with_port(&self, known: Arc<Postmaster>, file: Option<&PidFile>) -> Arc<Postmaster> {
        let with_port = file.filter(|file| file.pid == known.pid && file.port.is_some());
        let (None, Some(file)) = (known.port, with_port) else { return known };
        let Some(complete) = Postmaster::watch(file.pid, file.started, file.port).map(Arc::new) else { return known };
        // The pid is unchanged, so subscribers are not notified.
        self.0.postmaster.send_if_modified(|current| {
            *current = Some(Arc::clone(&complete));
            false
        });
        complete
    }

    /// Fences the server: sends SIGQUIT to the postmaster without waiting, and kills what is left of it a moment later.
    ///
    /// SIGQUIT alone is not enough. A frozen postmaster ignores it, and its backends would keep committing while
    /// another member is promoted.
    pub fn stop_now(&self) {
        let Some(postmaster) = self.postmaster() else { return };
        self.expect_exit(postmaster.pid);
        if let Err(error) = postmaster.signal(Signal::QUIT) {
            tracing::error!("cannot send SIGQUIT to postmaster {}: {error}", postmaster.pid);
        }
        let server = self.clone();
        tokio::spawn(async move {
            if !postmaster.exited_within(QUIT_TIMEOUT).await {
                server.kill(&postmaster).await;
            }
        });
    }

    /// Kills the postmaster and its descendants. It is suspended first, so that it cannot fork meanwhile.
    ///
    /// A process in uninterruptible sleep exits only when its disk returns, but it never runs its own code again, and so
    /// cannot acknowledge a commit. The server therefore counts as gone, and probes report such processes until they exit.
    pub(crate) async fn kill(&self, postmaster: &Postmaster) {
        tracing::warn!("Sending SIGKILL to Postmaster and its children");
        // A process that is gone needs no signal.
        let _ = postmaster.signal(Signal::STOP);
        let family = table::descendants(postmaster.pid);
        child::kill_all(&family);
        if let Err(error) = postmaster.signal(Signal::KILL) {
            tracing::error!("cannot send SIGKILL to postmaster {}: {error}", postmaster.pid);
            return postmaster.exited().await;
        }
        let killed = Killed::of(family.into_iter().chain([postmaster.pid]));
        self.0.stall.record_killed(killed.clone());
        tokio::spawn(async move {
            tokio::time::sleep(KILL_TIMEOUT).await;
            killed.disconnect();
        });
        if !postmaster.exited_within(KILL_TIMEOUT).await {
            postmaster.mark_killed();
        }
    }

    pub(crate) fn running_postmaster(&self) -> Result<Arc<Postmaster>, PgError> {
        self.postmaster().ok_or_else(|| PgError::Misconfigured("PostgreSQL is not running".to_owned()))
    }

    /// The postgresql.conf that the server is started with.
    pub(crate) fn conf_path(&self) -> PathBuf {
        crate::supervisor::conf_path(&self.config())
    }
}
