//! Settings of PostgreSQL and of the DCS that the guarantees assume, and a host without an agent that has a virtual IP.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use serde_json::{Value, json};
use tamada_testing::servers::{ConsulServer, DcsServer};

use super::Conditions;
use crate::cluster::{TestCluster, Timing, wait};
use crate::dcs::DcsKind;
use crate::init::hosts::Hosts;
use crate::testbed::namespaces::with_machines;
use crate::vip;

const TIMING: Timing = Timing { ttl: 30, loop_wait: 1, retry_timeout: 10 };

fn etcd_status(cluster: &TestCluster) -> Value {
    let statuses: Value = serde_json::from_str(&cluster.etcdctl(&["endpoint", "status", "-w", "json"])).unwrap();
    statuses[0]["Status"].clone()
}

fn wait_for_doctor(cluster: &TestCluster, text: &str) {
    wait(text, || cluster.output("doctor").find(text));
}

#[test]
#[ignore = "make test-all"]
fn a_filling_etcd_and_a_virtual_ip_on_another_host_are_reported() {
    with_machines(|| {
        let (mut cluster, _owners) = vip::configured_cluster(DcsKind::Etcd, 2, TIMING);
        cluster.shorten_periods();
        for _ in 0..80 {
            cluster.etcdctl(&["put", "ballast", &"x".repeat(100_000)]);
        }
        cluster.etcdctl(&["defrag"]);
        let quota = etcd_status(&cluster)["dbSize"].as_u64().unwrap() * 100 / 81;
        cluster.dcs.kill();
        cluster.start_etcd(&[&format!("--quota-backend-bytes={quota}")]);
        for member in 0..2 {
            vip::start(&mut cluster, member);
            cluster.wait_for_cluster(member);
        }
        wait_for_doctor(&cluster, "ok        routing: the virtual IP 10.0.0.100 is on a");

        cluster.client_machine().ip("address add 10.0.0.100/24 dev net");
        cluster.client_machine().ip("address add fd00::100/64 dev net nodad");
        for ip in ["10.0.0.100", "fd00::100"] {
            wait_for_doctor(&cluster, &format!("critical  vip-duplicate: a: its virtual IP {ip} is also on"));
        }
        cluster.begins("vip-duplicate");
        cluster.begins("dcs-filling");

        for address in ["10.0.0.100/24", "fd00::100/64"] {
            cluster.client_machine().ip(format!("address del {address} dev net"));
        }
        cluster.etcdctl(&["compact", "--physical", &etcd_status(&cluster)["header"]["revision"].to_string()]);
        cluster.etcdctl(&["defrag"]);
        cluster.ends("vip-duplicate");
        cluster.ends("dcs-filling");
    });
}

static CONSUL_FILE: OnceLock<PathBuf> = OnceLock::new();

/// The members' token may read the agent's configuration.
fn start_consul() -> Box<dyn DcsServer> {
    let consul = ConsulServer::start();
    let rules = [("key", "write"), ("session", "write"), ("agent", "read")];
    let rules = rules.map(|(what, policy)| format!("{what}_prefix \"\" {{ policy = \"{policy}\" }}"));
    consul.delete_token(ConsulServer::TOKEN);
    consul.create_token(ConsulServer::TOKEN, &rules.join("\n"));
    let agent = consul.expect("GET", "agent/self", "");
    CONSUL_FILE
        .set(Path::new(agent["DebugConfig"]["DataDir"].as_str().unwrap()).with_file_name("consul.json"))
        .unwrap();
    Box::new(consul)
}

fn restart_consul(cluster: &mut TestCluster, leaves: bool) {
    let file = CONSUL_FILE.get().unwrap();
    let mut config: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    config["leave_on_terminate"] = leaves.into();
    fs::write(file, config.to_string()).unwrap();
    cluster.dcs.server().kill();
    cluster.dcs.server().restart();
}

#[test]
#[ignore = "make test-all"]
fn a_consul_agent_that_would_leave_and_unsafe_parameters_are_reported() {
    let mut cluster = TestCluster::new(DcsKind::Server(start_consul), 1);
    cluster.shorten_periods();
    cluster.set_timing(TIMING);
    restart_consul(&mut cluster, true);
    cluster.start_all();
    cluster.wait_for_cluster(0);
    let parameters = json!({"full_page_writes": "off", "synchronous_commit": "local"});
    cluster.configure(0, &json!({"synchronous_mode": true, "postgresql": {"parameters": parameters}}));
    for text in ["note      parameter-unsafe: on a, fsync is off", "full_page_writes is off", "commit is local"] {
        wait_for_doctor(&cluster, text);
    }
    cluster.begins("parameter-unsafe");
    cluster.begins("host-setting-unsafe");

    cluster.output("edit-config --force -p full_page_writes=on -p synchronous_commit=on");
    restart_consul(&mut cluster, false);
    cluster.ends("parameter-unsafe");
    cluster.ends("host-setting-unsafe");
}

#[test]
#[ignore = "make test-all"]
fn a_cluster_from_init_meets_the_preconditions_until_its_slots_run_out() {
    Hosts::with_short_periods(|hosts| {
        assert_eq!(hosts.doctor_finds("parameter-unsafe"), Some(None));
        let slots: String = (0..9).map(|number| format!(" -s slots.spare{number}.type=physical")).collect();
        hosts.succeeds(0, &format!("tamadactl edit-config --force{slots}"));
        let finding = hosts.finding("parameter-unsafe");
        assert!(finding["hint"].as_str().unwrap().contains("-p max_replication_slots=20"), "{finding}");
        hosts.begins("parameter-unsafe");
        hosts.succeeds(0, "tamadactl edit-config --force -p max_replication_slots=20");
        hosts.succeeds(0, "tamadactl restart --rolling --force");
        hosts.ends("parameter-unsafe");
    });
}
