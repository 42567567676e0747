//! Runs all kinds of clients concurrently, and checks their history.
//!
//! Each voter has a pinned client, so that a partitioned voter gets requests too, and a watcher. Further clients use
//! any voter. One client holds leases, and another observes them.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tamada_raft::Client;
use tokio::task::JoinHandle;

use super::client::{KEYS, Worker};
use super::history::{Op, Record, Request, Response};
use super::lease::Leases;
use super::voters::Voters;
use super::watcher::{Watcher, seen_by_all};
use super::{linearizability, revisions};
use crate::cluster::wait;

const UNPINNED_CLIENTS: usize = 3;

pub struct Workload {
    /// Seeds the RNGs of all clients.
    seed: u64,
    record: Arc<Record>,
    watchers: Vec<Watcher>,
    leases: Leases,
    workers: usize,
    /// The tasks that end when the record is closed.
    tasks: Vec<JoinHandle<()>>,
    /// The tasks that have to be aborted.
    watching: Vec<JoinHandle<()>>,
}

/// The size of a checked history.
#[derive(Clone, Copy, Default)]
pub struct Tally {
    pub done: usize,
    pub indeterminate: usize,
    pub failed: usize,
    pub changes: usize,
    pub leases: usize,
}

impl Workload {
    pub fn start(voters: &Voters, seed: u64) -> Self {
        let record = Arc::new(Record::new());
        let leases = Leases::new(record.clone());
        let watchers: Vec<Watcher> = voters.all().map(|_| Watcher::default()).collect();
        let watch =
            |(index, watcher): (usize, &Watcher)| voters.outside.start(watcher.clone().watch(voters.client_of(index)));
        let watching = watchers.iter().enumerate().map(watch).collect();
        let holding = voters.outside.start(leases.clone().hold(voters.client(2)));
        let observing = voters.outside.start(leases.clone().observe(voters.client(0)));
        let tasks = vec![holding, observing];
        let mut workload = Self { seed, record, watchers, leases, workers: 0, tasks, watching };
        for index in voters.all() {
            workload.start_worker(voters, voters.client_of(index));
        }
        for index in 0..UNPINNED_CLIENTS {
            workload.start_worker(voters, voters.client(index));
        }
        workload
    }

    fn start_worker(&mut self, voters: &Voters, store: Client) {
        let worker = self.worker(store);
        self.tasks.push(voters.outside.start(worker.work()));
    }

    fn worker(&mut self, store: Client) -> Worker {
        self.workers += 1;
        Worker::new(self.workers, store, self.record.clone(), self.seed)
    }

    /// Waits until this many writes that are sent from now on are acknowledged.
    pub fn wait_for_writes(&self, writes: usize) {
        let since = self.record.now();
        wait("writes are acknowledged", || (self.record.acknowledged_since(since) >= writes).then_some(()));
    }

    /// Waits for `time`, and returns the number of writes that were sent and acknowledged meanwhile.
    pub fn acknowledged_in(&self, time: Duration) -> usize {
        let since = self.record.now();
        wait("time passes", || (self.record.now() > since + time).then_some(()));
        self.record.acknowledged_since(since)
    }

    /// Stops the clients and checks the history. All voters must be running and connected.
    pub fn check(mut self, voters: &Voters) -> Tally {
        voters.wait_for_healthy();
        self.record.close();
        for task in std::mem::take(&mut self.tasks) {
            wait("a client stops", || task.is_finished().then_some(()));
            voters.outside.block_on(task).expect("no client panicked");
        }
        let newest = self.final_round(voters);
        let is_there = |watcher: &Watcher| watcher.reached() >= newest;
        wait("all watchers see the last change", || self.watchers.iter().all(is_there).then_some(()));
        self.watching.iter().for_each(JoinHandle::abort);
        voters.wait_for_agreement(newest);
        self.verdict().unwrap_or_else(|why| panic!("seed {}: {why}", self.seed))
    }

    /// Writes and reads every key once more, and returns the revision of the last write.
    fn final_round(&mut self, voters: &Voters) -> u64 {
        let mut worker = self.worker(voters.client(0));
        voters.outside.block_on(async move {
            for key in 0..KEYS {
                worker.retry_until_done(key, |_| Request::Get).await;
                worker.retry_until_done(key, |worker| Request::Put(worker.next_value())).await;
                worker.retry_until_done(key, |_| Request::Get).await;
            }
            worker.newest()
        })
    }

    fn verdict(&self) -> Result<Tally, String> {
        let (ops, seen) = (self.record.ops(), seen_by_all(&self.watchers)?);
        revisions::check(&ops, &seen)?;
        for key in 0..KEYS {
            let of_key: Vec<Op> = ops.iter().filter(|op| op.key == key).copied().collect();
            linearizability::check(&of_key)?;
        }
        let ended = |how: fn(&Response) -> bool| ops.iter().filter(|op| how(&op.response)).count();
        Ok(Tally {
            done: ended(|end| matches!(end, Response::Done { .. })),
            indeterminate: ended(|end| matches!(end, Response::Indeterminate)),
            failed: ended(|end| matches!(end, Response::Failed)),
            changes: seen.len(),
            leases: self.leases.check()?,
        })
    }
}

impl Tally {
    pub fn and(self, other: Self) -> Self {
        Self {
            done: self.done + other.done,
            indeterminate: self.indeterminate + other.indeterminate,
            failed: self.failed + other.failed,
            changes: self.changes + other.changes,
            leases: self.leases + other.leases,
        }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { done, indeterminate, failed, changes, leases } = self;
        write!(
            f,
            "{done} operations done, {indeterminate} indeterminate, {failed} failed; {changes} changes seen, {leases} leases"
        )
    }
}
