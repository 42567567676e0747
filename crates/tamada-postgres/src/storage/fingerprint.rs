//! Detects whether a `keep_data` method changed the cluster's data before it failed.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::{ownership, tree};

/// Deeper than any file of PostgreSQL; it ends a loop of symbolic links.
const MAX_DEPTH: u8 = 6;

/// A hash over the name, inode, size and modification time of every data, WAL and tablespace file.
pub(super) fn of(data_dir: &Path) -> u64 {
    let entries = tree::entries_named(data_dir, ownership::is_cluster_data).unwrap_or_default();
    entries.iter().map(|entry| hash(entry, MAX_DEPTH)).fold(0, u64::wrapping_add)
}

fn hash(path: &Path, depth: u8) -> u64 {
    let Ok(metadata) = fs::metadata(path) else { return 0 };
    if metadata.is_dir() && depth > 0 {
        let entries = tree::entries(path).unwrap_or_default();
        return entries.iter().map(|entry| hash(entry, depth - 1)).fold(0, u64::wrapping_add);
    }
    let mut hasher = DefaultHasher::new();
    (path, metadata.ino(), metadata.len(), metadata.mtime(), metadata.mtime_nsec()).hash(&mut hasher);
    hasher.finish()
}
