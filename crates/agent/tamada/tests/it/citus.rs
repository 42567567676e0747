//! Citus formations. The tests use a stand-in extension, or real Citus if `TAMADA_TEST_CITUS_BIN` names its PostgreSQL's
//! programs.

mod formation;
mod from_init;
mod silent_group;
mod stand_in;

use std::fs;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::{TestCluster, Timing, clock, pg_bin, signal, wait};
use crate::dcs::{DcsKind, StartServer};
use crate::fast_failover::{LONG_TTL, isolate};
use crate::router::{Ports, Standalone};
use crate::testbed::Testbed;
use crate::testbed::namespaces::with_machines;
use formation::Formation;

const EMBEDDED: DcsKind = DcsKind::Embedded { witnesses: 0 };
const INSERT: &str = "insert into t values (-1)";
const PAUSED: &str = "writes to Citus group 1 are paused";
const SWITCHED: &str = "Successfully switched over";

/// No lease and no pause ends by itself while a test waits.
fn start(dcs: DcsKind, groups: &[u32]) -> Formation {
    let timing = Timing { loop_wait: 1, ..LONG_TTL };
    Formation::start(TestCluster::on(Testbed::loopback(), dcs, groups.len(), timing), groups)
}

fn wait_for_primary(cluster: &TestCluster, member: usize) {
    wait("the member is the primary", || cluster.get(member, "/primary").filter(|(code, _)| *code == 200));
}

/// Returns when the leader waits for the coordinator. It refuses the request until the candidate is a quorum standby.
fn begin_switchover(formation: &Formation, from: usize, to: usize) {
    let mut response = formation.cluster.start_switchover(from, to);
    wait("the leader waits for the coordinator", || {
        if response.try_recv().is_ok() {
            response = formation.cluster.start_switchover(from, to);
        }
        formation.cause(from).find("for the Citus coordinator to pause")
    });
}

fn switch_the_worker_over(formation: &Formation) {
    formation.without_client_errors(|| drop(formation.ctl("switchover --group 1 --candidate c --force", SWITCHED)));
    formation.wait_for_nodes(&[0, 2], &[1]);
}

#[test]
fn a_workers_planned_stops_pause_writes_and_every_pause_ends() {
    let mut formation = start(EMBEDDED, &[0, 1, 1]);
    assert_eq!(formation.sql(2, "select authinfo from pg_dist_authinfo").unwrap(), "password=x");
    switch_the_worker_over(&formation);
    formation.without_client_errors(|| drop(formation.ctl("restart test c --force", "Success: restart on member c")));
    formation.wait_for_nodes(&[0, 2], &[1]);

    // Only the leader can begin a pause.
    formation.pause(1, 600);
    formation.sql(0, INSERT).unwrap();
    assert_eq!(formation.cluster.post(0, "/citus", r#"{"type": "x"}"#).unwrap().0, 400);

    // PostgreSQL ends a pause whose agent is frozen.
    let began = clock();
    formation.pause(2, 2);
    formation.cluster.freeze_agent(0);
    formation.sql(0, INSERT).unwrap();
    assert!(began.elapsed() >= Duration::from_secs(2), "the insert was not paused");
    formation.cluster.thaw_agent(0);

    // The agent ends a pause whose worker has died.
    wait("the earlier pause has ended", || (!formation.cause(0).contains(PAUSED)).then_some(()));
    formation.pause(2, 4);
    assert!(formation.cause(0).contains(PAUSED), "{}", formation.cause(0));
    formation.cluster.kill_host(2);
    assert!(formation.sql(0, INSERT).unwrap_err().contains("connection"));
    wait("the agent has ended it", || formation.cluster.log(0).find("has reported no primary within 4"));
}

fn renumber(cluster: &TestCluster, member: usize, from: u32, to: u32) {
    let text = fs::read_to_string(cluster.config(member)).unwrap();
    fs::write(cluster.config(member), text.replace(&format!("group: {from},"), &format!("group: {to},"))).unwrap();
}

/// The member's data is group 1's.
fn refuse_in_group(cluster: &mut TestCluster, member: usize, group: u32, has_voter: bool) {
    const REFUSAL: &str = "belongs to Citus group 1";
    cluster.stop(member);
    renumber(cluster, member, 1, group);
    let control_file = cluster.data_dir(member).join("global/pg_control");
    let before = fs::read(&control_file).unwrap();
    let earlier = cluster.log(member).matches(REFUSAL).count();
    cluster.start(member);
    wait("the data is refused", || (cluster.log(member).matches(REFUSAL).count() > earlier).then_some(()));
    assert!(fs::read(&control_file).unwrap() == before);
    let (why, _) = cluster.ctl(member, &["why"]);
    assert!(why.contains(REFUSAL) && why.contains("[system-id-mismatch]"), "{why}");
    if has_voter {
        let (voters, _) = cluster.ctl(0, &["store", "status"]);
        assert!(voters.contains("Leader") && !voters.contains("unreachable"), "{voters}");
        cluster.stop(member);
    } else {
        assert_eq!(cluster.wait_for_exit(member), Some(1));
    }
}

#[test]
#[ignore = "make test-all"]
fn refused_data_returns_to_its_group_or_founds_one_at_the_operators_word() {
    let mut formation = Formation::start(TestCluster::new(EMBEDDED, 3), &[0, 1, 1]);
    refuse_in_group(&mut formation.cluster, 1, 0, true);
    assert!(formation.cluster.log(1).contains("move the directory away to clone group 0's leader"));
    let why = formation.ctl("why --group 0", "the leader is a");
    assert!(!why.contains("\nb:"), "{why}");
    assert_eq!(formation.sql(0, "select count(*) from pg_replication_slots").unwrap(), "0");
    renumber(&formation.cluster, 1, 0, 1);
    formation.cluster.start(1);
    formation.wait_for_nodes(&[0, 2], &[1]);

    refuse_in_group(&mut formation.cluster, 1, 2, true);
    fs::write(formation.cluster.data_dir(1).join("tamada.citus-group"), "2\n").unwrap();
    formation.cluster.start(1);
    wait_for_primary(&formation.cluster, 1);
}

#[test]
#[ignore = "make test-all"]
fn a_plain_cluster_becomes_a_group() {
    let mut formation = start(DcsKind::Etcd, &[0, 1]);
    let cluster = &mut formation.cluster;
    cluster.stop(1);
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    let text = fs::read_to_string(cluster.config(1)).unwrap();
    fs::write(cluster.config(1), text.replace("citus: {group: 1, database: shop}", "")).unwrap();
    cluster.start(1);
    wait_for_primary(cluster, 1);
    cluster.stop(1);
    fs::write(cluster.config(1), text).unwrap();
    renumber(cluster, 1, 1, 2);
    cluster.start(1);
    wait("Citus is set up in the adopted data", || formation.sql(1, "select from pg_dist_node").ok());
    formation.ctl("why --group 2", "the leader is b");
}

#[test]
#[ignore = "make test-all"]
fn a_hung_coordinator_delays_no_failover() {
    // A request to the coordinator would outlast the test.
    let timing = Timing { ttl: 600, loop_wait: 1, retry_timeout: 200 };
    let mut formation = Formation::start(TestCluster::on(Testbed::loopback(), DcsKind::Etcd, 3, timing), &[0, 1, 1]);
    let cluster = &formation.cluster;
    cluster.freeze_agent(0);
    formation.ctl("failover --group 1 --candidate c --force", "Successfully failed over");

    // A planned stop waits for the coordinator, but not once its server is gone.
    begin_switchover(&formation, 2, 1);
    cluster.kill_postgres(2);
    wait("c waits no longer", || (!formation.cause(2).contains("to pause")).then_some(()));
    let is_writable = |member: &usize| formation.sql(*member, "select txid_current()").is_ok();
    let primary = wait("the worker has a primary", || (1..3).find(is_writable));

    // The coordinator now finds requests that are obsolete.
    cluster.thaw_agent(0);
    formation.wait_for_nodes(&[0, primary], &[3 - primary]);
    formation.sql(0, INSERT).unwrap();

    refuse_in_group(&mut formation.cluster, 3 - primary, 2, false);
}

#[test]
#[ignore = "make test-all"]
fn a_switchover_goes_on_without_a_hung_coordinator() {
    let formation = start(DcsKind::Etcd, &[0, 1, 1]);
    formation.cluster.freeze_agent(0);
    begin_switchover(&formation, 1, 2);
    wait_for_primary(&formation.cluster, 2);
    assert!(formation.cluster.log(1).contains("stopping without a pause"));
    formation.ctl("doctor --group 1", "citus-coordinator-unreachable");
    formation.cluster.thaw_agent(0);
    formation.wait_for_nodes(&[0, 2], &[1]);
}

#[test]
#[ignore = "make test-all"]
fn the_table_follows_the_loss_of_both_primaries_during_a_pause() {
    let mut formation = Formation::start(TestCluster::new(DcsKind::Etcd, 4), &[0, 0, 1, 1]);
    formation.pause(2, 600);
    formation.cluster.kill_host(0);
    formation.cluster.kill_host(2);
    formation.wait_for_nodes(&[1, 3], &[]);
    formation.sql(1, INSERT).unwrap();
    formation.cluster.start(0);
    formation.cluster.start(2);
    formation.wait_for_nodes(&[1, 3], &[0, 2]);
    formation.sql(1, "select citus_remove_node(nodename, nodeport) from pg_dist_node where noderole = 'secondary' and groupid = 1").unwrap();
    formation.wait_for_nodes(&[1, 3], &[0, 2]);
}

#[test]
#[ignore = "make test-all"]
fn one_worker_does_not_hold_up_another() {
    let mut formation = start(DcsKind::Etcd, &[0, 1, 1, 2, 2]);
    // The pause outlasts both the member's and the command's wait for an ordinary switchover.
    formation.pause(1, 45);
    let (output, _) = formation.cluster.ctl(0, &["switchover", "--group", "2", "--candidate", "e", "--force"]);
    assert!(output.contains(SWITCHED), "{output}");
    formation.wait_for_nodes(&[0, 1, 4], &[2, 3]);
    formation.ctl("switchover --group 2 --candidate d --force", SWITCHED);
    formation.wait_for_nodes(&[0, 1, 3], &[2, 4]);

    formation.pause(1, 600);
    formation.ctl("failover --group 2 --candidate e --force", "Successfully failed over");
    formation.wait_for_nodes(&[0, 1, 4], &[2, 3]);
    assert!(formation.cluster.log(0).contains("another group's new primary must be registered"));

    // The script's own write would wait for the pause, if that came first.
    let script =
        format!("{}/psql -d '{}' -c '{INSERT}; delete from t where n = -1'", pg_bin().display(), formation.conninfo(0));
    let file = fs::read_to_string(formation.cluster.config(1)).unwrap();
    fs::write(formation.cluster.config(1), file.replace("  pgpass:", &format!("  before_stop: {script}\n  pgpass:")))
        .unwrap();
    formation.cluster.post(1, "/reload", "");
    formation.without_client_errors(|| {
        signal(formation.cluster.members[1].agent_pid().unwrap(), Signal::TERM);
        formation.ctl("restart test e --force", "Success: restart on member e");
        formation.wait_for_nodes(&[0, 2, 4], &[3]);
    });
    formation.cluster.wait_for_exit(1);
    assert_eq!(formation.cluster.log(1).matches("-1'` exited with 0").count(), 1);
}

/// On separate hosts, the workers' requests also depend on `allowlist_include_members`.
#[test]
#[ignore = "make test-all"]
fn a_fast_failover_of_a_worker_ends_the_queries_that_hang_on_it() {
    with_machines(|| {
        let formation =
            Formation::start(TestCluster::on(Testbed::separate_machines(5), EMBEDDED, 3, LONG_TTL), &[0, 1, 1]);
        switch_the_worker_over(&formation);
        formation.cluster.configure(2, &json!({"fast_failover": true}));
        formation.ctl("doctor --group 1", "fast failover is in force");
        isolate(&formation.cluster, 2, 4);
        formation.sql(0, INSERT).unwrap_err();
        formation.wait_for_nodes(&[0, 1], &[]);
        formation.sql(0, INSERT).unwrap();
    });
}

#[test]
#[ignore = "make test-all"]
fn the_tools_know_the_formation() {
    let formation = Formation::start(TestCluster::new(EMBEDDED, 3), &[0, 1, 1]);
    let cluster = &formation.cluster;
    let why: Value = serde_json::from_str(&formation.ctl("why -f json", "groups")).unwrap();
    assert_eq!(json!([why["groups"][0]["leader"], why["groups"][1]["leader"]]), json!(["a", "b"]));
    assert!(!formation.ctl("why test c", "Cluster test, group 1: the leader is b").contains("group 0"));
    wait("no member has a finding", || (0..3).all(|member| !formation.cause(member).contains("Citus")).then_some(()));
    let doctor = formation.ctl("doctor", "cluster test, group 1");
    assert!(doctor.contains("cluster test, group 0") && !doctor.contains("citus-"), "{doctor}");
    assert!(!formation.ctl("list", "| Group |").contains("Pending restart"));
    for path in ["/tamada/pitr", "/tamada/upgrade"] {
        let (code, body) = cluster.post(1, path, r#"{"action": "start"}"#).unwrap();
        assert!(code == 409 && body.contains("Citus group"), "{code} {body}");
    }

    let ports = Ports::new();
    let _router = Standalone::start(cluster, &ports, "citus: {group: 1}", "");
    ports.wait_for_routes(cluster, "/read-write", &[1]);

    for slot in ["citus_shard_move_slot_1_10_1", "unknown"] {
        formation.sql(1, &format!("select pg_create_logical_replication_slot('{slot}', 'pgoutput')")).unwrap();
    }
    let slots = || formation.sql(1, "select slot_name from pg_replication_slots where plugin is not null").ok();
    let left = wait("the unknown slot is dropped", || slots().filter(|slots| !slots.contains("unknown")));
    assert_eq!(left, "citus_shard_move_slot_1_10_1");

    formation.ctl("member remove test c --group 1 --force", "Success");
    formation.wait_for_nodes(&[0, 1], &[]);
}

#[test]
#[ignore = "make test-all"]
fn a_formation_works_on_etcd_v2_consul_and_zookeeper() {
    use tamada_testing::servers::{ConsulServer, Etcd2Server, ZooKeeperServer};
    let servers: [StartServer; 3] =
        [|| Box::new(Etcd2Server::start()), || Box::new(ConsulServer::start()), || Box::new(ZooKeeperServer::start())];
    for server in servers {
        switch_the_worker_over(&Formation::start(TestCluster::new(DcsKind::Server(server), 3), &[0, 1, 1]));
    }
}
