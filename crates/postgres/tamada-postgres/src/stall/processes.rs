//! Finds the server's processes that are stopped, and those that were killed and cannot exit.

use std::{fs, io};

use rustix::net::{Shutdown, shutdown};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use tamada_model::{Awaited, Mono, Overdue};
use tamada_os::clock::mono;
use tamada_process::table;

use super::wait::{Wait, Witness};

/// The processes without which a server still answers, but cannot go on for long.
const OF_PRIMARY: [&str; 2] = ["checkpointer", "walwriter"];
const OF_STANDBY: [&str; 3] = ["checkpointer", "startup", "walreceiver"];

/// Watches those processes. One that waits for a disk is left to the check of that disk: a long checkpoint looks the
/// same.
pub(super) struct Auxiliary {
    wait: Wait,
    known: Vec<(&'static str, i32)>,
    /// The last postmaster that had a checkpointer, and that checkpointer.
    checkpointer: Option<(i32, i32)>,
}

impl Auxiliary {
    pub fn new(wait: Wait) -> Self {
        Self { wait, known: Vec::new(), checkpointer: None }
    }

    /// Whether the same postmaster had another checkpointer before. It replaces all its children when one crashes.
    pub fn has_new_checkpointer(&mut self, postmaster: Option<i32>) -> bool {
        let pid = self.known.iter().find(|(name, _)| *name == "checkpointer").map(|(_, pid)| *pid);
        let Some(now) = postmaster.zip(pid) else { return false };
        self.checkpointer.replace(now).is_some_and(|before| before.0 == now.0 && before.1 != now.1)
    }

    pub fn check(&mut self, postmaster: Option<i32>, is_primary: bool) {
        let Some(postmaster) = postmaster else { return self.wait.end() };
        let wanted: &[&str] = if is_primary { &OF_PRIMARY } else { &OF_STANDBY };
        let mut stopped = None;
        self.known.retain(|(name, pid)| {
            let Some(stat) = table::stat(*pid).filter(|stat| stat.parent == postmaster) else { return false };
            stopped = stopped.or(stat.stopped.then_some((*name, *pid)));
            true
        });
        if !wanted.iter().all(|name| self.known.iter().any(|(known, _)| known == name)) {
            self.known = find(postmaster, wanted);
        }
        match stopped {
            // A process under strace is stopped at every system call, but keeps running in between.
            Some((name, pid)) => {
                let process = if name == "startup" { "startup process" } else { name };
                self.wait.begin(Awaited::Resumption { process, pid }, Witness::Process(pid));
            }
            None => self.wait.end(),
        }
    }
}

fn find(postmaster: i32, wanted: &[&'static str]) -> Vec<(&'static str, i32)> {
    let found = table::children(postmaster).into_iter().filter_map(|pid| {
        let title = table::title(pid);
        Some((*wanted.iter().find(|name| table::is_auxiliary(&title, name))?, pid))
    });
    found.take(wanted.len()).collect()
}

/// The processes that were sent SIGKILL and had not exited at the last probe, with the time of the signal.
#[derive(Clone, Default)]
pub(crate) struct Killed(Vec<(table::Stat, Mono)>);

impl Killed {
    pub fn of(pids: impl IntoIterator<Item = i32>) -> Self {
        let now = mono();
        Self(pids.into_iter().filter_map(table::stat).map(|stat| (stat, now)).collect())
    }

    /// Ends the connections of the processes that wait for a disk. The kernel would keep them open, and even answer their
    /// keepalives, so a client would wait for its commit until the disk returns.
    pub fn disconnect(&self) {
        for (stat, _) in &self.0 {
            if let Err(error) = shut_down_sockets(stat) {
                tracing::info!("the client of the killed process {} stays connected until it exits: {error}", stat.pid);
            }
        }
    }

    pub(super) fn extend(&mut self, more: Killed) {
        let is_new = |(new, _): &(table::Stat, Mono)| self.0.iter().all(|(known, _)| known.pid != new.pid);
        let new: Vec<_> = more.0.into_iter().filter(is_new).collect();
        self.0.extend(new);
    }

    pub fn overdue(&mut self) -> Option<Overdue> {
        self.0.retain(|(killed, _)| remains(killed));
        self.0.first().map(|(stat, at)| Overdue { awaited: Awaited::Exit { pid: stat.pid }, waited: mono().since(*at) })
    }
}

fn remains(killed: &table::Stat) -> bool {
    table::stat(killed.pid).is_some_and(|stat| !stat.zombie && stat.start_ticks == killed.start_ticks)
}

/// Needs Linux 5.6, and the permission to trace the process. Standard output and error are left alone, because they may
/// be the agent's own socket to the journal.
fn shut_down_sockets(killed: &table::Stat) -> io::Result<()> {
    let Some(pid) = Pid::from_raw(killed.pid).filter(|_| remains(killed)) else { return Ok(()) };
    let process = pidfd_open(pid, PidfdFlags::empty())?;
    for entry in fs::read_dir(format!("/proc/{}/fd", killed.pid))?.flatten() {
        let number = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok());
        let is_socket = fs::read_link(entry.path()).is_ok_and(|target| target.to_string_lossy().starts_with("socket:"));
        if let Some(number) = number.filter(|number| is_socket && *number > 2) {
            // It fails for a socket that is not connected.
            let _ = shutdown(pidfd_getfd(&process, number, PidfdGetfdFlags::empty())?, Shutdown::Both);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_with_the_name_of_an_auxiliary_process_is_not_taken_for_it() {
        assert!(table::is_auxiliary("postgres: main: startup recovering 000000010000000000000003", "startup"));
        assert!(table::is_auxiliary("postgres: walreceiver streaming 0/3000148", "walreceiver"));
        assert!(table::is_auxiliary("postgres: main: checkpointer performing shutdown checkpoint", "checkpointer"));
        assert!(!table::is_auxiliary("postgres: main: startup app [local] idle", "startup"));
        assert!(!table::is_auxiliary("postgres: startup app 10.0.0.7(50312) SELECT", "startup"));
        assert!(!table::is_auxiliary("postgres: main: walwriter", "startup"));
    }
}
