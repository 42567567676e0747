//! Takes a member's data away from Debian's postgresql-common.
//!
//! To those tools, each `/etc/postgresql/VERSION/NAME/postgresql.conf` is a cluster. `pg_dropcluster`, which the purge of
//! a server package runs, deletes the data directory that the file names, whatever version or `start.conf` it has.
//!
//! | The member | Remedy |
//! |---|---|
//! | reads none of those files, as after an adoption | They move into `before-tamada`, and the cluster is gone. |
//! | reads them, as with Patroni's `config_dir` | Only a restart could change that. The cluster gets a placeholder of root's as its data directory, so that each tool refuses it. |
//!
//! These directories belong to `postgres`, so root must call this with that user's permissions.

pub(crate) mod conf;

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tamada_model::PostgresConfig;
use tamada_os::file;

use crate::error::Error;
use crate::files::read_regular;
use conf::Conf;

/// In the cluster's directory.
pub const ASIDE: &str = "before-tamada";
const CONF: &str = "postgresql.conf";
const HBA: &str = "pg_hba.conf";
/// A link that names the data directory if `data_directory` does not.
const DATA_LINK: &str = "pgdata";
/// `pg_dropcluster` removes these and all empty directories, also where it finds no cluster.
const DROPPED: [&str; 6] = [HBA, "pg_ident.conf", "environment", "pg_ctl.conf", "log", DATA_LINK];

/// Where postgresql-common has its clusters, and root's empty directory.
pub struct Debian {
    pub root: PathBuf,
    pub placeholder: PathBuf,
}

#[derive(Clone)]
pub struct Member {
    pub data_dir: PathBuf,
    pub config_dir: PathBuf,
}

/// Its directory, such as `/etc/postgresql/15/main`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Cluster(pub PathBuf);

/// The clusters, such as `15/main`, whose removal would delete this member's data or configuration. This blocks.
pub fn debian_clusters(config: &PostgresConfig) -> Vec<String> {
    let member = Member { data_dir: config.data_dir.clone(), config_dir: config.config_dir.clone() };
    Debian::of_this_host().endangering(&member).iter().map(Cluster::name).collect()
}

impl Debian {
    pub fn of_this_host() -> Self {
        Self { root: "/etc/postgresql".into(), placeholder: "/etc/postgresql-common/in-use-by-tamada".into() }
    }

    pub fn clusters(&self) -> Vec<Cluster> {
        let directories = entries(&self.root).into_iter().flat_map(|version| entries(&version));
        directories.filter(|directory| directory.join(CONF).symlink_metadata().is_ok()).map(Cluster).collect()
    }

    pub fn endangering(&self, member: &Member) -> Vec<Cluster> {
        // A member that has no data yet loses nothing.
        let Ok(data) = member.data_dir.join("global").canonicalize() else { return Vec::new() };
        let endangers = |cluster: &Cluster| match cluster.data_dir().canonicalize() {
            Ok(its_data) if data.starts_with(&its_data) => true,
            Ok(its_data) if is_same(&its_data, &self.placeholder) => false,
            Ok(_) | Err(_) => cluster.is_read_by(member),
        };
        self.clusters().into_iter().filter(endangers).collect()
    }

    /// The link leads through the member's data. It is dead while there is none, because Debian's clone script for
    /// Patroni then has to drop the cluster and create it again.
    pub fn give_placeholder(&self, cluster: &Cluster, member: &Member) -> Result<(), Error> {
        let data = member.data_dir.join("global");
        let mut target = data.canonicalize().map_err(Error::io("read", &data))?;
        target.extend(vec![OsStr::new(".."); target.iter().count() - 1]);
        target.extend(self.placeholder.iter().skip(1));
        let link = cluster.0.join(DATA_LINK);
        // The next call reports a link that could not be removed.
        let _ = fs::remove_file(&link);
        std::os::unix::fs::symlink(target, &link).map_err(Error::io("create the link", &link))?;
        file::sync_parent(&link).map_err(Error::io("create the link", &link))?;
        // The agent names the data directory on the command line, so the server needs no such setting.
        Conf::read(&cluster.0.join(CONF)).comment_out("data_directory")
    }
}

impl Cluster {
    pub fn name(&self) -> String {
        let version = self.0.parent().and_then(Path::file_name).unwrap_or_default();
        format!("{}/{}", version.display(), self.0.file_name().unwrap_or_default().display())
    }

    /// The cluster's directory may be the data directory itself, or a link to it.
    pub fn is(&self, directory: &Path) -> bool {
        is_same(&self.0, directory)
    }

    /// The last choice is what a purge deletes when postgresql-common is gone already.
    pub fn data_dir(&self) -> PathBuf {
        let named = Conf::read(&self.0.join(CONF)).values("data_directory").last().map(PathBuf::from);
        let linked = Some(self.0.join(DATA_LINK)).filter(|link| link.is_symlink());
        let itself = Some(self.0.clone()).filter(|directory| directory.join("PG_VERSION").exists());
        named.or(linked).or(itself).unwrap_or_else(|| Path::new("/var/lib/postgresql").join(self.name()))
    }

    /// Whether the member's server has a configuration file here, or will have at its next start.
    pub fn is_read_by(&self, member: &Member) -> bool {
        let mut files = vec![member.config_dir.join(CONF), member.data_dir.join("postgresql.auto.conf")];
        files.extend(last_config_file(&member.data_dir));
        let is_here = |path: &Path| {
            let real = path.canonicalize().unwrap_or_else(|_| path.to_owned());
            [path, &real].iter().any(|path| path.parent().is_some_and(|parent| self.is(parent)))
        };
        files.iter().map(|file| Conf::read(file)).any(|conf| {
            let rules = ["hba_file", "ident_file"].into_iter().flat_map(|name| conf.values(name)).map(Path::new);
            conf.paths().chain(rules).any(is_here)
        })
    }

    /// Can be repeated, and `mv before-tamada/* .` undoes it at any point.
    pub fn set_aside(&self) -> Result<(), Error> {
        let aside = self.0.join(ASIDE);
        if self.0.join(CONF).symlink_metadata().is_ok() {
            fs::create_dir_all(&aside).map_err(Error::io("create the directory", &aside))?;
            let is_empty = |path: &PathBuf| fs::read_dir(path).is_ok_and(|mut found| found.next().is_none());
            let empty = entries(&self.0).into_iter().filter(|path| *path != aside && is_empty(path));
            let files = DROPPED.into_iter().chain([CONF]).map(|name| self.0.join(name));
            empty.chain(files).try_for_each(|path| move_into(&aside, &path))?;
        }
        let hba = self.0.join(HBA);
        if !aside.is_dir() || hba.exists() {
            return Ok(());
        }
        let note = format!(
            "# Tamada runs this cluster; its former files are in {ASIDE}.\n\
             # This file keeps pg_createcluster from taking the data directory back.\n"
        );
        file::replace(&hba, note, 0o644).map_err(Error::io("write", &hba))
    }

    pub fn put_back(&self) -> Result<(), Error> {
        let aside = self.0.join(ASIDE);
        entries(&aside).iter().try_for_each(|path| move_into(&self.0, path))?;
        // An empty directory does no harm.
        let _ = fs::remove_dir(&aside);
        Ok(())
    }
}

/// Tamada and Patroni pass these options, which Debian's scripts do not.
pub fn was_last_started_by_an_agent(data_dir: &Path) -> bool {
    let arguments = last_arguments(data_dir);
    ["--config-file=", "--cluster_name="].iter().all(|option| arguments.iter().any(|it| it.starts_with(option)))
}

fn last_config_file(data_dir: &Path) -> Option<PathBuf> {
    let file = |argument: &String| {
        let (option, value) = argument.split_once('=')?;
        ["config-file", "config_file"].iter().any(|name| option.ends_with(name)).then(|| value.into())
    };
    last_arguments(data_dir).iter().rev().find_map(file)
}

fn last_arguments(data_dir: &Path) -> Vec<String> {
    let line = read_regular(&data_dir.join("postmaster.opts")).unwrap_or_default();
    line.split('"').skip(1).step_by(2).map(str::to_owned).collect()
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let mut found: Vec<_> = fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path()).collect();
    found.sort();
    found
}

fn is_same(one: &Path, other: &Path) -> bool {
    one.canonicalize().is_ok_and(|one| other.canonicalize().is_ok_and(|other| one == other))
}

/// A path that does not exist is skipped.
fn move_into(directory: &Path, path: &Path) -> Result<(), Error> {
    let new = directory.join(path.file_name().unwrap_or_default());
    match fs::rename(path, &new) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        moved => moved.and_then(|()| file::sync_parent(&new)).map_err(Error::io("move", path)),
    }
}

#[cfg(test)]
mod tests;
