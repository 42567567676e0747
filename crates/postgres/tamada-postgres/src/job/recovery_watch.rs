//! Follows the file to which a recovering server logs, repeats its lines in the agent's log, and explains its end.
//!
//! The postmaster outlives the agent, so its standard error is a file and not a pipe.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tamada_backup::CatalogDepth;
use tamada_model::{Lsn, SegmentSize};
use tamada_process::pasteable;

use super::JobHandle;
use crate::configure::files;
use crate::inspect::control;
use crate::inspect::recovery_log::{RecoveryEnd, RecoveryLog};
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

    /// Why the recovery ended. At the end of the WAL this adds the missing segment and the repository's newest one: if
    /// that is later, the archive has a gap or the target is on another timeline.
    pub(super) async fn explain_recovery(&self, log: &RecoveryLog, handle: &JobHandle) -> Option<String> {
        let mut text = log.explain()?;
        if log.end != Some(RecoveryEnd::EndOfWal) {
            return Some(text);
        }
        let data = control::run_pg_controldata(self.tools(), &self.data_dir()).await.ok();
        let size = data.and_then(|data| SegmentSize::new(control::segment_size(&data.control)?));
        if let Some(missing) = size.and_then(|size| log.missing_segment(size)) {
            text += &format!("; the next segment, {missing}, was not found");
        }
        let newest = tokio::select! {
            newest = self.newest_archived_segment() => newest,
            () = handle.cancel.cancelled() => None,
        };
        text.extend(newest.map(|newest| format!("; the newest segment in the repository is {newest}")));
        Some(text)
    }

    /// `None` without a `backup` section, or if the repository cannot be read.
    async fn newest_archived_segment(&self) -> Option<String> {
        let catalog = self.pgbackrest().catalog(CatalogDepth::WithArchive).await.ok()?;
        let foreign = catalog.foreign_timelines();
        let run = catalog.wal.iter().rfind(|run| !foreign.contains(&run.timeline))?;
        Some(catalog.segment_size.file_name(run.timeline, Lsn::new(run.end.bytes() - 1)))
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
