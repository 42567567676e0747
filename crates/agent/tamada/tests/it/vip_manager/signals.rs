//! Starting, reloading and stopping.

use std::fs;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use rustix::process::Signal;

use super::process::{
    BOTH_CAPABILITIES, VipManager, address, assert_check, run_to_end, run_to_end_with, wait_until_down, wait_until_up,
};
use super::{KEY, etcd_url, host_and_etcd, put};
use crate::cluster::{LIMIT, TestCluster};
use crate::testbed::namespaces::with_machines;

const VIP: &str = "10.0.0.100/24";
/// An address that is removed and added again loses its label.
const LABEL: &str = "net:kept";

/// The grace period is so long that a busy machine causes no release.
fn write_file(cluster: &TestCluster, more: &str) {
    let endpoint = etcd_url(cluster);
    let common = format!("dcs-endpoints: {endpoint}\ntrigger-key: {KEY}\ntrigger-value: db1\ndcs-grace: 600000");
    fs::write(cluster.base.join("vip.yml"), format!("{common}\nnetmask: 24\ninterface: net\n{more}")).unwrap();
}

fn is_undisturbed(cluster: &TestCluster) -> bool {
    address(cluster, 0, VIP).is_some_and(|line| line.contains(LABEL))
}

#[test]
fn a_restart_or_reload_keeps_the_address_and_a_stop_removes_it() {
    with_machines(|| {
        let cluster = host_and_etcd();
        put(&cluster, KEY, "db1");
        write_file(&cluster, "ip: 10.0.0.100");
        cluster.testbed.machine(0).ip(format!("address add {VIP} dev net label {LABEL}"));
        for (name, flag, signal) in [("usr1", "", Signal::USR1), ("keep", "--keep-on-exit", Signal::TERM)] {
            let mut process = VipManager::start(&cluster, 0, name, &format!("--config vip.yml {flag}"));
            process.wait_for_log("is up, must be up");
            assert_eq!(process.stop_with(signal), Some(0));
            assert!(is_undisturbed(&cluster), "{name}");
        }

        let bind = || UnixDatagram::bind_addr(&SocketAddr::from_abstract_name("systemd")?);
        let systemd = cluster.testbed.machine(0).run(bind).expect("the name is free in the machine's network");
        systemd.set_read_timeout(Some(LIMIT)).unwrap();
        let wait_for_notification = |state: &str| {
            let mut message = [0; 64];
            while !message.starts_with(state.as_bytes()) {
                systemd.recv(&mut message).expect(state);
            }
        };
        let line = "VIP_CONFIG=vip.yml NOTIFY_SOCKET=@systemd WATCHDOG_USEC=10000000";
        let mut process = VipManager::start(&cluster, 0, "reload", line);
        ["READY=1", "WATCHDOG=1"].into_iter().for_each(wait_for_notification);
        let reload = |more: &str| {
            write_file(&cluster, more);
            // The socket's queue is short, and a notification that does not fit is lost.
            systemd.set_nonblocking(true).unwrap();
            while systemd.recv(&mut [0; 64]).is_ok() {}
            systemd.set_nonblocking(false).unwrap();
            process.signal(Signal::HUP);
            ["RELOADING=1", "READY=1"].into_iter().for_each(wait_for_notification);
        };
        reload("vips: [{ip: 10.0.0.100, interval: 500}, {ip: 'fd00::100', netmask: 64}]");
        wait_until_up(&cluster, 0, "fd00::100/64");
        reload("ip: nonsense");
        process.wait_for_log("keeping the previous configuration: ip (vip.yml, line 7) must be an IP address");
        assert!(address(&cluster, 0, "fd00::100/64").is_some());
        reload("ip: 10.0.0.100");
        assert_eq!(address(&cluster, 0, "fd00::100/64"), None);
        assert!(is_undisturbed(&cluster));
        assert_eq!(process.stop_with(Signal::TERM), Some(0));
        assert_eq!(address(&cluster, 0, VIP), None);
        assert!(process.log().contains("\tINFO\tReceived exit signal\n"));

        let mut process = VipManager::start(&cluster, 0, "int", "vip.yml");
        wait_until_up(&cluster, 0, VIP);
        assert_eq!((process.stop_with(Signal::INT), address(&cluster, 0, VIP)), (Some(0), None));

        let mut process = VipManager::start(&cluster, 0, "kill", "vip.yml --address-lifetime=3000 --dcs-grace=1000");
        wait_until_up(&cluster, 0, VIP);
        process.stop_with(Signal::KILL);
        wait_until_down(&cluster, 0, VIP);

        // A start that fails finds the address of a predecessor.
        cluster.testbed.machine(0).ip(format!("address add {VIP} dev net label {LABEL}"));
        let hint = "ip address delete 10.0.0.100/24 dev net";
        let (code, output) = run_to_end(&cluster, 0, "vip.yml");
        assert!(code == Some(1) && output.contains("lacks CAP_NET_ADMIN") && output.contains(hint), "{output}");
        let unreadable = "--dcs-endpoints=https://127.0.0.1:1 --etcd-ca-file=absent";
        for (flags, expected, stays) in [
            ("--interval=soon".to_owned(), hint, true),
            (format!("{unreadable} --check"), "check etcd-ca-file", true),
            (unreadable.to_owned(), "removed 10.0.0.100/24 from net", false),
        ] {
            let (code, output) = run_to_end_with(&cluster, 0, BOTH_CAPABILITIES, &format!("vip.yml {flags}"));
            assert!(code == Some(1) && output.contains(expected), "{output}");
            assert_eq!(is_undisturbed(&cluster), stays, "{flags}");
        }
    });
}

#[test]
fn a_missing_interface_is_waited_for() {
    with_machines(|| {
        let cluster = host_and_etcd();
        let machine = cluster.testbed.machine(0);
        put(&cluster, KEY, "db1");
        write_file(&cluster, "ip: 10.1.0.100");
        let mut process = VipManager::start(&cluster, 0, "vip", "vip.yml --interface=late");
        process.wait_for_log("waiting for interface late");
        process.wait_for_log("Failed to configure virtual ip for this machine");
        machine.ip("link add late type veth peer name far\n link set late up");
        assert_check(&cluster, 0, "vip.yml --interface=late", 1, "interface late is down or has no carrier");
        assert_eq!(address(&cluster, 0, "10.1.0.100/24"), None);
        machine.ip("link set far up");
        wait_until_up(&cluster, 0, "10.1.0.100/24");
        machine.ip("link delete late");
        assert_eq!(process.stop_with(Signal::TERM), Some(0), "an address that is already gone is no error");
    });
}
