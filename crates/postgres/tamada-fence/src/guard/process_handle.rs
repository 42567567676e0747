//! Signalling a process and waiting for its exit, without mistaking a reused pid for it.
//!
//! Linux 5.3 and later provide a pidfd for that. On older kernels, and under a seccomp filter that forbids pidfds, the
//! start time in `/proc` is compared before each signal, and the exit is polled for. Nothing that the guard process
//! calls here allocates.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};
use tamada_os::clock;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::process::Process;

/// Without a pidfd: how often a process that is expected to keep running is checked.
pub const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Without a pidfd: how often a process that is about to exit is checked.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Debug)]
pub struct ProcessHandle {
    process: Process,
    pid: Pid,
    pidfd: Option<OwnedFd>,
}

impl ProcessHandle {
    /// `None` if the process has exited.
    pub fn open(process: Process) -> Option<Self> {
        let pid = Pid::from_raw(process.pid)?;
        let pidfd = pidfd_open(pid, PidfdFlags::empty()).ok();
        // Checked after opening, because the pid may have been reused before.
        process.is_running().then_some(Self { process, pid, pidfd })
    }

    /// Becomes readable when the process exits.
    pub fn pidfd(&self) -> Option<BorrowedFd<'_>> {
        self.pidfd.as_ref().map(AsFd::as_fd)
    }

    pub fn signal(&self, signal: Signal) -> Result<(), Errno> {
        match self.pidfd().map(|pidfd| pidfd_send_signal(pidfd, signal)) {
            Some(Ok(())) => Ok(()),
            Some(Err(_)) | None if self.process.is_running() => kill_process(self.pid, signal),
            Some(Err(_)) | None => Err(Errno::SRCH),
        }
    }

    /// Blocks until the process exits or the timeout passes. Returns whether it has exited.
    pub fn wait(&self, timeout: Duration) -> bool {
        if let Some(pidfd) = &self.pidfd {
            return poll(&mut [PollFd::new(pidfd, PollFlags::IN)], Some(&timespec(timeout))).is_ok_and(|n| n > 0);
        }
        let deadline = clock::now().mono + timeout;
        while self.process.is_running() {
            let left = clock::now().mono.until(deadline);
            if left.is_zero() {
                return false;
            }
            sleep(left.min(EXIT_POLL_INTERVAL));
        }
        true
    }

    /// For the agent: resolves when the process has exited.
    pub async fn exited(&self) {
        let pidfd = self.pidfd.as_ref().and_then(|pidfd| pidfd.try_clone().ok());
        // SAFETY: an owned descriptor stays open and the same as long as its owner lives.
        match pidfd.and_then(|pidfd| unsafe { AsyncFd::register_with_interest(pidfd, Interest::READABLE) }.ok()) {
            // An error could only mean a closed descriptor.
            Some(pidfd) => drop(pidfd.readable().await),
            None => {
                while self.process.is_running() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
        }
    }
}

pub fn sleep(duration: Duration) {
    // The guard blocks all signals, so the call is not interrupted.
    let _ = poll(&mut [], Some(&timespec(duration)));
}

pub fn timespec(duration: Duration) -> Timespec {
    Timespec { tv_sec: duration.as_secs().cast_signed(), tv_nsec: duration.subsec_nanos().into() }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    use super::*;

    #[test]
    fn without_a_pidfd_a_reused_pid_gets_no_signal_and_a_zombie_counts_as_exited() {
        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let (process, pid) = (Process::of(child.id().cast_signed()).unwrap(), Pid::from_child(&child));
        let earlier = ProcessHandle { process: Process { started: process.started - 1, ..process }, pid, pidfd: None };
        assert_eq!(earlier.signal(Signal::KILL), Err(Errno::SRCH));

        let handle = ProcessHandle { process, pid, pidfd: None };
        assert!(!handle.wait(Duration::from_millis(10)));
        assert_eq!(handle.signal(Signal::TERM), Ok(()));
        assert!(handle.wait(Duration::from_secs(60)));
        assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGTERM));
    }
}
