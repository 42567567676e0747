//! Watches a file operation of a job. Removing a large data directory, or copying a backlog of WAL, has no fixed length.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tamada_model::{PostgresConfig, Wait};
use tamada_process::disk::{self, Output, Work};
use tamada_process::table;

use super::Watches;
use crate::PgError;

const INTERVAL: Duration = Duration::from_secs(1);

impl Watches {
    /// Runs `work` on a thread of its own, and waits for as long as that thread runs now and then.
    pub(crate) async fn await_files(&self, config: &PostgresConfig, work: Work) -> Result<Output, PgError> {
        let thread = Arc::new(OnceLock::new());
        let own = Arc::clone(&thread);
        let work = move || {
            own.get_or_init(|| rustix::thread::gettid().as_raw_pid());
            work()
        };
        let stalled = async {
            tokio::time::sleep(INTERVAL).await;
            let mut watch = self.begin(Wait::Files, config.progress_timeout);
            watch.set_waits_for(format!("the disk of {}", config.data_dir.display()));
            let mut before = None;
            while !watch.is_overdue() {
                let now = thread.get().and_then(|thread| table::context_switches(*thread));
                if std::mem::replace(&mut before, now) != now {
                    watch.record_progress();
                }
                tokio::time::sleep(INTERVAL).await;
            }
            PgError::Stalled(watch.expire())
        };
        tokio::select! {
            done = disk::run(Duration::MAX, work) => Ok(done?),
            error = stalled => Err(error),
        }
    }
}
