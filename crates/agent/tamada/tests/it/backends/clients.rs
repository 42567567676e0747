//! The DCS clients besides the HA cycle: the router, `tamadactl`, and the lock of a replica's virtual IP.

use std::fs;
use std::process::Command;

use tamada_testing::free_port;
use tamada_testing::servers::ConsulServer;

use super::{TIMING, configured, tamadactl, wait_until_tamadactl_lists};
use crate::cluster::{TestCluster, member_name, wait};
use crate::dcs::StartServer;
use crate::router::{Ports, Standalone};
use crate::testbed::machine::Machine;
use crate::testbed::namespaces::with_machines;

const READER: &str = "10.0.0.101/24";

fn switch_over(cluster: &TestCluster, to: usize) {
    wait_until_tamadactl_lists(cluster, cluster.wait_for_cluster(cluster.members.len() - 1));
    tamadactl(cluster, &["switchover", "--candidate", &member_name(to), "--force"]);
    wait_until_tamadactl_lists(cluster, to);
}

pub fn the_router_and_tamadactl_follow_the_cluster(server: StartServer) {
    let mut cluster = configured(server, 2, TIMING);
    cluster.start_all();
    let first = cluster.wait_for_cluster(1);
    let (second, ports) = (1 - first, Ports::new());
    let _router = Standalone::start(&cluster, &ports, "", "");
    ports.wait_for_routes(&cluster, "/read-write", &[first]);
    switch_over(&cluster, second);
    ports.wait_for_routes(&cluster, "/read-write", &[second]);
    ports.wait_for_routes(&cluster, "/read-only", &[first]);

    wait("doctor can read the DCS", || cluster.ctl(0, &["doctor"]).0.find("can be read"));
    wait("why names the existing cluster", || cluster.ctl(0, &["why", "tset"]).0.find("this namespace has: test"));

    cluster.stop(first);
    cluster.stop(second);
    // The last answer is needed only if the leader lock is still there.
    let answers = format!("test\nYes I am aware\n{}\n", member_name(second));
    let (output, code) = cluster.ctl_with(&cluster.config(0), &["remove", "test"], &answers);
    assert_eq!(code, Some(0), "{output}");
    let (output, code) = cluster.ctl(0, &["list"]);
    assert!(code == Some(1) && output.contains("(uninitialized)") && output.contains("no cluster test"), "{output}");

    // A leftover key would prevent a new bootstrap.
    fs::remove_dir_all(cluster.data_dir(first)).expect("the member has a data directory");
    cluster.start(first);
    ports.wait_for_routes(&cluster, "/read-write", &[first]);
}

#[test]
#[ignore = "make test-all"]
fn a_reload_gives_consuls_token_to_the_agent_and_its_router() {
    let mut cluster = configured(|| Box::new(ConsulServer::start()), 1, TIMING);
    cluster.write_configuration(0, &format!("router: {{read_write: '127.0.0.1:{}'}}", free_port()));
    cluster.start(0);
    cluster.wait_for_cluster(0);
    let valid = fs::read_to_string(cluster.config(0)).expect("the file was written");
    let invalid = valid.replace("\"token\":\"", "\"token\":\"unknown-");
    for (text, line) in [(invalid, "ACL not found"), (valid, "succeed again")] {
        fs::write(cluster.config(0), text).expect("the test directory is writable");
        assert_eq!(cluster.post(0, "/reload", "").expect("the agent runs").0, 202);
        let is_of_a_client = |logged: &&str| logged.contains(line) && !logged.contains("Why:");
        wait(line, || (cluster.log(0).lines().filter(is_of_a_client).count() >= 2).then_some(()));
    }
    wait_until_tamadactl_lists(&cluster, cluster.wait_for_cluster(0));
}

/// All members and the server share one private network namespace, in which each member has an interface of its name.
pub fn a_replica_address_is_on_one_replica(server: StartServer) {
    with_machines(|| {
        let host = Machine::isolated().expect("namespaces are allowed");
        host.enter_network();
        let mut cluster = configured(server, 3, TIMING);
        for member in 0..3 {
            let link = format!("net-{}", member_name(member));
            host.ip(format!(
                "link add {link} type veth peer name peer-{member}\nlink set peer-{member} up\nlink set {link} up"
            ));
            let section = format!("vip: {{addresses: [{{address: {READER}, interface: {link}, role: replica}}]}}");
            cluster.write_configuration(member, &section);
            cluster.start_with_capabilities(member, "+net_admin,+net_raw");
        }
        let leader = cluster.wait_for_cluster(2);
        let first = wait_for_owner(&[leader]);
        switch_over(&cluster, first);
        let second = wait_for_owner(&[first]);
        cluster.kill_agent(second);
        wait_for_owner(&[first, second]);
    });
}

/// Waits until a member other than these has the address. It must not be on two interfaces meanwhile.
fn wait_for_owner(except: &[usize]) -> usize {
    wait("another replica has the address", || {
        let out = Command::new("ip").args(["-oneline", "address"]).output().expect("ip is installed");
        let listed = String::from_utf8_lossy(&out.stdout);
        let lines: Vec<&str> = listed.lines().filter(|line| line.contains(READER)).collect();
        assert!(lines.len() <= 1, "{listed}");
        let line = lines.first()?;
        (0..3).find(|member| !except.contains(member) && line.contains(&format!("net-{} ", member_name(*member))))
    })
}
