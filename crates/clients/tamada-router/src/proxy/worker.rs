//! The data path's threads. Each has a single-threaded runtime, and a connection stays on one thread.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

use super::ProxyError;

/// Dropping it ends the thread and its tasks.
pub(super) struct Worker {
    handle: Handle,
    _stop: oneshot::Sender<()>,
}

impl Worker {
    fn start() -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (send_runtime, receive_runtime) = oneshot::channel::<Runtime>();
        // The thread comes first, because a runtime must not be dropped on the caller's thread if there is no other.
        std::thread::Builder::new().name("router".into()).stack_size(512 * 1024).spawn(move || {
            if let Ok(runtime) = receive_runtime.blocking_recv() {
                let _ = runtime.block_on(stopped);
            }
        })?;
        let runtime = Builder::new_current_thread().enable_io().enable_time().build()?;
        let handle = runtime.handle().clone();
        let _ = send_runtime.send(runtime);
        Ok(Self { handle, _stop: stop })
    }

    pub fn handle(&self) -> &Handle {
        &self.handle
    }
}

/// Starts workers until there are `threads` of them, and at least one.
pub(super) fn grow(workers: &mut Vec<Worker>, threads: usize) -> Result<(), ProxyError> {
    while workers.len() < threads.max(1) {
        workers.push(Worker::start().map_err(ProxyError::Thread)?);
    }
    Ok(())
}
