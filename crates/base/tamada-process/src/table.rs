//! The machine's process table, read from `/proc`.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use rustix::process::Signal;
use tamada_os::clock::boottime;

/// The fields of `/proc/<pid>/stat` that the agent uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stat {
    pub pid: i32,
    pub parent: i32,
    pub group: i32,
    /// Ended, and not yet collected by its parent.
    pub zombie: bool,
    /// By a signal or a debugger.
    pub stopped: bool,
    /// It waits for an event, and not for a disk or a CPU.
    pub sleeps: bool,
    /// The kernel's letter, such as `D` while it waits for a disk.
    pub state: char,
    pub cpu_ticks: u64,
    /// The start time in clock ticks since boot. Together with the pid it identifies a process uniquely.
    pub start_ticks: u64,
}

pub fn stat(pid: i32) -> Option<Stat> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    parse_stat(pid, &text)
}

/// The program name is in parentheses and may contain anything, so the fields are counted from the last `)`.
///
/// It must not allocate, because the guard calls it while it fences.
pub fn parse_stat(pid: i32, text: &str) -> Option<Stat> {
    let mut fields = text.rsplit_once(") ")?.1.split(' ');
    let state = fields.next()?.parse().ok()?;
    let (zombie, stopped) = (matches!(state, 'Z' | 'X'), matches!(state, 'T' | 't'));
    let parent = fields.next()?.parse().ok()?;
    let group = fields.next()?.parse().ok()?;
    let cpu_ticks = fields.nth(8)?.parse::<u64>().ok()? + fields.next()?.parse::<u64>().ok()?;
    let start_ticks = fields.nth(6)?.parse().ok()?;
    Some(Stat { pid, parent, group, zombie, stopped, sleeps: state == 'S', state, cpu_ticks, start_ticks })
}

pub fn all() -> Vec<Stat> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).filter_map(stat).collect()
}

/// The direct children of a process.
pub fn children(pid: i32) -> Vec<i32> {
    // Not every kernel provides this list. Without it, all processes are scanned.
    if let Ok(list) = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")) {
        return list.split_whitespace().filter_map(|child| child.parse().ok()).collect();
    }
    all().into_iter().filter(|stat| stat.parent == pid && !stat.zombie).map(|stat| stat.pid).collect()
}

/// `pid`'s children, their children, and so on; not itself.
pub fn descendants(pid: i32) -> Vec<i32> {
    let processes = all();
    let mut family = vec![pid];
    let mut at = 0;
    while let Some(&parent) = family.get(at) {
        family.extend(processes.iter().filter(|stat| stat.parent == parent).map(|stat| stat.pid));
        at += 1;
    }
    family.split_off(1)
}

/// The command line; PostgreSQL's children write their title there.
pub fn title(pid: i32) -> String {
    let bytes = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&bytes).replace('\0', " ").trim().to_owned()
}

/// The part of a PostgreSQL process title after the prefix `postgres: [cluster: ]`.
pub fn process_type(title: &str) -> Option<&str> {
    let rest = title.strip_prefix("postgres: ")?;
    Some(rest.split_once(": ").map_or(rest, |(_, process_type)| process_type))
}

/// A client's title begins with its role, which may have the same name, and goes on with its database and address.
pub fn is_auxiliary(title: &str, name: &str) -> bool {
    process_type(title).is_some_and(|purpose| purpose.split(' ').next() == Some(name) && !shows_address(purpose))
}

/// Whether a [`process_type`] has a peer's address, as `[local]` or `10.0.0.5(4711)`.
pub fn shows_address(purpose: &str) -> bool {
    purpose.split(' ').any(|word| word == "[local]" || word.ends_with(')'))
}

/// Changes whenever the process or thread has run. The kernel answers from memory.
pub fn context_switches(pid: i32) -> Option<u64> {
    let status = status(pid)?;
    let counts = status.lines().filter_map(|line| line.split_once("voluntary_ctxt_switches:"));
    counts.map(|(_, count)| count.trim().parse::<u64>().ok()).sum()
}

/// Whether the process has yet to handle one of these signals; `None` if it is gone, or the kernel does not say.
///
/// A process that gets the CPU only after both SIGSTOP and SIGTERM have arrived takes SIGTERM first, and is suspended on
/// entry to its handler. The signal is then no longer pending, but blocked.
pub fn has_pending(pid: i32, signals: &[Signal]) -> Option<bool> {
    has_signal(pid, ["ShdPnd:", "SigBlk:"], signals)
}

/// Whether SIGKILL is pending. Such a process runs no more code of its own, however long its system call takes.
pub fn is_killed(pid: i32) -> bool {
    has_signal(pid, ["SigPnd:", "ShdPnd:"], &[Signal::KILL]) == Some(true)
}

/// Whether either of the two masks has one of the signals.
fn has_signal(pid: i32, [first, second]: [&str; 2], signals: &[Signal]) -> Option<bool> {
    let status = status(pid)?;
    let field = |name| u128::from_str_radix(status.lines().find_map(|line| line.strip_prefix(name))?.trim(), 16).ok();
    let mask = field(first)? | field(second)?;
    Some(signals.iter().any(|signal| mask & (1 << (signal.as_raw() - 1)) != 0))
}

fn status(pid: i32) -> Option<String> {
    fs::read_to_string(format!("/proc/{pid}/status")).ok()
}

/// A variable of the environment with which the process was started.
pub fn variable(pid: i32, name: &str) -> Option<OsString> {
    let environment = fs::read(format!("/proc/{pid}/environ")).ok()?;
    let mut entries = environment.split(|byte| *byte == 0);
    let value = entries.find_map(|entry| entry.strip_prefix(name.as_bytes())?.strip_prefix(b"="))?;
    Some(OsStr::from_bytes(value).to_owned())
}

pub fn executable(pid: i32) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/exe")).ok()
}

pub fn working_directory(pid: i32) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/cwd")).ok()
}

/// When the process was created, in seconds since 1970.
pub fn created_at(stat: &Stat) -> Option<i64> {
    let ticks_per_second = rustix::param::clock_ticks_per_second();
    Some(boot_time()? + (stat.start_ticks / ticks_per_second) as i64)
}

/// How long the process has been running.
pub fn age(pid: i32) -> Option<Duration> {
    let started = Duration::from_millis(stat(pid)?.start_ticks * 1000 / rustix::param::clock_ticks_per_second());
    Some(boottime().saturating_sub(started))
}

fn boot_time() -> Option<i64> {
    let text = fs::read_to_string("/proc/stat").ok()?;
    text.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

/// Identifies this boot of the machine. Pids from an earlier boot are meaningless.
pub fn boot_id() -> &'static str {
    static BOOT: OnceLock<String> = OnceLock::new();
    BOOT.get_or_init(|| {
        fs::read_to_string("/proc/sys/kernel/random/boot_id").map(|id| id.trim().to_owned()).unwrap_or_default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_with_parentheses_is_parsed() {
        let line = "42 (a) b (c) S 7 42 42 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 987654 100 200";
        let stat = parse_stat(42, line).unwrap();
        assert_eq!((stat.parent, stat.group, stat.zombie, stat.start_ticks), (7, 42, false, 987_654));
        assert_eq!((stat.sleeps, stat.cpu_ticks), (true, 5 + 6));
    }

    #[test]
    fn age_counts_from_the_start_of_the_process() {
        let before = boottime();
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let age = age(child.id() as i32);
        child.wait().unwrap();
        // The start time is rounded down to a clock tick.
        assert!(age.is_some_and(|age| !age.is_zero() && before + age <= boottime() + Duration::from_millis(20)));
    }

    #[test]
    fn own_process_is_found() {
        let me = std::process::id() as i32;
        let stat = stat(me).unwrap();
        assert_eq!(stat.pid, me);
        assert!(created_at(&stat).unwrap() > 1_600_000_000);
        assert!(!title(me).is_empty() && !is_killed(me));
        assert_eq!((variable(me, "PATH"), variable(me, "PAT")), (std::env::var_os("PATH"), None));
    }
}
