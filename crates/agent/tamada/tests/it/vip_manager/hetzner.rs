//! The `hetzner` manager, against a stand-in for the Robot API on the machine's own loopback interface.

use std::fs;
use std::sync::{Arc, Mutex};

use serde_json::json;

use super::process::{VipManager, address, assert_check, run_to_end};
use super::{KEY, etcd_url, host_and_etcd, put, stand_in};
use crate::cluster::wait;
use crate::testbed::namespaces::with_machines;

const OTHER_SERVER: &str = "192.0.2.2";

struct Robot {
    active_server: String,
    /// The number of changes that are still to be refused.
    refusals: u32,
    requests: u32,
}

impl Robot {
    fn respond(&mut self, request: &str) -> (u16, String) {
        let error = |status: u16, code| (status, json!({"error": {"status": status, "code": code}}).to_string());
        self.requests += 1;
        // `robot:p=w"`
        if !request.contains("\r\nauthorization: Basic cm9ib3Q6cD13Ig==\r\n") {
            return error(401, "UNAUTHORIZED");
        }
        if request.starts_with("POST /failover/192.0.2.100 ") && request.contains("x-www-form-urlencoded") {
            if self.refusals > 0 {
                self.refusals -= 1;
                return error(409, "FAILOVER_LOCKED");
            }
            let Some((_, server)) = request.split_once("\r\n\r\nactive_server_ip=") else {
                return error(400, "INVALID_INPUT");
            };
            self.active_server = server.to_owned();
        } else if !request.starts_with("GET /failover/192.0.2.100 ") {
            return error(404, "NOT_FOUND");
        }
        (200, json!({"failover": {"ip": "192.0.2.100", "active_server_ip": self.active_server}}).to_string())
    }
}

#[test]
fn the_leader_routes_the_failover_ip_to_itself() {
    with_machines(|| {
        let cluster = host_and_etcd();
        let robot = Arc::new(Mutex::new(Robot { active_server: OTHER_SERVER.to_owned(), refusals: 1, requests: 0 }));
        let shared = robot.clone();
        stand_in::serve(cluster.testbed.machine(0), 8080, move |request| shared.lock().unwrap().respond(request));
        let line = format!(
            "--manager-type=hetzner --hetzner-url=http://127.0.0.1:8080 --hetzner-credentials-file=hetzner \
             --ip=192.0.2.100 --dcs-endpoints={} --trigger-key={KEY} --trigger-value=db1 --dcs-grace=600000 --verbose",
            etcd_url(&cluster)
        );
        let (code, output) = run_to_end(&cluster, 0, &line);
        assert!(code == Some(1) && output.contains("cannot read hetzner-credentials-file"), "{output}");
        let write_password = |password| {
            fs::write(cluster.base.join("hetzner"), format!("user=\"robot\"\npass=\"{password}\"\n")).unwrap();
        };
        write_password("p=w\"");

        put(&cluster, KEY, "db2");
        let process = VipManager::start(&cluster, 0, "vip", &line);
        process.wait_for_log("192.0.2.100/32 is down, must be down");
        assert_eq!(robot.lock().unwrap().requests, 0, "a replica does not use up the rate limit");

        put(&cluster, KEY, "db1");
        process.wait_for_log("is up, must be up");
        assert!(process.log().contains("status 409, FAILOVER_LOCKED") && !process.log().contains("p=w"));
        assert_eq!(robot.lock().unwrap().active_server, "127.0.0.1", "the source of the route to the API");
        assert_eq!(address(&cluster, 0, "192.0.2.100/32"), None);

        put(&cluster, KEY, "db2");
        wait("it is no longer the owner", || {
            process.log().rsplit_once("must be up")?.1.contains("is down, must be down").then_some(())
        });
        robot.lock().unwrap().active_server = OTHER_SERVER.to_owned();
        put(&cluster, KEY, "db1");
        wait("the address is taken back", || (robot.lock().unwrap().active_server == "127.0.0.1").then_some(()));

        let expected = "Hetzner routes the address to 127.0.0.1; this server is 192.0.2.1";
        assert_check(&cluster, 0, &format!("{line} --hetzner-server-ip=192.0.2.1"), 0, expected);
        let over_ipv6 = format!("{line} --hetzner-server-ip=192.0.2.1 --hetzner-url=http://[::1]:8080");
        assert_check(&cluster, 0, &over_ipv6, 1, "could not resolve to any address");
        write_password("wrong");
        assert_check(&cluster, 0, &line, 1, "status 401, UNAUTHORIZED");
    });
}
