//! Opening the file: everything is read and checked, and what cannot be trusted is refused.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use redb::backends::FileBackend;
use redb::{Builder, Database};

use super::backend::{Backend, DiskMonitor, Fault};
use super::directory::{self, Directory};
use super::error::{DiskError, catch_panic, damaged};
use super::seen::CommitMarker;
use super::tables::{self, Stored};

/// The log is read from memory, so redb needs only what one commit touches.
const CACHE_BYTES: usize = 512 * 1024;

/// A file that has grown larger is made as small as possible when it is opened. redb does not do it by itself; it uses the
/// room again.
const COMPACT_ABOVE_BYTES: u64 = 16 * 1024 * 1024;

pub(super) struct Opened {
    pub folder: Directory,
    pub database: Database,
    /// The number of the last commit.
    pub last: u64,
    pub seen: CommitMarker,
    pub stored: Stored,
}

pub(super) fn open(path: &Path, monitor: Arc<DiskMonitor>, fault: Option<Arc<dyn Fault>>) -> Result<Opened, String> {
    let opened = catch_panic(|| {
        let folder = Directory::lock(path)?;
        if !fs::exists(folder.store())? {
            create(&folder, fault.clone())?;
        }
        let medium = medium(&folder.store(), Arc::clone(&monitor), fault)?;
        let opened = read(folder, medium)?;
        monitor.begin();
        Ok(opened)
    });
    opened.map_err(|error| error.message(path))
}

/// A new store is made under another name, so that a crash in the middle leaves nothing that looks like a damaged one.
fn create(folder: &Directory, fault: Option<Arc<dyn Fault>>) -> Result<(), DiskError> {
    directory::remove_if_there(&folder.temp_store())?;
    directory::remove_if_there(&folder.seen())?;
    let database = builder().create_with_backend(medium(&folder.temp_store(), Arc::default(), fault)?)?;
    tables::initialize(&database)?;
    database.close()?;
    fs::rename(folder.temp_store(), folder.store())?;
    folder.sync()?;
    Ok(())
}

fn medium(path: &Path, monitor: Arc<DiskMonitor>, fault: Option<Arc<dyn Fault>>) -> Result<Backend, DiskError> {
    let file = FileBackend::new(directory::open_file(path)?)?;
    Ok(Backend { file, monitor, fault })
}

fn builder() -> Builder {
    let mut builder = Builder::new();
    builder.set_cache_size(CACHE_BYTES);
    // The file is small, and every page of it is read now anyway.
    builder.set_check_integrity_on_open(true);
    builder
}

fn read(folder: Directory, medium: Backend) -> Result<Opened, DiskError> {
    if fs::metadata(folder.store())?.len() == 0 {
        return Err(damaged("it is empty"));
    }
    let mut database = builder().create_with_backend(medium)?;
    tables::check_format(&database)?;
    if fs::metadata(folder.store())?.len() > COMPACT_ABOVE_BYTES {
        database.compact().map_err(damaged)?;
    }
    let seen = CommitMarker::open(&folder.seen())?;
    let last = tables::last_commit(&database)?;
    if let Some(acknowledged) = seen.last().filter(|acknowledged| *acknowledged > last) {
        let lost = acknowledged - last;
        return Err(damaged(format_args!("the last {lost} writes of {acknowledged} are missing")));
    }
    let stored = tables::load(&database)?;
    Ok(Opened { folder, database, last, seen, stored })
}
