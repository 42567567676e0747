//! A running cluster is moved to mutual TLS by a reload, and is then operated through it.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use rustix::process::Signal;
use tamada_testing::Pki;

use crate::cluster::{TestCluster, signal, wait};
use crate::dcs::DcsKind;
use crate::router::{Ports, Standalone};

/// Rewrites the member's file with more `restapi` keys and a `ctl` section.
fn configure(cluster: &TestCluster, index: usize, restapi: &str, ctl: &str) {
    cluster.write_configuration(index, &format!("ctl: {{{ctl}}}"));
    let text = fs::read_to_string(cluster.config(index)).unwrap();
    fs::write(cluster.config(index), text.replace("restapi: {", &format!("restapi: {{{restapi}, "))).unwrap();
}

fn reload(cluster: &TestCluster, index: usize) {
    signal(cluster.members[index].agent_pid().unwrap(), Signal::HUP);
}

/// The body of a successful response over TLS.
fn curl(cluster: &TestCluster, pki: &Pki, index: usize, path: &str) -> Option<String> {
    let mut curl = Command::new("curl");
    curl.args("-sfk --noproxy * --cert member.crt:sesame --key member.key".split(' ')).current_dir(pki.path(""));
    let output = curl.arg(format!("https://127.0.0.1:{}{path}", cluster.members[index].rest)).output().unwrap();
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

#[test]
#[ignore = "make test-all"]
fn a_cluster_moves_to_mutual_tls_by_reload_and_switches_over() {
    let pki = Pki::default();
    pki.issue("member", "not-the-address", "");
    pki.encrypt_key("member", "sesame");
    fs::set_permissions(pki.path("member.key"), fs::Permissions::from_mode(0o644)).unwrap();
    let [cert, key, ca] = ["member.crt", "member.key", "ca.crt"].map(|file| pki.path(file).display().to_string());
    let identity = format!("certfile: {cert}, keyfile: {key}, keyfile_password: sesame");
    let restapi = format!("{identity}, cafile: {ca}, verify_client: required, auth: 'admin:example'");
    let wrong_password = restapi.replace("sesame", "wrong");
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);

    configure(&cluster, 0, &wrong_password, &identity);
    cluster.start(0);
    assert_eq!(cluster.wait_for_exit(0), Some(1));
    assert!(cluster.log(0).contains("member.key\": the password is wrong"), "{}", cluster.log(0));

    cluster.write_configuration(0, "");
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    let replica = 1 - leader;

    configure(&cluster, leader, &wrong_password, &identity);
    reload(&cluster, leader);
    wait("the reload is refused", || cluster.log(leader).contains("the previous one stays in force").then_some(()));
    assert_eq!(cluster.leader(), Some(leader));

    for index in [leader, replica] {
        configure(&cluster, index, &restapi, &identity);
        reload(&cluster, index);
    }
    for index in [leader, replica] {
        wait("both api_urls are https", || {
            (curl(&cluster, &pki, index, "/cluster")?.matches("https://").count() == 2).then_some(())
        });
        assert_eq!(cluster.get(index, "/patroni"), None);
    }

    let (output, _) = cluster.ctl(leader, &["reload", "test", "--force"]);
    assert!(output.contains("does not match host name \"127.0.0.1\""), "{output}");
    // The leader accepts a switchover only after it has queried the candidate's REST API.
    let candidate = cluster.members[replica].name.clone();
    let (output, code) = cluster.ctl(leader, &["-k", "switchover", "--candidate", &candidate, "--force"]);
    assert!(code == Some(0) && output.contains("Successfully switched over"), "{output}");
    wait("the candidate is the primary", || curl(&cluster, &pki, replica, "/primary"));

    let (output, code) = cluster.ctl(replica, &["-k", "edit-config", "--set", "failsafe_mode=true", "--force"]);
    assert_eq!(code, Some(0), "{output}");
    // A member that has not read the new configuration before the DCS goes down refuses the failsafe request.
    for index in [leader, replica] {
        wait("both members know the failsafe topology", || {
            (curl(&cluster, &pki, index, "/failsafe")?.matches("https://").count() == 2).then_some(())
        });
    }
    let ports = Ports::new();
    let _router =
        Standalone::start(&cluster, &ports, &format!("ctl: {{{identity}, cacert: {ca}, insecure: true}}"), "");
    wait("a router gets the leader's report over TLS", || {
        fs::read_to_string(cluster.base.join("router.log")).ok()?.contains("holds the leader lock and").then_some(())
    });
    cluster.dcs.kill();
    wait("failsafe is acknowledged over TLS", || cluster.log(replica).contains("/failsafe: Accepted").then_some(()));
}
