//! What a process is doing according to `/proc`, and whether it has done any work between two samples.
//!
//! Being alive is not work. A shell that polls in a loop, or a server process that wakes up to look for WAL, uses a
//! little CPU time and reads a little, and must still count as waiting.

use std::fmt;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::{pasteable, table};

/// Less than this is a log line or a reread page.
const MIN_SERVER_BYTES: u64 = 64 * 1024;
const MIN_SERVER_BYTES_PER_SECOND: u64 = 32 * 1024;
const MAX_TITLE_LENGTH: usize = 160;
/// PostgreSQL's processes that use no disk but those of the data directory, `pg_wal` and the tablespaces.
const DATA_WRITERS: [&str; 5] = ["checkpointer", "startup", "walwriter", "walreceiver", "background writer"];

/// One sample of a process.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Activity {
    pub pid: i32,
    pub parent: i32,
    start_ticks: u64,
    pub title: String,
    /// `T` if it is suspended; `D` if a thread waits for a disk.
    state: char,
    /// The kernel function in which it sleeps; `0` or empty if it runs, or the kernel does not say.
    wait_channel: String,
    /// Includes the children that have exited.
    written: u64,
    /// Excludes them, because each program reads its libraries.
    pub read: u64,
    /// Only for a walsender.
    pub open_files: Vec<PathBuf>,
    /// It waits for a disk that completes other requests.
    is_queued: bool,
    /// The time that it ran or waited for a CPU.
    runnable: Duration,
    timeslices: u64,
}

/// What counts as work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Work {
    /// Any byte, or CPU time.
    Program,
    /// A steady flow of bytes, or CPU time.
    Server,
    /// Only a steady flow of bytes: a process that ignores a request to exit may spin.
    ServerIo,
}

impl Activity {
    /// `None` if the process has exited. Counters that cannot be read are zero.
    pub fn of(pid: i32) -> Option<Self> {
        let stat = table::stat(pid).filter(|stat| !stat.zombie)?;
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let mut activity = Self {
            pid,
            parent: stat.parent,
            start_ticks: stat.start_ticks,
            title: table::title(pid),
            wait_channel: read(&format!("/proc/{pid}/wchan")),
            written: counter(&read(&format!("/proc/{pid}/io")), "wchar: "),
            ..Self::default()
        };
        for thread in fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten() {
            let read = |file: &str| read(&format!("{}/{file}", thread.path().display()));
            activity.add_thread(table::parse_stat(pid, &read("stat")), &read("schedstat"), &read("io"));
        }
        if activity.is("walsender") {
            activity.open_files = activity.list_open_files();
        }
        Some(activity)
    }

    /// The targets of `/proc/PID/fd`, now.
    pub fn list_open_files(&self) -> Vec<PathBuf> {
        let descriptors = fs::read_dir(format!("/proc/{}/fd", self.pid)).into_iter().flatten().flatten();
        descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()).collect()
    }

    fn add_thread(&mut self, stat: Option<table::Stat>, schedstat: &str, io: &str) {
        let number = |at| schedstat.split_whitespace().nth(at).and_then(|field| field.parse::<u64>().ok());
        let number = |at| number(at).unwrap_or_default();
        if let Some(state @ ('D' | 'T')) = stat.map(|stat| stat.state) {
            self.state = state;
        }
        // Not every kernel has `schedstat`.
        let ran = stat.map_or(0, |stat| stat.cpu_ticks) * 1000 / rustix::param::clock_ticks_per_second();
        let scheduled = Duration::from_nanos(number(0) + number(1));
        self.runnable += scheduled.max(Duration::from_millis(ran));
        self.timeslices += number(2);
        self.read += counter(io, "rchar: ");
    }

    /// The process and its descendants.
    pub fn of_family(pid: i32) -> Vec<Self> {
        [pid].into_iter().chain(table::descendants(pid)).filter_map(Self::of).collect()
    }

    /// Call this if the data disks make progress. One fsync may then take minutes without waking its process. Unless
    /// those disks `are_slow`, a process that also uses others is taken to wait for one of those, which may hang.
    pub fn count_disk_wait_as_work(&mut self, are_slow: bool) {
        self.is_queued = self.state == 'D' && (are_slow || DATA_WRITERS.iter().any(|kind| self.is(kind)));
    }

    pub fn is_same(&self, other: &Self) -> bool {
        (self.pid, self.start_ticks) == (other.pid, other.start_ticks)
    }

    pub fn is_suspended(&self) -> bool {
        self.state == 'T'
    }

    /// `false` only if it is known to wait for something else.
    pub fn may_wait_for_child(&self) -> bool {
        matches!(self.wait_channel.as_str(), "" | "0" | "kernel_wait4") || self.wait_channel.starts_with("do_wait")
    }

    /// The title of one of PostgreSQL's processes, without its prefix.
    pub fn purpose(&self) -> Option<&str> {
        table::process_type(&self.title)
    }

    /// Whether it is PostgreSQL's process of this kind. A client's title begins with its role, which may be `logger_app`.
    pub fn is(&self, kind: &str) -> bool {
        let rest = self.purpose().and_then(|purpose| purpose.strip_prefix(kind));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    }

    /// `before` is the previous sample, `None` for a new process.
    pub fn has_worked(&self, before: Option<&Self>, elapsed: Duration, work: Work) -> bool {
        let Some(before) = before else { return work == Work::Program && self.written > 0 };
        let bytes = self.written.saturating_sub(before.written) + self.read.saturating_sub(before.read);
        let flows = bytes >= MIN_SERVER_BYTES.max(MIN_SERVER_BYTES_PER_SECOND * elapsed.as_secs());
        let computes = self.runnable.saturating_sub(before.runnable) > elapsed / 2;
        // A long fsync moves no bytes, but each completed request wakes the process.
        let flushes = self.state == 'D' && before.state == 'D' && self.timeslices > before.timeslices;
        flushes
            || self.is_queued
            || match work {
                Work::Program => bytes > 0 || computes,
                Work::Server => flows || computes,
                Work::ServerIo => flows,
            }
    }

    /// Does nothing if the process has exited since the sample.
    pub fn signal(&self, signal: Signal) {
        let is_there = table::stat(self.pid).is_some_and(|stat| stat.start_ticks == self.start_ticks);
        if let Some(pid) = Pid::from_raw(self.pid).filter(|_| is_there) {
            // It may still exit first.
            let _ = kill_process(pid, signal);
        }
    }
}

fn counter(io: &str, name: &str) -> u64 {
    io.lines().find_map(|line| line.strip_prefix(name)?.parse().ok()).unwrap_or_default()
}

/// `archiver at file 000000010000000000000003 (pid 7)`. Of another program only the name is shown, because its
/// arguments may hold secrets.
impl fmt::Display for Activity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let program = || self.title.split(' ').next().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
        let name: String =
            pasteable::mask(self.purpose().unwrap_or_else(program)).chars().take(MAX_TITLE_LENGTH).collect();
        let name = name.replacen("archiver archiving ", "archiver at file ", 1);
        let state = match self.state {
            'D' => ", in disk I/O",
            'T' => ", suspended",
            _ => "",
        };
        write!(f, "{name} (pid {}{state})", self.pid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polling_is_not_work_and_a_slow_flush_is() {
        let (second, idle) = (Duration::from_secs(1), Activity::default());
        let counts_as = |before: &Activity, after: Activity| {
            [Work::Program, Work::Server, Work::ServerIo].map(|work| after.has_worked(Some(before), second, work))
        };
        assert_eq!(counts_as(&idle, Activity { runnable: second / 50, timeslices: 20, ..idle.clone() }), [false; 3]);
        assert_eq!(counts_as(&idle, Activity { read: 8192, ..idle.clone() }), [true, false, false]);
        assert_eq!(counts_as(&idle, Activity { runnable: second, ..idle.clone() }), [true, true, false]);
        assert_eq!(counts_as(&idle, Activity { written: 1 << 20, ..idle.clone() }), [true; 3]);
        let in_fsync = Activity { state: 'D', ..idle };
        assert_eq!(counts_as(&in_fsync, in_fsync.clone()), [false; 3]);
        assert_eq!(counts_as(&in_fsync, Activity { timeslices: 1, ..in_fsync.clone() }), [true; 3]);
    }

    #[test]
    fn one_long_fsync_on_a_working_data_disk_is_work_and_a_wait_for_another_mount_is_not() {
        let has_worked = |title, are_slow| {
            let before = Activity { state: 'D', title: String::from(title), ..Activity::default() };
            let mut after = before.clone();
            after.count_disk_wait_as_work(are_slow);
            after.has_worked(Some(&before), Duration::from_secs(60), Work::ServerIo)
        };
        assert!(has_worked("postgres: main: checkpointer performing shutdown checkpoint", false));
        assert!(!has_worked("postgres: main: app app [local] COPY", false));
        assert!(has_worked("postgres: main: app app [local] COMMIT", true));
        assert!(!has_worked("cp /archive/000000010000000000000003 pg_wal/RECOVERYXLOG", false));
    }

    #[test]
    fn the_archiver_is_shown_with_its_file() {
        let title = "postgres: main: archiver archiving 00000002.history".to_owned();
        let archiver = Activity { pid: 7, title, ..Activity::default() };
        assert_eq!(archiver.to_string(), "archiver at file 00000002.history (pid 7)");
    }

    #[test]
    fn the_counters_of_a_real_process_are_read() {
        let me = std::process::id() as i32;
        let before = Activity::of(me).unwrap();
        fs::write("/dev/null", vec![0; 1 << 20]).unwrap();
        assert!(Activity::of(me).unwrap().has_worked(Some(&before), Duration::from_secs(1), Work::ServerIo));
    }
}
