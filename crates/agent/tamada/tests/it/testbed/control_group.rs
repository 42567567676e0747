//! A control group of cgroup v1, below the test's own.
//!
//! A shell owns the group. It removes the group when its input ends, so a test that is killed leaves nothing limited.

use std::fs;
use std::io::{self, BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::cluster::in_own_session;

/// `$1` is the group. The processes that are left in it return to the test's group.
const KEEPER: &str = r#"
    mkdir "$1" 2>/dev/null || exit
    trap '' PIPE
    echo made
    read -r _
    for _ in $(seq 100); do
        for pid in $(cat "$1/cgroup.procs"); do echo "$pid" >"$1/../cgroup.procs"; done 2>/dev/null
        rmdir "$1" 2>/dev/null && exit
        sleep 0.1
    done
    rmdir "$1"
"#;

/// Declare it before the cluster that uses it, so that it is dropped after that.
pub struct ControlGroup {
    keeper: Child,
    path: PathBuf,
}

/// Lifts a limit when it is dropped.
pub struct Limit {
    file: PathBuf,
    unlimited: String,
}

impl ControlGroup {
    /// `None` without root or this controller.
    pub fn create(controller: &str) -> Option<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
        let own = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            controllers.split(',').any(|name| name == controller).then_some(path)
        })?;
        let name = format!("tamada-test-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let path = PathBuf::from(format!("/sys/fs/cgroup/{controller}{own}")).join(name);
        let mut shell = Command::new("sh");
        shell.args(["-c", KEEPER, "sh"]).arg(&path).stdin(Stdio::piped()).stdout(Stdio::piped());
        // The test runner ends a test by signalling its process group.
        in_own_session(&mut shell);
        let mut group = Self { keeper: shell.spawn().expect("sh is installed"), path };
        let mut answer = String::new();
        BufReader::new(group.keeper.stdout.take()?).read_line(&mut answer).ok()?;
        (answer == "made\n").then_some(group)
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// `unlimited` is the value that lifts the limit.
    pub fn limit(&self, name: &str, value: &str, unlimited: &str) -> Limit {
        let limit = Limit { file: self.file(name), unlimited: unlimited.to_owned() };
        limit.set(value).unwrap_or_else(|error| panic!("cannot set {name} to {value}: {error}"));
        limit
    }
}

impl Limit {
    pub fn set(&self, value: &str) -> io::Result<()> {
        fs::write(&self.file, value)
    }
}

impl Drop for Limit {
    fn drop(&mut self) {
        let _ = self.set(&self.unlimited);
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        // This closes the shell's input first.
        let _ = self.keeper.wait();
    }
}
