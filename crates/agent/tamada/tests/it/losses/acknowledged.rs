//! Commits that a synchronous cluster has acknowledged, and that a failover has left on other members than the leader.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::{TestCluster, pg_bin, wait};
use crate::dcs::DcsKind;
use crate::processes::signal;
use crate::testbed::pgbackrest;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const ROWS: &str = "select count(*) from t";

/// a leads with quorum commit, and every member has the empty table.
fn synchronous(mut cluster: TestCluster) -> TestCluster {
    let others = cluster.members.len() - 1;
    cluster.start_all();
    let first = cluster.wait_for_cluster(others);
    if first != A {
        cluster.switch_over(first, A);
        cluster.wait_for_cluster(others);
    }
    cluster.configure(A, &json!({"synchronous_mode": "quorum", "maximum_lag_on_failover": 1 << 30}));
    wait_for_standbys(&cluster, A, others);
    cluster.sql(A, "create table t (n int)").unwrap();
    (1..=others).for_each(|member| _ = wait("it has the table", || cluster.sql(member, ROWS).ok()));
    cluster
}

fn wait_for_standbys(cluster: &TestCluster, leader: usize, count: usize) {
    wait("the standbys are synchronous", || {
        let (_, members) = cluster.get(leader, "/cluster")?;
        (members.matches("quorum_standby").count() == count).then_some(())
    });
}

fn commit_rows(cluster: &TestCluster) {
    cluster.sql(A, "do $$ begin for n in 1..20 loop insert into t values (n); commit; end loop; end $$").unwrap();
}

/// b misses the rows, the other hosts fail, and a manual failover promotes b.
fn fail_over_by_hand(cluster: &mut TestCluster) {
    let others = cluster.members.len() - 2;
    cluster.stop(B);
    wait_for_standbys(cluster, A, others);
    commit_rows(cluster);
    (0..cluster.members.len()).rev().filter(|member| *member != B).for_each(|member| cluster.kill_host(member));
    cluster.start(B);
    wait("b waits for the operator", || cluster.get(B, "/tamada/why")?.1.find("a manual failover loses"));
    wait("b leads", || {
        cluster.ctl(B, &["failover", "--candidate", "b", "--force"]);
        cluster.sql(B, "create table if not exists late ()").ok()
    });
}

fn set_aside(cluster: &TestCluster, member: usize) -> PathBuf {
    cluster.data_dir(member).with_added_extension("set-aside.1")
}

/// Waits until the member follows the leader. Returns the number of rows in the data that it has set aside, if any.
fn rows_set_aside(cluster: &TestCluster, member: usize) -> Option<u32> {
    wait("it follows the leader", || cluster.sql(member, "table late").ok());
    let data = Some(set_aside(cluster, member)).filter(|data| data.exists())?;
    let _ = fs::remove_file(data.join("standby.signal"));
    fs::write(data.join("query"), ROWS).unwrap();
    let mut server = cluster.command(&pg_bin().join("postgres"));
    server.arg("--single").arg("-D").arg(&data).args(["-c", "archive_mode=off", "postgres"]);
    let output = server.stdin(fs::File::open(data.join("query")).unwrap()).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let count = text.split_once("count = \"").unwrap_or_else(|| panic!("{output:?}")).1;
    Some(count.split('"').next().unwrap().parse().unwrap())
}

#[test]
fn a_former_primary_is_set_aside_after_a_manual_failover_and_rewound_after_an_automatic_one() {
    let mut cluster = synchronous(TestCluster::new(DcsKind::Etcd, 2));
    fail_over_by_hand(&mut cluster);
    cluster.start(A);
    assert_eq!(rows_set_aside(&cluster, A), Some(20));
    let (_, history) = cluster.get(B, "/history").unwrap();
    assert!(history.contains("; may lack synchronous commits; "), "{history}");

    // b has a commit that a has not confirmed.
    wait_for_standbys(&cluster, B, 1);
    let receiver = cluster.wal_receiver(A);
    signal(receiver, Signal::STOP);
    cluster.sql(B, "set synchronous_commit = local; insert into t values (0)").unwrap();
    cluster.kill_host(B);
    signal(receiver, Signal::KILL);
    wait("a leads", || cluster.sql(A, "create table if not exists later ()").ok());
    cluster.start(B);
    wait("b follows a", || cluster.sql(B, "table later").ok());
    assert_eq!(cluster.status(B).unwrap()["discarded"]["transactions"], 1);
    assert!(!set_aside(&cluster, B).exists() && cluster.log(B).contains("pg_rewind exit code=0"));
}

#[test]
#[ignore = "make test-all"]
fn without_room_the_member_waits_whatever_would_remove_its_data() {
    let mut cluster = synchronous(TestCluster::new(DcsKind::Etcd, 2));
    let removal = json!({"use_pg_rewind": false, "remove_data_directory_on_diverged_timelines": true});
    cluster.configure(A, &json!({"postgresql": removal}));
    fail_over_by_hand(&mut cluster);
    // A sparse file, by which the leader's databases seem too large.
    let large = cluster.data_dir(B).join("base/1/large");
    fs::File::create(&large).unwrap().set_len(1 << 42).unwrap();
    let waits = |cluster: &TestCluster| {
        wait("why says what a waits for", || {
            let why: Value = serde_json::from_str(&cluster.get(A, "/tamada/why")?.1).ok()?;
            why["hint"].as_str()?.find("tries again every 30 s; or, to discard the commits that only it has, ")
        });
        assert_eq!(wait("a can be read", || cluster.sql(A, ROWS).ok()), "20");
    };
    cluster.start(A);
    waits(&cluster);
    let (question, _) = cluster.ctl_with(&cluster.config(B), &["reinit", "test", "a"], "n\n");
    assert!(question.contains("discards any commits that only a has"), "{question}");

    cluster.kill_host(A);
    cluster.configure(B, &json!({"postgresql": {"use_pg_rewind": true}}));
    cluster.start(A);
    waits(&cluster);
    fs::remove_file(large).unwrap();
    assert_eq!(rows_set_aside(&cluster, A), Some(20));
}

/// By the time a returns, c has reported its loss, the leader has another timeline, and the mode is off.
#[test]
#[ignore = "make test-all"]
fn every_member_keeps_its_rows_whatever_follows_the_failover() {
    let mut cluster = synchronous(TestCluster::new(DcsKind::Etcd, 3));
    fail_over_by_hand(&mut cluster);
    cluster.start(C);
    assert_eq!(rows_set_aside(&cluster, C), Some(20));
    wait_for_standbys(&cluster, B, 1);
    cluster.kill_host(B);
    wait("c leads", || cluster.sql(C, "create table if not exists later ()").ok());
    cluster.configure(C, &json!({"synchronous_mode": false}));
    cluster.start(A);
    assert_eq!(rows_set_aside(&cluster, A), Some(20));
}

#[test]
#[ignore = "make test-all"]
fn a_standby_that_was_put_back_to_a_snapshot_does_not_cost_the_rows_that_it_had_confirmed() {
    let mut cluster = synchronous(TestCluster::new(DcsKind::Etcd, 2));
    let (disk, snapshot) = (cluster.data_dir(B), cluster.base.join("snapshot"));
    let copy = || Command::new("cp").arg("-aT").arg(&disk).arg(&snapshot).status().unwrap();
    wait("no file vanishes during the copy", || copy().success().then_some(()));
    commit_rows(&cluster);
    let flushed: u64 = cluster.sql(A, "select pg_current_wal_flush_lsn() - '0/0'").unwrap().parse().unwrap();
    wait("the position of b is published", || {
        let status = cluster.etcdctl(&["get", "--print-value-only", "/service/test/status"]);
        serde_json::from_str::<Value>(&status).ok().filter(|status| status["slots"]["b"].as_u64() >= Some(flushed))
    });
    [A, B].into_iter().for_each(|member| cluster.kill_host(member));
    fs::remove_dir_all(&disk).unwrap();
    fs::rename(&snapshot, &disk).unwrap();
    cluster.start(B);
    wait("b leads", || cluster.sql(B, "create table if not exists late ()").ok());
    cluster.start(A);
    assert_eq!(rows_set_aside(&cluster, A), Some(20));
}

/// The store on b still lists b as the synchronous standby. a returns without its former store.
#[test]
#[ignore = "make test-all"]
fn the_rows_that_a_recovered_store_has_missed_are_kept() {
    let mut cluster = synchronous(TestCluster::new(DcsKind::Embedded { witnesses: 1 }, 2));
    cluster.wait_for_nodes(&[0, 1, 2], &[]);
    wait_for_standbys(&cluster, B, 1);
    cluster.kill_host(B);
    wait_for_standbys(&cluster, A, 0);
    commit_rows(&cluster);
    cluster.kill_host(A);
    cluster.kill_witness(0);
    let (output, code) = cluster.ctl_with(&cluster.config(B), &["store", "recover"], "test\nYes I am aware\n");
    assert_eq!(code, Some(0), "{output}");
    cluster.start(B);
    wait("b leads", || cluster.sql(B, "create table if not exists late ()").ok());
    fs::remove_dir_all(cluster.store_file_of(A).parent().unwrap()).unwrap();
    cluster.start(A);
    assert_eq!(rows_set_aside(&cluster, A), Some(20));
}

fn with_backups(can_archive: bool) -> Option<u32> {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    pgbackrest::configure(&mut cluster);
    [A, B].into_iter().for_each(|member| cluster.write_configuration(member, ""));
    let mut cluster = synchronous(cluster);
    pgbackrest::create_stanza(&cluster, A);
    pgbackrest::backup(&cluster, A, "full");
    fail_over_by_hand(&mut cluster);
    assert_eq!(cluster.sql(B, ROWS).unwrap(), "0");
    if !can_archive {
        fs::write(cluster.data_dir(A).join("postgresql.auto.conf"), "archive_command = 'false'\n").unwrap();
    }
    cluster.start(A);
    let kept = rows_set_aside(&cluster, A);
    if kept.is_none() {
        let timeline = cluster.status(A).unwrap()["discarded"]["timeline"].to_string();
        cluster.stop(A);
        fs::remove_dir_all(cluster.data_dir(A)).unwrap();
        pgbackrest::run(&cluster, A, &["restore", "--type=standby", &format!("--target-timeline={timeline}")]);
        cluster.pg_ctl(A, &["start", "-o", "-c primary_conninfo="]);
        wait("the repository has the rows", || cluster.sql(A, ROWS).ok().filter(|rows| rows == "20"));
        cluster.pg_ctl(A, &["-m", "immediate", "stop"]);
    }
    kept
}

#[test]
#[ignore = "make test-all"]
fn rows_that_reach_the_repository_are_rewound() {
    assert_eq!(with_backups(true), None);
}

#[test]
#[ignore = "make test-all"]
fn rows_that_do_not_reach_the_repository_are_set_aside() {
    assert_eq!(with_backups(false), Some(20));
}
