//! Servers that admit no client, or keep crashing.

use std::fs;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;
use tamada_process::table;

use super::Conditions;
use crate::cluster::{TestCluster, clock, pg_bin, poll_for, wait};
use crate::dcs::DcsKind;
use crate::init::hosts::Hosts;
use crate::processes::{children, signal};

fn wait_for_cause(cluster: &TestCluster, index: usize, text: &str) {
    wait(text, || cluster.get(index, "/tamada/why")?.1.contains(text).then_some(()));
}

/// Runs `test` while each of these members' servers crashes soon after it has started `process`.
fn while_crashing(cluster: &TestCluster, members: &[usize], process: &str, test: impl FnOnce()) {
    let has_ended = AtomicBool::new(false);
    let pid_files: Vec<_> = members.iter().map(|index| cluster.data_dir(*index).join("postmaster.pid")).collect();
    let crash = || {
        let postmasters =
            pid_files.iter().filter_map(|file| fs::read_to_string(file).ok()?.lines().next()?.parse().ok());
        for pid in postmasters.flat_map(children) {
            let is_due = table::age(pid as i32) > Some(Duration::from_secs(2));
            if is_due && table::is_auxiliary(&table::title(pid as i32), process) {
                signal(pid, Signal::KILL);
            }
        }
        has_ended.load(Ordering::Relaxed).then_some(())
    };
    std::thread::scope(|scope| {
        scope.spawn(|| poll_for(Duration::from_secs(600), crash));
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(test));
        has_ended.store(true, Ordering::Relaxed);
        result.unwrap();
    });
}

#[test]
fn a_leader_without_its_catalog_hands_over_and_is_cloned_once_its_directory_is_emptied() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    cluster.configure(leader, &json!({"primary_stall_timeout": 4}));
    let data = cluster.data_dir(leader);
    fs::remove_file(data.join("global/pg_filenode.map")).unwrap();
    wait("the other member leads", || cluster.leader().filter(|new| *new != leader));
    assert!(cluster.log(leader).contains("every login fails: could not open file \"global/pg_filenode.map\""));

    cluster.kill_host(leader);
    for entry in fs::read_dir(&data).unwrap().flatten().filter(|entry| entry.file_name() != "postgresql.conf") {
        fs::remove_dir_all(entry.path()).or_else(|_| fs::remove_file(entry.path())).unwrap();
    }
    cluster.start(leader);
    assert_eq!(cluster.wait_for_cluster(1), 1 - leader);
}

/// Runs `sql` in the database `app`, as a new client.
fn as_application(cluster: &TestCluster, index: usize, sql: &str) -> Option<String> {
    let (host, port) = (cluster.testbed.address(index), cluster.members[index].postgres);
    let mut psql = std::process::Command::new(pg_bin().join("psql"));
    psql.args([&format!("host={host} port={port} user=postgres dbname=app connect_timeout=30"), "-AtXqc", sql]);
    let output = psql.output().expect("psql is installed");
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Returns the cluster, its leader, and a file without which `app` admits no login.
fn with_application(prepare: fn(&mut TestCluster)) -> (TestCluster, usize, String) {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    prepare(&mut cluster);
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    cluster.configure(leader, &json!({"primary_stall_timeout": 4, "synchronous_mode": true}));
    wait("the standby is synchronous", || cluster.get(leader, "/cluster")?.1.find("sync_standby"));
    cluster.sql(leader, "create database app").unwrap();
    as_application(&cluster, leader, "create table t as select generate_series(1, 100)").unwrap();
    wait("the standby has it", || as_application(&cluster, 1 - leader, "select from t"));
    let oid = cluster.sql(leader, "select oid from pg_database where datname = 'app'").unwrap();
    (cluster, leader, format!("base/{oid}/pg_filenode.map"))
}

#[test]
fn a_leader_whose_application_database_is_damaged_hands_over_with_every_row() {
    let (cluster, leader, file) = with_application(|_| ());
    fs::remove_file(cluster.data_dir(leader).join(file)).unwrap();
    assert_eq!(as_application(&cluster, leader, "select"), None);
    // This starts a login check at once.
    cluster.output("doctor");
    wait("the other member takes writes", || as_application(&cluster, 1 - leader, "create temp table w ()"));
    assert_eq!(as_application(&cluster, 1 - leader, "select count(*) from t").as_deref(), Some("100"));
    assert!(cluster.log(leader).contains("every login to a database in use fails: could not open file \"base/"));
}

#[test]
#[ignore = "make test-all"]
fn a_leader_with_a_damaged_database_serves_the_others_unless_an_eligible_standby_admits_it() {
    let (cluster, leader, file) = with_application(TestCluster::shorten_periods);
    let (standby, postmaster) = (1 - leader, cluster.postmaster(leader));
    let (copy, aside) = (cluster.data_dir(standby).join(&file), cluster.data_dir(standby).with_extension("map"));
    let keeps_serving = || {
        let fails = || (cluster.get(leader, "/primary")?.0 != 200).then_some(());
        assert_eq!(poll_for(Duration::from_secs(25), fails), None);
        assert_eq!(cluster.postmaster(leader), postmaster);
    };
    let tag = |value: bool| {
        cluster.write_configuration(standby, &format!("tags: {{nofailover: {value}}}\n"));
        cluster.post(standby, "/reload", "").unwrap();
        wait("the tag applies", || (cluster.get(leader, "/cluster")?.1.contains("nofailover") == value).then_some(()));
    };
    fs::rename(&copy, &aside).unwrap();
    fs::remove_file(cluster.data_dir(leader).join(&file)).unwrap();
    keeps_serving();
    assert_eq!(cluster.begins("data-damaged")["kind"], "data-damaged");
    let report = cluster.output("doctor");
    assert!(report.contains("CRITICAL") && !report.contains("not checked on"), "{report}");

    tag(true);
    fs::rename(&aside, &copy).unwrap();
    keeps_serving();
    tag(false);
    wait("the other member takes writes", || as_application(&cluster, standby, "create temp table w ()"));
}

#[test]
#[ignore = "make test-all"]
fn a_cause_that_replicates_moves_the_lock_only_when_the_leader_is_lost() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    cluster.configure(leader, &json!({"primary_stall_timeout": 4, "synchronous_mode": true}));
    let listed = || cluster.get(leader, "/cluster").map(|response| response.1).unwrap_or_default();
    wait("the standby is synchronous", || listed().find("sync_standby"));
    cluster.sql(leader, "alter role all set session_preload_libraries = absent").unwrap();
    wait("both are stalled", || (listed().matches("every login fails").count() >= 2).then_some(()));
    wait_for_cause(&cluster, leader, "has passed a login check");
    let changed = || Some(listed()).filter(|list| !list.is_empty() && !list.contains("sync_standby"));
    assert_eq!(poll_for(Duration::from_secs(5), changed), None);
    assert!(!cluster.log(leader).contains("demoting self"));

    // After its restart, the standby's agent has no session from before the fault.
    let standby = 1 - leader;
    [leader, standby].into_iter().for_each(|index| cluster.kill_host(index));
    cluster.start(standby);
    wait_for_cause(&cluster, standby, "session_preload_libraries on the primary, where ALTER ROLE ALL has set it");
    let (host, port) = (cluster.testbed.address(standby), cluster.members[standby].postgres);
    let mut psql = std::process::Command::new(pg_bin().join("psql"));
    psql.args([&format!("host={host} port={port} user=postgres"), "-Xqc", "alter role all reset all"]);
    psql.env("PGOPTIONS", "-c session_preload_libraries=");
    wait("the new primary takes the cure", || psql.output().unwrap().status.success().then_some(()));
    assert_eq!(cluster.wait_for_cluster(0), standby);
}

#[test]
#[ignore = "make test-all"]
fn locks_full_slots_and_a_replicas_crashes_are_events_and_leave_the_leader_alone() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 3);
    cluster.shorten_periods();
    cluster.start(0);
    cluster.wait_for_cluster(0);
    cluster.configure(0, &json!({"primary_stall_timeout": 4}));
    cluster.sql(0, "create user app").and_then(|_| cluster.sql(0, "create database app")).unwrap();
    [1, 2].into_iter().for_each(|index| cluster.start(index));
    cluster.wait_for_cluster(2);
    let postmasters = [0, 1].map(|index| cluster.postmaster(index));
    let client = |index: usize, login: &str, sql: &str| {
        let (host, port) = (cluster.testbed.address(index), cluster.members[index].postgres);
        let mut psql = std::process::Command::new(pg_bin().join("psql"));
        psql.args([&format!("host={host} port={port} application_name=held {login}"), "-Xqc", sql]);
        psql.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("psql is installed")
    };
    let mut clients = vec![client(0, "user=postgres dbname=app", "begin; lock pg_class; select pg_sleep(600)")];
    let count =
        |index, filter: &str| cluster.sql(index, &format!("select count(*) from pg_stat_activity where {filter}"));
    wait("the catalog is locked", || count(0, "wait_event = 'PgSleep'").ok().filter(|count| count == "1"));
    clients.push(client(0, "user=app dbname=app", "select"));
    clients.extend((0..40).map(|_| client(1, "user=app dbname=postgres", "select pg_sleep(600)")));
    wait("only the reserved slots and the agent's are left", || {
        clients.push(client(1, "user=app dbname=postgres", "select pg_sleep(600)"));
        count(1, "usename = 'app'").ok()?.parse().ok().filter(|count: &u32| *count >= 46)
    });
    let codes = ["logins-wait", "connections-exhausted", "crash-loop"];
    while_crashing(&cluster, &[2], "startup", || {
        wait_for_cause(&cluster, 2, "times in a row: startup process");
        let began = clock();
        codes.iter().for_each(|code| drop(cluster.begins(code)));
        // The checks for stalls keep their real periods, and must have the time to err.
        let is_replaced = || ([0, 1].map(|index| cluster.postmaster(index)) != postmasters).then_some(());
        assert_eq!(poll_for(Duration::from_secs(45).saturating_sub(began.elapsed()), is_replaced), None);
    });
    for index in [0, 1] {
        wait("the sessions end", || {
            cluster
                .sql(index, "select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'held'")
                .ok()
        });
    }
    for mut client in clients {
        client.kill().and_then(|()| client.wait()).expect("psql is a child");
    }
    codes.iter().for_each(|code| drop(cluster.ends(code)));
    assert_eq!([0, 1].map(|index| cluster.postmaster(index)), postmasters);
}

#[test]
#[ignore = "make test-all"]
fn a_hang_causes_one_restart_and_crashes_of_every_primary_one_failover() {
    Hosts::with_a_past(|hosts| {
        let name = hosts.wait_for_replicas(0, 1);
        let (cluster, leader) = (&hosts.cluster, usize::from(name == "db2"));
        let shows = |text: &str| wait(text, || hosts.output("why").contains(text).then_some(()));
        // Each new backend opens this cache file, and a start removes it.
        let (cache, before) = (cluster.data_dir(leader).join("global/pg_internal.init"), cluster.postmaster(leader));
        hosts.succeeds(leader, &format!("mkfifo fifo && mv fifo {}", cache.display()));
        wait("PostgreSQL is restarted", || cluster.postmaster(leader).filter(|pid| Some(*pid) != before));
        assert!(cluster.log(leader).contains("every login hangs inside PostgreSQL"));
        assert_eq!(hosts.wait_for_replicas(0, 1), name);

        while_crashing(cluster, &[0, 1], "walwriter", || {
            wait("the leader hands over", || cluster.log(leader).find("demoting self because PostgreSQL is stalled"));
            shows("the former leader was stalled too");
        });
        assert_ne!(hosts.wait_for_replicas(0, 1), name);
    });
}
