//! Gets the permission to create network namespaces: as root, or in a user namespace, which most systems allow for
//! every user.

use std::process::Command;

use super::machine::Machine;

const IN_NAMESPACE: &str = "TAMADA_TEST_IN_A_USER_NAMESPACE";
/// The user ID stays the same, because PostgreSQL refuses to run as root.
const NAMESPACE: [&str; 3] = ["--user", "--map-current-user", "--keep-caps"];

/// Runs `body` if this process may create namespaces. Otherwise runs the current test again in a user namespace. If
/// that is forbidden too, the test is skipped.
pub fn with_machines(body: impl FnOnce()) {
    let Err(error) = Machine::isolated() else { return body() };
    if user_namespaces_allowed() {
        rerun_in_user_namespace();
    } else {
        tamada_testing::skip(format!("this system allows no network namespaces ({error})"));
    }
}

/// Whether the members of a cluster get separate machines.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Machines {
    Separate,
    Shared,
}

/// Like [`with_machines`], for a test that can also run on one shared machine.
pub fn with_machines_if_possible(body: impl FnOnce(Machines)) {
    if Machine::isolated().is_ok() {
        body(Machines::Separate);
    } else if rustix::process::getuid().is_root() || !user_namespaces_allowed() {
        // Root of a user namespace cannot switch to the user that PostgreSQL runs as.
        body(Machines::Shared);
    } else {
        rerun_in_user_namespace();
    }
}

fn user_namespaces_allowed() -> bool {
    assert!(std::env::var_os(IN_NAMESPACE).is_none(), "cannot create a network namespace, even in a user namespace");
    let allowed = Command::new("unshare").args(NAMESPACE).args(["--net", "--mount", "true"]).output();
    allowed.expect("unshare is installed").status.success()
}

fn rerun_in_user_namespace() {
    let thread = std::thread::current();
    let test = thread.name().expect("the test harness names each thread after its test");
    let own = std::env::current_exe().expect("the test binary has a path");
    let mut again = Command::new("unshare");
    again.args(NAMESPACE).arg(own).args(["--exact", test, "--include-ignored", "--nocapture"]).env(IN_NAMESPACE, "yes");
    let out = again.output().expect("it ran before");
    let output = String::from_utf8_lossy(&out.stdout).into_owned() + &String::from_utf8_lossy(&out.stderr);
    assert!(out.status.success() && output.contains("1 passed"), "in a user namespace:\n{output}");
    eprint!("{}", String::from_utf8_lossy(&out.stderr));
}
