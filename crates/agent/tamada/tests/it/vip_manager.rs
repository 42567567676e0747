//! `tamada vip`. Each process runs on a separate machine, without root, with `CAP_NET_ADMIN` and `CAP_NET_RAW` only.

mod consul;
mod etcd;
mod hetzner;
mod members;
mod own_address;
mod process;
mod signals;
mod stand_in;

use std::process::Command;

use crate::cluster::{TestCluster, Timing};
use crate::dcs::DcsKind;
use crate::testbed::Testbed;

const KEY: &str = "/service/test/leader";

fn cluster(kind: DcsKind, members: usize) -> TestCluster {
    let timing = Timing { ttl: 30, loop_wait: 1, retry_timeout: 10 };
    TestCluster::on(Testbed::separate_machines(members + 2), kind, members, timing)
}

/// A host, and an etcd whose keys the test writes. No member is started.
fn host_and_etcd() -> TestCluster {
    let cluster = cluster(DcsKind::Etcd, 1);
    put(&cluster, "/service/test/config", "{}");
    cluster
}

fn etcd_url(cluster: &TestCluster) -> String {
    let section = cluster.dcs.section(&cluster.base, None);
    format!("http://{}", section.split('\'').nth(1).expect("the address is quoted"))
}

fn put(cluster: &TestCluster, key: &str, value: &str) {
    crate::cluster::wait("etcd takes the write", || (cluster.etcdctl(&["put", key, value]) == "OK").then_some(()));
}

/// None of these gets as far as a connection or an interface.
#[test]
fn the_command_line_has_the_exit_codes_of_vip_manager() {
    let run = |line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tamada"));
        let output = command.env_clear().arg("vip").args(line.split(' ')).output().expect("the binary was built");
        let text = |bytes| String::from_utf8(bytes).expect("the output is text");
        (output.status.code(), text(output.stdout), text(output.stderr))
    };
    let (code, out, _) = run("--verbose --version");
    let names: Vec<_> = out.lines().filter_map(|line| line.split(':').next()).collect();
    assert_eq!((code, names), (Some(0), vec!["version", "commit", "date"]));
    let (code, out, _) = run("--help");
    assert!(code == Some(0) && out.contains("--trigger-key"), "{out}");
    let (code, _, error) = run("--bogus");
    assert!(code == Some(1) && error.contains("unknown flag --bogus"), "{error}");
    let (code, out, error) = run("-ip=10.0.0.10");
    assert!(code == Some(1) && out.contains("\nSetting netmask is mandatory\n"), "{out}");
    assert_eq!(error, "one or more mandatory settings were not set\n");
    let (code, _, error) =
        run("--check -ip=10.0.0.10 -iface=none -key=k -endpoint=https://127.0.0.1:1 --etcd-ca-file=/absent");
    assert!(code == Some(1) && error.contains("/absent"), "{error}");
}
