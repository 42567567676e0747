//! The start of the guard process: `tamada guard FILE DATA_DIR POSTGRES`, with the shared-memory file as standard
//! input.
//!
//! The guard must outlive the agent, so it forks: the parent exits at once, and the child gets its own session. On
//! standard output the child prints its pid and start time, and then `ready` or an error. It then closes standard
//! output, which the agent waits for.
//!
//! The previous guard stays active until the new one is ready, and is then killed. This is safe even if it was frozen
//! or fencing, because all its state is in the shared memory.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{FromRawFd, OwnedFd};
use std::path::PathBuf;
use std::process::ExitCode;

use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};
use tamada_os::protection::{self, Priority};

use super::fencer::{AgentProcess, Fencer};
use super::postgres_processes::PostgresProcesses;
use super::process::{Process, boot_id};
use super::process_handle::ProcessHandle;
use super::shm::SharedMemory;
use super::{mlock, own_unit};

/// Tells the guard that there is a new command.
const WAKE_SIGNAL: Signal = Signal::USR1;

/// `arguments` are those after `tamada guard`.
pub fn run(arguments: Vec<OsString>) -> ExitCode {
    let Ok([path, data_dir, program]) = <[OsString; 3]>::try_from(arguments) else {
        eprintln!("`tamada guard` is internal: only the agent starts it");
        return ExitCode::from(2);
    };
    // SAFETY: this is the only thread.
    match unsafe { libc::fork() } {
        0 => serve(path.into(), data_dir.into(), program),
        -1 => fail(&io::Error::last_os_error()),
        _ => ExitCode::SUCCESS,
    }
}

fn fail(error: &io::Error) -> ExitCode {
    report(format_args!("{error}"));
    ExitCode::FAILURE
}

fn serve(path: PathBuf, data_dir: PathBuf, program: OsString) -> ExitCode {
    let me = Process::current();
    report(format_args!("{} {}", me.pid, me.started));
    let started = prepare(me, path, data_dir, program).and_then(|mut fencer| {
        let command =
            fencer.take_over().ok_or_else(|| io::Error::other("the shared-memory file contains no command"))?;
        let unit_error = own_unit::request();
        let protections = [lock_memory(), raise_priority(), disable_oom_killer()];
        let protections = protections.into_iter().chain(unit_error.as_deref()).collect::<Vec<_>>().join("; ");
        let previous = fencer.shm.active_guard();
        fencer.shm.set_active_guard(fencer.me);
        if let Some(previous) = previous.and_then(ProcessHandle::open) {
            // It may have exited already.
            let _ = previous.signal(Signal::KILL);
        }
        report(format_args!("ready {protections}"));
        close_output();
        Ok((fencer, command))
    });
    match started {
        Ok((fencer, command)) => {
            fencer.run(command);
            ExitCode::SUCCESS
        }
        Err(error) => fail(&error),
    }
}

/// Prints a line for the agent. Errors are ignored, because the guard must run even if the agent has died.
fn report(line: std::fmt::Arguments<'_>) {
    let _ = writeln!(io::stdout(), "{line}");
}

fn close_output() {
    if let Ok(null) = File::options().write(true).open("/dev/null") {
        // If this fails, the agent waits until its timeout.
        let _ = rustix::stdio::dup2_stdout(&null);
    }
}

fn prepare(me: Process, path: PathBuf, data_dir: PathBuf, program: OsString) -> io::Result<Fencer> {
    rustix::process::setsid()?;
    std::env::set_current_dir("/")?;
    close_inherited_fds();
    // SAFETY: the name is NUL-terminated, and the kernel copies it.
    unsafe { libc::prctl(libc::PR_SET_NAME, c"tamada-guard".as_ptr()) };
    let wake = wake_signalfd()?;
    let file = File::from(rustix::io::fcntl_dupfd_cloexec(rustix::stdio::stdin(), 3)?);
    let shm = SharedMemory::map(&file, boot_id())?;
    let mut processes = PostgresProcesses::new(&data_dir, &program)?;
    // A dry run of the scan makes its code and buffers resident, so that they are locked in memory.
    processes.count();
    let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
    Ok(Fencer { shm, me, processes, timer, wake, file, path, data_dir, agent: AgentProcess::default() })
}

fn close_inherited_fds() {
    // Listed in /proc, because close_range(2) needs Linux 5.9.
    let entries = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let open: Vec<i32> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for fd in open.into_iter().filter(|fd| *fd > libc::STDERR_FILENO) {
        // SAFETY: nothing in this process owns these descriptors. That of the listing is closed already, and gives EBADF.
        unsafe { libc::close(fd) };
    }
}

/// Blocks all signals, so that none kills or interrupts the guard, and returns a signalfd for the wake signal.
fn wake_signalfd() -> io::Result<OwnedFd> {
    // SAFETY: both sets are initialized before use, and a descriptor that `signalfd` returns has no other owner.
    unsafe {
        let mut all = std::mem::zeroed();
        libc::sigfillset(&mut all);
        libc::pthread_sigmask(libc::SIG_SETMASK, &all, std::ptr::null_mut());
        let mut wake = std::mem::zeroed();
        libc::sigemptyset(&mut wake);
        libc::sigaddset(&mut wake, WAKE_SIGNAL.as_raw());
        match libc::signalfd(-1, &wake, libc::SFD_NONBLOCK | libc::SFD_CLOEXEC) {
            -1 => Err(io::Error::last_os_error()),
            fd => Ok(OwnedFd::from_raw_fd(fd)),
        }
    }
}

/// Locks all pages as they are touched. If `RLIMIT_MEMLOCK` is too small for that, locks the pages that are resident
/// now; after the dry run these are all that the guard needs.
fn lock_memory() -> &'static str {
    let limit = getrlimit(Resource::Memlock);
    // If this fails, the current limit applies.
    let _ = setrlimit(Resource::Memlock, Rlimit { current: limit.maximum, ..limit });
    let all = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    match mlockall(all).or_else(|_| mlock::lock_resident()) {
        Ok(()) => "its memory is locked",
        Err(_) => "its memory is not locked",
    }
}

/// Above the agent, so that an agent that spins does not delay the fence.
fn raise_priority() -> &'static str {
    match protection::raise_priority(2) {
        Priority::RealTime => "it has real-time priority",
        Priority::Nice => "it has nice value -20",
        Priority::Normal => "it has normal priority",
    }
}

fn disable_oom_killer() -> &'static str {
    match std::fs::write(protection::OOM_SCORE_FILE, "-1000").is_ok() || protection::is_last_to_be_killed() {
        true => "it is protected from the OOM killer",
        false => "it is not protected from the OOM killer",
    }
}

/// Called by the agent after it has written a command.
pub fn wake_guard(guard: &ProcessHandle) {
    // The supervisor notices if the guard has exited.
    let _ = guard.signal(WAKE_SIGNAL);
}
