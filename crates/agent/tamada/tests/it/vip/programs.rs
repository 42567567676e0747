//! `vip.programs` on clusters: the DNS recipe against Knot DNS, and commands that fail or hang.

use std::fs;
use std::path::Path;
use std::process::Command;

use tamada_process::table;
use tamada_testing::{free_port, write_script};

use crate::cluster::{TestCluster, server_program, wait};
use crate::dcs::DcsKind;
use crate::init::hosts::Hosts;
use crate::testbed::pgbouncer::Client;

const DNS_RECIPE: &str = include_str!("../../../../../../packaging/vip/dns");
const KEY: &str = "c2VjcmV0IG9mIHRoZSB0ZXN0J3Mgem9uZQ==";

fn start_knot(cluster: &TestCluster, port: u16) -> Client {
    let (base, file) = (cluster.base.display(), cluster.base.join("knot.conf"));
    let config = format!(
        "server:\n  listen: 127.0.0.1@{port}\n  rundir: {base}\ndatabase:\n  storage: {base}\n\
         key:\n  - id: tamada\n    algorithm: hmac-sha256\n    secret: {KEY}\n\
         acl:\n  - id: members\n    key: tamada\n    action: update\n\
         zone:\n  - domain: ha.test\n    file: {base}/zone\n    acl: members\n"
    );
    fs::write(&file, config).unwrap();
    fs::write(cluster.base.join("zone"), "@ 5 SOA ns admin 1 60 60 60 5\n@ 5 NS ns\nns 5 A 127.0.0.1\n").unwrap();
    Client(
        cluster.command(&server_program("knotd")).arg("-c").arg(file).stdout(cluster.log_file("knot")).spawn().unwrap(),
    )
}

#[test]
fn a_dns_record_follows_the_leader() {
    const TARGETS: [&str; 2] = ["127.0.1.1", "b.ha.test."];
    let (mut cluster, port) = (TestCluster::with_short_ttl(DcsKind::Embedded { witnesses: 1 }, 2), free_port());
    let _knot = start_knot(&cluster, port);
    let (recipe, key) = (cluster.base.join("dns"), cluster.base.join("dns.key"));
    write_script(&recipe, DNS_RECIPE);
    fs::write(&key, "hmac-sha256:tamada:d3Jvbmc=\n").unwrap();
    for (index, target) in TARGETS.into_iter().enumerate() {
        let (recipe, key) = (recipe.display(), key.display());
        let section = format!(
            "vip:\n  programs:\n    address: db.ha.test\n    claim: {recipe} claim\n    check: {recipe} check\n    \
             environment: {{DNS_SERVER: 127.0.0.1, DNS_PORT: {port}, DNS_ZONE: ha.test, DNS_TARGET: {target}}}\n    \
             environment_file: {{DNS_TSIG_KEY: {key}}}\n"
        );
        write_drop_in(&cluster.config(index), &section);
    }
    let points_to = |index: usize| {
        wait("the record names the leader", || {
            let arguments = format!("-r +short -p {port} @127.0.0.1 db.ha.test");
            let output = Command::new("dig").args(arguments.split(' ')).output().unwrap();
            (String::from_utf8_lossy(&output.stdout).trim() == TARGETS[index]).then_some(())
        });
    };
    cluster.start_all();
    let first = cluster.wait_for_cluster(1);
    wait("doctor has the refusal", || cluster.ctl(first, &["doctor"]).0.contains("BADSIG").then_some(()));
    fs::write(&key, format!("hmac-sha256:tamada:{KEY}\r\n")).unwrap();
    (0..2).for_each(|index| drop(cluster.post(index, "/reload", "")));
    points_to(first);

    cluster.switch_over(first, 1 - first);
    points_to(1 - first);
    let second = cluster.wait_for_cluster(1);
    cluster.kill_host(second);
    points_to(1 - second);
}

fn write_drop_in(config: &Path, text: &str) {
    let directory = format!("{}.d", config.display());
    fs::create_dir(&directory).unwrap();
    fs::write(format!("{directory}/vip.yml"), text).unwrap();
}

/// The file `owner` stands for the provider. A command that hangs leaves a process outside its group.
const PROVIDER: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
if [ -e "$1-fails" ]; then echo "no quota for $ACCESS" >&2; exit 7; fi
if [ -e "$1-hangs" ]; then
  trap '' TERM
  (setsid sleep 600 & echo $! >"$1-$TAMADA_VIP_HOST")
  sleep 600
fi
case $1 in
  claim) echo "$TAMADA_VIP_HOST" >owner ;;
  check) grep -qxF "$TAMADA_VIP_HOST" owner ;;
esac
"#;

fn is_running(pid: i32) -> bool {
    table::stat(pid).is_some_and(|stat| !stat.zombie)
}

#[test]
#[ignore = "make test-all"]
fn commands_repair_the_address_and_never_outlive_the_lease() {
    Hosts::with_a_past(|mut hosts| {
        let home = hosts.home(3);
        let (file, ip) = (|name: &str| home.join(name), |host: usize| format!("10.0.0.{}", host + 1));
        let read = |name: &str| fs::read_to_string(file(name)).unwrap_or_default().trim().to_owned();
        let owned_by = |host| wait("the leader has the address", || (read("owner") == ip(host)).then_some(()));
        let hanging = |name: &str, host| read(&format!("{name}-{}", ip(host))).parse::<i32>().ok();
        let doctor_has = |text: &str| {
            wait(text, || {
                hosts
                    .run(2, "tamadactl doctor")
                    .unwrap_or_else(|all| all)
                    .split_whitespace()
                    .collect::<Vec<_>>()
                    .join(" ")
                    .contains(text)
                    .then_some(())
            });
        };
        write_script(&file("provider"), PROVIDER);
        hosts.succeeds(3, "echo hunter2 >access; touch claim-fails release-hangs");
        let section = "vip: {programs: {address: db.test, claim: @/provider claim, check: @/provider check, \
                       release: @/provider release, check_interval: 1, timeout: 600, environment_file: {ACCESS: @/access}}}";
        for host in 0..2 {
            write_drop_in(&hosts.home(host).join("etc/tamada.yml"), &section.replace('@', home.to_str().unwrap()));
            hosts.succeeds(host, &hosts.install_command(host, &format!("db{}", host + 1)));
            hosts.reload(host);
            doctor_has(
                [
                    "it is in vip.programs on db1, but not on db2",
                    "claim exited with code 7; it printed: no quota for ********",
                ][host],
            );
        }
        let leader = || usize::from(hosts.wait_for_replicas(2, 1) == "db2");
        let first = leader();
        hosts.succeeds(3, ": >access");
        hosts.reload(first);
        doctor_has("access: it is empty");
        hosts.succeeds(3, "rm claim-fails");
        owned_by(first);
        hosts.succeeds(3, "echo other >owner; echo hunter2 >access");
        owned_by(first);

        hosts.switch_over(2);
        owned_by(1 - first);
        assert!(
            hosts.cluster.log(first).contains("release timed out") && !hosts.cluster.log(first).contains("hunter2")
        );
        assert!(!hanging("release", first).is_some_and(is_running));

        let second = leader();
        hosts.succeeds(3, "touch claim-hangs; echo other >owner");
        let claim_of = |host| wait("the claim hangs", || hanging("claim", host).filter(|pid| is_running(*pid)));
        let of_frozen = claim_of(second);
        hosts.cluster.freeze_agent(second);
        let of_killed = claim_of(1 - second);
        wait("the frozen agent's claim is killed", || (!is_running(of_frozen)).then_some(()));
        hosts.cluster.kill_agent(1 - second);
        wait("the dead agent's claim is killed", || (!is_running(of_killed)).then_some(()));
        hosts.cluster.kill_host(second);
        assert_eq!(hanging("release", second), None);
    });
}
