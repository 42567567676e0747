//! What the agent waits for when a disk or the server makes no progress. The core decides when that is a stall.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// The state that a member publishes in place of `running` while it is stalled.
pub const STALLED_STATE: &str = "stalled";

/// A check of a disk or of the server that has not succeeded yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Overdue {
    pub awaited: Awaited,
    /// For how long there has been no progress, neither of the check nor of what it queues behind.
    pub waited: Duration,
}

/// `Display` gives a clause without the duration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Awaited {
    /// A flushed write to the file system of this directory.
    Flush(PathBuf),
    Read(PathBuf),
    /// A file system that answers with an I/O error, or has turned read-only.
    Recovery {
        directory: PathBuf,
        error: String,
    },
    /// Any answer to a new connection, a refusal included.
    Connection,
    /// A process that a signal or a debugger has stopped.
    Resumption {
        process: &'static str,
        pid: i32,
    },
    /// A killed process in uninterruptible sleep. It runs no more code, but the write that it waits for may complete.
    Exit {
        pid: i32,
    },
}

impl fmt::Display for Awaited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Awaited::Flush(directory) => write!(f, "a write to {} does not complete", directory.display()),
            Awaited::Read(directory) => write!(f, "a read from {} does not complete", directory.display()),
            Awaited::Recovery { directory, error } => {
                write!(f, "the file system of {} fails: {error}", directory.display())
            }
            Awaited::Connection => f.write_str("the postmaster does not answer a new connection"),
            Awaited::Resumption { process, pid } => write!(f, "the {process} (pid {pid}) is stopped"),
            Awaited::Exit { pid } => write!(f, "PostgreSQL's process {pid} was killed and still waits in the kernel"),
        }
    }
}
