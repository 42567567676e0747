//! `fast_failover` under write load. The `ttl` is longer than a test waits, so only a takeover can replace a primary.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::task::JoinHandle;
use tokio_postgres::NoTls;

use crate::cluster::{TestCluster, Timing, clock, poll_for, wait};
use crate::dcs::DcsKind;
use crate::router::{Ports, Standalone};
use crate::testbed::Testbed;
use crate::testbed::cable::Impairment;
use crate::testbed::namespaces::with_machines;
use crate::testbed::pgbouncer::{Load, PASSWORD, PgBouncer};

pub const LONG_TTL: Timing = Timing { ttl: 600, loop_wait: 2, retry_timeout: 10 };
const THREE_VOTERS: DcsKind = DcsKind::Embedded { witnesses: 0 };
const WITH_WITNESS: DcsKind = DcsKind::Embedded { witnesses: 1 };

/// Returns the primary.
pub fn enable(cluster: &TestCluster, mode: &str) -> usize {
    let replicas = cluster.members.len() - 1;
    let primary = cluster.wait_for_cluster(replicas);
    let parameters = json!({"max_standby_streaming_delay": -1});
    let settings = json!({"synchronous_mode": mode, "fast_failover": true, "postgresql": {"parameters": parameters}});
    cluster.configure(primary, &settings);
    let (path, count) = if mode == "quorum" { ("/quorum", replicas) } else { ("/sync", 1) };
    wait("the standbys are synchronous", || (cluster.listed(path).count() == count).then_some(()));
    wait("it is in force", || cluster.ctl(primary, &["doctor"]).0.find("fast failover is in force"));
    primary
}

/// Cuts the member off from the hosts before `end`.
pub fn isolate(cluster: &TestCluster, member: usize, end: usize) {
    for other in (0..end).filter(|other| *other != member) {
        cluster.testbed.cut(member, other);
        cluster.testbed.cut(other, member);
    }
}

pub fn successor(cluster: &TestCluster, old: usize) -> usize {
    let is_primary =
        |member: &usize| *member != old && cluster.get(*member, "/primary").is_some_and(|(code, _)| code == 200);
    wait("another member is the primary", || (0..cluster.members.len()).find(is_primary))
}

fn start_on(testbed: Testbed, dcs: DcsKind, members: usize, mode: &str) -> (TestCluster, usize) {
    let mut cluster = TestCluster::on(testbed, dcs, members, LONG_TTL);
    cluster.start_all();
    let primary = enable(&cluster, mode);
    cluster.sql(primary, "create table t (n bigint); create table locked ()").unwrap();
    (cluster, primary)
}

fn start(dcs: DcsKind, members: usize, mode: &str) -> (TestCluster, usize) {
    start_on(Testbed::separate_machines(members + 2), dcs, members, mode)
}

fn direct(cluster: &TestCluster, member: usize) -> String {
    format!("host={} port={} user=postgres", cluster.testbed.address(member), cluster.members[member].postgres)
}

async fn connect(to: &str) -> Option<tokio_postgres::Client> {
    let (client, connection) = tokio_postgres::connect(to, NoTls).await.ok()?;
    tokio::spawn(connection);
    Some(client)
}

/// A client without any timeout.
struct Writer {
    commits: Arc<Mutex<Vec<(u64, Instant)>>>,
    task: JoinHandle<()>,
}

impl Writer {
    fn start(cluster: &TestCluster, to: String) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let commits = Arc::new(Mutex::new(Vec::new()));
        let record = commits.clone();
        let task = cluster.client_machine().start(async move {
            let mut session: Option<tokio_postgres::Client> = None;
            loop {
                let row = NEXT.fetch_add(1, Ordering::Relaxed);
                match &session {
                    Some(client) if client.batch_execute(&format!("insert into t values ({row})")).await.is_ok() => {
                        record.lock().unwrap().push((row, clock()));
                    }
                    Some(_) | None => session = connect(&to).await,
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        let writer = Self { commits, task };
        writer.wait_for_commits();
        writer
    }

    fn wait_for_commits(&self) {
        let wanted = self.commits.lock().unwrap().len() + 10;
        wait("commits are acknowledged", || (self.commits.lock().unwrap().len() >= wanted).then_some(()));
    }

    fn assert_nothing_is_lost(self, cluster: &TestCluster, primary: usize) {
        self.task.abort();
        let commits = self.commits.lock().unwrap().clone();
        eprintln!("longest gap: {:?}", commits.windows(2).map(|two| two[1].1 - two[0].1).max());
        let rows = cluster.sql(primary, "select n from t").unwrap();
        let rows: BTreeSet<u64> = rows.lines().map(|row| row.parse().unwrap()).collect();
        assert_eq!(commits.iter().find(|(row, _)| !rows.contains(row)), None);
    }
}

/// A client of PgBouncer on the router must follow, while another one still reaches the former primary.
fn replace_primary(cluster: &TestCluster, old: usize) {
    replace_primary_cut_from(cluster, old, cluster.client_host());
}

fn replace_primary_cut_from(cluster: &TestCluster, old: usize, end: usize) {
    let ports = Ports::new();
    let _router = Standalone::start(cluster, &ports, "", "hold_timeout: 120");
    cluster.client_machine().enter_network();
    let pgbouncer = PgBouncer::start(cluster, ports.read_write, Load::SETTINGS);
    let (host, port) = (cluster.testbed.address(cluster.client_host()), pgbouncer.port);
    let pooled =
        Writer::start(cluster, format!("host={host} port={port} dbname=app user=postgres password={PASSWORD}"));
    let pinned = Writer::start(cluster, direct(cluster, old));
    isolate(cluster, old, end);
    let new = successor(cluster, old);
    pooled.wait_for_commits();
    cluster.testbed.heal_network();
    wait("the former primary streams", || {
        cluster.status(old).filter(|status| status["replication_state"] == "streaming")
    });
    pooled.assert_nothing_is_lost(cluster, new);
    pinned.assert_nothing_is_lost(cluster, new);
}

fn fails_over(dcs: DcsKind, members: usize, mode: &str) {
    with_machines(|| {
        let (cluster, primary) = start(dcs, members, mode);
        replace_primary(&cluster, primary);
    });
}

#[test]
#[ignore = "make test-all"]
fn three_members_on_the_embedded_store() {
    fails_over(THREE_VOTERS, 3, "quorum");
}

#[test]
#[ignore = "make test-all"]
fn two_members_and_a_witness() {
    fails_over(WITH_WITNESS, 2, "on");
}

#[test]
#[ignore = "make test-all"]
fn three_members_on_etcd() {
    fails_over(DcsKind::Etcd, 3, "on");
}

#[test]
#[ignore = "make test-all"]
fn two_members_on_etcd() {
    fails_over(DcsKind::Etcd, 2, "quorum");
}

/// `offset` is the distance from the primary's host to that of etcd's leader.
fn fails_over_with_an_etcd_node(offset: usize) {
    with_machines(|| {
        let (cluster, primary) = start(DcsKind::EtcdOnMembers, 3, "quorum");
        let host = format!("{}:", cluster.testbed.address((primary + offset) % 3));
        wait("etcd's leader has moved", || {
            let status = cluster.etcdctl(&["endpoint", "status"]);
            let fields: Vec<_> = status.lines().find(|line| line.starts_with(&host))?.split(", ").collect();
            let [_, id, _, _, is_leader, ..] = fields[..] else { panic!("{status}") };
            cluster.etcdctl(&["move-leader", id]);
            (is_leader == "true").then_some(())
        });
        replace_primary_cut_from(&cluster, primary, cluster.client_host() + 1);
    });
}

#[test]
#[ignore = "make test-all"]
fn the_lost_host_runs_the_leader_of_etcd() {
    fails_over_with_an_etcd_node(0);
}

#[test]
#[ignore = "make test-all"]
fn the_lost_host_runs_a_follower_of_etcd() {
    fails_over_with_an_etcd_node(1);
}

#[test]
#[ignore = "make test-all"]
fn doctor_waits_for_a_switchover_and_names_a_lost_host_once() {
    with_machines(|| {
        let (cluster, old) = start(THREE_VOTERS, 3, "quorum");
        let other = (old + 1) % 3;
        let (reply, _) = cluster.ctl(old, &["switchover", "--force"]);
        assert!(reply.contains("Successfully"), "{reply}");
        let (findings, _) = cluster.ctl(other, &["doctor"]);
        assert!(findings.contains("every member is running"), "{findings}");
        isolate(&cluster, old, cluster.client_host() + 1);
        let findings =
            wait("the loss", || Some(cluster.ctl(other, &["doctor"]).0).filter(|it| it.contains("no member reaches")));
        eprintln!("{findings}");
        assert!(!findings.contains("peer-unreachable") && !findings.contains("login-fails"), "{findings}");
    });
}

#[test]
#[ignore = "make test-all"]
fn queries_that_block_replay_on_all_standbys_are_ended() {
    fails_over_with_blocked_replay("quorum");
}

#[test]
#[ignore = "make test-all"]
fn queries_are_ended_on_a_standby_that_was_not_synchronous() {
    fails_over_with_blocked_replay("on");
}

/// In strict mode, the successor acknowledges nothing until the other standby streams.
fn fails_over_with_blocked_replay(mode: &str) {
    with_machines(|| {
        let (cluster, primary) = start(THREE_VOTERS, 3, mode);
        cluster.configure(primary, &json!({"synchronous_mode_strict": true}));
        enable(&cluster, mode);
        let waits_in = |member, event: &str| {
            let query = format!("select 1 from pg_stat_activity where wait_event = '{event}'");
            wait(event, || cluster.sql(member, &query).ok().filter(|rows| rows == "1"));
        };
        let standbys = [(primary + 1) % 3, (primary + 2) % 3];
        for standby in standbys {
            wait("the table is replayed", || cluster.sql(standby, "table locked").ok());
            let to = direct(&cluster, standby);
            cluster.client_machine().start(async move {
                let _ = connect(&to).await.unwrap().batch_execute("begin; table locked; select pg_sleep(600)").await;
            });
            waits_in(standby, "PgSleep");
        }
        cluster.sql(primary, "drop table locked").unwrap();
        standbys.into_iter().for_each(|standby| waits_in(standby, "relation"));
        replace_primary(&cluster, primary);
    });
}

/// One standby loses the primary, and marks `sync`. The primary cancels that.
#[test]
fn a_false_alarm_keeps_the_primary_and_a_real_failure_follows() {
    with_machines(|| {
        let (cluster, primary) = start(DcsKind::Etcd, 3, "quorum");
        let (standby, postmaster) = ((primary + 1) % 3, cluster.postmaster(primary));
        let writer = Writer::start(&cluster, direct(&cluster, primary));
        cluster.testbed.cut(standby, primary);
        wait("the alarm", || cluster.log(standby).find("does not answer on the ports"));
        (0..10).for_each(|_| writer.wait_for_commits());
        cluster.testbed.heal_network();
        assert_eq!((enable(&cluster, "quorum"), cluster.postmaster(primary)), (primary, postmaster));
        writer.assert_nothing_is_lost(&cluster, primary);
        replace_primary(&cluster, primary);
    });
}

#[test]
#[ignore = "make test-all"]
fn packet_loss_and_frozen_or_restarted_agents_raise_no_alarm() {
    with_machines(|| {
        let Ok(testbed) = Testbed::with_impairments(4) else {
            return tamada_testing::skip("cannot create TAP devices");
        };
        let (mut cluster, primary) = start_on(testbed, WITH_WITNESS, 2, "quorum");
        let stays_quiet = |cluster: &TestCluster| {
            let alarm = || (0..2).find(|member| cluster.log(*member).contains("on the ports of its REST API"));
            assert_eq!(poll_for(Duration::from_secs(3), alarm), None);
        };
        cluster.testbed.impair(primary, Impairment { delay: Duration::from_millis(2), loss: 0.05, ..Impairment::NONE });
        for member in [1 - primary, primary] {
            cluster.freeze_agent(member);
            stays_quiet(&cluster);
            cluster.thaw_agent(member);
        }
        cluster.kill_agent(primary);
        stays_quiet(&cluster);
        cluster.start(primary);
        stays_quiet(&cluster);
        assert_eq!(cluster.wait_for_cluster(1), primary);
    });
}
