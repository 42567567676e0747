//! The client's errors, grouped by what the caller does about them.

use std::io;
use std::time::Duration;

/// The SQLSTATE of a login with a wrong or expired password.
pub const INVALID_PASSWORD: &str = "28P01";

/// A connection or a query failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The connection could not be opened, or broke. Retry later.
    #[error("PostgreSQL at {at} cannot be reached: {why}")]
    Unreachable { at: String, why: String },
    /// The server rejects connections for now, because it is starting up or shutting down.
    #[error("PostgreSQL at {at} accepts no connections: {why}")]
    Rejecting { at: String, why: String },
    /// The server is there, but TLS or authentication cannot be completed as configured. The operator has to act.
    #[error("connection to PostgreSQL at {at} failed: {why}")]
    ConnectionFailed {
        at: String,
        why: String,
        /// The attempts with and without TLS have failed differently, and one of them on the password.
        is_wrong_password: bool,
    },
    #[error("timed out after {:.1} s", .0.as_secs_f64())]
    TimedOut(Duration),
    /// The server returned an SQL error.
    #[error("{message} (SQLSTATE {sqlstate})")]
    Refused { sqlstate: String, message: String },
    /// The client cannot use a connection option or a statement; the message says why.
    #[error("{0}")]
    Invalid(String),
    #[error("cannot start a thread for file operations")]
    Thread(#[source] io::Error),
}
