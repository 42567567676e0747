//! What a killed postmaster leaves behind.
//!
//! 1. The postmaster is killed; its backends notice, each at its next wait.
//! 2. Until the last of them is gone they share its memory, and PostgreSQL rightly refuses to start beside them.
//! 3. One that computes without waiting may hold out for minutes, and meanwhile nobody can write.
//!
//! Therefore we wait for them as long as they need to notice, then tell them what their postmaster would have told
//! them, to quit at once, and in the end kill them. Crash recovery follows in any case, so nothing can be lost by it.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::pid_file::PidFile;
use super::table;
use crate::clock::now;

/// Idle backends notice within milliseconds.
const QUIT_AFTER: Duration = Duration::from_millis(150);
/// Quitting at once takes a backend little longer than that.
const KILL_AFTER_QUIT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// `left`: the dead server's pid file, with its directory resolved. Returns when nobody uses the dead server's shared memory any more; `false` if that did not come about `within`.
pub(crate) async fn wait_gone(old_pid_file: Option<PidFile>, timeout: Duration) -> bool {
    let Some(file) = old_pid_file else { return true };
    let Some(segment) = file.shared_memory else { return true };
    let begin = now();
    let mut sent = SignalSent::Nothing;
    while attached(segment) > 0 {
        let waited = now().since(begin);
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

/// Processes of this server that are left: they work in its data directory, and their postmaster is gone.
fn signal_orphans(file: &PidFile, signal: Signal) {
    for stat in table::all().into_iter().filter(|stat| !stat.zombie) {
        let is_orphan = table::working_directory(stat.pid).is_some_and(|directory| directory == file.data_dir)
            && table::title(stat.pid).starts_with("postgres: ")
            && stat.parent != file.pid;
        if let Some(pid) = Pid::from_raw(stat.pid).filter(|_| is_orphan) {
            tracing::warn!("Process {} outlived its postmaster {}, sending it {signal:?}", stat.pid, file.pid);
            // It may be gone by now, which is all we want.
            let _ = kill_process(pid, signal);
        }
    }
}

/// How many processes use the segment; none if it is gone or not ours to ask about.
fn attached(segment: i32) -> u64 {
    // SAFETY: shmctl with IPC_STAT fills the structure we own and touches nothing else.
    unsafe {
        let mut metadata: libc::shmid_ds = std::mem::zeroed();
        if libc::shmctl(segment, libc::IPC_STAT, &mut metadata) == -1 { 0 } else { metadata.shm_nattch as u64 }
    }
}
