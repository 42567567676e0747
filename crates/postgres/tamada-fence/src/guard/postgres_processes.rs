//! Finds and signals the processes of one PostgreSQL server: the postmaster that the agent named, its children, and
//! every PostgreSQL process whose working directory is the data directory.
//!
//! The pid covers a renamed directory, and a program that hides its working directory (`setcap`). The working directory
//! covers the cases in which the pid is not enough:
//!
//! - The agent was killed after it started a postmaster, but before it published the pid.
//! - The postmaster was killed. Its backends, each in its own process group, keep committing.
//! - The postmaster is frozen, and the agent takes it for dead and starts crash recovery.
//!
//! Every server process keeps the data directory as its working directory. The kernel reports that at the moment of
//! fencing, with no access to a disk that may hang.
//!
//! Nothing here allocates after [`PostgresProcesses::new`].

use std::ffi::OsStr;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, RawDir, SeekFrom, open, readlinkat_raw, seek};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use super::process::{ProcPath, Process, stat};
use super::process_handle::ProcessHandle;
use super::shm::Identification;

pub struct PostgresProcesses {
    matcher: Matcher,
    proc_dir: OwnedFd,
    entries: Box<[MaybeUninit<u8>]>,
}

struct Matcher {
    postmaster: Option<Process>,
    data_dir: Box<[u8]>,
    program: Box<[u8]>,
    /// The guard's PID namespace. A container on the same host may use the same path for another directory. `None` if
    /// the kernel has no namespaces.
    namespace: Option<Box<[u8]>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Targets {
    /// Those whose parent is not a server process. They stop their own children.
    Postmasters,
    All,
}

/// How many processes were found, and how many of them were signalled.
#[derive(Debug)]
pub struct SignalResult {
    pub found: u32,
    pub signalled: u32,
    /// One of the signalled processes, to wait for.
    pub first: Option<ProcessHandle>,
    coverage: Coverage,
}

/// How much of `/proc` could be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Coverage {
    Complete,
    Partial,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Remaining {
    Nothing,
    /// A process was found, or the scan was incomplete.
    Possibly,
}

enum Delivery {
    Sent(Option<ProcessHandle>),
    /// The process exists, but the signal could not be sent.
    Failed,
    Gone,
}

impl SignalResult {
    /// PostgreSQL counts as stopped only after a complete scan that found no process.
    pub fn remaining(&self) -> Remaining {
        match (self.coverage, self.found) {
            (Coverage::Complete, 0) => Remaining::Nothing,
            (Coverage::Complete | Coverage::Partial, _) => Remaining::Possibly,
        }
    }
}

impl PostgresProcesses {
    /// `data_dir` must be free of symbolic links. `program` is the configured name of the `postgres` binary.
    pub fn new(data_dir: &Path, program: &OsStr) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Self {
            matcher: Matcher {
                postmaster: None,
                data_dir: data_dir.as_os_str().as_bytes().into(),
                program: program.as_bytes().into(),
                namespace: own_namespace(),
            },
            proc_dir: open("/proc", flags, Mode::empty())?,
            entries: Box::new_uninit_slice(8192),
        })
    }

    /// Adds this postmaster to the targets, and checks that it can be signalled. `None` if it is a target already.
    pub fn identify(&mut self, postmaster: Process) -> Option<Identification> {
        (self.matcher.postmaster.replace(postmaster) != Some(postmaster)).then(|| {
            let permitted = Pid::from_raw(postmaster.pid).is_some_and(|pid| test_kill_process(pid).is_ok());
            Identification { postmaster, can_signal: permitted && postmaster.is_running() }
        })
    }

    pub fn count(&mut self) -> u32 {
        let mut count = 0;
        self.for_each(Targets::All, |_, _| count += 1);
        count
    }

    pub fn send_signal(&mut self, targets: Targets, signal: Signal) -> SignalResult {
        let (mut found, mut signalled, mut first) = (0, 0, None);
        let coverage = self.for_each(targets, |matcher, pid| {
            let is_target = match targets {
                Targets::All => true,
                Targets::Postmasters => !stat(pid).is_some_and(|stat| matcher.is_server(stat.parent)),
            };
            let Some(process) = Pid::from_raw(pid).filter(|_| is_target) else { return };
            match matcher.signal_if_server(process, Process::of(pid).and_then(ProcessHandle::open), signal) {
                Delivery::Sent(handle) => {
                    (found, signalled) = (found + 1, signalled + 1);
                    first = first.take().or(handle);
                }
                Delivery::Failed => found += 1,
                Delivery::Gone => {}
            }
        });
        SignalResult { found, signalled, first, coverage }
    }

    /// For SIGQUIT the postmaster that the agent named comes first, and stops its children. For SIGKILL it comes last,
    /// because its children may be recognisable only while it is their parent.
    fn for_each(&mut self, targets: Targets, mut act: impl FnMut(&Matcher, i32)) -> Coverage {
        let named = self.matcher.postmaster.filter(|postmaster| postmaster.is_running()).map(|process| process.pid);
        let (first, last) = match targets {
            Targets::Postmasters => (named, None),
            Targets::All => (None, named),
        };
        first.inspect(|pid| act(&self.matcher, *pid));
        let coverage = self.scan(|matcher, pid| {
            if Some(pid) != named {
                act(matcher, pid);
            }
        });
        last.inspect(|pid| act(&self.matcher, *pid));
        coverage
    }

    fn scan(&mut self, mut act: impl FnMut(&Matcher, i32)) -> Coverage {
        if seek(&self.proc_dir, SeekFrom::Start(0)).is_err() {
            return Coverage::Partial;
        }
        let mut entries = RawDir::new(&self.proc_dir, &mut self.entries);
        while let Some(entry) = entries.next() {
            let Ok(entry) = entry else { return Coverage::Partial };
            let pid = entry.file_name().to_str().ok().and_then(|name| name.parse::<i32>().ok());
            if let Some(pid) = pid.filter(|pid| self.matcher.is_server(*pid)) {
                act(&self.matcher, pid);
            }
        }
        Coverage::Complete
    }

    /// Makes every later scan fail.
    #[cfg(test)]
    pub fn break_proc_dir(&mut self) {
        self.proc_dir = open("/dev/null", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).expect("/dev/null exists");
    }
}

fn own_namespace() -> Option<Box<[u8]>> {
    let name = std::fs::read_link("/proc/self/ns/pid").ok()?;
    Some(name.as_os_str().as_bytes().into())
}

impl Matcher {
    /// Checks the process again, because the pid may have been reused before the handle was opened. If no handle could
    /// be opened, for lack of descriptors or memory, the signal goes to the bare pid: that small risk is better than a
    /// primary that keeps running.
    fn signal_if_server(&self, process: Pid, handle: Option<ProcessHandle>, signal: Signal) -> Delivery {
        if !self.is_server(process.as_raw_nonzero().get()) {
            return Delivery::Gone;
        }
        let sent = match &handle {
            Some(handle) => handle.signal(signal),
            None => kill_process(process, signal),
        };
        match sent {
            Ok(()) => Delivery::Sent(handle),
            Err(_) => Delivery::Failed,
        }
    }

    /// A zombie has no working directory, so it does not count.
    fn is_server(&self, pid: i32) -> bool {
        (self.works_in_data_dir(pid) && self.is_postgres(pid) && self.is_in_our_namespace(pid))
            || self.is_postmaster_or_child(pid)
    }

    fn is_postmaster_or_child(&self, pid: i32) -> bool {
        self.postmaster.is_some_and(|postmaster| {
            let related = stat(pid).is_some_and(|stat| !stat.zombie && [pid, stat.parent].contains(&postmaster.pid));
            related && postmaster.is_running()
        })
    }

    fn works_in_data_dir(&self, pid: i32) -> bool {
        with_link(pid, "cwd", |directory| directory == &*self.data_dir)
    }

    /// Processes that the agent starts share its namespace, also in a container.
    fn is_in_our_namespace(&self, pid: i32) -> bool {
        match &self.namespace {
            Some(ours) => with_link(pid, "ns/pid", |namespace| namespace == &**ours),
            None => true,
        }
    }

    /// Matches the name of the executable, so that an operator's shell in the data directory is left alone.
    fn is_postgres(&self, pid: i32) -> bool {
        with_link(pid, "exe", |path| {
            let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
            let contains = |word: &[u8]| name.windows(word.len()).any(|part| part == word);
            contains(b"postgres") || contains(b"postmaster") || (!self.program.is_empty() && contains(&self.program))
        })
    }
}

/// Checks the target of the link `/proc/PID/what`, without the ` (deleted)` that the kernel appends after an upgrade
/// has replaced the binary or the directory was removed.
fn with_link(pid: i32, what: &str, check: impl FnOnce(&[u8]) -> bool) -> bool {
    let mut target = [MaybeUninit::<u8>::uninit(); 4096];
    match readlinkat_raw(CWD, ProcPath::new(pid, what).as_c_str(), &mut target[..]) {
        Ok((target, _)) => check(target.strip_suffix(b" (deleted)").unwrap_or(target)),
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Child, Command, Stdio};

    use super::*;
    use crate::guard::alloc_counter;

    /// Starts a sleeping process with this executable name and working directory.
    fn worker(base: &Path, name: &str, directory: &Path) -> Child {
        let program = base.join(name);
        let copied = Command::new("cp").arg("/bin/sleep").arg(&program).status();
        assert!(copied.expect("cp is installed").success());
        Command::new(program).arg("600").current_dir(directory).stdin(Stdio::null()).spawn().expect("it was copied")
    }

    #[test]
    fn only_postgres_processes_in_the_data_directory_are_found() {
        let base = std::env::temp_dir().join(format!("tamada-servers-{}", std::process::id()));
        let data = base.join("data");
        std::fs::create_dir_all(&data).unwrap();
        let (base, data) = (base.canonicalize().unwrap(), data.canonicalize().unwrap());
        let mut server = worker(&base, "postgres", &data);
        let mut elsewhere = worker(&base, "postgres-2", &base);
        let mut shell = worker(&base, "bash", &data);
        let mut renamed = worker(&base, "our_pg", &data);

        let mut postgres = PostgresProcesses::new(&data, OsStr::new("our_pg")).unwrap();
        // Until exec, a child still runs the test binary.
        while postgres.count() < 2 {
            std::thread::yield_now();
        }
        let before = alloc_counter::allocations();
        assert_eq!(postgres.count(), 2);
        assert_eq!(alloc_counter::allocations(), before, "scanning allocates nothing");
        std::fs::remove_file(base.join("postgres")).unwrap();
        assert_eq!(postgres.count(), 2, "also when its program was replaced");

        let before = alloc_counter::allocations();
        let result = postgres.send_signal(Targets::Postmasters, Signal::QUIT);
        assert_eq!(
            (result.found, result.signalled, result.first.is_some(), result.remaining()),
            (2, 2, true, Remaining::Possibly)
        );
        assert_eq!(alloc_counter::allocations(), before, "signalling allocates nothing");
        for result in [&mut server, &mut renamed] {
            assert_eq!(result.wait().unwrap().signal(), Some(libc::SIGQUIT));
        }
        assert_eq!(postgres.send_signal(Targets::All, Signal::KILL).remaining(), Remaining::Nothing);
        for other in [&mut elsewhere, &mut shell] {
            assert!(other.try_wait().unwrap().is_none(), "an unrelated process is left alone");
            other.kill().unwrap();
            other.wait().unwrap();
        }
        std::fs::remove_dir_all(&base).unwrap();
    }

    /// Creates a directory for the executables, and a data directory inside it.
    fn directories(name: &str) -> (std::path::PathBuf, std::path::PathBuf) {
        let base = std::env::temp_dir().join(format!("tamada-servers-{name}-{}", std::process::id()));
        std::fs::create_dir_all(base.join("data")).unwrap();
        let base = base.canonicalize().unwrap();
        let data = base.join("data");
        (base, data)
    }

    #[test]
    fn nothing_remains_only_after_a_complete_empty_scan() {
        let remaining =
            |coverage, found, signalled| SignalResult { found, signalled, first: None, coverage }.remaining();
        assert_eq!(remaining(Coverage::Complete, 0, 0), Remaining::Nothing);
        assert_eq!(remaining(Coverage::Partial, 0, 0), Remaining::Possibly);
        assert_eq!(
            remaining(Coverage::Complete, 1, 0),
            Remaining::Possibly,
            "a process that was not signalled remains"
        );
        assert_eq!(remaining(Coverage::Complete, 1, 1), Remaining::Possibly, "a signalled process may not have exited");

        let mut postgres = PostgresProcesses::new(Path::new("/nowhere"), OsStr::new("postgres")).unwrap();
        assert_eq!(postgres.send_signal(Targets::All, Signal::KILL).remaining(), Remaining::Nothing);
        postgres.break_proc_dir();
        assert_eq!(postgres.send_signal(Targets::All, Signal::KILL).remaining(), Remaining::Possibly);
    }

    #[test]
    fn without_a_handle_a_matching_process_is_signalled_by_pid() {
        let (base, data) = directories("number");
        let (mut server, mut other) = (worker(&base, "postgres", &data), worker(&base, "bash", &data));
        let mut postgres = PostgresProcesses::new(&data, OsStr::new("postgres")).unwrap();
        while postgres.count() == 0 {
            std::thread::yield_now();
        }
        let send_signal = |child: &Child| postgres.matcher.signal_if_server(Pid::from_child(child), None, Signal::QUIT);
        assert!(matches!(send_signal(&server), Delivery::Sent(None)));
        assert_eq!(server.wait().unwrap().signal(), Some(libc::SIGQUIT));
        assert!(matches!(send_signal(&other), Delivery::Gone));
        assert!(other.try_wait().unwrap().is_none(), "an unrelated process is left alone");
        other.kill().unwrap();
        other.wait().unwrap();
        std::fs::remove_dir_all(&base).unwrap();
    }

    #[test]
    fn the_named_postmaster_and_its_children_are_found_in_any_directory() {
        let mut postmaster = Command::new("sh").args(["-c", "sleep 600 & wait"]).spawn().unwrap();
        let process = Process::of(postmaster.id().cast_signed()).unwrap();
        let mut postgres = PostgresProcesses::new(Path::new("/nowhere"), OsStr::new("postgres")).unwrap();
        let reused = Process { started: process.started - 1, ..process };
        assert_eq!(postgres.identify(reused), Some(Identification { postmaster: reused, can_signal: false }));
        assert_eq!(postgres.count(), 0);

        assert_eq!(postgres.identify(process), Some(Identification { postmaster: process, can_signal: true }));
        while postgres.count() < 2 {
            std::thread::yield_now();
        }
        // A stopped postmaster leaves its children to the guard.
        kill_process(Pid::from_child(&postmaster), Signal::STOP).unwrap();
        assert_eq!(postgres.send_signal(Targets::All, Signal::KILL).signalled, 2);
        assert_eq!(postmaster.wait().unwrap().signal(), Some(libc::SIGKILL));
    }

    #[test]
    fn a_process_in_another_namespace_is_ignored() {
        let (base, data) = directories("namespace");
        let mut elsewhere = worker(&base, "postgres", &base);
        elsewhere.kill().unwrap();
        elsewhere.wait().unwrap();
        let mut postgres = PostgresProcesses::new(&data, OsStr::new("postgres")).unwrap();
        assert!(postgres.matcher.is_in_our_namespace(std::process::id().cast_signed()));
        let mut anywhere = PostgresProcesses::new(&data, OsStr::new("postgres")).unwrap();
        anywhere.matcher.namespace = None;

        let program = base.join("postgres");
        let mut unshare = Command::new("unshare");
        unshare.args(["-p", "-f"]).arg(program).arg("600").current_dir(&data).stdin(Stdio::null());
        let Ok(mut container) = unshare.spawn() else { return tamada_testing::skip("there is no unshare") };
        while anywhere.count() == 0 {
            if container.try_wait().unwrap().is_some() {
                return tamada_testing::skip("only root can create namespaces");
            }
            std::thread::yield_now();
        }
        assert_eq!(postgres.send_signal(Targets::All, Signal::KILL).remaining(), Remaining::Nothing);
        assert_eq!(anywhere.send_signal(Targets::All, Signal::KILL).signalled, 1, "it was there all the time");
        container.wait().unwrap();
        std::fs::remove_dir_all(&base).unwrap();
    }
}
