//! Starts `vip-manager` on a machine, and observes its log and the machine's addresses.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;

use crate::cluster::{TestCluster, in_own_session, signal, wait};

pub const BOTH_CAPABILITIES: &str = "-all,+net_admin,+net_raw";

/// Killed when it is dropped.
pub struct VipManager {
    process: Child,
    log: PathBuf,
}

/// Words such as `VIP_IP=…` in `line` are variables.
pub fn command(cluster: &TestCluster, capabilities: &str, line: &str) -> Command {
    let link = cluster.base.join("vip-manager");
    if !link.exists() {
        std::os::unix::fs::symlink("tamada", &link).expect("the test directory is writable");
    }
    let mut command = Command::new("setpriv");
    if rustix::process::getuid().is_root() {
        let owner = cluster.base.metadata().expect("the test directory exists");
        command.args([format!("--reuid={}", owner.uid()), format!("--regid={}", owner.gid())]).arg("--clear-groups");
    }
    command.args(["--pdeathsig=KILL", "--inh-caps", capabilities, "--ambient-caps", capabilities]).arg(link);
    for word in line.split_whitespace() {
        match word.split_once('=').filter(|_| !word.starts_with('-')) {
            Some((name, value)) => command.env(name, value),
            None => command.arg(word),
        };
    }
    command.current_dir(&cluster.base).stdin(Stdio::null());
    command
}

/// Runs it without any capability, and returns the exit code and all output.
pub fn run_to_end(cluster: &TestCluster, host: usize, line: &str) -> (Option<i32>, String) {
    run_to_end_with(cluster, host, "-all", line)
}

pub fn run_to_end_with(cluster: &TestCluster, host: usize, capabilities: &str, line: &str) -> (Option<i32>, String) {
    let mut command = command(cluster, capabilities, line);
    let output = cluster.testbed.machine(host).run_blocking(move || command.output()).expect("setpriv is installed");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Repeats `--check` until it has this result, because a read may time out on a busy machine.
pub fn assert_check(cluster: &TestCluster, host: usize, line: &str, code: i32, expected: &str) {
    wait(&format!("--check exits with {code} and prints: {expected}"), || {
        let (actual, output) = run_to_end(cluster, host, &format!("--check {line}"));
        fs::write(cluster.base.join("check.log"), &output).expect("the test directory is writable");
        (actual == Some(code) && output.contains(expected)).then_some(())
    });
}

impl VipManager {
    pub fn start(cluster: &TestCluster, host: usize, name: &str, line: &str) -> Self {
        let mut command = command(cluster, BOTH_CAPABILITIES, line);
        command.stdout(cluster.log_file(name)).stderr(cluster.log_file(&format!("{name}-stderr")));
        in_own_session(&mut command);
        let process = cluster.testbed.machine(host).spawn(command).expect("setpriv is installed");
        Self { process, log: cluster.base.join(format!("{name}.log")) }
    }

    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).expect("the file was created at the start")
    }

    pub fn wait_for_log(&self, text: &str) {
        self.wait_for_count(text, 1);
    }

    pub fn wait_for_count(&self, text: &str, count: usize) {
        let what = format!("{} has {count} times: {text}", self.log.display());
        wait(&what, || (self.log().matches(text).count() >= count).then_some(()));
    }

    pub fn signal(&self, what: Signal) {
        signal(self.process.id(), what);
    }

    /// Returns the exit code.
    pub fn stop_with(&mut self, what: Signal) -> Option<i32> {
        self.signal(what);
        wait("vip-manager exits", || self.process.try_wait().expect("the process is a child of the test")).code()
    }
}

impl Drop for VipManager {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The line of `ip address` for this address with its prefix length.
pub fn address(cluster: &TestCluster, host: usize, cidr: &str) -> Option<String> {
    let output = cluster.testbed.machine(host).run(|| Command::new("ip").args(["-oneline", "address"]).output());
    let text = String::from_utf8(output.expect("ip is installed").stdout).expect("the output is text");
    text.lines().find(|line| line.contains(&format!(" {cidr} "))).map(str::to_owned)
}

pub fn wait_until_up(cluster: &TestCluster, host: usize, cidr: &str) {
    wait(&format!("host {host} has {cidr}"), || address(cluster, host, cidr));
}

pub fn wait_until_down(cluster: &TestCluster, host: usize, cidr: &str) {
    wait(&format!("host {host} does not have {cidr}"), || address(cluster, host, cidr).is_none().then_some(()));
}
