//! The progress watch, which every wait in [`tamada_model::Wait`] uses.
//!
//! A step samples the processes that it waits for and passes them to its [`ProgressWatch`]. The watch keeps the time of the last
//! progress, tells the step when the limit has passed, and shows the wait to each probe, and so to `why`.
//!
//! `program.rs` watches the agent's children, `files.rs` its own file operations, `shutdown.rs` a server that stops, and
//! `recovery.rs` one that starts or is promoted. No probe waits for a sample.

mod files;
mod program;
mod recovery;
mod shutdown;
pub(crate) mod tool_run;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_model::{Awaited, Lsn, Mono, Probe, Wait, Waiting};
use tamada_os::clock::mono;
use tamada_os::locked;
use tamada_pg_client::ClientError;
use tamada_process::activity::{Activity, Work};

use crate::PgError;
use crate::connect::Connector;
use crate::disk::FileOps;
use crate::guarded::Guarded;
use crate::stall::Stalls;
use crate::supervisor::{Common, SharedConfig};
use crate::watch::tool_run::CurrentRun;
pub use recovery::StartupWatch;

/// A sample reads only `/proc`, but the title of a process that waits for a hung disk can block.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// A slow flow of bytes adds up over this time.
const FLOW_WINDOW: Duration = Duration::from_secs(2);
/// The disks make progress unless one of their checks has made none for this long.
const DISK_SILENCE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Watches {
    state: Arc<Mutex<State>>,
    /// A start or promotion outlasts its job, so its watch is kept here. It is locked before `state`.
    recovery: Mutex<Option<recovery::RecoveryProgress>>,
}

#[derive(Default)]
struct State {
    next_id: u64,
    current: BTreeMap<u64, Entry>,
    /// How many times in a row each limit has passed.
    expiries: BTreeMap<Wait, u32>,
    /// The walsenders of physical standbys at the last probe, with the flushed position. A server that is stopping
    /// cannot be asked.
    standbys: BTreeMap<i32, Lsn>,
    /// Until then a standby runs without its `restore_command`, which has hung.
    archive_suspended_until: Option<Mono>,
    /// The last segment for which a suspension was ended early.
    archive_retried_for: Option<String>,
}

struct Entry {
    wait: Wait,
    /// Empty until the first sample.
    waits_for: String,
    since: Mono,
    progressed_at: Mono,
    limit: Option<Duration>,
    kept_in: Option<PathBuf>,
}

impl Entry {
    fn waiting(&self) -> Waiting {
        let (elapsed, idle) = (mono().since(self.since), mono().since(self.progressed_at));
        let (waits_for, kept_in) = (self.waits_for.clone(), self.kept_in.clone());
        Waiting { wait: self.wait, waits_for, elapsed, idle, limit: self.limit, kept_in }
    }
}

/// One wait, for as long as this value lives.
pub(crate) struct ProgressWatch {
    state: Arc<Mutex<State>>,
    id: u64,
    progress_timeout: Duration,
    sample: Option<(Mono, Vec<Activity>)>,
    /// When the limit last passed.
    expired_at: Option<Mono>,
}

impl Watches {
    fn begin(&self, wait: Wait, progress_timeout: Duration) -> ProgressWatch {
        let (state, now) = (Arc::clone(&self.state), mono());
        let id = {
            let mut state = locked(&state);
            state.next_id += 1;
            let (id, waits_for) = (state.next_id, String::new());
            let entry = Entry { wait, waits_for, since: now, progressed_at: now, limit: None, kept_in: None };
            state.current.insert(id, entry);
            id
        };
        let watch = ProgressWatch { state, id, progress_timeout, sample: None, expired_at: None };
        watch.set_wait(wait);
        watch
    }
}

/// Watches the programs and statements that the agent waits for.
#[derive(Clone)]
pub struct Waits {
    config: SharedConfig,
    files: FileOps,
    connector: Connector,
    stalls: Stalls,
    watches: Arc<Watches>,
    /// The program that is copying or restoring the data directory.
    current_run: Guarded<CurrentRun>,
}

impl Waits {
    pub(crate) fn new(common: &Common, stalls: &Stalls) -> Self {
        Self {
            config: common.config.clone(),
            files: common.files.clone(),
            connector: common.connector.clone(),
            stalls: stalls.clone(),
            watches: Arc::clone(&common.files.watches),
            current_run: Guarded::default(),
        }
    }

    pub(crate) fn watch(&self, wait: Wait) -> ProgressWatch {
        self.watches.begin(wait, self.config.get().progress_timeout)
    }

    /// Takes note of the standbys that a probe has seen. Returns the waits in progress.
    pub(crate) fn update(&self, probe: &Probe) -> Vec<Waiting> {
        if let Some(live) = probe.live() {
            let standbys = live.replication.iter().filter(|sender| !sender.is_logical && sender.state != "backup");
            locked(&self.watches.state).standbys =
                standbys.map(|sender| (sender.pid, sender.flushed.unwrap_or_default())).collect();
        }
        let state = locked(&self.watches.state);
        // A backup holds up nothing on the member, and reports its own failure.
        let of_member = state.current.values().filter(|entry| entry.wait != Wait::Backup);
        of_member.filter(|entry| !entry.waits_for.is_empty()).map(Entry::waiting).collect()
    }

    fn standbys(&self) -> BTreeMap<i32, Lsn> {
        locked(&self.watches.state).standbys.clone()
    }

    /// Evidence of progress that no process shows.
    pub(crate) fn record_progress_of(&self, wait: Wait) {
        let mut state = locked(&self.watches.state);
        state.current.values_mut().filter(|entry| entry.wait == wait).for_each(|entry| entry.progressed_at = mono());
    }

    /// Runs a `CHECKPOINT` statement for as long as the checkpointer works.
    pub(crate) async fn await_checkpoint<T>(
        &self,
        statement: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, PgError> {
        let stalled = async {
            let mut watch = self.watch(Wait::Checkpoint);
            while !watch.is_overdue() {
                tokio::time::sleep(SAMPLE_INTERVAL).await;
                let server = self.sample_server().await;
                watch.observe(&with_programs(&server, |process| process.is("checkpointer")), Work::Server);
            }
            PgError::Stalled(watch.expire())
        };
        tokio::select! {
            done = statement => Ok(done?),
            error = stalled => Err(error),
        }
    }

    /// The postmaster first, then its descendants. Empty if they cannot be read.
    async fn sample_server(&self) -> Vec<Activity> {
        match self.connector.postmaster() {
            Some(postmaster) => self.sample(postmaster.pid).await,
            None => Vec::new(),
        }
    }

    pub(crate) async fn sample(&self, pid: i32) -> Vec<Activity> {
        let family = self.files.disk.samples.run(SAMPLE_TIMEOUT, move || Activity::of_family(pid));
        let mut family = family.await.unwrap_or_default();
        let overdue = self.stalls.overdue(None);
        if overdue.iter().all(|check| check.waited < DISK_SILENCE) {
            let is_slow = overdue.iter().any(|check| matches!(check.awaited, Awaited::Flush(_) | Awaited::Read(_)));
            family.iter_mut().for_each(|process| process.count_disk_wait_as_work(is_slow));
        }
        family
    }
}

/// The postmaster's children that match, followed by the programs that they run.
fn with_programs(server: &[Activity], matches: impl Fn(&Activity) -> bool) -> Vec<Activity> {
    let Some((postmaster, rest)) = server.split_first() else { return Vec::new() };
    let children = rest.iter().filter(|process| process.parent == postmaster.pid && matches(process));
    let mut found: Vec<Activity> = children.cloned().collect();
    // Parents come before their children.
    for process in rest {
        if found.iter().any(|parent| parent.pid == process.parent) {
            found.push(process.clone());
        }
    }
    found
}

/// `startup recovering 000000010000000000000003 (pid 7), which runs sleep (pid 9)`
fn describe(processes: &[Activity]) -> Option<String> {
    let is_root = |process: &&Activity| !processes.iter().any(|parent| parent.pid == process.parent);
    let roots: Vec<&Activity> = processes.iter().filter(is_root).collect();
    // A process that hangs in the kernel or is suspended is more likely the cause than one that waits for it.
    let mut first = *roots.iter().find(|root| root.is_suspended()).or(roots.first())?;
    let mut innermost = first;
    while let Some(child) = processes.iter().find(|child| child.parent == innermost.pid) {
        // A postmaster does not "run" its own processes, and only waits for them.
        if first.purpose().is_none() && child.purpose().is_some() && !first.is_suspended() {
            first = child;
        }
        innermost = child;
    }
    let program = if innermost.pid == first.pid { String::new() } else { format!(", which runs {innermost}") };
    let others = if roots.len() > 1 { format!(", and {} more", roots.len() - 1) } else { String::new() };
    Some(format!("{first}{program}{others}"))
}

/// What counts as this process's work, in a step that asks for `work`.
fn work_of(process: &Activity, work: Work) -> Work {
    match work {
        Work::Program if process.purpose().is_some() => Work::Server,
        // `pg_upgrade` does no I/O while it waits. Its work on a small database shows only in its own few bytes, because
        // the session and the dump end before a second sample.
        Work::Server if process.title.contains("/pg_upgrade ") => Work::Program,
        _ => work,
    }
}

impl ProgressWatch {
    fn entry<T>(&self, access: impl FnOnce(&mut Entry) -> T) -> T {
        access(locked(&self.state).current.get_mut(&self.id).expect("only the drop removes the entry"))
    }

    fn waiting(&self) -> Waiting {
        self.entry(|entry| entry.waiting())
    }

    /// The same step now waits for something else. The time without progress keeps counting.
    fn set_wait(&self, wait: Wait) {
        let expiries = locked(&self.state).expiries.get(&wait).copied().unwrap_or_default();
        self.entry(|entry| (entry.wait, entry.limit) = (wait, wait.limit(self.progress_timeout, expiries)));
    }

    pub fn kept_in(self, directory: PathBuf) -> Self {
        self.entry(|entry| entry.kept_in = Some(directory));
        self
    }

    pub fn set_waits_for(&self, text: String) {
        self.entry(|entry| entry.waits_for = text);
    }

    fn record_progress(&self) {
        self.entry(|entry| entry.progressed_at = mono());
    }

    /// Compares the processes with an earlier sample.
    pub(crate) fn observe(&mut self, processes: &[Activity], work: Work) {
        let now = mono();
        let mut is_adding_up = false;
        if let Some((at, before)) = &self.sample {
            let has_worked = |process: &Activity| {
                let work = work_of(process, work);
                process.has_worked(before.iter().find(|old| old.is_same(process)), now.since(*at), work)
            };
            match processes.iter().any(has_worked) {
                true => self.record_progress(),
                false => is_adding_up = work != Work::Program && now.since(*at) < FLOW_WINDOW,
            }
        }
        self.set_waits_for(
            describe(processes).unwrap_or_else(|| self.waiting().wait.rule().waits_for.replace('`', "")),
        );
        // After a sample that failed, the next one is compared with the one before.
        if !processes.is_empty() && !is_adding_up {
            self.sample = Some((now, processes.to_vec()));
        }
    }

    /// Whether the limit has passed since the last progress, and since it last passed.
    pub(crate) fn is_overdue(&self) -> bool {
        let waiting = self.waiting();
        let idle = self.expired_at.map_or(waiting.idle, |at| waiting.idle.min(mono().since(at)));
        Waiting { idle, ..waiting }.is_overdue()
    }

    /// The step is about to take its next step. Logs that, and returns what it has waited for.
    pub(crate) fn expire(&mut self) -> String {
        let waiting = self.waiting();
        tracing::warn!("{waiting}: {}", waiting.wait.rule().then.replace('`', ""));
        self.expired_at = Some(mono());
        *locked(&self.state).expiries.entry(waiting.wait).or_default() += 1;
        self.set_wait(waiting.wait);
        waiting.to_string()
    }
}

impl Drop for ProgressWatch {
    fn drop(&mut self) {
        let mut state = locked(&self.state);
        if let Some(entry) = state.current.remove(&self.id).filter(|_| self.expired_at.is_none()) {
            state.expiries.remove(&entry.wait);
        }
    }
}

/// A process that has done nothing.
#[cfg(test)]
fn titled(pid: i32, parent: i32, title: &str) -> Activity {
    let mut process = Activity::default();
    (process.pid, process.parent, process.title) = (pid, parent, title.to_owned());
    process
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_few_bytes_of_pg_upgrade_are_progress_and_the_polling_of_its_pg_ctl_is_not() {
        let is_progress = async |reader: usize| {
            let mut processes =
                [titled(7, 1, "/opt/pg 18/pg_upgrade --link"), titled(9, 7, "/opt/pg 18/pg_ctl -w -l /pg_upgrade.log")];
            let mut watch = Watches::default().begin(Wait::Upgrade, Duration::from_secs(60));
            watch.observe(&processes, Work::Server);
            tokio::time::sleep(Duration::from_millis(2)).await;
            processes[reader].read += 100;
            watch.observe(&processes, Work::Server);
            watch.entry(|entry| entry.progressed_at > entry.since)
        };
        assert!(is_progress(0).await);
        assert!(!is_progress(1).await);
    }
}
