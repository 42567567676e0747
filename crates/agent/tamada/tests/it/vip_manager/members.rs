//! Real members as the trigger: the embedded store, directly and through its etcd endpoint, and the REST API.

use std::fs;

use super::process::{VipManager, address, assert_check, wait_until_down, wait_until_up};
use super::{KEY, cluster};
use crate::cluster::TestCluster;
use crate::dcs::DcsKind;
use crate::testbed::namespaces::with_machines;

const REST_VIP: &str = "10.0.0.102/24";
const VIPS: [&str; 3] = ["10.0.0.100/24", "10.0.0.101/24", REST_VIP];

/// The etcd endpoint is the default one. The REST trigger also lists the other member, which must not count.
fn write_files(cluster: &TestCluster, host: usize) {
    let config = fs::read_to_string(cluster.config(host)).unwrap();
    let config = config.replace("password: word", "password: word, etcd_addr: '127.0.0.1:2379'");
    fs::write(cluster.config(host), config).unwrap();
    let voters = [0, 1, 2].map(|voter| cluster.voters().address(voter)).join(",");
    let rest = |index: usize| format!("http://{}:{}/", cluster.testbed.address(index), cluster.members[index].rest);
    let (name, own, other) = (&cluster.members[host].name, rest(host), rest(1 - host));
    let text = format!(
        "netmask: 24\ninterface: net\ntrigger-key: {KEY}\ntrigger-value: {name}\nvips:\n\
         - {{ip: 10.0.0.100, dcs-type: raft, dcs-endpoints: '{voters}', raft-password: word, interval: 3600000}}\n\
         - {{ip: 10.0.0.101, etcd-user: any, etcd-password: word}}\n\
         - {{ip: 10.0.0.102, dcs-type: patroni, dcs-endpoints: '{own},{other}', trigger-key: /leader, \
             trigger-value: 200}}\n"
    );
    fs::write(cluster.base.join(format!("vip-{host}.yml")), text).unwrap();
}

#[test]
fn the_addresses_follow_a_switchover() {
    with_machines(|| {
        let mut cluster = cluster(DcsKind::Embedded { witnesses: 1 }, 2);
        (0..2).for_each(|host| write_files(&cluster, host));
        cluster.start_all();
        let old = cluster.wait_for_cluster(1);
        let new = 1 - old;
        let processes =
            [0, 1].map(|host| VipManager::start(&cluster, host, &format!("vip-{host}"), &format!("vip-{host}.yml")));
        for vip in VIPS {
            wait_until_up(&cluster, old, vip);
            processes[new].wait_for_log(&format!("{vip} is down, must be down"));
        }
        // vip-manager requests this path with its default settings.
        assert_eq!([old, new].map(|host| cluster.get(host, "//leader").expect("it answers").0), [200, 503]);
        assert_check(&cluster, new, &format!("vip-{new}.yml"), 0, "GET /leader returns 503, trigger-value = 200");
        let line = format!(
            "-ip=10.0.0.100 -iface=net -type=raft -endpoint={} -key=/service/leader",
            cluster.voters().address(2)
        );
        assert_check(&cluster, new, &format!("{line} --raft-password=word"), 1, "Did you mean /service/test/leader?");
        assert_check(&cluster, new, &format!("{line} --raft-password=wrong"), 1, "raft-password");

        let (status, body) = cluster.start_switchover(old, new).recv().unwrap().expect("it answers");
        assert_eq!(status, 200, "{body}");
        for vip in VIPS {
            wait_until_up(&cluster, new, vip);
            wait_until_down(&cluster, old, vip);
        }

        // The former leader's REST API is gone, and the next endpoint returns 200.
        cluster.stop(old);
        processes[old].wait_for_log(&format!("it belongs to member {}", cluster.members[new].name));
        assert_eq!(address(&cluster, old, REST_VIP), None);
        cluster.kill_agent(new);
        wait_until_down(&cluster, new, REST_VIP);
    });
}
