//! Starts programs on a thread of its own.
//!
//! A spawn returns only when the child has had a CPU and has read its program from the disk. On a busy host that takes
//! seconds, which the thread that renews the lease does not have. The thread never ends, because a child's parent-death
//! signal follows the thread that has started it.

use std::io;
use std::sync::{Mutex, mpsc};

use tamada_os::locked;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

type Job = Box<dyn FnOnce() + Send>;

static JOBS: Mutex<Option<mpsc::Sender<Job>>> = Mutex::new(None);

/// Runs `spawn` within the caller's runtime. If the caller has given up, its result is dropped.
pub async fn run<T: Send + 'static>(spawn: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let (runtime, (done, result)) = (Handle::current(), oneshot::channel());
    submit(Box::new(move || {
        let _inside = runtime.enter();
        if !done.is_closed() {
            drop(done.send(spawn()));
        }
    }))?;
    result.await.map_err(io::Error::other)?
}

fn submit(job: Job) -> io::Result<()> {
    let mut jobs = locked(&JOBS);
    if let Some(sender) = &*jobs {
        return sender.send(job).map_err(|_| io::Error::other("the thread that starts programs has ended"));
    }
    let (sender, queue) = mpsc::channel::<Job>();
    let thread = std::thread::Builder::new().name("spawner".to_owned()).stack_size(256 * 1024);
    thread.spawn(move || [job].into_iter().chain(queue).for_each(|job| job()))?;
    *jobs = Some(sender);
    Ok(())
}
