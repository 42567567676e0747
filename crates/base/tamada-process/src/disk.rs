//! Runs file operations that may hang, each with a timeout.
//!
//! A network volume whose server is gone blocks instead of failing. So everything that touches the data directory runs
//! on a thread of its own. A hung operation keeps its thread, so the threads are limited: the next probe waits for the
//! same permit and times out too.
//!
//! Tokio's blocking pool would not do, because it can be exhausted: when the DCS and DNS are both down, the host name
//! lookups for failsafe requests hang in it. A disk probe would then find no thread, and a healthy primary would be
//! stopped because its data seems unreadable.
//!
//! A few threads and file descriptors are kept in reserve. Releasing commits takes a write of `postgresql.conf`, and a
//! host on which commits pile up may have no task or descriptor left.

use std::any::Any;
use std::fs::File;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_os::locked;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::pool::{Pool, Size, Task};

const KEPT_THREADS: usize = 4;
const SPARE_DESCRIPTORS: usize = 8;

static POOL: Pool = Pool::new("disk", Size { least: KEPT_THREADS, kept: KEPT_THREADS, most: usize::MAX });
/// Apart from the pool, whose lock the main thread takes: a worker may lose its CPU while it opens these.
static SPARE: Mutex<Vec<File>> = Mutex::new(Vec::new());

/// Why an operation has no result.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error("timed out after {:.1} s", .0.as_secs_f64())]
    TimedOut(Duration),
    #[error("cannot start a thread for file operations")]
    Thread(#[source] io::Error),
    /// The thread has dropped the work.
    #[error("cancelled")]
    Cancelled,
}

/// Limits the number of threads, so that work which is repeated while a volume hangs cannot exhaust the host.
#[derive(Clone)]
pub struct ThreadLimit(Arc<Semaphore>);

/// The right to one thread of a [`ThreadLimit`]. Work that waits for it has no thread yet.
pub struct Turn {
    _permit: OwnedSemaphorePermit,
}

/// An operation without its type. Hundreds of operations thus share one compiled copy of the code that waits for them.
pub type Work = Box<dyn FnOnce() -> Output + Send>;

/// The result of a [`Work`].
pub struct Output(Box<dyn Any + Send>);

/// Gives `work` to `run` without its type, and the type back to its result.
pub async fn erased<T: Send + 'static, E, F: Future<Output = Result<Output, E>>>(
    work: impl FnOnce() -> T + Send + 'static,
    run: impl FnOnce(Work) -> F,
) -> Result<T, E> {
    let Output(output) = run(Box::new(move || Output(Box::new(work())))).await?;
    Ok(*output.downcast().expect("only this work has made an output for `run`"))
}

/// Runs an operation that is not repeated while it hangs, and so needs no limit on its threads.
pub fn run<T: Send + 'static>(
    timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, DiskError>> {
    erased(work, move |work| within(timeout, run_on_pool(work)))
}

impl ThreadLimit {
    pub fn new(threads: usize) -> Self {
        Self(Arc::new(Semaphore::new(threads)))
    }

    /// Fails if the disk does not respond in time.
    pub fn run<T: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, DiskError>> {
        erased(work, move |work| within(timeout, self.run_in_turn(work)))
    }

    async fn run_in_turn(&self, work: Work) -> Result<Output, DiskError> {
        run_on_pool(Box::new(self.turn().await.during(work))).await
    }

    /// Waits in line. The caller limits the wait.
    pub async fn turn(&self) -> Turn {
        Turn { _permit: Arc::clone(&self.0).acquire_owned().await.expect("the semaphore is never closed") }
    }

    /// `None` while all threads are taken.
    pub fn try_turn(&self) -> Option<Turn> {
        Arc::clone(&self.0).try_acquire_owned().ok().map(|_permit| Turn { _permit })
    }
}

impl Turn {
    /// Fails if the disk does not respond in time.
    pub fn run<T: Send + 'static>(
        self,
        timeout: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, DiskError>> {
        run(timeout, self.during(work))
    }

    /// Starts work for which the caller does not wait.
    pub fn detach(self, work: impl FnOnce() + Send + 'static) -> Result<(), DiskError> {
        spawn(Box::new(self.during(work)))
    }

    /// The turn ends when the work does, even if the caller has timed out.
    fn during<T>(self, work: impl FnOnce() -> T) -> impl FnOnce() -> T {
        move || {
            let _turn = self;
            work()
        }
    }
}

async fn within(timeout: Duration, run: impl Future<Output = Result<Output, DiskError>>) -> Result<Output, DiskError> {
    tokio::time::timeout(timeout, run).await.unwrap_or(Err(DiskError::TimedOut(timeout)))
}

fn spawn(task: Task) -> Result<(), DiskError> {
    let with_descriptors = move || {
        let _descriptors = Descriptors::make_room();
        task();
    };
    POOL.submit(Box::new(with_descriptors)).map_err(DiskError::Thread)
}

fn open_null() -> Option<File> {
    File::open("/dev/null").ok()
}

/// A task's claim on the spare descriptors.
struct Descriptors;

impl Descriptors {
    /// Closes the spare descriptors if a task could not open two files.
    fn make_room() -> Self {
        if open_null().zip(open_null()).is_none() {
            locked(&SPARE).clear();
        }
        Self
    }
}

impl Drop for Descriptors {
    /// Opens the spare descriptors again, unless another task runs, which may need them.
    fn drop(&mut self) {
        if POOL.running_tasks() == 1 {
            let mut spare = locked(&SPARE);
            let missing = SPARE_DESCRIPTORS - spare.len();
            spare.extend(std::iter::from_fn(open_null).take(missing));
        }
    }
}

async fn run_on_pool(work: Work) -> Result<Output, DiskError> {
    let (done, result) = oneshot::channel();
    // The caller may have timed out already.
    spawn(Box::new(move || drop(done.send(catch_unwind(AssertUnwindSafe(work))))))?;
    match result.await {
        Ok(Ok(result)) => Ok(result),
        Ok(Err(panic)) => std::panic::resume_unwind(panic),
        Err(_) => Err(DiskError::Cancelled),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn work_that_hangs_keeps_its_turn_after_the_timeout() {
        let (limit, short) = (ThreadLimit::new(1), Duration::from_millis(10));
        let (resume, hang) = mpsc::channel::<()>();
        assert!(matches!(limit.run(short, move || hang.recv()).await, Err(DiskError::TimedOut(_))));
        assert!(limit.try_turn().is_none());
        assert!(matches!(limit.run(short, || ()).await, Err(DiskError::TimedOut(_))));
        drop(resume);
        assert_eq!(limit.run(LONG, || 1).await.unwrap(), 1);
    }

    #[tokio::test]
    async fn detached_work_keeps_its_turn_until_it_ends() {
        let limit = ThreadLimit::new(1);
        let (resume, hang) = mpsc::channel();
        limit.turn().await.detach(move || hang.recv().unwrap()).unwrap();
        assert!(limit.try_turn().is_none());
        resume.send(()).unwrap();
        limit.run(LONG, || ()).await.unwrap();
    }
}
