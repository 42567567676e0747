//! Detects whether pg_rewind or a `keep_data` method changed the cluster's data before it failed, and measures that data.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use tamada_process::table;

use super::{ownership, tree};
use crate::markers::{Marker, Markers};

/// Deeper than any file of PostgreSQL; it ends a loop of symbolic links.
const MAX_DEPTH: u8 = 6;

/// A hash over the name, inode, size and modification time of every data, WAL and tablespace file.
pub(super) fn of(data_dir: &Path) -> u64 {
    let entries = tree::entries_named(data_dir, ownership::is_cluster_data).unwrap_or_default();
    entries.iter().map(|entry| sum(entry, MAX_DEPTH, hash)).fold(0, u64::wrapping_add)
}

/// A text that changes with pg_rewind's first write, and with a reboot, after which a file's times may be older than its
/// content.
///
/// pg_rewind starts with the files that it copies whole, in the order of their paths, and each database in `base` has
/// such files. `pg_wal` is left out, because segments are restored there before anything is overwritten.
pub(crate) fn rewind_baseline(data_dir: &Path) -> String {
    let hashes = ["base", "global", "pg_xact"].map(|name| sum(&data_dir.join(name), MAX_DEPTH, hash));
    format!("{} {:x}\n", table::boot_id(), hashes.into_iter().fold(0, u64::wrapping_add))
}

/// Removes the markers of a pg_rewind that has ended before its first write, however it ended.
///
/// Once a write is seen, only the baseline is removed. So it remains for data that may or may not be intact.
pub(crate) fn forget_harmless_rewind(data_dir: &Path, markers: &Markers) {
    let Some(before) = markers.read(Marker::RewindBaseline) else { return };
    let now = rewind_baseline(data_dir);
    let [files_before, files_now] = [&before, &now].map(|text| text.split_once(' ').map(|(_boot, files)| files));
    if before == now {
        markers.erase_rewind();
    } else if files_before != files_now {
        markers.erase(Marker::RewindBaseline);
    }
}

/// The bytes in all data, WAL and tablespace files.
pub(crate) fn size_of_cluster(data_dir: &Path) -> u64 {
    let entries = tree::entries_named(data_dir, ownership::is_cluster_data).unwrap_or_default();
    entries.iter().map(|entry| sum(entry, MAX_DEPTH, |_, file| file.len())).fold(0, u64::wrapping_add)
}

/// Adds up `value` over the files below `path`.
fn sum(path: &Path, depth: u8, value: fn(&Path, &fs::Metadata) -> u64) -> u64 {
    let Ok(metadata) = fs::metadata(path) else { return 0 };
    if metadata.is_dir() && depth > 0 {
        let entries = tree::entries(path).unwrap_or_default();
        return entries.iter().map(|entry| sum(entry, depth - 1, value)).fold(0, u64::wrapping_add);
    }
    value(path, &metadata)
}

fn hash(path: &Path, metadata: &fs::Metadata) -> u64 {
    let mut hasher = DefaultHasher::new();
    (path, metadata.ino(), metadata.len(), metadata.mtime(), metadata.mtime_nsec()).hash(&mut hasher);
    hasher.finish()
}
