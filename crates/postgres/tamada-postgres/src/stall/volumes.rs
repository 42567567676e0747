//! Writes, flushes and reads one block on each file system of the data directory, `pg_wal` and the tablespaces.
//!
//! The block is in a file without a name, so no backup or rewind sees it and no crash leaves it behind. It is
//! overwritten in place, so its flush does not wait for a commit of the file system's journal.
//!
//! NFS renames an open file that is unlinked to `.nfs*`, which backups would copy. There the file keeps its name.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, Mode, OFlags};
use rustix::io::Errno;
use tamada_model::Awaited;

use super::wait::{Wait, Witness};

/// For a file system without `O_TMPFILE`. pg_basebackup and pg_rewind skip names with this prefix.
const TEMPORARY_NAME: &str = "pgsql_tmp.tamada";

/// Removes the file when it is dropped.
struct Name(PathBuf);

impl Drop for Name {
    fn drop(&mut self) {
        // A file that stays is used again by the next check.
        let _ = fs::remove_file(&self.0);
    }
}

/// `O_DIRECT` needs an aligned buffer.
#[repr(align(4096))]
struct Block([u8; 4096]);

pub(super) struct Volumes {
    wait: Wait,
    /// By device. A file is closed before its name is removed.
    files: BTreeMap<u64, (File, Option<Name>)>,
    /// The device on which each directory was last found. With little memory, even a lookup has to read from it.
    found_on: BTreeMap<PathBuf, u64>,
    block: Box<Block>,
    /// The file system that failed in the last round. The wait stays on it until a round succeeds.
    has_failed: bool,
}

/// A directory, and the error of its file system.
struct Failure(PathBuf, io::Error);

impl Volumes {
    pub fn new(wait: Wait) -> Self {
        Self {
            wait,
            files: BTreeMap::new(),
            found_on: BTreeMap::new(),
            block: Box::new(Block([1; 4096])),
            has_failed: false,
        }
    }

    /// Blocks for as long as a disk hangs.
    pub fn check(&mut self, data_dir: Option<&Path>, keeps_files: bool) {
        let result = data_dir.map_or(Ok(()), |data_dir| self.check_each(data_dir));
        if !keeps_files {
            self.files.clear();
        }
        self.has_failed = result.is_err();
        match result {
            Ok(()) => self.wait.end(),
            Err(Failure(directory, error)) => {
                self.wait.fail(Awaited::Recovery { directory, error: error.to_string() });
            }
        }
    }

    fn begin(&self, awaited: Awaited, witness: Witness) {
        if !self.has_failed {
            self.wait.begin(awaited, witness);
        }
    }

    fn begin_lookup(&self, directory: &Path) {
        let witness = self.found_on.get(directory).map_or(Witness::None, |&device| Witness::Reads { device });
        self.begin(Awaited::Read(directory.to_owned()), witness);
    }

    fn check_each(&mut self, data_dir: &Path) -> Result<(), Failure> {
        self.begin_lookup(data_dir);
        let wal = data_dir.join("pg_wal");
        // The file system with the WAL is reported under that name, because its hang rules out further commits.
        let mut directories = vec![wal.clone(), data_dir.to_owned()];
        directories.extend(crate::storage::locations::linked(data_dir));
        self.found_on.retain(|directory, _| directories.contains(directory));
        let (mut devices, mut wal_device) = (BTreeMap::new(), None);
        for directory in directories {
            self.begin_lookup(&directory);
            match fs::metadata(&directory).map(|metadata| metadata.dev()) {
                Ok(device) => {
                    wal_device = wal_device.or((directory == wal).then_some(device));
                    self.found_on.insert(directory.clone(), device);
                    devices.entry(device).or_insert(directory);
                }
                Err(error) if is(&error, &[Errno::IO]) => return Err(Failure(directory, error)),
                Err(_) => {}
            }
        }
        self.files.retain(|device, _| devices.contains_key(device));
        devices.into_iter().try_for_each(|(device, directory)| {
            let holds_wal = Some(device) == wal_device;
            self.check_one(&directory, device, holds_wal).map_err(|error| Failure(directory, error))
        })
    }

    /// Only an I/O error fails the check, or a file system that has turned read-only since the file was opened. Any
    /// other error is an answer: a full disk or a tablespace that is mounted read-only does not hang.
    fn check_one(&mut self, directory: &Path, device: u64, holds_wal: bool) -> io::Result<()> {
        self.begin(Awaited::Flush(directory.to_owned()), Witness::Writes { device, holds_wal });
        let opened = match self.files.remove(&device).map_or_else(|| open(directory), Ok) {
            Ok(opened) => opened,
            Err(error) => return if is(&error, &[Errno::IO]) { Err(error) } else { Ok(()) },
        };
        let file = &opened.0;
        let result = file.write_all_at(&self.block.0, 0).and_then(|()| file.sync_data()).and_then(|()| {
            self.begin(Awaited::Read(directory.to_owned()), Witness::Reads { device });
            // For a file system without `O_DIRECT`. If this fails too, the read is served from memory.
            let _ = rustix::fs::fadvise(file, 0, None, Advice::DontNeed);
            file.read_exact_at(&mut self.block.0, 0)
        });
        if result.as_ref().is_err_and(|error| !is(error, &[Errno::IO, Errno::ROFS])) {
            return Ok(());
        }
        self.files.insert(device, opened);
        result
    }
}

fn is(error: &io::Error, errors: &[Errno]) -> bool {
    Errno::from_io_error(error).is_some_and(|errno| errors.contains(&errno))
}

fn open(directory: &Path) -> io::Result<(File, Option<Name>)> {
    let mut name = None;
    let (flags, mode) = (OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR);
    let file = rustix::fs::open(directory, flags | OFlags::TMPFILE, mode).or_else(|_| {
        let path = directory.join(TEMPORARY_NAME);
        let file = rustix::fs::open(&path, flags | OFlags::CREATE | OFlags::NOFOLLOW, mode)?;
        if rustix::fs::fstatfs(&file).is_ok_and(|system| system.f_type == rustix::fs::NFS_SUPER_MAGIC) {
            name = Some(Name(path));
            return Ok(file);
        }
        rustix::fs::unlink(&path).map(|()| file)
    })?;
    // Not every file system has it.
    let _ = rustix::fs::fcntl_setfl(&file, OFlags::DIRECT);
    Ok((file.into(), name))
}
