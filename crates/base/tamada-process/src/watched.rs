//! A process held through a pidfd. Its exit is noticed at once, and a signal cannot hit a later process with the same
//! pid.

use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::table;

#[derive(Debug)]
pub struct ProcessHandle {
    pub pid: i32,
    watch: ExitWatch,
}

#[derive(Debug)]
enum ExitWatch {
    Fd(AsyncFd<OwnedFd>),
    /// Polls `/proc` on a kernel without pidfds (before 5.3). The value is the process's start time.
    Ticks(u64),
}

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SETTLE_INTERVAL: Duration = Duration::from_millis(1);
/// At least 10 ms of CPU time, where handling a signal takes microseconds. A busy process may never sleep.
const BUSY_TICKS: u64 = 3;

impl ProcessHandle {
    /// `None` if no such process is running.
    pub fn open(pid: i32) -> Option<Self> {
        let stat = table::stat(pid).filter(|stat| !stat.zombie)?;
        let watch = match pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()) {
            // SAFETY: an owned descriptor stays open and the same as long as its owner lives.
            Ok(fd) => unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }
                .map_or(ExitWatch::Ticks(stat.start_ticks), ExitWatch::Fd),
            Err(rustix::io::Errno::SRCH) => return None,
            Err(_) => ExitWatch::Ticks(stat.start_ticks),
        };
        let watched = Self { pid, watch };
        // The pid may have been reused between reading `/proc` and opening the pidfd.
        let same = table::stat(pid).is_some_and(|now| now.start_ticks == stat.start_ticks);
        (same && watched.is_alive()).then_some(watched)
    }

    pub fn is_alive(&self) -> bool {
        match &self.watch {
            ExitWatch::Fd(fd) => {
                let mut fds = [PollFd::from_borrowed_fd(fd.get_ref().as_fd(), PollFlags::IN)];
                !poll(&mut fds, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })).is_ok_and(|ready| ready > 0)
            }
            ExitWatch::Ticks(ticks) => {
                table::stat(self.pid).is_some_and(|stat| !stat.zombie && stat.start_ticks == *ticks)
            }
        }
    }

    pub async fn exited(&self) {
        match &self.watch {
            ExitWatch::Fd(fd) => {
                // A pidfd becomes readable once and stays so; an error here could only mean a closed descriptor.
                let _ = fd.readable().await;
            }
            ExitWatch::Ticks(_) => {
                while self.is_alive() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    /// Sends a signal. A process that has already exited counts as success.
    pub fn signal(&self, signal: Signal) -> std::io::Result<()> {
        let sent = match &self.watch {
            ExitWatch::Fd(fd) => pidfd_send_signal(fd.get_ref(), signal),
            ExitWatch::Ticks(_) if !self.is_alive() => Ok(()),
            ExitWatch::Ticks(_) => match Pid::from_raw(self.pid) {
                Some(pid) => rustix::process::kill_process(pid, signal),
                None => Ok(()),
            },
        };
        match sent {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns when the process sleeps, has exited, or has run for a while.
pub async fn settled(pid: i32) {
    let Some(first) = table::stat(pid) else { return };
    while table::stat(pid).is_some_and(|now| !now.sleeps && !now.zombie && now.cpu_ticks < first.cpu_ticks + BUSY_TICKS)
    {
        tokio::time::sleep(SETTLE_INTERVAL).await;
    }
}
