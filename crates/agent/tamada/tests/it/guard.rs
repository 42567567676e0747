//! The guard: whatever happens to the agent, its PostgreSQL is not writable after the lease has ended.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use rustix::process::Signal;

use crate::cluster::{SHORT_TTL, TestCluster, Timing, poll_for, server_program, signal, wait};
use crate::dcs::DcsKind;
use crate::processes::{self, children, has_name, is_gone, processes_in};
use crate::testbed::Testbed;
use crate::testbed::namespaces::{Machines, with_machines_if_possible};

/// A leader and a replica, and a table to write to.
fn pair(kind: DcsKind) -> (TestCluster, usize, usize) {
    start_pair(TestCluster::with_short_ttl(kind, 2), "")
}

fn start_pair(mut cluster: TestCluster, extra: &str) -> (TestCluster, usize, usize) {
    (0..2).for_each(|at| cluster.write_configuration(at, extra));
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    cluster.sql(leader, "create table t (n int)").expect("the primary is writable");
    wait("the standby has it, too", || cluster.sql(1 - leader, "select count(*) from t").ok());
    wait_for_guard_state(&cluster, leader, "armed");
    wait("the log shows the guard as armed", || cluster.log(leader).contains("guard armed").then_some(()));
    (cluster, leader, 1 - leader)
}

pub fn wait_for_guard_state(cluster: &TestCluster, at: usize, state: &str) {
    wait("/patroni shows the guard's state", || (cluster.status(at)?["guard"] == state).then_some(()));
}

/// The running guards of this member's data directory.
pub fn guards(cluster: &TestCluster, at: usize) -> Vec<u32> {
    let data_dir = cluster.data_dir(at).canonicalize().expect("it was made");
    let is_guard = |pid: &u32| {
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        name.trim() == "tamada-guard"
            && arguments.split(|byte| *byte == 0).any(|word| word == data_dir.as_os_str().as_bytes())
    };
    processes::all().filter(is_guard).collect()
}

pub fn wait_for_guard(cluster: &TestCluster, at: usize, besides: Option<u32>) -> u32 {
    wait("exactly one guard runs", || match guards(cluster, at)[..] {
        [guard] if Some(guard) != besides => Some(guard),
        _ => None,
    })
}

/// The guard's shared-memory file.
pub fn shm_file_of(guard: u32) -> PathBuf {
    fs::read_link(format!("/proc/{guard}/fd/0")).expect("it is its standard input")
}

/// Erases the record of the active guard, so that the next guard cannot find it.
fn clear_active_guard(shm_file: &Path) {
    let shm_file = fs::File::options().write(true).open(shm_file).expect("the file is writable");
    shm_file.write_all_at(&[0; 4 * 8], 2 * 8).expect("the file is writable");
}

/// The action of the newer of the two command records. Reads an open file, which may have been unlinked.
fn last_command(shm_file: &fs::File) -> &'static str {
    let mut bytes = [0; 4096];
    shm_file.read_exact_at(&mut bytes, 0).expect("the file has one page");
    let word = |at: usize| u64::from_ne_bytes(bytes[at * 8..at * 8 + 8].try_into().expect("eight bytes"));
    match word(if word(8) > word(16) { 9 } else { 17 }) {
        0 => "rest",
        1 => "fence",
        _ => "go",
    }
}

/// Runs `what` while clients write to both members. Returns the times of the old primary's last acknowledgement and of
/// the new primary's first.
fn writes_during(cluster: &TestCluster, old: usize, new: usize, what: impl FnOnce()) -> (Instant, Instant) {
    let (begun, done) = (AtomicBool::new(false), AtomicBool::new(false));
    let acknowledged = |at: usize| {
        let mut ends: Option<(Instant, Instant)> = None;
        while !done.load(Ordering::Relaxed) {
            if cluster.sql(at, "insert into t values (1)").is_ok() {
                let now = now();
                ends = Some((ends.map_or(now, |(first, _)| first), now));
                begun.store(true, Ordering::Relaxed);
            }
        }
        ends
    };
    std::thread::scope(|scope| {
        let (at_old, at_new) = (scope.spawn(|| acknowledged(old)), scope.spawn(|| acknowledged(new)));
        wait("clients write", || begun.load(Ordering::Relaxed).then_some(()));
        what();
        wait("the other member is writable", || cluster.sql(new, "insert into t values (2)").ok());
        let after = now();
        done.store(true, Ordering::Relaxed);
        let last_of_old = at_old.join().expect("it only writes").expect("it was the primary").1;
        (last_of_old, at_new.join().expect("it only writes").map_or(after, |(first, _)| first))
    })
}

fn now() -> Instant {
    Instant::now()
}

fn killed_agent(kind: DcsKind) {
    let (mut cluster, old, new) = pair(kind);
    let guard = wait_for_guard(&cluster, old, None);
    let agent = cluster.members[old].agent_pid().expect("it runs");
    let (last, first) = writes_during(&cluster, old, new, || signal(agent, Signal::KILL));
    assert!(last < first, "both acknowledged writes for {:?}", last - first);
    assert_eq!(cluster.postmaster(old), None);
    wait("the guard exits", || guards(&cluster, old).is_empty().then_some(()));
    assert!(
        is_gone(guard) && !shm_file_of(wait_for_guard(&cluster, new, None)).starts_with("/tmp"),
        "the shared-memory file is on a tmpfs"
    );

    cluster.kill_agent(old);
    cluster.start(old);
    assert_eq!(cluster.wait_for_cluster(1), new);
}

#[test]
#[ignore = "make test-all"]
fn a_primary_whose_agent_was_killed_stops_before_another_can_write() {
    killed_agent(DcsKind::Etcd);
}

#[test]
fn a_killed_agents_primary_is_fenced_with_the_embedded_store() {
    killed_agent(DcsKind::Embedded { witnesses: 1 });
}

#[test]
fn a_primary_whose_agent_is_frozen_stops_before_another_can_write() {
    let (cluster, old, new) = pair(DcsKind::Etcd);
    let (last, first) = writes_during(&cluster, old, new, || cluster.freeze_agent(old));
    assert!(last < first, "both acknowledged writes for {:?}", last - first);
    assert_eq!((cluster.postmaster(old), guards(&cluster, old).len()), (None, 1));

    cluster.thaw_agent(old);
    assert_eq!(cluster.wait_for_cluster(1), new);
    wait_for_guard_state(&cluster, old, "disarmed");
    assert!(cluster.log(old).contains("the guard stopped PostgreSQL"));
}

#[test]
fn a_frozen_postmaster_is_killed_with_its_children() {
    let (cluster, old, new) = pair(DcsKind::Etcd);
    let postmaster = cluster.postmaster(old).expect("it runs");
    let family = children(postmaster);
    assert!(family.len() > 4, "the postmaster and its processes");
    let (last, first) = writes_during(&cluster, old, new, || {
        cluster.freeze_agent(old);
        signal(postmaster, Signal::STOP);
    });
    assert!(last < first, "both acknowledged writes for {:?}", last - first);
    wait("all of them are gone", || family.iter().all(|pid| is_gone(*pid)).then_some(()));
    cluster.thaw_agent(old);
    assert_eq!(cluster.wait_for_cluster(1), new);
}

#[test]
fn an_agent_restarted_within_the_lease_finds_its_primary_running_and_takes_the_guard_over() {
    let (mut cluster, leader, _) = pair(DcsKind::Etcd);
    let (guard, postmaster) = (wait_for_guard(&cluster, leader, None), cluster.postmaster(leader));
    cluster.kill_agent(leader);
    cluster.start(leader);
    let new_guard = wait_for_guard(&cluster, leader, Some(guard));
    assert!(is_gone(guard));
    assert_eq!(cluster.wait_for_cluster(1), leader);
    wait_for_guard_state(&cluster, leader, "armed");
    // This takes longer than the rest of the old lease, and includes three renewals.
    let log = cluster.log(leader).len();
    wait("some heartbeats", || {
        (cluster.log(leader)[log..].matches("the leader with the lock").count() > 6).then_some(())
    });
    assert_eq!((cluster.postmaster(leader), guards(&cluster, leader)), (postmaster, vec![new_guard]));
}

#[test]
#[ignore = "make test-all"]
fn an_agent_restarted_after_the_lease_comes_back_as_a_replica() {
    let (mut cluster, old, new) = pair(DcsKind::Etcd);
    cluster.kill_agent(old);
    wait("the guard stops PostgreSQL", || cluster.postmaster(old).is_none().then_some(()));
    wait("the other member is the primary", || cluster.leader().filter(|at| *at == new));
    cluster.start(old);
    assert_eq!(cluster.wait_for_cluster(1), new);
    wait_for_guard_state(&cluster, old, "disarmed");
}

#[test]
#[ignore = "make test-all"]
fn an_agent_without_dcs_keeps_the_deadline_of_a_killed_guard() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.set_timing(Timing { ttl: 20, ..SHORT_TTL });
    let (mut cluster, old, _) = start_pair(cluster, "");
    let guard = wait_for_guard(&cluster, old, None);
    cluster.kill_agent(old);
    signal(guard, Signal::KILL);
    cluster.freeze_dcs_for(old);
    // Counted from a start this late, a whole lease would outlast the old one.
    let stopped = poll_for(cluster.ttl() * 2 / 5, || cluster.postmaster(old).is_none().then_some(()));
    assert_eq!(stopped, None);
    cluster.start(old);
    poll_for(cluster.ttl() * 3 / 5, || cluster.postmaster(old).is_none().then_some(()));
    assert!(cluster.sql(old, "insert into t values (1)").is_err(), "{}", cluster.log(old));
    cluster.thaw_dcs_for(old);
    cluster.wait_for_cluster(1);
}

#[test]
fn a_killed_or_frozen_guard_is_replaced() {
    let (cluster, old, new) = pair(DcsKind::Etcd);
    let first = wait_for_guard(&cluster, old, None);
    signal(first, Signal::KILL);
    let second = wait_for_guard(&cluster, old, Some(first));
    wait("the new guard is active", || {
        cluster.log(old).contains(&format!("guard started (pid {second})")).then_some(())
    });
    signal(second, Signal::STOP);
    let third = wait_for_guard(&cluster, old, Some(second));
    assert!(is_gone(second), "a frozen guard must be killed, because it could resume");
    wait("the new guard is active", || {
        cluster.log(old).contains(&format!("guard started (pid {third})")).then_some(())
    });
    let shm_file = shm_file_of(third);
    signal(third, Signal::STOP);
    clear_active_guard(&shm_file);
    wait_for_guard(&cluster, old, Some(third));
    let log = cluster.log(old);
    assert!(log.contains("the guard has exited") && log.contains("did not acknowledge a command"), "{log}");
    assert_eq!(cluster.leader(), Some(old));
    wait_for_guard_state(&cluster, old, "armed");

    let (last, first) = writes_during(&cluster, old, new, || cluster.freeze_agent(old));
    assert!(last < first, "both acknowledged writes for {:?}", last - first);
    cluster.thaw_agent(old);
}

#[test]
fn a_member_without_its_required_guard_gives_up_the_lock() {
    use std::os::unix::fs::PermissionsExt;
    let cluster = TestCluster::with_short_ttl(DcsKind::Etcd, 2);
    crate::shared::copy_binary(&cluster.base);
    let (cluster, old, new) = start_pair(cluster, "guard: {mode: required}");
    cluster.sql(old, "insert into t values (1)").expect("the primary is writable");
    // No new guard can be started from the binary, while running processes continue.
    fs::set_permissions(cluster.base.join("tamada"), fs::Permissions::from_mode(0o600)).expect("the file is writable");
    signal(wait_for_guard(&cluster, old, None), Signal::KILL);
    assert_eq!(wait("the other member is the primary", || cluster.leader().filter(|at| *at == new)), new);
    wait("nothing is lost", || (cluster.sql(new, "select count(*) from t").ok()? == "1").then_some(()));
    assert!(cluster.log(old).contains("demoting self because there is no guard"), "{}", cluster.log(old));
    wait("the former leader streams", || (cluster.status(old)?["replication_state"] == "streaming").then_some(()));
    let status = cluster.status(old).expect("it answers");
    assert_eq!((&status["guard"], &status["watchdog_failed"]), (&"failed".into(), &true.into()));

    fs::set_permissions(cluster.base.join("tamada"), fs::Permissions::from_mode(0o755)).expect("the file is writable");
    wait_for_guard_state(&cluster, old, "disarmed");
}

#[test]
fn frozen_processes_end_with_the_test_cluster() {
    let (cluster, leader, _) = pair(DcsKind::Etcd);
    let (guard, postmaster) = (wait_for_guard(&cluster, leader, None), cluster.postmaster(leader).expect("it runs"));
    cluster.freeze_agent(leader);
    [guard, postmaster].into_iter().for_each(|pid| signal(pid, Signal::STOP));
    let (base, shm_files) = (cluster.base.clone(), [0, 1].map(|at| shm_file_of(wait_for_guard(&cluster, at, None))));
    let inhabitants = processes_in(&base);
    assert!(inhabitants.len() > 10, "two members and a store");
    drop(cluster);
    assert!(inhabitants.iter().all(processes::TestProcess::is_gone));
    assert!(!base.exists() && shm_files.iter().all(|shm_file| !shm_file.exists()));
}

#[test]
fn a_machine_that_wakes_up_after_its_lease_has_no_primary() {
    let (cluster, old, new) = pair(DcsKind::Etcd);
    let guard = wait_for_guard(&cluster, old, None);
    let postmaster = cluster.postmaster(old).expect("it runs");
    let agent = cluster.members[old].agent_pid().expect("it runs");
    let all = [vec![guard, postmaster, agent], children(postmaster)].concat();
    all.iter().for_each(|pid| signal(*pid, Signal::STOP));
    wait("the other member is writable", || cluster.sql(new, "insert into t values (2)").ok());
    assert_eq!(cluster.postmaster(old), Some(postmaster));
    all.iter().for_each(|pid| signal(*pid, Signal::CONT));
    wait("the postmaster exits", || is_gone(postmaster).then_some(()));
    assert_eq!(cluster.wait_for_cluster(1), new);
}

#[test]
#[ignore = "make test-all"]
fn a_leader_without_dcs_demotes_itself_and_disarms_its_guard() {
    let mut cluster = TestCluster::with_short_ttl(DcsKind::Etcd, 2);
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    cluster.freeze_dcs_for(leader);
    wait("it is read-only", || (cluster.sql(leader, "select pg_is_in_recovery()").ok()? == "t").then_some(()));
    wait_for_guard_state(&cluster, leader, "disarmed");
    let postmaster = cluster.postmaster(leader);
    let log = cluster.log(leader).len();
    wait("the lease has ended", || {
        (cluster.log(leader)[log..].matches("DCS is not accessible").count() > 5).then_some(())
    });
    assert_eq!((cluster.postmaster(leader), guards(&cluster, leader).len()), (postmaster, 1));
    cluster.thaw_dcs_for(leader);
    cluster.wait_for_cluster(1);
}

fn assert_the_pause_cannot_end(cluster: &TestCluster, primary: usize) {
    let cause = format!("PostgreSQL on {} answers as a primary", cluster.members[primary].name);
    for command in [&["resume", "--force"][..], &["edit-config", "--force", "-s", "pause=null"]] {
        let (output, code) = cluster.ctl(1 - primary, command);
        assert!(code == Some(1) && output.contains(&cause), "{output}");
    }
}

#[test]
#[ignore = "make test-all"]
fn a_pause_ends_if_only_the_command_cannot_reach_the_leaders_agent() {
    with_machines_if_possible(|machines| {
        if machines != Machines::Separate {
            return tamada_testing::skip("this test needs network namespaces");
        }
        let (cluster, leader, _) =
            start_pair(TestCluster::on(Testbed::separate_machines(4), DcsKind::Etcd, 2, SHORT_TTL), "");
        assert_eq!(cluster.ctl(leader, &["pause", "--wait"]).1, Some(0));
        let (host, port) = (cluster.testbed.address(leader), cluster.members[leader].rest);
        let firewall = format!(
            "add table ip rest; add chain ip rest out {{ type filter hook output priority 0; }}; \
             add rule ip rest out ip daddr {host} tcp dport {port} drop"
        );
        let nft =
            cluster.client_machine().run_blocking(move || Command::new(server_program("nft")).arg(firewall).status());
        assert!(nft.expect("nft is installed; see make test").success());
        let (output, code) = cluster.ctl(leader, &["edit-config", "--force", "-s", "pause=null"]);
        assert!(code == Some(0) && output.contains("Configuration changed"), "{output}");
    });
}

#[test]
fn in_pause_and_after_a_clean_stop_there_is_nothing_to_guard() {
    let (mut cluster, leader, _) = pair(DcsKind::Etcd);
    let (output, code) = cluster.ctl(leader, &["pause", "--wait"]);
    assert_eq!(code, Some(0), "{output}");
    wait_for_guard_state(&cluster, leader, "disarmed");
    let guard = wait_for_guard(&cluster, leader, None);
    let (postmaster, shm_file) = (cluster.postmaster(leader), shm_file_of(guard));
    cluster.kill_agent(leader);
    wait("the disarmed guard exits", || is_gone(guard).then_some(()));
    assert!(!shm_file.exists() && postmaster.is_some() && cluster.postmaster(leader) == postmaster);
    assert_the_pause_cannot_end(&cluster, leader);
    wait("the member key expires", || (!cluster.ctl(leader, &["list"]).0.contains("Leader")).then_some(()));
    assert_the_pause_cannot_end(&cluster, leader);

    cluster.start(leader);
    wait_for_guard_state(&cluster, leader, "disarmed");
    let (output, code) = cluster.ctl(leader, &["resume", "--wait"]);
    assert_eq!(code, Some(0), "{output}");
    wait("there is a leader again", || cluster.leader());
    let leader = cluster.wait_for_cluster(1);
    wait_for_guard_state(&cluster, leader, "armed");

    let shm_file = fs::File::open(shm_file_of(wait_for_guard(&cluster, leader, None))).expect("it is readable");
    assert_eq!(cluster.stop(leader), Some(0));
    assert_eq!(last_command(&shm_file), "rest");
    wait("the disarmed guard exits", || guards(&cluster, leader).is_empty().then_some(()));
}

#[test]
fn a_new_binary_takes_over_from_the_old_one() {
    let (mut cluster, leader, _) = pair(DcsKind::Etcd);
    let (guard, postmaster) = (wait_for_guard(&cluster, leader, None), cluster.postmaster(leader));
    let upgraded = cluster.base.join("tamada-upgraded");
    let copied = Command::new("cp").arg("-p").arg(cluster.base.join("tamada")).arg(&upgraded).status();
    assert!(copied.expect("cp is installed").success());
    cluster.kill_agent(leader);
    cluster.start_program(leader, &upgraded, &[]);
    let new_guard = wait_for_guard(&cluster, leader, Some(guard));
    assert_eq!(fs::read_link(format!("/proc/{new_guard}/exe")).ok(), Some(upgraded));
    assert_eq!(cluster.wait_for_cluster(1), leader);
    wait_for_guard_state(&cluster, leader, "armed");
    assert_eq!(cluster.postmaster(leader), postmaster);
}

#[test]
#[ignore = "make test-all"]
fn it_is_switched_off_and_on_again_without_a_restart() {
    let (cluster, leader, _) = pair(DcsKind::Etcd);
    let guard = wait_for_guard(&cluster, leader, None);
    cluster.write_configuration(leader, "guard: {mode: off}");
    assert_eq!(cluster.post(leader, "/reload", "").map(|(code, _)| code), Some(202));
    wait("the guard exits", || is_gone(guard).then_some(()));
    wait("/patroni shows no guard", || cluster.status(leader)?.get("guard").is_none().then_some(()));
    cluster.write_configuration(leader, "");
    assert_eq!(cluster.post(leader, "/reload", "").map(|(code, _)| code), Some(202));
    wait_for_guard_state(&cluster, leader, "armed");
    wait_for_guard(&cluster, leader, Some(guard));
    assert_eq!(cluster.leader(), Some(leader));
}

/// As PID 1, Tamada runs as two processes: one that reaps orphans, and the agent.
#[test]
#[ignore = "make test-all"]
fn the_guard_works_in_a_container() {
    let mut cluster = TestCluster::with_short_ttl(DcsKind::Etcd, 2);
    let namespace = ["--user", "--map-current-user", "--pid", "--fork", "--kill-child", "--mount-proc"];
    let allowed = cluster.command(Path::new("unshare")).args(namespace).arg("true").output();
    if !allowed.expect("unshare is installed").status.success() {
        return tamada_testing::skip("this system allows no PID namespaces");
    }
    let tamada = cluster.base.join("tamada");
    let arguments: Vec<&OsStr> = namespace.iter().map(OsStr::new).chain([tamada.as_os_str()]).collect();
    cluster.start_program(0, Path::new("unshare"), &arguments);
    cluster.wait_for_cluster(0);
    cluster.start(1);
    assert_eq!(cluster.wait_for_cluster(1), 0);
    cluster.sql(0, "create table t (n int)").expect("the primary is writable");
    wait_for_guard_state(&cluster, 0, "armed");
    let container = cluster.members[0].agent_pid().expect("it runs");
    let first = children(container);
    let named = |name: &str| {
        let is_so = |pid: &&u32| has_name(**pid, name);
        children(first[0]).iter().find(is_so).copied()
    };
    assert!(first.len() == 1 && named("tamada-guard").is_some(), "PID 1 has adopted the guard");
    let agent = named("tamada").expect("it runs");
    let (last, first) = writes_during(&cluster, 0, 1, || signal(agent, Signal::STOP));
    assert!(last < first, "both acknowledged writes for {:?}", last - first);
    signal(agent, Signal::CONT);
    assert_eq!(cluster.wait_for_cluster(1), 1);

    // Killing PID 1 kills the whole container, so the guard cannot remove its file.
    let shm_file = shm_file_of(wait_for_guard(&cluster, 0, None));
    cluster.kill_agent(0);
    wait("the guard is gone", || guards(&cluster, 0).is_empty().then_some(()));
    fs::remove_file(shm_file).expect("it is there");
}

#[test]
#[ignore = "make test-all"]
fn an_operators_shell_in_the_data_directory_is_left_alone() {
    let (mut cluster, old, _) = pair(DcsKind::Etcd);
    let mut shell = Command::new("sleep").arg("600").current_dir(cluster.data_dir(old)).spawn().expect("it exists");
    cluster.kill_agent(old);
    wait("the guard stops PostgreSQL", || cluster.postmaster(old).is_none().then_some(()));
    wait("the guard is done", || guards(&cluster, old).is_empty().then_some(()));
    assert!(
        shell.try_wait().expect("the process is a child of the test").is_none(),
        "a shell in the data directory is left alone"
    );
    shell.kill().expect("the process is a child of the test");
    shell.wait().expect("the process is a child of the test");
}
