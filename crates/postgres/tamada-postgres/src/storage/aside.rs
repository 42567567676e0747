//! Sets a whole cluster aside before a clone, because it may hold the only copy of a commit.
//!
//! The data and the WAL move to `<data_dir>.set-aside.N`, and each tablespace to a directory with the same number on its
//! own file system. Only WAL is ever copied. The agent never removes or reuses these directories.
//!
//! A marker file lists the moves before the first one, which takes `global` with `pg_control`. Until then the data is
//! unchanged. From then on it counts as an unfinished copy, and [`Layout::survey`] completes the moves before anything
//! is removed or overwritten.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tamada_model::{PgMajor, PostgresConfig, WalBytes};

use super::{DiskSpace, Layout, ownership, preserve, space_for_copy, tree};
use crate::PgError;
use crate::inspect::data_dir;
use crate::markers::{Marker, Markers};

const SUFFIX: &str = "set-aside";

/// A cluster that was set aside.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SetAside {
    pub data_dir: PathBuf,
    pub major: Option<PgMajor>,
    pub tablespaces: Vec<PathBuf>,
}

/// What lies beside this data directory. Blocks while the disk hangs.
pub fn data_set_aside(data_dir: &Path) -> Vec<SetAside> {
    let data_dir = tree::resolved(data_dir);
    let is_kept = |name: &str| unnumbered(name) == Some(&tree::name(&data_dir));
    let mut found = data_dir.parent().and_then(|parent| tree::entries_named(parent, is_kept).ok()).unwrap_or_default();
    found.sort();
    let describe = |kept: PathBuf| {
        // The operator is told to remove these, so a link that still leads to a location in use must not count.
        let locations = ownership::tablespace_links(&kept).into_iter().map(|(_, location)| location);
        let tablespaces = locations.filter(|location| unnumbered(&tree::name(location)).is_some()).collect();
        SetAside { major: data_dir::major(&kept), data_dir: kept, tablespaces }
    };
    found.into_iter().map(describe).collect()
}

/// `data` for `data.set-aside.1`.
fn unnumbered(name: &str) -> Option<&str> {
    let (rest, _) = name.rsplit_once('.').filter(|(_, number)| number.parse::<u32>().is_ok())?;
    rest.strip_suffix(SUFFIX)?.strip_suffix('.')
}

/// The content of the marker file.
#[derive(Serialize, Deserialize, Debug)]
pub struct Plan {
    /// They are created first, in this order, which begins with the new place of the data directory.
    directories: Vec<PathBuf>,
    /// From and to. `global` is first and `PG_VERSION` last, so that neither half can be started.
    moves: Vec<(PathBuf, PathBuf)>,
    /// Each link in the moved `pg_tblspc`, and its new target.
    links: Vec<(PathBuf, PathBuf)>,
}

/// The directories of a cluster that can be set aside, without symbolic links.
struct Cluster {
    layout: Layout,
    major: PgMajor,
    data_dir: PathBuf,
    wal: Vec<PathBuf>,
    /// The location and the files of each tablespace, by OID.
    tablespaces: BTreeMap<String, (PathBuf, Vec<PathBuf>)>,
}

/// Changes nothing, and fails unless the data can be set aside and a clone fits beside it. `source_bytes` is the size
/// of the source's databases; without it, the clone is taken to be as large as the local data.
pub(crate) fn check(config: &PostgresConfig, source_bytes: Option<u64>, markers: &Markers) -> Result<(), PgError> {
    for (directory, needed) in Cluster::survey(config, markers)?.needs(source_bytes)? {
        let space = DiskSpace::of(&directory).map_err(PgError::file("reading the free space of", &directory))?;
        if !space.has_room_for(needed) {
            let [needed, reserve, free] =
                [needed, space.reserve(), space.free_bytes].map(|bytes| WalBytes::new(bytes).pretty());
            return Err(PgError::Misconfigured(format!(
                "a clone beside the old data needs {needed} and must leave {reserve} free, but the disk of {} has {free}",
                directory.display()
            )));
        }
    }
    Ok(())
}

/// PostgreSQL must be stopped. Afterwards the directories are as after a removal of the data.
pub(crate) fn set_aside(config: &PostgresConfig, markers: &Markers) -> Result<(), PgError> {
    let mut cluster = Cluster::survey(config, markers)?;
    let plan = cluster.plan()?;
    let moved = plan.begin(&cluster.layout, markers).and_then(|()| plan.complete(markers));
    if moved.is_err() && data_dir::has_control_file(&config.data_dir) {
        forget(markers);
        markers.erase(Marker::Copy);
        markers.erase(Marker::Layout);
    }
    moved?;
    cluster.layout.roll_back(cluster.major, markers)
}

/// Completes the moves of an interrupted job, or drops them if none was made.
pub(super) fn complete_interrupted(data_dir: &Path, markers: &Markers) -> Result<(), PgError> {
    let Some(marker) = markers.find(Marker::SetAside) else { return Ok(()) };
    if data_dir::has_control_file(data_dir) {
        forget(markers);
        return Ok(());
    }
    match Plan::load(markers).filter(|plan| plan.directories.iter().all(|directory| directory.is_dir())) {
        Some(plan) => plan.complete(markers),
        None => Err(PgError::Misconfigured(format!(
            "the old data is only partly set aside, and {marker:?} is damaged or names a directory that is missing: \
             mount its volume, or delete that file to give up the rest of the old data"
        ))),
    }
}

/// For data that is complete: no move was made, or an operator has restored it.
pub(super) fn forget(markers: &Markers) {
    for directory in Plan::load(markers).iter().flat_map(|plan| plan.directories.iter().rev()) {
        // It stays if it holds anything.
        let _ = fs::remove_dir(directory);
    }
    markers.erase(Marker::SetAside);
}

fn obstacle(path: &Path, why: &str) -> PgError {
    PgError::Misconfigured(format!("the data cannot be set aside, because {} {why}", path.display()))
}

fn is_writable(directory: &Path) -> bool {
    rustix::fs::access(directory, rustix::fs::Access::WRITE_OK).is_ok()
}

/// Whether a directory beside this one can be created, and is on the same file system.
fn can_have_sibling(directory: &Path) -> bool {
    !tree::is_mount_point(directory) && directory.parent().is_some_and(is_writable)
}

impl Cluster {
    fn survey(config: &PostgresConfig, markers: &Markers) -> Result<Self, PgError> {
        let layout = Layout::survey(config, markers)?;
        let data_dir = tree::resolved(&config.data_dir);
        let major = data_dir::major(&data_dir).filter(|_| data_dir::is_complete(&config.data_dir, markers));
        let major = major.ok_or_else(|| obstacle(&data_dir, "holds no complete cluster"))?;
        // Inside the data directory, the old data would become part of every clone and backup. The file system above a
        // mount point may be a container's, and vanish with it.
        if !can_have_sibling(&data_dir) {
            let why = "is a mount point, or its parent is not writable: use a subdirectory of the volume as data_dir";
            return Err(obstacle(&data_dir, why));
        }
        let pg_wal = config.data_dir.join("pg_wal");
        let is_volume = |file: &PathBuf| *file != pg_wal && tree::contains_mount_point(file);
        if let Some(volume) = layout.internal_files()?.into_iter().find(is_volume) {
            return Err(obstacle(&volume, "is or contains a mount point"));
        }
        let external = layout.wal_dirs.union(&layout.tablespaces).cloned().collect();
        preserve::check_not_shared(&config.data_dir, &external)?;
        for directory in &external {
            if directory.starts_with(&data_dir) {
                return Err(obstacle(directory, "lies inside the data directory"));
            }
            if layout.external_files(directory, major)?.is_empty() || !is_writable(directory) {
                return Err(obstacle(directory, "lacks its files, or is not writable: is its volume mounted?"));
            }
        }
        // The clone keeps other files in a linked directory, but not in the data directory.
        let is_linked = pg_wal.is_symlink();
        let moves = |name: &str| if is_linked { ownership::is_wal(name) } else { name != tree::LOST_AND_FOUND };
        let wal = tree::entries_named(&tree::resolved(&pg_wal), moves)?;
        let mut tablespaces = BTreeMap::new();
        for (oid, location) in &layout.tablespace_links {
            let location = tree::resolved(location);
            let files = ownership::tablespace_data(&location, major)?;
            if let Some(volume) = files.iter().find(|file| tree::contains_mount_point(file)) {
                return Err(obstacle(volume, "is or contains a mount point"));
            }
            tablespaces.insert(oid.clone(), (location, files));
        }
        Ok(Self { layout, major, data_dir, wal, tablespaces })
    }

    /// A directory on each file system, and the bytes that the clone and the copied WAL will take there. The source's
    /// data is taken to be spread over the tablespaces like the local data.
    fn needs(&self, source_bytes: Option<u64>) -> Result<Vec<(PathBuf, u64)>, PgError> {
        let device = |path: &Path| fs::metadata(path).map(|it| it.dev()).map_err(PgError::file("reading", path));
        let size = |files: &[PathBuf]| files.iter().map(|file| tree::size(file)).sum::<u64>();
        let mut parts = vec![(&self.data_dir, size(&["base", "pg_tblspc"].map(|name| self.data_dir.join(name))))];
        parts.extend(self.tablespaces.values().map(|(location, files)| (location, size(files))));
        let local_bytes = parts.iter().map(|(_, bytes)| bytes).sum::<u64>().max(1);
        let mut by_device = BTreeMap::new();
        for (directory, bytes) in parts {
            let share = u128::from(bytes) * u128::from(source_bytes.unwrap_or(local_bytes)) / u128::from(local_bytes);
            by_device.entry(device(directory)?).or_insert((directory, 0)).1 += u64::try_from(share).unwrap_or(u64::MAX);
        }
        let own = device(&self.data_dir)?;
        let copied_wal = if device(&self.data_dir.join("pg_wal"))? == own { 0 } else { size(&self.wal) };
        let need = |(device, (directory, bytes)): (u64, (&PathBuf, u64))| {
            (directory.clone(), space_for_copy(bytes).saturating_add(if device == own { copied_wal } else { 0 }))
        };
        Ok(by_device.into_iter().map(need).collect())
    }

    fn plan(&self) -> Result<Plan, PgError> {
        // Beside a location if possible, because pg_rewind compares and copies everything inside.
        let place = |directory: &Path, number: u32| match can_have_sibling(directory) {
            true => tree::sibling(directory, &format!("{SUFFIX}.{number}")),
            false => directory.join(format!("tamada.{SUFFIX}.{number}")),
        };
        let is_free = |number: &u32| {
            let mut all = self.tablespaces.values().map(|(location, _)| location).chain([&self.data_dir]);
            all.all(|directory| !tree::exists(&place(directory, *number)))
        };
        let number = (1..u32::MAX).find(is_free).unwrap_or_default();
        let kept = place(&self.data_dir, number);
        let into = |directory: &Path, files: &[PathBuf]| -> Vec<(PathBuf, PathBuf)> {
            files.iter().map(|file| (file.clone(), directory.join(file.file_name().unwrap_or_default()))).collect()
        };
        let mut files = self.layout.internal_files()?;
        files.retain(|file| tree::name(file) != "pg_wal");
        let mut plan = Plan {
            directories: vec![kept.clone(), kept.join("pg_wal")],
            moves: [into(&kept, &files), into(&kept.join("pg_wal"), &self.wal)].concat(),
            links: Vec::new(),
        };
        for (oid, (location, files)) in &self.tablespaces {
            let place = place(location, number);
            plan.moves.extend(into(&place, files));
            plan.links.push((kept.join("pg_tblspc").join(oid), place.clone()));
            plan.directories.push(place);
        }
        plan.moves.sort_by_key(|(_, to)| (*to != kept.join("global"), *to == kept.join("PG_VERSION")));
        Ok(plan)
    }
}

impl Plan {
    fn load(markers: &Markers) -> Option<Self> {
        serde_json::from_str(&markers.read(Marker::SetAside)?).ok()
    }

    fn begin(&self, layout: &Layout, markers: &Markers) -> Result<(), PgError> {
        layout.save(markers);
        let text = serde_json::to_string(self).map_err(std::io::Error::from);
        text.and_then(|text| markers.write_text(Marker::SetAside, &text))
            .and_then(|()| markers.write(Marker::Copy))
            .map_err(PgError::file("writing the marker next to", &layout.data_dir))?;
        for directory in &self.directories {
            let created = fs::DirBuilder::new().mode(0o700).create(directory);
            created.map_err(PgError::file("creating directory", directory))?;
            directory.parent().map_or(Ok(()), tree::sync)?;
        }
        Ok(())
    }

    /// Continues where an interrupted call has ended.
    fn complete(&self, markers: &Markers) -> Result<(), PgError> {
        for (index, (from, to)) in self.moves.iter().enumerate() {
            // Both exist if a copy to another file system was interrupted at its very end.
            if !tree::exists(to) && tree::exists(from) {
                tree::relocate(from, to)?;
            }
            // After a power failure, `pg_control` must not be back in a directory that lacks other files.
            if index == 0 {
                [to, from]
                    .into_iter()
                    .filter_map(|path| path.parent())
                    .filter(|it| it.exists())
                    .try_for_each(tree::sync)?;
            }
        }
        for (link, target) in self.links.iter().filter(|(link, _)| link.parent().is_some_and(Path::exists)) {
            tree::link(target, link)?;
        }
        self.directories.iter().try_for_each(|directory| tree::sync(directory))?;
        markers.erase(Marker::SetAside);
        if let Some(kept) = self.directories.first() {
            tracing::warn!(
                "the old data is now in {}; it may hold commits that the cluster lacks, and stays until you remove it",
                kept.display()
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tamada_testing::servers::TempDir;

    use super::*;

    const FILES: &str = "real/PG_VERSION real/global/pg_control real/base/1/1259 real/postgresql.conf \
        wal/000000020000000000000003 wal/archive_status/00000002.history.ready space/PG_15_1/5/16400";
    const HOST_FILES: [&str; 4] = ["real/.keep", "real/server.key", "wal/README", "space/PG_14_1/a"];

    /// The data directory, the WAL and a tablespace are links. Each file of the cluster holds `text`.
    fn cluster(base: &Path, text: &str) -> (PostgresConfig, Markers) {
        for file in FILES.split_whitespace().chain(HOST_FILES).map(|file| base.join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(&file, if file.ends_with("PG_VERSION") { "15" } else { text }).unwrap();
        }
        fs::create_dir_all(base.join("real/pg_tblspc")).unwrap();
        for (target, link) in [("real", "data"), ("wal", "real/pg_wal"), ("space", "real/pg_tblspc/7")] {
            tree::link(&base.join(target), &base.join(link)).unwrap();
        }
        let (data_dir, pgpass) = (base.join("data"), base.join("pgpass"));
        let markers = Markers::new(&data_dir, &pgpass);
        (PostgresConfig { config_dir: data_dir.clone(), data_dir, pgpass, ..crate::testing::config() }, markers)
    }

    fn assert_kept(base: &Path, number: u32, text: &str) {
        let kept = base.join(format!("real.set-aside.{number}"));
        for file in FILES.split_whitespace().skip(1) {
            let file = file.replace("real/", "").replace("wal/", "pg_wal/").replace("space/", "pg_tblspc/7/");
            assert_eq!(fs::read_to_string(kept.join(&file)).ok().as_deref(), Some(text), "{file}");
        }
        assert!(FILES.split_whitespace().all(|file| !base.join(file).exists()));
        assert!(HOST_FILES.iter().all(|file| base.join(file).exists()));
        assert!(base.join("data/pg_wal").is_symlink());
        let tablespaces = vec![base.join(format!("space.set-aside.{number}"))];
        let expected = SetAside { data_dir: kept, major: Some(PgMajor::of(15)), tablespaces };
        assert_eq!(data_set_aside(&base.join("data")).last(), Some(&expected));
    }

    #[test]
    fn an_earlier_copy_is_never_replaced() {
        let directory = TempDir::new("aside-twice");
        for text in ["first", "second"] {
            let (config, markers) = cluster(directory.path(), text);
            crate::storage::recover(&config, &markers).unwrap();
            set_aside(&config, &markers).unwrap();
        }
        assert_kept(directory.path(), 2, "second");
        let first = directory.path().join("real.set-aside.1/pg_tblspc/7/PG_15_1/5/16400");
        assert_eq!(fs::read_to_string(first).unwrap(), "first");
    }

    #[test]
    fn after_a_kill_at_any_step_the_data_is_whole_in_one_place() {
        // The files above, and `pg_tblspc`.
        for done in 0..=FILES.split_whitespace().count() + 1 {
            let directory = TempDir::new("aside-kill");
            let (config, markers) = cluster(directory.path(), "old");
            let cluster = Cluster::survey(&config, &markers).unwrap();
            let plan = cluster.plan().unwrap();
            plan.begin(&cluster.layout, &markers).unwrap();
            plan.moves[..done].iter().for_each(|(from, to)| fs::rename(from, to).unwrap());

            crate::storage::recover(&config, &markers).unwrap();
            if done == 0 {
                assert!(data_dir::is_complete(&config.data_dir, &markers));
                assert_eq!(data_set_aside(&config.data_dir), []);
                set_aside(&config, &markers).unwrap();
            } else {
                assert!(matches!(data_dir::scan(&config.data_dir, &markers), data_dir::Files::Empty));
                // What a clone does that fails.
                Layout::survey(&config, &markers).unwrap().roll_back(PgMajor::of(15), &markers).unwrap();
            }
            assert_kept(directory.path(), 1, "old");
            assert_eq!(markers.find(Marker::SetAside), None);
        }
    }

    #[test]
    fn nothing_is_cleared_while_a_part_cannot_be_moved() {
        let directory = TempDir::new("aside-part");
        let (config, markers) = cluster(directory.path(), "old");
        let cluster = Cluster::survey(&config, &markers).unwrap();
        let plan = cluster.plan().unwrap();
        plan.begin(&cluster.layout, &markers).unwrap();
        fs::rename(&plan.moves[0].0, &plan.moves[0].1).unwrap();
        fs::remove_dir(directory.path().join("space.set-aside.1")).unwrap();
        let error = Layout::survey(&config, &markers).unwrap_err().to_string();
        assert!(error.contains("only partly set aside"), "{error}");
    }

    #[test]
    fn the_check_names_what_is_in_the_way() {
        let directory = TempDir::new("aside-check");
        let (config, markers) = cluster(directory.path(), "old");
        let refusal = |source_bytes| check(&config, source_bytes, &markers).unwrap_err().to_string();
        assert!(refusal(Some(1 << 50)).contains("needs 1153433.7 GB and must leave"), "{}", refusal(Some(1 << 50)));

        fs::remove_dir_all(directory.path().join("space/PG_15_1")).unwrap();
        assert!(refusal(None).contains("space lacks its files"), "{}", refusal(None));

        fs::create_dir_all(config.data_dir.join("inner/PG_15_1")).unwrap();
        tree::link(&config.data_dir.join("inner"), &config.data_dir.join("pg_tblspc/7")).unwrap();
        assert!(refusal(None).contains("inner lies inside the data directory"), "{}", refusal(None));
    }

    #[test]
    fn the_moves_in_the_marker_of_format_4_are_completed() {
        let directory = TempDir::new("aside-recorded");
        let (data_dir, kept) = (directory.path().join("data"), directory.path().join("data.set-aside.1"));
        let recorded =
            fs::read_to_string(crate::testing::fixture("format-4/operations/data.set-aside-underway")).unwrap();
        let home = recorded.split('"').find_map(|path| path.strip_suffix("/data.set-aside.1")).unwrap();
        let markers = Markers::new(&data_dir, &directory.path().join("pgpass"));
        markers.write_text(Marker::SetAside, &recorded.replace(home, directory.path().to_str().unwrap())).unwrap();
        for path in [data_dir.join("base/1"), kept.join("global"), kept.join("pg_wal")] {
            fs::create_dir_all(path).unwrap();
        }

        complete_interrupted(&data_dir, &markers).unwrap();
        assert!(kept.join("base/1").exists() && !data_dir.join("base").exists());
        assert_eq!(markers.find(Marker::SetAside), None);
    }
}
