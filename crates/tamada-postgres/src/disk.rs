//! Runs file operations that may hang, each with a timeout.
//!
//! A network volume whose server is gone blocks instead of failing. So everything that touches the data directory runs
//! on a thread of its own. A hung operation keeps its thread, so the threads are limited: the next probe waits for the
//! same permit and times out too.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore, oneshot};

use crate::PgError;

pub(crate) struct Disk {
    /// For probes, one at a time.
    pub probes: KeptThread,
    /// For conditions that a job polls.
    pub polls: ThreadLimit,
    /// For the progress watch, which reads only `/proc` and must not wait behind a hung file.
    pub samples: ThreadLimit,
    /// For work that every HA cycle may start again.
    pub cycle_work: ThreadLimit,
    /// For the record of the tablespace locations, whose updates must stay in order.
    pub records: ThreadLimit,
    /// For the installed programs, whose volume may hang while that of the data does not.
    pub programs: ThreadLimit,
    /// For the standbys' requests for the manifest of a major upgrade.
    pub manifest: ThreadLimit,
}

/// Limits the number of threads, so that work which is repeated while a volume hangs cannot exhaust the host.
pub(crate) struct ThreadLimit(Arc<Semaphore>);

/// One thread that is kept between operations, because creating one costs an idle agent more than its probe's reads.
#[derive(Default)]
pub(crate) struct KeptThread(Arc<Mutex<Option<mpsc::Sender<Task>>>>);

type Task = Box<dyn FnOnce() + Send>;

impl Default for Disk {
    fn default() -> Self {
        let limit = |count| ThreadLimit(Arc::new(Semaphore::new(count)));
        Self {
            probes: KeptThread::default(),
            polls: limit(1),
            samples: limit(2),
            cycle_work: limit(4),
            records: limit(1),
            programs: limit(1),
            manifest: limit(2),
        }
    }
}

impl Disk {
    /// Runs a job's file operation. It needs no permit, because only one job runs at a time.
    pub async fn run<T: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PgError> {
        tokio::time::timeout(timeout, run_on_new_thread(work)).await.unwrap_or(Err(PgError::TimedOut(timeout)))
    }
}

impl ThreadLimit {
    /// Fails if the disk does not respond in time.
    pub async fn run<T: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PgError> {
        let limit = Arc::clone(&self.0);
        let work = async move {
            let permit = limit.acquire_owned().await;
            run_on_new_thread(move || {
                // The permit is released when the work ends, even if the caller has timed out.
                let _permit = permit;
                work()
            })
            .await
        };
        tokio::time::timeout(timeout, work).await.unwrap_or(Err(PgError::TimedOut(timeout)))
    }
}

impl KeptThread {
    /// Fails if the disk does not respond in time.
    pub async fn run<T: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PgError> {
        let work = async {
            let mut turn = Arc::clone(&self.0).lock_owned().await;
            let tasks = match turn.clone() {
                Some(tasks) => tasks,
                None => {
                    let (tasks, queue) = mpsc::channel::<Task>();
                    spawn(Box::new(move || queue.into_iter().for_each(|task| task())))?;
                    turn.insert(tasks).clone()
                }
            };
            // The turn ends when the work does, even if the caller has timed out.
            let work = move || {
                let _turn = turn;
                work()
            };
            run_with(move |task| tasks.send(task).map_err(|_| PgError::Cancelled), work).await
        };
        tokio::time::timeout(timeout, work).await.unwrap_or(Err(PgError::TimedOut(timeout)))
    }
}

/// Uses a new thread instead of Tokio's blocking pool.
///
/// That pool can be exhausted: when the DCS and DNS are both down, the host name lookups for failsafe requests hang in
/// it. A disk probe would then find no thread, and a healthy primary would be stopped because its data seems
/// unreadable.
pub(crate) async fn run_on_new_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, PgError> {
    run_with(spawn, work).await
}

fn spawn(task: Task) -> Result<(), PgError> {
    std::thread::Builder::new()
        .name("disk".into())
        .stack_size(256 * 1024)
        .spawn(task)
        .map(drop)
        .map_err(PgError::Thread)
}

async fn run_with<T: Send + 'static>(
    start: impl FnOnce(Task) -> Result<(), PgError>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, PgError> {
    let (done, result) = oneshot::channel();
    // The caller may have timed out already.
    start(Box::new(move || drop(done.send(catch_unwind(AssertUnwindSafe(work))))))?;
    match result.await {
        Ok(Ok(result)) => Ok(result),
        Ok(Err(panic)) => std::panic::resume_unwind(panic),
        Err(_) => Err(PgError::Cancelled),
    }
}
