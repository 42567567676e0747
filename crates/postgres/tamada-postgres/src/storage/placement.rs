//! Decides where a pgBackRest backup's links and tablespaces go on this host, and checks that the restore and its replay
//! may write there. The check changes nothing, so the plan of a point-in-time recovery runs it too.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::Access;
use tamada_model::{PgMajor, PostgresConfig};

use super::locations::Locations;
use super::{Layout, other_servers, ownership, preserve, tree};
use crate::PgError;
use crate::inspect::data_dir::{self, Files};
use crate::markers::Markers;
use crate::pgbackrest::Manifest;

/// What is known about the tablespaces that a restore will need.
pub(crate) struct RestoreSource {
    pub manifest: Manifest,
    /// Whether the local data descends from the backup. If not, an OID may mean another tablespace in each.
    pub is_ancestor: bool,
    /// The option `tablespace-mapping` of pg_basebackup.
    pub mapping: BTreeMap<PathBuf, PathBuf>,
    /// The primary's tablespaces. The replay may create those that the backup lacks.
    pub of_primary: Vec<(String, PathBuf)>,
}

pub(crate) struct Placement {
    /// The OID and the location of each tablespace of the backup.
    pub tablespaces: Vec<(String, PathBuf)>,
    /// Those of them that lie elsewhere in the backup.
    pub tablespace_map: Vec<(String, PathBuf)>,
    /// The links in place of PostgreSQL's own entries. `pg_wal` is not among them: pgBackRest would delete the other
    /// files in its directory, so the agent links it afterwards.
    pub link_map: Vec<(String, PathBuf)>,
    /// Whether the host has links of its own, which those of the backup's host must not replace.
    pub has_links: bool,
    /// A location of this host that the replay would give up for the primary's, which does not exist here.
    pub abandoned: Option<PathBuf>,
    /// The locations of the primary's tablespaces that are newer than the backup.
    pub later: Vec<PathBuf>,
    /// The locations that hold nothing but the backup's files when the replay begins.
    pub clean: BTreeSet<PathBuf>,
}

/// This host's directories, as a restore would find them.
struct Survey {
    layout: Layout,
    recorded: Locations,
    major: PgMajor,
}

impl Placement {
    pub fn choose(
        source: &RestoreSource,
        config: &PostgresConfig,
        major: PgMajor,
        markers: &Markers,
    ) -> Result<Self, PgError> {
        check_data_dir(&config.data_dir, markers)?;
        let mut layout = Layout::survey(config, markers)?;
        layout.exclude_shared(major);
        check_mount_points(&layout, &source.manifest)?;
        let survey = Survey { layout, recorded: Locations::load(markers), major };
        let in_backup = &source.manifest.tablespaces;
        let tablespaces: Vec<(String, PathBuf)> =
            in_backup.iter().map(|(oid, location)| (oid.clone(), survey.location(source, oid, location))).collect();

        let is_later = |(oid, _): &&(String, PathBuf)| in_backup.iter().all(|(restored, _)| restored != oid);
        let later = source.of_primary.iter().filter(is_later);
        let links = &survey.layout.tablespace_links;
        let abandoned = later.clone().find_map(|(oid, location)| {
            links.get(oid).filter(|local| *local != location && !location.is_dir()).cloned()
        });
        let recent = survey.recorded.used_since(source.manifest.started);
        let recent = recent.filter(|location| in_backup.iter().all(|(_, restored)| restored != *location));
        let mut clean = survey.layout.tablespaces.clone();
        for location in tablespaces.iter().chain(later.clone()).map(|(_, location)| location).chain(recent) {
            survey.check(location)?;
            clean.insert(tree::resolved(location));
        }

        let own_links = tree::entries(&config.data_dir)?.into_iter();
        let own_links =
            own_links.filter_map(|entry| Some((tree::name(&entry).into(), ownership::link_target(&entry)?)));
        let mut link_map: Vec<(String, PathBuf)> = own_links.collect();
        let has_links = !link_map.is_empty() || survey.layout.wal_link.is_some();
        link_map.retain(|(name, _)| {
            name != "pg_wal" && ownership::is_managed(name) && source.manifest.entries.contains(name)
        });
        let tablespace_map = tablespaces.iter().filter(|place| !in_backup.contains(place)).cloned().collect();
        let later = later.map(|(_, location)| location.clone()).collect();
        Ok(Self { tablespaces, tablespace_map, link_map, has_links, abandoned, later, clean })
    }
}

impl Survey {
    /// As in a clone: the configured location, else the one that the tablespace has here, else the backup's.
    fn location(&self, source: &RestoreSource, oid: &str, in_backup: &Path) -> PathBuf {
        let links = &self.layout.tablespace_links;
        // A tablespace may have been moved to the location of a dropped one.
        let is_taken = |local: &PathBuf| {
            source.manifest.tablespaces.iter().any(|(other, location)| location == local && !links.contains_key(other))
        };
        let is_usable = || in_backup.is_dir() && self.check(in_backup).is_ok();
        let local = links.get(oid).filter(|local| !is_taken(local) && (source.is_ancestor || !is_usable()));
        source.mapping.get(in_backup).or(local).map_or(in_backup, PathBuf::as_path).to_owned()
    }

    fn check(&self, location: &Path) -> Result<(), PgError> {
        let refusal = |why: String| {
            Err(PgError::Misconfigured(format!("the restore may need the tablespace location {location:?}, but {why}")))
        };
        let existing = location.ancestors().find(|path| tree::exists(path)).unwrap_or(location);
        if !existing.is_dir() || rustix::fs::access(existing, Access::WRITE_OK | Access::EXEC_OK).is_err() {
            return refusal(format!("cannot write in {existing:?}: create the location for the agent's user"));
        }
        if let Some(server) = other_servers::using_tablespace(&self.layout.data_dir, location, self.major) {
            return refusal(format!("the server running in {server:?} uses it: move that server's tablespace"));
        }
        let is_own = self.recorded.with_own_files().any(|own| tree::resolved(own) == tree::resolved(location));
        match self.layout.foreign_tablespace(location, self.major)? {
            Some(file) if !is_own => Err(self.layout.occupied("tablespace location", &file)),
            Some(_) | None => Ok(()),
        }
    }
}

/// pgBackRest restores only over a data directory, and must be able to read all of it.
fn check_data_dir(data_dir: &Path, markers: &Markers) -> Result<(), PgError> {
    match data_dir::scan(data_dir, markers) {
        Files::Unreadable(why) => return Err(PgError::Misconfigured(format!("{data_dir:?}: {why}"))),
        Files::Present(contents) if contents.major.is_none() => {
            return Err(PgError::Misconfigured(format!(
                "{data_dir:?} is not empty and has no PG_VERSION: empty it, or correct postgresql.data_dir"
            )));
        }
        Files::Present(_) | Files::Empty => {}
    }
    match in_the_way(data_dir).find(|directory| tree::entries(directory).is_err()) {
        Some(directory) => Err(PgError::Misconfigured(format!(
            "pgBackRest cannot restore beside {directory:?}, which is not readable: give it to the agent's user"
        ))),
        None => Ok(()),
    }
}

/// A volume cannot be set aside. If the backup lacks its directory, pgBackRest deletes the files on it, and then fails
/// to remove the mount point.
fn check_mount_points(layout: &Layout, manifest: &Manifest) -> Result<(), PgError> {
    let not_in_backup = layout.host_entries.difference(&manifest.entries);
    match not_in_backup.map(|name| layout.data_dir.join(name)).find(|entry| tree::contains_mount_point(entry)) {
        Some(entry) => Err(PgError::Misconfigured(format!(
            "{entry:?} is or contains a mount point and is not in the backup, so pgBackRest would delete its files: \
             unmount it for the restore"
        ))),
        None => Ok(()),
    }
}

/// The `lost+found` directories that pgBackRest would remove.
fn in_the_way(data_dir: &Path) -> impl Iterator<Item = PathBuf> {
    let pg_wal = Some(data_dir.join("pg_wal")).filter(|pg_wal| tree::is_directory(pg_wal));
    [data_dir.to_owned()].into_iter().chain(pg_wal).map(|directory| directory.join(tree::LOST_AND_FOUND))
}

impl Layout {
    /// Moves the host's files out of the way of a delta restore, which deletes or overwrites all that it finds.
    pub fn prepare_delta(&self, config: &PostgresConfig, major: PgMajor, markers: &Markers) -> Result<(), PgError> {
        self.set_aside_earlier_data(major, markers)?;
        let entries = self.obstacles(config).into_iter().chain(in_the_way(&self.data_dir));
        preserve::set_aside(&self.data_dir, entries.collect(), markers)?;
        // Without this file pgBackRest ignores `--delta`, and refuses the remains of an interrupted copy.
        let version = self.data_dir.join("PG_VERSION");
        match version.exists() {
            true => Ok(()),
            false => fs::write(&version, format!("{major}\n")).map_err(PgError::file("writing", &version)),
        }
    }
}
