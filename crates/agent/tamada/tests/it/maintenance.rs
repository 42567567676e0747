//! Rolling restarts, failures that are quoted to the caller, and replicas that can never catch up.

use std::fs;

use serde_json::json;
use tamada_model::restart_parameters::needs_restart;

use crate::cluster::{TestCluster, wait};
use crate::dcs::DcsKind;

/// Runs a command, checks its exit code, and returns its output.
pub fn ctl(cluster: &TestCluster, line: &str, expected_code: i32) -> String {
    let (output, code) = cluster.ctl(0, &line.split(' ').collect::<Vec<_>>());
    assert_eq!(code, Some(expected_code), "{line}: {output}");
    output
}

#[track_caller]
pub fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}

fn assert_all_have(cluster: &TestCluster, parameter: &str, value: &str) {
    for index in 0..cluster.members.len() {
        assert_eq!(cluster.sql(index, &format!("show {parameter}")).as_deref(), Ok(value), "member {index}");
    }
}

/// `a` is the leader.
pub fn two_members(settings_of_b: &str) -> TestCluster {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start(0);
    cluster.wait_for_cluster(0);
    cluster.write_configuration(1, settings_of_b);
    cluster.start(1);
    cluster.wait_for_cluster(1);
    cluster
}

#[test]
#[ignore = "make test-all"]
fn a_rolling_restart_names_a_promotion_that_fails() {
    let cluster = two_members("  pre_promote: sh -c 'sleep 2; exit 1'");
    let output = ctl(&cluster, "restart test --rolling --all --force", 1);
    assert_contains(&output, &["Stopped at step 2 of 2: b was not promoted"]);
}

#[test]
fn a_rolling_restart_raises_and_lowers_limits() {
    // After the switchover, `a` streams from `b` before that is promoted.
    let cluster = two_members("  pre_promote: sleep 2");
    let known = cluster.sql(0, "select name from pg_settings where context = 'postmaster'").unwrap();
    assert_eq!(known.lines().find(|name| !needs_restart(name)), None);

    let output = ctl(&cluster, "edit-config --force -p max_connections=51 -s synchronous_mode=true", 0);
    assert_contains(&output, &["max_connections needs a restart of the replicas first", "restart test --rolling"]);
    wait("b is synchronous", || cluster.listed("/sync").next());
    let (output, code) = cluster.ctl_with(&cluster.config(0), &["restart", "test", "--rolling"], "n\n");
    assert_eq!(code, Some(1), "{output}");
    assert_contains(&output, &["1. restart replica b\n", "2. switch over from a", "Aborted restart"]);
    assert_all_have(&cluster, "max_connections", "50");
    ctl(&cluster, "restart test --rolling --force", 0);
    assert_eq!(cluster.leader(), Some(1));
    assert_all_have(&cluster, "max_connections", "51");

    ctl(&cluster, "edit-config --force -p max_connections=40 -p max_worker_processes=9", 0);
    let output = ctl(&cluster, "restart test --rolling --force", 0);
    assert_contains(
        &output,
        &["1. restart replica a, for", "2. restart leader b in place", "3. restart replica a, when"],
    );
    assert_eq!(cluster.leader(), Some(1));
    assert_all_have(&cluster, "max_connections", "40");
    assert_all_have(&cluster, "max_worker_processes", "9");
    assert!(!(cluster.log(0) + &cluster.log(1)).contains("insufficient parameter settings"));
    // A run that was killed in its last step leaves its claim.
    let held = json!({"id": "1", "command": "restart --rolling", "by": "x", "renewed_at": "2030-01-31T12:00:00Z", "ttl_ms": 15000});
    cluster.etcdctl(&["put", "/service/test/claim", &json!({"held": held}).to_string()]);
    assert_contains(&ctl(&cluster, "restart test --rolling --force", 0), &["No restart is pending"]);
    assert!(!ctl(&cluster, "list", 0).contains("is in progress"));

    // No machine has this much address space, so the replica falls back to the old value and the leader is left alone.
    let postmaster = cluster.postmaster(1);
    ctl(&cluster, "edit-config --force -p max_locks_per_transaction=2000000000 --accept unsafe-settings", 0);
    let output = ctl(&cluster, "restart test --rolling --force", 1);
    assert_contains(&output, &["Stopped at step 1 of 2", "max_locks_per_transaction = '2000000000'", "FATAL: "]);
    assert_eq!(cluster.postmaster(1), postmaster);
    assert_contains(&ctl(&cluster, "restart test a --force", 1), &["Success", "Warning: a: PostgreSQL does not start"]);

    cluster.sql(1, "alter role replicator nologin").unwrap();
    cluster.sql(1, "select pg_terminate_backend(pid, 60000) from pg_stat_replication").unwrap();
    wait("a does not stream", || cluster.status(0)?["replication_state"].is_null().then_some(()));
    assert_contains(
        &ctl(&cluster, "restart test --rolling --force", 1),
        &["No member was restarted", "a is not streaming"],
    );

    ctl(&cluster, "pause", 0);
    assert_contains(&ctl(&cluster, "restart test --rolling --force", 1), &["the cluster is paused"]);
}

#[test]
#[ignore = "make test-all"]
fn a_rolling_restart_stops_when_the_replica_that_it_waits_for_takes_over() {
    let cluster = two_members("");
    // `b` streams until its restart, and never again.
    wait("b streams", || (cluster.status(1)?["replication_state"] == "streaming").then_some(()));
    cluster.sql(0, "alter role replicator nologin").unwrap();
    let started_at = || {
        let status = cluster.status(1).filter(|status| status["state"] == "running")?;
        status["postmaster_start_time"].as_str().map(str::to_owned)
    };
    let before = wait("b runs", started_at);
    std::thread::scope(|scope| {
        let rolling = scope.spawn(|| ctl(&cluster, "restart test --rolling --all --force", 1));
        wait("b has restarted", || started_at().filter(|now| *now != before));
        assert_contains(&ctl(&cluster, "list", 0), &["is in progress"]);
        cluster.freeze_agent(0);
        cluster.kill_postgres(0);
        assert_contains(&rolling.join().unwrap(), &["Stopped at step 1 of 2: b has replaced a as the leader"]);
    });
    assert!(!ctl(&cluster, "list", 0).contains("is in progress"));

    wait("b has finished its promotion", || {
        cluster.log(1).contains("I am (b), the leader with the lock").then_some(())
    });
    wait("a's key has expired", || (!ctl(&cluster, "list", 0).contains("| a ")).then_some(()));
    let output = ctl(&cluster, "restart test --rolling --all --force", 0);
    assert_contains(&output, &["Warning: a is absent", "Success: every running member was restarted"]);
}

#[test]
fn failures_are_quoted_to_the_caller() {
    let cluster = two_members("");
    let restart_fails_with = |quote: &str| {
        let output = ctl(&cluster, "restart test b --force", 1);
        let body = "status code=503, (restart failed)\n";
        assert_contains(&output, &[body, quote, "changed since the last successful start: work_mem"]);
    };
    let change_work_mem = |value: &str| {
        cluster.configure(0, &json!({"postgresql": {"parameters": {"work_mem": value}}}));
        wait("b has the value", || (cluster.sql(1, "show work_mem").ok()? == value).then_some(()));
    };
    let recovers = || wait("b runs", || (cluster.status(1)?["state"] == "running").then_some(()));

    // The postmaster fails before it starts a logging collector.
    change_work_mem("5MB");
    cluster.sql(1, "alter system set shared_preload_libraries = 'absent'").unwrap();
    restart_fails_with("FATAL: could not access file \"absent\"");
    fs::write(cluster.data_dir(1).join("postgresql.auto.conf"), "logging_collector = on\n").unwrap();
    recovers();

    // This message goes to the collector.
    change_work_mem("6MB");
    let directory = cluster.data_dir(1).join("pg_twophase");
    fs::rename(&directory, directory.with_extension("away")).unwrap();
    restart_fails_with("FATAL: could not open directory \"pg_twophase\"");
    fs::rename(directory.with_extension("away"), &directory).unwrap();
    recovers();

    cluster.write_configuration(
        1,
        "  create_replica_methods: [broken]\n  broken: {command: /nowhere}\ntags: {nofailover: true}",
    );
    ctl(&cluster, "reload test b --force", 0);
    wait("b has reloaded", || cluster.status(1)?["tags"]["nofailover"].as_bool());
    let output = ctl(&cluster, "reinit test b --force --wait", 1);
    assert_contains(&output, &["Failed: reinitialize for member b", "/nowhere does not exist"]);

    let (code, body) = cluster.post(0, "/switchover", r#"{"leader": "a"}"#).unwrap();
    assert_eq!(code, 412);
    assert_eq!(body, "switchover is not possible: no good candidates have been found");
    let (output, _) = cluster.ctl(0, &["switchover", "--force"]);
    assert_contains(&output, &["b is tagged nofailover"]);
}

/// `b` has no archive. `c` has one, but its `restore_command` waits for a file that the test creates.
#[test]
#[ignore = "make test-all"]
fn a_replica_without_its_next_wal_warns() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 3);
    let base = cluster.base.display().to_string();
    let restore = format!("until test ! -e {base}/hold; do sleep 0.1; done; cp {base}/%f %p");
    cluster.write_configuration(
        2,
        &format!("  recovery_conf: {{restore_command: 'case %f in *.history) exit 1;; esac; {restore}'}}"),
    );
    cluster.start(0);
    cluster.wait_for_cluster(0);
    let parameters = json!({
        "wal_keep_size": "16MB", "max_wal_size": "32MB", "min_wal_size": "32MB",
        "archive_mode": "on", "archive_command": format!("cp %p {base}/%f"),
    });
    cluster.configure_and_restart(0, &json!({"postgresql": {"use_slots": false, "parameters": parameters}}));
    cluster.start(1);
    cluster.start(2);
    cluster.wait_for_cluster(2);
    cluster.stop(1);
    fs::write(cluster.base.join("hold"), "").unwrap();
    cluster.sql(0, "alter role replicator nologin").unwrap();
    cluster.sql(0, "select pg_terminate_backend(pid, 60000) from pg_stat_replication").unwrap();
    let needed = cluster.sql(0, "select pg_walfile_name(pg_current_wal_lsn())").unwrap();
    wait("the primary has removed the WAL", || {
        cluster.sql(0, "select txid_current(), pg_switch_wal(); checkpoint").unwrap();
        (!cluster.data_dir(0).join("pg_wal").join(&needed).exists()).then_some(())
    });
    cluster.sql(0, "alter role replicator login; create table t ()").unwrap();

    cluster.start(1);
    let warning = "WARNING: this member cannot catch up with a: the upstream no longer has the next WAL (requested WAL";
    wait("b warns repeatedly", || (cluster.log(1).matches(warning).count() >= 3).then_some(()));
    let log = cluster.log(1);
    let since_warning = &log[log.find(warning).unwrap()..];
    assert!(!since_warning.contains("no action"), "{since_warning}");
    assert_contains(since_warning, &["tamadactl reinit test b"]);
    let table =
        wait("the table shows it", || Some(ctl(&cluster, "list", 0)).filter(|table| table.contains("catch up")));
    assert_contains(&table, &[" b cannot catch up: ", &needed]);
    assert!(!table.contains(" c cannot") && !cluster.log(2).contains("cannot catch up"), "{table}");

    fs::remove_file(cluster.base.join("hold")).unwrap();
    wait("c has caught up", || cluster.sql(2, "select from t").ok());
    ctl(&cluster, "reinit test b --force", 0);
    wait("b has caught up", || cluster.sql(1, "select from t").ok());
    wait("the table is clean", || (!ctl(&cluster, "list", 0).contains("catch up")).then_some(()));
}
