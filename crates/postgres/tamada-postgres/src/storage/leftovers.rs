//! Clears the directories that restored data does not link to.
//!
//! A restore tool cleans only the tablespaces of its backup. The replay of a later `CREATE TABLESPACE` accepts a
//! location with all the files in it, so pages from after the recovery target would become part of the tables.
//!
//! Files that the replaced data linked to are removed. Any others are only renamed, and a running server's stay. A
//! former WAL directory is left alone: PostgreSQL does not read it, and it may hold segments that were never archived.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustix::fs::Access;
use tamada_model::PgMajor;

use super::locations::Locations;
use super::staging::Destinations;
use super::{Layout, other_servers, ownership, tree};
use crate::PgError;
use crate::markers::Markers;

impl Layout {
    /// Runs when a restore tool has succeeded, so the replacement of these files is certain.
    pub fn clear_leftovers(
        &mut self,
        destinations: &Destinations,
        major: PgMajor,
        markers: &Markers,
    ) -> Result<(), PgError> {
        self.exclude_shared(major);
        // Links that cannot be read would make the restored tablespaces look unused.
        tree::entries(&self.data_dir.join("pg_tblspc"))?;
        let map = self.data_dir.join("tablespace_map");
        if tree::exists(&map) {
            fs::read(&map).map_err(PgError::file("reading", &map))?;
        }
        let restored = ownership::restored_tablespaces(&self.data_dir);
        for location in self.tablespaces.iter().filter(|location| can_clear(location)) {
            remove(location, &unused_data(location, &restored, major)?)?;
        }
        self.set_aside_earlier_data(major, markers)?;
        let is_replayed = |oid: &String| restored.iter().all(|(restored, _)| restored != oid);
        for (_, location) in destinations.source_tablespaces.iter().filter(|(oid, _)| is_replayed(oid)) {
            if let Some(file) = unused_data(location, &restored, major)?.first() {
                return Err(self.occupied("tablespace location", file));
            }
        }
        Ok(())
    }

    /// Renames the tablespace files that this member has left where its data directory no longer links to.
    pub fn set_aside_earlier_data(&self, major: PgMajor, markers: &Markers) -> Result<(), PgError> {
        let in_use = ownership::restored_tablespaces(&self.data_dir);
        for location in Locations::load(markers).with_own_files() {
            let is_linked = self.tablespaces.contains(&tree::resolved(location));
            let is_shared = || other_servers::using_tablespace(&self.data_dir, location, major).is_some();
            if !is_linked && !is_shared() && can_clear(location) {
                unused_data(location, &in_use, major)?.iter().try_for_each(|data| set_aside(data))?;
            }
        }
        Ok(())
    }
}

/// Renames the tablespace directories that a replay has linked to although they are older than the replay. `clean` are
/// the locations that are known to have held no other files; the renamed ones are added. Returns whether there was one.
pub(crate) fn set_aside_adopted(
    data_dir: &Path,
    clean: &mut BTreeSet<PathBuf>,
    replay_began: SystemTime,
    major: PgMajor,
) -> Result<bool, PgError> {
    // Not every file system records the creation time.
    let is_new = |data: &Path| fs::metadata(data).and_then(|data| data.created()).is_ok_and(|at| at >= replay_began);
    let mut has_adopted = false;
    for (_, location) in ownership::tablespace_links(data_dir) {
        if clean.iter().any(|known| tree::is_same(known, &location)) || !clean.insert(location.clone()) {
            continue;
        }
        for data in ownership::tablespace_data(&location, major)?.iter().filter(|data| !is_new(data)) {
            if let Some(server) = other_servers::using_tablespace(data_dir, &location, major) {
                return Err(PgError::Misconfigured(format!(
                    "the replay has created a tablespace in {location:?}, which the server running in {server:?} uses \
                     too: check that server's data, and move its tablespace"
                )));
            }
            set_aside(data)?;
            has_adopted = true;
        }
    }
    Ok(has_adopted)
}

/// A tablespace may have been moved off a disk that has become read-only, which must not make every restore fail. The
/// replay cannot create a tablespace there either.
fn can_clear(location: &Path) -> bool {
    let access = rustix::fs::access(location, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK);
    if access.is_err() && tree::exists(location) {
        tracing::warn!("cannot write in the tablespace location {}, so the files there stay", location.display());
    }
    access.is_ok()
}

/// The data in a location that none of the tablespaces leads to, by whatever path.
fn unused_data(location: &Path, tablespaces: &[(String, PathBuf)], major: PgMajor) -> Result<Vec<PathBuf>, PgError> {
    let mut found = ownership::tablespace_data(location, major)?;
    found.retain(|data| tablespaces.iter().all(|(_, used)| !tree::is_same(data, &used.join(&*tree::name(data)))));
    Ok(found)
}

fn remove(directory: &Path, files: &[PathBuf]) -> Result<(), PgError> {
    if files.is_empty() {
        return Ok(());
    }
    tracing::info!("removing this member's files in {}, which the restored data does not use", directory.display());
    files.iter().try_for_each(|file| tree::remove(file))?;
    tree::sync(directory)
}

fn set_aside(data: &Path) -> Result<(), PgError> {
    let mut names = (1..u32::MAX).map(|number| data.with_file_name(format!("replaced.{number}.{}", tree::name(data))));
    let kept = names.find(|name| !tree::exists(name)).unwrap_or_default();
    fs::rename(data, &kept).map_err(PgError::file("renaming", data))?;
    tracing::warn!(
        "{} does not belong to the restored data, and is now {}; remove it if no server needs it",
        data.display(),
        kept.display()
    );
    data.parent().map_or(Ok(()), tree::sync)
}
