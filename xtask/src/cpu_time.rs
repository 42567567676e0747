//! Runs a test, and prints the CPU time that it has used together with its agents and servers.
//!
//! The kernel adds a process's time to the parent that waits for it. A killed agent cannot wait for its PostgreSQL, so
//! this process adopts the orphans.

use std::ffi::OsString;
use std::io;
use std::process::{Command, ExitCode};

use rustix::process::{Pid, WaitOptions, WaitStatus, getpid, set_child_subreaper, wait};

pub fn run(program: OsString, arguments: impl Iterator<Item = OsString>) -> ExitCode {
    match run_to_end(Command::new(&program).args(arguments)) {
        Ok(status) => {
            // scripts/test-report.py reads this line.
            eprintln!("the test used {:.2} s of CPU time", seconds_of_children());
            let code = status.exit_status().or(status.terminating_signal().map(|signal| 128 + signal));
            code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from)
        }
        Err(error) => {
            eprintln!("cannot run {}: {error}", program.display());
            ExitCode::FAILURE
        }
    }
}

fn run_to_end(command: &mut Command) -> io::Result<WaitStatus> {
    set_child_subreaper(Some(getpid()))?;
    let test = Pid::from_child(&command.spawn()?);
    loop {
        if let Some((_, status)) = wait(WaitOptions::empty())?.filter(|(pid, _)| *pid == test) {
            while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
            return Ok(status);
        }
    }
}

fn seconds_of_children() -> f64 {
    // SAFETY: `rusage` consists of integers, and the call only writes to it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_CHILDREN, &raw mut usage);
        usage
    };
    [usage.ru_utime, usage.ru_stime].iter().map(|time| time.tv_sec as f64 + time.tv_usec as f64 / 1e6).sum()
}
