//! Classifies the data directory as empty, present or unreadable.

use std::fs;
use std::io;
use std::path::Path;

use tamada_model::{PgMajor, Replaced};

use crate::bootstrap_record;
use crate::markers::{self, Marker};
use crate::process::pid_file::{self, PidFile};
use crate::wal;

/// The result of a scan, which runs on a blocking thread.
#[derive(Debug)]
pub(crate) enum Files {
    /// The directory is empty, or holds only the remains of an interrupted copy or of a removal.
    Empty,
    Unreadable(String),
    Present(Box<Contents>),
}

#[derive(Clone, Debug)]
pub(crate) struct Contents {
    pub major: Option<PgMajor>,
    pub backup_label: bool,
    pub recovery_configured: bool,
    pub unfinished_rewind: bool,
    pub rewind_shows_no_write: bool,
    pub unfinished_restore: bool,
    pub replaced: Option<Replaced>,
    pub needs_post_bootstrap: bool,
    pub pid_file: Option<PidFile>,
}

impl Contents {
    /// Whether this earlier scan can stand in for one of a running server: it was made under that postmaster, or shows
    /// no work that has been finished since.
    pub fn may_describe(&self, postmaster: i32) -> bool {
        self.pid_file.as_ref().is_some_and(|file| file.pid == postmaster)
            || !(self.backup_label || self.unfinished_rewind || self.unfinished_restore)
    }
}

pub(crate) fn scan(data_dir: &Path, markers: &markers::Markers) -> Files {
    match is_empty(data_dir) {
        Err(error) => Files::Unreadable(error.to_string()),
        Ok(true) => Files::Empty,
        Ok(false) if markers.is_unfinished_copy(data_dir) => Files::Empty,
        Ok(false) if !has_control_file(data_dir) && crate::storage::has_only_leftovers(data_dir) => Files::Empty,
        Ok(false) => Files::Present(Box::new(Contents {
            major: major(data_dir),
            backup_label: has_backup_label(data_dir),
            recovery_configured: recovery_configured(data_dir),
            unfinished_rewind: markers.find(Marker::Rewind).is_some(),
            rewind_shows_no_write: markers.find(Marker::RewindBaseline).is_some(),
            unfinished_restore: markers.find(Marker::UnfinishedRestore).is_some(),
            replaced: markers.replaced(),
            needs_post_bootstrap: bootstrap_record::needs_post_bootstrap(data_dir),
            pid_file: pid_file::read(data_dir),
        })),
    }
}

/// Whether the data is a clone, a restore or a rewind that has not started yet. Its `pg_control` and WAL are its source's.
pub(crate) fn has_backup_label(data_dir: &Path) -> bool {
    data_dir.join("backup_label").exists()
}

/// Hidden files and `lost+found` are ignored. A directory with `pg_control` is never empty.
pub(crate) fn is_empty(data_dir: &Path) -> io::Result<bool> {
    if data_dir.join("global/pg_control").try_exists()? {
        return Ok(false);
    }
    let Some(entries) = wal::if_found(fs::read_dir(data_dir))? else { return Ok(true) };
    for entry in entries {
        let name = entry?.file_name();
        // A link or mount point for the WAL may be prepared before the first copy.
        if name == "pg_wal" && is_empty(&data_dir.join(&name)).is_ok_and(|empty| empty) {
            continue;
        }
        if name != "lost+found" && !name.to_string_lossy().starts_with('.') {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(crate) fn has_control_file(data_dir: &Path) -> bool {
    data_dir.join("global/pg_control").exists()
}

/// Whether the directory holds a cluster that is not an unfinished copy.
pub(crate) fn is_complete(data_dir: &Path, markers: &markers::Markers) -> bool {
    has_control_file(data_dir) && !markers.is_unfinished_copy(data_dir)
}

pub(crate) fn major(data_dir: &Path) -> Option<PgMajor> {
    PgMajor::parse(&fs::read_to_string(data_dir.join("PG_VERSION")).ok()?)
}

pub(crate) fn recovery_configured(data_dir: &Path) -> bool {
    ["standby.signal", "recovery.signal", "recovery.conf"].iter().any(|name| data_dir.join(name).exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_agents_files_are_leftovers_only_without_data_or_foreign_files() {
        let dir = std::env::temp_dir().join(format!("tamada-leftovers-{}", std::process::id()));
        fs::create_dir_all(dir.join("pg_wal/archive_status")).unwrap();
        fs::write(dir.join("postgresql.conf"), "port = 1").unwrap();
        assert!(!crate::storage::has_only_leftovers(&dir));
        fs::write(dir.join(tamada_model::DYNAMIC_FILE), "{}").unwrap();
        for name in ["PG_VERSION", "pg_wal/000000010000000000000001", "dump.sql"] {
            assert!(crate::storage::has_only_leftovers(&dir));
            fs::write(dir.join(name), "").unwrap();
            assert!(!crate::storage::has_only_leftovers(&dir), "{name}");
            fs::remove_file(dir.join(name)).unwrap();
        }
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn dot_files_and_lost_and_found_count_as_empty() {
        let dir = std::env::temp_dir().join(format!("tamada-dir-{}", std::process::id()));
        assert!(is_empty(&dir).unwrap());
        fs::create_dir_all(dir.join("lost+found")).unwrap();
        fs::write(dir.join(".hidden"), "").unwrap();
        assert!(is_empty(&dir).unwrap());
        fs::write(dir.join("PG_VERSION"), "15\n").unwrap();
        assert!(!is_empty(&dir).unwrap());
        assert_eq!(major(&dir), Some(PgMajor::of(15)));
        assert!(!recovery_configured(&dir));
        fs::remove_dir_all(dir).unwrap();
    }
}
