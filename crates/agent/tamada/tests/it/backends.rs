//! Whole clusters on each DCS other than etcd v3 and the embedded store. Each test is written once and runs on all.
//!
//! `make test` runs one failover and one cloned member on each real server, and `make test-all` the rest.

mod clients;
mod faults;
mod sessions;
mod with_patroni;

use serde_json::Value;

use crate::cluster::{TestCluster, Timing, wait};
use crate::dcs::{DcsKind, StartServer};
use crate::testbed::Testbed;

/// A leader may stall for several seconds, as it does on a busy machine.
const TIMING: Timing = Timing { ttl: 12, loop_wait: 1, retry_timeout: 4 };

/// Defines all tests for one server, in a module of that name. The attribute applies to those of `make test`.
macro_rules! on_server {
    ($(#[$failover:meta])? $name:ident: $start:ident::$function:ident) => {
        mod $name {
            const START: crate::dcs::StartServer = || Box::new(tamada_testing::servers::$start::$function());

            #[test]
            $(#[$failover])?
            fn a_replica_takes_over_from_a_lost_primary() {
                super::a_replica_takes_over_from_a_lost_primary(START);
            }

            #[test]
            #[ignore = "make test-all"]
            fn a_clone_is_refused_and_a_restarted_agent_is_not() {
                let cluster = super::configured(START, 2, super::TIMING);
                crate::duplicate_names::a_clone_is_refused_and_a_restarted_agent_is_not(cluster);
            }

            #[test]
            #[ignore = "make test-all"]
            fn an_agent_that_wakes_after_its_lease_leaves_the_name_to_the_clone() {
                let cluster = super::configured(START, 2, super::TIMING);
                crate::duplicate_names::an_agent_that_wakes_after_its_lease_leaves_the_name_to_the_clone(cluster);
            }

            #[test]
            #[ignore = "make test-all"]
            fn live_and_dead_members_are_removed() {
                crate::member_remove::live_and_dead_members_are_removed(super::configured(START, 3, super::TIMING));
            }

            on_server!(@ignored faults::a_killed_or_frozen_agent_leaves_one_writable_primary);
            on_server!(@ignored faults::the_cluster_recovers_from_each_fault_of_the_server);
            on_server!(@ignored with_patroni::patroni_and_tamada_take_over_from_each_other);
            on_server!(@ignored clients::the_router_and_tamadactl_follow_the_cluster);
            on_server!(@ignored clients::a_replica_address_is_on_one_replica);
        }
    };
    (@ignored $module:ident::$test:ident) => {
        #[test]
        #[ignore = "make test-all"]
        fn $test() {
            super::$module::$test(START);
        }
    };
}

on_server!(etcd2: Etcd2Server::start);
on_server!(consul: ConsulServer::start);
on_server!(zookeeper: ZooKeeperServer::start);
on_server!(#[ignore = "make test-all"] exhibitor: ExhibitorServer::start);
on_server!(kubernetes: KubernetesServer::start);
on_server!(#[ignore = "make test-all"] kubernetes_endpoints: KubernetesServer::start_with_endpoints);

/// A cluster that has not been started.
fn configured(server: StartServer, members: usize, timing: Timing) -> TestCluster {
    TestCluster::on(Testbed::loopback(), DcsKind::Server(server), members, timing)
}

/// The output of a `tamadactl` command that must succeed.
fn tamadactl(cluster: &TestCluster, arguments: &[&str]) -> String {
    let (output, code) = cluster.ctl(0, arguments);
    assert_eq!(code, Some(0), "{output}");
    output
}

/// Waits until the output of `list -f json` shows all members as running, with this leader.
fn wait_until_listed(cluster: &TestCluster, leader: usize, list: impl Fn() -> String) {
    wait("the DCS lists the leader and its replicas", || {
        let rows: Vec<Value> = serde_json::from_str(&list()).ok()?;
        let is_listed = |(index, row): (usize, &Value)| {
            let (role, state) = if index == leader { ("Leader", "running") } else { ("Replica", "streaming") };
            row["Member"] == cluster.members[index].name && row["Role"] == role && row["State"] == state
        };
        (rows.len() == cluster.members.len() && rows.iter().enumerate().all(is_listed)).then_some(())
    });
}

fn wait_until_tamadactl_lists(cluster: &TestCluster, leader: usize) {
    wait_until_listed(cluster, leader, || cluster.ctl(0, &["list", "-f", "json"]).0);
}

/// Writes a row and waits until the replica has it. Then kills the primary's host, and waits for the replica to take
/// over with that row.
fn fail_over(cluster: &mut TestCluster, from: usize, to: usize) {
    let table = format!("written_on_{}", cluster.members[from].name);
    cluster.sql(from, &format!("create table {table} as select 1 as n")).expect("the primary is writable");
    wait("the replica has the table", || cluster.sql(to, &format!("table {table}")).ok());
    cluster.kill_host(from);
    wait("the replica is writable", || cluster.sql(to, &format!("insert into {table} values (2)")).ok());
    assert_eq!(cluster.sql(to, &format!("select sum(n) from {table}")).as_deref(), Ok("3"));
}

fn a_replica_takes_over_from_a_lost_primary(server: StartServer) {
    let mut cluster = configured(server, 2, TIMING);
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    fail_over(&mut cluster, leader, 1 - leader);
    cluster.start(leader);
    assert_eq!(cluster.wait_for_cluster(1), 1 - leader);
    wait_until_tamadactl_lists(&cluster, 1 - leader);
}

#[test]
fn missing_kubernetes_credentials_fail_the_validation_only_inside_a_pod() {
    let cluster = TestCluster::new(DcsKind::Embedded { witnesses: 0 }, 1);
    cluster.write_configuration(0, "kubernetes: {labels: {application: tamada}, cacert: absent.crt}");
    let validate = |service_host: &str| {
        let mut command = cluster.command(&cluster.base.join("tamada"));
        command.env("KUBECONFIG", "absent").env("KUBERNETES_SERVICE_HOST", service_host);
        command.env("KUBERNETES_SERVICE_PORT", "1").arg("--validate-config").arg(cluster.config(0));
        let out = command.output().expect("the binary was copied");
        let text = String::from_utf8_lossy(&out.stderr);
        let line = text.lines().find(|line| line.contains("absent")).unwrap_or_else(|| panic!("{text}"));
        (out.status.code(), line.starts_with("WARNING: "))
    };
    assert_eq!([validate(""), validate("127.0.0.1")], [(Some(0), true), (Some(1), false)]);
}
