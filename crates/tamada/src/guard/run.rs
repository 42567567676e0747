//! The guard as a process: `tamada guard FILE DATA_DIR POSTGRES`, with the page's file as its standard input.
//!
//! It must not end with the agent, so it forks: the parent is gone at once, the child has a session of its own. On its
//! standard output it says who it is, and then that it is in office, or why it cannot be. Then it closes it; whoever
//! started it waits for that.
//!
//! The one who was in office before it, if any, was on duty until then; now it is ended. If it was frozen, or at work
//! on PostgreSQL, the new one knows all that it knew.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{FromRawFd, OwnedFd};
use std::path::PathBuf;
use std::process::ExitCode;

use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};

use super::fencer::{AgentProcess, Fencer};
use super::mlock;
use super::postgres_processes::PostgresProcesses;
use super::process::{Process, boot_id};
use super::process_handle::ProcessHandle;
use super::shm::SharedMemory;

/// Says that there is a new order.
const WAKE_SIGNAL: Signal = Signal::USR1;

/// The words after `tamada guard`.
pub fn run(arguments: Vec<OsString>) -> ExitCode {
    let Ok([path, data_dir, program]) = <[OsString; 3]>::try_from(arguments) else {
        eprintln!("tamada guard is started by the agent");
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
        let command = fencer.take_over().ok_or_else(|| io::Error::other("the page has no order"))?;
        let protections = [lock_memory(), raise_priority(), disable_oom_killer()].join(", ");
        let previous = fencer.shm.active_guard();
        fencer.shm.set_active_guard(fencer.me);
        if let Some(previous) = previous.and_then(ProcessHandle::open) {
            // It may have gone by itself.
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

/// To the agent, if it is still there: a guard that is in office needs nobody to hear it.
fn report(line: std::fmt::Arguments<'_>) {
    let _ = writeln!(io::stdout(), "{line}");
}

fn close_output() {
    if let Ok(null) = File::options().write(true).open("/dev/null") {
        // Otherwise the agent waits longer than it need.
        let _ = rustix::stdio::dup2_stdout(&null);
    }
}

fn prepare(me: Process, path: PathBuf, data_dir: PathBuf, program: OsString) -> io::Result<Fencer> {
    rustix::process::setsid()?;
    std::env::set_current_dir("/")?;
    close_inherited_fds();
    // SAFETY: a name with a zero at its end; the kernel copies it.
    unsafe { libc::prctl(libc::PR_SET_NAME, c"tamada-guard".as_ptr()) };
    let wake = wake_signalfd()?;
    let file = File::from(rustix::io::fcntl_dupfd_cloexec(rustix::stdio::stdin(), 3)?);
    let shm = SharedMemory::map(&file, boot_id())?;
    let mut processes = PostgresProcesses::new(&data_dir, &program)?;
    // A rehearsal: what it will need once is in memory then, and stays there.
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

/// No signal ends this process or interrupts it; one can be read.
fn wake_signalfd() -> io::Result<OwnedFd> {
    // SAFETY: both sets are filled before they are used, and the descriptor is ours when there is one.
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

/// Whoever may lock everything does so, page by page as it is touched. Others may lock some megabytes: then it is what has
/// been touched so far, which is all that the guard will need; it has rehearsed.
fn lock_memory() -> &'static str {
    let limit = getrlimit(Resource::Memlock);
    // Whoever may not raise it so far keeps the one he has.
    let _ = setrlimit(Resource::Memlock, Rlimit { current: limit.maximum, ..limit });
    let all = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    match mlockall(all).or_else(|_| mlock::lock_resident()) {
        Ok(()) => "memory locked",
        Err(_) => "memory not locked",
    }
}

fn raise_priority() -> &'static str {
    let first = libc::sched_param { sched_priority: 1 };
    // SAFETY: reads the structure; 0 is this process.
    if unsafe { libc::sched_setscheduler(0, libc::SCHED_RR, &first) } == 0 {
        return "real-time priority";
    }
    match rustix::process::setpriority_process(None, -20) {
        Ok(()) => "highest priority",
        Err(_) => "usual priority",
    }
}

fn disable_oom_killer() -> &'static str {
    match std::fs::write("/proc/self/oom_score_adj", "-1000") {
        Ok(()) => "never killed for memory",
        Err(_) => "killed for memory like others",
    }
}

/// For the agent: rings at whoever holds the office.
pub fn wake_guard(guard: &ProcessHandle) {
    // One that is gone is noticed by the task that supervises it.
    let _ = guard.signal(WAKE_SIGNAL);
}
