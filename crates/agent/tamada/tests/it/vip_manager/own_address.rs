//! An `ip` that is a host's own address, and addresses that only look like one.

use super::process::{
    BOTH_CAPABILITIES, VipManager, address, assert_check, run_to_end_with, wait_until_down, wait_until_up,
};
use super::{KEY, etcd_url, host_and_etcd, put};
use crate::testbed::namespaces::with_machines;

#[test]
fn a_hosts_own_address_is_refused_and_never_removed() {
    with_machines(|| {
        let cluster = host_and_etcd();
        let (machine, own, etcd) = (cluster.testbed.machine(0), cluster.testbed.address(0), etcd_url(&cluster));
        let line = |ip: &str, interface: &str, endpoint: &str| {
            format!(
                "--ip={ip} --netmask=24 --interface={interface} --dcs-endpoints={endpoint} --trigger-key={KEY} \
                 --trigger-value=db1"
            )
        };
        put(&cluster, KEY, "db2");
        put(&cluster, "/service/test/members/db1", r#"{"conn_url": "postgres://10.2.0.1:5432/postgres"}"#);
        put(&cluster, "/service/test/members/db2", r#"{"api_url": "http://10.2.0.2:8008/patroni"}"#);
        machine.ip("link add near type veth peer name far\n link set near up\n link set far up");
        machine.ip("address add 10.1.0.100/24 dev near\n address add 10.2.0.1/24 dev far");
        machine.ip(format!("address add 10.0.0.100/24 dev net\n route add default via {}", cluster.testbed.address(1)));

        let local = "http://127.0.0.1:1";
        for (line, expected) in [
            (line(&own, "net", &etcd), "own address: this host reaches the endpoint"),
            (line(&own, "net", local), "own address: this host reaches its default gateway"),
            (line(&own, "net", &format!("http://{own}:1")), "is in dcs-endpoints"),
            (line(&own, "net", "https://127.0.0.1:1 --etcd-ca-file=absent"), "own address"),
        ] {
            assert_check(&cluster, 0, &line, 1, expected);
            let (code, output) = run_to_end_with(&cluster, 0, BOTH_CAPABILITIES, &line);
            assert!(code == Some(1) && output.contains(expected) && !output.contains("address delete"), "{output}");
            assert!(address(&cluster, 0, &format!("{own}/24")).is_some(), "{line}");
        }
        assert_check(&cluster, 0, &line("10.2.0.1", "far", &etcd), 1, "own address: it is the connect_address of");
        assert_check(&cluster, 0, &line("10.2.0.2", "far", &etcd), 1, "is the connect_address of member db2");

        let leftovers = [("10.0.0.100", "net"), ("10.1.0.100", "near")];
        let _processes =
            leftovers.map(|(ip, interface)| VipManager::start(&cluster, 0, ip, &line(ip, interface, &etcd)));
        leftovers.iter().for_each(|(ip, _)| wait_until_down(&cluster, 0, &format!("{ip}/24")));
        put(&cluster, KEY, "db1");
        leftovers.iter().for_each(|(ip, _)| wait_until_up(&cluster, 0, &format!("{ip}/24")));
    });
}

#[test]
fn a_trigger_value_that_has_matched_is_not_doubted() {
    with_machines(|| {
        let cluster = host_and_etcd();
        put(&cluster, KEY, "db1");
        let start = |name: &str, ip: &str| {
            let endpoint = etcd_url(&cluster);
            let line = format!("-ip={ip} -iface=net -endpoint={endpoint} -key={KEY} -host={name} --interval=100");
            VipManager::start(&cluster, 0, name, &line)
        };
        let matched = start("db1", "10.0.0.100");
        matched.wait_for_log("is up, must be up");
        put(&cluster, "/service/test/members/db2", "{}");
        put(&cluster, KEY, "db2");
        matched.wait_for_log("Current value from DCS: db2");
        // This process starts later, and waits as long before it warns.
        start("db3", "10.0.0.101").wait_for_log("no member named \"db3\" is running");
        assert!(!matched.log().contains("no member named"), "{}", matched.log());
    });
}
