//! Ends the backends that a killed postmaster leaves behind.
//!
//! PostgreSQL refuses to start while they are attached to its shared memory. A backend notices the postmaster's death
//! only at its next wait, so a busy one can block the restart for minutes. The agent waits briefly, then sends SIGQUIT,
//! then SIGKILL. Crash recovery follows in any case, so no data is lost.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tamada_os::clock::boottime;
use tamada_process::table;

use super::pid_file::PidFile;

/// Idle backends notice within milliseconds.
const QUIT_AFTER: Duration = Duration::from_millis(150);
/// A backend needs only a little longer to exit after SIGQUIT.
const KILL_AFTER_QUIT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Waits until no process is attached to the dead server's shared memory. Returns `false` on timeout. The data
/// directory in `old_pid_file` must be free of symbolic links.
pub(crate) async fn wait_gone(old_pid_file: Option<PidFile>, timeout: Duration) -> bool {
    let Some(file) = old_pid_file else { return true };
    let Some(segment) = file.shared_memory else { return true };
    let begin = boottime();
    let mut sent = SignalSent::Nothing;
    while attached(segment) > 0 {
        let waited = boottime().saturating_sub(begin);
        if waited > timeout {
            return false;
        }
        sent = escalate(sent, waited, &file);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    true
}

#[derive(Clone, Copy, PartialEq)]
enum SignalSent {
    Nothing,
    Quit,
    Kill,
}

fn escalate(sent: SignalSent, waited: Duration, file: &PidFile) -> SignalSent {
    match sent {
        SignalSent::Nothing if waited > QUIT_AFTER => {
            signal_orphans(file, Signal::QUIT);
            SignalSent::Quit
        }
        SignalSent::Quit if waited > QUIT_AFTER + KILL_AFTER_QUIT => {
            signal_orphans(file, Signal::KILL);
            SignalSent::Kill
        }
        SignalSent::Nothing | SignalSent::Quit | SignalSent::Kill => sent,
    }
}

/// Signals the PostgreSQL processes that run in this data directory and have lost their postmaster.
fn signal_orphans(file: &PidFile, signal: Signal) {
    for stat in table::all().into_iter().filter(|stat| !stat.zombie) {
        let is_orphan = table::working_directory(stat.pid).is_some_and(|directory| directory == file.data_dir)
            && table::title(stat.pid).starts_with("postgres: ")
            && stat.parent != file.pid;
        if let Some(pid) = Pid::from_raw(stat.pid).filter(|_| is_orphan) {
            tracing::warn!("Process {} outlived its postmaster {}, sending it {signal:?}", stat.pid, file.pid);
            // The process may have exited already.
            let _ = kill_process(pid, signal);
        }
    }
}

/// The number of processes attached to the segment; 0 if it is gone or belongs to another user.
fn attached(segment: i32) -> u64 {
    // SAFETY: shmctl with IPC_STAT fills the structure we own and touches nothing else.
    unsafe {
        let mut metadata: libc::shmid_ds = std::mem::zeroed();
        if libc::shmctl(segment, libc::IPC_STAT, &mut metadata) == -1 { 0 } else { metadata.shm_nattch as u64 }
    }
}
