//! Patroni and Tamada members in one cluster, as during a member-by-member migration.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::{TestCluster, Timing, clock, wait};
use crate::dcs::DcsKind;
use crate::router::{Ports, Standalone};
use crate::testbed::Testbed;

/// The smallest values that Patroni accepts.
pub const TIMING: Timing = Timing { ttl: 20, loop_wait: 1, retry_timeout: 3 };

/// Patroni reads the same configuration file, but has no `run` subcommand.
pub fn start_patroni(cluster: &mut TestCluster, index: usize, packages: &OsStr) {
    let arguments = ["-c", "PYTHONPATH=$0 exec python3 -m patroni \"$2\""].map(OsStr::new);
    cluster.start_program(index, Path::new("/bin/sh"), &[arguments[0], arguments[1], packages]);
}

/// In failsafe mode, the leader survives a DCS outage without a failed write.
fn survives_a_dcs_outage(cluster: &mut TestCluster, leader: usize) {
    cluster.wait_for_failsafe_mode();
    let postmaster = cluster.postmaster(leader);
    cluster.dcs.kill();
    let gone = clock();
    while gone.elapsed() < cluster.ttl() + Duration::from_secs(1) {
        cluster.sql(leader, "insert into t values (1)").expect("not one write fails");
    }
    cluster.start_dcs();
    // A Patroni member stays in failsafe mode for a whole ttl, and refuses a switchover until then.
    let is_over = |index| cluster.status(index).is_some_and(|status| status["failsafe_mode_is_active"] != true);
    wait("failsafe mode has ended on all members", || (0..3).all(is_over).then_some(()));
    assert_eq!(cluster.wait_for_cluster(2), leader);
    assert_eq!(cluster.postmaster(leader), postmaster);
}

const TAMADA: usize = 0;
const PATRONI: usize = 1;

fn packages() -> Option<OsString> {
    let packages = std::env::var_os("TAMADA_TEST_PATRONI");
    if packages.is_none() {
        tamada_testing::skip("needs Patroni, which `make test-all` and `make chaos` install");
    }
    packages
}

/// Two Tamada members, of which the first is the leader, and one Patroni member.
fn mixed_cluster(packages: &OsStr) -> TestCluster {
    let mut cluster = TestCluster::on(Testbed::loopback(), DcsKind::Etcd, 3, TIMING);
    cluster.start(TAMADA);
    cluster.wait_for_cluster(0);
    start_patroni(&mut cluster, PATRONI, packages);
    cluster.start(2);
    cluster.wait_for_cluster(2);
    cluster.sql(TAMADA, "create table t (n int)").expect("the primary is writable");
    cluster
}

fn switch_over_to_patroni(cluster: &TestCluster) {
    let (output, code) = cluster.ctl(TAMADA, &["switchover", "--candidate", "b", "--force"]);
    assert_eq!(code, Some(0), "{output}");
    assert_eq!(cluster.wait_for_cluster(2), PATRONI);
}

#[test]
#[ignore = "make test-all"]
fn failsafe_and_failover_work_between_patroni_and_tamada() {
    let Some(packages) = packages() else { return };
    let mut cluster = mixed_cluster(&packages);
    cluster.configure(TAMADA, &json!({"failsafe_mode": true}));
    survives_a_dcs_outage(&mut cluster, TAMADA);

    let ports = Ports::new();
    let _router = Standalone::start(&cluster, &ports, "", "");
    ports.wait_for_routes(&cluster, "/read-only", &[PATRONI, 2]);
    switch_over_to_patroni(&cluster);
    survives_a_dcs_outage(&mut cluster, PATRONI);
    ports.wait_for_routes(&cluster, "/read-write", &[PATRONI]);

    cluster.kill_host(PATRONI);
    let next = wait("a Tamada member is promoted", || cluster.leader().filter(|index| *index != PATRONI));
    assert_eq!(cluster.wait_for_cluster(0), next);
    cluster.sql(next, "insert into t values (2)").expect("the new primary is writable");
    start_patroni(&mut cluster, PATRONI, &packages);
    assert_eq!(cluster.wait_for_cluster(2), next);
    wait("the Patroni member follows", || (cluster.sql(PATRONI, "select max(n) from t").ok()? == "2").then_some(()));
}

/// Each implementation reads the `/sync` key that the other wrote, and is elected according to it.
fn synchronous_failover_between_both(mode: &Value, listed_at: &str) {
    let Some(packages) = packages() else { return };
    let mut cluster = mixed_cluster(&packages);
    cluster.configure(TAMADA, mode);
    let writes = |cluster: &TestCluster, leader| {
        wait("both standbys are synchronous", || (cluster.listed(listed_at).count() == 2).then_some(()));
        cluster.sql(leader, "insert into t values (1)").expect("commits are acknowledged");
    };
    writes(&cluster, TAMADA);
    switch_over_to_patroni(&cluster);
    writes(&cluster, PATRONI);

    cluster.kill_host(PATRONI);
    let next = wait("a Tamada member is promoted", || cluster.leader().filter(|index| *index != PATRONI));
    start_patroni(&mut cluster, PATRONI, &packages);
    assert_eq!(cluster.wait_for_cluster(2), next);
    writes(&cluster, next);

    cluster.kill_host(next);
    let last = wait("the remaining Patroni and Tamada members elect a leader", || {
        cluster.leader().filter(|index| *index != next)
    });
    wait("it is writable", || cluster.sql(last, "insert into t values (2)").ok());
    assert_eq!(cluster.sql(last, "select count(*) from t where n = 1").as_deref(), Ok("3"));
}

#[test]
#[ignore = "make test-all"]
fn synchronous_mode_works_between_patroni_and_tamada() {
    synchronous_failover_between_both(&json!({"synchronous_mode": true, "synchronous_node_count": 2}), "/sync");
}

#[test]
#[ignore = "make test-all"]
fn quorum_commit_works_between_patroni_and_tamada() {
    synchronous_failover_between_both(&json!({"synchronous_mode": "quorum"}), "/quorum");
}
