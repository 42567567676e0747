//! Watches a file operation of a job. Removing a large data directory, or copying a backlog of WAL, has no fixed length.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tamada_model::Wait;

use crate::{PgError, Postgres};

const INTERVAL: Duration = Duration::from_secs(1);

impl Postgres {
    /// Runs `work` on a thread of its own, and waits for as long as that thread runs now and then.
    pub(crate) async fn await_files<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PgError> {
        let thread = Arc::new(OnceLock::<PathBuf>::new());
        let own = Arc::clone(&thread);
        let work = move || {
            own.get_or_init(|| Path::new("/proc").join(fs::read_link("/proc/thread-self").unwrap_or_default()));
            work()
        };
        let stalled = async {
            tokio::time::sleep(INTERVAL).await;
            let mut watch = self.watch(Wait::Files);
            watch.set_waits_for(format!("the disk of {}", self.data_dir().display()));
            let mut before = None;
            while !watch.is_overdue() {
                let now = thread.get().and_then(|thread| context_switches(thread));
                if std::mem::replace(&mut before, now) != now {
                    watch.record_progress();
                }
                tokio::time::sleep(INTERVAL).await;
            }
            PgError::Stalled(watch.expire())
        };
        tokio::select! {
            done = self.0.disk.run(Duration::MAX, work) => done,
            error = stalled => Err(error),
        }
    }
}

/// The kernel answers from memory.
fn context_switches(thread: &Path) -> Option<u64> {
    let status = fs::read_to_string(thread.join("status")).ok()?;
    let counts = status.lines().filter_map(|line| line.split_once("voluntary_ctxt_switches:"));
    counts.map(|(_, count)| count.trim().parse::<u64>().ok()).sum()
}
