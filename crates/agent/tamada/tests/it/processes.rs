//! Finds, inspects and signals this host's processes through `/proc`.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};

pub fn all() -> impl Iterator<Item = u32> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

pub fn signal(pid: u32, signal: Signal) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    // It may have exited already.
    let _ = pid.map(|pid| kill_process(pid, signal));
}

/// SIGSTOP reaches one thread first, so the others can still answer requests until this is true.
pub fn is_frozen(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut ids = threads.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    ids.all(|thread| stat(thread).is_none_or(|stat| stat.starts_with(['T', 't', 'Z'])))
}

/// A zombie counts as gone.
pub fn is_gone(pid: u32) -> bool {
    stat(pid).is_none_or(|stat| stat.starts_with('Z'))
}

pub fn children(parent: u32) -> Vec<u32> {
    let parent = parent.to_string();
    all().filter(|pid| stat(*pid).is_some_and(|stat| stat.split(' ').nth(1) == Some(&parent))).collect()
}

pub fn has_name(pid: u32, name: &str) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|comm| comm.trim_end() == name)
}

pub fn kill_with_children(parent: u32) {
    for process in [vec![parent], children(parent)].concat() {
        signal(process, Signal::KILL);
    }
}

/// The fields after the command name, which may contain any character.
fn stat(pid: u32) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ").map(|(_, fields)| fields.to_owned())
}

/// A process that runs in a test's own directory, and so belongs to that test.
pub struct TestProcess {
    pid: u32,
    /// Refers to this process even if its pid is reused.
    pidfd: OwnedFd,
    /// Its executable is in that directory too.
    pub runs_test_binary: bool,
}

impl TestProcess {
    pub fn signal(&self, signal: Signal) {
        // It may have exited already.
        let _ = pidfd_send_signal(&self.pidfd, signal);
    }

    pub fn is_gone(&self) -> bool {
        poll(&mut [PollFd::new(&self.pidfd, PollFlags::IN)], Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }

    /// A guard's shared-memory file, which a killed guard leaves behind.
    pub fn shm_file(&self) -> Option<PathBuf> {
        let shm_file = fs::read_link(format!("/proc/{}/fd/0", self.pid)).ok()?;
        shm_file.file_name()?.to_str()?.starts_with("tamada-guard-").then_some(shm_file)
    }
}

/// The processes whose executable or working directory is inside `home`.
pub fn processes_in(home: &Path) -> Vec<TestProcess> {
    // The links in /proc are canonical.
    let home = home.canonicalize().unwrap_or_else(|_| home.to_owned());
    let is_inside =
        |pid: u32, what: &str| fs::read_link(format!("/proc/{pid}/{what}")).is_ok_and(|place| place.starts_with(&home));
    let select = |(pid, pidfd)| {
        let runs_test_binary = is_inside(pid, "exe");
        (runs_test_binary || is_inside(pid, "cwd")).then_some(TestProcess { pid, pidfd, runs_test_binary })
    };
    others().filter_map(select).collect()
}

/// The processes of the isolated machine that has this thread.
pub fn sharing_network_with(thread: i32) -> Vec<TestProcess> {
    let network = |process: String| fs::read_link(format!("/proc/{process}/ns/net")).ok();
    let own = network(format!("self/task/{thread}")).expect("the machine's thread runs");
    assert_ne!(Some(&own), network("self".to_owned()).as_ref(), "the machine has no network of its own");
    let inside = others().filter(|(pid, _)| network(pid.to_string()).as_ref() == Some(&own));
    inside.map(|(pid, pidfd)| TestProcess { pid, pidfd, runs_test_binary: false }).collect()
}

/// The pidfd is opened before any check, in case the pid is reused.
fn others() -> impl Iterator<Item = (u32, OwnedFd)> {
    let open = |pid: u32| Some((pid, pidfd_open(Pid::from_raw(i32::try_from(pid).ok()?)?, PidfdFlags::empty()).ok()?));
    all().filter(|pid| *pid != std::process::id()).filter_map(open)
}
