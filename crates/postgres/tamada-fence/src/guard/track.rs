//! Keeps the guard informed of the running postmaster, and of the directory that `data_dir` currently resolves to.

use std::path::PathBuf;
use std::time::Duration;

use tamada_postgres::Postgres;
use tokio::sync::watch;

use super::process::Process;
use super::run::wake_guard;
use super::shm::SharedMemory;
use super::supervisor::Channel;
use crate::real_path;

/// A file system that takes longer to resolve one path is considered hung.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Never returns. `data_dir` is the configured path, with its symbolic links.
pub async fn track_postmaster(
    postgres: Postgres,
    data_dir: PathBuf,
    shm: SharedMemory,
    channel: watch::Sender<Channel>,
) {
    let mut pid = None;
    loop {
        pid = postgres.process().postmaster_other_than(pid).await;
        let postmaster = pid.and_then(|pid| Process::of(pid.cast_signed()));
        postmaster.inspect(|postmaster| shm.write_postmaster(*postmaster));
        channel.send_modify(|channel| channel.postmaster = postmaster);
        if postmaster.is_none() {
            continue;
        }
        channel.borrow().guard.as_deref().inspect(|guard| wake_guard(guard));
        // A symbolic link may have been created or changed since the last postmaster started.
        let configured = data_dir.clone();
        let resolving = tokio::task::spawn_blocking(move || real_path::resolve(&configured));
        if let Ok(Ok(real)) = tokio::time::timeout(RESOLVE_TIMEOUT, resolving).await {
            channel.send_modify(|channel| channel.data_dir = real);
        }
    }
}
