//! Flushes a data directory while pg_basebackup or pg_rewind fills it.
//!
//! Both flush only at their end, and the kernel lets gigabytes pile up until then. Every other `fsync` on that disk
//! then waits for seconds, which a voter of the embedded store cannot afford.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use tamada_process::disk::ThreadLimit;
use tokio::process::Command;

use super::locations;

/// A link of 1 Gbit/s delivers 30 MB in this time.
const INTERVAL: Duration = Duration::from_millis(250);

/// Whether the program ends with an `fsync` of each file, which reports write errors. A `syncfs` of its own would miss
/// those that an earlier one has seen.
fn syncs_each_file(program: &Command) -> bool {
    let mut args = program.as_std().get_args().map(|arg| arg.to_string_lossy());
    !args.any(|arg| arg.starts_with("--no-sync") || arg.starts_with("--sync-method"))
}

/// To be polled while `program` runs. `tablespaces` are those that have no link yet. Nothing waits for the flushes.
pub(crate) fn beside<'a>(
    program: &Command,
    threads: &'a ThreadLimit,
    data_dir: PathBuf,
    tablespaces: Vec<PathBuf>,
) -> impl Future<Output = Infallible> + use<'a> {
    let is_wanted = syncs_each_file(program);
    async move {
        if !is_wanted {
            return std::future::pending().await;
        }
        loop {
            tokio::time::sleep(INTERVAL).await;
            let (data_dir, tablespaces) = (data_dir.clone(), tablespaces.clone());
            let _ = threads.try_turn().map(|turn| turn.detach(move || flush(data_dir, tablespaces)));
        }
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
        let wanted =
            ["--progress", "--no-sync", "--sync-method=syncfs"].map(|it| syncs_each_file(Command::new("x").arg(it)));
        assert_eq!(wanted, [true, false, false]);
    }
}
