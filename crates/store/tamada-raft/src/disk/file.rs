//! Opens the store file: reads and verifies all of it, and refuses a file that cannot be trusted.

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

/// The log is served from memory, so redb needs to cache only what one commit touches.
const CACHE_BYTES: usize = 512 * 1024;

/// A larger file is compacted when it is opened. redb reuses free pages but does not shrink the file by itself.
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

/// Creates the store under a temporary name, so that a crash does not leave a file that looks damaged.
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
    // The check is cheap: the file is small, and every page is read at startup anyway.
    builder.set_check_integrity_on_open(true);
    builder
}

fn read(folder: Directory, medium: Backend) -> Result<Opened, DiskError> {
    if fs::metadata(folder.store())?.len() == 0 {
        return Err(damaged("the file is empty"));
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
