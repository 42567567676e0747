//! Moves files that are not PostgreSQL's out of the way of pg_rewind or a custom method, and puts them back.
//!
//! pg_rewind deletes or overwrites every file that differs from the source's, and a custom method expects an empty
//! directory. The files wait in `<data_dir>.preserved`. A marker file lists them, so that the next agent puts them back if
//! this one is killed.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::Access;
use tamada_model::PgMajor;

use super::{other_servers, ownership, tree};
use crate::PgError;
use crate::markers::{Marker, Markers};

/// An entry up to this size may be a configuration file or a script that pg_rewind's own server processes read.
const SMALL: u64 = 1024 * 1024;

/// The original and the temporary path of each entry.
type Moves = Vec<(PathBuf, PathBuf)>;

/// Sets aside everything in the data, WAL and tablespace directories that is not PostgreSQL's. Small entries of the
/// data directory leave a temporary duplicate behind.
pub(crate) fn before_rewind(data_dir: &Path, major: PgMajor, markers: &Markers) -> Result<(), PgError> {
    restore_interrupted(markers)?;
    let mut entries = tree::entries_named(data_dir, |name| !ownership::is_managed(name))?;
    let targets: Vec<(PathBuf, PathBuf)> = entries.iter().map(|entry| (entry.clone(), tree::resolved(entry))).collect();
    let locations = ownership::tablespace_links(data_dir).into_iter().map(|(_, location)| location);
    let mut in_use: BTreeSet<PathBuf> =
        locations.chain([data_dir.join("pg_wal")]).map(|directory| tree::resolved(&directory)).collect();
    check_not_shared(data_dir, &in_use)?;
    for directory in &in_use {
        let is_foreign = |name: &str| !ownership::is_wal(name) && !ownership::is_tablespace_data(name, major);
        entries.extend(tree::entries_named(directory, is_foreign)?);
    }
    in_use.insert(tree::resolved(data_dir));
    let is_in_use = |entry: &Path| in_use.iter().any(|directory| directory.starts_with(tree::resolved(entry)));
    entries.retain(|entry| entry.is_symlink() || !is_in_use(entry));
    let mut movable = Vec::new();
    for entry in entries {
        let is_volume = entry.is_dir() && tree::is_mount_point(&entry);
        movable.extend(if is_volume { tree::entries(&entry).unwrap_or_default() } else { vec![entry] });
    }
    let moves = set_aside(data_dir, movable, markers)?;
    let now_at = |path: &Path| {
        let moved = moves.iter().find_map(|(from, to)| {
            let original = tree::resolved(from.parent()?).join(from.file_name()?);
            Some(to.join(path.strip_prefix(original).ok()?).components().collect::<PathBuf>())
        });
        moved.unwrap_or_else(|| path.to_owned())
    };
    for (entry, target) in targets.iter().filter(|(entry, _)| !tree::exists(entry)) {
        let content = now_at(target);
        // pg_rewind refuses a link where the source has a file or directory, so the copy is of the link's target.
        if content.exists() && !content.is_symlink() && tree::size(&content) <= SMALL {
            // If pg_rewind needs an entry that cannot be read, it says so itself.
            let _ = tree::copy(&content, entry);
        }
    }
    Ok(())
}

/// pg_rewind would change or delete the files of a server that shares a directory, and moving them would break it too.
pub(super) fn check_not_shared(data_dir: &Path, directories: &BTreeSet<PathBuf>) -> Result<(), PgError> {
    for server in other_servers::running(data_dir) {
        if let Some(shared) = server.tablespaces.iter().chain(&server.wal_dir).find(|d| directories.contains(*d)) {
            return Err(PgError::Misconfigured(format!(
                "{shared:?} is also used by the server running in {:?}: stop that server; or, to discard the commits \
                 that only this member has, reinitialize it",
                server.data_dir
            )));
        }
    }
    Ok(())
}

/// Moves the entries away, as far as their permissions allow.
pub(crate) fn set_aside(data_dir: &Path, mut entries: Vec<PathBuf>, markers: &Markers) -> Result<Moves, PgError> {
    entries.retain(|entry| tree::exists(entry) && is_movable(entry));
    if entries.is_empty() {
        return Ok(Moves::new());
    }
    let directory = create_directory(data_dir, markers)?;
    let mut moves = Moves::new();
    for entry in entries {
        let mut names = (moves.len()..).map(|number| directory.join(format!("{number}-{}", tree::name(&entry))));
        let free = names.find(|name| !tree::exists(name)).unwrap_or_default();
        moves.push((entry, free));
    }
    let list = serde_json::to_string(&moves).map_err(std::io::Error::from);
    list.and_then(|list| markers.write_text(Marker::Preserved, &list))
        .map_err(PgError::file("listing the files moved to", &directory))?;
    for (from, to) in &moves {
        if fs::rename(from, to).is_err() {
            check_space(from, &directory)?;
            tree::relocate(from, to)?;
        }
    }
    Ok(moves)
}

fn listed(markers: &Markers) -> Option<Moves> {
    serde_json::from_str(&markers.read(Marker::Preserved)?).ok()
}

/// Puts back what an interrupted job set aside. An entry that has taken one of the names since may be the operator's, so
/// it is moved to `<data_dir>.preserved` instead of being removed.
pub(crate) fn restore_interrupted(markers: &Markers) -> Result<(), PgError> {
    // `tree::copy` keeps time and size, so the duplicates that `before_rewind` made compare as equal.
    let time_and_size = |path: &Path| {
        (fs::metadata(path).and_then(|metadata| metadata.modified()).ok(), tree::size(&tree::resolved(path)))
    };
    for (original, kept) in listed(markers).unwrap_or_default() {
        if tree::exists(&kept) && tree::exists(&original) && time_and_size(&kept) != time_and_size(&original) {
            let mut names = (1..u32::MAX).map(|number| tree::sibling(&kept, &format!("replaced.{number}")));
            let replaced = names.find(|name| !tree::exists(name)).unwrap_or_default();
            tree::relocate(&original, &replaced)?;
            tracing::warn!(
                "restoring {} as it was before the interrupted copy or rewind; the newer version is kept as {}",
                original.display(),
                replaced.display()
            );
        }
    }
    restore(markers)
}

/// Puts back what was set aside, in place of whatever has the name now.
pub(crate) fn restore(markers: &Markers) -> Result<(), PgError> {
    let Some(moves) = listed(markers) else { return Ok(()) };
    for (original, kept) in moves.iter().filter(|(_, kept)| tree::exists(kept)) {
        tree::remove(original)?;
        // A custom method may have removed the data directory.
        if let Some(parent) = original.parent() {
            let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(parent);
            created.map_err(PgError::file("creating directory", parent))?;
        }
        tree::relocate(kept, original)?;
    }
    if let Some(directory) = moves.first().and_then(|(_, kept)| kept.parent()) {
        tree::remove(&directory.join(tree::PARTIAL))?;
        // It stays if it holds anything else.
        let _ = fs::remove_dir(directory);
    }
    markers.erase(Marker::Preserved);
    Ok(())
}

/// Moving a directory changes its `..` entry, which needs write permission.
fn is_movable(entry: &Path) -> bool {
    let writable = |path: &Path| rustix::fs::access(path, Access::WRITE_OK).is_ok();
    let is_movable = entry.parent().is_some_and(writable)
        && !tree::is_mount_point(entry)
        && (!tree::is_directory(entry) || writable(entry));
    if !is_movable {
        tracing::warn!("{} cannot be moved out of the way, and stays where it is", entry.display());
    }
    is_movable
}

/// Next to the real data directory if possible, because a rename is enough there.
fn create_directory(data_dir: &Path, markers: &Markers) -> Result<PathBuf, PgError> {
    let first = tree::sibling(&tree::resolved(data_dir), "preserved");
    let create = |path: &Path| fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    let Err(error) = create(&first) else { return Ok(first) };
    markers
        .paths("preserved")
        .find(|path| create(path).is_ok())
        .ok_or(PgError::file("creating directory", &first)(error))
}

/// A copy to another file system may take half of its free space at most.
fn check_space(entry: &Path, directory: &Path) -> Result<(), PgError> {
    let free = super::free_bytes(directory).unwrap_or(u64::MAX);
    let size = tree::size(entry);
    if size <= free / 2 {
        return Ok(());
    }
    Err(PgError::Misconfigured(format!(
        "{entry:?} ({size} bytes) is not PostgreSQL's, and there is no room to preserve it in {directory:?}: move it \
         out of PostgreSQL's directories"
    )))
}
