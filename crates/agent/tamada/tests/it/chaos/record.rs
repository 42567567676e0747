//! The record of the clients' writes and their outcomes.
//!
//! Each row number is written once, so it identifies its write. All times are monotonic, and count from the creation of
//! the record.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::history::{Histories, History};

/// The member that acknowledged a row, and its WAL position at the insert.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Writer {
    pub member: usize,
    pub timeline: u32,
    pub lsn: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Acknowledged {
        at: Duration,
        by: Writer,
    },
    /// The write may have committed, may commit later, or may never commit.
    Unknown,
    /// The server reported that the write was rolled back.
    Refused,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Write {
    pub row: u64,
    pub sent_at: Duration,
    pub outcome: Outcome,
}

impl Write {
    /// When and by which member the write was acknowledged.
    pub fn acknowledged(&self) -> Option<(Duration, Writer)> {
        match self.outcome {
            Outcome::Acknowledged { at, by } => Some((at, by)),
            Outcome::Unknown | Outcome::Refused => None,
        }
    }
}

pub struct Record {
    start: Instant,
    is_over: AtomicBool,
    writes: Mutex<Vec<Write>>,
    histories: Mutex<BTreeSet<History>>,
}

/// The index of a write in the record.
pub struct PendingWrite(usize);

impl Record {
    pub fn new() -> Self {
        Self {
            start: Instant::now(),
            is_over: AtomicBool::new(false),
            writes: Mutex::default(),
            histories: Mutex::default(),
        }
    }

    pub fn add_history(&self, history: History) {
        self.histories.lock().unwrap_or_else(PoisonError::into_inner).insert(history);
    }

    /// `last` is the history of the final primary.
    pub fn histories(&self, last: History) -> Histories {
        Histories { written: self.histories.lock().unwrap_or_else(PoisonError::into_inner).clone(), last }
    }

    pub fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Must be called before the write is sent. Its outcome is unknown until it is updated.
    pub fn begin_write(&self, row: u64) -> PendingWrite {
        let sent_at = self.now();
        let mut writes = self.lock();
        writes.push(Write { row, sent_at, outcome: Outcome::Unknown });
        PendingWrite(writes.len() - 1)
    }

    pub fn acknowledge(&self, PendingWrite(index): &PendingWrite, by: Writer) {
        let at = self.now();
        self.lock()[*index].outcome = Outcome::Acknowledged { at, by };
    }

    pub fn refuse(&self, PendingWrite(index): &PendingWrite) {
        self.lock()[*index].outcome = Outcome::Refused;
    }

    /// The number of acknowledged writes that were sent after `since`.
    pub fn acknowledged_since(&self, since: Duration) -> usize {
        let writes = self.lock();
        writes.iter().filter(|write| write.sent_at >= since && write.acknowledged().is_some()).count()
    }

    pub fn first_acknowledged_since(&self, since: Duration) -> Option<Duration> {
        let writes = self.lock();
        let asked_since = writes.iter().filter(|write| write.sent_at >= since);
        asked_since.filter_map(|write| write.acknowledged().map(|(at, _)| at)).min()
    }

    /// The member that sent the last acknowledgement.
    pub fn last_writer(&self) -> Option<usize> {
        let writes = self.lock();
        writes.iter().filter_map(Write::acknowledged).max_by_key(|(at, _)| *at).map(|(_, by)| by.member)
    }

    /// Marks rows as lost and reported, so that later rounds do not expect them.
    pub fn accept_loss(&self, lost: &[u64]) {
        let mut writes = self.lock();
        writes.iter_mut().filter(|write| lost.contains(&write.row)).for_each(|write| write.outcome = Outcome::Unknown);
    }

    pub fn open(&self) {
        self.is_over.store(false, Ordering::Relaxed);
    }

    /// Tells the clients to stop.
    pub fn close(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    pub fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    pub fn writes(&self) -> Vec<Write> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Write>> {
        self.writes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
