//! Removes the lock files that a killed server has left beside its Unix sockets.
//!
//! After a reboot, they may name a pid that another process uses, and PostgreSQL then refuses to start. The agent tells it
//! to ignore the pid from `postmaster.pid`, but that file is gone after a single-user recovery, a rewind or a restore.

use std::fs;
use std::path::Path;

use crate::Postgres;
use crate::configure::files;
use crate::process::pid_file;
use crate::tools::Tool;

impl Postgres {
    /// Returns whether a lock file was removed. This runs `postgres -C`, so an ordinary start is first tried without it.
    pub(super) async fn remove_stale_socket_locks(&self) -> bool {
        let Some(directories) = self.0.configurator.setting_after_restart("unix_socket_directories").await else {
            return false;
        };
        let program = self.tools().file_name(Tool::Postgres).to_owned();
        let removed = self.files(move |config| {
            let locks: Vec<_> = directories
                .split(',')
                .map(|directory| files::listed_directory(config, directory))
                .map(|directory| pid_file::socket_lock_path(&directory, config.port))
                .filter(|lock| is_stale(lock, &config.data_dir, &program))
                .collect();
            for lock in &locks {
                tracing::info!("removing {}: its pid no longer belongs to the server that wrote it", lock.display());
                files::remove(lock)?;
            }
            Ok(!locks.is_empty())
        });
        removed.await.inspect_err(|error| tracing::warn!("{}", error.with_causes())).unwrap_or(false)
    }
}

/// A lock file begins like `postmaster.pid`. One that names another data directory is kept.
fn is_stale(lock: &Path, data_dir: &Path, program: &str) -> bool {
    let Some(file) = fs::read_to_string(lock).ok().and_then(|text| pid_file::parse(&text)) else { return false };
    file.names_another_process(data_dir, program)
        && fs::canonicalize(data_dir).is_ok_and(|own| own == file.resolved().data_dir)
}
