//! Member names: other clients that use one, renaming a member, and names with special characters.

use std::collections::BTreeMap;
use std::process::Stdio;

use serde_json::{Value, json};
use tamada_model::{FailoverRequest, HistoryEntry, KeyVersion, Lsn, MemberName, SyncState};
use tamada_wire::keys::{self, Entry};

use crate::cluster::{TestCluster, pg_bin, wait};
use crate::dcs::DcsKind;

/// a is the leader, and b its synchronous standby.
fn synchronous_pair(mut cluster: TestCluster, settings: &Value) -> TestCluster {
    cluster.write_configuration(1, "tags: {nofailover: true}");
    cluster.start_all();
    assert_eq!(cluster.wait_for_cluster(1), 0);
    cluster.configure(0, settings);
    wait_for_sync_standby(&cluster, "b");
    cluster
}

fn wait_for_sql(cluster: &TestCluster, sql: &str, expected: &str) {
    wait(&format!("{sql} returns {expected:?}"), || (cluster.sql(0, sql).ok()? == expected).then_some(()));
}

fn is_in_sync_key(cluster: &TestCluster) -> bool {
    cluster.listed("/sync").chain(cluster.listed("/quorum")).any(|index| index == 1)
}

fn wait_for_sync_standby(cluster: &TestCluster, name: &str) {
    wait_for_sql(cluster, "select application_name from pg_stat_replication where sync_state <> 'async'", name);
    wait("the standby is in /sync", || is_in_sync_key(cluster).then_some(()));
}

#[test]
#[ignore = "make test-all"]
fn a_standby_cluster_uses_the_plain_name_only_where_an_operator_lists_it() {
    let strict = json!({"synchronous_mode": true, "synchronous_mode_strict": true});
    let mut source = synchronous_pair(TestCluster::new(DcsKind::Etcd, 2), &strict);
    let mut south = TestCluster::new(DcsKind::Etcd, 2).following(source.members[0].postgres);
    south.start(1);
    let senders = "select string_agg(application_name || ' ' || sync_state, ', ' order by application_name) \
                   from pg_stat_replication where state = 'streaming'";
    wait_for_sql(&source, senders, "b sync, b@test async");

    // The source goes on listing its own b.
    source.kill_host(1);
    wait_for_sql(&source, senders, "b@test async");
    assert_eq!(source.sql(0, "show synchronous_standby_names").as_deref(), Ok("b"));

    let by_hand = json!({"parameters": {"synchronous_standby_names": "B"}});
    source.configure(0, &json!({"synchronous_mode": false, "postgresql": by_hand}));
    wait_for_sql(&source, senders, "b sync");
    source.sql(0, "create table t ()").expect("the standby cluster confirms commits");

    source.configure(
        0,
        &json!({"synchronous_mode": true, "postgresql": {"parameters": {"synchronous_standby_names": null}}}),
    );
    wait_for_sql(&source, senders, "b@test async");
}

#[test]
fn a_name_that_another_client_uses_is_reported_and_not_synchronous() {
    let strict = json!({"synchronous_mode": true, "synchronous_mode_strict": true});
    let cluster = synchronous_pair(TestCluster::new(DcsKind::Etcd, 2), &strict);
    let conninfo = format!("host=127.0.0.1 port={} user=replicator application_name=B", cluster.members[0].postgres);
    let mut command = cluster.command(&pg_bin().join("pg_receivewal"));
    command.args(["--synchronous", "-D", ".", "-d", &conninfo]).stderr(Stdio::null());
    let mut receiver = command.spawn().expect("pg_receivewal is installed");

    wait_for_sql(&cluster, "show synchronous_standby_names", "__patroni_strict_sync_replica_placeholder__");
    wait("b has left /sync", || (!is_in_sync_key(&cluster)).then_some(()));
    let member = format!("has the name of the member b (127.0.0.1, port {})", cluster.members[1].postgres);
    let (report, _) = cluster.ctl(0, &["doctor", "-f", "json"]);
    assert!(report.contains("connection-name-conflict") && report.contains(&member), "{report}");
    assert!(report.contains("connection from 127.0.0.1"), "{report}");
    let why = wait("why says that commits wait", || {
        Some(cluster.ctl(0, &["why"]).0).filter(|why| why.contains("commits wait, because there is no synchronous"))
    });
    assert!(why.contains(": connection-name-conflict") && why.contains(&member), "{why}");
    assert_eq!(cluster.log(0).matches("b cannot be a synchronous standby of this server").count(), 1);

    receiver.kill().expect("the process is a child of the test");
    receiver.wait().expect("the process is a child of the test");
    wait_for_sync_standby(&cluster, "b");
}

fn rename(cluster: &mut TestCluster, index: usize, name: &str) {
    cluster.stop(index);
    let file = std::fs::read_to_string(cluster.config(index)).expect("was written");
    let file = file.replacen(&format!("\nname: {}\n", cluster.members[index].name), &format!("\nname: {name}\n"), 1);
    std::fs::write(cluster.config(index), file).expect("the test directory is writable");
    cluster.start(index);
}

fn members_are_renamed_in_a_pause(kind: DcsKind, mode: &Value) {
    let settings = json!({"synchronous_mode": mode, "synchronous_mode_strict": true, "failsafe_mode": true});
    let mut cluster = synchronous_pair(TestCluster::new(kind, 2), &settings);
    let postmasters = [cluster.postmaster(0), cluster.postmaster(1)];
    assert_eq!(cluster.ctl(0, &["pause", "--wait"]).1, Some(0));
    rename(&mut cluster, 0, "first");
    wait("the renamed leader is listed", || {
        let listed: Value = serde_json::from_str(&cluster.get(0, "/cluster")?.1).ok()?;
        listed["members"].as_array()?.iter().any(|it| it["name"] == "first" && it["state"] == "running").then_some(())
    });
    // A resume that comes too early waits for the lock.
    assert_eq!(cluster.ctl(0, &["resume"]).1, Some(0));
    wait("the resume has arrived", || {
        (cluster.status(0)?["pause"] != true && cluster.status(1)?["pause"] != true).then_some(())
    });
    cluster.ctl(0, &["pause"]);
    wait("the pause has arrived", || {
        (cluster.status(0)?["pause"] == true && cluster.status(1)?["pause"] == true).then_some(())
    });
    wait("the renamed leader has the lock", || cluster.get(0, "/leader").filter(|(code, _)| *code == 200));
    rename(&mut cluster, 1, "second");
    wait_for_sync_standby(&cluster, "second");
    wait("the old member keys have expired", || {
        let listed: Value = serde_json::from_str(&cluster.get(0, "/cluster")?.1).ok()?;
        (listed["members"].as_array()?.len() == 2).then_some(())
    });
    assert_eq!(cluster.ctl(0, &["resume", "--wait"]).1, Some(0));

    cluster.sql(0, "create table t ()").expect("commits are acknowledged");
    wait_for_sql(&cluster, "select count(*) from pg_replication_slots where slot_name = 'a'", "0");
    wait("/failsafe has the new names", || {
        let members: BTreeMap<String, String> = serde_json::from_str(&cluster.get(0, "/failsafe")?.1).ok()?;
        members.keys().eq(["first", "second"]).then_some(())
    });
    assert_eq!([cluster.postmaster(0), cluster.postmaster(1)], postmasters);
    wait("the guard is armed", || (cluster.status(0)?["guard"] == "armed").then_some(()));
}

#[test]
#[ignore = "make test-all"]
fn members_are_renamed_in_a_pause_in_synchronous_mode() {
    members_are_renamed_in_a_pause(DcsKind::Etcd, &json!(true));
}

#[test]
#[ignore = "make test-all"]
fn members_are_renamed_in_a_pause_with_quorum_commit_on_the_embedded_store() {
    members_are_renamed_in_a_pause(DcsKind::Embedded { witnesses: 1 }, &json!("quorum"));
}

#[test]
fn every_name_is_read_back_from_the_dcs_keys() {
    for text in tamada_testing::odd_names(1).take(3000) {
        let name = MemberName::new(&text);
        let (leader, candidate) = (Some(name.clone()), Some(name.clone()));
        let sync = SyncState { leader: leader.clone(), standbys: vec![name.clone()], ..SyncState::default() };
        let request = FailoverRequest { leader: leader.clone(), candidate, ..Default::default() };
        let at = Some("2026-01-01T00:00:00+00:00".to_owned());
        let history =
            [HistoryEntry { timeline: 1, lsn: Lsn::new(1), reason: String::new(), loss: None, at, new_leader: leader }];
        let failsafe = BTreeMap::from([(name.clone(), "http://a/patroni".to_owned())]);
        let values = [
            (keys::member_key(&name), "{}".to_owned()),
            (keys::LEADER.to_owned(), text.clone()),
            (keys::SYNC.to_owned(), keys::sync_json(&sync)),
            (keys::FAILOVER.to_owned(), keys::failover_json(&request)),
            (keys::HISTORY.to_owned(), keys::history_json(&history)),
            (keys::FAILSAFE.to_owned(), Value::Object(keys::failsafe_document(&failsafe)).to_string()),
        ];
        let cluster = keys::parse_cluster(values.iter().map(|(key, value)| Entry {
            key,
            value: value.as_bytes(),
            version: KeyVersion::new("1"),
            session: None,
        }));
        assert!(cluster.leader_member().is_some() && cluster.leader_name() == Some(&name), "{text:?}");
        assert_eq!(cluster.sync.map(|key| key.value), Some(sync), "{text:?}");
        assert_eq!(cluster.failover.map(|key| key.value), Some(request), "{text:?}");
        assert_eq!(cluster.history.map(|key| key.value), Some(history.into()), "{text:?}");
        assert_eq!(cluster.failsafe, Some(failsafe), "{text:?}");

        // Prometheus escapes a label as JSON does, except for control characters other than the newline.
        let label = format!("\"{}\"", tamada_wire::rest::escape_label(&text).replace('\t', "\\t"));
        assert_eq!(serde_json::from_str::<String>(&label).ok().as_ref(), Some(&text));
    }
}
