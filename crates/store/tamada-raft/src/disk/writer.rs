//! The thread that writes to the store file.
//!
//! fsync can block for a long time, so it must not run on the thread that serves peers. It costs the same for one
//! change as for a hundred, so everything queued during one commit goes into the next (group commit).

use std::io;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use redb::Database;
use tamada_os::locked;
use tokio::sync::oneshot;
use tracing::warn;

use super::backend::DiskMonitor;
use super::error::{DiskError, catch_panic, closed};
use super::seen::CommitMarker;
use super::tables::{self, Change};
use crate::clock;

/// A commit takes no further jobs once it has this many bytes.
const COMMIT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A slower commit delays every write to the store, and is logged.
const SLOW: Duration = Duration::from_millis(250);

/// Limits the warnings about a disk that stays slow.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(super) type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// What follows when a job's changes are durable.
pub(super) enum Then {
    Call(Done),
    Stop(oneshot::Sender<()>),
}

type Job = (Vec<Change>, Then);

/// The channel is unbounded, but holds only a few jobs, because openraft waits for each write before it issues the
/// next.
pub(super) struct Queue {
    jobs: Sender<Job>,
    /// These go with the next job, so that they do not wake the writer.
    postponed: Mutex<Vec<Change>>,
}

impl Queue {
    pub(super) fn postpone(&self, changes: Vec<Change>) {
        locked(&self.postponed).extend(changes);
    }

    /// If the writer has stopped, the job fails with "closed".
    pub(super) fn send(&self, changes: Vec<Change>, then: Then) {
        let mut postponed = locked(&self.postponed);
        postponed.extend(changes);
        let sent = self.jobs.send((std::mem::take(&mut *postponed), then));
        drop(postponed);
        if let Err(mpsc::SendError((_, Then::Call(done)))) = sent {
            done(Err(closed()));
        }
    }
}

struct Writer {
    database: Arc<Database>,
    /// The number of the last commit.
    last: u64,
    seen: CommitMarker,
    monitor: Arc<DiskMonitor>,
    last_warning: Option<Duration>,
    /// The changes for the next commit.
    changes: Vec<Change>,
    bytes: usize,
    /// The callbacks that wait for the next commit.
    waiting: Vec<Done>,
}

pub(super) fn start(
    database: Arc<Database>,
    last: u64,
    seen: CommitMarker,
    monitor: Arc<DiskMonitor>,
) -> io::Result<Queue> {
    let (queue, jobs) = mpsc::channel();
    let writer = Writer {
        database,
        last,
        seen,
        monitor,
        last_warning: None,
        changes: Vec::new(),
        bytes: 0,
        waiting: Vec::new(),
    };
    thread::Builder::new().name("store-writer".to_owned()).spawn(move || {
        tamada_os::protection::share_priority();
        writer.run(&jobs)
    })?;
    Ok(Queue { jobs: queue, postponed: Mutex::default() })
}

/// Drops the writer, and with it the database, before it answers the stop request.
fn release(writer: Writer, stop: Option<oneshot::Sender<()>>) {
    drop(writer);
    drop(stop);
}

impl Writer {
    /// Runs until a stop request arrives, all senders are dropped, or a write fails.
    fn run(mut self, jobs: &Receiver<Job>) {
        while let Ok(job) = jobs.recv() {
            let stop = self.gather(job, jobs);
            if let Err(error) = self.commit() {
                self.fail(error);
                return release(self, stop);
            }
            if stop.is_some() {
                return release(self, stop);
            }
        }
    }

    /// Takes the queued jobs. Returns the stop request if there is one.
    fn gather(&mut self, first: Job, jobs: &Receiver<Job>) -> Option<oneshot::Sender<()>> {
        let mut next = Some(first);
        while let Some((changes, then)) = next {
            self.bytes += changes.iter().map(Change::bytes).sum::<usize>();
            self.changes.extend(changes);
            match then {
                Then::Stop(done) => return Some(done),
                Then::Call(done) => self.waiting.push(done),
            }
            next = if self.bytes < COMMIT_BYTES_MAX { jobs.try_recv().ok() } else { None };
        }
        None
    }

    fn commit(&mut self) -> Result<(), DiskError> {
        let began = clock::boottime();
        if !self.changes.is_empty() || !self.waiting.is_empty() {
            self.monitor.set_busy(Some(began));
            let written = catch_panic(|| self.write(self.last + 1));
            self.monitor.set_busy(None);
            written?;
            self.last += 1;
        }
        self.warn_if_slow(began);
        self.changes.clear();
        self.bytes = 0;
        self.waiting.drain(..).for_each(|done| done(Ok(())));
        Ok(())
    }

    fn write(&self, commit: u64) -> Result<(), DiskError> {
        // By default, redb syncs before `commit` returns.
        let transaction = self.database.begin_write()?;
        self.changes.iter().try_for_each(|change| tables::change(&transaction, change))?;
        tables::set_commit_number(&transaction, commit)?;
        transaction.commit()?;
        self.seen.note(commit)?;
        Ok(())
    }

    fn warn_if_slow(&mut self, began: Duration) {
        let now = clock::boottime();
        let took = now.saturating_sub(began);
        let is_due = self.last_warning.is_none_or(|last| now.saturating_sub(last) >= WARNING_INTERVAL);
        if took >= SLOW && is_due {
            self.last_warning = Some(now);
            warn!(took_ms = took.as_millis(), "slow fsync in the DCS's data directory");
        }
    }

    /// Fails all waiting writes and marks the disk as failed, because the changes may not be on disk.
    fn fail(&mut self, cause: DiskError) {
        self.monitor.failed(&cause);
        let error = io::Error::from(cause);
        let same = || io::Error::new(error.kind(), error.to_string());
        self.waiting.drain(..).for_each(|done| done(Err(same())));
    }
}
