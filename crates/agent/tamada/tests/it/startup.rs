//! An agent that does not reach its first HA cycle: what happens to a running primary, and to signals.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;

use rustix::process::Signal;
use tamada_testing::free_port;

use crate::cluster::{TestCluster, pg_bin, signal, wait};
use crate::dcs::DcsKind;
use crate::guard::wait_for_guard_state;

const GUARD_OFF: &str = "guard: {mode: off}";

/// Starts the only member, and returns the pid of its postmaster once it is the primary.
pub fn start_primary(cluster: &mut TestCluster) -> u32 {
    cluster.start(0);
    cluster.wait_for_cluster(0);
    cluster.postmaster(0).unwrap()
}

pub fn edit_configuration(cluster: &TestCluster, from: &str, to: &str) {
    let text = fs::read_to_string(cluster.config(0)).unwrap();
    assert!(text.contains(from), "{from} is not in {text}");
    fs::write(cluster.config(0), text.replace(from, to)).unwrap();
}

/// Starts the agent with one mistake in its configuration, and returns what it logged before it failed.
fn fail_to_start(cluster: &mut TestCluster, from: &str, to: &str) -> String {
    let (correct, logged) = (fs::read(cluster.config(0)).unwrap(), cluster.log(0).len());
    edit_configuration(cluster, from, to);
    cluster.start(0);
    assert_eq!(cluster.wait_for_exit(0), Some(1), "{to}");
    fs::write(cluster.config(0), correct).unwrap();
    cluster.log(0).split_off(logged)
}

const WRONG_BIN_DIR: (&str, &str) = ("bin_dir: ", "bin_dir: /missing");
const INVALID_YAML: (&str, &str) = ("name: a\n", "name: [a\n");

#[test]
fn a_failed_start_stops_a_primary_that_has_no_guard() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    cluster.write_configuration(0, GUARD_OFF);
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = |port| format!("listen: '127.0.0.1:{port}'");
    let (free, taken) = (listen(cluster.members[0].rest), listen(taken.local_addr().unwrap().port()));
    let unusable_log = ("name: a\n", "name: a\nlog: {dir: /dev/null/log}\n");
    for (from, to) in [WRONG_BIN_DIR, INVALID_YAML, (&free, &taken), unusable_log] {
        start_primary(&mut cluster);
        cluster.kill_agent(0);
        let log = fail_to_start(&mut cluster, from, to);
        assert!(log.contains("stopping the primary in"), "{to}: {log}");
        assert_eq!(cluster.postmaster(0), None, "{to}");
    }
}

#[test]
#[ignore = "make test-all"]
fn a_failed_start_leaves_a_guarded_paused_or_unidentified_primary_running() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    let postmaster = start_primary(&mut cluster);
    wait_for_guard_state(&cluster, 0, "armed");
    cluster.kill_agent(0);
    let log = fail_to_start(&mut cluster, WRONG_BIN_DIR.0, WRONG_BIN_DIR.1);
    assert!(log.contains("the guard stops it before the leader lock expires"), "{log}");
    assert_eq!(start_primary(&mut cluster), postmaster);

    assert_eq!(cluster.ctl(0, &["pause", "--wait"]).1, Some(0));
    wait("the pause is cached", || {
        fs::read_to_string(cluster.data_dir(0).join("patroni.dynamic.json")).ok()?.contains("pause").then_some(())
    });
    assert_eq!(cluster.stop(0), Some(0));
    for (from, to) in [WRONG_BIN_DIR, INVALID_YAML] {
        let log = fail_to_start(&mut cluster, from, to);
        assert!(log.contains("because the cluster is paused"), "{to}: {log}");
    }
    let log = fail_to_start(&mut cluster, "data_dir:", "date_dir:");
    assert!(log.contains(&format!("(pid {postmaster}) is still running and writable")), "{log}");
    assert_eq!(cluster.postmaster(0), Some(postmaster));

    // The same directory as a standalone server.
    fs::remove_file(cluster.data_dir(0).join("patroni.dynamic.json")).unwrap();
    for action in ["stop", "start"] {
        let mut pg_ctl = cluster.command(&pg_bin().join("pg_ctl"));
        assert!(pg_ctl.args([action, "-s", "-D", "pg-a", "-l", "standalone.log"]).status().unwrap().success());
    }
    let log = fail_to_start(&mut cluster, WRONG_BIN_DIR.0, WRONG_BIN_DIR.1);
    assert!(log.contains("because no agent started it"), "{log}");
    assert_eq!(cluster.sql(0, "select pg_is_in_recovery()").as_deref(), Ok("f"));
}

#[test]
#[ignore = "make test-all"]
fn a_failed_start_leaves_the_primary_of_a_running_patroni_alone() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    cluster.write_configuration(0, GUARD_OFF);
    let postmaster = start_primary(&mut cluster);
    cluster.kill_agent(0);
    // A process with Patroni's command line and environment, which exits when its input is closed.
    let mut command = cluster.command(Path::new("/bin/sh"));
    command.arg0("python3").args(["-c", "read line", "patroni"]).stdin(Stdio::piped());
    let mut patroni = command.env("PATRONI_POSTGRESQL_DATA_DIR", cluster.data_dir(0)).spawn().unwrap();

    let section = cluster.dcs.section(&cluster.base, Some(0));
    let missing_ca = format!("etcd3: {{hosts: '127.0.0.1:{}', protocol: https, cacert: /missing}}", free_port());
    for (from, to) in [WRONG_BIN_DIR, INVALID_YAML, (&section, &missing_ca)] {
        let log = fail_to_start(&mut cluster, from, to);
        assert!(log.contains(&format!("Patroni (pid {}) manages it", patroni.id())), "{to}: {log}");
        assert_eq!(cluster.postmaster(0), Some(postmaster), "{to}");
    }
    drop(patroni.stdin.take());
    patroni.wait().unwrap();
}

fn start_without_dcs(cluster: &mut TestCluster) {
    let logged = cluster.log(0).len();
    let section = cluster.dcs.section(&cluster.base, Some(0));
    edit_configuration(cluster, &section, &format!("etcd3: {{hosts: '127.0.0.1:{}'}}", free_port()));
    cluster.start(0);
    wait("the agent waits for the DCS", || cluster.log(0)[logged..].contains("waiting on etcd").then_some(()));
}

#[test]
fn while_waiting_for_the_dcs_sighup_reloads_and_sigterm_stops_the_primary() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    start_without_dcs(&mut cluster);
    cluster.write_configuration(0, GUARD_OFF);
    let agent = cluster.members[0].agent_pid().unwrap();
    signal(agent, Signal::HUP);
    cluster.wait_for_cluster(0);

    edit_configuration(&cluster, "/pg-a", "/pg-other");
    signal(agent, Signal::HUP);
    wait("a new data_dir is not applied", || cluster.log(0).contains("data_dir has changed").then_some(()));

    cluster.kill_agent(0);
    cluster.write_configuration(0, GUARD_OFF);
    start_without_dcs(&mut cluster);
    assert_eq!(cluster.stop(0), Some(0));
    assert_eq!(cluster.postmaster(0), None);
    assert!(cluster.log(0).contains("stopping the primary in"), "{}", cluster.log(0));
}

#[test]
fn signals_that_arrive_while_the_configuration_is_read_are_handled_later() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    // The agent blocks on this pipe, in place of its cached configuration, until the test closes it.
    let cache = cluster.data_dir(0).join("patroni.dynamic.json");
    assert!(cluster.command(Path::new("mkdir")).arg(cluster.data_dir(0)).status().unwrap().success());
    assert!(cluster.command(Path::new("mkfifo")).arg(&cache).status().unwrap().success());
    cluster.start(0);
    let pipe = wait("the agent reads its configuration", || {
        fs::File::options().write(true).custom_flags(libc::O_NONBLOCK).open(&cache).ok()
    });
    let agent = cluster.members[0].agent_pid().unwrap();
    signal(agent, Signal::HUP);
    signal(agent, Signal::TERM);
    fs::remove_file(&cache).unwrap();
    drop(pipe);
    assert_eq!(cluster.wait_for_exit(0), Some(0));
}
