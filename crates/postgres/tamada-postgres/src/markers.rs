//! Marker files that record an unfinished clone, bootstrap or rewind.
//!
//! A killed agent can leave a directory that looks like a database. The next agent must not start it, should not wait
//! for an operator, and must not delete data that an operator has restored meanwhile.
//!
//! So a marker is written before the work starts. It lies next to the data directory, because initdb and pg_basebackup
//! need an empty one and pg_rewind deletes unknown files. A copy also gets a marker inside the directory as soon as
//! files appear there. The contents count as an unfinished copy only if the outer marker exists, and either the inner
//! one exists or `pg_control` (which a copy writes last) is missing. A manual restore replaces the contents and with
//! them the inner marker; the outer one is then ignored. It is also ignored for data that the copy's [`Baseline`] shows
//! to have appeared meanwhile.
//!
//! The outer marker also names the working process group, so that a copy that outlived its agent is killed before the
//! next one starts.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::fs::{AtFlags, Mode, OFlags};
use rustix::process::{Pid, Signal, kill_process_group};
use tamada_model::{PostgresConfig, Replaced};
use tamada_process::table;

use crate::storage::Baseline;
use crate::{PgError, wal};

/// The kinds of marker file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Marker {
    /// initdb, a custom bootstrap, or a replica method.
    Copy,
    /// The running primary, and the member name under which it leads.
    LeaderName,
    Rewind,
    /// Accompanies `Rewind`: the source's timeline and its start position.
    RewindSource,
    /// Accompanies `Rewind`: the boot ID, and a fingerprint of the files before the first attempt.
    RewindBaseline,
    /// The storage layout before a copy, as JSON.
    Layout,
    /// The host's files that were moved out of a program's way, as JSON.
    Preserved,
    /// The moves that set the cluster aside, as JSON.
    SetAside,
    /// A point-in-time recovery has overwritten the data, and has not been completed.
    UnfinishedRestore,
    /// The data has gone back in time, and the agent's roles in it have not been set yet.
    RestoredRoles,
    /// The member has not caught up since its data was cloned or restored. The text says which.
    Replaced,
    /// The member's `postgresql.base.conf` before the last restore.
    BaseConf,
    /// The `restore_command` that came with the data. It stays until the data is replaced.
    RestoreCommand,
    /// The tablespace locations that this member uses and has used, as JSON. It is never erased.
    Tablespaces,
    /// The cluster's events, as JSON. It is never erased.
    Events,
    /// The checksum failures that PostgreSQL has counted, as JSON. It stays until the data is replaced.
    ChecksumFailures,
    /// It is empty, and was modified when this member last saw a leader. It is never erased.
    LeaderSeen,
    /// The member's configured addresses that its host has had, one on each line.
    Addresses,
}

impl Marker {
    pub const OF_REWIND: [Self; 3] = [Self::Rewind, Self::RewindSource, Self::RewindBaseline];

    fn suffix(self) -> &'static str {
        match self {
            Marker::Copy => "copy-underway",
            Marker::LeaderName => "leader-name",
            Marker::Rewind => "rewind-underway",
            Marker::RewindSource => "rewind-source",
            Marker::RewindBaseline => "rewind-baseline",
            Marker::Layout => "copy-layout",
            Marker::Preserved => "preserved-list",
            Marker::SetAside => "set-aside-underway",
            Marker::UnfinishedRestore => "pitr-underway",
            Marker::RestoredRoles => "restored-roles",
            Marker::Replaced => "not-caught-up",
            Marker::BaseConf => "base-conf",
            Marker::RestoreCommand => "restore-command",
            Marker::Tablespaces => "tablespaces",
            Marker::Events => "events",
            Marker::ChecksumFailures => "checksum-failures",
            Marker::LeaderSeen => "leader-seen",
            Marker::Addresses => "addresses",
        }
    }
}

/// The text of [`Marker::Replaced`] after a clone. Any other text counts as a restore, which is trusted less.
const CLONED: &str = "cloned\n";

/// The marker inside the data directory. It is not a hidden file, so that `rm -rf dir/*` removes it.
const INNER: &str = "copy.underway";

/// The marker files of one data directory. They lie next to it or, if that is not writable, next to the pgpass file.
#[derive(Clone, Debug)]
pub(crate) struct Markers(Vec<PathBuf>);

impl Markers {
    pub fn new(data_dir: &Path, pgpass: &Path) -> Self {
        let name = data_dir.file_name().map_or("data".into(), |name| name.to_string_lossy().into_owned());
        let beside = data_dir.parent().map(|parent| parent.join(&name));
        let fallback = pgpass.parent().map(|parent| parent.join(data_dir.to_string_lossy().replace('/', "_")));
        Self(beside.into_iter().chain(fallback).collect())
    }

    /// The paths with this suffix, the preferred one first.
    pub fn paths(&self, suffix: &str) -> impl Iterator<Item = PathBuf> {
        self.0.iter().map(move |place| place.with_added_extension(suffix))
    }

    /// A permanent record is a hidden file, so that it is not taken for the remains of a copy.
    fn files(&self, marker: Marker) -> impl Iterator<Item = PathBuf> {
        let is_hidden = matches!(
            marker,
            Marker::Tablespaces
                | Marker::Events
                | Marker::Replaced
                | Marker::BaseConf
                | Marker::ChecksumFailures
                | Marker::LeaderSeen
                | Marker::Addresses
        );
        self.paths(marker.suffix()).map(move |path| match path.file_name().filter(|_| is_hidden) {
            Some(name) => path.with_file_name(format!(".{}", name.to_string_lossy())),
            None => path,
        })
    }

    pub fn find(&self, marker: Marker) -> Option<PathBuf> {
        self.files(marker).find(|path| path.exists())
    }

    pub fn read(&self, marker: Marker) -> Option<String> {
        fs::read_to_string(self.find(marker)?).ok()
    }

    pub fn write(&self, marker: Marker) -> io::Result<()> {
        self.write_text(marker, &format!("{}\n", table::boot_id()))
    }

    /// Writes the marker to the first location that works.
    pub fn write_text(&self, marker: Marker, text: &str) -> io::Result<()> {
        let mut result = Err(io::Error::other("there is no directory for the marker file"));
        for path in self.files(marker) {
            result = fs::create_dir_all(path.parent().unwrap_or(Path::new("/")))
                .and_then(|()| tamada_os::file::replace(&path, text, 0o600));
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Adds the process group that does the work.
    pub fn record_process_group(&self, marker: Marker, group: i32) {
        let Some(stat) = table::stat(group) else { return };
        if let Some(path) = self.find(marker) {
            // If this fails, a copy that outlives the agent is not killed before the next one starts.
            let _ = fs::write(path, format!("{} {group} {}\n", table::boot_id(), stat.start_ticks));
        }
    }

    pub fn erase(&self, marker: Marker) {
        for path in self.files(marker) {
            if let Err(error) = wal::if_found(fs::remove_file(&path)) {
                tracing::warn!("Could not remove {path:?}: {error}");
            }
        }
    }

    pub fn erase_rewind(&self) {
        Marker::OF_REWIND.into_iter().for_each(|marker| self.erase(marker));
    }

    /// Kills the processes that outlived the agent which started them.
    pub fn kill_leftover_processes(&self, marker: Marker) {
        let Some(text) = self.read(marker) else { return };
        let Some((group, ticks)) = process_group(&text, table::boot_id()) else { return };
        let leader = table::stat(group);
        // A group leader with another start time is an unrelated process. If the leader has exited, its ID cannot be
        // reused while the group exists.
        if leader.is_none_or(|leader| leader.start_ticks == ticks)
            && let Some(group) = Pid::from_raw(group)
            && kill_process_group(group, Signal::KILL).is_ok()
        {
            tracing::warn!(
                "killed the remaining processes of a clone or rewind (process group {})",
                group.as_raw_pid()
            );
        }
    }

    pub fn replaced(&self) -> Option<Replaced> {
        self.find(Marker::Replaced)?;
        let is_clone = self.read(Marker::Replaced).as_deref() == Some(CLONED);
        Some(if is_clone { Replaced::ByClone } else { Replaced::ByBackup })
    }

    /// Whether `data_dir` holds the remains of an unfinished copy.
    pub fn is_unfinished_copy(&self, data_dir: &Path) -> bool {
        self.find(Marker::Copy).is_some()
            && (is_marked_inside(data_dir) || !data_dir.join("global/pg_control").exists())
            && !Baseline::load(self).has_other_data(data_dir)
    }
}

/// The process group in a marker of this boot, and the start time of its leader.
///
/// The line is written in place, so it counts only with its end. A signal to group 1 would go to every process.
pub fn process_group(text: &str, boot_id: &str) -> Option<(i32, u64)> {
    let mut words = text.split_once('\n')?.0.split_whitespace();
    words.next().filter(|boot| *boot == boot_id)?;
    Some((words.next()?.parse().ok().filter(|group| *group > 1)?, words.next()?.parse().ok()?))
}

/// These block for as long as the disk does.
impl crate::Postgres {
    /// Like [`Self::files`], for work that needs the marker files too.
    pub(crate) async fn with_markers<T: Send + 'static>(
        &self,
        work: impl FnOnce(&PostgresConfig, &Markers) -> Result<T, PgError> + Send + 'static,
    ) -> Result<T, PgError> {
        let markers = self.0.markers.clone();
        self.files(move |config| work(config, &markers)).await
    }

    pub(crate) async fn has_marker(&self, marker: Marker) -> Result<bool, PgError> {
        self.with_markers(move |_, markers| Ok(markers.find(marker).is_some())).await
    }

    pub(crate) async fn erase_markers(&self, erased: &'static [Marker]) -> Result<(), PgError> {
        self.with_markers(move |_, markers| {
            erased.iter().for_each(|marker| markers.erase(*marker));
            Ok(())
        })
        .await
    }

    /// Precedes the replacement, so that no interruption leaves the new data without the record.
    pub(crate) async fn mark_replaced(&self, replaced: Replaced) -> Result<(), PgError> {
        let text = match replaced {
            Replaced::ByClone => CLONED,
            Replaced::ByBackup => "restored\n",
        };
        self.with_markers(move |config, markers| {
            // No copy begins then, and the marker would create directories below the mount point.
            if crate::storage::fstab::check_mounted(&config.data_dir).is_err() {
                return Ok(());
            }
            let written = markers.write_text(Marker::Replaced, text);
            written.map_err(PgError::file("writing a marker file next to", &config.data_dir))
        })
        .await
    }

    /// A later HA cycle tries again if the record stays.
    pub async fn forget_replacement(&self) {
        let _ = self.erase_markers(&[Marker::Replaced]).await;
    }

    pub fn read_events_file(&self) -> Option<String> {
        self.0.markers.read(Marker::Events)
    }

    /// Creates no directory, because its volume may not be mounted yet.
    pub fn write_events_file(&self, text: &str) -> io::Result<()> {
        self.data_dir().parent().map(fs::metadata).transpose()?;
        self.0.markers.write_text(Marker::Events, text)
    }

    /// Where the record of this host's addresses may be, the preferred place first. This does not block.
    pub fn addresses_files(&self) -> Vec<PathBuf> {
        self.0.markers.files(Marker::Addresses).collect()
    }

    /// A time in the future counts by its distance: the host's clock has lost its setting.
    pub fn time_since_leader_seen(&self) -> Option<Duration> {
        let seen = fs::metadata(self.0.markers.find(Marker::LeaderSeen)?).ok()?.modified().ok()?;
        Some(wall_time().duration_since(seen).unwrap_or_else(|ahead| ahead.duration()))
    }

    /// Sets only the file's time, which costs no flush. Like the events, it creates no directory.
    pub fn note_leader_seen(&self) -> io::Result<()> {
        match self.0.markers.find(Marker::LeaderSeen) {
            Some(path) => fs::File::open(path)?.set_modified(wall_time()),
            None => {
                self.data_dir().parent().map(fs::metadata).transpose()?;
                self.0.markers.write_text(Marker::LeaderSeen, "")
            }
        }
    }
}

fn wall_time() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_micros(tamada_os::clock::now().wall.micros().unsigned_abs())
}

/// Writes the inner marker, but only once the copy has started to write.
pub(crate) fn mark_inside(data_dir: &Path) {
    mark_inside_if(data_dir, || true);
}

/// The directory is opened first, so that the marker cannot land on a volume that is mounted after the check.
pub(crate) fn mark_inside_if(data_dir: &Path, is_own: impl FnOnce() -> bool) {
    let Ok(directory) = fs::File::open(data_dir) else { return };
    let has = |name: &str| rustix::fs::statat(&directory, name, AtFlags::empty()).is_ok();
    if has("PG_VERSION") && !has(INNER) && is_own() {
        let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::CLOEXEC;
        // A full disk makes the copy fail anyway, and then the copy itself is cleaned up.
        let _ = rustix::fs::openat(&directory, INNER, flags, Mode::RUSR | Mode::WUSR);
    }
}

pub(crate) fn is_marked_inside(data_dir: &Path) -> bool {
    data_dir.join(INNER).exists()
}

pub(crate) fn unmark_inside(data_dir: &Path) -> io::Result<()> {
    wal::if_found(fs::remove_file(data_dir.join(INNER))).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_line_of_this_boot_names_a_process_group() {
        assert_eq!(process_group("b 18343 239170\n", "b"), Some((18343, 239_170)));
        for text in ["b\n", "a 18343 239170\n", "b 18343 239", "b 1 239170\n", "b -2 239170\n"] {
            assert_eq!(process_group(text, "b"), None, "{text}");
        }
    }

    #[test]
    fn interrupted_copy_differs_from_a_restored_directory() {
        let base = std::env::temp_dir().join(format!("tamada-notes-{}", std::process::id()));
        let data_dir = base.join("data");
        fs::create_dir_all(data_dir.join("global")).unwrap();
        let markers = Markers::new(&data_dir, &base.join("pgpass"));
        fs::write(data_dir.join("PG_VERSION"), "15").unwrap();
        assert!(!markers.is_unfinished_copy(&data_dir), "without a marker nothing counts as unfinished");

        markers.write(Marker::Copy).unwrap();
        assert!(markers.is_unfinished_copy(&data_dir), "pg_control is still missing");
        mark_inside(&data_dir);
        fs::write(data_dir.join("global/pg_control"), "").unwrap();
        assert!(markers.is_unfinished_copy(&data_dir), "the inner marker is still there");
        unmark_inside(&data_dir).unwrap();
        assert!(!markers.is_unfinished_copy(&data_dir), "an operator restored the directory");

        markers.erase(Marker::Copy);
        assert!(markers.find(Marker::Copy).is_none());
        fs::remove_dir_all(base).unwrap();
    }

    #[test]
    fn the_recorded_markers_are_found() {
        for (directory, marker) in [
            ("format-4/agent", Marker::UnfinishedRestore),
            ("format-4/agent", Marker::RestoredRoles),
            ("format-4/agent", Marker::BaseConf),
            ("format-4/operations", Marker::SetAside),
            ("format-4/operations", Marker::ChecksumFailures),
            ("format-5/agent", Marker::LeaderSeen),
            ("format-6/repairs", Marker::Addresses),
        ] {
            let home = crate::testing::fixture(directory);
            assert!(Markers::new(&home.join("data"), &home.join("pgpass")).read(marker).is_some(), "{marker:?}");
        }
    }
}
