//! Where initdb and pg_basebackup write.
//!
//! Both write to a staging subdirectory of the data, WAL or tablespace directory, whose contents are moved up when they
//! have finished. They refuse a directory that holds even `lost+found`. They would also overwrite a volume that is
//! mounted on their target while they run, and empty it when they fail.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use tamada_model::PgMajor;

use super::{Layout, Replaces, ownership, tree};
use crate::PgError;

pub(super) const STAGING: &str = ".tamada-staging";

/// The directories that a copy is to fill, apart from the data directory, and the data that it may remove.
#[derive(Clone, Default, Debug)]
pub(crate) struct Destinations {
    /// The option `waldir`.
    pub wal_dir: Option<PathBuf>,
    /// The option `tablespace-mapping`: from the source's location to this host's.
    pub mapping: BTreeMap<PathBuf, PathBuf>,
    /// The source's tablespaces: OID and location. Empty if the source could not be queried.
    pub source_tablespaces: Vec<(String, PathBuf)>,
    pub replaces: Replaces,
}

/// The directories to pass to the tool.
pub(crate) struct Targets {
    pub data_dir: PathBuf,
    pub wal_dir: Option<PathBuf>,
    /// From the source's location of a tablespace to the directory to fill, where they differ.
    pub mapping: BTreeMap<PathBuf, PathBuf>,
}

impl Layout {
    /// Checks that the tool would not meet another cluster's files. Called before anything is removed.
    pub fn check_destinations(&self, destinations: &Destinations, major: PgMajor) -> Result<(), PgError> {
        if let Some(directory) = &destinations.wal_dir {
            let pg_wal = self.data_dir.join("pg_wal");
            if tree::is_mount_point(&pg_wal) {
                return Err(PgError::Misconfigured(format!("{pg_wal:?} is a mount point: remove the option waldir")));
            }
            if let Some(file) = self.foreign_wal(directory)? {
                return Err(self.occupied("WAL directory", &file));
            }
        }
        let locations = self.tablespace_locations(destinations);
        for (_, source) in &destinations.source_tablespaces {
            if let Some(file) = self.foreign_tablespace(locations.get(source).unwrap_or(source), major)? {
                return Err(self.occupied("tablespace location", &file));
            }
        }
        Ok(())
    }

    pub(super) fn occupied(&self, what: &str, file: &Path) -> PgError {
        PgError::Misconfigured(format!(
            "the {what} holds {file:?}, which does not belong to the data directory {:?}: remove it if no server needs \
             it, or choose another directory",
            self.data_dir
        ))
    }

    /// Records the destinations that hold no PostgreSQL files yet, so that any found there after a failure may be
    /// removed.
    pub fn claim(&mut self, destinations: &Destinations, major: PgMajor) {
        let wal_dir = destinations.wal_dir.as_ref().filter(|directory| matches!(self.foreign_wal(directory), Ok(None)));
        self.wal_dirs.extend(wal_dir.map(|directory| tree::resolved(directory)));
        for location in self.tablespace_locations(destinations).values() {
            if matches!(self.foreign_tablespace(location, major), Ok(None)) {
                self.tablespaces.insert(tree::resolved(location));
            }
        }
    }

    fn foreign_wal(&self, directory: &Path) -> Result<Option<PathBuf>, PgError> {
        let files = tree::entries_named(directory, ownership::is_wal)?;
        let holds_wal = |file: &PathBuf| !file.is_dir();
        Ok(files.into_iter().find(holds_wal).filter(|_| !includes(&self.wal_dirs, directory)))
    }

    pub(super) fn foreign_tablespace(&self, location: &Path, major: PgMajor) -> Result<Option<PathBuf>, PgError> {
        let files = ownership::tablespace_data(location, major)?;
        Ok(files.into_iter().next().filter(|_| !includes(&self.tablespaces, location)))
    }

    /// Maps each tablespace location of the source to this host's: the configured one, else the one that it had here.
    fn tablespace_locations(&self, destinations: &Destinations) -> BTreeMap<PathBuf, PathBuf> {
        let local = self.tablespace_links.values().map(|location| (location.clone(), location.clone()));
        let by_oid = destinations
            .source_tablespaces
            .iter()
            .map(|(oid, location)| (location.clone(), self.tablespace_links.get(oid).unwrap_or(location).clone()));
        local.chain(by_oid).chain(destinations.mapping.clone()).collect()
    }

    /// Called after [`Layout::clear`], when only the host's files are left.
    pub fn targets(&self, destinations: &Destinations) -> Targets {
        let wal_dir = destinations.wal_dir.clone().or_else(|| self.linked_wal_dir());
        let locations = self.tablespace_locations(destinations).into_iter();
        let mapping = locations.map(|(source, location)| match includes(&self.tablespaces, &location) {
            true => (source, empty_directory_in(&location)),
            false => (source, location),
        });
        Targets {
            data_dir: self.data_dir.join(STAGING),
            wal_dir: wal_dir.map(|directory| empty_directory_in(&directory)),
            mapping: mapping.filter(|(source, target)| source != target).collect(),
        }
    }

    /// Moves the new files out of the staging directories. Existing files of the host are not overwritten.
    pub fn unstage(&self, targets: &Targets) -> Result<(), PgError> {
        let root = &targets.data_dir;
        for link in tree::entries(&root.join("pg_tblspc"))?.into_iter().chain([root.join("pg_wal")]) {
            let staging = fs::read_link(&link).ok().filter(|target| target.ends_with(STAGING));
            if let Some((staging, directory)) = staging.as_ref().and_then(|path| Some((path, path.parent()?))) {
                tree::merge(staging, directory)?;
                tree::link(directory, &link)?;
            }
        }
        if *root == self.data_dir {
            return Ok(());
        }
        // The tool has chosen the mode, which says whether the group may read the cluster.
        let failed = || PgError::file("setting the permissions of", &self.data_dir);
        let mode = fs::metadata(root).map_err(failed())?.permissions().mode();
        if mode & 0o050 != 0 {
            fs::set_permissions(&self.data_dir, fs::Permissions::from_mode(0o750)).map_err(failed())?;
        }
        self.host_entries.iter().try_for_each(|name| match tree::exists(&self.data_dir.join(name)) {
            true => tree::remove(&root.join(name)),
            false => Ok(()),
        })?;
        tree::merge(root, &self.data_dir)
    }
}

fn includes<'a>(directories: impl IntoIterator<Item = &'a PathBuf>, directory: &Path) -> bool {
    directories.into_iter().any(|known| tree::resolved(known) == tree::resolved(directory))
}

fn empty_directory_in(directory: &Path) -> PathBuf {
    if directory.exists() { directory.join(STAGING) } else { directory.to_owned() }
}
