//! The server's sessions as processes, and how a fast shutdown reaches all of them at the same instant.
//!
//! The postmaster sends SIGTERM to one session after another. A session that waits for a synchronous standby then gives
//! up, which makes its commit visible and releases its locks. A session whose turn has not come yet can read that row, or
//! finish an `INSERT … ON CONFLICT DO NOTHING` that waited for it, and report success for a row that no standby has.
//!
//! So the sessions are suspended until the postmaster has signalled them. Each then handles its SIGTERM before it does
//! anything else. An immediate shutdown would be as safe, but it empties unlogged tables and keeps the last WAL from the
//! standbys, and no check before it can tell whether they will confirm the next commit.

use std::io;
use std::time::Duration;

use rustix::process::Signal;
use tamada_os::clock::{Deadline, mono};
use tamada_process::child::signal_all;
use tamada_process::disk;
use tamada_process::table;
use tamada_process::watched::settled;

use super::postmaster::Postmaster;
use crate::job::stop::poll_interval;

/// How long an idle postmaster may leave a session without a signal. One that is already shutting down sends none.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(1);
/// A demotion has only a fraction of its lease left.
const TITLES_TIMEOUT: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Process titles of the server's auxiliary processes. Any other process serves a client.
const AUXILIARY: [&str; 18] = [
    "archiver",
    "startup",
    "autovacuum launcher",
    "autovacuum worker",
    "checkpointer",
    "logger",
    "syslogger",
    "stats collector",
    "walreceiver",
    "walwriter",
    "walsender",
    "background writer",
    "logical replication",
    "datachecksums",
    "slotsync",
    "walsummarizer",
    "io worker",
    "bgworker",
];

/// Reading the title of a process that waits for a hung disk can block.
pub(crate) fn of(postmaster: i32) -> impl Iterator<Item = i32> {
    table::children(postmaster).into_iter().filter(|pid| is_client(&table::title(*pid)))
}

fn is_client(title: &str) -> bool {
    let Some(purpose) = table::process_type(title) else { return false };
    let begins_with =
        |name: &&str| purpose.strip_prefix(*name).is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', ':']));
    // A client's title begins with its role, which may be `logger`. Only clients and walsenders show an address.
    match table::shows_address(purpose) {
        true => !begins_with(&"walsender"),
        false => !(AUXILIARY.iter().any(begins_with) || purpose.contains("parallel worker")),
    }
}

/// Suspends the sessions, and sends SIGINT. If the titles cannot be read, all children count as sessions.
pub(crate) async fn request_fast_shutdown(postmaster: &Postmaster) -> io::Result<Suspended> {
    let pid = postmaster.pid;
    let found: Option<Vec<i32>> = disk::run(TITLES_TIMEOUT, move || of(pid).collect()).await.ok();
    let has_auxiliary = found.is_none();
    let mut sessions = found.unwrap_or_else(|| table::children(pid));
    sessions.retain(|session| table::stat(*session).is_some_and(|stat| stat.parent == pid && !stat.stopped));
    signal_all(&sessions, Signal::STOP);
    let suspended = Suspended { postmaster: pid, sessions, has_auxiliary };
    postmaster.signal(Signal::INT).map(|()| suspended)
}

/// Sessions that are suspended until this is dropped.
pub(crate) struct Suspended {
    postmaster: i32,
    sessions: Vec<i32>,
    /// All children count as sessions.
    has_auxiliary: bool,
}

impl Suspended {
    /// Resolves when the known sessions have exited. Each poll looks at one, however many there are.
    pub fn exits(&self) -> impl Future<Output = ()> + use<> {
        let (postmaster, sessions) = (self.postmaster, (!self.has_auxiliary).then(|| self.sessions.clone()));
        async move {
            let since = mono();
            for pid in sessions.unwrap_or_default() {
                while table::stat(pid).is_some_and(|stat| stat.parent == postmaster && !stat.zombie) {
                    tokio::time::sleep(poll_interval(since)).await;
                }
            }
        }
    }

    /// Waits for as long as the postmaster is suspended or waits for its disk. The shutdown's own limits end that.
    pub async fn resume_when_signalled(self) {
        let deadline = Deadline::after(SIGNAL_TIMEOUT);
        let is_spared = |pid: &i32| table::has_pending(*pid, &[Signal::TERM, Signal::QUIT]) == Some(false);
        while awaits_signal(self.sessions.iter().map(is_spared), self.has_auxiliary) {
            settled(self.postmaster).await;
            if deadline.has_passed() {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // Not every kernel shows pending signals. The postmaster does not sleep between its first signal and its last.
        settled(self.postmaster).await;
    }
}

/// The checkpointer and the walsenders are spared until the sessions have exited. If they are among the suspended, the
/// wait therefore ends with the postmaster's first signal.
fn awaits_signal(mut are_spared: impl Iterator<Item = bool>, has_auxiliary: bool) -> bool {
    if has_auxiliary { are_spared.min() == Some(true) } else { are_spared.any(|is_spared| is_spared) }
}

impl Drop for Suspended {
    fn drop(&mut self) {
        signal_all(&self.sessions, Signal::CONT);
    }
}

/// For an adopted server: the previous agent may have been killed while the sessions, or all children, were suspended.
pub(crate) fn resume_all(postmaster: i32) {
    let mut sessions = table::children(postmaster);
    sessions.retain(|pid| table::stat(*pid).is_some_and(|stat| stat.stopped));
    signal_all(&sessions, Signal::CONT);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspended_checkpointer_is_not_waited_for() {
        let cases = [[true, true], [true, false], [false, false]];
        assert_eq!(cases.map(|spared| awaits_signal(spared.into_iter(), false)), [true, true, false]);
        assert_eq!(cases.map(|spared| awaits_signal(spared.into_iter(), true)), [true, false, false]);
    }

    #[test]
    fn auxiliary_processes_are_not_clients() {
        assert!(!is_client("postgres: batman: checkpointer "));
        assert!(!is_client("postgres: walwriter"));
        assert!(!is_client("postgres: batman: syslogger "));
        assert!(!is_client("postgres: batman: walsender repl 127.0.0.1(4711) streaming 0/3000060"));
        assert!(!is_client("postgres: batman: logical replication launcher"));
        assert!(!is_client("/usr/lib/postgresql/15/bin/postgres -D /data"));
        assert!(is_client("postgres: batman: postgres postgres 127.0.0.1(4711) idle"));
        assert!(is_client("postgres: app app [local] COMMIT"));
        assert!(is_client("postgres: logger_app app [local] idle"));
        assert!(is_client("postgres: batman: logger shop 10.0.0.5(4711) idle"));
        assert!(is_client("postgres: batman: app parallel worker [local] idle"));
        assert!(!is_client("postgres: batman: parallel worker for PID 4711"));
    }
}
