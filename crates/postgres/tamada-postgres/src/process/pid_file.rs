//! Parses `postmaster.pid`.

use std::fs;
use std::path::{Path, PathBuf};

use tamada_model::Wall;
use tamada_process::table;

use super::postmaster::is_postmaster;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PidFile {
    pub pid: i32,
    /// The server runs in single-user mode (a negative pid in the file).
    pub single_user: bool,
    pub data_dir: PathBuf,
    pub started: Wall,
    pub port: Option<u16>,
    pub socket_dir: Option<PathBuf>,
    /// The System V shared memory segment. No process may be attached to it at the next start.
    pub shared_memory: Option<i32>,
    pub status: Status,
}

/// The server's status, from the last line of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Ready,
    /// Up, but accepts no connections as a standby without `hot_standby`.
    Standby,
    Starting,
    Stopping,
    /// Not written yet.
    Unknown,
}

pub(crate) fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("postmaster.pid")
}

pub(crate) fn socket_lock_path(directory: &Path, port: u16) -> PathBuf {
    directory.join(format!(".s.PGSQL.{port}.lock"))
}

pub(crate) fn read(data_dir: &Path) -> Option<PidFile> {
    parse(&fs::read_to_string(path(data_dir)).ok()?)
}

impl PidFile {
    /// Resolves symbolic links in the data directory, so that it can be compared with paths in `/proc`.
    pub fn resolved(self) -> Self {
        let data_dir = fs::canonicalize(&self.data_dir).unwrap_or(self.data_dir);
        Self { data_dir, ..self }
    }

    /// Whether a process has the pid, but is not the running postmaster of `data_dir`.
    pub(crate) fn names_another_process(&self, data_dir: &Path, program_name: &str) -> bool {
        table::stat(self.pid).is_some() && !is_postmaster(self, data_dir, program_name)
    }
}

/// The pid in a stale pid file, if it now belongs to an unrelated process or to a zombie postmaster. PostgreSQL
/// mistakes either for a running server unless the pid is passed in `PG_GRANDPARENT_PID`.
pub(crate) fn stale_pid(data_dir: &Path, program_name: &str) -> Option<i32> {
    read(data_dir).filter(|file| file.names_another_process(data_dir, program_name)).map(|file| file.pid)
}

pub fn parse(text: &str) -> Option<PidFile> {
    let mut lines = text.lines().map(str::trim);
    let pid: i32 = lines.next()?.parse().ok()?;
    let data_dir = PathBuf::from(lines.next()?);
    let started: i64 = lines.next()?.parse().ok()?;
    let port = lines.next().and_then(|line| line.parse().ok());
    let socket_dir = lines.next().filter(|line| !line.is_empty()).map(PathBuf::from);
    let _listen_address = lines.next();
    let shared_memory = lines.next().and_then(|line| line.split_whitespace().nth(1)?.parse().ok());
    let status = match lines.next() {
        Some("ready") => Status::Ready,
        Some("standby") => Status::Standby,
        Some("starting") => Status::Starting,
        Some("stopping") => Status::Stopping,
        Some(_) | None => Status::Unknown,
    };
    Some(PidFile {
        pid: pid.checked_abs()?,
        single_user: pid < 0,
        data_dir,
        started: Wall::from_micros(started.saturating_mul(1_000_000)),
        port,
        socket_dir,
        shared_memory,
        status,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_lines_are_parsed() {
        let file = parse("4242\n/data\n1700000000\n5433\n/run/pg\n*\n  5432001     65538\nready   \n").unwrap();
        assert_eq!(file.pid, 4242);
        assert_eq!(file.started, Wall::from_micros(1_700_000_000_000_000));
        assert_eq!(file.port, Some(5433));
        assert_eq!(file.shared_memory, Some(65538));
        assert_eq!(file.status, Status::Ready);
    }

    #[test]
    fn partly_written_file_is_parsed() {
        let file = parse("-17\n/data\n1700000000\n").unwrap();
        assert!(file.single_user);
        assert_eq!((file.pid, file.port, file.status), (17, None, Status::Unknown));
        assert!(parse("\n").is_none());
        assert!(parse("-2147483648\n/data\n1700000000\n").is_none());
    }
}
