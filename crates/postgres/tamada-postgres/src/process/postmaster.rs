//! Identifies and tracks the running postmaster.

use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;
use tamada_model::Wall;
use tamada_process::table;
use tamada_process::watched::ProcessHandle;

use super::ServerProcess;
use super::pid_file::PidFile;

#[derive(Debug)]
pub(crate) struct Postmaster {
    pub pid: i32,
    pub started: Wall,
    pub port: Option<u16>,
    process: ProcessHandle,
    /// It and all its children have been sent SIGKILL. It then counts as exited, although a hung disk may delay that.
    killed: tokio::sync::watch::Sender<bool>,
}

impl Postmaster {
    /// `None` if no such process is running.
    pub fn watch(pid: i32, started: Wall, port: Option<u16>) -> Option<Self> {
        ProcessHandle::open(pid).map(|process| Self { pid, started, port, process, killed: Default::default() })
    }

    pub fn is_alive(&self) -> bool {
        !*self.killed.borrow() && self.process.is_alive()
    }

    pub fn mark_killed(&self) {
        self.killed.send_replace(true);
    }

    pub async fn exited(&self) {
        let mut killed = self.killed.subscribe();
        tokio::select! {
            () = self.process.exited() => {}
            _ = killed.wait_for(|killed| *killed) => {}
        }
    }

    /// Returns whether the process exited in time.
    pub async fn exited_within(&self, timeout: Duration) -> bool {
        tokio::time::timeout(timeout, self.exited()).await.is_ok()
    }

    /// As [`ProcessHandle::signal`].
    pub fn signal(&self, signal: Signal) -> std::io::Result<()> {
        self.process.signal(signal)
    }
}

impl ServerProcess {
    pub fn postmaster_pid(&self) -> Option<u32> {
        self.connector.postmaster().map(|postmaster| postmaster.pid.cast_unsigned())
    }

    /// Resolves as soon as [`Self::postmaster_pid`] differs from `known`.
    pub async fn postmaster_other_than(&self, known: Option<u32>) -> Option<u32> {
        let mut changes = self.postmaster.subscribe();
        loop {
            let current = self.postmaster_pid();
            if current != known {
                return current;
            }
            // The sender is part of `self`, so this cannot fail.
            let _ = changes.changed().await;
        }
    }
}

/// Whether the process that `file` names is the postmaster of `data_dir`.
pub(crate) fn is_postmaster(file: &PidFile, data_dir: &Path, program_name: &str) -> bool {
    let me = std::process::id() as i32;
    let Some(stat) = table::stat(file.pid).filter(|stat| !stat.zombie) else { return false };
    let related = file.pid == me || stat.parent == me || table::stat(me).is_some_and(|own| own.parent == file.pid);
    if related {
        return false;
    }
    // The file was written within moments of the creation of the process that it names.
    if table::created_at(&stat).is_some_and(|created| (created - file.started.seconds()).abs() < 3) {
        return true;
    }
    let name = table::executable(file.pid).and_then(|path| Some(path.file_name()?.to_str()?.to_owned()));
    // The kernel appends this after a package upgrade has replaced the program.
    let name = name.as_deref().map(|name| name.trim_end_matches(" (deleted)"));
    if !name.is_some_and(|name| name == program_name || name == "postgres" || name == "postmaster") {
        return false;
    }
    match table::working_directory(file.pid) {
        Some(directory) => std::fs::canonicalize(data_dir).is_ok_and(|data_dir| data_dir == directory),
        None => {
            tracing::warn!("Process {} looks like a postmaster, but its working directory cannot be read", file.pid);
            true
        }
    }
}
