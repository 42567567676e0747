//! Keeps a copy from filling the disk that it may share with the member's data.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tamada_model::WalBytes;

use super::RestoredCopy;
use crate::storage::space_for_copy;
use crate::{CancelToken, DiskSpace, PgError, Postgres};

/// Linux allows 107 bytes for the path of a socket, which ends in `/.s.PGSQL.65535`.
const MAX_DIRECTORY_BYTES: usize = 92;
const BUSY_INTERVAL: Duration = Duration::from_millis(200);
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
const DISK_TIMEOUT: Duration = Duration::from_secs(30);

/// Ends a step that is cancelled, or has used up the space.
pub(super) struct SpaceGuard {
    postgres: Postgres,
    directory: PathBuf,
    cancel: CancelToken,
    interval: Duration,
}

impl RestoredCopy {
    /// Checks that a backup of this size fits, and changes nothing.
    pub async fn check_space(&self, size: u64) -> Result<(), PgError> {
        let (directory, data_dir) = (self.directory.clone(), self.member.data_dir());
        self.own.0.files.disk.run(DISK_TIMEOUT, move || check(&directory, &data_dir, size)).await?
    }

    pub(super) fn space_guard(&self, cancel: &CancelToken) -> SpaceGuard {
        let (postgres, directory) = (self.own.clone(), self.directory.clone());
        SpaceGuard { postgres, directory, cancel: cancel.clone(), interval: BUSY_INTERVAL }
    }
}

impl SpaceGuard {
    pub fn while_idle(self) -> Self {
        Self { interval: IDLE_INTERVAL, ..self }
    }

    pub async fn run<T>(self, work: impl Future<Output = Result<T, PgError>>) -> Result<T, PgError> {
        tokio::select! {
            result = work => result,
            () = self.cancel.cancelled() => Err(PgError::Cancelled),
            error = self.runs_out() => Err(error),
        }
    }

    async fn runs_out(&self) -> PgError {
        loop {
            tokio::time::sleep(self.interval).await;
            let directory = self.directory.clone();
            if let Ok(Ok(space)) =
                self.postgres.0.files.disk.polls.run(DISK_TIMEOUT, move || DiskSpace::of(&directory)).await
                && space.free_bytes < space.reserve()
            {
                let (reserve, directory) = (pretty(space.reserve()), self.directory.display());
                return PgError::Misconfigured(format!(
                    "the copy was given up, because less than {reserve} was left on the disk of {directory}"
                ));
            }
        }
    }
}

fn check(directory: &Path, data_dir: &Path, size: u64) -> Result<(), PgError> {
    let refuse = |why| Err(PgError::Misconfigured(why));
    let copies = directory.parent().unwrap_or(directory);
    if directory.as_os_str().len() > MAX_DIRECTORY_BYTES || directory.to_string_lossy().contains(',') {
        return refuse(format!(
            "{directory:?} cannot hold a socket: it has a comma, or more than {MAX_DIRECTORY_BYTES} bytes"
        ));
    }
    let existing = copies.ancestors().find(|path| path.symlink_metadata().is_ok()).unwrap_or(copies);
    let existing = existing.canonicalize().map_err(PgError::file("resolving", existing))?;
    if data_dir.canonicalize().is_ok_and(|data_dir| existing.starts_with(data_dir)) {
        return refuse(format!("{copies:?} leads into the data directory: link it to another place"));
    }
    if rustix::fs::access(&existing, rustix::fs::Access::WRITE_OK).is_err() {
        return refuse(format!("{existing:?} is not writable: create {copies:?}, owned by the agent's user"));
    }
    let space = DiskSpace::of(&existing).map_err(PgError::file("reading the free space of", &existing))?;
    let needed = space_for_copy(size);
    if !space.has_room_for(needed) {
        let [needed, reserve, free] = [needed, space.reserve(), space.free_bytes].map(pretty);
        return refuse(format!(
            "the copy needs {needed} and must leave {reserve} free, but the disk has {free}: make {copies:?} a link to a \
             directory on another disk"
        ));
    }
    Ok(())
}

fn pretty(bytes: u64) -> String {
    WalBytes::new(bytes).pretty()
}
