//! Child processes and temporary directories, for all test servers.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use crate::{print_pressure_if_failing, wait_until};

/// The timeout of every wait for a server. It is generous, so that a busy machine does not fail a test.
pub const LIMIT: Duration = Duration::from_secs(180);

/// The program `name` in the directory that `variable` names, or else on `PATH`.
pub fn program(variable: &str, name: &str) -> PathBuf {
    std::env::var_os(variable).map_or_else(|| name.into(), |directory| Path::new(&directory).join(name))
}

/// A directory that every user can read. It is removed when dropped.
pub struct TempDir(PathBuf);

impl TempDir {
    /// The directory is in memory if possible, so that slow fsync on a busy disk does not affect the tests.
    pub fn new(purpose: &str) -> Self {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let base = Some(PathBuf::from("/dev/shm")).filter(|memory| memory.is_dir()).unwrap_or_else(std::env::temp_dir);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let path = base.join(format!("tamada-{purpose}-{}-{number}", std::process::id()));
        drop(fs::remove_dir_all(&path));
        fs::create_dir(&path).expect("a temporary directory");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("the directory was just created");
        Self(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn join(&self, name: impl AsRef<Path>) -> PathBuf {
        self.0.join(name)
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}

/// A server process that can be frozen, killed and started again. Dropping it kills the process, and prints the end of
/// its log if the test is failing; so declare it before the [`TempDir`] that holds the log.
pub struct Process {
    command: Command,
    log: PathBuf,
    child: Option<Child>,
}

impl Process {
    /// Starts the command, with its output appended to `log`.
    pub fn start(mut command: Command, log: impl Into<PathBuf>) -> Self {
        // Linux may share the processors equally among sessions, and every PostgreSQL process is a session. In the test
        // runner's session, all servers together would get the share of one backend.
        // SAFETY: between fork and exec, this makes one system call.
        unsafe { command.pre_exec(|| Ok(rustix::process::setsid().map(drop)?)) };
        let mut process = Self { command, log: log.into(), child: None };
        process.restart();
        process
    }

    /// Kills the process if it runs, and starts the same command again.
    pub fn restart(&mut self) {
        self.kill();
        let log = || fs::File::options().create(true).append(true).open(&self.log).expect("the log is writable");
        let child = self.command.stdin(Stdio::null()).stdout(log()).stderr(log()).spawn();
        let program = self.command.get_program().display();
        self.child =
            Some(child.unwrap_or_else(|error| panic!("cannot start {program}: {error}; see docs/design/testing.md")));
    }

    /// Polls until `is_ready` holds. Panics at once if the process exits.
    pub fn wait_until_ready(&mut self, mut is_ready: impl FnMut() -> bool) {
        let program = self.command.get_program().display().to_string();
        let child = self.child.as_mut().expect("the process was started");
        wait_until(LIMIT, &format!("{program} is ready"), || {
            let status = child.try_wait().expect("the process is a child of the test");
            assert!(status.is_none(), "{program} exited with {status:?}");
            is_ready().then_some(())
        });
    }

    /// Returns only when the process has stopped, which can take a while on a busy machine.
    pub fn freeze(&self) {
        kill_process(self.pid(), Signal::STOP).expect("the process runs");
        waitpid(Some(self.pid()), WaitOptions::UNTRACED).expect("the process is a child of the test");
    }

    pub fn thaw(&self) {
        kill_process(self.pid(), Signal::CONT).expect("the process runs");
    }

    /// Does nothing if the process was killed before.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            drop(child.kill());
            drop(child.wait());
        }
    }

    /// The output of all runs.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    fn pid(&self) -> Pid {
        Pid::from_child(self.child.as_ref().expect("the process was not killed"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        print_pressure_if_failing();
        self.kill();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            let end = lines[lines.len().saturating_sub(20)..].join("\n");
            eprintln!("--- the end of {}\n{end}", self.log.display());
        }
    }
}
