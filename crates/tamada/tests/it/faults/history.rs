//! What the clients of a test did, and what they were told.
//!
//! Every value is written once in a test, so that whoever reads it knows which write it comes from. All instants are of
//! one clock that never steps, counted from the beginning of the test.

use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tamada_raft::Revision;

/// What a key held: a value, and the revision at which it got it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub value: u64,
    pub modified: Revision,
}

/// What a client asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Request {
    Get,
    /// A get that may lag, but not behind this revision.
    GetStale(Revision),
    Put(u64),
    /// A put, if the key was modified last at this revision (0: if there is no such key).
    Swap {
        expected: Revision,
        value: u64,
    },
    Delete,
}

/// What the client was told.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Response {
    /// What the key held before, what it holds now, and the store's revision after that.
    Done { before: Option<Entry>, after: Option<Entry>, revision: Revision },
    /// It may have happened, or may happen at any time later, or never.
    Indeterminate,
    /// It has not happened, and never will.
    Failed,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Op {
    pub client: usize,
    pub key: usize,
    pub request: Request,
    pub sent_at: Duration,
    pub ended_at: Duration,
    pub response: Response,
}

impl Op {
    /// The value that it writes, if it writes one.
    pub fn value(&self) -> Option<u64> {
        match self.request {
            Request::Put(value) | Request::Swap { value, .. } => Some(value),
            Request::Get | Request::GetStale(_) | Request::Delete => None,
        }
    }

    pub fn is_done(&self) -> bool {
        match self.response {
            Response::Done { .. } => true,
            Response::Indeterminate | Response::Failed => false,
        }
    }

    /// It certainly changed something.
    pub fn changed(&self) -> bool {
        match self.response {
            Response::Done { before, after, .. } => before != after,
            Response::Indeterminate | Response::Failed => false,
        }
    }

    pub fn is_acknowledged_write(&self) -> bool {
        match self.request {
            Request::Put(_) | Request::Swap { .. } | Request::Delete => self.is_done(),
            Request::Get | Request::GetStale(_) => false,
        }
    }
}

/// The operations of all clients, as they end.
pub struct Record {
    start: Instant,
    ops: Mutex<Vec<Op>>,
    over: AtomicBool,
}

impl Record {
    pub fn new() -> Self {
        Self { start: Instant::now(), ops: Mutex::default(), over: AtomicBool::new(false) }
    }

    pub fn now(&self) -> Duration {
        self.start.elapsed()
    }

    pub fn add(&self, op: Op) {
        self.ops.lock().expect("nobody panics with it").push(op);
    }

    /// Nobody shall begin anything more.
    pub fn close(&self) {
        self.over.store(true, Ordering::Relaxed);
    }

    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    pub fn ops(&self) -> Vec<Op> {
        self.ops.lock().expect("nobody panics with it").clone()
    }

    /// How many writes were acknowledged that had been asked for at this instant or later.
    pub fn acknowledged_since(&self, since: Duration) -> usize {
        let ops = self.ops.lock().expect("nobody panics with it");
        ops.iter().rev().filter(|op| op.sent_at >= since && op.is_acknowledged_write()).count()
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.value, self.modified)
    }
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sent_at, ended_at) = (self.sent_at.as_secs_f64(), self.ended_at.as_secs_f64());
        write!(
            f,
            "{sent_at:.6}–{ended_at:.6} client {} key {} {:?}: {:?}",
            self.client, self.key, self.request, self.response
        )
    }
}
