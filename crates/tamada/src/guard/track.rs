//! Keeps the guard informed of the running postmaster, and of where `data_dir` leads now.

use std::path::PathBuf;
use std::time::Duration;

use tamada_postgres::Postgres;
use tokio::sync::watch;

use super::board::Board;
use super::keep::Post;
use super::office::ring;
use super::process::Process;
use crate::real_path;

/// A file system that takes longer to resolve one path hangs.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Never returns. `data_dir` is the configured path, with its symbolic links.
pub async fn track_postmaster(postgres: Postgres, data_dir: PathBuf, memory: Board, post: watch::Sender<Post>) {
    let mut pid = None;
    loop {
        pid = postgres.postmaster_other_than(pid).await;
        let postmaster = pid.and_then(|pid| Process::of(pid.cast_signed()));
        postmaster.inspect(|postmaster| memory.write_postmaster(*postmaster));
        post.send_modify(|post| post.postmaster = postmaster);
        if postmaster.is_none() {
            continue;
        }
        post.borrow().guard.as_deref().inspect(|guard| ring(guard));
        // A symbolic link may have been created or changed since the last postmaster started.
        let configured = data_dir.clone();
        let resolving = tokio::task::spawn_blocking(move || real_path::resolve(&configured));
        if let Ok(Ok(real)) = tokio::time::timeout(RESOLVE_TIMEOUT, resolving).await {
            post.send_modify(|post| post.data_dir = real);
        }
    }
}
