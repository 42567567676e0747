//! Tells a copy's own files from data that has appeared meanwhile, such as a volume that is mounted again.
//!
//! A copy removes only what it has written, and the data that its job was asked to replace. initdb and pg_basebackup
//! write to a staging directory, so a cluster beside that is never theirs. A custom method writes in place: files are
//! not its own if their directory has been exchanged and they are older than the copy.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde_json::{Value, json};
use tamada_model::PgMajor;

use super::staging::STAGING;
use super::{Layout, tree};
use crate::PgError;
use crate::inspect::data_dir::{self, Files};
use crate::markers::{self, Marker, Markers};

/// Device and inode number.
type FileId = (u64, u64);

/// Seconds and nanoseconds of a `ctime`, which a restore tool cannot set back.
type ChangeTime = (i64, i64);

/// The data that a job was asked to replace.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) enum Replaces {
    #[default]
    Nothing,
    /// The data whose `PG_VERSION` has this identity and modification time, or is missing.
    Data(Option<(FileId, i64)>),
}

impl Replaces {
    /// Whatever the directory holds now.
    pub fn current(data_dir: &Path, markers: &Markers) -> Self {
        let version = fs::metadata(data_dir.join("PG_VERSION")).ok();
        match data_dir::scan(data_dir, markers) {
            Files::Empty => Self::Nothing,
            Files::Unreadable(_) | Files::Present(_) => {
                Self::Data(version.map(|file| ((file.dev(), file.ino()), file.mtime())))
            }
        }
    }

    /// Fails if the directory holds any other data.
    pub fn check(self, data_dir: &Path, markers: &Markers) -> Result<(), PgError> {
        let found = Self::current(data_dir, markers);
        if found == Self::Nothing || found == self { Ok(()) } else { Err(appeared_in(data_dir)) }
    }
}

/// What a copy found before it began to write. It is saved with the layout.
#[derive(Clone, Default, Debug)]
pub(crate) struct Baseline {
    /// The directories that held no cluster: the identity of each, if it existed, and the time.
    empty: BTreeMap<PathBuf, (Option<FileId>, ChangeTime)>,
    /// The copy has written nothing in the data directory but the staging directory.
    is_staged: bool,
}

impl Baseline {
    /// A layout of an earlier version has no baseline, so the markers alone decide.
    pub fn load(markers: &Markers) -> Self {
        let read = || Self::in_layout(&serde_json::from_str(&markers.read(Marker::Layout)?).ok()?);
        read().unwrap_or_default()
    }

    pub(super) fn in_layout(layout: &Value) -> Option<Self> {
        let saved = layout.get("baseline")?;
        let empty = serde_json::from_value(saved.get("empty")?.clone()).ok()?;
        Some(Self { empty, is_staged: saved.get("staged")?.as_bool()? })
    }

    pub(super) fn to_json(&self) -> Value {
        let empty = self.empty.iter().map(|(directory, seen)| (directory.to_string_lossy(), json!(seen)));
        json!({"empty": empty.collect::<Value>(), "staged": self.is_staged})
    }

    /// Whether the data directory holds a cluster, even a damaged one, that the copy has not written.
    pub fn has_other_data(&self, data_dir: &Path) -> bool {
        let is_other = |file: &PathBuf| (self.is_staged && file.exists()) || self.predates_copy(data_dir, file);
        // A volume's files have new times if their owner is set when it is mounted.
        let devices = self.empty.get(data_dir).and_then(|(before, _)| Some(((*before)?.0, file_id(data_dir)?.0)));
        let is_other_volume = devices.is_some_and(|(before, now)| before != now);
        (cluster_files(data_dir).iter().any(is_other) || (is_other_volume && data_dir::has_control_file(data_dir)))
            && !markers::is_marked_inside(data_dir)
    }

    fn predates_copy(&self, directory: &Path, file: &Path) -> bool {
        self.empty.get(directory).is_some_and(|(before, began)| {
            *before != file_id(directory) && change_time(file).is_some_and(|changed| changed < *began)
        })
    }
}

impl Layout {
    /// Adds the directories that hold no cluster now to the baseline.
    pub fn record_empty(&mut self, major: PgMajor, markers: &Markers) {
        // The marker's time is preferred because a file server has its own clock. File times lag the system clock.
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
        let began = markers.find(Marker::Copy).and_then(|marker| change_time(&marker)).unwrap_or((now - 1, 0));
        for directory in self.wal_dirs.union(&self.tablespaces).chain([&self.data_dir]) {
            let id = file_id(directory);
            let is_empty = match *directory == self.data_dir {
                true => !cluster_files(directory).iter().any(|file| file.exists()),
                false => self.external_files(directory, major).is_ok_and(|files| files.is_empty()),
            };
            if is_empty {
                self.baseline.empty.insert(directory.clone(), (id, began));
            }
        }
    }

    /// Records where the copy writes next. Fails if other data has appeared in one of its directories.
    pub fn begin_writing(&mut self, is_staged: bool, major: PgMajor, markers: &Markers) -> Result<(), PgError> {
        self.check_no_other_data()?;
        if let Some(directory) = self.exclude_appeared(major).first() {
            return Err(appeared_in(directory));
        }
        self.baseline.is_staged = is_staged;
        self.save(markers);
        self.check_no_other_data()
    }

    pub fn has_other_data(&self) -> bool {
        self.baseline.has_other_data(&self.data_dir)
    }

    pub(super) fn check_no_other_data(&self) -> Result<(), PgError> {
        if self.has_other_data() { Err(appeared_in(&self.data_dir)) } else { Ok(()) }
    }

    /// Writes the inner marker, but never into other data, which it would turn into an unfinished copy.
    pub fn mark_inside(&self) {
        markers::mark_inside_if(&self.data_dir, || !self.has_other_data());
    }

    /// Excludes from removal the WAL and tablespace directories in which other data has appeared, and returns them.
    pub fn exclude_appeared(&mut self, major: PgMajor) -> Vec<PathBuf> {
        let has_other_data = |directory: &&PathBuf| {
            let files = self.external_files(directory, major).unwrap_or_default();
            files.iter().any(|file| self.baseline.predates_copy(directory, file))
        };
        let found: Vec<PathBuf> = self.wal_dirs.union(&self.tablespaces).filter(has_other_data).cloned().collect();
        for directory in &found {
            self.wal_dirs.remove(directory);
            self.tablespaces.remove(directory);
            if self.linked_wal_dir().as_ref() == Some(directory) {
                self.wal_link = None;
            }
        }
        found
    }

    /// Ends a copy that has met other data: removes only the markers and the staging directories.
    pub fn leave_other_data(&self, markers: &Markers) -> Result<(), PgError> {
        tracing::warn!("{}", appeared_in(&self.data_dir));
        markers.erase(Marker::Copy);
        markers.erase(Marker::Layout);
        let mut directories = self.wal_dirs.union(&self.tablespaces).chain([&self.data_dir]);
        directories.try_for_each(|directory| tree::remove(&directory.join(STAGING)))
    }
}

fn appeared_in(directory: &Path) -> PgError {
    PgError::Misconfigured(format!(
        "data that this copy did not write has appeared in {directory:?} (was a volume mounted?), and is kept"
    ))
}

fn cluster_files(data_dir: &Path) -> [PathBuf; 2] {
    ["PG_VERSION", "global/pg_control"].map(|name| data_dir.join(name))
}

fn file_id(path: &Path) -> Option<FileId> {
    fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}

fn change_time(path: &Path) -> Option<ChangeTime> {
    fs::metadata(path).ok().map(|file| (file.ctime(), file.ctime_nsec()))
}
