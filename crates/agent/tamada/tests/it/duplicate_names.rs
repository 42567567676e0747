//! Two agents with one member name, as after a host was cloned.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use crate::cluster::{TestCluster, Timing, wait};
use crate::dcs::DcsKind;

const ORIGINAL: usize = 0;
const CLONE: usize = 1;
/// The original's agent is down for some seconds, and keeps its lease.
const LONG_TTL: Timing = Timing { ttl: 45, loop_wait: 1, retry_timeout: 5 };
const WAITS: &str = "waiting for its lease to end";
const REFUSED: &str = "Can't start; there is already a node named 'a' running";

/// Bootstraps member a, stops it, and makes the second host its copy.
fn clone_the_leader(cluster: &mut TestCluster) {
    if cluster.dcs.name() == "embedded" {
        cluster.start_as_voter(CLONE);
    }
    cluster.start(ORIGINAL);
    cluster.wait_for_cluster(0);
    cluster.sql(ORIGINAL, "create table t (n int)").expect("the primary is writable");
    cluster.stop(ORIGINAL);
    cluster.stop(CLONE);
    let copied = Command::new("cp").arg("-a").arg(cluster.data_dir(ORIGINAL)).arg(cluster.data_dir(CLONE)).status();
    assert!(copied.expect("cp is installed").success());
    let config = fs::read_to_string(cluster.config(CLONE)).expect("it was written");
    fs::write(cluster.config(CLONE), config.replace("\nname: b\n", "\nname: a\n")).expect("it is writable");
}

fn api_url(cluster: &TestCluster, index: usize) -> String {
    format!("http://127.0.0.1:{}/patroni", cluster.members[index].rest)
}

fn wait_for_log(cluster: &TestCluster, index: usize, text: &str) {
    wait(text, || cluster.log(index).contains(text).then_some(()));
}

fn assert_both_are_reported(cluster: &TestCluster, member: usize, refused: usize) {
    let (member_url, refused_url) = (api_url(cluster, member), api_url(cluster, refused));
    let expected = [format!("the one at {refused_url} (host"), format!("the one at {member_url} was the member")];
    expected.iter().for_each(|text| wait_for_log(cluster, member, text));
    for command in ["list", "why", "doctor"] {
        let (output, _) = cluster.ctl(member, &[command]);
        assert!(expected.iter().all(|text| output.contains(text)), "{command}: {output}");
    }
}

pub fn a_clone_is_refused_and_a_restarted_agent_is_not(mut cluster: TestCluster) {
    cluster.set_timing(LONG_TTL);
    clone_the_leader(&mut cluster);
    cluster.start(ORIGINAL);
    assert_eq!(cluster.wait_for_cluster(0), ORIGINAL);
    let postmaster = cluster.postmaster(ORIGINAL);

    cluster.kill_agent(ORIGINAL);
    cluster.start(CLONE);
    wait_for_log(&cluster, CLONE, WAITS);
    cluster.start(ORIGINAL);
    assert_eq!(cluster.wait_for_exit(CLONE), Some(1));
    assert!(cluster.log(CLONE).contains(REFUSED));

    assert_eq!(cluster.wait_for_cluster(0), ORIGINAL);
    assert_eq!((cluster.postmaster(ORIGINAL), cluster.postmaster(CLONE)), (postmaster, None));
    assert!(!cluster.log(ORIGINAL).contains(WAITS));
    assert_both_are_reported(&cluster, ORIGINAL, CLONE);
}

pub fn an_agent_that_wakes_after_its_lease_leaves_the_name_to_the_clone(mut cluster: TestCluster) {
    clone_the_leader(&mut cluster);
    cluster.start(ORIGINAL);
    cluster.wait_for_cluster(0);
    cluster.freeze_agent(ORIGINAL);
    cluster.start(CLONE);
    wait("the clone is writable", || cluster.sql(CLONE, "insert into t values (1)").ok());
    assert!(cluster.sql(ORIGINAL, "insert into t values (2)").is_err());
    let postmaster = cluster.postmaster(CLONE);

    cluster.thaw_agent(ORIGINAL);
    assert_eq!(cluster.wait_for_exit(ORIGINAL), Some(1));
    assert!(cluster.log(ORIGINAL).contains(&format!("the agent at {} has taken the name a", api_url(&cluster, CLONE))));
    assert_eq!(cluster.wait_for_cluster(0), CLONE);
    assert_eq!((cluster.postmaster(ORIGINAL), cluster.postmaster(CLONE)), (None, postmaster));
    assert_both_are_reported(&cluster, CLONE, ORIGINAL);
}

#[test]
fn a_clone_is_refused_on_the_embedded_store() {
    a_clone_is_refused_and_a_restarted_agent_is_not(TestCluster::new(DcsKind::Embedded { witnesses: 1 }, 2));
}

#[test]
fn an_agent_that_wakes_after_its_lease_exits() {
    an_agent_that_wakes_after_its_lease_leaves_the_name_to_the_clone(TestCluster::with_short_ttl(DcsKind::Etcd, 2));
}

#[test]
#[ignore = "make test-all"]
fn of_two_copies_that_start_together_one_runs() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    clone_the_leader(&mut cluster);
    cluster.etcdctl(&["del", "/service/test/members/a"]);
    cluster.freeze_dcs_for(ORIGINAL);
    cluster.start_all();
    [ORIGINAL, CLONE].into_iter().for_each(|index| wait_for_log(&cluster, index, "waiting on"));
    cluster.thaw_dcs_for(ORIGINAL);
    let winner = cluster.wait_for_cluster(0);
    assert_eq!(cluster.wait_for_exit(1 - winner), Some(1));
    assert_eq!(cluster.postmaster(1 - winner), None);
    assert_both_are_reported(&cluster, winner, 1 - winner);

    // Under a name of its own, the copy is no longer reported.
    let config = fs::read_to_string(cluster.config(1 - winner)).expect("it was written");
    fs::write(cluster.config(1 - winner), config.replace("\nname: a\n", "\nname: c\n")).expect("it is writable");
    cluster.start(1 - winner);
    assert_eq!(cluster.wait_for_cluster(1), winner);
    assert!(!cluster.ctl(winner, &["why"]).0.contains("duplicate-name"));
    assert_eq!(cluster.etcdctl(&["get", "--print-value-only", "/service/test/duplicates"]), "[]");
}

/// Patroni and older releases overwrite the member key, and take over any lock in their name.
#[test]
#[ignore = "make test-all"]
fn a_leader_replaces_a_restored_key_and_yields_to_an_agent_without_an_id() {
    const KEY: &str = "/service/test/members/a";
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    cluster.start(ORIGINAL);
    cluster.wait_for_cluster(0);
    let postmaster = cluster.postmaster(ORIGINAL);
    let key = || serde_json::from_str::<Value>(&cluster.etcdctl(&["get", "--print-value-only", KEY])).ok();
    let own = key().expect("the member has a key");
    cluster.etcdctl(&["put", KEY, &json!({"api_url": own["api_url"], "conn_url": own["conn_url"]}).to_string()]);
    wait("the key is the agent's again", || (key()?["agent"] == own["agent"]).then_some(()));
    assert_eq!((cluster.leader(), cluster.postmaster(ORIGINAL)), (Some(ORIGINAL), postmaster));

    let other = json!({"api_url": "http://127.0.0.1:1/patroni", "conn_url": "postgres://127.0.0.1:2/postgres"});
    cluster.etcdctl(&["put", KEY, &other.to_string()]);
    assert_eq!(cluster.wait_for_exit(ORIGINAL), Some(1));
    assert_eq!(cluster.postmaster(ORIGINAL), None);
    assert_eq!(cluster.etcdctl(&["get", "--print-value-only", KEY]), other.to_string());
}

#[test]
#[ignore = "make test-all"]
fn in_synchronous_mode_a_refused_clone_does_not_succeed_the_original() {
    let mut cluster = TestCluster::with_short_ttl(DcsKind::Etcd, 2);
    clone_the_leader(&mut cluster);
    cluster.start(ORIGINAL);
    cluster.wait_for_cluster(0);
    cluster.configure(ORIGINAL, &json!({"synchronous_mode": true, "maximum_lag_on_failover": 1 << 30}));
    wait("the sync key exists", || cluster.etcdctl(&["get", "/service/test/sync"]).contains("leader").then_some(()));
    cluster.start(CLONE);
    assert_eq!(cluster.wait_for_exit(CLONE), Some(1));
    cluster.sql(ORIGINAL, "insert into t values (1)").expect("the primary is writable");
    cluster.kill_host(ORIGINAL);
    cluster.start(CLONE);
    wait_for_log(&cluster, CLONE, "has not caught up since it was cloned or restored");
    assert!(cluster.sql(CLONE, "insert into t values (2)").is_err());
}

/// The original keeps leading without the DCS, and its keys expire.
#[test]
#[ignore = "make test-all"]
fn a_clone_of_a_leader_in_failsafe_mode_is_refused() {
    let mut cluster = TestCluster::with_short_ttl(DcsKind::Etcd, 2);
    clone_the_leader(&mut cluster);
    cluster.start(ORIGINAL);
    cluster.wait_for_cluster(0);
    // The clone reads the same keys as it would then, from a namespace that the original does not use.
    let key = |name: &str| format!("/expired/test/{name}");
    let id = cluster.etcdctl(&["get", "--print-value-only", "/service/test/initialize"]);
    cluster.etcdctl(&["put", &key("initialize"), &id]);
    cluster.etcdctl(&["put", &key("failsafe"), &json!({"a": api_url(&cluster, ORIGINAL)}).to_string()]);
    let config = fs::read_to_string(cluster.config(CLONE)).expect("it was written");
    fs::write(cluster.config(CLONE), config + "namespace: /expired\n").expect("it is writable");
    cluster.start(CLONE);
    assert_eq!(cluster.wait_for_exit(CLONE), Some(1));
    assert!(cluster.log(CLONE).contains(REFUSED));
}

/// The data directory gets a new place, and so the agent a new ID, as it does in a reboot.
#[test]
#[ignore = "make test-all"]
fn after_a_reboot_an_agent_waits_for_its_lease_unless_it_was_shut_down() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    let mut data_dir = cluster.data_dir(ORIGINAL);
    let mut reboot = |cluster: &mut TestCluster| {
        let (config, moved) = (cluster.config(ORIGINAL), data_dir.with_added_extension("moved"));
        let text = fs::read_to_string(&config).expect("it was written");
        fs::write(&config, text.replace(&*data_dir.to_string_lossy(), &moved.to_string_lossy()))
            .expect("it is writable");
        fs::rename(&data_dir, &moved).expect("it is writable");
        data_dir = moved;
        cluster.start(ORIGINAL);
        cluster.wait_for_cluster(0);
        cluster.log(ORIGINAL).matches(WAITS).count()
    };
    cluster.start(ORIGINAL);
    cluster.wait_for_cluster(0);
    cluster.kill_host(ORIGINAL);
    assert_eq!(reboot(&mut cluster), 1);
    cluster.stop(ORIGINAL);
    assert_eq!(reboot(&mut cluster), 1);
    cluster.stop(ORIGINAL);
    assert!(!cluster.etcdctl(&["get", "/service/test/duplicates"]).contains("agent"));
}
