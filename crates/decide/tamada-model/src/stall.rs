//! What the agent waits for when a disk or the server makes no progress. The core decides when that is a stall.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// The state that a member publishes in place of `running` while it is stalled.
pub const STALLED_STATE: &str = "stalled";

/// This many crashes in a row are a loop.
pub const CRASH_LOOP: u32 = 5;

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
    /// A login, while the server fails all of them for a reason of its own. Without an error, they hang.
    Login {
        error: Option<String>,
        restart_may_help: bool,
        preload: Option<Preload>,
        /// Only the logins to one damaged database fail, and a standby admits them.
        is_one_database: bool,
        since_last: Duration,
    },
    /// A server that stays up, after a loop of starts and crashes. `cause` is from PostgreSQL's log.
    Uptime {
        crashes: u32,
        since_last: Duration,
        cause: Option<String>,
    },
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

/// The setting that makes each session load the library that PostgreSQL's error names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Preload {
    pub parameter: String,
    /// A command such as `ALTER ROLE ALL`, or the name of a file.
    pub set_by: String,
    /// Only a primary can change it.
    pub is_in_catalog: bool,
}

impl Awaited {
    /// Whether the cause may lie in the data, the configuration or the clients, which another leader would have too.
    pub fn may_replicate(&self) -> bool {
        self.since_last().is_some()
    }

    /// How long ago such a fault last showed itself.
    pub fn since_last(&self) -> Option<Duration> {
        let (Awaited::Login { since_last, .. } | Awaited::Uptime { since_last, .. }) = self else { return None };
        Some(*since_last)
    }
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
            Awaited::Login { error: Some(error), is_one_database: true, .. } => {
                write!(f, "every login to a database in use fails: {error}")
            }
            Awaited::Login { error: Some(error), .. } => write!(f, "every login fails: {error}"),
            Awaited::Login { error: None, .. } => f.write_str("every login hangs inside PostgreSQL"),
            Awaited::Uptime { crashes, cause, .. } => {
                write!(f, "PostgreSQL has crashed {crashes} times in a row")?;
                cause.iter().try_for_each(|cause| write!(f, ": {cause}"))
            }
            Awaited::Resumption { process, pid } => write!(f, "the {process} (pid {pid}) is stopped"),
            Awaited::Exit { pid } => write!(f, "PostgreSQL's process {pid} was killed and still waits in the kernel"),
        }
    }
}

/// What a member's logins to the application's databases have shown. A database is given by its OID.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DatabaseLogins {
    /// It refuses logins here, because it is damaged.
    pub damaged: Option<u32>,
    /// It is damaged on the leader, and admits logins here.
    pub intact: Option<u32>,
}

/// Whether this error of PostgreSQL shows damaged or missing data. A missing library has the same code as a missing
/// table, so the message must name a file of the data. Such a path is the same in every language.
pub fn proves_damage(sqlstate: &str, message: &str) -> bool {
    let mut words = message.split(|c: char| !c.is_ascii_alphanumeric() && !"/_.-".contains(c));
    let is_data = |word: &str| ["base/", "global/", "pg_tblspc/"].iter().any(|path| word.starts_with(path));
    matches!(sqlstate, "XX001" | "XX002")
        || matches!(sqlstate, "58P01" | "58030" | "42501" | "22023" | "3D000" | "XX000") && words.any(is_data)
}

/// Why logins fail or wait, if neither a restart nor a failover is the cure.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LoginObstacle {
    Connections,
    Lock,
    Authentication,
    /// Load, or a lack of memory or file descriptors.
    Slow,
    Password,
    NotAdmitted,
    /// The agent's database is missing, or allows no connections.
    Database,
    /// Another fault of the agent's database or role, or an obstacle that only a later version knows.
    #[serde(other)]
    Other,
}

impl LoginObstacle {
    /// `None` if the error is the server's own.
    pub fn of_error(sqlstate: &str, message: &str) -> Option<Self> {
        // Reads the C library's errors, which PostgreSQL reports as internal ones if a call such as `pipe` fails.
        let is_shortage = ["Too many open files", "Cannot allocate memory"].iter().any(|text| message.contains(text));
        Some(match (sqlstate.get(..2).unwrap_or_default(), sqlstate) {
            ("58" | "XX", _) if is_shortage => Self::Slow,
            // A system error, an internal error, a full disk.
            ("58" | "XX", _) | (_, "53100") => return None,
            // A file's permissions and a missing `PG_VERSION` share their codes with a client's mistakes.
            (_, "42501" | "22023") if ["base/", "global/", "pg_tblspc/"].iter().any(|path| message.contains(path)) => {
                return None;
            }
            (_, "53300") => Self::Connections,
            ("53" | "57" | "40", _) => Self::Slow,
            (_, "28P01") => Self::Password,
            ("28", _) => Self::NotAdmitted,
            (_, "3D000" | "55000") => Self::Database,
            (_, _) => Self::Other,
        })
    }
}

#[test]
fn a_shortage_is_no_fault_of_the_server() {
    let of_internal_error = |message| LoginObstacle::of_error("XX000", message);
    assert_eq!(of_internal_error("epoll_create1 failed: Too many open files in system"), Some(LoginObstacle::Slow));
    assert_eq!(of_internal_error("cache lookup failed for relation 1259"), None);
}

#[test]
fn only_an_error_about_the_data_proves_damage() {
    assert!(proves_damage("XX001", "invalid page in block 0"));
    assert!(proves_damage("58P01", "konnte Datei »base/16384/2601« nicht öffnen"));
    assert!(proves_damage("42501", "could not open file \"pg_tblspc/16390/PG_17_202406281/16384/1259\""));
    assert!(!proves_damage("58P01", "could not access file \"/opt/database/1/plugin\""));
    assert!(!proves_damage("53100", "could not extend file \"base/16384/2601\""));
    assert!(!proves_damage("53000", "could not open file \"base/16384/2601\": Too many open files"));
    assert!(!proves_damage("3D000", "database \"base\" does not exist"));
}
