//! File work that may hang.
//!
//! A volume whose server is gone does not fail, it waits. So whatever touches the data directory runs on a thread of its own,
//! and we wait for it only so long. A look that hangs keeps its thread, which is why there is never more than one of them:
//! the next look waits for the same permit and hears the same silence.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot};

use crate::PgError;

pub(crate) struct Disk {
    /// Looks, one at a time.
    pub probes: ThreadLimit,
    /// What a job asks again and again until it is so.
    pub polls: ThreadLimit,
    /// Work that each pass may begin anew.
    pub cycle_work: ThreadLimit,
}

/// For so many threads at most: what is repeated while a volume hangs must not fill the host with them.
pub(crate) struct ThreadLimit(Arc<Semaphore>);

impl Default for Disk {
    fn default() -> Self {
        let limit = |count| ThreadLimit(Arc::new(Semaphore::new(count)));
        Self { probes: limit(1), polls: limit(1), cycle_work: limit(4) }
    }
}

impl Disk {
    /// A job's work on files. Of these there is one at a time, which waits for nobody else's.
    pub async fn run<T: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PgError> {
        tokio::time::timeout(timeout, run_on_new_thread(work)).await.unwrap_or(Err(PgError::TimedOut(timeout)))
    }
}

impl ThreadLimit {
    /// `Err` when the disk does not answer in time.
    pub async fn run<T: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PgError> {
        let limit = Arc::clone(&self.0);
        let work = async move {
            let permit = limit.acquire_owned().await;
            run_on_new_thread(move || {
                // Given back when the work ends, even if nobody waits for it any more.
                let _permit = permit;
                work()
            })
            .await
        };
        tokio::time::timeout(timeout, work).await.unwrap_or(Err(PgError::TimedOut(timeout)))
    }
}

/// 1. The store and the name server are silent. The members are asked whether we may lead on, by their host names.
/// 2. Each look-up hangs, and keeps one of the runtime's few threads for blocking work.
/// 3. The store is back; a look at the disk finds no thread. A healthy primary is stopped, because its data "cannot be read".
///
/// Therefore those threads are not ours. One of our own takes some 30 microseconds to begin.
async fn run_on_new_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, PgError> {
    let (done, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("disk".into()).stack_size(256 * 1024);
    // Nobody may wait for it any more.
    let spawned = thread.spawn(move || drop(done.send(catch_unwind(AssertUnwindSafe(work)))));
    spawned.map_err(PgError::Thread)?;
    match result.await {
        Ok(Ok(result)) => Ok(result),
        Ok(Err(panic)) => std::panic::resume_unwind(panic),
        Err(_) => Err(PgError::Cancelled),
    }
}
