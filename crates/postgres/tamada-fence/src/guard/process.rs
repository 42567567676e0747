//! Identifies processes through `/proc`. Only [`boot_id`] and [`command_lines`] allocate.

use std::ffi::{CStr, OsStr, OsString};
use std::fs;
use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt;

use tamada_process::table::{self, Stat};

/// A pid can be reused; the pair of pid and start time is unique.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Process {
    pub pid: i32,
    /// In clock ticks since boot.
    pub started: u64,
}

impl Process {
    pub fn current() -> Self {
        let pid = std::process::id().cast_signed();
        Self { pid, started: stat(pid).map_or(0, |stat| stat.start_ticks) }
    }

    pub fn of(pid: i32) -> Option<Self> {
        stat(pid).map(|stat| Self { pid, started: stat.start_ticks })
    }

    pub fn is_running(self) -> bool {
        stat(self.pid).is_some_and(|stat| stat.start_ticks == self.started && !stat.zombie)
    }
}

/// The processes of this PID namespace that this user may inspect, each with its arguments.
pub fn command_lines() -> impl Iterator<Item = (Process, Vec<OsString>)> {
    let own_namespace = fs::read_link("/proc/self/ns/pid").ok();
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(move |entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        if fs::read_link(entry.path().join("ns/pid")).ok() != own_namespace {
            return None;
        }
        let process = Process::of(pid)?;
        let line = fs::read(entry.path().join("cmdline")).ok()?;
        let arguments = line.strip_suffix(&[0])?.split(|byte| *byte == 0);
        Some((process, arguments.map(|argument| OsStr::from_bytes(argument).to_owned()).collect()))
    })
}

/// A path `/proc/PID/NAME`, built without allocating.
pub struct ProcPath([u8; 48]);

impl ProcPath {
    pub fn new(pid: i32, what: &str) -> Self {
        let mut bytes = [0; 48];
        // The buffer fits the longest pid with the longest name in use.
        let _ = write!(&mut bytes[..47], "/proc/{pid}/{what}");
        Self(bytes)
    }

    pub fn as_c_str(&self) -> &CStr {
        CStr::from_bytes_until_nul(&self.0).unwrap_or_default()
    }
}

/// [`table::stat`] without allocating.
pub fn stat(pid: i32) -> Option<Stat> {
    let flags = rustix::fs::OFlags::RDONLY | rustix::fs::OFlags::CLOEXEC;
    let path = ProcPath::new(pid, "stat");
    let mut file = std::fs::File::from(rustix::fs::open(path.as_c_str(), flags, rustix::fs::Mode::empty()).ok()?);
    let mut text = [0; 512];
    let length = file.read(&mut text).ok()?;
    table::parse_stat(pid, std::str::from_utf8(&text[..length]).ok()?)
}

/// The kernel's boot ID, folded into a number. Zero if it cannot be read.
pub fn boot_id() -> u64 {
    table::boot_id()
        .rsplit('-')
        .flat_map(|part| u64::from_str_radix(part, 16))
        .fold(0, |all, part| all.rotate_left(16) ^ part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_identified_by_pid_and_start_time() {
        let current = Process::current();
        assert!(current.started > 0 && current.is_running());
        assert!(!Process { started: current.started + 1, ..current }.is_running());
        assert_eq!(stat(current.pid).map(|stat| stat.parent), Some(std::os::unix::process::parent_id().cast_signed()));
        assert!(boot_id() != 0 && boot_id() == boot_id());
    }
}
