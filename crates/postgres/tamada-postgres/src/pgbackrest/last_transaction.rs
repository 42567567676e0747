//! Finds the last transaction before a target time, by reading the archive backwards from where the replay has paused.

use std::fs;
use std::path::Path;

use tamada_backup::CatalogDepth;
use tamada_model::{Lineage, Lsn, RestorePlan, SegmentSize, WalBytes, Wall};
use tamada_process::child;

use super::{PgBackRest, one_line, tail};
use crate::inspect::history;
use crate::tools::Tool;
use crate::{PgError, Postgres};

/// Archived WAL along one history.
#[derive(Clone)]
pub(crate) struct WalRange {
    pub lineage: Lineage,
    pub size: SegmentSize,
    pub start: Lsn,
    pub end: Lsn,
}

impl PgBackRest {
    /// The position of the last commit, abort or `PREPARE TRANSACTION` up to `time`, or else the end of the backup;
    /// and the time of that transaction. `server` has done the replay: it is the member's, or a restored copy.
    pub(crate) async fn last_transaction(
        &self,
        server: &Postgres,
        plan: &RestorePlan,
        time: Wall,
        end: Lsn,
    ) -> Result<(Lsn, Option<Wall>), PgError> {
        let catalog = self.catalog(CatalogDepth::BackupsOnly).await;
        let catalog = catalog.map_err(|error| PgError::Misconfigured(error.to_string()))?;
        let backup = catalog.backups.iter().find(|backup| backup.label == plan.backup);
        let start = backup.ok_or_else(|| PgError::Misconfigured(format!("{} has expired", plan.backup)))?.stop_lsn;
        let timeline = plan.timeline;
        let file = server.files(move |config| Ok(history::lineage(&config.data_dir, timeline))).await?;
        let lineage = file.unwrap_or_else(|| Lineage::new([], timeline));
        let replayed = WalRange { lineage, size: catalog.segment_size, start, end };

        let directory = tail::scratch_directory(&server.0.files, &server.0.markers, "replayed-wal").await?;
        let found = self.search_backwards(&replayed, time, &directory).await;
        self.files.run(move |_| fs::remove_dir_all(&directory).map_err(PgError::file("removing", &directory))).await?;
        Ok(found?.map_or((start, None), |(lsn, at)| (lsn.max(start), Some(at))))
    }

    /// The position of the last commit, abort or `PREPARE TRANSACTION` in the range.
    pub(crate) async fn last_transaction_in(&self, wal: &WalRange, directory: &Path) -> Result<Option<Lsn>, PgError> {
        let found = self.search_backwards(wal, Wall::from_micros(i64::MAX), directory).await?;
        Ok(found.map(|(lsn, _)| lsn).filter(|lsn| *lsn >= wal.start))
    }

    pub(crate) async fn fetch(&self, name: &str, to: &Path) -> Result<(), PgError> {
        self.fetch_segment(&self.repository()?, name, to).await
    }

    /// Each segment is read together with the next one, in which its last record may end. Both are stored under one
    /// timeline's names, because pg_waldump does not change timelines.
    async fn search_backwards(
        &self,
        wal: &WalRange,
        time: Wall,
        directory: &Path,
    ) -> Result<Option<(Lsn, Wall)>, PgError> {
        let length = wal.size.bytes();
        let (first, last) = (wal.size.start_of(wal.start).bytes(), wal.end.bytes().saturating_sub(1));
        for segment in (first / length..=last / length).rev().map(|number| Lsn::new(number * length)) {
            let repository = self.repository()?;
            let path = |segment| directory.join(wal.size.file_name(wal.lineage.timeline(), segment));
            self.fetch_segment(&repository, &wal.lineage.segment_name(wal.size, segment), &path(segment)).await?;
            let after_next = segment + WalBytes::new(2 * length);

            let mut command = child::command(&self.tools.path(Tool::PgWaldump));
            command.env("TZ", "UTC").arg("--rmgr=Transaction").arg("--path").arg(directory);
            command.args([format!("--timeline={}", wal.lineage.timeline()), format!("--start={segment}")]);
            command.arg(format!("--end={}", after_next.min(wal.end)));
            let dump = child::output(command, repository.deadline.left()).await?;
            // A segment may hold nothing but the end of a record.
            if !dump.ok() && !dump.stderr.contains("could not find a valid record after") {
                let (code, detail) = (dump.code.to_string(), one_line(&dump.stderr, None));
                return Err(PgError::Exited { tool: "pg_waldump".to_owned(), code, detail });
            }
            let in_time = |(lsn, text): (Lsn, &str)| Some((lsn, tail::time_of(text).filter(|at| *at <= time)?));
            if let Some(found) = tail::records(&dump.stdout).find_map(in_time) {
                return Ok(Some(found));
            }
            let next = path(segment + WalBytes::new(length));
            self.files.run(move |_| crate::configure::files::remove(&next)).await?;
        }
        Ok(None)
    }
}
