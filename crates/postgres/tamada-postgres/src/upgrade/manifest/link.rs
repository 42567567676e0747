//! Builds a standby's new cluster from the manifest and from its own relation files.
//!
//! An entry is created only in a directory that an earlier entry has created, and never replaces a file. So a manifest
//! can neither leave the new cluster, nor write to the old one through a hard link.

use std::collections::btree_map::Entry::Vacant;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

use super::format::{self, Entry, Reader, RelationFile, Size, invalid};
use crate::{CancelToken, PgError};

pub(super) fn link(manifest: impl Read, old: &Path, new: &Path, cancel: &CancelToken) -> Result<(), PgError> {
    let unreadable = || PgError::file("reading the manifest for", new);
    let mut manifest = Reader::new(manifest).map_err(unreadable())?;
    let mut cluster = NewCluster::create(old, new)?;
    while !cancel.is_cancelled() {
        let (done, path) = match manifest.entry().map_err(unreadable())? {
            Entry::Directory { path } => (cluster.add_directory(&path), path),
            Entry::Tablespace { path, old } => (cluster.add_tablespace(&path, &old), path),
            Entry::Link { path, old, size } => (cluster.add_link(&path, &old, size), path),
            Entry::File { path, size } => (cluster.add_file(&path, size, &mut manifest), path),
            Entry::End => return cluster.sync().map_err(PgError::file("syncing", new)),
        };
        done.map_err(PgError::file("creating", &new.join(path)))?;
    }
    Err(PgError::Cancelled)
}

struct NewCluster<'c> {
    old: &'c Path,
    new: &'c Path,
    old_tablespace_prefix: String,
    /// That of the old data directory, which may allow group access.
    mode: u32,
    directories: BTreeSet<String>,
    /// By device. `syncfs` reports the write errors since its descriptor was opened.
    file_systems: BTreeMap<u64, File>,
}

fn components(path: &str) -> io::Result<Vec<&str>> {
    let parts: Vec<&str> = path.split('/').collect();
    if parts.iter().any(|part| ["", ".", ".."].contains(part)) { Err(outside(path)) } else { Ok(parts) }
}

fn outside(path: &str) -> io::Error {
    invalid(format!("the manifest names {path:?}, which is not part of the cluster's data"))
}

impl<'c> NewCluster<'c> {
    fn create(old: &'c Path, new: &'c Path) -> Result<Self, PgError> {
        let mode = fs::metadata(old).map_err(PgError::file("reading", old))?.mode() & 0o750;
        DirBuilder::new().recursive(true).mode(mode).create(new).map_err(PgError::file("creating", new))?;
        let old_tablespace_prefix = format::tablespace_prefix(old)?;
        Ok(Self { old, new, old_tablespace_prefix, mode, directories: BTreeSet::new(), file_systems: BTreeMap::new() })
    }

    fn target(&self, path: &str) -> io::Result<PathBuf> {
        components(path)?;
        let is_inside = match path.rsplit_once('/') {
            Some((parent, _)) => self.directories.contains(parent),
            None => format::is_transferred(path),
        };
        if is_inside { Ok(self.new.join(path)) } else { Err(outside(path)) }
    }

    fn add_directory(&mut self, path: &str) -> io::Result<()> {
        self.target(path)?;
        self.create_directory(path)
    }

    fn create_directory(&mut self, path: &str) -> io::Result<()> {
        let place = self.new.join(path);
        if !(path == "pg_wal" && place.is_dir()) {
            DirBuilder::new().mode(self.mode).create(&place)?;
        }
        if let Vacant(device) = self.file_systems.entry(fs::metadata(&place)?.dev()) {
            device.insert(File::open(&place)?);
        }
        self.directories.insert(path.to_owned());
        Ok(())
    }

    fn add_tablespace(&mut self, path: &str, old: &str) -> io::Result<()> {
        let link = match (&components(path)?[..], &components(old)?[..]) {
            (["pg_tblspc", oid, version], ["pg_tblspc", _]) if version.starts_with("PG_") => format!("pg_tblspc/{oid}"),
            _ => return Err(outside(path)),
        };
        let location = match fs::read_link(self.old.join(old))? {
            location if location.is_absolute() => location,
            _ => fs::canonicalize(self.old.join(old))?,
        };
        symlink(location, self.target(&link)?)?;
        self.create_directory(path)
    }

    /// The contents cannot be compared, because hint bits differ on a healthy standby. The sizes differ too where
    /// PostgreSQL writes no WAL: in the two maps, which it rebuilds, and by the empty pages that extend a relation.
    fn add_link(&self, path: &str, old: &str, leader: Size) -> io::Result<()> {
        let is_inside = match components(old)?[..] {
            ["base", _, _] => true,
            ["pg_tblspc", _, version, _, _] => version.starts_with(&self.old_tablespace_prefix),
            _ => false,
        };
        let file = RelationFile::parse(old).filter(|_| is_inside).ok_or_else(|| outside(old))?;
        let (source, target) = (self.old.join(old), self.target(path)?);
        let is_map = file.is_map();
        let size = match fs::symlink_metadata(&source) {
            Ok(metadata) if metadata.is_file() => metadata.len(),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Err(_) if is_map || (leader.used == 0 && !file.is_first_segment) => return Ok(()),
            Ok(_) | Err(_) => return Err(invalid(format!("this member has no file {old}"))),
        };
        if !is_map && size != leader.total && Size::of(&File::open(&source)?)?.used != leader.used {
            return Err(invalid(format!("{old} has {size} bytes on this member, and {} on the leader", leader.total)));
        }
        fs::hard_link(source, target)
    }

    fn add_file(&self, path: &str, size: Size, manifest: &mut Reader<impl Read>) -> io::Result<()> {
        let mut file = File::options().write(true).create_new(true).mode(self.mode & 0o640).open(self.target(path)?)?;
        manifest.contents(&mut file, size.used)?;
        // PostgreSQL expects the space of a WAL segment to be allocated, so this is not a hole.
        io::copy(&mut io::repeat(0).take(size.total - size.used), &mut file).map(drop)
    }

    /// One call for each file system: an `fsync` for each file would take seconds while clients wait.
    fn sync(&self) -> io::Result<()> {
        self.file_systems.values().try_for_each(|directory| Ok(rustix::fs::syncfs(directory)?))
    }
}
