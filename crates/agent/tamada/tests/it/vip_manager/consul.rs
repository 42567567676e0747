//! A real Consul as the trigger.

use tamada_testing::servers::{ConsulServer, DcsServer as _};

use super::process::{VipManager, assert_check, wait_until_down, wait_until_up};
use super::{KEY, cluster};
use crate::dcs::DcsKind;
use crate::testbed::namespaces::with_machines;

const READER: &str = "00000000-0000-4000-8000-000000000002";

#[test]
fn the_address_follows_the_key() {
    with_machines(|| {
        // No member is started. Consul runs on the loopback interface of the host.
        let cluster = cluster(DcsKind::Embedded { witnesses: 0 }, 1);
        cluster.testbed.machine(0).enter_network();
        let mut consul = ConsulServer::start();
        consul.create_token(READER, r#"key_prefix "service/" { policy = "read" }"#);
        let put =
            |consul: &ConsulServer, key: &str, value: &str| drop(consul.expect("PUT", &format!("kv{key}"), value));
        // Nothing listens at the first endpoint.
        let common = format!(
            "--netmask=24 --interface=net --trigger-value=db1 --dcs-type=consul --dcs-endpoints=127.0.0.1,http://{}",
            consul.address()
        );
        let start = |name, flags: &str| {
            VipManager::start(&cluster, 0, name, &format!("{common} VIP_CONSUL_TOKEN={READER} {flags}"))
        };
        // It reads only once an hour, so only the watch can make it react.
        let watching = start("watching", &format!("--ip=10.0.0.100 --trigger-key={KEY} --interval=3600000"));
        let polling = start("polling", "--ip=10.0.0.101 --trigger-key=service/test/leader");
        let wait_for_both =
            |wait: fn(&_, _, &str)| ["10.0.0.100/24", "10.0.0.101/24"].map(|vip| wait(&cluster, 0, vip));
        watching.wait_for_log("IP address 10.0.0.100/24 is down, must be down");
        assert!(!watching.log().contains(READER));

        put(&consul, KEY, "db1");
        wait_for_both(wait_until_up);
        put(&consul, "/service/test/members/db2", "{}");
        let token = format!("--consul-token={READER}");
        for (flags, expected) in [
            (format!("--trigger-key={KEY}"), "set consul-token to a token with read access to the key"),
            (format!("--trigger-key={KEY} --consul-token=x"), "does not know the token in consul-token"),
            (
                format!("--trigger-key=/service/other/leader {token}"),
                "does not exist; the DCS has service/test/leader.",
            ),
            (format!("--trigger-key={KEY} {token} --trigger-value=db3"), "is running (running: db2)"),
        ] {
            assert_check(&cluster, 0, &format!("{common} --ip=10.0.0.100 {flags}"), 1, expected);
        }
        put(&consul, KEY, "db2");
        wait_for_both(wait_until_down);
        put(&consul, KEY, "db1");
        wait_for_both(wait_until_up);

        consul.freeze();
        wait_until_down(&cluster, 0, "10.0.0.101/24");
        polling.wait_for_log("the trigger cannot be read, and dcs-grace has passed");
        // The indexes start again, below the one that the watch waits for.
        consul.restart_empty();
        consul.create_token(READER, r#"key "service/test/leader" { policy = "read" }"#);
        wait_for_both(wait_until_down);
        put(&consul, KEY, "db1");
        wait_for_both(wait_until_up);
    });
}
