//! Finds and stops a running primary from its data directory alone. An agent that cannot start uses this, since it may
//! have neither a valid configuration nor PostgreSQL's programs.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;
use tamada_process::{child, table};

use super::pid_file::PidFile;
use super::postmaster::{Postmaster, is_postmaster};
use super::{pid_file, sessions};
use crate::inspect::data_dir::recovery_configured;

/// A fast shutdown disconnects the clients at once; this is the time for its checkpoint.
const FAST_TIMEOUT: Duration = Duration::from_secs(5);
const IMMEDIATE_TIMEOUT: Duration = Duration::from_secs(1);

pub struct RunningPrimary(Postmaster);

impl RunningPrimary {
    /// Reads files in the data directory, and needs a Tokio runtime.
    pub fn find(data_dir: &Path) -> Option<Self> {
        let file = running_server(data_dir).filter(|_| !recovery_configured(data_dir))?;
        Postmaster::watch(file.pid, file.started, file.port).map(Self)
    }

    pub fn pid(&self) -> u32 {
        self.0.pid.cast_unsigned()
    }

    pub fn was_started_by_an_agent(&self) -> bool {
        was_started_by_an_agent(self.0.pid)
    }

    /// A fast shutdown, then an immediate one, then SIGKILL.
    pub async fn stop(&self) -> io::Result<()> {
        let sessions = sessions::request_fast_shutdown(&self.0).await?;
        let exited = async {
            sessions.resume_when_signalled().await;
            self.0.exited().await;
        };
        if tokio::time::timeout(FAST_TIMEOUT, exited).await.is_ok() {
            return Ok(());
        }
        self.0.signal(Signal::QUIT)?;
        if self.0.exited_within(IMMEDIATE_TIMEOUT).await {
            return Ok(());
        }
        child::kill_all(&table::descendants(self.0.pid));
        self.0.signal(Signal::KILL)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RunningServer {
    pub is_standby: bool,
    pub was_started_by_an_agent: bool,
}

impl RunningServer {
    /// Reads files in the data directory.
    pub fn find(data_dir: &Path) -> Option<Self> {
        let was_started_by_an_agent = was_started_by_an_agent(running_server(data_dir)?.pid);
        Some(Self { is_standby: recovery_configured(data_dir), was_started_by_an_agent })
    }
}

fn running_server(data_dir: &Path) -> Option<PidFile> {
    let file = pid_file::read(data_dir).filter(|file| !file.single_user)?;
    // A copy of a data directory may contain the pid file of its source.
    let identity = |path: &Path| fs::metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()));
    let working_directory = identity(format!("/proc/{}/cwd", file.pid).as_ref());
    let is_copy = working_directory.is_some() && working_directory != identity(data_dir);
    (!is_copy && is_postmaster(&file, data_dir, "postgres")).then_some(file)
}

/// Tamada and Patroni pass these options, which `pg_ctl start` and the distributions' scripts do not.
fn was_started_by_an_agent(postmaster: i32) -> bool {
    let command_line = table::title(postmaster);
    command_line.contains(" --config-file=") && command_line.contains(" --cluster_name=")
}
