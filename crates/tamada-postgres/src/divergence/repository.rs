//! Compares the last bytes of the local WAL with the backup repository, for a member whose leader has removed that WAL.

use std::fs;
use std::time::Duration;

use tamada_model::{CommonTimeline, Lineage, PostgresConfig, SegmentSize};
use tamada_net::clock::Deadline;
use tamada_process::child;

use super::impossible;
use crate::inspect::wal_sample::{self, SegmentPosition};
use crate::{PgError, Postgres, wal};

/// Relative to the data directory.
const FETCHED: &str = "pg_wal/tamada.compared";
const TIMEOUT: Duration = Duration::from_secs(300);

impl Postgres {
    /// Compares the segment that recovery would fetch next with `restore_command`, and that would replace the local one.
    /// `Unknown` if this member has no WAL in it, or is a copy that is not consistent yet.
    pub(crate) async fn compare_with_repository(&self, restore_command: &str) -> Result<CommonTimeline, PgError> {
        let (local, _, history) = self.local_timelines(Deadline::after(TIMEOUT)).await?;
        let size = self.segment_size().and_then(SegmentSize::new);
        let size = size.ok_or_else(|| impossible("pg_control could not be read"))?;
        let place = SegmentPosition::before(local.written, size.bytes());
        let Some(place) = place.filter(|place| local.written >= local.lsn && place.end_of_segment() > local.written)
        else {
            return Ok(CommonTimeline::Unknown);
        };
        let read = move |config: &PostgresConfig| Ok(wal_sample::read(&config.data_dir, local.timeline, place).ok());
        let Some(ours) = self.files(read).await? else { return Ok(CommonTimeline::Unknown) };
        let segment = history.unwrap_or(Lineage::new([], local.timeline)).segment_name(size, local.written);
        let fetch = child::shell_in(&self.data_dir(), &wal::expand(restore_command, FETCHED, &segment));
        let output = child::output(fetch, TIMEOUT).await?;
        if !output.ok() {
            let detail = format!("{segment}: {}", format!("{} {}", output.stdout, output.stderr).trim());
            return Err(PgError::Exited { tool: "archive-get".into(), code: output.code.to_string(), detail });
        }
        self.files(move |config| {
            let path = config.data_dir.join(FETCHED);
            let is_same = ours.is_in(&path).map_err(PgError::file("reading", &path));
            fs::remove_file(&path).map_err(PgError::file("removing", &path))?;
            Ok(if is_same? { CommonTimeline::Same } else { CommonTimeline::Other(local.timeline) })
        })
        .await
    }
}
