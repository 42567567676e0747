//! The recipes for clouds, with stand-ins for `curl` and `aws` that record their arguments and print given replies.

use std::fs;
use std::process::Command;

use tamada_testing::write_script;

const STAND_IN: &str = "#!/bin/sh\necho \"$*\" >>calls\nsed -n \"$(wc -l <calls)p\" replies\n";
const VARIABLES: &str = "TAMADA_VIP_ADDRESS=10.0.0.9 HCLOUD_ENDPOINT=stand-in:/v1 HCLOUD_TOKEN=hunter2 \
                         HCLOUD_FLOATING_IP_ID=7 HCLOUD_SERVER_ID=42 AWS_DEFAULT_REGION=r AWS_NETWORK_INTERFACE_ID=eni-1";

/// Each step is a part of the expected arguments, and the reply. An empty `error` stands for success.
fn check(command: &str, steps: &[(&str, &str)], error: &str) {
    let base = std::env::temp_dir().join(format!("tamada-recipes-{}", std::process::id()));
    fs::create_dir_all(&base).unwrap();
    ["curl", "aws"].into_iter().for_each(|name| write_script(&base.join(name), STAND_IN));
    fs::write(base.join("replies"), steps.iter().flat_map(|(_, reply)| [*reply, "\n"]).collect::<String>()).unwrap();
    let command = command.replace("./", concat!(env!("CARGO_MANIFEST_DIR"), "/../../../packaging/vip/"));
    // A shell would skip a stand-in that cannot be executed, and run the real program.
    let line = format!("test -x aws && PATH=$PWD:/usr/bin:/bin {VARIABLES} {command}");
    let output = Command::new("/bin/sh").args(["-c", &line]).env_clear().current_dir(&base).output().unwrap();
    let calls = fs::read_to_string(base.join("calls")).unwrap();
    fs::remove_dir_all(&base).unwrap();
    assert_eq!((output.status.success(), String::from_utf8_lossy(&output.stderr).trim()), (error.is_empty(), error));
    assert!(calls.lines().count() == steps.len() && !calls.contains("hunter2"), "{calls}");
    assert!(calls.lines().zip(steps).all(|(call, (part, _))| call.contains(part)), "{calls}");
}

#[test]
fn the_recipes_send_the_documented_requests_and_report_refusals() {
    let (get, assign) = ("/v1/floating_ips/7", r#"{"server": 42} stand-in:/v1/floating_ips/7/actions/assign"#);
    let (here, elsewhere) = (r#"{"floating_ip": {"server": 42}}"#, r#"{"floating_ip": {"server": 4}}"#);
    let started = r#"{"action": {"status": "running", "error": null}}"#;
    let assigned = r#"{"error": {"code": "floating_ip_assigned", "message": "m"}}"#;
    let limited = r#"{"error": {"code": "rate_limit_exceeded", "message": "m"}}"#;
    let claim = "./hetzner-cloud claim";
    check(claim, &[(assign, started)], "");
    check(claim, &[(assign, limited)], "rate_limit_exceeded: m");
    check(claim, &[(assign, assigned), (get, here)], "");
    check(claim, &[(assign, assigned), (get, elsewhere), ("/unassign", started), (assign, started)], "");
    check("./hetzner-cloud check", &[(get, here)], "");
    check("./hetzner-cloud check", &[(get, elsewhere)], "the server of Floating IP 7 is 4, not 42");

    check("./aws claim", &[("eni-1 --private-ip-addresses 10.0.0.9 --allow-reassignment", "")], "");
    check("./aws check", &[("describe-network-interfaces", "10.0.0.9")], "");
    check("./aws check", &[("describe-network-interfaces", "")], "eni-1 does not have 10.0.0.9");
    let routes = |action| format!("AWS_ROUTE_TABLE_IDS='a b' ./aws {action}");
    check(
        &routes("claim"),
        &[("replace-route --route-table-id a", ""), ("b --destination-cidr-block 10.0.0.9/32", "")],
        "",
    );
    check(&routes("check"), &[("-ids a", "eni-1"), ("-ids b", "eni-2")], "b routes 10.0.0.9 to eni-2, not to eni-1");
}
