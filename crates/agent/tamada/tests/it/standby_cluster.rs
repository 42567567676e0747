//! Standby clusters: bootstrap from the source, switchover, failover, promotion and demotion.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::{DEFAULT_TIMING, TestCluster, clock, pg_bin, wait};
use crate::dcs::DcsKind;
use crate::testbed::{Testbed, pgbackrest};

fn standby_leader(cluster: &TestCluster) -> Option<usize> {
    cluster.listed("/standby_leader").next()
}

/// Waits for a standby leader and `others` streaming replicas.
fn wait_for_standby_cluster(cluster: &TestCluster, others: usize) -> usize {
    wait("a standby leader and its replicas", || {
        let leader = standby_leader(cluster)?;
        let streams =
            |index: &usize| cluster.status(*index).is_some_and(|status| status["replication_state"] == "streaming");
        let streaming = (0..cluster.members.len()).filter(streams).count();
        let role = cluster.status(leader)?["role"] == "standby_leader";
        (role && streaming > others).then_some(leader)
    })
}

fn wait_for_rows(cluster: &TestCluster, index: usize, rows: &str) {
    let sql = "select string_agg(n::text, ' ' order by n) from t";
    wait(&format!("{} has rows {rows}", cluster.members[index].name), || {
        (cluster.sql(index, sql).ok()? == rows).then_some(())
    });
}

/// Adds the slot that the standby cluster uses.
fn add_slot(source: &TestCluster, leader: usize) {
    source.configure(leader, &json!({"slots": {"site_2": {"type": "physical", "cluster_type": "primary"}}}));
    wait_for_slot(source, leader, "not active");
}

fn wait_for_slot(source: &TestCluster, index: usize, state: &str) {
    let sql = format!("select count(*) from pg_replication_slots where slot_name = 'site_2' and {state}");
    wait(&format!("the slot is {state}"), || (source.sql(index, &sql).ok()? == "1").then_some(()));
}

#[test]
#[ignore = "make test-all"]
fn a_standby_leader_names_the_slot_that_its_source_lacks() {
    let source = with_a_row(TestCluster::new(DcsKind::Etcd, 1));
    let mut site = TestCluster::new(DcsKind::Etcd, 1).following(source.members[0].postgres);
    site.start_all();
    wait_for_standby_cluster(&site, 0);
    site.configure(0, &json!({"standby_cluster": {"primary_slot_name": "site_2"}}));
    let why = wait("why reports it", || Some(site.ctl(0, &["why"]).0).filter(|why| why.contains("not-streaming")));
    assert!(why.contains("check that the source has the slot site_2"), "{why}");
}

/// Starts a source cluster with one row.
fn with_a_row(mut cluster: TestCluster) -> TestCluster {
    cluster.start_all();
    let leader = cluster.wait_for_cluster(0);
    cluster.sql(leader, "create table t (n int); insert into t values (1)").expect("the primary is writable");
    cluster
}

fn ctl(cluster: &TestCluster, arguments: &[&str]) -> String {
    let (output, code) = cluster.ctl(0, arguments);
    assert_eq!(code, Some(0), "{output}");
    output
}

#[test]
fn a_cluster_follows_another_until_it_is_promoted_and_does_so_again() {
    let source = with_a_row(TestCluster::new(DcsKind::Etcd, 1));
    let port = source.members[0].postgres;

    let mut cluster = TestCluster::new(DcsKind::Etcd, 2).following(port);
    cluster.start_all();
    let second = wait_for_standby_cluster(&cluster, 1);
    let first = 1 - second;
    (0..2).for_each(|index| wait_for_rows(&cluster, index, "1"));
    assert_eq!(cluster.leader(), None, "a standby cluster has no primary");
    assert!(ctl(&cluster, &["list"]).contains("Standby Leader"));

    ctl(&cluster, &["switchover", "--force"]);
    assert_eq!(wait_for_standby_cluster(&cluster, 1), first);
    cluster.kill_host(first);
    wait("the other member is the leader", || standby_leader(&cluster).filter(|index| *index == second));
    source.sql(0, "insert into t values (2)").expect("the source is writable");
    wait_for_rows(&cluster, second, "1 2");
    cluster.start(first);
    assert_eq!(wait_for_standby_cluster(&cluster, 1), second);
    wait_for_rows(&cluster, first, "1 2");

    let output = ctl(&cluster, &["promote-cluster", "--force"]);
    assert!(output.contains("cluster is successfully promoted"), "{output}");
    assert_eq!(cluster.wait_for_cluster(1), second);
    cluster.sql(second, "insert into t values (3)").expect("it is writable");
    source.sql(0, "insert into t values (4)").expect("so is the source");

    // The row that only the promoted cluster had is discarded.
    let output = ctl(&cluster, &["demote-cluster", "--host", "127.0.0.1", "--port", &port.to_string(), "--force"]);
    assert!(output.contains("cluster is successfully demoted"), "{output}");
    wait_for_standby_cluster(&cluster, 1);
    (0..2).for_each(|index| wait_for_rows(&cluster, index, "1 2 4"));
}

#[test]
#[ignore = "make test-all"]
fn two_clusters_change_places_and_nothing_is_lost() {
    let north = with_a_row(TestCluster::new(DcsKind::Etcd, 1));
    let mut south = TestCluster::new(DcsKind::Etcd, 1).following(north.members[0].postgres);
    south.start_all();
    wait_for_standby_cluster(&south, 0);

    let port = south.members[0].postgres.to_string();
    north.sql(0, "insert into t values (2)").expect("the primary is writable");
    for changed in [true, false] {
        let output =
            ctl(&north, &["demote-cluster", "--host", "127.0.0.1", "--port", &port, "--force", "--strict", "-fjson"]);
        assert!(output.starts_with(&format!(r#"{{"changed": {changed}, "ok": true"#)), "{output}");
    }
    assert!(north.sql(0, "insert into t values (0)").is_err(), "for a moment, neither takes writes");
    ctl(&south, &["promote-cluster", "--force"]);
    south.sql(0, "insert into t values (3)").expect("the new primary is writable");
    wait_for_rows(&north, 0, "1 2 3");
    assert!(!north.log(0).contains("pg_rewind from"), "no rewind was needed");
}

#[test]
#[ignore = "make test-all"]
fn a_site_that_is_promoted_again_asks_for_the_stanza_that_the_other_has_used() {
    let mut north = TestCluster::new(DcsKind::Etcd, 1);
    pgbackrest::configure(&mut north);
    let north = with_a_row(north);
    pgbackrest::create_stanza(&north, 0);
    let archive = pgbackrest::repository(&north).join("archive").join(pgbackrest::STANZA);
    let record_with_term = |term: u64| {
        let files = fs::read_dir(&archive).ok()?.flatten().filter_map(|it| fs::read_dir(it.path()).ok());
        files.flatten().flatten().find_map(|file| {
            let record: Value = serde_json::from_slice(&fs::read(file.path()).ok()?).ok()?;
            (record["term"] == term).then(|| (file.path(), record))
        })
    };
    let (file, first) = wait("north owns the stanza", || record_with_term(1));
    let mut south = TestCluster::new(DcsKind::Etcd, 1).following(north.members[0].postgres);
    south.start_all();
    wait_for_standby_cluster(&south, 0);
    let swap = |from: &TestCluster, to: &TestCluster| {
        let port = to.members[0].postgres.to_string();
        ctl(from, &["demote-cluster", "--host", "127.0.0.1", "--port", &port, "--force"]);
        ctl(to, &["promote-cluster", "--force"]);
        wait_for_standby_cluster(from, 0);
    };

    swap(&north, &south);
    // What a promoted site with this repository writes after its wait.
    let mut second = first.clone();
    (second["id"], second["term"], second["seen"]) = (json!("south"), json!(2), json!([first["id"]]));
    second["leader"] = json!("a at south");
    fs::write(file.with_file_name("tamada-south.json"), second.to_string()).unwrap();
    swap(&south, &north);
    let (_, third) = wait("north has read that record", || record_with_term(0));
    assert_ne!(third["id"], first["id"]);
    let (findings, _) = north.ctl(0, &["doctor"]);
    assert!(findings.contains("ok        members") && !findings.contains("stanza-"), "{findings}");
}

#[test]
fn a_diverged_site_is_refused_until_it_is_reinitialized() {
    let mut north = with_a_row(TestCluster::new(DcsKind::Etcd, 1));
    let mut south = TestCluster::new(DcsKind::Etcd, 1).following(north.members[0].postgres);
    south.start_all();
    wait_for_standby_cluster(&south, 0);

    // North fails, and south is promoted to timeline 2. North then returns on a different timeline 2.
    north.kill_host(0);
    ctl(&south, &["promote-cluster", "--force"]);
    south.sql(0, "insert into t values (2)").expect("the new primary is writable");
    north.start(0);
    north.wait_for_cluster(0);
    north.sql(0, "insert into t values (3)").expect("north is still a primary");
    assert_eq!(
        [&north, &south].map(|cluster| cluster.status(0).map(|status| status["timeline"] == 2)),
        [Some(true); 2]
    );

    let port = south.members[0].postgres;
    north.configure(0, &json!({"standby_cluster": {"host": "127.0.0.1", "port": port}}));
    wait("north logs that it has diverged", || north.log(0).contains("waiting for reinitialize").then_some(()));
    assert_eq!(south.sql(0, "select count(*) from pg_stat_replication").as_deref(), Ok("0"));

    north.stop(0);
    let (output, code) = north.ctl_with(&north.config(0), &["remove", "test"], "test\nYes I am aware\n");
    assert_eq!(code, Some(0), "{output}");
    std::fs::remove_dir_all(north.data_dir(0)).expect("the file is writable");
    north.set_source(port);
    north.start(0);
    wait_for_standby_cluster(&north, 0);
    wait_for_rows(&north, 0, "1 2");
}

#[test]
#[ignore = "make test-all"]
fn of_several_hosts_the_primary_is_followed_also_after_a_failover() {
    let mut source = TestCluster::on(Testbed::loopback_addresses(), DcsKind::Etcd, 2, DEFAULT_TIMING);
    let port = source.members[0].postgres;
    source.members[1].postgres = port;
    source.write_configuration(1, "");
    let mut source = with_a_row(source);
    let first = source.wait_for_cluster(1);
    add_slot(&source, first);

    let hosts = [0, 1].map(|index| source.testbed.address(index)).join(",");
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    cluster.set_source_with(format!("host: '{hosts}', port: {port}, primary_slot_name: site_2"), "");
    cluster.start_all();
    wait_for_standby_cluster(&cluster, 0);
    wait_for_rows(&cluster, 0, "1");

    wait_for_slot(&source, first, "active");
    source.kill_host(first);
    let second = source.wait_for_cluster(0);
    assert_eq!(second, 1 - first);
    source.sql(second, "insert into t values (2)").expect("the new primary is writable");
    wait_for_rows(&cluster, 0, "1 2");
    wait_for_slot(&source, second, "active");

    source.start(first);
    source.wait_for_cluster(1);
    let (output, code) = source.ctl(second, &["switchover", "--force"]);
    assert_eq!(code, Some(0), "{output}");
    assert_eq!(source.wait_for_cluster(1), first);
    source.sql(first, "insert into t values (3)").expect("the first primary is writable again");
    wait_for_rows(&cluster, 0, "1 2 3");
    wait_for_slot(&source, first, "active");
}

/// A custom replica method that leaves a marker file.
const OWN_TOOL: &str = r#"
for word; do
    case "$word" in --datadir=*) data=${word#*=};; --connstring=*) from=${word#*=};; esac
done
"$BIN/pg_basebackup" --pgdata="$data" --dbname="$from" --wal-method=stream --checkpoint=fast && touch "$(dirname "$0")/made-by-own-tool"
"#;

#[test]
#[ignore = "make test-all"]
fn a_standby_cluster_uses_a_custom_method_a_slot_and_an_apply_delay() {
    let source = with_a_row(TestCluster::new(DcsKind::Etcd, 1));
    add_slot(&source, 0);

    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    let tool = cluster.base.join("own-tool.sh");
    let text = OWN_TOOL.replace("$BIN", &pg_bin().display().to_string());
    std::fs::write(&tool, text).expect("the test directory is writable");
    let port = source.members[0].postgres;
    let more = "primary_slot_name: site_2, recovery_min_apply_delay: 3s, create_replica_methods: [own_tool]";
    let method = format!("  own_tool: {{command: '/bin/sh {}'}}", tool.display());
    cluster.set_source_with(format!("host: 127.0.0.1, port: {port}, {more}"), &method);
    cluster.start_all();
    let leader = wait_for_standby_cluster(&cluster, 1);
    assert!(cluster.base.join("made-by-own-tool").exists());
    wait_for_slot(&source, 0, "active");

    let begun = clock();
    source.sql(0, "insert into t values (2)").expect("the source is writable");
    wait_for_rows(&cluster, leader, "1 2");
    assert!(begun.elapsed() >= Duration::from_secs(3), "it was applied after {:?}", begun.elapsed());
}

/// While its source changes, the standby leader has no upstream for a moment.
#[test]
#[ignore = "make test-all"]
fn a_delayed_standby_leader_keeps_its_delay_when_its_source_moves() {
    let source = with_a_row(TestCluster::new(DcsKind::Etcd, 1));
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    let port = source.members[0].postgres;
    cluster.set_source_with(format!("host: 127.0.0.1, port: {port}, recovery_min_apply_delay: 1h"), "");
    cluster.start_all();
    wait_for_standby_cluster(&cluster, 0);
    source.sql(0, "delete from t").expect("the source is writable");
    let held_back = "select count(*) from pg_stat_activity where wait_event = 'RecoveryApplyDelay'";
    wait("the delete is delayed", || cluster.sql(0, held_back).ok().filter(|count| count == "1"));

    cluster.configure(0, &json!({"standby_cluster": {"host": "localhost"}}));
    wait("the old source is removed from primary_conninfo", || {
        cluster.sql(0, "show primary_conninfo").ok().filter(|to| !to.contains("127.0.0.1"))
    });
    assert_eq!(cluster.sql(0, "show recovery_min_apply_delay").as_deref(), Ok("1h"));
    // While it delays a commit, PostgreSQL keeps its current connection.
    source.sql(0, "select pg_terminate_backend(pid) from pg_stat_replication").expect("it answers");
    wait("primary_conninfo names the new source", || {
        cluster.sql(0, "show primary_conninfo").ok().filter(|to| to.contains("localhost"))
    });
    assert_eq!(cluster.sql(0, "select count(*) from t").as_deref(), Ok("1"));
}

#[test]
#[ignore = "make test-all"]
fn a_standby_cluster_runs_from_an_archive_alone() {
    let source = with_a_row(TestCluster::new(DcsKind::Etcd, 1));
    let (archive, backup) = (source.base.join("archive"), source.base.join("backup"));
    let (archive, backup) = (archive.display(), backup.display());
    let command = format!("mkdir -p {archive} && cp %p {archive}/%f");
    let parameters = json!({"archive_mode": "on", "archive_command": command});
    source.configure_and_restart(0, &json!({"postgresql": {"parameters": parameters}}));
    source.wait_for_cluster(0);
    let (from, to) = (source.members[0].postgres.to_string(), backup.to_string());
    let mut copy = source.command(&pg_bin().join("pg_basebackup"));
    copy.args(["-h", "127.0.0.1", "-p", &from, "-U", "postgres", "-c", "fast", "-D", &to]);
    assert!(copy.status().expect("it is installed").success());
    let write = |row: u32| {
        source.sql(0, &format!("insert into t values ({row})")).expect("the source is writable");
        source.sql(0, "select pg_switch_wal()").expect("so is its WAL");
    };

    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    let tool = cluster.base.join("restore.sh");
    let text = format!("for word; do case $word in --datadir=*) cp -r {backup}/. ${{word#*=}};; esac; done");
    std::fs::write(&tool, text).expect("the test directory is writable");
    let settings = format!("restore_command: 'cp {archive}/%f %p', create_replica_methods: [restore, basebackup]");
    let method = format!("  restore: {{command: '/bin/sh {}', no_leader: true}}", tool.display());
    cluster.set_source_with(settings, &method);
    cluster.start_all();
    let leader = wait("a standby leader", || standby_leader(&cluster));
    write(2);
    (0..2).for_each(|index| wait_for_rows(&cluster, index, "1 2"));

    cluster.kill_host(leader);
    let other = 1 - leader;
    wait("the other member is the leader", || standby_leader(&cluster).filter(|index| *index == other));
    write(3);
    wait_for_rows(&cluster, other, "1 2 3");
    let (output, code) = cluster.ctl(other, &["promote-cluster", "--force"]);
    assert_eq!(code, Some(0), "{output}");
    cluster.sql(other, "insert into t values (4)").expect("it is writable");
}
