//! Watches a program that the agent runs.

use std::time::Duration;

use tamada_model::Wait;

use crate::Postgres;
use crate::process::activity::Work;

/// Each sample scans the process table, and a copy may run for hours.
const INTERVAL: Duration = Duration::from_millis(500);
/// For a program that the watch only reports, and that may never end.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

impl Postgres {
    /// Returns when the program and its descendants have made no progress within the limit, with what was waited for.
    pub(crate) async fn program_stalls(&self, pid: i32, wait: Wait) -> String {
        let mut watch = self.watch(wait);
        // A command that handles one WAL file and keeps printing is retrying.
        let work = if matches!(wait, Wait::Archiver | Wait::KeptWal) { Work::Server } else { Work::Program };
        while !watch.is_overdue() {
            tokio::time::sleep(if wait == Wait::Callback { REPORT_INTERVAL } else { INTERVAL }).await;
            let mut processes = self.sample(pid).await;
            if wait == Wait::PostBootstrap {
                processes.extend(self.sample_server().await.into_iter().filter(|process| process.purpose().is_some()));
            }
            watch.observe(&processes, work);
            if wait == Wait::SourceCheckpoint && self.progress().is_some_and(|progress| progress.bytes.is_some()) {
                watch.set_wait(Wait::Copy);
            }
        }
        watch.expire()
    }
}
