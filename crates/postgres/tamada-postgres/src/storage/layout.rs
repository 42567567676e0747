//! Where PostgreSQL's files lie on this host, and their removal. A "copy" is any job that fills the data directory: a
//! clone, a restore or initdb. The "host's" files are those that it must keep, such as `lost+found` and certificates.
//!
//! The layout is saved in a marker file before anything is removed, because an interrupted copy may have lost the links
//! to the WAL and the tablespaces.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tamada_model::{PgMajor, PostgresConfig};

use super::staging::STAGING;
use super::{Baseline, aside, failed, fingerprint, other_servers, ownership, tree};
use crate::PgError;
use crate::inspect::data_dir;
use crate::markers::{Marker, Markers};

#[derive(Clone, Debug)]
pub(crate) struct Layout {
    pub(super) data_dir: PathBuf,
    /// The data directory did not exist before the copy, so it is removed after a failure.
    created: bool,
    /// The names in the data directory that belong to the host.
    pub(super) host_entries: BTreeSet<String>,
    /// The content of the link `pg_wal`, if it was one before the copy.
    pub(super) wal_link: Option<PathBuf>,
    /// The location that each tablespace had on this host, by OID.
    pub(super) tablespace_links: BTreeMap<String, PathBuf>,
    /// Directories whose WAL files are this member's.
    pub(super) wal_dirs: BTreeSet<PathBuf>,
    /// Tablespace locations whose subdirectory for this major version is this member's.
    pub(crate) tablespaces: BTreeSet<PathBuf>,
    /// A hash of the data before a `keep_data` replica method ran, if the data was complete.
    fingerprint: Option<u64>,
    /// The failed copy has been removed, so whatever is in the data directory belongs to the host.
    rolled_back: bool,
    pub(super) baseline: Baseline,
}

impl Layout {
    /// The layout of an unfinished copy, or else the one that the directory has now.
    ///
    /// Every removal and every copy begins here, so data that is only partly set aside is first moved to safety.
    pub fn survey(config: &PostgresConfig, markers: &Markers) -> Result<Self, PgError> {
        let data_dir = &config.data_dir;
        if data_dir.is_symlink() && !data_dir.exists() {
            return Err(PgError::Misconfigured(format!(
                "data directory {data_dir:?} is a link to a directory that does not exist: mount or create its target"
            )));
        }
        aside::complete_interrupted(data_dir, markers)?;
        let unfinished = markers.is_unfinished_copy(data_dir);
        let saved = Self::load(config, markers).filter(|_| unfinished || !data_dir::has_control_file(data_dir));
        let (tablespace_links, host_entries) = match saved {
            Some(mut saved) if unfinished && !saved.rolled_back => {
                // The next attempt may replace the links that this one has created.
                saved.follow_links();
                return Ok(Self { fingerprint: None, ..saved });
            }
            Some(saved) if unfinished => (saved.tablespace_links, ownership::unmanaged_entries(data_dir)?),
            Some(saved) => (saved.tablespace_links, ownership::host_entries(config)?),
            None => (ownership::tablespace_links(data_dir).into_iter().collect(), ownership::host_entries(config)?),
        };
        let mut layout = Self {
            data_dir: data_dir.clone(),
            created: !data_dir.exists(),
            host_entries,
            wal_link: fs::read_link(data_dir.join("pg_wal")).ok(),
            tablespace_links,
            wal_dirs: BTreeSet::new(),
            tablespaces: BTreeSet::new(),
            fingerprint: None,
            rolled_back: false,
            baseline: Baseline::default(),
        };
        layout.follow_links();
        Ok(layout)
    }

    /// Adds the directories that the data directory links to now.
    pub(super) fn follow_links(&mut self) {
        let wal = ownership::link_target(&self.data_dir.join("pg_wal"));
        self.wal_dirs.extend(wal.map(|directory| tree::resolved(&directory)));
        let mut links = ownership::tablespace_links(&self.data_dir);
        let staged = ownership::tablespace_links(&self.data_dir.join(STAGING));
        links.extend(staged.into_iter().filter(|(_, location)| !location.ends_with(STAGING)));
        self.tablespaces.extend(links.iter().map(|(_, location)| tree::resolved(location)));
    }

    /// Excludes from removal the directories in which another running server keeps files with the same names, and
    /// those in which other data has appeared.
    pub fn exclude_shared(&mut self, major: PgMajor) {
        self.exclude_appeared(major);
        if self.wal_dirs.is_empty() && self.tablespaces.is_empty() {
            return;
        }
        for server in other_servers::running(&self.data_dir) {
            let mut is_shared = server.wal_dir.as_ref().is_some_and(|wal_dir| self.wal_dirs.remove(wal_dir));
            if self.linked_wal_dir() == server.wal_dir {
                self.wal_link = None;
            }
            for location in &server.tablespaces {
                is_shared |=
                    self.tablespaces.contains(location) && server.has_major(major) && self.tablespaces.remove(location);
            }
            if is_shared {
                tracing::warn!(
                    "{} links to the WAL or a tablespace of the server running in {}; that server's files are kept",
                    self.data_dir.display(),
                    server.data_dir.display()
                );
            }
        }
    }

    /// The target of the link `pg_wal`, as an absolute path.
    pub(super) fn linked_wal_dir(&self) -> Option<PathBuf> {
        self.wal_link.as_ref().map(|link| tree::resolved(&tree::resolved(&self.data_dir).join(link)))
    }

    pub fn take_fingerprint(&mut self) {
        self.fingerprint = Some(fingerprint::of(&self.data_dir));
    }

    /// Whether the data was complete before the method ran, and the method has changed none of it.
    pub fn is_unchanged(&self) -> bool {
        self.fingerprint.is_some_and(|before| before == fingerprint::of(&self.data_dir))
    }

    /// Whether none of the directories holds a file of the cluster.
    pub fn is_empty(&self, major: PgMajor) -> bool {
        let has_none = |directory: &PathBuf| self.external_files(directory, major).is_ok_and(|files| files.is_empty());
        data_dir::is_empty(&self.data_dir).is_ok_and(|empty| empty)
            && self.wal_dirs.union(&self.tablespaces).all(has_none)
    }

    /// The host's files that a custom method does not expect in an empty directory. The method needs the password file.
    pub fn obstacles(&self, config: &PostgresConfig) -> Vec<PathBuf> {
        let names = self.host_entries.iter().filter(|name| *name != tree::LOST_AND_FOUND);
        let entries = names.map(|name| self.data_dir.join(name));
        entries.filter(|entry| !tree::contains_mount_point(entry) && !config.pgpass.starts_with(entry)).collect()
    }

    /// The member's files in a WAL directory or tablespace location.
    pub(super) fn external_files(&self, directory: &Path, major: PgMajor) -> Result<Vec<PathBuf>, PgError> {
        let (has_wal, has_tablespace) = (self.wal_dirs.contains(directory), self.tablespaces.contains(directory));
        tree::entries_named(directory, |name| {
            [STAGING, tree::PARTIAL].contains(&name)
                || (has_wal && ownership::is_wal(name))
                || (has_tablespace && ownership::is_tablespace_data(name, major))
        })
    }

    /// Everything in the data directory that does not belong to the host.
    pub(super) fn internal_files(&self) -> Result<Vec<PathBuf>, PgError> {
        // A volume may have been mounted since the layout was recorded.
        let is_volume =
            |name: &str| !ownership::is_managed(name) && tree::contains_mount_point(&self.data_dir.join(name));
        tree::entries_named(&self.data_dir, |name| {
            name != tree::LOST_AND_FOUND && !self.host_entries.contains(name) && !is_volume(name)
        })
    }

    /// Removes the cluster's files, and leaves the directories that held them.
    pub fn clear(&mut self, major: PgMajor, markers: &Markers) -> Result<(), PgError> {
        self.follow_links();
        self.exclude_shared(major);
        self.fingerprint = None;
        self.save(markers);
        self.check_no_other_data()?;
        // The markers of a rewind stay for data that is only unmounted.
        let has_data = self.data_dir.join("global").exists();
        // First, so that a half removed directory does not look like a database.
        tree::remove(&self.data_dir.join("global/pg_control"))?;
        if has_data {
            markers.erase_rewind();
        }
        for directory in self.wal_dirs.union(&self.tablespaces) {
            let files = self.external_files(directory, major)?;
            if !files.is_empty() {
                tracing::info!("removing this member's files in {}", directory.display());
            }
            files.iter().try_for_each(|file| tree::remove(file))?;
        }
        let files = self.internal_files()?;
        if files.iter().any(|file| tree::name(file) != "pg_wal") {
            tracing::info!("Removing data directory: {}", self.data_dir.display());
        }
        let stuck: Vec<(PathBuf, PgError)> =
            files.into_iter().filter_map(|file| tree::remove(&file).err().map(|error| (file, error))).collect();
        self.move_stuck_files(stuck)
    }

    /// Files that cannot be removed (they belong to root, for example) are moved away if possible. Only PostgreSQL's own
    /// are in the way of a new copy.
    fn move_stuck_files(&self, stuck: Vec<(PathBuf, PgError)>) -> Result<(), PgError> {
        let files: Vec<PathBuf> = stuck.iter().map(|(file, _)| file.clone()).collect();
        failed::keep(&self.data_dir, &files);
        for (file, error) in stuck {
            if tree::exists(&file) && ownership::is_managed(&tree::name(&file)) {
                return Err(error);
            }
            tracing::warn!("{}", error.with_causes());
        }
        Ok(())
    }

    /// Removes the cluster's files and leaves the layout as it was before the copy.
    pub fn roll_back(&mut self, major: PgMajor, markers: &Markers) -> Result<(), PgError> {
        self.clear(major, markers)?;
        self.restore_wal_link()?;
        if self.created {
            // It stays if it has become a mount point, or is not empty.
            let _ = fs::remove_dir(&self.data_dir);
        }
        if data_dir::is_empty(&self.data_dir).is_ok_and(|empty| empty) {
            markers.erase(Marker::Copy);
        }
        // The next copy surveys the directory again, and needs only the tablespace locations.
        if self.tablespace_links.is_empty() && markers.find(Marker::Copy).is_none() {
            markers.erase(Marker::Layout);
        } else {
            self.save_as_rolled_back(markers);
        }
        Ok(())
    }

    pub(super) fn save_as_rolled_back(&mut self, markers: &Markers) {
        self.rolled_back = true;
        self.save(markers);
    }

    /// After a successful copy, restores the `pg_wal` link and sets the permissions that PostgreSQL requires.
    pub fn complete(&self) -> Result<(), PgError> {
        if !self.data_dir.join("PG_VERSION").exists() {
            let data_dir = &self.data_dir;
            return Err(PgError::Misconfigured(format!(
                "the method succeeded, but left no PG_VERSION in {data_dir:?}"
            )));
        }
        self.restore_wal_link()?;
        let lost_and_found = self.data_dir.join(tree::LOST_AND_FOUND);
        if tree::entries(&lost_and_found).is_err() {
            tracing::warn!(
                "{} is not readable, so pg_rewind on this member and pg_basebackup from it will fail: give it to the \
                 agent's user, or use a subdirectory of the volume as postgresql.data_dir",
                lost_and_found.display()
            );
        }
        // Neither `mkdir` in a script nor pg_basebackup into an existing directory sets the mode.
        let failed = || PgError::file("setting the permissions of", &self.data_dir);
        if fs::metadata(&self.data_dir).map_err(failed())?.permissions().mode() & 0o027 != 0 {
            fs::set_permissions(&self.data_dir, fs::Permissions::from_mode(0o700)).map_err(failed())?;
        }
        Ok(())
    }

    /// Makes `pg_wal` the link that it was, unless the copy has chosen another directory.
    fn restore_wal_link(&self) -> Result<(), PgError> {
        let (Some(link), Some(target)) = (&self.wal_link, self.linked_wal_dir()) else { return Ok(()) };
        let pg_wal = self.data_dir.join("pg_wal");
        if !self.data_dir.exists() || (pg_wal.is_symlink() && tree::resolved(&pg_wal) != target) {
            return Ok(());
        }
        if !pg_wal.is_symlink() {
            tree::entries_named(&target, ownership::is_wal)?.iter().try_for_each(|file| tree::remove(file))?;
        }
        if tree::is_directory(&pg_wal) {
            fs::create_dir_all(&target).map_err(PgError::file("creating directory", &target))?;
            tree::merge(&pg_wal, &target)?;
        }
        tree::link(link, &pg_wal)
    }

    pub fn text(&self) -> String {
        let text = |path: &PathBuf| Value::from(path.to_string_lossy());
        let links = self.tablespace_links.iter().map(|(oid, location)| (oid.clone(), text(location)));
        let saved = json!({
            "created": self.created,
            "host_entries": self.host_entries,
            "wal_link": self.wal_link.as_ref().map(text),
            "tablespace_links": links.collect::<Value>(),
            "wal_dirs": self.wal_dirs.iter().map(text).collect::<Value>(),
            "tablespaces": self.tablespaces.iter().map(text).collect::<Value>(),
            "fingerprint": self.fingerprint,
            "rolled_back": self.rolled_back,
            "baseline": self.baseline.to_json(),
        });
        saved.to_string()
    }

    pub fn save(&self, markers: &Markers) {
        if let Err(error) = markers.write_text(Marker::Layout, &self.text()) {
            tracing::warn!(
                "could not record the storage layout ({error}); if the copy is interrupted, clean up by hand"
            );
        }
    }

    pub(super) fn load(config: &PostgresConfig, markers: &Markers) -> Option<Self> {
        Self::parse(&markers.read(Marker::Layout)?, config.data_dir.clone())
    }

    pub fn parse(text: &str, data_dir: PathBuf) -> Option<Self> {
        let saved: Value = serde_json::from_str(text).ok()?;
        let field = |name: &str| saved.get(name).cloned();
        Some(Self {
            data_dir,
            created: saved.get("created")?.as_bool()?,
            host_entries: serde_json::from_value(field("host_entries")?).ok()?,
            wal_link: serde_json::from_value(field("wal_link")?).ok()?,
            tablespace_links: serde_json::from_value(field("tablespace_links")?).ok()?,
            wal_dirs: serde_json::from_value(field("wal_dirs")?).ok()?,
            tablespaces: serde_json::from_value(field("tablespaces")?).ok()?,
            fingerprint: saved.get("fingerprint")?.as_u64(),
            rolled_back: saved.get("rolled_back")?.as_bool()?,
            baseline: Baseline::in_layout(&saved).unwrap_or_default(),
        })
    }
}
