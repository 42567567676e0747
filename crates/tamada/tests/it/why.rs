//! `tamadactl why`, and the log, in the situations that leave operators of two-node clusters stuck.

use std::fs;

use serde_json::Value;

use crate::cluster::{TestCluster, clock, wait};
use crate::dcs::DcsKind;

const A: usize = 0;
const B: usize = 1;

/// The output of `why -f json`, with this member's configuration.
fn why(cluster: &TestCluster, index: usize) -> Value {
    let (text, _) = cluster.ctl(index, &["why", "-f", "json"]);
    serde_json::from_str(text.lines().next().unwrap_or_default()).unwrap_or_else(|_| panic!("not JSON: {text}"))
}

/// Waits until `why` shows these codes for a and b, and returns its output for people.
fn wait_for_codes(cluster: &TestCluster, index: usize, codes: [&str; 2]) -> String {
    wait(&format!("why shows {codes:?}"), || {
        let members = &why(cluster, index)["members"];
        (members[A]["code"] == codes[A] && members[B]["code"] == codes[B]).then_some(())
    });
    let started = clock();
    let (text, code) = cluster.ctl(index, &["why"]);
    println!("{text}(in {:?})\n", started.elapsed());
    assert_eq!(code, Some(0), "{text}");
    text
}

fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

#[test]
fn after_a_crash_of_both_hosts_the_replica_names_the_member_to_start() {
    let mut cluster = TestCluster::with_short_ttl(DcsKind::Etcd, 2);
    cluster.start(A);
    cluster.wait_for_cluster(0);
    cluster.start(B);
    cluster.wait_for_cluster(1);
    wait_for_codes(&cluster, A, ["leading", "following"]);

    cluster.kill_host(B);
    cluster.sql(A, "create table t as select generate_series(1, 100000)").unwrap();
    let written: u64 = cluster.sql(A, "select pg_current_wal_flush_lsn() - '0/0'").unwrap().parse().unwrap();
    wait("the leader has published its position", || {
        let status = cluster.etcdctl(&["get", "--print-value-only", "/service/test/status"]);
        (serde_json::from_str::<Value>(&status).ok()?["optime"].as_u64()? >= written).then_some(())
    });
    cluster.kill_host(A);
    wait_for_codes(&cluster, B, ["member-absent"; 2]);

    cluster.start(B);
    let text = wait_for_codes(&cluster, B, ["member-absent", "lag"]);
    let cure =
        ["MB behind the former leader", "start a, or accept the loss of at least", "failover test --candidate b"];
    assert_has(&text, &cure);
    let logged = |line| wait("the log has the line", || Some(cluster.log(B)).filter(|log| log.contains(line)));
    assert_has(&logged("--candidate b"), &["because i am not the healthiest node", "[lag]", cure[1]]);

    cluster.start(A);
    wait_for_codes(&cluster, B, ["leading", "following"]);
    assert_eq!(cluster.sql(A, "select count(*) from t").unwrap(), "100000");

    cluster.dcs.kill();
    let text = wait_for_codes(&cluster, B, ["dcs-unreachable"; 2]);
    assert_has(&text, &["the leader is unknown", "the DCS cannot be read", "Status: DCS is not accessible"]);
    cluster.kill_host(B);
    let (text, code) = cluster.ctl(B, &["why"]);
    assert!(code == Some(1) && text.contains("--url"), "{text}");
    let (text, code) =
        cluster.ctl(B, &["why", "test", "a", "--url", &format!("http://127.0.0.1:{}", cluster.members[A].rest)]);
    assert!(code == Some(0) && text.contains("): dcs-unreachable for"), "{text}");
}

#[test]
fn a_silent_host_and_wiped_data_directories_are_explained() {
    let mut cluster = TestCluster::new(DcsKind::Embedded { witnesses: 1 }, 2);
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    let replica = 1 - leader;
    wait_for_codes(&cluster, A, [A, B].map(|index| if index == leader { "leading" } else { "following" }));
    let (text, code) = cluster.ctl(A, &["why", "tset"]);
    assert!(code == Some(1) && text.contains("this namespace has: test [no-members]"), "{text}");

    // The kernel still accepts the connections of a frozen agent, so only a timeout ends the request.
    cluster.freeze_agent(replica);
    let started = clock();
    let found = why(&cluster, leader);
    println!("with a silent host: {:?}", started.elapsed());
    cluster.thaw_agent(replica);
    assert_eq!(found["members"][replica]["code"], "agent-unreachable", "{found}");

    for index in [replica, leader] {
        assert_eq!(cluster.stop(index), Some(0));
        fs::remove_dir_all(cluster.data_dir(index)).unwrap();
    }
    cluster.start_all();
    let text = wait_for_codes(&cluster, A, ["no-leader-to-clone"; 2]);
    let ways_out = ["the initialize key in the DCS has system ID", "(1) start", "no_leader", "tamadactl remove test"];
    assert_has(&text, &ways_out);
    let log = wait("the log has the hint", || Some(cluster.log(A)).filter(|log| log.contains(ways_out[3])));
    assert_has(&log, &["waiting for leader to bootstrap", "[no-leader-to-clone]"]);

    let (text, code) = cluster.ctl_with(&cluster.config(A), &["remove", "test"], "test\nYes I am aware\n");
    assert_eq!(code, Some(0), "{text}");
    cluster.wait_for_cluster(1);
}
