//! This build reads everything that the first release stored. The files are described in `fixtures/README.md`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use crate::cluster::{SHORT_TTL, TestCluster, wait};
use crate::dcs::DcsKind;
use crate::testbed::Testbed;
use crate::testbed::namespaces::with_machines;

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fixtures/format-1").join(name)
}

fn json_fixture(name: &str) -> Value {
    serde_json::from_slice(&fs::read(fixture(name)).unwrap()).unwrap()
}

/// Copies a fixture to `target`, owned by the user that runs the agents.
fn install(cluster: &TestCluster, name: &str, target: &Path) {
    let mut copy = cluster.command(Path::new("dd"));
    copy.arg(format!("of={}", target.display())).arg("status=none").stdin(fs::File::open(fixture(name)).unwrap());
    assert!(copy.status().unwrap().success());
}

fn etcdctl(cluster: &TestCluster, voter: usize, arguments: &[&str]) -> Option<Value> {
    let mut command = Command::new("etcdctl");
    command.env("ETCDCTL_API", "3").args(["--user", "any:fixture", "--write-out", "json", "--endpoints"]);
    command.arg(format!("127.0.0.1:237{voter}")).args(arguments);
    let output = cluster.testbed.machine(0).run_blocking(move || command.output()).unwrap();
    serde_json::from_slice(&output.stdout).ok()
}

/// Everything about a key. The lease ID is rounded, as it is in the recorded list.
fn comparable(key: &Value) -> Value {
    let fields = ["key", "value", "create_revision", "mod_revision", "version"].map(|field| &key[field]);
    json!([fields, key["lease"].as_f64()])
}

#[test]
fn the_embedded_store_opens_with_all_keys_revisions_and_leases() {
    // The voters' addresses are part of the store, so they need a network of their own.
    with_machines(|| {
        let cluster = TestCluster::on(Testbed::separate_machines(2), DcsKind::Embedded { witnesses: 0 }, 0, SHORT_TTL);
        let mut unpack = cluster.command(Path::new("tar"));
        assert!(unpack.arg("-xz").stdin(fs::File::open(fixture("store.tar.gz")).unwrap()).status().unwrap().success());
        let voters = [1, 2, 3].map(|voter| {
            let partners: Vec<_> = (1..=3).filter(|n| *n != voter).map(|n| format!("127.0.0.1:222{n}")).collect();
            let raft = json!({
                "self_addr": format!("127.0.0.1:222{voter}"), "partner_addrs": partners, "password": "fixture",
                "etcd_addr": format!("127.0.0.1:237{voter}"), "data_dir": format!("store-{voter}"),
            });
            let file = cluster.base.join(format!("voter-{voter}.yml"));
            fs::write(&file, json!({"raft": raft}).to_string()).unwrap();
            let mut command = cluster.command(&cluster.base.join("tamada"));
            command.arg("voter").arg(file).stderr(cluster.log_file(&format!("voter-{voter}")));
            cluster.testbed.machine(0).spawn(command).unwrap()
        });

        let recorded = json_fixture("keys.json");
        for voter in 1..=3 {
            let listed = wait("the voter lists the keys", || etcdctl(&cluster, voter, &["get", "--prefix", "/"]));
            let listed: Vec<Value> = listed["kvs"].as_array().unwrap().iter().map(comparable).collect();
            for key in recorded.as_array().unwrap() {
                assert!(listed.contains(&comparable(key)), "voter {voter} lacks {key}");
            }
        }
        let deleted = wait("the store answers", || etcdctl(&cluster, 1, &["get", "/deleted"]));
        assert_eq!(deleted["kvs"], Value::Null);
        let written = wait("the store accepts a write", || etcdctl(&cluster, 2, &["put", "/new", "key"]));
        assert!(written["header"]["revision"].as_u64() > deleted["header"]["revision"].as_u64());

        for mut voter in voters {
            voter.kill().unwrap();
            voter.wait().unwrap();
        }
    });
}

#[test]
fn the_cached_dynamic_configuration_fills_an_empty_dcs() {
    let mut cluster = TestCluster::new(DcsKind::Embedded { witnesses: 0 }, 1);
    cluster.start(0);
    cluster.wait_for_cluster(0);
    cluster.stop(0);
    cluster.lose_store_of(0);
    install(&cluster, "agent/patroni.dynamic.json", &cluster.data_dir(0).join("patroni.dynamic.json"));

    cluster.start(0);
    cluster.wait_for_cluster(0);
    let config: Value = wait("the DCS has a configuration", || {
        let (_, body) = cluster.get(0, "/config").filter(|(status, _)| *status == 200)?;
        serde_json::from_str(&body).ok()
    });
    assert_eq!(config, json_fixture("agent/patroni.dynamic.json"));
    assert_eq!(cluster.sql(0, "show work_mem").as_deref(), Ok("7MB"));
}

#[test]
fn the_markers_of_an_interrupted_clone_and_rewind_are_understood() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start(0);
    cluster.wait_for_cluster(0);
    let data_dir = cluster.data_dir(1);
    let install_marker = |cluster: &TestCluster, marker: &str| {
        install(cluster, &format!("agent/data.{marker}"), &data_dir.with_extension(marker));
    };

    // Without its marker, half a copy would be left for the operator.
    let mut half_a_copy = cluster.command(Path::new("sh"));
    half_a_copy.args(["-c", "mkdir -m 700 pg-b pg-b/base && cp pg-a/PG_VERSION pg-b"]);
    assert!(half_a_copy.status().unwrap().success());
    install_marker(&cluster, "copy-underway");
    cluster.start(1);
    cluster.wait_for_cluster(1);
    assert!(!data_dir.with_extension("copy-underway").exists());

    // The recorded rewind had another source, so it can be neither completed nor started.
    cluster.stop(1);
    install_marker(&cluster, "rewind-underway");
    install_marker(&cluster, "rewind-source");
    cluster.start(1);
    wait("the log names the interrupted rewind", || cluster.log(1).contains("an interrupted pg_rewind").then_some(()));
    assert_eq!(cluster.postmaster(1), None);
}
