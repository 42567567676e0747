//! Protects what renews or enforces the lease from PostgreSQL's use of the host, and keeps that protection from the
//! programs that the agent starts.
//!
//! The systemd unit grants all of it by limits and its OOM score. Without them, the process runs as any other.

use std::ops::Range;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::OnceLock;
use std::{fs, io};

use rustix::fs::{Mode, OFlags};
use rustix::mm::{MlockAllFlags, mlock, mlockall};
use rustix::process::{Resource, Rlimit, getrlimit, setpriority_process, setrlimit};
use rustix::thread::{CapabilitySet, capabilities};

pub const OOM_SCORE_FILE: &str = "/proc/self/oom_score_adj";
/// The processes and threads of the user that other programs cannot take.
const RESERVED_TASKS: u64 = 64;

static AGENT: OnceLock<Protection> = OnceLock::new();

/// What the agent's process has got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Protection {
    pub has_priority: bool,
    pub has_locked_memory: bool,
    pub is_last_to_be_killed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Priority {
    RealTime,
    Nice,
    Normal,
}

/// Protects the process and the calling thread.
pub fn protect_agent() {
    AGENT.get_or_init(|| Protection {
        has_priority: raise_priority(1) != Priority::Normal,
        has_locked_memory: lock_program().is_ok(),
        is_last_to_be_killed: is_last_to_be_killed(),
    });
}

/// `None` in any other process than an agent.
pub fn of_agent() -> Option<Protection> {
    AGENT.get().copied()
}

/// Gives the calling thread the priority of the agent's main thread. It must never compute for long.
pub fn share_priority() {
    if of_agent().is_some_and(|it| it.has_priority) {
        raise_priority(1);
    }
}

/// Raises the calling thread, up to this real-time level. The threads and processes that it starts inherit nothing.
///
/// A nice value comes second, because it has no effect between sessions if the kernel groups them, and each of
/// PostgreSQL's backends is a session.
pub fn raise_priority(highest: i32) -> Priority {
    let schedule = |policy, sched_priority| {
        // SAFETY: the kernel only reads the structure; pid 0 is the calling thread.
        unsafe {
            libc::sched_setscheduler(0, policy | libc::SCHED_RESET_ON_FORK, &libc::sched_param { sched_priority }) == 0
        }
    };
    if (1..=highest).rev().any(|level| schedule(libc::SCHED_RR, level)) {
        Priority::RealTime
    } else if setpriority_process(None, -20).is_ok() && schedule(libc::SCHED_OTHER, 0) {
        Priority::Nice
    } else {
        Priority::Normal
    }
}

pub fn is_last_to_be_killed() -> bool {
    fs::read_to_string(OOM_SCORE_FILE).is_ok_and(|score| score.starts_with('-'))
}

/// Locks every page once it is touched, and the whole program at once: the code that ends an outage has not run before,
/// and a busy disk takes seconds to supply it. Under a limit, a later allocation would fail instead.
fn lock_program() -> io::Result<()> {
    if getrlimit(Resource::Memlock).current.is_some()
        && !capabilities(None)?.effective.contains(CapabilitySet::IPC_LOCK)
    {
        return Err(io::ErrorKind::QuotaExceeded.into());
    }
    mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)?;
    let (program, maps) = (std::env::current_exe()?, fs::read_to_string("/proc/self/maps")?);
    for range in maps.lines().filter(|line| line.ends_with(&*program.to_string_lossy())).filter_map(lockable_range) {
        // SAFETY: the program is mapped for the life of the process, and locking changes no content.
        unsafe { mlock(range.start as *mut _, range.len())? };
    }
    Ok(())
}

/// Parses a line of `/proc/self/maps`: `55d0c0a00000-55d0c0a21000 r-xp 00000000 fe:00 1234 /usr/bin/tamada`.
pub fn lockable_range(line: &str) -> Option<Range<usize>> {
    let (range, rest) = line.split_once(' ')?;
    let (from, to) = range.split_once('-')?;
    // Unreadable mappings are only placeholders, and the kernel's own pages are never evicted.
    let is_lockable =
        rest.starts_with('r') && !rest.ends_with(']') || rest.ends_with("[stack]") || rest.ends_with("[heap]");
    is_lockable.then_some(usize::from_str_radix(from, 16).ok()?..usize::from_str_radix(to, 16).ok()?)
}

/// Makes the program run like one that a lone PostgreSQL has started, and leaves the agent some tasks.
pub fn withhold_from(command: &mut Command) {
    withhold_limits_from(command);
    if of_agent().is_some_and(|it| it.is_last_to_be_killed) {
        let reset = || {
            let file = rustix::fs::open(OOM_SCORE_FILE, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty());
            // A program with the agent's score is better than none.
            let _ = file.and_then(|file| rustix::io::write(file, b"0"));
            Ok(())
        };
        // SAFETY: between fork and exec, this makes only system calls; so short a path is converted on the stack.
        unsafe { command.pre_exec(reset) };
    }
}

/// Like [`withhold_from`], but leaves the OOM score to the program.
pub fn withhold_limits_from(command: &mut Command) {
    if of_agent().is_none() {
        return;
    }
    let (none, tasks) = (Rlimit { current: Some(0), maximum: Some(0) }, getrlimit(Resource::Nproc));
    let tasks = Rlimit { current: tasks.current.map(|all| all - RESERVED_TASKS.min(all / 8)), ..tasks };
    let limits = [(Resource::Rtprio, none), (Resource::Nice, none), (Resource::Nproc, tasks)];
    // SAFETY: between fork and exec, this makes only system calls.
    unsafe { command.pre_exec(move || Ok(limits.into_iter().try_for_each(|(what, limit)| setrlimit(what, limit))?)) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lockable_mappings_are_selected() {
        let range = Some(0x1000..0x3000);
        assert_eq!(lockable_range("00001000-00003000 r-xp 00000000 fe:00 1234 /usr/bin/tamada"), range);
        assert_eq!(lockable_range("00001000-00003000 rw-p 00000000 00:00 0 "), range);
        assert_eq!(lockable_range("00001000-00003000 rw-p 00000000 00:00 0 [stack]"), range);
        assert_eq!(lockable_range("00001000-00003000 ---p 00000000 00:00 0 "), None);
        assert_eq!(lockable_range("00001000-00003000 r--p 00000000 00:00 0 [vvar]"), None);
    }
}
