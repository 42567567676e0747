//! Creates, exchanges and removes the directories of an upgrade. Each function blocks on the disk, and continues where an
//! interrupted call has ended.
//!
//! `DATA_DIR.upgrade` holds `new` until the exchange, `old` after it, and `trial` during a check.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::hash::{BuildHasher as _, RandomState};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use tamada_model::{LocalUpgrade, PostgresConfig, UpgradePlan, UpgradeStage};

use super::marker::{self, Marker};
use super::refused;
use crate::PgError;
use crate::inspect::data_dir;
use crate::storage::{ownership, tree};
use crate::supervisor::conf_path;

const CONTROL: &str = "global/pg_control";
/// The name that `pg_upgrade` gives it too.
const DISABLED_CONTROL: &str = "global/pg_control.old";
/// A socket's path has at most 107 bytes, with `/.s.PGSQL.50432`.
const MAX_SOCKET_DIR: usize = 90;
/// These describe the old cluster. Any other entry that is not its data moves to the new one.
const OUTDATED: &str = "backup_label.old backup_manifest tablespace_map.old current_logfiles pg_stat_tmp \
    pg_upgrade_output.d postmaster.opts postmaster.pid promote recovery.done tamada.origins tamada.last-good.json";
/// Extensions keep data here, which `pg_upgrade` does not carry over.
const EXTENSION_DATA: [&str; 3] = ["pg_foreign_file", "pg_tde", "orioledb_data"];

pub(super) fn create_private(directory: &Path) -> Result<(), PgError> {
    DirBuilder::new().mode(0o700).create(directory).map_err(PgError::file("creating directory", directory))
}

fn rename(from: &Path, to: &Path) -> Result<(), PgError> {
    fs::rename(from, to).map_err(PgError::file("renaming", from))
}

fn rename_durably(from: &Path, to: &Path) -> Result<(), PgError> {
    rename(from, to)?;
    [to, from].into_iter().filter_map(Path::parent).try_for_each(tree::sync)
}

/// An error must not pass for a step that is done.
fn exists(path: &Path) -> Result<bool, PgError> {
    path.try_exists().map_err(PgError::file("reading", path))
}

fn real(path: &Path) -> Result<PathBuf, PgError> {
    fs::canonicalize(path).map_err(PgError::file("resolving", path))
}

fn obstacle<T>(path: &Path, why: &str) -> Result<T, PgError> {
    Err(refused(format!("{} {why}", path.display())))
}

fn check_absent(path: &Path) -> Result<(), PgError> {
    if tree::exists(path) { obstacle(path, "is in the way, and not from this upgrade: move it away") } else { Ok(()) }
}

impl Marker {
    /// Checks the layout, writes the first marker, and creates the working directory.
    pub fn begin(config: &PostgresConfig, plan: &UpgradePlan) -> Result<Self, PgError> {
        let mut marker = Self {
            path: marker::path(&config.data_dir),
            local: LocalUpgrade { id: plan.id, stage: UpgradeStage::Preparing, new_system_id: None },
            from: plan.from,
            to: plan.to,
            data_dir: real(&config.data_dir)?,
            wal_dir: None,
            tablespaces: Vec::new(),
            socket_dir: PathBuf::new(),
            install_user: None,
            has_poolers: false,
            old_control: None,
        };
        marker.survey(config)?;
        check_absent(&marker.work_dir())?;
        let fits = |text: &str| text.len() <= MAX_SOCKET_DIR && !text.contains([',', ' ']);
        let beside = Some(marker.work_dir().join("socket")).filter(|path| path.to_str().is_some_and(fits));
        let elsewhere = || format!("/tmp/tamada-upgrade-{:016x}", RandomState::new().hash_one(plan.id)).into();
        marker.socket_dir = beside.unwrap_or_else(elsewhere);
        marker.save()?;
        create_private(&marker.work_dir())?;
        marker.data_dir.parent().map_or(Ok(()), tree::sync)?;
        Ok(marker)
    }

    /// Finds the WAL and the tablespaces, and refuses a layout that cannot be exchanged by renaming.
    pub fn survey(&mut self, config: &PostgresConfig) -> Result<(), PgError> {
        let data_dir = self.data_dir.clone();
        if real(&config.data_dir)? != data_dir || data_dir::major(&data_dir) != Some(self.from) {
            return obstacle(&config.data_dir, &format!("does not hold this cluster's data of version {}", self.from));
        }
        let inside = [tree::entries(&data_dir)?, tree::entries(&data_dir.join("base"))?].concat();
        if let Some(mount) = [&data_dir].into_iter().chain(&inside).find(|path| tree::is_mount_point(path)) {
            let why = "is a mount point, and the upgrade renames the data directory: use a subdirectory of the volume, \
                       or a symbolic link for pg_wal";
            return obstacle(mount, why);
        }
        if let Some(path) = inside.iter().find(|path| EXTENSION_DATA.contains(&&*tree::name(path))) {
            return obstacle(path, "holds data of an extension that pg_upgrade does not carry over: upgrade by hand");
        }
        let pg_wal = data_dir.join("pg_wal");
        self.wal_dir = pg_wal.is_symlink().then(|| real(&pg_wal)).transpose()?;
        let location = |link: &PathBuf| match fs::read_link(link) {
            Ok(target) if target.is_absolute() => real(link),
            Ok(_) | Err(_) => obstacle(link, "is not a link to an absolute path, which the upgrade needs"),
        };
        self.tablespaces =
            tree::entries(&data_dir.join("pg_tblspc"))?.iter().map(location).collect::<Result<_, _>>()?;
        for location in &self.tablespaces {
            ownership::tablespace_data(location, self.to)?.iter().try_for_each(|path| check_absent(path))?;
        }
        for directory in self.external() {
            if directory.starts_with(&data_dir) {
                return obstacle(directory, "lies inside the data directory, which the upgrade renames: move it out");
            }
            check_absent(&self.aside(directory))?;
        }
        // A directory that gets another parent must be writable itself, which root's directory of certificates is not.
        let moved = inside.iter().filter(|path| tree::is_directory(path));
        for directory in self.external().chain(moved).map(PathBuf::as_path).chain(data_dir.parent()) {
            rustix::fs::access(directory, rustix::fs::Access::WRITE_OK)
                .map_err(|error| PgError::file("the upgrade needs to write in", directory)(error.into()))?;
        }
        let is_plain = |text: &str| !text.contains(['"', '\'', '$', '`', '\\', '\n']);
        let conf = conf_path(config);
        let odd = self.external().chain([&data_dir, &conf]).find(|path| !path.to_str().is_some_and(is_plain));
        odd.map_or(Ok(()), |path| obstacle(path, "has characters that pg_upgrade cannot pass through a shell"))
    }

    pub fn work_dir(&self) -> PathBuf {
        self.data_dir.with_added_extension("upgrade")
    }

    pub fn new_dir(&self) -> PathBuf {
        self.work_dir().join("new")
    }

    pub fn trial_dir(&self) -> PathBuf {
        self.work_dir().join("trial")
    }

    fn external(&self) -> impl Iterator<Item = &PathBuf> {
        self.wal_dir.iter().chain(&self.tablespaces)
    }

    /// Where the exchange puts the old files of a WAL directory or a tablespace location.
    fn aside(&self, directory: &Path) -> PathBuf {
        directory.join(format!("tamada.upgraded-from-{}", self.from))
    }

    /// One call for each file system, because `pg_upgrade`'s own `fsync` of each file takes seconds.
    pub fn sync_new(&self) -> Result<(), PgError> {
        let mut by_device = BTreeMap::new();
        for directory in self.tablespaces.iter().cloned().chain([self.new_dir()]) {
            by_device.insert(fs::metadata(&directory).map_err(PgError::file("reading", &directory))?.dev(), directory);
        }
        by_device.values().try_for_each(|path| {
            File::open(path).and_then(|file| Ok(rustix::fs::syncfs(file)?)).map_err(PgError::file("syncing", path))
        })
    }

    /// The old cluster is usable for as long as the new one has not been started.
    pub fn enable_old(&self) -> Result<(), PgError> {
        let [control, disabled] = [CONTROL, DISABLED_CONTROL].map(|name| self.data_dir.join(name));
        if !exists(&control)? && exists(&disabled)? { rename_durably(&disabled, &control) } else { Ok(()) }
    }

    pub fn old_control_checksum(&self) -> Option<u32> {
        // The file ends with a CRC-32C, which is another polynomial than this one.
        fs::read(self.data_dir.join(CONTROL)).ok().map(|bytes| crc32fast::hash(&bytes))
    }

    /// A reserve waits for days. If its old cluster has run meanwhile, it may have changed the shared files.
    pub fn check_unchanged(&self) -> Result<(), PgError> {
        if self.old_control_checksum() == self.old_control && data_dir::has_control_file(&self.new_dir()) {
            return Ok(());
        }
        obstacle(&self.data_dir, "was started or changed after it was linked, so this member must be cloned")
    }

    pub fn exchange(&self) -> Result<(), PgError> {
        let (old, new) = (self.work_dir().join("old"), self.new_dir());
        if !exists(&new)? {
            let is_done = data_dir::major(&self.data_dir) == Some(self.to);
            return if is_done { self.data_dir.parent().map_or(Ok(()), tree::sync) } else { obstacle(&new, "is gone") };
        }
        if !exists(&old)? {
            self.retire_old()?;
            rename_durably(&self.data_dir, &old)?;
        }
        let pg_wal = new.join("pg_wal");
        if let Some(wal_dir) = self.wal_dir.as_ref().filter(|_| !pg_wal.is_symlink()) {
            tree::remove(&pg_wal.join(tree::PARTIAL))?;
            tree::merge(&pg_wal, wal_dir)?;
            tree::link(&fs::read_link(old.join("pg_wal")).unwrap_or_else(|_| wal_dir.clone()), &pg_wal)?;
        }
        rename_durably(&new, &self.data_dir)
    }

    /// Disables the old cluster, sets its external files aside, and hands this host's own files to the new one.
    fn retire_old(&self) -> Result<(), PgError> {
        if exists(&self.data_dir.join(CONTROL))? {
            rename_durably(&self.data_dir.join(CONTROL), &self.data_dir.join(DISABLED_CONTROL))?;
        }
        let move_all = |from: &Path, to: PathBuf, matches: &dyn Fn(&str) -> bool| {
            if !exists(&to)? {
                create_private(&to)?;
            }
            for entry in tree::entries_named(from, matches)? {
                rename(&entry, &to.join(entry.file_name().unwrap_or_default()))?;
            }
            tree::sync(&to).and_then(|()| tree::sync(from))
        };
        if let Some(wal_dir) = &self.wal_dir {
            move_all(wal_dir, self.aside(wal_dir), &ownership::is_wal)?;
        }
        for location in &self.tablespaces {
            move_all(location, self.aside(location), &|name| ownership::is_tablespace_data(name, self.from))?;
        }
        let stays = |name: &str| ownership::is_cluster_data(name) || OUTDATED.split_whitespace().any(|it| it == name);
        move_all(&self.data_dir, self.new_dir(), &|name| !stays(name))
    }

    pub fn remove_asides(&self) -> Result<(), PgError> {
        self.external().try_for_each(|directory| tree::remove(&self.aside(directory)))
    }

    /// Removes whichever cluster is not the data directory, and the marker last.
    pub fn remove(&self) -> Result<(), PgError> {
        // A linked data directory may have been pointed at one of the two clusters by hand.
        if tree::resolved(&self.path.with_extension("")).starts_with(self.work_dir()) {
            return obstacle(&self.work_dir(), "is not removed, because the data directory lies in it: move that out");
        }
        match self.local.stage {
            UpgradeStage::Preparing => {}
            // The operator has put the new version in place, so the tablespaces' new files are in use.
            UpgradeStage::Building | UpgradeStage::Built if data_dir::major(&self.data_dir) == Some(self.to) => {}
            UpgradeStage::Building | UpgradeStage::Built => {
                // First, so that what is left can neither be started nor be taken for complete.
                tree::remove(&self.new_dir().join(CONTROL))?;
                self.enable_old()?;
                for location in self.tablespaces.iter().filter(|location| location.exists()) {
                    ownership::tablespace_data(location, self.to)?.iter().try_for_each(|path| tree::remove(path))?;
                    tree::sync(location)?;
                }
            }
            UpgradeStage::Exchanging => return obstacle(&self.data_dir, "is being exchanged"),
            UpgradeStage::Exchanged => self.remove_asides()?,
        }
        tree::remove(&self.socket_dir)?;
        for path in [&self.work_dir(), &self.path] {
            tree::remove(path)?;
            if tree::exists(path) {
                return obstacle(path, "cannot be removed, because it is still in use");
            }
            path.parent().map_or(Ok(()), tree::sync)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tamada_model::PgMajor;
    use tamada_testing::servers::TempDir;

    use super::*;

    const PLAN: fn() -> UpgradePlan =
        || UpgradePlan { id: 1, from: PgMajor::of(15), to: PgMajor::of(18), options: Default::default() };

    fn write(base: &Path, files: &str, text: &str) {
        for file in files.split(' ').map(|file| base.join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
    }

    fn old_cluster(base: &Path) -> PostgresConfig {
        write(base, "real/PG_VERSION real/global/pg_control real/tamada.origins real/log/a space/PG_15_1/a", "15");
        write(base, "wal/00000002.history wal/other space/PG_14_1/a", "15");
        fs::create_dir(base.join("real/pg_tblspc")).unwrap();
        for (target, link) in [("real", "data"), ("wal", "real/pg_wal"), ("space", "real/pg_tblspc/1")] {
            tree::link(&base.join(target), &base.join(link)).unwrap();
        }
        PostgresConfig { data_dir: base.join("data"), ..crate::testing::config() }
    }

    #[test]
    fn an_exchange_continues_from_any_step() {
        type Step = fn(&Marker) -> Result<(), PgError>;
        let steps: [Step; 4] = [
            Marker::retire_old,
            |marker| rename(&marker.data_dir, &marker.work_dir().join("old")),
            |marker| tree::merge(&marker.new_dir().join("pg_wal"), marker.wal_dir.as_ref().unwrap()),
            Marker::exchange,
        ];
        for done in 0..=steps.len() {
            let directory = TempDir::new("exchange");
            let base = directory.path();
            let mut marker = Marker::begin(&old_cluster(base), &PLAN()).unwrap();
            write(&marker.new_dir(), "PG_VERSION global/pg_control pg_wal/summaries/a ../../space/PG_18_1/a", "18");
            steps[..done].iter().for_each(|step| step(&marker).unwrap());
            assert_eq!(Marker::load(&base.join("data")).unwrap().as_ref(), Some(&marker));
            marker.exchange().unwrap();
            assert!(!data_dir::has_control_file(&marker.work_dir().join("old")));
            marker.local.stage = UpgradeStage::Exchanged;
            marker.remove().unwrap();
            let names = |path: &str| {
                let entries = tree::entries(&base.join(path)).unwrap();
                let mut names: Vec<_> = entries.iter().map(|entry| tree::name(entry)).collect();
                names.sort();
                names.join(" ")
            };
            let expected =
                ["data real space wal", "PG_VERSION global log pg_wal", "other summaries", "PG_14_1 PG_18_1"];
            assert_eq!(["", "data", "data/pg_wal", "space"].map(names), expected);
        }
    }

    #[test]
    fn a_directory_that_cannot_be_moved_is_found_before_the_exchange() {
        let directory = TempDir::new("unmovable");
        let config = old_cluster(directory.path());
        let certificates = config.data_dir.join("ssl");
        DirBuilder::new().mode(0o500).create(&certificates).unwrap();
        let begun = Marker::begin(&config, &PLAN());
        // Only root can move it.
        assert_eq!(begun.is_ok(), fs::rename(&certificates, directory.path().join("ssl")).is_ok(), "{begun:?}");
    }

    #[test]
    fn the_cluster_in_use_is_never_removed() {
        let directory = TempDir::new("in-use");
        let config = old_cluster(directory.path());
        let mut marker = Marker::begin(&config, &PLAN()).unwrap();
        marker.local.stage = UpgradeStage::Built;
        write(&marker.new_dir(), "PG_VERSION global/pg_control", "18");
        fs::remove_file(&config.data_dir).unwrap();
        tree::link(&marker.new_dir(), &config.data_dir).unwrap();
        assert!(marker.remove().is_err() && config.data_dir.join(CONTROL).exists());
    }

    #[test]
    fn a_directory_that_exists_is_never_claimed() {
        for file in ["real.upgrade/a", "space/PG_18_1/a", "wal/tamada.upgraded-from-15/a"] {
            let directory = TempDir::new("claim");
            let config = old_cluster(directory.path());
            write(directory.path(), file, "");
            assert!(Marker::begin(&config, &PLAN()).unwrap_err().to_string().contains("is in the way"));
            assert_eq!(Marker::load(&config.data_dir).unwrap(), None);
        }
    }
}
