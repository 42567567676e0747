//! Watches a program that the agent runs.

use std::time::Duration;

use tamada_model::Wait;
use tamada_process::activity::{Activity, Work};

use super::Waits;

/// Each sample scans the process table, and a copy may run for hours.
const INTERVAL: Duration = Duration::from_millis(500);
/// For a program that the watch only reports, and that may never end.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

impl Waits {
    /// Returns when the program and its descendants have made no progress within the limit, with what was waited for.
    pub(crate) async fn program_stalls(&self, pid: i32, wait: Wait) -> String {
        self.processes_stall(wait, || async {
            let mut processes = without_wal_streamer(&self.sample(pid).await);
            if wait == Wait::PostBootstrap {
                processes.extend(self.sample_server().await.into_iter().filter(|process| process.purpose().is_some()));
            }
            processes
        })
        .await
    }

    /// The same for any processes that do a program's work.
    pub(crate) async fn processes_stall<S: Future<Output = Vec<Activity>>>(
        &self,
        wait: Wait,
        sample: impl Fn() -> S,
    ) -> String {
        let mut watch = self.watch(wait);
        // A command that handles one WAL file and keeps printing is retrying, and an upgrade's `pg_ctl` polls a server.
        let work =
            if matches!(wait, Wait::Archiver | Wait::KeptWal | Wait::Upgrade) { Work::Server } else { Work::Program };
        while !watch.is_overdue() {
            tokio::time::sleep(if wait == Wait::Callback { REPORT_INTERVAL } else { INTERVAL }).await;
            watch.observe(&sample().await, work);
            if wait == Wait::SourceCheckpoint && self.progress().is_some_and(|progress| progress.bytes.is_some()) {
                watch.set_wait(Wait::Copy);
            }
        }
        watch.expire()
    }
}

/// `pg_basebackup` forks a child that streams WAL even while the data connection hangs. The child's work is progress
/// only at the end, when the parent waits for it.
fn without_wal_streamer(processes: &[Activity]) -> Vec<Activity> {
    let is_streamer = |child: &Activity| {
        let has_forked_it = |parent: &&Activity| parent.pid == child.parent && parent.title == child.title;
        child.title.contains(" -X stream ")
            && processes.iter().find(has_forked_it).is_some_and(|parent| !parent.may_wait_for_child())
    };
    processes.iter().filter(|process| !is_streamer(process)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_wal_streamer_counts_only_while_its_parent_waits_for_it() {
        let mut shell = tamada_process::child::command("/bin/sh".as_ref());
        shell.args(["-c", ": -X stream ; (read line); true"]).stdin(std::process::Stdio::piped());
        let shell = shell.spawn().unwrap();
        let pid = shell.id().unwrap().cast_signed();
        let counts = async {
            let mut count = 0;
            while count < 2 {
                tokio::time::sleep(Duration::from_millis(50)).await;
                count = without_wal_streamer(&Activity::of_family(pid)).len();
            }
            // A suspended parent does not wait for its child. Not every kernel shows that.
            Activity::of(pid).unwrap().signal(rustix::process::Signal::STOP);
            let is_shown = || std::fs::read(format!("/proc/{pid}/wchan")).is_ok_and(|name| name.len() > 1);
            loop {
                tokio::time::sleep(Duration::from_millis(50)).await;
                let family = Activity::of_family(pid);
                if family[0].is_suspended() && (!is_shown() || without_wal_streamer(&family) == family[..1]) {
                    break;
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(60), counts).await.unwrap();
    }
}
