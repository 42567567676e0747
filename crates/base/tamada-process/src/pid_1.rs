//! Running as PID 1 in a container.
//!
//! PID 1 must reap orphaned processes, and receives only the signals that it handles. When Tamada is PID 1 it therefore
//! forks: the child runs the agent, and the parent reaps, forwards signals, and exits with the agent's status.
//!
//! The signals are blocked before the fork and received with `sigwait`, so none is lost and no code runs in a signal
//! handler.

use std::io;
use std::process::ExitCode;

use rustix::process::{WaitOptions, WaitStatus, wait};

/// The signals that are forwarded to the agent.
const FORWARDED: [i32; 7] =
    [libc::SIGHUP, libc::SIGQUIT, libc::SIGUSR1, libc::SIGUSR2, libc::SIGINT, libc::SIGABRT, libc::SIGTERM];

/// Returns `None` in the process that is to run the agent. In PID 1, returns the agent's exit code after it has exited.
///
/// Must be called before any thread or runtime exists, because only the calling thread survives a fork.
pub fn as_pid_1() -> Option<ExitCode> {
    if std::process::id() == 1 { fork_agent().map(ExitCode::from) } else { None }
}

fn fork_agent() -> Option<u8> {
    let signals = Signals::block();
    // SAFETY: this is the only thread, so the child's copy of the process is complete.
    match unsafe { libc::fork() } {
        0 => {
            signals.unblock();
            None
        }
        agent if agent > 0 => Some(supervise(agent, &signals)),
        _ => {
            eprintln!("could not start the agent: {}", io::Error::last_os_error());
            Some(1)
        }
    }
}

fn supervise(agent: libc::pid_t, signals: &Signals) -> u8 {
    loop {
        match signals.next() {
            libc::SIGCHLD => {
                if let Some(end) = reap(agent) {
                    return end;
                }
            }
            // SAFETY: takes two integers. The agent has not been reaped, so its pid cannot have been reused.
            signal => unsafe {
                libc::kill(agent, signal);
            },
        }
    }
}

/// Reaps all exited children, because one SIGCHLD may stand for several. Returns the agent's exit code if it was among
/// them.
fn reap(agent: libc::pid_t) -> Option<u8> {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) if pid.as_raw_pid() == agent => return Some(exit_code(status)),
            Ok(Some(_)) | Err(rustix::io::Errno::INTR) => {}
            Ok(None) | Err(_) => return None,
        }
    }
}

/// Follows the shell's convention: 128 plus the signal number for a killed process.
fn exit_code(status: WaitStatus) -> u8 {
    let code = match (status.exit_status(), status.terminating_signal()) {
        (Some(code), _) => code,
        (None, Some(signal)) => 128 + signal,
        (None, None) => 1,
    };
    u8::try_from(code).unwrap_or(1)
}

/// The signals that PID 1 waits for, and the signal mask from before.
struct Signals {
    handled: libc::sigset_t,
    before: libc::sigset_t,
}

impl Signals {
    fn block() -> Self {
        // SAFETY: `sigemptyset` initializes both sets before they are read, and the signal numbers are valid.
        unsafe {
            let mut handled = std::mem::zeroed();
            let mut before = std::mem::zeroed();
            libc::sigemptyset(&mut handled);
            libc::sigemptyset(&mut before);
            for signal in FORWARDED.into_iter().chain([libc::SIGCHLD]) {
                libc::sigaddset(&mut handled, signal);
            }
            libc::pthread_sigmask(libc::SIG_BLOCK, &handled, &mut before);
            Self { handled, before }
        }
    }

    fn unblock(&self) {
        // SAFETY: `block` has initialized `before`.
        unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &self.before, std::ptr::null_mut()) };
    }

    fn next(&self) -> i32 {
        let mut signal = 0;
        // SAFETY: waits for a signal of an initialised set; it can only fail for an invalid set.
        unsafe { libc::sigwait(&self.handled, &mut signal) };
        signal
    }
}

/// A test has threads and must not fork. Each case therefore runs in a new process: this test binary, with only the
/// test `stage`. As a subreaper, it inherits orphans as PID 1 would.
#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Lines};
    use std::os::unix::process::CommandExt;
    use std::process::{Child, ChildStdout, Command, Stdio};

    use super::*;

    const CASE: &str = "TAMADA_PID_1_SCENE";
    /// The test harness writes to the same output.
    const PREFIX: &str = "agent output: ";
    /// The seconds after which a hanging case is killed.
    const LIMIT: u32 = 30;

    struct Fixture {
        process: Child,
        output: Lines<BufReader<ChildStdout>>,
    }

    impl Fixture {
        fn begin(case: &str) -> Self {
            let mut this = Command::new(std::env::current_exe().expect("the test binary has a path"));
            this.args(["--exact", "pid_1::tests::stage", "--nocapture", "--quiet"]);
            this.env(CASE, case).stdout(Stdio::piped());
            // The harness has a second thread, which must not take signals either.
            // SAFETY: only sets the signal mask, which is allowed between fork and exec.
            unsafe {
                this.pre_exec(|| {
                    Signals::block();
                    Ok(())
                })
            };
            let mut process = this.spawn().expect("this program can be run again");
            let output = BufReader::new(process.stdout.take().expect("stdout is piped")).lines();
            Self { process, output }
        }

        fn next_message(&mut self) -> String {
            let mut lines = self.output.by_ref().map(|line| line.expect("text"));
            let line = lines.find_map(|line| line.split_once(PREFIX).map(|(_, word)| word.to_owned()));
            line.expect("the agent ended early")
        }

        fn send(&self, signal: i32) {
            let pid = i32::try_from(self.process.id()).expect("a process id");
            // SAFETY: takes two integers; the child has not been reaped.
            assert_eq!(unsafe { libc::kill(pid, signal) }, 0);
        }

        fn end(mut self) -> Option<i32> {
            self.output.by_ref().for_each(drop);
            self.process.wait().expect("the process is a child of the test").code()
        }
    }

    #[test]
    fn stage() {
        let Ok(case) = std::env::var(CASE) else { return };
        rustix::process::set_child_subreaper(Some(rustix::process::getpid())).expect("Linux");
        if let Some(code) = fork_agent() {
            std::process::exit(code.into());
        }
        // SAFETY: takes a number.
        unsafe { libc::alarm(LIMIT) };
        std::process::exit(match case.as_str() {
            "ends" => 7,
            // SAFETY: takes a number.
            "is killed" => unsafe { libc::raise(libc::SIGKILL) },
            "leaves orphans" => leave_an_orphan(),
            "prints signals" => print_signals(),
            other => panic!("no case {other}"),
        });
    }

    /// Returns when the orphan has been reaped. Until then its pid still exists.
    fn leave_an_orphan() -> i32 {
        let shell = Command::new("sh").args(["-c", "true & echo $!"]).output().expect("there is a shell");
        let orphan: i32 = String::from_utf8_lossy(&shell.stdout).trim().parse().expect("a process id");
        // SAFETY: takes two integers; signal 0 only checks that the process exists.
        while unsafe { libc::kill(orphan, 0) } == 0 {
            std::thread::yield_now();
        }
        0
    }

    fn print_signals() -> i32 {
        let signals = Signals::block();
        println!("{PREFIX}ready");
        loop {
            let signal = signals.next();
            println!("{PREFIX}{signal}");
            if signal == libc::SIGTERM {
                return 42;
            }
        }
    }

    #[test]
    fn the_exit_status_is_the_agents() {
        assert_eq!(Fixture::begin("ends").end(), Some(7));
        assert_eq!(Fixture::begin("is killed").end(), Some(128 + libc::SIGKILL));
    }

    #[test]
    fn orphans_are_reaped() {
        assert_eq!(Fixture::begin("leaves orphans").end(), Some(0));
    }

    #[test]
    fn signals_reach_the_agent() {
        let mut case = Fixture::begin("prints signals");
        assert_eq!(case.next_message(), "ready");
        for signal in FORWARDED {
            case.send(signal);
            assert_eq!(case.next_message(), signal.to_string());
        }
        assert_eq!(case.end(), Some(42));
    }
}
