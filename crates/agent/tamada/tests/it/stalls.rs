//! Disks that hang or fail, and processes that are stopped: the diagnosis, the failover, and the return of the member.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::{TestCluster, pg_bin, poll_for, wait};
use crate::dcs::DcsKind;
use crate::processes::{children, signal};
use crate::testbed::disk::Disk;

fn code(cluster: &TestCluster, index: usize, path: &str) -> Option<u16> {
    cluster.get(index, path).map(|(code, _)| code)
}

/// Waits until the member's diagnosis is a stall with this text in its cause.
fn wait_for_stall(cluster: &TestCluster, index: usize, text: &str) {
    wait(&format!("the member is stalled: {text}"), || {
        let why: Value = serde_json::from_str(&cluster.get(index, "/tamada/why")?.1).ok()?;
        (why["code"] == "stalled" && why["cause"].as_str()?.contains(text)).then_some(())
    });
}

fn wait_for_rows(cluster: &TestCluster, index: usize, count: &str) {
    wait("the member has the rows", || cluster.sql(index, "select count(*) from t").ok().filter(|rows| rows == count));
}

/// A client that waits for as long as its connection is open.
fn start_client(cluster: &TestCluster, index: usize, sql: &str) -> Child {
    let (host, port) = (cluster.testbed.address(index), cluster.members[index].postgres.to_string());
    let mut psql = Command::new(pg_bin().join("psql"));
    psql.args(["-h", &host, "-p", &port, "-U", "postgres", "-d", "postgres", "-AtXqc", sql]);
    psql.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("psql is installed")
}

/// Yama can forbid the agent to reach the sockets of a killed process.
fn may_trace() -> bool {
    fs::read_to_string("/proc/sys/kernel/yama/ptrace_scope").map_or(true, |scope| scope.trim() == "0")
}

fn pid_of(cluster: &TestCluster, index: usize, backend_type: &str) -> u32 {
    let sql = format!("select pid from pg_stat_activity where backend_type = '{backend_type}'");
    let pid = cluster.sql(index, &sql).expect("the server answers").parse().expect("a pid");
    assert!(children(cluster.postmaster(index).expect("it runs")).contains(&pid));
    pid
}

#[test]
fn a_leader_whose_disk_hangs_says_so_hands_over_and_rejoins() {
    let disk;
    let mut cluster = TestCluster::new(DcsKind::Etcd, 3);
    disk = Disk::mount(&cluster.data_dir(1));
    let Some(disk) = &disk else { return tamada_testing::skip("a disk that hangs needs root and a loop device") };
    cluster.start(0);
    cluster.wait_for_cluster(0);
    cluster.configure(0, &json!({"synchronous_mode": "quorum"}));
    [1, 2].into_iter().for_each(|index| cluster.start(index));
    wait("both standbys are in the quorum", || (cluster.listed("/quorum").count() == 2).then_some(()));
    let switchover = cluster.start_switchover(0, 1);
    wait("b is the primary", || cluster.leader().filter(|leader| *leader == 1));
    drop(switchover);
    cluster.wait_for_cluster(2);
    wait("both standbys are in the quorum", || (cluster.listed("/quorum").count() == 2).then_some(()));
    cluster.sql(1, "create table t (n int); insert into t values (1)").expect("commits are acknowledged");

    // The pause holds the failover back, so that the stall can be looked at.
    cluster.configure(1, &json!({"pause": true}));
    wait("b has read the pause", || (cluster.status(1)?["pause"] == true).then_some(()));
    let frozen = disk.freeze();
    let mut client = start_client(&cluster, 1, "insert into t values (0)");
    cluster.configure(1, &json!({"primary_stall_timeout": 4}));
    wait_for_stall(&cluster, 1, "does not complete; the cluster is paused");
    let codes = ["/primary", "/health", "/readiness", "/leader", "/liveness"].map(|path| code(&cluster, 1, path));
    assert_eq!(codes, [503, 503, 503, 200, 200].map(Some));
    let metrics = cluster.get(1, "/metrics").expect("the agent answers").1;
    let stalled = metrics.lines().find(|line| line.starts_with("tamada_stalled_seconds{")).expect("it is exported");
    assert!(!stalled.ends_with(" 0"), "{stalled}");
    wait("doctor reports it", || cluster.ctl(0, &["doctor"]).0.contains("b is stalled: a write to").then_some(()));

    cluster.configure(1, &json!({"pause": null}));
    let next = wait("another member is the primary", || cluster.leader().filter(|leader| *leader != 1));
    cluster.configure(next, &json!({"primary_stall_timeout": null}));
    wait("writes resume", || cluster.sql(next, "insert into t values (2)").ok());
    wait_for_rows(&cluster, next, "2");
    wait_for_stall(&cluster, 1, "PostgreSQL is started when that has ended");
    wait("the list shows the former leader", || {
        let list = cluster.ctl(next, &["list"]).0;
        (list.contains("Primary, no lock") && list.contains(" b is stalled: ")).then_some(())
    });
    if may_trace() {
        wait("the client is disconnected", || client.try_wait().expect("psql is a child"));
    }

    drop(frozen);
    assert!(!client.wait().expect("psql is a child").success());
    assert_eq!(cluster.wait_for_cluster(2), next);
    wait_for_rows(&cluster, 1, "2");
}

#[test]
#[ignore = "make test-all"]
fn a_stalled_replica_is_no_successor_and_a_manual_failover_fences_a_stopped_postmaster() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    let replica = 1 - leader;
    cluster.sql(leader, "create table t (n int); insert into t values (1)").expect("commits are acknowledged");
    wait_for_rows(&cluster, replica, "1");

    let receiver = pid_of(&cluster, replica, "walreceiver");
    signal(receiver, Signal::STOP);
    cluster.configure(leader, &json!({"primary_stall_timeout": 4}));
    wait_for_stall(&cluster, replica, &format!("the walreceiver (pid {receiver}) is stopped"));
    wait("the list shows it", || cluster.ctl(leader, &["list"]).0.contains("| stalled ").then_some(()));
    assert_eq!(code(&cluster, replica, "/replica"), Some(503));

    signal(cluster.postmaster(leader).expect("it runs"), Signal::STOP);
    wait_for_stall(&cluster, leader, "does not answer a new connection; no other member can take over");
    cluster.configure(leader, &json!({"primary_stall_timeout": 0}));
    wait_for_stall(&cluster, leader, "primary_stall_timeout is 0");
    signal(receiver, Signal::CONT);
    wait("the replica is routed to again", || (code(&cluster, replica, "/replica") == Some(200)).then_some(()));
    assert_eq!(code(&cluster, leader, "/leader"), Some(200));

    let (output, exit) = cluster.ctl(replica, &["failover", "--force", "--candidate", &cluster.members[replica].name]);
    assert_eq!(exit, Some(0), "{output}");
    wait("writes resume", || cluster.sql(replica, "insert into t values (2)").ok());
    assert_eq!(cluster.wait_for_cluster(1), replica);
    wait_for_rows(&cluster, leader, "2");
}

#[test]
fn a_replica_with_a_stopped_process_leaves_the_quorum_and_returns() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 3);
    cluster.start_all();
    let leader = cluster.wait_for_cluster(2);
    let replica = (leader + 1) % 3;
    cluster.configure(leader, &json!({"synchronous_mode": "quorum", "primary_stall_timeout": 4}));
    let wait_for_quorum = |count: usize| {
        wait("the leader waits for these standbys", || {
            let sql = "select count(*) from pg_stat_replication where sync_state = 'quorum'";
            cluster.sql(leader, sql).ok().filter(|found| *found == count.to_string())
        })
    };
    for (backend_type, name) in [("startup", "startup process"), ("checkpointer", "checkpointer")] {
        wait_for_quorum(2);
        let pid = pid_of(&cluster, replica, backend_type);
        signal(pid, Signal::STOP);
        wait_for_stall(&cluster, replica, &format!("the {name} (pid {pid}) is stopped"));
        assert_eq!(code(&cluster, replica, "/replica"), Some(503));
        wait_for_quorum(1);
        signal(pid, Signal::CONT);
    }
    wait_for_quorum(2);
}

#[test]
#[ignore = "make test-all"]
fn a_leader_whose_wal_and_log_are_on_a_hung_disk_hands_over() {
    let disk;
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    let volume = cluster.data_dir(1).with_file_name("volume");
    disk = Disk::mount(&volume);
    let Some(disk) = &disk else { return tamada_testing::skip("a disk that hangs needs root and a loop device") };
    cluster.start(0);
    cluster.wait_for_cluster(0);
    cluster.start(1);
    cluster.wait_for_cluster(1);
    cluster.stop(1);
    let wal = cluster.data_dir(1).join("pg_wal");
    assert!(Command::new("mv").arg(&wal).arg(&volume).status().expect("mv is installed").success());
    std::os::unix::fs::symlink(volume.join("pg_wal"), &wal).expect("the data directory is writable");
    cluster.write_configuration(1, &format!("log: {{dir: '{}'}}", volume.display()));
    cluster.start(1);
    cluster.wait_for_cluster(1);
    let _switchover = cluster.start_switchover(0, 1);
    wait("b is the primary", || cluster.leader().filter(|leader| *leader == 1));
    cluster.wait_for_cluster(1);
    cluster.sql(1, "create table t (n int); insert into t values (1)").expect("commits are acknowledged");
    wait_for_rows(&cluster, 0, "1");

    let frozen = disk.freeze();
    cluster.configure(1, &json!({"primary_stall_timeout": 4}));
    wait("writes resume", || cluster.sql(0, "insert into t values (2)").ok());
    drop(frozen);
    assert_eq!(cluster.wait_for_cluster(1), 0);
    wait_for_rows(&cluster, 1, "2");
}

#[test]
#[ignore = "make test-all"]
fn a_leader_whose_disk_hangs_before_any_standby_is_synchronous_hands_over() {
    let disk;
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    disk = Disk::mount(&cluster.data_dir(0));
    let Some(disk) = &disk else { return tamada_testing::skip("a disk that hangs needs root and a loop device") };
    cluster.start(0);
    cluster.wait_for_cluster(0);
    cluster.start(1);
    cluster.wait_for_cluster(1);
    cluster.sql(0, "create table t (n int); insert into t values (1)").expect("commits are acknowledged");

    let frozen = disk.freeze();
    cluster.configure(0, &json!({"synchronous_mode": "quorum", "primary_stall_timeout": 4}));
    wait("writes resume", || cluster.sql(1, "insert into t values (2)").ok());
    drop(frozen);
    assert_eq!(cluster.wait_for_cluster(1), 1);
    wait_for_rows(&cluster, 0, "2");
}

#[test]
fn a_lock_queue_that_fills_the_connection_table_is_no_stall() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    cluster.configure(leader, &json!({"primary_stall_timeout": 4}));
    cluster.sql(leader, "create table t (n int)").expect("commits are acknowledged");
    let postmaster = cluster.postmaster(leader);
    let queue = || start_client(&cluster, leader, "begin; lock t; select pg_sleep(600)");
    let mut clients: Vec<Child> = (0..60).map(|_| queue()).collect();
    wait("no connection slot is left", || {
        // A short connection may have had a slot while the last of them was refused.
        clients.push(queue());
        cluster.sql(leader, "select 1").err().filter(|error| error.contains("too many clients"))
    });
    let unhealthy = || Some(code(&cluster, leader, "/primary")).filter(|code| *code != Some(200));
    assert_eq!(poll_for(Duration::from_secs(12), unhealthy), None);
    assert_eq!(cluster.postmaster(leader), postmaster);
    for mut client in clients {
        client.kill().and_then(|()| client.wait()).expect("psql is a child");
    }
}

/// What the leader keeps on the disk.
#[derive(Clone, Copy)]
enum Volume {
    Data,
    Tablespace,
}

/// Runs `fault` on the leader `a`, whose synchronous standby is `b`, and then expects `a` to follow `b` with all rows,
/// without a clone.
fn with_leader_on_a_disk(volume: Volume, fault: impl FnOnce(&TestCluster, &Disk)) {
    let disk;
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    let location = cluster.base.join("space");
    disk = match volume {
        Volume::Data => Disk::mount(&cluster.data_dir(0)),
        Volume::Tablespace => Disk::mount(&location),
    };
    let Some(disk) = &disk else { return tamada_testing::skip("a disk that fails needs root and a loop device") };
    cluster.start(0);
    cluster.wait_for_cluster(0);
    let run = |sql: &str| drop(cluster.sql(0, sql).expect("commits are acknowledged"));
    run("create table t (n int)");
    if let Volume::Tablespace = volume {
        let location = location.display();
        run(&format!("create tablespace space location '{location}'"));
        run("alter table t set tablespace space");
        let mapped = format!("basebackup: [{{tablespace-mapping: '{location}={location}-b'}}, ");
        let text = fs::read_to_string(cluster.config(1)).expect("it was written").replace("basebackup: [", &mapped);
        fs::write(cluster.config(1), text).expect("the test directory is writable");
    }
    cluster.configure(0, &json!({"synchronous_mode": "quorum"}));
    cluster.start(1);
    wait("b is in the quorum", || cluster.listed("/quorum").next());
    cluster.sql(0, "insert into t values (0)").expect("commits are acknowledged");

    fault(&cluster, disk);
    let leader = cluster.wait_for_cluster(1);
    wait_for_rows(&cluster, 0, &cluster.sql(leader, "select count(*) from t").expect("the leader answers"));
    // A clone may be tried while the volume is unmounted, but it must not replace the data.
    let log = cluster.log(0);
    for line in ["Removing data directory", "replica has been created using"] {
        assert!(!log.contains(line), "the log of a says: {line}");
    }
}

/// Inserts 1, 2, 3 and so on into `a`, until a commit fails or hangs.
struct Writer {
    acknowledged: u32,
    client: Child,
}

impl Writer {
    const COMMITS_BEFORE_FAULT: u32 = 3;

    /// Returns when commits have been acknowledged, and the next one is under way.
    fn start(cluster: &TestCluster) -> Self {
        let mut writer = Self { acknowledged: 0, client: start_client(cluster, 0, "insert into t values (1)") };
        wait("a acknowledges commits", || {
            writer.advance(cluster);
            (writer.acknowledged >= Self::COMMITS_BEFORE_FAULT).then_some(())
        });
        writer
    }

    fn advance(&mut self, cluster: &TestCluster) {
        if self.client.try_wait().expect("psql is a child").is_some_and(|status| status.success()) {
            self.acknowledged += 1;
            self.client = start_client(cluster, 0, &format!("insert into t values ({})", self.acknowledged + 1));
        }
    }

    /// Returns the number of acknowledged commits.
    fn stop(mut self) -> u32 {
        let last = self.client.kill().and_then(|()| self.client.wait()).expect("psql is a child");
        self.acknowledged + u32::from(last.success())
    }
}

/// Expects `b` to take over with each commit that `a` has acknowledged to the writer, before or during the fault.
fn expect_failover_without_loss(cluster: &TestCluster, mut writer: Writer) {
    cluster.configure(1, &json!({"primary_stall_timeout": 4}));
    wait("writes resume", || {
        writer.advance(cluster);
        cluster.sql(1, "insert into t values (-1)").ok()
    });
    cluster.configure(1, &json!({"primary_stall_timeout": null}));
    let acknowledged = writer.stop();
    assert!(acknowledged >= Writer::COMMITS_BEFORE_FAULT, "only {acknowledged} commits were acknowledged");
    let lost = format!("select generate_series(0, {acknowledged}) except select n from t");
    assert_eq!(cluster.sql(1, &lost).as_deref(), Ok(""));
    assert_eq!(code(cluster, 0, "/primary"), Some(503));
}

fn assert_logged(cluster: &TestCluster, cause: &str) {
    wait(&format!("the log of a says: {cause}"), || cluster.log(0).contains(cause).then_some(()));
}

#[test]
#[ignore = "make test-all"]
fn a_leader_whose_tablespace_hangs_hands_over() {
    with_leader_on_a_disk(Volume::Tablespace, |cluster, disk| {
        let writer = Writer::start(cluster);
        let _frozen = disk.freeze();
        expect_failover_without_loss(cluster, writer);
        assert_logged(cluster, &format!("a write to {}/space", cluster.base.display()));
    });
}

#[test]
#[ignore = "make test-all"]
fn a_leader_whose_reads_hang_hands_over() {
    with_leader_on_a_disk(Volume::Data, |cluster, disk| {
        let mut writer = Writer::start(cluster);
        let Some(_blocked) = disk.block_reads() else {
            wait("the last insert ends", || writer.client.try_wait().expect("psql is a child"));
            return tamada_testing::skip("blocked reads need cgroup v1");
        };
        expect_failover_without_loss(cluster, writer);
        assert_logged(cluster, &format!("a read from {}", cluster.data_dir(0).display()));
    });
}

fn fail_and_remount(cluster: &TestCluster, disk: &Disk) {
    let writer = Writer::start(cluster);
    disk.fail();
    expect_failover_without_loss(cluster, writer);
    assert_logged(cluster, "Input/output error");
    wait("the disk can be unmounted while the agent runs", || disk.remount().then_some(()));
}

#[test]
fn a_leader_whose_tablespace_has_io_errors_hands_over() {
    with_leader_on_a_disk(Volume::Tablespace, fail_and_remount);
}

#[test]
#[ignore = "make test-all"]
fn a_leader_whose_data_directory_has_io_errors_hands_over() {
    with_leader_on_a_disk(Volume::Data, fail_and_remount);
}
