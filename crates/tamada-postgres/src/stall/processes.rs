//! Finds the server's processes that are stopped, and those that were killed and cannot exit.

use std::fs;

use rustix::process::Signal;
use tamada_model::{Awaited, Mono, Overdue};
use tamada_net::clock::mono;

use super::wait::{Wait, Witness};
use crate::process::table;

/// The processes without which a server still answers, but cannot go on for long. A standby has only the first.
const AUXILIARY: [&str; 2] = ["checkpointer", "walwriter"];

/// Watches [`AUXILIARY`]. One that waits for a disk is left to the check of that disk: a long checkpoint looks the same.
pub(super) struct Auxiliary {
    wait: Wait,
    known: Vec<(&'static str, i32)>,
}

impl Auxiliary {
    pub fn new(wait: Wait) -> Self {
        Self { wait, known: Vec::new() }
    }

    pub fn check(&mut self, postmaster: Option<i32>, is_primary: bool) {
        let Some(postmaster) = postmaster else { return self.wait.end() };
        let wanted = &AUXILIARY[..if is_primary { 2 } else { 1 }];
        if self.known.len() != wanted.len() {
            self.known = find(postmaster, wanted);
        }
        let mut stopped = None;
        self.known.retain(|(process, pid)| {
            let Some(stat) = table::stat(*pid).filter(|stat| stat.parent == postmaster) else { return false };
            stopped = stopped.or(stat.stopped.then_some((*process, *pid)));
            true
        });
        match stopped {
            // A process under strace is stopped at every system call, but keeps running in between.
            Some((process, pid)) => self.wait.begin(Awaited::Resumption { process, pid }, Witness::Process(pid)),
            None => self.wait.end(),
        }
    }
}

fn find(postmaster: i32, wanted: &[&'static str]) -> Vec<(&'static str, i32)> {
    let found = table::children(postmaster).into_iter().filter_map(|pid| {
        let title = table::title(pid);
        let name = table::process_type(&title)?;
        // A client's title begins with its role, and has at least the database and the address after it.
        let is_named = |wanted: &&&str| name == **wanted || name.starts_with(&format!("{wanted} performing "));
        Some((*wanted.iter().find(is_named)?, pid))
    });
    found.take(wanted.len()).collect()
}

/// Whether SIGKILL is pending. Such a process runs no more code of its own, however long its system call takes.
pub(crate) fn is_killed(pid: i32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let masks = status.lines().filter_map(|line| line.strip_prefix("SigPnd:").or(line.strip_prefix("ShdPnd:")));
    let kill = 1 << (Signal::KILL.as_raw() - 1);
    masks.filter_map(|mask| u64::from_str_radix(mask.trim(), 16).ok()).any(|mask| mask & kill != 0)
}

/// The processes that were sent SIGKILL and had not exited at the last probe, with the time of the signal.
#[derive(Default)]
pub(crate) struct Killed(Vec<(table::Stat, Mono)>);

impl Killed {
    pub fn of(pids: impl IntoIterator<Item = i32>) -> Self {
        let now = mono();
        Self(pids.into_iter().filter_map(table::stat).map(|stat| (stat, now)).collect())
    }

    pub(super) fn extend(&mut self, more: Killed) {
        let is_new = |(new, _): &(table::Stat, Mono)| self.0.iter().all(|(known, _)| known.pid != new.pid);
        let new: Vec<_> = more.0.into_iter().filter(is_new).collect();
        self.0.extend(new);
    }

    pub fn overdue(&mut self) -> Option<Overdue> {
        let remains = |killed: &table::Stat| {
            table::stat(killed.pid).is_some_and(|stat| !stat.zombie && stat.start_ticks == killed.start_ticks)
        };
        self.0.retain(|(killed, _)| remains(killed));
        self.0.first().map(|(stat, at)| Overdue { awaited: Awaited::Exit { pid: stat.pid }, waited: mono().since(*at) })
    }
}
