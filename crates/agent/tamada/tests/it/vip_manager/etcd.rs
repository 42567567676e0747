//! A real etcd as the trigger: its keys, its outages, and its authentication.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use rustix::process::Signal;
use tamada_testing::Pki;

use super::process::{VipManager, address, assert_check, wait_until_down, wait_until_up};
use super::{KEY, cluster, etcd_url, host_and_etcd, put, stand_in};
use crate::cluster::{signal, wait};
use crate::dcs::DcsKind;
use crate::testbed::namespaces::with_machines;

const VIP: &str = "10.0.0.100/24";

/// The keys of the file in vip-manager's packages. Key, value, address and endpoints are edited; the placeholders for
/// the credentials are left in. Nothing listens at the first two endpoints.
fn packaged_file(endpoint: &str) -> String {
    format!(
        "interval: 1000\ntrigger-key: \"{KEY}\"\ntrigger-value: \"db1\"\n\
         ip: 10.0.0.100 # here\nnetmask: 24\ninterface: net #there\nhosting-type: basic\ndcs-type: etcd\n\
         dcs-endpoints:\n  - http://127.0.0.1:2379\n  - http://127.0.0.1:2380\n  - {endpoint}\n  # more\n\
         etcd-user: \"user\"\netcd-password: \"a user's password\"\netcd-ca-file: \"/absent/ca\"\n\
         etcd-cert-file: \"/absent/cert\"\netcd-key-file: \"/absent/key\"\nconsul-token: \"a token\"\n\
         retry-num: 2\nretry-after: 250  #ms\nverbose: false\n"
    )
}

#[test]
fn the_address_follows_the_key() {
    with_machines(|| {
        let cluster = host_and_etcd();
        fs::write(cluster.base.join("vip.yml"), packaged_file(&etcd_url(&cluster))).unwrap();
        let packaged = VipManager::start(&cluster, 0, "packaged", "--config=vip.yml");
        // It reads only once an hour, so only the watch can make it react.
        let line = "--config=vip.yml --ip=fd00::100 VIP_NETMASK=64 --interval=3600000";
        let watching = VipManager::start(&cluster, 0, "watching", line);
        let misnamed = "--config=vip.yml --ip=10.0.0.101 --trigger-value=db1.example.org";
        let qualified = VipManager::start(&cluster, 0, "qualified", misnamed);
        packaged.wait_for_log("\tWARN\ttrigger-key /service/test/leader does not exist; /service/test/ has config");
        watching.wait_for_log("\tINFO\tIP address fd00::100/64 is down, must be down\n");

        put(&cluster, KEY, "db1");
        wait_until_up(&cluster, 0, "fd00::100/64");
        for line in ["Setting WATCH on /service/test/leader", "Current value from DCS: db1", "is down, must be up"] {
            packaged.wait_for_log(line);
        }
        packaged.wait_for_log("\tConfiguring address 10.0.0.100/24 on net\n");
        packaged.wait_for_log("IP address 10.0.0.100/24 is up, must be up");
        let refused = cluster.client_machine().run_blocking(|| TcpStream::connect("10.0.0.100:1"));
        assert_eq!(refused.unwrap_err().kind(), std::io::ErrorKind::ConnectionRefused, "the host answers at the VIP");
        assert!(packaged.log().contains("\tetcd-password : *****\n") && !packaged.log().contains("user's"));
        qualified.wait_for_log("differs from the member name \"db1\" only in the domain");
        assert_eq!(address(&cluster, 0, "10.0.0.101/24"), None);

        put(&cluster, "/service/test/members/db1", "{}");
        put(&cluster, "/service/test/members/db2", "{}");
        for (flags, code, expected) in [
            ("", 0, "leader = db1, trigger-value = db1: equal, so this host must have the address"),
            ("--trigger-value=db2", 0, "not equal, so this host must not have the address"),
            ("--trigger-value=DB2", 1, "only in upper and lower case"),
            ("--trigger-value=3f2a9c", 1, "no member named \"3f2a9c\" is running (running: db1, db2)"),
            ("--trigger-key=/test/leader", 1, "does not exist; the DCS has /service/test/leader."),
            ("--interface=eth7", 1, "PROBLEM: interface eth7 does not exist"),
        ] {
            assert_check(&cluster, 0, &format!("--config=vip.yml {flags}"), code, expected);
        }

        put(&cluster, KEY, "db2");
        wait_until_down(&cluster, 0, VIP);
        wait_until_down(&cluster, 0, "fd00::100/64");
        packaged.wait_for_log("\tRemoving address 10.0.0.100/24 on net\n");

        // The key gets its short lease only after the address is up, so that a slow machine cannot miss it.
        put(&cluster, KEY, "db1");
        wait_until_up(&cluster, 0, "fd00::100/64");
        wait("the key has a lease", || {
            let lease = cluster.etcdctl(&["lease", "grant", "2"]).split(' ').nth(1)?.to_owned();
            (cluster.etcdctl(&["put", KEY, "db1", "--lease", &lease]) == "OK").then_some(())
        });
        wait_until_down(&cluster, 0, "fd00::100/64");
        wait_until_down(&cluster, 0, VIP);
    });
}

#[test]
#[ignore = "make test-all"]
fn each_policy_applies_while_etcd_hangs_or_is_down() {
    with_machines(|| {
        let mut cluster = host_and_etcd();
        put(&cluster, KEY, "db1");
        let status = Arc::new(AtomicU16::new(200));
        let shared = status.clone();
        stand_in::serve(cluster.testbed.machine(0), 8008, move |request| match request.starts_with("GET /leader ") {
            true => (shared.load(Ordering::Relaxed), String::new()),
            false => (404, String::new()),
        });
        let common = format!("--netmask=24 --interface=net --trigger-value=db1 --trigger-key={KEY}");
        let start = |name, flags| {
            VipManager::start(&cluster, 0, name, &format!("{common} --dcs-endpoints={} {flags}", etcd_url(&cluster)))
        };
        let release = start("release", "--ip=10.0.0.100");
        let hold = start("hold", "--ip=10.0.0.101 --on-dcs-unreachable=hold --dcs-grace=0");
        let grace = start("grace", "--ip=10.0.0.102 --dcs-grace=600000");
        let local = start("local", "--ip=10.0.0.103 --on-dcs-unreachable=follow-local");
        // Everything but the address has its default.
        let rest = VipManager::start(&cluster, 0, "rest", "-ip=10.0.0.104 -mask=24 -iface=net -type=patroni");
        (100..=104).for_each(|host| wait_until_up(&cluster, 0, &format!("10.0.0.{host}/24")));

        cluster.freeze_dcs_for(0);
        wait_until_down(&cluster, 0, VIP);
        release.wait_for_log("the trigger cannot be read, and dcs-grace has passed");
        for process in [&hold, &grace, &local] {
            process.wait_for_log("\tERROR\t/service/test/leader cannot be read");
        }
        status.store(503, Ordering::Relaxed);
        wait_until_down(&cluster, 0, "10.0.0.103/24");
        wait_until_down(&cluster, 0, "10.0.0.104/24");
        local.wait_for_log("local-url does not report the leader");
        rest.wait_for_log("GET /leader returns status 503");
        status.store(200, Ordering::Relaxed);
        wait_until_up(&cluster, 0, "10.0.0.103/24");
        cluster.thaw_dcs_for(0);
        wait_until_up(&cluster, 0, VIP);

        cluster.dcs.kill();
        wait_until_down(&cluster, 0, VIP);
        // A process that starts during the outage removes what its predecessor left behind.
        cluster.testbed.machine(0).ip("address add 10.0.0.105/24 dev net");
        let line = format!("{common} --ip=10.0.0.105 --dcs-endpoints={}", etcd_url(&cluster));
        let _late = VipManager::start(&cluster, 0, "late", &line);
        wait_until_down(&cluster, 0, "10.0.0.105/24");
        let recoveries = release.log().matches("can be read again, after").count();
        cluster.start_dcs();
        // The key is not written again.
        wait_until_up(&cluster, 0, VIP);
        wait_until_up(&cluster, 0, "10.0.0.105/24");
        release.wait_for_count("can be read again, after", recoveries + 1);
        let log = release.log();
        assert!(log.matches("leader cannot be read").count() <= log.matches("can be read again").count() + 1, "{log}");
        for process in [&hold, &grace] {
            assert!(!process.log().contains("must be down"), "{}", process.log());
        }

        put(&cluster, KEY, "db2");
        (100..=103).for_each(|host| wait_until_down(&cluster, 0, &format!("10.0.0.{host}/24")));
    });
}

#[test]
fn three_etcd_nodes_are_reached_with_certificates_and_a_password_and_one_may_hang() {
    with_machines(|| {
        let cluster = cluster(DcsKind::Embedded { witnesses: 0 }, 1);
        let (machine, pki) = (cluster.testbed.machine(0), Pki::default());
        pki.issue("etcd", "etcd", "IP:127.0.0.1");
        pki.issue("client", "nobody", "DNS:client");
        fs::set_permissions(pki.path("client.key"), fs::Permissions::from_mode(0o644)).unwrap();
        let in_pki = |program: &str, line: &str| {
            let mut command = Command::new(program);
            command.args(line.split_whitespace()).current_dir(pki.path("")).env("ETCDCTL_API", "3");
            command
        };
        let ports = [2379, 2479, 2579];
        let peers = ports.map(|port| format!("e{port}=http://127.0.0.1:{}", port + 1)).join(",");
        let nodes = ports.map(|port| {
            let (client, peer) = (format!("https://127.0.0.1:{port}"), format!("http://127.0.0.1:{}", port + 1));
            let line = format!(
                "--name e{port} --listen-client-urls {client} --advertise-client-urls {client} \
                 --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster {peers} \
                 --cert-file etcd.crt --key-file etcd.key --trusted-ca-file ca.crt --client-cert-auth --bcrypt-cost 4"
            );
            let mut etcd = in_pki("etcd", &line);
            etcd.stderr(cluster.log_file(&format!("etcd-{port}")));
            machine.spawn(etcd).expect("etcd is installed; see make test")
        });
        let etcdctl = |port: u16, line: &str| {
            let line = format!(
                "--endpoints https://127.0.0.1:{port} --cacert ca.crt --cert client.crt --key client.key {line}"
            );
            wait(&line, || {
                let mut etcdctl = in_pki("etcdctl", &line);
                let output = machine.run_blocking(move || etcdctl.output()).expect("etcdctl is installed");
                (output.status.success() || String::from_utf8_lossy(&output.stderr).contains("exists")).then_some(())
            });
        };
        for line in [
            "put /service/test/leader db1",
            "user add root:root-password",
            "user add vip:vip-password",
            "role add reader",
            "role grant-permission reader read /service/test/leader",
            "user grant-role vip reader",
            "auth enable",
        ] {
            etcdctl(ports[0], line);
        }

        let line = format!(
            "--ip=10.0.0.100 --netmask=24 --interface=net --trigger-key={KEY} --trigger-value=db1 \
             --dcs-endpoints=127.0.0.1,127.0.0.1:2479,127.0.0.1:2579 --dcs-grace=20000 \
             --etcd-ca-file={0}ca.crt --etcd-cert-file={0}client.crt \
             --etcd-key-file={0}client.key --etcd-user=vip VIP_ETCD_PASSWORD=vip-password",
            pki.path("").display()
        );
        let process = VipManager::start(&cluster, 0, "vip", &format!("{line} --verbose"));
        wait_until_up(&cluster, 0, VIP);
        assert_check(&cluster, 0, &format!("{line} --etcd-password=wrong"), 1, "check etcd-user, etcd-password");
        // This user cannot list the members.
        assert_check(&cluster, 0, &format!("{line} --trigger-value=DB1"), 1, "only in upper and lower case");

        // The node in use hangs. The grace period covers an election on a busy machine.
        process.wait_for_log("is up, must be up");
        let log = process.log();
        let (_, selected) = log.rsplit_once("Selected new etcd server https://127.0.0.1:").expect(&log);
        let in_use = ports.iter().position(|port| selected.starts_with(&port.to_string())).expect(&log);
        signal(nodes[in_use].id(), Signal::STOP);
        etcdctl(ports[(in_use + 1) % 3], &format!("--user root:root-password put {KEY} db2"));
        process.wait_for_log("Current value from DCS: db2");
        let log = process.log();
        let (before, _) = log.split_once("Current value from DCS: db2").expect(&log);
        assert!(!before.contains("must be down") && !before.contains("removed virtual IP"), "{log}");
        wait_until_down(&cluster, 0, VIP);
        for mut node in nodes {
            node.kill().expect("the process is a child of the test");
            node.wait().expect("the process is a child of the test");
        }
    });
}
