//! The WAL directories and tablespace locations of other servers that run on this host.
//!
//! A link does not prove ownership: a restore script or `cp -a` copies the source's links along with its data.

use std::path::{Path, PathBuf};

use tamada_model::PgMajor;
use tamada_process::table;

use super::{ownership, tree};
use crate::inspect::data_dir;
use crate::process::pid_file;

/// All paths are free of symbolic links.
pub(super) struct OtherServer {
    pub data_dir: PathBuf,
    pub wal_dir: Option<PathBuf>,
    pub tablespaces: Vec<PathBuf>,
}

impl OtherServer {
    /// Read only for a server that shares a location, because any other's disk may hang.
    pub fn has_major(&self, major: PgMajor) -> bool {
        data_dir::major(&self.data_dir) == Some(major)
    }
}

/// The data directory of another running server that keeps files of this major version in the location.
pub(super) fn using_tablespace(own_data_dir: &Path, location: &Path, major: PgMajor) -> Option<PathBuf> {
    let uses = |server: &OtherServer| server.tablespaces.iter().any(|used| tree::is_same(used, location));
    running(own_data_dir).into_iter().find(|server| uses(server) && server.has_major(major)).map(|it| it.data_dir)
}

/// The servers of the agent's user, except the one in `own_data_dir`.
pub(super) fn running(own_data_dir: &Path) -> Vec<OtherServer> {
    let own = tree::resolved(own_data_dir);
    let server = |pid: i32| {
        // A postmaster's working directory is its data directory.
        let directory = table::working_directory(pid).filter(|directory| *directory != own)?;
        pid_file::read(&directory).filter(|file| file.pid == pid)?;
        let locations = ownership::tablespace_links(&directory).into_iter().map(|(_, link)| tree::resolved(&link));
        // A server in another mount namespace may have a different directory under the same path.
        let is_visible = |path: &PathBuf| {
            let as_seen_there = PathBuf::from(format!("/proc/{pid}/root{}", path.display()));
            !as_seen_there.exists() || tree::is_same(path, &as_seen_there)
        };
        Some(OtherServer {
            wal_dir: Some(tree::resolved(&directory.join("pg_wal"))).filter(is_visible),
            tablespaces: locations.filter(is_visible).collect(),
            data_dir: directory,
        })
    };
    table::all().into_iter().filter_map(|process| server(process.pid)).collect()
}
