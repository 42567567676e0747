//! Removes a timeline's first segment if a standby has received nothing in it but a copy of older WAL.
//!
//! That segment repeats the parent timeline's WAL up to the fork, and a standby streams it from its start. PostgreSQL
//! reads only the newest timeline's file. If the upstream fails during the copy, a promotion therefore panics, and after
//! the restart the WAL ends where the copy does: before commits that this standby has confirmed.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use tamada_model::{SegmentSize, Timeline};

use super::Histories;
use crate::PgError;
use crate::inspect::history;
use crate::wal::if_found;

impl Histories {
    /// The server must be stopped.
    pub(crate) async fn remove_partial_fork_segments(&self) -> Result<(), PgError> {
        let replayed = self.data.with(|data| data.timeline());
        let Some((replayed, size)) = replayed.zip(self.wal.segment_size().and_then(SegmentSize::new)) else {
            return Ok(());
        };
        self.files
            .run(move |config| {
                let mut later = replayed.successors(history::newest(&config.data_dir, replayed)).rev();
                let removed = later.try_for_each(|timeline| remove_if_partial(&config.data_dir, timeline, size));
                removed.map_err(PgError::file("comparing WAL segments in", &config.data_dir))
            })
            .await
    }
}

fn remove_if_partial(data_dir: &Path, timeline: Timeline, size: SegmentSize) -> io::Result<()> {
    let Some(lineage) = history::lineage(data_dir, timeline) else { return Ok(()) };
    let Some(fork) = lineage.last_fork() else { return Ok(()) };
    let path = |timeline: Timeline| data_dir.join("pg_wal").join(size.file_name(timeline, fork));
    // The file that PostgreSQL reads in its place.
    let Some(older) = lineage.spans().rev().skip(1).map(|parent| path(parent.timeline)).find(|path| path.exists())
    else {
        return Ok(());
    };
    let segment = path(timeline);
    if if_found(adds_nothing(&segment, &older))? == Some(true) {
        tracing::info!("removing {}: it has only a part of the WAL in {}", segment.display(), older.display());
        fs::remove_file(segment)?;
    }
    Ok(())
}

/// Whether `segment` has only zeros from its first difference on. PostgreSQL creates a segment filled with zeros.
fn adds_nothing(segment: &Path, older: &Path) -> io::Result<bool> {
    let (mut segment, mut older) = (File::open(segment)?, File::open(older)?);
    let (mut new, mut old, mut has_ended) = (Vec::new(), Vec::new(), false);
    loop {
        for (file, page) in [(&mut segment, &mut new), (&mut older, &mut old)] {
            page.clear();
            file.take(8192).read_to_end(page)?;
        }
        if new.is_empty() {
            return Ok(true);
        }
        if has_ended || new != old {
            let shared = if has_ended { 0 } else { new.iter().zip(&old).take_while(|(new, old)| new == old).count() };
            if new[shared..].iter().any(|byte| *byte != 0) {
                return Ok(false);
            }
            has_ended = true;
        }
    }
}
