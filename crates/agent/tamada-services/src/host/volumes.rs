//! How full the member's file systems are, and with what.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tamada_config::CheckedConfig;
use tamada_postgres::{DiskSpace, WalUsage, kept_wal_directories};
use tamada_wire::diagnostics::{Contents, Inodes, Space, Volume};

/// Bounds the time for a directory with years of logs.
const MAX_FILES: usize = 2000;

/// One entry for each file system that holds the data, the WAL, a tablespace, the voter's store or PostgreSQL's log.
pub fn volumes(config: &CheckedConfig) -> Vec<Volume> {
    let data_dir = &config.postgres.data_dir;
    let logs = log_directory(data_dir).or_else(|| Some(config.postgres.log_file.as_ref()?.parent()?.to_owned()));
    let (wal, kept) = (data_dir.join("pg_wal"), kept_wal_directories(&config.postgres));
    let mut paths = vec![data_dir.clone(), wal.clone()];
    paths.extend(fs::read_dir(data_dir.join("pg_tblspc")).into_iter().flatten().flatten().map(|entry| entry.path()));
    if let Some(raft) = config.dcs.raft() {
        paths.extend(raft.voter.as_ref().map(|voter| voter.data_dir.clone()));
    }
    paths.extend(logs.iter().chain(&kept).cloned());
    let (mut devices, mut volumes) = (Vec::new(), Vec::new());
    // A directory that does not exist yet will be on the file system of its nearest parent.
    for path in paths.iter().map(|path| path.ancestors().find(|path| path.exists()).unwrap_or(path)) {
        let device = device_of(path);
        if device.is_some() && devices.contains(&device) {
            continue;
        }
        devices.push(device);
        let space = DiskSpace::of(path).map_err(|error| error.to_string());
        let space = space.map(|DiskSpace { used_bytes, free_bytes, inodes }| Space {
            used_bytes,
            free_bytes,
            inodes: inodes.map(|(used, free)| Inodes { used, free }),
        });
        let size_here = |directory: &PathBuf| if device_of(directory) == device { size_of_files(directory) } else { 0 };
        let mut contents = Contents {
            kept_wal_bytes: kept.iter().map(size_here).sum(),
            log_bytes: logs.iter().map(size_here).sum(),
            ..Contents::default()
        };
        if device_of(&wal) == device
            && let Ok(WalUsage { total, unarchived, slots }) = WalUsage::of(data_dir)
        {
            (contents.wal_bytes, contents.unarchived_bytes, contents.slots) = (total, unarchived, slots);
        }
        volumes.push(Volume { path: path.display().to_string(), space, contents: Some(contents), growth: Vec::new() });
    }
    volumes
}

fn device_of(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|metadata| metadata.dev())
}

/// `None` without `logging_collector`.
fn log_directory(data_dir: &Path) -> Option<PathBuf> {
    let list = fs::read_to_string(data_dir.join("current_logfiles")).ok()?;
    Some(data_dir.join(list.lines().next()?.split_once(' ')?.1).parent()?.to_owned())
}

fn size_of_files(directory: &Path) -> u64 {
    let files = fs::read_dir(directory).into_iter().flatten().flatten().take(MAX_FILES);
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}
