//! The crate's errors, grouped by what the caller does about them: retry later, report to the operator, or stop because
//! the job was cancelled.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tamada_model::PgMajor;
use tamada_net::error_chain;
use tamada_pg_client::{ClientError, INVALID_PASSWORD};
use tamada_process::child::ChildError;
use tamada_process::disk::DiskError;

/// An operation on PostgreSQL, its programs or its files failed.
#[derive(Debug, thiserror::Error)]
pub enum PgError {
    /// The connection could not be opened, or broke. Retry later.
    #[error("PostgreSQL at {at} cannot be reached: {why}")]
    Unreachable { at: String, why: String },
    /// The server rejects connections for now, because it is starting up or shutting down.
    #[error("PostgreSQL at {at} accepts no connections: {why}")]
    Rejecting { at: String, why: String },
    /// The server is there, but TLS or authentication cannot be completed as configured. The operator has to act.
    #[error("connection to PostgreSQL at {at} failed: {why}")]
    ConnectionFailed { at: String, why: String, is_wrong_password: bool },
    #[error("timed out after {:.1} s", .0.as_secs_f64())]
    TimedOut(Duration),
    /// A step made no progress within its limit. The message says what it waited for.
    #[error("{0}")]
    Stalled(String),
    /// The server returned an SQL error.
    #[error("{message} (SQLSTATE {sqlstate})")]
    Refused { sqlstate: String, message: String },
    #[error("{what} {path:?}")]
    File {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{tool} could not be run")]
    NotRun {
        tool: String,
        #[source]
        source: io::Error,
    },
    #[error("{tool} exited with code={code}: {detail}")]
    Exited { tool: String, code: String, detail: String },
    /// The operation is impossible in the current configuration or state; the message says why.
    #[error("{0}")]
    Misconfigured(String),
    /// The postmaster exited before it accepted connections. `quote` is its `FATAL` message, and `changed` names the
    /// parameters and files that differ from the last successful start.
    #[error("PostgreSQL exited during startup{}", start_details(.quote.as_deref(), .changed))]
    StartFailed { quote: Option<String>, changed: Vec<String> },
    /// The slot advanced while its files were read. A retry may succeed.
    #[error("replication slot {0} advanced while it was being copied")]
    SlotMoved(String),
    #[error("cannot start a thread for file operations")]
    Thread(#[source] io::Error),
    #[error("cancelled")]
    Cancelled,
}

impl From<ClientError> for PgError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Unreachable { at, why } => Self::Unreachable { at, why },
            ClientError::Rejecting { at, why } => Self::Rejecting { at, why },
            ClientError::ConnectionFailed { at, why, is_wrong_password } => {
                Self::ConnectionFailed { at, why, is_wrong_password }
            }
            ClientError::TimedOut(timeout) => Self::TimedOut(timeout),
            ClientError::Refused { sqlstate, message } => Self::Refused { sqlstate, message },
            ClientError::Invalid(why) => Self::Misconfigured(why),
            ClientError::Thread(source) => Self::Thread(source),
        }
    }
}

impl From<ChildError> for PgError {
    fn from(error: ChildError) -> Self {
        match error {
            ChildError::NotRun { tool, source } => Self::NotRun { tool, source },
            ChildError::TimedOut(timeout) => Self::TimedOut(timeout),
            ChildError::Stalled(waited) => Self::Stalled(waited),
            ChildError::Cancelled => Self::Cancelled,
        }
    }
}

impl From<DiskError> for PgError {
    fn from(error: DiskError) -> Self {
        match error {
            DiskError::TimedOut(timeout) => Self::TimedOut(timeout),
            DiskError::Thread(source) => Self::Thread(source),
            DiskError::Cancelled => Self::Cancelled,
        }
    }
}

fn start_details(quote: Option<&str>, changed: &[String]) -> String {
    let cause = quote.map_or("; see its log for the cause".to_owned(), |quote| format!(": {quote}"));
    match changed {
        [] => cause,
        names => format!("{cause} (changed since the last successful start: {})", names.join(", ")),
    }
}

impl PgError {
    /// A program reported success without its usual output, as an empty file does.
    pub(crate) fn broken_program(program: &std::path::Path, printed: &str) -> Self {
        Self::Misconfigured(format!("{} printed {printed}; reinstall that program", program.display()))
    }

    pub(crate) fn file(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> PgError {
        let path = path.to_owned();
        move |source| PgError::File { what, path, source }
    }

    /// Whether a statement that only takes a transaction ID was refused to avoid a wraparound.
    pub(crate) fn is_wraparound(&self) -> bool {
        matches!(self, PgError::Refused { sqlstate, .. } if sqlstate == "54000")
    }

    /// Whether the server's error shows that files of the data are damaged or missing.
    pub fn proves_damage(&self) -> bool {
        let PgError::Refused { sqlstate, message } = self else { return false };
        // Before PostgreSQL 17 that message, which is not translated, has no code of its own.
        tamada_model::proves_damage(sqlstate, message) || message.starts_with("could not open critical system index")
    }

    /// Whether the server has refused the password, with TLS or without.
    pub fn is_wrong_password(&self) -> bool {
        matches!(self, Self::ConnectionFailed { is_wrong_password: true, .. }) || self.has_sqlstate(&[INVALID_PASSWORD])
    }

    /// The error and its causes on one line.
    pub fn with_causes(&self) -> String {
        error_chain::chain(self)
    }
}

/// Why the agent cannot manage this PostgreSQL at all. Each message says what to do. Nothing has been changed on disk.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error(
        "PostgreSQL refuses to run as root: start the agent as the user that owns the data directory, usually `postgres`."
    )]
    RunsAsRoot,
    #[error(
        "{missing} not found in {place}: install the PostgreSQL server package or set postgresql.bin_dir to the \
         directory that holds its programs."
    )]
    ProgramsMissing { missing: String, place: String },
    #[error("cannot get the version of {program} ({answer}): check postgresql.bin_dir and postgresql.bin_name.")]
    ProgramBroken { program: String, answer: String },
    #[error(
        "{data_dir:?} was created by PostgreSQL {data}, but the programs in {place} are version {programs}: set \
         postgresql.bin_dir to version {data}'s programs, or upgrade the data directory with pg_upgrade."
    )]
    WrongVersion { data_dir: PathBuf, data: PgMajor, place: String, programs: PgMajor },
    #[error("PostgreSQL {programs} is too old: version 13 or newer is needed; set postgresql.bin_dir accordingly.")]
    TooOld { programs: PgMajor },
    #[error("postgresql.data_dir {0:?} is not a directory: remove what is there or choose another path.")]
    NotADirectory(PathBuf),
    #[error(
        "{data_dir:?} belongs to uid {owner}, but the agent runs as uid {we}. Is its volume mounted? If so, start the \
         agent as that user or run `chown -R {we} {}`.", data_dir.display()
    )]
    WrongOwner { data_dir: PathBuf, owner: u32, we: u32 },
    #[error(
        "{data_dir:?} has mode {mode:04o}, and PostgreSQL starts only with 0700 or 0750: run `chmod 0700 {}`.",
        data_dir.display()
    )]
    WrongMode { data_dir: PathBuf, mode: u32 },
    #[error(
        "{data_dir:?} does not exist and cannot be created in {parent:?} ({why}). Is its volume mounted? If so, create \
         the directory, owned by the agent's user, or choose another postgresql.data_dir."
    )]
    CannotCreate { data_dir: PathBuf, parent: PathBuf, why: String },
    #[error("cannot access {path:?} ({why}): check the permissions of the directories above it.")]
    CannotAccess { path: PathBuf, why: String },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_same_text<E: std::error::Error + Into<PgError> + 'static>(errors: impl IntoIterator<Item = E>) {
        for error in errors {
            let text = error_chain::chain(&error);
            assert_eq!(error.into().with_causes(), text);
        }
    }

    /// The variants are flat, so that one pattern matches a timeout of any origin. Their texts therefore exist twice.
    #[test]
    fn an_error_of_another_crate_keeps_its_text() {
        let (at, why, cause) = (|| "db:5432".to_owned(), || "why".to_owned(), || io::Error::other("cause"));
        let timeout = Duration::from_millis(1250);
        assert_same_text([
            ClientError::Unreachable { at: at(), why: why() },
            ClientError::Rejecting { at: at(), why: why() },
            ClientError::ConnectionFailed { at: at(), why: why(), is_wrong_password: false },
            ClientError::TimedOut(timeout),
            ClientError::Refused { sqlstate: "28000".to_owned(), message: why() },
            ClientError::Invalid(why()),
            ClientError::Thread(cause()),
        ]);
        assert_same_text([
            ChildError::NotRun { tool: "initdb".to_owned(), source: cause() },
            ChildError::TimedOut(timeout),
            ChildError::Stalled(why()),
            ChildError::Cancelled,
        ]);
        assert_same_text([DiskError::TimedOut(timeout), DiskError::Thread(cause()), DiskError::Cancelled]);
    }
}
