//! Finds out whether a cleanly stopped primary has unlogged relations, and where its WAL ends.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use tamada_model::{ControlState, StoppedPrimary, WalPoint};
use tamada_os::clock::Deadline;

use super::{FINGERPRINT_TIMEOUT, WalReader, waldump};
use crate::inspect::{history, timeline_fingerprint};

/// An HA cycle waits for these.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);

impl WalReader {
    /// The start of the last checkpoint, if `pg_control` said "shut down" when it was last read.
    pub(crate) fn shutdown_checkpoint(&self) -> Option<WalPoint> {
        self.data.with(|data| {
            let control = data.control.as_ref().filter(|control| control.state == ControlState::ShutDown)?;
            Some(WalPoint { timeline: control.checkpoint_timeline?, lsn: control.checkpoint })
        })
    }

    /// `None` if the data has no unlogged relation, or its WAL does not end with a shutdown checkpoint. A search that
    /// fails or is slow counts as having found one.
    pub async fn stopped_primary(&self) -> Option<StoppedPrimary> {
        let WalPoint { timeline, lsn: checkpoint } = self.shutdown_checkpoint()?;
        let (data_dir, disk) = (self.files.data_dir(), &self.files.disk);
        if let Ok(Ok(false)) = disk.cycle_work.run(SEARCH_TIMEOUT, move || has_unlogged_relation(&data_dir)).await {
            return None;
        }
        let (data_dir, segment_size) = (self.files.data_dir(), self.segment_size()?);
        let read = disk.probes.run(FINGERPRINT_TIMEOUT, move || {
            (history::lineage(&data_dir, timeline), timeline_fingerprint::find(&data_dir, timeline, segment_size))
        });
        let end = Deadline::after(RECORD_TIMEOUT).limit(waldump::checkpoint_end(self, timeline, checkpoint));
        let (read, end) = tokio::join!(read, end);
        let (lineage, fingerprint) = read.unwrap_or_default();
        let history = lineage.map(|own| own.switch_points().to_vec()).unwrap_or_default();
        Some(StoppedPrimary { end: WalPoint { timeline, lsn: end?? }, history, fingerprint })
    }
}

/// Only an unlogged relation has an init fork, such as `base/5/16384_init`.
fn has_unlogged_relation(data_dir: &Path) -> io::Result<bool> {
    let mut tablespaces = vec![data_dir.join("base")];
    for link in subdirectories(&data_dir.join("pg_tblspc"))? {
        let is_of_a_version =
            |path: &PathBuf| path.file_name().is_some_and(|it| it.as_encoded_bytes().starts_with(b"PG_"));
        tablespaces.extend(subdirectories(&link)?.into_iter().filter(is_of_a_version));
    }
    for tablespace in tablespaces {
        for database in subdirectories(&tablespace)? {
            for file in fs::read_dir(database)? {
                if file?.file_name().as_encoded_bytes().ends_with(b"_init") {
                    return Ok(true);
                }
            }
        }
    }
    Ok(false)
}

fn subdirectories(parent: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(parent)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.is_dir());
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_init_fork_is_found_in_any_tablespace() {
        let home = tamada_testing::servers::TempDir::new("init-forks");
        let (data, location) = (home.path().join("data"), home.path().join("fast"));
        let databases = [data.join("base/5"), location.join("PG_17_202406281/5")];
        fs::create_dir_all(data.join("pg_tblspc")).unwrap();
        std::os::unix::fs::symlink(&location, data.join("pg_tblspc/16400")).unwrap();
        for database in &databases {
            fs::create_dir_all(database).unwrap();
            fs::write(database.join("pg_internal.init"), "").unwrap();
        }
        assert!(!has_unlogged_relation(&data).unwrap());
        for database in &databases {
            fs::write(database.join("16384_init"), "").unwrap();
            assert!(has_unlogged_relation(&data).unwrap());
            fs::remove_file(database.join("16384_init")).unwrap();
        }
    }
}
