//! Launches the postmaster so that it outlives the agent.
//!
//! The postmaster must not be the agent's child, because an agent that is replaced or killed leaves PostgreSQL running.
//! So the agent forks twice, as daemons do: the intermediate process creates a session, forks the postmaster and exits.
//!
//! ```text
//!   agent ──fork──▶ intermediate ── setsid ──fork──▶ postmaster (exec)
//!     ▲                  │ pid through a pipe, _exit
//!     └──────────────────┘
//! ```
//!
//! After forking a process with threads, only async-signal-safe calls are allowed until exec. `Command` does the first
//! fork and the exec. The code in between uses setsid, a raw clone, write and `_exit`, none of which allocates or
//! locks.

use std::fs::File;
use std::io::{self, PipeReader, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use tamada_os::protection;
use tamada_process::{file_limit, foreign_variables};

/// The postmaster's command line.
pub(crate) struct Launch {
    pub program: PathBuf,
    pub args: Vec<String>,
    /// An unrelated process with the pid that is in `postmaster.pid`, which PostgreSQL must ignore.
    pub ignore_pid: Option<i32>,
    /// Also for the standard output. `None`: the agent's.
    pub stderr: Option<File>,
    /// The agent writes pgBackRest's configuration.
    pub manages_repository: bool,
}

/// Starts the postmaster and returns its pid. Fails if the program cannot be executed.
pub(crate) fn launch(launch: &Launch) -> io::Result<i32> {
    let (reader, writer) = io::pipe()?;
    let mut command = Command::new(&launch.program);
    command.args(&launch.args).stdin(Stdio::null());
    if let Some(file) = &launch.stderr {
        command.stdout(file.try_clone()?).stderr(file.try_clone()?);
    }
    environment(&mut command, launch.ignore_pid);
    if launch.manages_repository {
        command.env_remove(foreign_variables::LOCK_PATH);
    }
    file_limit::restore_in(&mut command);
    protection::withhold_limits_from(&mut command);
    // As under the units of PostgreSQL's packages, the postmaster keeps the OOM score, and resets it for its children.
    if protection::is_last_to_be_killed() {
        command.env("PG_OOM_ADJUST_FILE", protection::OOM_SCORE_FILE);
    }
    let fd = writer.as_raw_fd();
    // SAFETY: the closure runs between fork and exec and makes only async-signal-safe system calls on its own stack.
    unsafe { command.pre_exec(move || detach(fd)) };
    let mut intermediate = command.spawn()?;
    drop(writer);
    intermediate.wait()?;
    read_pid(reader)
}

/// Removes the agent's own variables and those that would redirect the WAL receiver, and passes `PG_MALLOC_ARENA_MAX`
/// on as `MALLOC_ARENA_MAX`.
pub(crate) fn environment(command: &mut Command, ignore_pid: Option<i32>) {
    for (name, value) in std::env::vars_os() {
        let Some(text) = name.to_str() else { continue };
        let is_agents = text.starts_with("PATRONI_") || text.starts_with("KUBERNETES_") || text == "NOTIFY_SOCKET";
        if is_agents || foreign_variables::REDIRECTING.contains(&text) {
            command.env_remove(&name);
        }
        if text == "PG_MALLOC_ARENA_MAX" {
            command.env("MALLOC_ARENA_MAX", value);
        }
    }
    match ignore_pid {
        Some(pid) => command.env("PG_GRANDPARENT_PID", pid.to_string()),
        None => command.env_remove("PG_GRANDPARENT_PID"),
    };
}

/// Runs in the intermediate process and forks again. The parent writes the pid and exits; the child returns and is
/// exec'ed.
fn detach(pipe: i32) -> io::Result<()> {
    // The kernel reads whole registers, and an `int` argument defines only half of one.
    const NULL: libc::c_long = 0;
    // SAFETY: plain system calls that share no memory. The raw clone is a fork without the atfork handlers that
    // libraries may have registered.
    unsafe {
        if libc::setsid() == -1 {
            return Err(io::Error::last_os_error());
        }
        match libc::syscall(libc::SYS_clone, libc::c_long::from(libc::SIGCHLD), NULL, NULL, NULL, NULL) as i32 {
            -1 => Err(io::Error::last_os_error()),
            0 => Ok(()),
            pid => {
                let bytes = pid.to_ne_bytes();
                libc::write(pipe, bytes.as_ptr().cast(), bytes.len());
                libc::_exit(0)
            }
        }
    }
}

fn read_pid(mut reader: PipeReader) -> io::Result<i32> {
    let mut bytes = [0; 4];
    reader.read_exact(&mut bytes)?;
    Ok(i32::from_ne_bytes(bytes))
}
