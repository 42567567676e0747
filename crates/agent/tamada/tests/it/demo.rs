//! `tamada demo`, in a network namespace of its own because it prefers fixed ports.

use std::fs::{self, File};
use std::io::Read;
use std::net::TcpListener;
use std::os::fd::{FromRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::time::Duration;

use rustix::io::{FdFlags, fcntl_setfd, ioctl_fionbio};
use tamada_process::table;

use crate::cluster::{clock, pg_bin, wait};
use crate::testbed::machine::Machine;
use crate::testbed::namespaces::with_machines;

/// A running `tamada demo` whose output goes to a terminal.
struct Demo {
    process: Child,
    terminal: Option<File>,
    output: Vec<u8>,
}

impl Demo {
    fn start(mut command: Command) -> Self {
        let (terminal, output) = open_terminal();
        // A variable of another cluster, which the demo must not pass on.
        command.env("PATRONI_NAME", "production").arg("--bin-dir").arg(pg_bin());
        let process = command.stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap();
        Self { process, terminal: Some(terminal), output: Vec::new() }
    }

    /// The rest of the first line of the output that contains `text`.
    fn wait_for(&mut self, text: &str) -> String {
        wait(text, || {
            let has_exited = self.process.try_wait().unwrap().is_some();
            // This ends with an error when there is no more to read.
            let _ = self.terminal.as_mut().unwrap().read_to_end(&mut self.output);
            let output = String::from_utf8_lossy(&self.output);
            assert!(!has_exited, "the demo has exited:\n{output}");
            Some(output.split_once(text)?.1.split_once('\n')?.0.trim().to_owned())
        })
    }

    fn close_terminal(&mut self) -> std::process::ExitStatus {
        self.terminal = None;
        self.process.wait().unwrap()
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        tamada_testing::print_pressure_if_failing();
        self.close_terminal();
    }
}

/// The terminal's side and the program's side. It is not the program's controlling terminal, so no SIGHUP is sent.
fn open_terminal() -> (File, OwnedFd) {
    let (mut terminal, mut program) = (0, 0);
    // SAFETY: the optional arguments are null, and on success both descriptors are new.
    let (terminal, program) = unsafe {
        assert_eq!(
            libc::openpty(&mut terminal, &mut program, std::ptr::null_mut(), std::ptr::null(), std::ptr::null()),
            0
        );
        (File::from_raw_fd(terminal), OwnedFd::from_raw_fd(program))
    };
    fcntl_setfd(&terminal, FdFlags::CLOEXEC).unwrap();
    fcntl_setfd(&program, FdFlags::CLOEXEC).unwrap();
    ioctl_fionbio(&terminal, true).unwrap();
    (terminal, program)
}

fn demo(temp: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tamada"));
    command.env("TMPDIR", temp).arg("demo").args(arguments);
    command
}

fn assert_fails(output: Output, message: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && stderr.contains(message), "{}: {stderr}", output.status);
}

fn processes_in(directory: &Path) -> Vec<String> {
    let titles = table::all().into_iter().map(|process| table::title(process.pid));
    titles.filter(|title| title.contains(directory.to_str().unwrap())).collect()
}

/// Makes a write through the router, and returns the port of the server that took it.
fn write_through_router(connection: &str) -> String {
    wait("a write through the router", || {
        let mut psql = Command::new(pg_bin().join("psql"));
        let output =
            psql.args([connection, "-XAtc", "select inet_server_port() from txid_current()"]).output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    })
}

/// The demo runs its own copy of the binary, so this directory must allow programs, which `/dev/shm` may not.
struct TempDir(PathBuf);

impl TempDir {
    fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("tamada-test-demo-{name}-{}", std::process::id()));
        fs::create_dir(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        Self(path)
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let entries = |path| fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
        for log in entries(self.0.clone()).flat_map(entries).filter(|path| path.extension() == Some("log".as_ref())) {
            eprintln!("--- {}\n{}", log.display(), fs::read_to_string(&log).unwrap_or_default());
        }
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn http_status(arguments: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args(["-sL", "--noproxy", "*", "-m", "30", "-o", "/dev/null", "-w", "%{http_code}"]).args(arguments);
    String::from_utf8(curl.output().unwrap().stdout).unwrap()
}

/// Returns the time from the loss of the leader's host to the next write.
fn fail_over_and_clean_up(dcs: &str) -> Duration {
    let machine = Machine::isolated().unwrap();
    machine.enter_network();
    let _busy_ports = [5440, 8009].map(|port| TcpListener::bind(("127.0.0.1", port)).unwrap());
    let temp = TempDir::new(dcs);
    let kept = ["saved", "backup", "0123abc", "0123ab.old"].map(|name| temp.0.join(format!("tamada-demo.{name}")));
    kept.iter().for_each(|path| fs::create_dir(path).unwrap());

    let mut killed = Demo::start(demo(&temp.0, &["--dcs", dcs]));
    killed.wait_for(": Leader, running");
    assert_fails(demo(&temp.0, &[]).output().unwrap(), &format!("kill {}", killed.process.id()));
    killed.process.kill().unwrap();
    drop(killed);

    let mut running = Demo::start(demo(&temp.0, &["--dcs", dcs]));
    let earlier = PathBuf::from(running.wait_for("Cleaning up after a demo that was killed: "));
    let connection = running.wait_for("  psql ").replace('\'', "");
    let directory = PathBuf::from(running.wait_for("  cd "));
    assert_eq!(processes_in(&earlier), [""; 0]);
    assert!(!earlier.exists());
    assert!(kept.iter().all(|path| path.exists()));

    let login = running.wait_for("The dashboard is at ");
    let (dashboard, password) = login.trim_end_matches(')').split_once(" (user admin, password ").unwrap();
    assert_eq!(http_status(&[dashboard]), "401");
    assert_eq!(http_status(&["-X", "POST", &dashboard.replace("/ui", "/reload")]), "401");
    assert_eq!(http_status(&["-u", &format!("admin:{password}"), dashboard]), "200");

    let run = |arguments: &[&str]| Command::new(directory.join("demo")).args(arguments).output().unwrap();
    let first_primary = write_through_router(&connection);
    assert_fails(run(&["start", "a"]), "The agent of a is already running");
    let lost = wait("the leader is killed", || Some(run(&["lose-host"])).filter(|output| output.status.success()));
    let lost_at = clock();
    let lost = String::from_utf8(lost.stdout).unwrap().split_whitespace().last().unwrap().to_owned();
    assert_ne!(write_through_router(&connection), first_primary);
    let outage = lost_at.elapsed();
    assert_fails(run(&["kill-postgres", &lost]), "PostgreSQL is not running");
    running.wait_for(&format!("{lost}: not in the cluster"));
    running.output.clear();
    assert!(run(&["start", &lost]).status.success());
    running.wait_for(&format!("{lost}: Quorum Standby, streaming"));

    assert!(running.close_terminal().success());
    assert_eq!(processes_in(&temp.0), [""; 0]);
    let left: Vec<_> = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(left.len() >= 4 && left.iter().all(|path| path.extension().unwrap() == "log"), "{left:?}");
    outage
}

#[test]
fn the_demo_fails_over_and_cleans_up_when_its_terminal_is_closed() {
    with_machines(|| {
        fail_over_and_clean_up("raft");
    });
}

#[test]
#[ignore = "make test-all"]
fn the_demo_fails_over_before_the_lease_ends() {
    with_machines(|| {
        for dcs in ["raft", "etcd3"] {
            let outage = fail_over_and_clean_up(dcs);
            assert!(outage <= Duration::from_secs(3), "{dcs}: the first write came after {outage:?}");
        }
    });
}

#[test]
fn mistakes_are_named() {
    let temp = TempDir::new("mistakes");
    assert_fails(demo(&temp.0, &["lose-host"]).output().unwrap(), "No demo is running");
    assert_fails(demo(&temp.0, &["--bin-dir", "/"]).output().unwrap(), "/ does not contain PostgreSQL's initdb");
    assert_eq!(demo(&temp.0, &["start", "d"]).output().unwrap().status.code(), Some(2));
    assert_eq!(fs::read_dir(&temp.0).unwrap().count(), 0);
}
