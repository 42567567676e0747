//! The WAL before the last checkpoint's redo point, which crash recovery does not need: what retains it, and its removal
//! from a full disk.
//!
//! PostgreSQL removes such WAL at the end of a checkpoint, which needs free space itself. This module only renames and
//! unlinks files, as the archiver and the checkpointer would. So it needs no space, no DCS and no stopped server, and may
//! be interrupted at any point.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use tamada_model::{ControlState, Lsn, PostgresConfig, WalBytes};

use super::Archiver;
use crate::archiver::kept_wal::has_marked_wal_ready;
use crate::inspect::{control, data_dir, wal_sample};
use crate::markers::{Marker, Markers};
use crate::slots::slot_files;
use crate::{CancelToken, DiskSpace, PgError, wal};

const TIMEOUT: Duration = Duration::from_secs(120);
/// With less, `why` reports a full disk.
const ROOM_TO_RUN: u64 = 64 << 20;

/// What `pg_wal` holds, in bytes. It is read from files, because the server may be down.
pub struct WalUsage {
    pub total: u64,
    pub unarchived: u64,
    /// The old WAL that each slot retains, if any.
    pub slots: BTreeMap<String, u64>,
}

impl WalUsage {
    /// Blocks while the disk hangs.
    pub fn of(data_dir: &Path) -> io::Result<Self> {
        let segments = wal::segments(data_dir)?;
        let size = segments.iter().find_map(|name| fs::metadata(data_dir.join("pg_wal").join(name)).ok());
        let size = size.map_or(0, |file| file.len());
        let old = segments_before(segments.iter(), control::read_redo(data_dir)?, size);
        let retained = |(name, from)| (name, old.iter().filter(|(end, _)| *end > from).count() as u64 * size);
        Ok(Self {
            total: segments.len() as u64 * size,
            unarchived: wal::ready_files(data_dir)?.len() as u64 * size,
            slots: slot_files::positions(data_dir)?.into_iter().map(retained).filter(|slot| slot.1 > 0).collect(),
        })
    }
}

/// The directories with the WAL that the agent has kept for the archive.
pub fn kept_wal_directories(config: &PostgresConfig) -> Vec<PathBuf> {
    let markers = Markers::new(&config.data_dir, &config.pgpass);
    let systems = markers.paths("unarchived").flat_map(fs::read_dir).flatten().flatten();
    systems.map(|system| system.path().join("pg_wal")).collect()
}

/// The segments that end at or before `redo`, each with its end, the oldest first.
pub(crate) fn segments_before<'a>(names: impl Iterator<Item = &'a String>, redo: Lsn, size: u64) -> Vec<(Lsn, String)> {
    let with_end = |name: &String| Some((wal_sample::start_of(name, size)? + WalBytes::new(size), name.clone()));
    let mut old: Vec<_> = names.filter_map(with_end).filter(|(end, _)| *end <= redo).collect();
    old.sort();
    old
}

/// The result of [`Archiver::free_space`].
#[derive(Default)]
pub struct FreedSpace {
    pub removed_bytes: u64,
    pub free_bytes: u64,
    /// How much more should be free; zero after a success.
    pub missing_bytes: u64,
    /// The slots that have lost WAL.
    pub given_up: Vec<String>,
    /// The slots that retain the missing bytes.
    pub retaining_slots: Vec<String>,
    /// The old WAL that stays because it is not known to be archived.
    pub unarchived_bytes: u64,
    pub archive_error: Option<PgError>,
    /// The data is on another file system than `pg_wal`, and that one is full.
    pub is_data_disk_full: bool,
}

#[derive(Default)]
struct Plan<'a> {
    segments: Vec<&'a String>,
    freed: FreedSpace,
}

struct OldWal {
    data_dir: PathBuf,
    markers: Markers,
    segments: Vec<(Lsn, String)>,
    segment_size: u64,
    slots: BTreeMap<String, Lsn>,
    free_bytes: u64,
    /// No more than this is removed, because a rewind or a standby without a slot may want the newer segments.
    missing_bytes: u64,
    missing_to_run: u64,
    /// `None` if `pg_wal` is on the same file system.
    data_space: Option<DiskSpace>,
    is_primary: bool,
}

impl OldWal {
    fn has_status(&self, segment: &str, status: &str) -> bool {
        self.data_dir.join(format!("pg_wal/archive_status/{segment}.{status}")).exists()
    }

    /// The oldest segments that may go, up to `bytes`.
    fn select(&self, bytes: u64, archives: bool, give_up: &[String]) -> Plan<'_> {
        let Plan { mut segments, mut freed } = Plan::default();
        for (end, segment) in &self.segments {
            if freed.removed_bytes >= bytes {
                break;
            }
            let needing = self.slots.iter().filter(|(_, from)| *from < end).map(|(name, _)| name.clone());
            let (given_up, retaining): (Vec<_>, Vec<_>) = needing.partition(|name| give_up.contains(name));
            if archives && !self.has_status(segment, "done") {
                freed.unarchived_bytes += self.segment_size;
            } else if !retaining.is_empty() {
                freed.retaining_slots = retaining;
                break;
            } else {
                segments.push(segment);
                freed.removed_bytes += self.segment_size;
                freed.given_up = given_up;
            }
        }
        Plan { segments, freed }
    }

    /// `to_keep` is the unarchived WAL that a former primary recycles once it has room to follow the leader, unless its
    /// agent can copy it first.
    fn plan(&self, archives: bool, give_up: &[String], to_keep: u64) -> Plan<'_> {
        let harmless = self.select(self.missing_bytes, archives, &[]);
        let mut plan = self.select(self.missing_bytes, archives, give_up);
        let can_run = |plan: &Plan<'_>| plan.freed.removed_bytes >= self.missing_to_run;
        // While another slot retains the rest, a slot is given up only if that is what lets PostgreSQL run.
        let goal = if can_run(&harmless) && !give_up.is_empty() { self.missing_bytes } else { self.missing_to_run };
        let is_blocked = !plan.freed.retaining_slots.is_empty() && plan.freed.removed_bytes < goal;
        plan.freed.retaining_slots.clear();
        plan.freed.missing_bytes = self.missing_to_run.saturating_sub(plan.freed.removed_bytes);
        if is_blocked {
            let all = Vec::from_iter(self.slots.keys().cloned());
            plan = harmless;
            plan.freed.retaining_slots = self.select(goal, archives, &all).freed.given_up;
            plan.freed.missing_bytes = goal - plan.freed.removed_bytes;
        }
        let room = self.data_space.as_ref().map_or(self.free_bytes + plan.freed.removed_bytes, |data| data.free_bytes);
        if to_keep > room / 2 {
            plan = Plan::default();
            (plan.freed.missing_bytes, plan.freed.unarchived_bytes) = (self.missing_bytes, to_keep);
        }
        plan.freed.free_bytes = self.free_bytes + plan.freed.removed_bytes;
        plan.freed.is_data_disk_full =
            self.data_space.as_ref().is_some_and(|data| data.size() > 0 && missing_bytes(data, ROOM_TO_RUN, 1) > 0);
        plan
    }

    fn remove(&self, plan: Plan<'_>) -> Result<FreedSpace, PgError> {
        for segment in plan.segments {
            // The agent may begin a rewind as soon as there is room.
            require_own_checkpoint(&self.data_dir, &self.markers)?;
            for file in [segment.clone(), format!("archive_status/{segment}.done")] {
                let path = self.data_dir.join("pg_wal").join(file);
                wal::if_found(fs::remove_file(&path)).map_err(PgError::file("removing", &path))?;
            }
        }
        Ok(plan.freed)
    }
}

/// The recovery of a copy begins before the checkpoint that its `pg_control` names.
fn require_own_checkpoint(data_dir: &Path, markers: &Markers) -> Result<(), PgError> {
    let is_own = data_dir::is_complete(data_dir, markers)
        && [Marker::Rewind, Marker::UnfinishedRestore].into_iter().all(|marker| markers.find(marker).is_none())
        && matches!(data_dir.join("backup_label").try_exists(), Ok(false));
    is_own.then_some(()).ok_or_else(|| {
        PgError::Misconfigured(format!(
            "{} is empty, or in the middle of a clone, rewind or restore, which may need all its WAL; if tamadactl why \
             still reports a full disk, add space",
            data_dir.display()
        ))
    })
}

/// How much WAL must go for `wanted` bytes and a few inodes to be free.
fn missing_bytes(space: &DiskSpace, wanted: u64, segment_size: u64) -> u64 {
    let wanted = wanted.max(4 * segment_size);
    let missing_inodes = space.inodes.map_or(0, |(_, free)| 32_u64.saturating_sub(free));
    wanted.saturating_sub(space.free_bytes).max(missing_inodes * segment_size)
}

/// Where the WAL summarizer continues. A summary's name is its timeline, start and end, in hexadecimal.
fn summarized_to(data_dir: &Path) -> Option<Lsn> {
    let files = fs::read_dir(data_dir.join("pg_wal/summaries")).ok()?.flatten();
    files.filter_map(|file| u64::from_str_radix(file.file_name().to_str()?.get(24..40)?, 16).ok()).max().map(Lsn::new)
}

impl Archiver {
    /// Archives and removes the oldest WAL until there is room to run. It blocks on the disk, so the agent must not call it.
    ///
    /// # Errors
    /// A slot in `give_up` does not exist, it is unknown which WAL is needed, or a file cannot be removed.
    pub async fn free_space(&self, give_up: &[String]) -> Result<FreedSpace, PgError> {
        let mut old = self.old_wal().await?;
        if let Some(name) = give_up.iter().find(|name| !old.data_dir.join("pg_replslot").join(name).is_dir()) {
            return Err(PgError::Misconfigured(format!("this member has no replication slot {name}")));
        }
        let mode = self.configurator.setting_after_restart("archive_mode").await;
        let archives = mode.as_deref() != Some("off");
        let has_archiver =
            (old.is_primary || mode.as_deref() == Some("always")) && self.process.discover().await?.is_some();
        let (mut archive_error, mut to_keep) = (None, 0);
        if archives && old.missing_bytes > 0 && !has_archiver && has_marked_wal_ready(&old.data_dir) {
            archive_error = self.archive_backlog(&old).await.err();
            old = self.old_wal().await?;
            to_keep = wal::unarchived(&old.data_dir)?.len() as u64 * old.segment_size;
        }
        Ok(FreedSpace { archive_error, ..old.remove(old.plan(archives, give_up, to_keep))? })
    }

    async fn old_wal(&self) -> Result<OldWal, PgError> {
        let (data_dir, markers) = (self.files.data_dir(), self.markers.clone());
        let summarizes = self.configurator.setting_after_restart("summarize_wal").await.as_deref() == Some("on");
        require_own_checkpoint(&data_dir, &markers)?;
        let control = control::run_pg_controldata(&self.tools, &data_dir).await?.control;
        let redo = control::value(&control, "Latest checkpoint's REDO location").and_then(Lsn::parse);
        let (Some(redo), Some(segment_size)) = (redo, control::segment_size(&control)) else {
            return Err(PgError::Misconfigured("pg_controldata does not show the last checkpoint".to_owned()));
        };
        let read = || {
            // A running server may not have made this checkpoint durable yet.
            fs::File::open(data_dir.join("global/pg_control"))?.sync_all()?;
            let needed = summarized_to(&data_dir).filter(|_| summarizes).map_or(redo, |lsn| lsn.min(redo));
            let space = DiskSpace::of(&data_dir.join("pg_wal"))?;
            let is_apart = fs::metadata(&data_dir)?.dev() != fs::metadata(data_dir.join("pg_wal"))?.dev();
            io::Result::Ok(OldWal {
                segments: segments_before(wal::segments(&data_dir)?.iter(), needed, segment_size),
                slots: slot_files::positions(&data_dir)?,
                free_bytes: space.free_bytes,
                missing_bytes: missing_bytes(&space, (space.size() / 5).clamp(128 << 20, 8 << 30), segment_size),
                missing_to_run: missing_bytes(&space, ROOM_TO_RUN, segment_size),
                data_space: is_apart.then(|| DiskSpace::of(&data_dir)).transpose()?,
                is_primary: control.state == ControlState::InProduction,
                data_dir: data_dir.clone(),
                markers,
                segment_size,
            })
        };
        read().map_err(PgError::file("reading the WAL and the slots in", &data_dir))
    }

    async fn archive_backlog(&self, old: &OldWal) -> Result<(), PgError> {
        let Some(command) = self.archive_command().await else { return Ok(()) };
        // The agent may be archiving too.
        for segment in wal::unarchived(&old.data_dir)?.iter().filter(|file| old.has_status(file, "ready")) {
            require_own_checkpoint(&old.data_dir, &old.markers)?;
            let (command, path) = (&command, Path::new("pg_wal").join(segment));
            let archive = |cancel: CancelToken| async move { self.archive(command, &path, &cancel).await };
            match CancelToken::default().with_timeout(TIMEOUT, archive).await {
                Err(PgError::Cancelled) => return Err(PgError::TimedOut(TIMEOUT)),
                Err(PgError::Exited { tool, code, .. }) => {
                    return Err(PgError::Exited { tool, code, detail: "see its output above".into() });
                }
                archived => archived?,
            }
            wal::if_found(wal::mark_done(&old.data_dir, segment))
                .map_err(PgError::file("marking WAL as archived in", &old.data_dir))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_lost_unless_that_makes_room_to_run() {
        let mut old = OldWal {
            data_dir: PathBuf::new(),
            markers: Markers::new(Path::new("/data"), Path::new("/pgpass")),
            segments: (1..10).map(|end| (Lsn::new(end), String::new())).collect(),
            segment_size: 1,
            slots: [("a", 2), ("b", 3), ("c", 6)].map(|(name, at)| (name.to_owned(), Lsn::new(at))).into(),
            free_bytes: 0,
            missing_bytes: 8,
            missing_to_run: 4,
            data_space: None,
            is_primary: false,
        };
        let plan = |old: &OldWal, give_up: &str, to_keep| {
            let Plan { segments, freed } = old.plan(false, &Vec::from_iter(give_up.chars().map(String::from)), to_keep);
            let (lost, proposed) = (freed.given_up.concat(), freed.retaining_slots.concat());
            format!("removed={} missing={} lost={lost} proposed={proposed}", segments.len(), freed.missing_bytes)
        };
        assert_eq!(plan(&old, "", 0), "removed=2 missing=2 lost= proposed=ab");
        assert_eq!(plan(&old, "a", 0), "removed=2 missing=2 lost= proposed=ab");
        assert_eq!(plan(&old, "ab", 3), "removed=6 missing=0 lost=ab proposed=");
        assert_eq!(plan(&old, "ab", 4), "removed=0 missing=8 lost= proposed=");
        old.missing_to_run = 2;
        assert_eq!(plan(&old, "", 0), "removed=2 missing=0 lost= proposed=");
        assert_eq!(plan(&old, "a", 0), "removed=2 missing=6 lost= proposed=abc");
        old.data_space = Some(DiskSpace { used_bytes: 1 << 30, free_bytes: 0, inodes: None });
        assert!(old.plan(false, &[], 0).freed.is_data_disk_full);
    }

    #[test]
    fn only_archived_wal_before_the_redo_point_and_the_slots_is_removed() {
        const SIZE: u64 = 16 << 20;
        let data_dir = std::env::temp_dir().join(format!("tamada-old-wal-{}", std::process::id()));
        let create = |file: &str| {
            fs::create_dir_all(data_dir.join(file).parent().unwrap()).unwrap();
            fs::write(data_dir.join(file), "x").unwrap();
        };
        create("global/pg_control");
        for (number, status) in ["done", "ready", "none", "done", "done", "done", "done"].into_iter().enumerate() {
            create(&format!("pg_wal/00000001{number:016X}"));
            create(&format!("pg_wal/archive_status/00000001{number:016X}.{status}"));
        }
        let left_after = |missing_segments: u64, archives, give_up: &[String]| {
            let old = OldWal {
                data_dir: data_dir.clone(),
                markers: Markers::new(&data_dir, &data_dir.join("pgpass")),
                segments: segments_before(wal::segments(&data_dir).unwrap().iter(), Lsn::new(7 * SIZE - 1), SIZE),
                segment_size: SIZE,
                slots: [("etl".to_owned(), Lsn::new(4 * SIZE))].into(),
                free_bytes: 0,
                missing_bytes: missing_segments * SIZE,
                missing_to_run: SIZE,
                data_space: None,
                is_primary: false,
            };
            let _ = old.remove(old.plan(archives, give_up, 0));
            wal::segments(&data_dir).unwrap().iter().map(|name| &name[23..]).collect::<String>()
        };
        let etl = ["etl".to_owned()];
        create("backup_label");
        assert_eq!(left_after(9, false, &etl), "0123456");
        fs::remove_file(data_dir.join("backup_label")).unwrap();
        assert_eq!(left_after(1, true, &etl), "123456");
        assert_eq!(left_after(9, true, &[]), "12456");
        assert_eq!(left_after(9, true, &etl), "126");
        assert_eq!(left_after(9, false, &etl), "6");
        fs::remove_dir_all(&data_dir).unwrap();
    }
}
