//! Opens `postgresql.log_file` as the server's standard output and error, and keeps it within `postgresql.log_max_size`.
//!
//! PostgreSQL's logging collector would not do: it removes no file by size, and the postmaster writes to standard error
//! until it has started the collector. The server cannot reopen its standard error, so the file is copied and truncated.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Access, FallocateFlags, access, fallocate};
use tamada_model::{ChangedValue, LOG_FILE_SETTING, PendingConfiguration, PendingRestart};
use tamada_process::table;

use crate::{PgError, Postgres};

/// The current file is rotated at this fraction of the limit.
const PARTS: u64 = 10;
/// This much is allocated past the end of the file, so that the `PANIC` about a full disk can still be written.
const RESERVE: u64 = 256 * 1024;

/// Why the configured file does not receive or keep the server's lines.
#[derive(Clone)]
pub(crate) enum Unused {
    UntilRestart(ChangedValue),
    Unwritable(String),
}

impl Unused {
    pub fn add_to(self, restart: &mut PendingRestart, unapplied: &mut PendingConfiguration) {
        match self {
            Self::UntilRestart(change) => restart.extend([(LOG_FILE_SETTING.to_owned(), change)]),
            Self::Unwritable(why) => unapplied.extend([(LOG_FILE_SETTING.to_owned(), why)]),
        }
    }
}

impl Postgres {
    /// `None` without the setting. A file that cannot be opened does not prevent the start.
    pub(crate) async fn open_log_file(&self) -> Option<File> {
        let path = self.config().log_file.clone()?;
        match self.files(move |_| open(&path).map_err(PgError::file("opening postgresql.log_file", &path))).await {
            Ok(file) => Some(file),
            Err(error) => {
                tracing::warn!("PostgreSQL logs to the agent's standard error: {}", error.with_causes());
                None
            }
        }
    }

    /// Rotates the file if that is due, and notes whether the server writes to it. It waits for as long as the disk
    /// hangs, so only one task may call it.
    pub async fn rotate_log_file(&self) -> Result<(), PgError> {
        let (config, postmaster) = (self.config(), self.postmaster().map(|postmaster| postmaster.pid));
        let Some(path) = config.log_file.clone() else {
            self.0.server.with(|server| server.unused_log_file = None);
            return Ok(());
        };
        let work = move || maintain(&path, config.log_max_bytes, postmaster);
        let (unused, rotated) = self.0.files.disk.run(Duration::MAX, work).await?;
        if self.postmaster().map(|postmaster| postmaster.pid) == postmaster {
            self.0.server.with(|server| server.unused_log_file = unused);
        }
        rotated
    }
}

fn maintain(path: &Path, max_bytes: u64, postmaster: Option<i32>) -> (Option<Unused>, Result<(), PgError>) {
    let (unused, rotated) = match open(path) {
        Ok(file) => {
            let change = postmaster.and_then(|pid| other_destination(pid, &file, path));
            let unused = change.map(Unused::UntilRestart).or_else(|| unwritable_directory(&file, path));
            (unused, rotate(file, path, max_bytes, postmaster))
        }
        Err(error) => {
            let why = format!("cannot open the log file {}: {error}", path.display());
            // A deleted file keeps its lines until it is full, so that they can be copied once the path is repaired.
            let is_full =
                |held: &File| held.metadata().is_ok_and(|metadata| metadata.len() >= rotation_size(max_bytes));
            let held = deleted_file(postmaster, path).filter(is_full);
            (Some(Unused::Unwritable(why)), held.map_or(Ok(()), |held| held.set_len(0)))
        }
    };
    (unused, rotated.map_err(PgError::file("rotating", path)))
}

/// Why no copy can be created, which is reported before a rotation needs one. A device is never rotated.
fn unwritable_directory(file: &File, path: &Path) -> Option<Unused> {
    if !file.metadata().ok()?.is_file() {
        return None;
    }
    let directory = path.parent()?;
    let error = access(directory, Access::WRITE_OK).err()?;
    Some(Unused::Unwritable(format!("cannot create the log file's copies in {}: {error}", directory.display())))
}

fn rotation_size(max_bytes: u64) -> u64 {
    max_bytes / PARTS
}

fn open(path: &Path) -> io::Result<File> {
    let open = || File::options().create(true).read(true).append(true).mode(0o600).open(path);
    match (open(), path.parent()) {
        (Err(error), Some(parent)) if error.kind() == io::ErrorKind::NotFound => {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(parent).and_then(|()| open())
        }
        (result, _) => result,
    }
}

fn stderr_of(pid: i32) -> PathBuf {
    PathBuf::from(format!("/proc/{pid}/fd/2"))
}

/// `None` if the server writes to the file, to its logging collector, or to a pipe whose reader has the file as its
/// standard error, as after repeated crashes.
fn other_destination(postmaster: i32, file: &File, path: &Path) -> Option<ChangedValue> {
    let (stderr, identity) = (stderr_of(postmaster), |metadata: fs::Metadata| (metadata.dev(), metadata.ino()));
    let (output, file) = (fs::metadata(&stderr).ok()?, identity(file.metadata().ok()?));
    let (is_pipe, output) = (output.file_type().is_fifo(), identity(output));
    let is_open_as = |link: PathBuf, wanted| fs::metadata(link).is_ok_and(|found| identity(found) == wanted);
    let is_collector = |pid: i32| table::is_auxiliary(&table::title(pid), "logger");
    let copies = |pid: i32| is_open_as(format!("/proc/{pid}/fd/0").into(), output) && is_open_as(stderr_of(pid), file);
    if output == file
        || table::children(postmaster).into_iter().any(is_collector)
        || is_pipe && table::all().iter().any(|stat| copies(stat.pid))
    {
        return None;
    }
    Some(ChangedValue { old: fs::read_link(stderr).ok()?.display().to_string(), new: path.display().to_string() })
}

/// The server goes on filling a file that was deleted, until its next start.
fn deleted_file(postmaster: Option<i32>, path: &Path) -> Option<File> {
    let (stderr, name) = (stderr_of(postmaster?), format!("/{} (deleted)", path.file_name()?.display()));
    let is_deleted = fs::read_link(&stderr).ok()?.to_string_lossy().ends_with(&name);
    is_deleted.then(|| File::options().read(true).write(true).open(stderr).ok())?
}

fn rotate(mut file: File, path: &Path, max_bytes: u64, postmaster: Option<i32>) -> io::Result<()> {
    if let Some(mut held) = deleted_file(postmaster, path)
        && held.metadata()?.len() > 0
    {
        let copied = io::copy(&mut (&mut held).take(max_bytes), &mut file);
        held.set_len(0).and(copied)?;
    }
    let rotated = copy_and_truncate(&mut file, path, max_bytes);
    let metadata = file.metadata()?;
    if metadata.blocks() * 512 < metadata.len() + RESERVE / 2 {
        // It fails on a disk that is full already, and not every file system has it.
        let _ = fallocate(&file, FallocateFlags::KEEP_SIZE, metadata.len(), RESERVE);
    }
    rotated
}

/// Moves the lines to `PATH.1`, and removes the oldest files that no longer fit. Of a flood, only the end is kept.
///
/// Without the permission to create a copy, the lines stay as long as a later copy could take them all. After any other
/// failure the file is truncated, because PostgreSQL needs the space on a full disk.
fn copy_and_truncate(file: &mut File, path: &Path, max_bytes: u64) -> io::Result<()> {
    let (length, part) = (file.metadata()?.len(), rotation_size(max_bytes));
    if length < part {
        return Ok(());
    }
    let numbered = |number: u64| path.with_added_extension(number.to_string());
    file.seek(io::SeekFrom::Start(length.saturating_sub(max_bytes / 2)))?;
    let copy = File::options().create(true).write(true).truncate(true).mode(0o600).open(numbered(0));
    if copy.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) && length < max_bytes / 2 {
        return copy.map(drop);
    }
    // The copy includes what the server adds meanwhile, so that only the lines of an instant can be lost.
    let copied = copy.and_then(|mut copy| io::copy(&mut file.take(max_bytes / 2 + part), &mut copy));
    file.set_len(0)?;
    let (mut total, mut kept) = (part, Vec::new());
    for number in 0..PARTS {
        let Ok(metadata) = fs::metadata(numbered(number)) else { continue };
        total += metadata.len().max(part);
        if total <= max_bytes { kept.push(number) } else { fs::remove_file(numbered(number))? }
    }
    kept.into_iter().rev().try_for_each(|number| fs::rename(numbered(number), numbered(number + 1)))?;
    copied.map(drop)
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_device_needs_no_writable_directory() {
        let (path, program) = (Path::new("/nonexistent/postgresql.log"), std::env::current_exe().unwrap());
        assert!(unwritable_directory(&File::open("/dev/null").unwrap(), path).is_none());
        assert!(unwritable_directory(&File::open(program).unwrap(), path).is_some());
    }

    #[test]
    fn a_pipe_is_no_other_destination_if_its_reader_writes_to_the_file() {
        let dir = tamada_testing::servers::TempDir::new("log-pipe");
        let path = dir.path().join("postgresql.log");
        let file = open(&path).unwrap();
        for (output, is_other) in [(Stdio::from(file.try_clone().unwrap()), false), (Stdio::null(), true)] {
            let (reader, writer) = io::pipe().unwrap();
            let mut copier = Command::new("cat").stdin(reader).stderr(output).spawn().unwrap();
            let mut server = Command::new("cat").stdin(Stdio::piped()).stderr(writer).spawn().unwrap();
            assert_eq!(other_destination(server.id().cast_signed(), &file, &path).is_some(), is_other);
            assert!(server.wait().unwrap().success() && copier.wait().unwrap().success());
        }
    }
}
