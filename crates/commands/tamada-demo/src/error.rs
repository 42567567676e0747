//! Why the demo, or one of its commands, cannot continue.

use std::io;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum DemoError {
    #[error(
        "PostgreSQL's server programs were not found.\nHint: install PostgreSQL, or name their directory with --bin-dir."
    )]
    NoPostgres,
    #[error("{} does not contain PostgreSQL's initdb.", .0.display())]
    WrongBinDir(PathBuf),
    #[error("PostgreSQL refuses to run as root, and there is no user postgres.\nHint: run the demo as another user.")]
    NoUser,
    #[error("A demo is already running in {}.\nHint: press Ctrl-C in its terminal, or run: kill {pid}", directory.display())]
    AlreadyRunning { directory: PathBuf, pid: String },
    #[error("No demo is running for this user.\nHint: start one with: tamada demo")]
    NotRunning,
    #[error("There is no leader at the moment; name a member.")]
    NoLeader,
    #[error("PostgreSQL is not running on {0}.")]
    PostgresIsStopped(String),
    #[error("No process of {0} is running.")]
    MemberIsStopped(String),
    #[error("The agent of {0} is already running.")]
    AgentIsRunning(String),
    #[error("{name} {problem}. The end of its log:\n{log}")]
    StartFailed { name: &'static str, problem: &'static str, log: String },
    #[error("{action}: {source}")]
    Io { action: String, source: io::Error },
}

impl DemoError {
    pub fn io(action: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        |source| Self::Io { action: action.into(), source }
    }
}
