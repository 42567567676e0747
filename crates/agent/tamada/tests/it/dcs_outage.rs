//! What members publish and what health checks answer: between HA cycles, without the DCS, and after its restore.

use std::fs;
use std::io::{Read as _, Write as _};

use serde_json::{Value, json};

use crate::cluster::{TestCluster, Timing, wait};
use crate::dcs::DcsKind;

/// A renewal or a request to the DCS takes longer than any wait of a test, so neither can be what ends the wait.
const SLOW: Timing = Timing { ttl: 900, loop_wait: 1, retry_timeout: 300 };

fn start(members: usize, timing: Timing) -> TestCluster {
    let mut cluster = TestCluster::new(DcsKind::Etcd, members);
    cluster.set_timing(timing);
    for member in 0..members {
        cluster.start(member);
        cluster.wait_for_cluster(member);
    }
    cluster
}

fn key(cluster: &TestCluster, name: &str) -> String {
    cluster.etcdctl(&["get", "--print-value-only", &format!("/service/test/{name}")])
}

fn json_key(cluster: &TestCluster, name: &str) -> Value {
    serde_json::from_str(&key(cluster, name)).unwrap_or_default()
}

fn wait_for_code(cluster: &TestCluster, member: usize, path: &str, code: u16) {
    wait(&format!("{path} answers {code}"), || (cluster.get(member, path)?.0 == code).then_some(()));
}

#[test]
#[ignore = "make test-all"]
fn the_position_is_published_between_renewals_and_a_server_killed_in_pause_is_stopped() {
    let cluster = start(1, SLOW);
    for table in ["t1", "t2"] {
        cluster.sql(0, &format!("create table {table} ()")).expect("the primary is writable");
        let position = cluster.sql(0, "select pg_current_wal_flush_lsn() - '0/0'").expect("the primary runs");
        let position: u64 = position.parse().expect("a number");
        wait("/status has the position", || {
            (json_key(&cluster, "status")["optime"].as_u64()? >= position).then_some(())
        });
    }

    cluster.configure(0, &json!({"pause": true}));
    wait("the member is paused", || json_key(&cluster, "members/a")["pause"].as_bool());
    cluster.kill_postgres(0);
    wait("the member key says stopped", || (json_key(&cluster, "members/a")["state"] == "stopped").then_some(()));
}

#[test]
fn health_checks_and_shutdown_do_not_wait_for_a_frozen_dcs() {
    let mut cluster = start(2, SLOW);
    cluster.freeze_dcs_for(0);
    cluster.kill_postgres(0);
    for path in ["/primary", "/read-only", "/health"] {
        wait_for_code(&cluster, 0, path, 503);
    }
    wait_for_code(&cluster, 1, "/replica?replication_state=streaming", 503);
    wait_for_code(&cluster, 1, "/replica", 200);
    cluster.sql(1, "select pg_promote()").expect("the standby runs");
    wait_for_code(&cluster, 1, "/replica", 503);
    assert_eq!(cluster.stop(1), Some(0));
    assert_eq!(cluster.postmaster(1), None);
}

#[test]
#[ignore = "make test-all"]
fn a_leader_that_demoted_itself_fails_the_leader_checks_before_its_lease_ends() {
    let mut cluster = start(1, Timing { ttl: 13, loop_wait: 1, retry_timeout: 5 });
    cluster.dcs.kill();
    wait("the server is a standby", || (cluster.sql(0, "select pg_is_in_recovery()").ok()? == "t").then_some(()));
    for path in ["/primary", "/leader", "/readiness"] {
        assert_eq!(cluster.get(0, path).expect("the agent runs").0, 503, "{path}");
    }
    wait_for_code(&cluster, 0, "/replica", 200);
}

#[test]
fn the_primary_stays_when_etcd_is_restored_and_when_it_is_wiped() {
    let mut cluster = start(2, SLOW);
    let postmaster = cluster.postmaster(0);
    cluster.etcdctl(&["snapshot", "save", "snapshot.db"]);
    for (round, restore) in [true, false].into_iter().enumerate() {
        // Every member has seen a revision that the restored etcd will not reach by itself.
        for _ in 0..25 {
            cluster.etcdctl(&["put", "/other", "value"]);
        }
        cluster.configure(0, &json!({"member_slots_ttl": 600 + round}));
        wait("the replica has read it", || {
            let config: Value = serde_json::from_str(&cluster.get(1, "/config")?.1).ok()?;
            (config["member_slots_ttl"] == 600 + round).then_some(())
        });

        cluster.dcs.kill();
        fs::remove_dir_all(cluster.base.join("etcd")).expect("etcd has data");
        if restore {
            cluster.etcdctl(&["snapshot", "restore", "snapshot.db", "--data-dir", "etcd"]);
            assert!(cluster.base.join("etcd").exists());
        }
        cluster.start_dcs();
        for member in 0..2 {
            let warnings = || cluster.log(member).matches("etcd was restored from a snapshot").count();
            wait("the member notices", || (warnings() > round).then_some(()));
        }
        wait("the keys are back", || {
            let all_there = ["config", "initialize", "members/b"].iter().all(|name| !key(&cluster, name).is_empty());
            (all_there && key(&cluster, "leader") == "a").then_some(())
        });
        assert_eq!((cluster.wait_for_cluster(1), cluster.postmaster(0)), (0, postmaster));
    }
}

/// The member that the restored key names starts after the restore, so only the other standby can notice it.
#[test]
fn a_restored_sync_key_does_not_elect_a_member_that_lacks_commits() {
    let mut cluster = start(3, Timing { ttl: 6, loop_wait: 1, retry_timeout: 2 });
    let listed = |cluster: &TestCluster| {
        let name = json_key(cluster, "sync")["sync_standby"].clone();
        cluster.members.iter().position(|member| name == member.name)
    };
    cluster.configure(0, &json!({"synchronous_mode": true}));
    let old = wait("a standby is synchronous", || listed(&cluster));
    cluster.etcdctl(&["snapshot", "save", "snapshot.db"]);
    for _ in 0..100 {
        cluster.etcdctl(&["put", "/other", "value"]);
    }
    cluster.kill_host(old);
    let new = wait("the other standby is synchronous", || listed(&cluster).filter(|new| *new != old));
    cluster.sql(0, "create table t as select 1").expect("the commit is acknowledged");

    cluster.kill_host(0);
    cluster.dcs.kill();
    fs::remove_dir_all(cluster.base.join("etcd")).expect("etcd has data");
    cluster.etcdctl(&["snapshot", "restore", "snapshot.db", "--data-dir", "etcd"]);
    cluster.start_dcs();
    let member_key = format!("members/{}", cluster.members[new].name);
    wait("the loss is published", || json_key(&cluster, &member_key).get("outdated_sync").map(drop));
    cluster.start(old);
    for (member, code) in [(new, "[sync-key-outdated]"), (old, "[other-ahead]")] {
        wait(code, || cluster.log(member).find(code));
    }
    assert_eq!(cluster.leader(), None);

    // The hint's manual failover, while the former leader stays down.
    let request = json!({"candidate": cluster.members[new].name}).to_string();
    wait("the failover is done", || {
        cluster.post(new, "/failover", &request);
        cluster.leader()
    });
    assert_eq!(cluster.wait_for_cluster(1), new);
    assert_eq!(cluster.sql(new, "select count(*) from t").as_deref(), Ok("1"));
    wait("a standby is synchronous again", || listed(&cluster));
    wait("the report is withdrawn", || json_key(&cluster, &member_key).get("outdated_sync").is_none().then_some(()));
}

/// A frozen etcd has received the write, and may apply it when it continues.
#[test]
fn a_switchover_whose_write_is_not_confirmed_is_reported_as_unknown() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.set_timing(Timing { ttl: 60, loop_wait: 1, retry_timeout: 3 });
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    cluster.freeze_dcs_for(leader);
    let body = json!({"leader": cluster.members[leader].name}).to_string();
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", cluster.members[leader].rest)).expect("it listens");
    write!(stream, "POST /switchover HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len()).expect("it reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("it answers");
    cluster.thaw_dcs_for(leader);
    for part in ["HTTP/1.0 503 ", "Tamada-Outcome: unknown", "may still take effect", "failed to write failover key"] {
        assert!(response.contains(part), "{response}");
    }
}

#[test]
fn a_replica_waits_for_the_lease_of_a_silent_leader_whose_lock_was_revoked() {
    let cluster = start(2, Timing { ttl: 16, loop_wait: 1, retry_timeout: 5 });
    let postmaster = cluster.postmaster(0);
    let revoke = || {
        let lock = cluster.etcdctl(&["get", "-w", "json", "/service/test/leader"]);
        let lease = serde_json::from_str::<Value>(&lock).ok().and_then(|lock| lock["kvs"][0]["lease"].as_i64());
        cluster.etcdctl(&["lease", "revoke", &format!("{:x}", lease.expect("the lock has a lease"))]);
    };
    revoke();
    wait("the primary has its lock again", || (key(&cluster, "leader") == "a").then_some(()));
    assert_eq!((cluster.wait_for_cluster(1), cluster.postmaster(0)), (0, postmaster));

    let renewal = key(&cluster, "renewal");
    wait("the leader renews its lock", || (key(&cluster, "renewal") != renewal).then_some(()));
    cluster.freeze_agent(0);
    revoke();
    wait("the replica takes the lock", || (key(&cluster, "leader") == "b").then_some(()));
    assert!(cluster.sql(0, "create table second_primary ()").is_err(), "the guard has stopped the former primary");
    assert!(cluster.log(1).contains("the lock of a has vanished without a release"), "{}", cluster.log(1));
    cluster.thaw_agent(0);
}
