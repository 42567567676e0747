//! Starts, finds and stops the demo's processes.
//!
//! A process is recognized by its program and by a path in the demo's directory, whose name is random. A reused process
//! ID, or an editor that has one of the files open, is therefore never signalled.

use std::ffi::OsStr;
use std::fs::OpenOptions;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tamada_os::clock::Deadline;
use tamada_process::table;
use tokio::process::Command;

use crate::configuration::{ETCD, MEMBERS, ROUTER};
use crate::directory::Directory;
use crate::{DemoError, host};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Process<'a> {
    Agent(&'a str),
    Guard(&'a str),
    Postmaster(&'a str),
    Router,
    Etcd,
}

impl Process<'_> {
    pub fn find(self, directory: &Directory) -> Vec<i32> {
        let running = table::all().into_iter().filter(|process| !process.zombie).map(|process| process.pid);
        running.filter(|pid| self.has_title(directory, &table::title(*pid))).collect()
    }

    pub fn is_running(self, directory: &Directory) -> bool {
        !self.find(directory).is_empty()
    }

    fn has_title(self, directory: &Directory, title: &str) -> bool {
        let runs = |subcommand, name| {
            title == format!("{} {subcommand} {}", directory.program().display(), directory.config(name).display())
        };
        let has_data_dir = |before, name| title.contains(&format!("{before} {} ", directory.data_dir(name).display()));
        match self {
            Self::Agent(name) => runs("run", name),
            Self::Router => runs("router", ROUTER),
            Self::Guard(name) => title.starts_with("tamada guard ") && has_data_dir("", name),
            Self::Postmaster(name) => has_data_dir("/postgres -D", name),
            Self::Etcd => has_data_dir("etcd --data-dir", ETCD),
        }
    }
}

pub fn start_agent(directory: &Directory, name: &str) -> Result<(), DemoError> {
    spawn(directory, name, Command::new(directory.program()).arg("run").arg(directory.config(name)))
}

pub fn start_router(directory: &Directory) -> Result<(), DemoError> {
    spawn(directory, ROUTER, Command::new(directory.program()).arg("router").arg(directory.config(ROUTER)))
}

pub fn start_etcd(directory: &Directory, ports: [u16; 2]) -> Result<(), DemoError> {
    let [client, peer] = ports.map(|port| format!("http://127.0.0.1:{port}"));
    let mut etcd = Command::new("etcd");
    etcd.arg("--data-dir").arg(directory.data_dir(ETCD));
    etcd.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
    etcd.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    spawn(directory, ETCD, etcd.args(["--name", "demo", "--initial-cluster", &format!("demo={peer}")]))
}

/// The process gets its own session, so that Ctrl-C reaches only the demo, which stops everything in order. Its
/// environment is cleared, because `PATRONI_*` and `PG*` variables would point it at another cluster.
fn spawn(directory: &Directory, name: &str, command: &mut Command) -> Result<(), DemoError> {
    if let Some(owner) = host::owner()? {
        command.uid(owner.uid).gid(owner.gid);
    }
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    // initdb fails if the locale is set but not installed.
    command.envs([("HOME", directory.home(name).as_os_str()), ("LC_ALL", OsStr::new("C.UTF-8"))]);
    // SAFETY: between fork and exec, this makes one system call.
    unsafe { command.pre_exec(|| Ok(rustix::process::setsid().map(drop)?)) };
    let failed = DemoError::io(format!("cannot run {}", command.as_std().get_program().display()));
    let mut start = || {
        let log = OpenOptions::new().create(true).append(true).open(directory.log(name))?;
        command.current_dir(directory.home(name)).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()
    };
    start().map(drop).map_err(failed)
}

/// A process that has already exited is no error.
pub fn signal(pids: &[i32], signal: Signal) {
    for pid in pids.iter().copied().filter_map(Pid::from_raw) {
        let _ = kill_process(pid, signal);
    }
}

/// Each agent stops its own PostgreSQL and guard, so the later steps matter only where an agent was killed. etcd is
/// last, because the agents delete their keys in it.
pub async fn stop_all(directory: &Directory) {
    let steps = [
        (&[Process::Router][..], Signal::TERM),
        (&MEMBERS.map(Process::Agent), Signal::TERM),
        (&MEMBERS.map(Process::Postmaster), Signal::QUIT),
        (&MEMBERS.map(Process::Guard), Signal::KILL),
        (&[Process::Etcd], Signal::TERM),
    ];
    for (processes, first) in steps {
        let running = || processes.iter().flat_map(|process| process.find(directory)).collect::<Vec<_>>();
        for next in [first, Signal::KILL] {
            signal(&running(), next);
            // The user may have frozen it.
            signal(&running(), Signal::CONT);
            let deadline = Deadline::after(Duration::from_secs(15));
            while !running().is_empty() && !deadline.has_passed() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_demos_own_processes_are_recognized() {
        let directory = Directory { path: "/t/demo.1".into() };
        let all = [Process::Agent("a"), Process::Guard("a"), Process::Postmaster("a"), Process::Router, Process::Etcd];
        for (title, expected) in [
            ("/t/demo.1/tamada run /t/demo.1/a.yml", Some(Process::Agent("a"))),
            ("tamada guard /dev/shm/x /t/demo.1/a/data postgres", Some(Process::Guard("a"))),
            ("/usr/bin/postgres -D /t/demo.1/a/data --port=5442", Some(Process::Postmaster("a"))),
            ("/t/demo.1/tamada router /t/demo.1/router.yml", Some(Process::Router)),
            ("etcd --data-dir /t/demo.1/etcd/data --name demo", Some(Process::Etcd)),
            ("/t/demo.1/tamada run /t/demo.1/b.yml", None),
            ("/t/demo.1/tamada ctl -c /t/demo.1/a.yml list", None),
            ("/usr/bin/postgres -D /t/demo.12/a/data --port=5442", None),
            ("vi /t/demo.1/a.yml", None),
            ("du /t/demo.1/a/data /t/demo.1/etcd/data /t", None),
        ] {
            assert_eq!(all.into_iter().find(|process| process.has_title(&directory, title)), expected, "{title}");
        }
    }
}
