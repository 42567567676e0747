//! Removing and moving directory trees without following symbolic links or removing mount points.

use std::borrow::Cow;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags};

use crate::PgError;

pub(crate) const LOST_AND_FOUND: &str = "lost+found";

/// The name of a tree while it is half copied or half removed.
pub(crate) const PARTIAL: &str = ".tamada-partial";

pub(crate) fn name(path: &Path) -> Cow<'_, str> {
    path.file_name().unwrap_or_default().to_string_lossy()
}

/// Whether the entry exists, even as a dangling link.
pub(crate) fn exists(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok()
}

/// Whether the entry is a directory, not a link to one.
pub(crate) fn is_directory(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir())
}

/// The path without symbolic links, if it exists.
pub(crate) fn resolved(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
}

/// Whether both paths lead to one entry, also through a bind mount.
pub(crate) fn is_same(one: &Path, other: &Path) -> bool {
    let identity = |path| fs::metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()));
    identity(one).is_some_and(|one| Some(one) == identity(other))
}

/// `/a/b` becomes `/a/b.suffix`.
pub(crate) fn sibling(path: &Path, suffix: &str) -> PathBuf {
    path.with_file_name(format!("{}.{suffix}", name(path)))
}

/// A directory that does not exist has no entries.
pub(crate) fn entries(directory: &Path) -> Result<Vec<PathBuf>, PgError> {
    match fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries.map_err(PgError::file("reading", directory)),
    }
}

pub(crate) fn entries_named(directory: &Path, matches: impl Fn(&str) -> bool) -> Result<Vec<PathBuf>, PgError> {
    Ok(entries(directory)?.into_iter().filter(|entry| matches(&name(entry))).collect())
}

/// Linux 5.8 and later also report bind mounts, which have the device number of their parent.
pub(crate) fn is_mount_point(path: &Path) -> bool {
    let statx = rustix::fs::statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
    let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
    statx.is_ok_and(|statx| statx.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
        || (is_directory(path) && path.parent().and_then(device).is_some_and(|parent| Some(parent) != device(path)))
}

/// Whether the entry is a mount point, or a directory with one below it.
pub(crate) fn contains_mount_point(path: &Path) -> bool {
    is_mount_point(path)
        || (is_directory(path) && entries(path).unwrap_or_default().iter().any(|entry| contains_mount_point(entry)))
}

/// Removes a file, link or directory. A mount point is emptied instead, and keeps its `lost+found`.
pub(crate) fn remove(path: &Path) -> Result<(), PgError> {
    let removed = if is_directory(path) {
        let keeps_lost_and_found = is_mount_point(path);
        for entry in entries_named(path, |name| !(keeps_lost_and_found && name == LOST_AND_FOUND))? {
            remove(&entry)?;
        }
        fs::remove_dir(path)
    } else {
        fs::remove_file(path)
    };
    use io::ErrorKind::{DirectoryNotEmpty, NotADirectory, NotFound, ResourceBusy};
    match removed {
        // The last two mean that the entry is a mount point, or contains one.
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | ResourceBusy | DirectoryNotEmpty) => Ok(()),
        removed => removed.map_err(PgError::file("removing", path)),
    }
}

/// Renames an entry, or copies it to another file system. After a crash, each of the two names is complete or absent,
/// and at least one is complete.
pub(crate) fn relocate(from: &Path, to: &Path) -> Result<(), PgError> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
        renamed => return renamed.map_err(PgError::file("moving", from)),
    }
    let (new, old) = (to.with_file_name(PARTIAL), from.with_file_name(PARTIAL));
    remove(&new)?;
    if let Err(error) = copy(from, &new) {
        remove(&new)?;
        return Err(error);
    }
    fs::rename(&new, to).map_err(PgError::file("moving", &new))?;
    to.parent().map_or(Ok(()), sync)?;
    remove(&old)?;
    fs::rename(from, &old).map_err(PgError::file("moving", from))?;
    remove(&old)
}

/// Copies a tree durably, with its permissions. Sockets and pipes hold no data and are skipped.
pub(crate) fn copy(from: &Path, to: &Path) -> Result<(), PgError> {
    let failed = || PgError::file("copying", from);
    let metadata = fs::symlink_metadata(from).map_err(failed())?;
    if metadata.is_symlink() {
        return link(&fs::read_link(from).map_err(failed())?, to);
    }
    if metadata.is_dir() {
        fs::create_dir(to).map_err(failed())?;
        for entry in entries(from)? {
            copy(&entry, &to.join(entry.file_name().unwrap_or_default()))?;
        }
        fs::set_permissions(to, metadata.permissions()).map_err(failed())?;
    } else if metadata.is_file() {
        fs::copy(from, to).map_err(failed())?;
    } else {
        return Ok(());
    }
    fs::File::open(to).and_then(|file| file.set_modified(metadata.modified()?)).map_err(failed())?;
    sync(to)
}

/// Moves the contents of `from` into `to` and removes `from`. A file that exists in `to` stays as it is.
pub(crate) fn merge(from: &Path, to: &Path) -> Result<(), PgError> {
    let mut entries = entries(from)?;
    // A data directory counts as complete once it has `global/pg_control`.
    entries.sort_by_key(|entry| name(entry) == "global");
    for entry in entries {
        let target = to.join(entry.file_name().unwrap_or_default());
        if !exists(&target) {
            relocate(&entry, &target)?;
        } else if is_directory(&entry) && is_directory(&target) && name(&entry) != LOST_AND_FOUND {
            merge(&entry, &target)?;
        }
    }
    sync(to)?;
    remove(from)
}

/// Creates or replaces a symbolic link.
pub(crate) fn link(target: &Path, link: &Path) -> Result<(), PgError> {
    if link.is_symlink() {
        remove(link)?;
    }
    std::os::unix::fs::symlink(target, link).map_err(PgError::file("creating the link", link))?;
    link.parent().map_or(Ok(()), sync)
}

/// The bytes in a tree, without the targets of its links.
pub(crate) fn size(path: &Path) -> u64 {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => entries(path).unwrap_or_default().iter().map(|entry| size(entry)).sum(),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    }
}

pub(crate) fn sync(path: &Path) -> Result<(), PgError> {
    fs::File::open(path).and_then(|file| file.sync_all()).map_err(PgError::file("syncing", path))
}
