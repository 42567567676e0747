//! The history of a test: the clients' requests and the responses.
//!
//! Each value is written once, so it identifies its write. All times are monotonic, and count from the start of the
//! test.

use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tamada_raft::Revision;

/// A key's value and its modification revision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub value: u64,
    pub modified: Revision,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Request {
    Get,
    /// A read that may be stale, but not older than this revision.
    GetStale(Revision),
    Put(u64),
    /// A put on condition that the key has this modification revision (0: the key does not exist).
    Swap {
        expected: Revision,
        value: u64,
    },
    Delete,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Response {
    /// The key's content before and after the operation, and the store's revision after it.
    Done { before: Option<Entry>, after: Option<Entry>, revision: Revision },
    /// The operation may have been applied, may be applied later, or may never be.
    Indeterminate,
    /// The operation was not applied, and never will be.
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

    /// Whether the operation certainly changed the key.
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

/// The operations of all clients, in the order in which they completed.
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
        self.ops.lock().expect("the mutex is not poisoned").push(op);
    }

    /// Tells the clients to stop.
    pub fn close(&self) {
        self.over.store(true, Ordering::Relaxed);
    }

    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    pub fn ops(&self) -> Vec<Op> {
        self.ops.lock().expect("the mutex is not poisoned").clone()
    }

    /// The number of acknowledged writes that were sent at or after `since`.
    pub fn acknowledged_since(&self, since: Duration) -> usize {
        let ops = self.ops.lock().expect("the mutex is not poisoned");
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
