//! The WAL directories and tablespace locations of other servers that run on this host.
//!
//! A link does not prove ownership: a restore script or `cp -a` copies the source's links along with its data.

use std::path::{Path, PathBuf};

use tamada_model::PgMajor;

use super::{ownership, tree};
use crate::inspect::data_dir;
use crate::process::{pid_file, table};

/// All paths are free of symbolic links.
pub(super) struct OtherServer {
    pub data_dir: PathBuf,
    pub major: Option<PgMajor>,
    pub wal_dir: PathBuf,
    pub tablespaces: Vec<PathBuf>,
}

/// The servers of the agent's user, except the one in `own_data_dir`.
pub(super) fn running(own_data_dir: &Path) -> Vec<OtherServer> {
    let own = tree::resolved(own_data_dir);
    let server = |pid: i32| {
        // A postmaster's working directory is its data directory.
        let directory = table::working_directory(pid).filter(|directory| *directory != own)?;
        pid_file::read(&directory).filter(|file| file.pid == pid)?;
        let links = ownership::tablespace_links(&directory);
        Some(OtherServer {
            major: data_dir::major(&directory),
            wal_dir: tree::resolved(&directory.join("pg_wal")),
            tablespaces: links.iter().map(|(_, location)| tree::resolved(location)).collect(),
            data_dir: directory,
        })
    };
    table::all().into_iter().filter_map(|process| server(process.pid)).collect()
}
