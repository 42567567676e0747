//! Flushes a data directory while pg_basebackup or pg_rewind fills it.
//!
//! Both flush only at their end, and the kernel lets gigabytes pile up until then. Every other `fsync` on that disk
//! then waits for seconds, which a voter of the embedded store cannot afford.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tamada_process::disk::ThreadLimit;
use tokio::process::Command;

use super::locations;

/// A link of 1 Gbit/s delivers 30 MB in this time.
const INTERVAL: Duration = Duration::from_millis(250);

/// Whether the program ends with an `fsync` of each file, which reports write errors. A `syncfs` of its own would miss
/// those that an earlier one has seen.
pub(crate) fn is_wanted(program: &Command) -> bool {
    let mut args = program.as_std().get_args().map(|arg| arg.to_string_lossy());
    !args.any(|arg| arg.starts_with("--no-sync") || arg.starts_with("--sync-method"))
}

/// `tablespaces` are those that have no link yet. Nothing waits for the flushes.
pub(crate) async fn keep_flushing(threads: &ThreadLimit, data_dir: &Path, tablespaces: &[PathBuf]) -> Infallible {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let (data_dir, tablespaces) = (data_dir.to_owned(), tablespaces.to_vec());
        let _ = threads.try_turn().map(|turn| turn.detach(move || flush(data_dir, tablespaces)));
    }
}

fn flush(data_dir: PathBuf, tablespaces: Vec<PathBuf>) {
    let paths = locations::linked(&data_dir).into_iter().chain(tablespaces).chain([data_dir.join("pg_wal"), data_dir]);
    let mut devices = BTreeSet::new();
    for directory in paths.flat_map(File::open) {
        if directory.metadata().is_ok_and(|metadata| devices.insert(metadata.dev())) {
            let _ = rustix::fs::syncfs(directory);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_with_its_own_way_to_sync_is_left_alone() {
        let wanted = ["--progress", "--no-sync", "--sync-method=syncfs"].map(|it| is_wanted(Command::new("x").arg(it)));
        assert_eq!(wanted, [true, false, false]);
    }

    /// The kernel by itself would take 30 s.
    #[tokio::test]
    #[ignore = "make test-all"]
    async fn a_file_behind_a_link_reaches_the_disk_at_once() {
        let data_dir = tamada_testing::servers::TempDir::new("writeback");
        std::os::unix::fs::symlink("/var/tmp", data_dir.join("pg_wal")).unwrap();
        let segment = PathBuf::from(format!("/var/tmp/tamada-writeback-{}", std::process::id()));
        let is_only_in_memory = || {
            let extents = std::process::Command::new("/usr/sbin/filefrag").arg("-v").arg(&segment).output().unwrap();
            assert!(extents.status.success(), "{extents:?}");
            String::from_utf8_lossy(&extents.stdout).contains("delalloc")
        };
        // Another program's `sync` can come in between.
        let is_written = |_| {
            let _ = std::fs::remove_file(&segment);
            std::fs::write(&segment, vec![1; 1 << 20]).unwrap();
            is_only_in_memory()
        };
        assert!((0..10).any(is_written), "/var/tmp does not delay its writes");
        let threads = ThreadLimit::new(1);
        let flushed = async {
            while is_only_in_memory() {
                tokio::time::sleep(INTERVAL).await;
            }
        };
        let in_time = tokio::select! {
            in_time = tokio::time::timeout(Duration::from_secs(20), flushed) => in_time,
            never = keep_flushing(&threads, data_dir.path(), &[]) => match never {},
        };
        std::fs::remove_file(&segment).unwrap();
        in_time.unwrap();
    }
}
