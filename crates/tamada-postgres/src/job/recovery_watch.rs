//! Follows the file to which a recovering server logs, and repeats its lines in the agent's log.
//!
//! The postmaster outlives the agent, so its standard error is a file and not a pipe.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::configure::files;
use crate::inspect::recovery_log::RecoveryLog;
use crate::process::pasteable;
use crate::{PgError, Postgres};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const MAX_READ: u64 = 1 << 20;

pub(super) struct RecoveryWatch {
    postgres: Postgres,
    path: PathBuf,
    offset: u64,
    pub log: RecoveryLog,
}

impl Postgres {
    /// Removes the log of an earlier start.
    pub(super) async fn watch_recovery(&self, path: PathBuf) -> Result<RecoveryWatch, PgError> {
        let old = path.clone();
        self.files(move |_| files::remove(&old)).await?;
        Ok(RecoveryWatch { postgres: self.clone(), path, offset: 0, log: RecoveryLog::default() })
    }
}

/// Opens the file as a server's standard error.
pub(super) fn open_for_server(path: &Path) -> Result<File, PgError> {
    File::options().create(true).append(true).mode(0o600).open(path).map_err(PgError::file("creating", path))
}

impl RecoveryWatch {
    /// Reads the complete lines that were added. What cannot be read now is read by the next call.
    pub async fn read(&mut self) {
        loop {
            let (path, offset) = (self.path.clone(), self.offset);
            let Ok(Ok(bytes)) = self.postgres.files(move |_| Ok(read_from(&path, offset))).await else { return };
            let is_full = bytes.len() as u64 == MAX_READ;
            let last_line_end = bytes.iter().rposition(|byte| *byte == b'\n').map(|at| at + 1);
            let length = last_line_end.unwrap_or(if is_full { bytes.len() } else { 0 });
            for line in String::from_utf8_lossy(&bytes[..length]).lines().filter(|line| !line.is_empty()) {
                tracing::info!("postgres: {}", pasteable::mask(line));
                self.log.read_line(line);
            }
            self.offset += length as u64;
            if !is_full {
                return;
            }
        }
    }

    pub async fn keep_reading(&mut self) -> Infallible {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.read().await;
        }
    }
}

fn read_from(path: &Path, offset: u64) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    file.seek(io::SeekFrom::Start(offset))?;
    file.take(MAX_READ).read_to_end(&mut bytes)?;
    Ok(bytes)
}
