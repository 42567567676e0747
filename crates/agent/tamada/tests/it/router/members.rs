//! `tamada router` without access to the DCS, and what the members tell every router.

use std::fs;
use std::net::{Ipv6Addr, TcpListener, TcpStream};

use super::{Ports, Session, Standalone, metric, reload_member, router_command};
use crate::cluster::{TestCluster, wait};
use crate::dcs::DcsKind;
use crate::fast_failover::{LONG_TTL, enable, isolate, successor};
use crate::testbed::Testbed;
use crate::testbed::namespaces::with_machines;
use crate::testbed::pgbouncer::{Load, PgBouncer};

/// No check that recurs by itself, and none that times out, can explain what the router then does.
const NO_POLLING: &str = "hold_timeout: 600, check_interval: 600, check_timeout: 600";

/// The keys of `router` that name this member alone.
fn knowing(cluster: &TestCluster, index: usize) -> String {
    let (host, port) = (cluster.testbed.address(index), cluster.members[index].rest);
    format!("members: ['http://{host}:{port}'], data_dir: '{}/router'", cluster.base.display())
}

/// The exit code and the messages of `--validate-config`, after one replacement in the router's file.
fn validate(cluster: &TestCluster, from: &str, to: &str) -> (Option<i32>, String) {
    let file = cluster.base.join("router.yml");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace(from, to)).unwrap();
    let output = router_command(cluster).arg("--validate-config").output().unwrap();
    fs::write(&file, text).unwrap();
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn connections_are_held_from_the_end_of_pgbouncers_pause_until_a_primary_is_back() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    let ports = Ports::new();
    let pgbouncer = PgBouncer::start(&cluster, ports.read_write, Load::SETTINGS);
    let (gate, consoles) = (cluster.base.join("may-stop"), pgbouncer.console());
    for index in 0..2 {
        cluster.write_configuration(
            index,
            &format!("pgbouncer: {{consoles: [{consoles}], pause_timeout: 600, max_pause: 900}}"),
        );
        let script = format!("  before_stop: sh -c 'until test -e {}; do sleep 0.05; done'\n  pgpass:", gate.display());
        let text = fs::read_to_string(cluster.config(index)).unwrap();
        fs::write(cluster.config(index), text.replace("  pgpass:", &script)).unwrap();
    }
    cluster.start(0);
    cluster.wait_for_cluster(0);
    let router = Standalone::without_dcs(&cluster, &ports, &format!("{}, {NO_POLLING}", knowing(&cluster, 0)));
    assert_eq!(validate(&cluster, "test", "test"), (Some(0), String::new()));
    let (code, messages) = validate(&cluster, "scope: test", "scope: other");
    assert!(code == Some(1) && messages.contains("it is in the cluster test, not other"), "{messages}");
    let (code, messages) =
        validate(&cluster, &cluster.members[0].rest.to_string(), &cluster.members[1].rest.to_string());
    assert!(code == Some(0) && messages.contains("Connection refused"), "{messages}");
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
        TcpStream::connect((Ipv6Addr::LOCALHOST, ports.read_write)).expect("localhost has both addresses");
    }
    cluster.start(1);
    cluster.wait_for_cluster(1);
    ports.wait_for_routes(&cluster, "/read-write", &[0]);
    let mut load = Load::start(&cluster, &pgbouncer, 0);
    let held =
        || metric(&ports.get(&cluster, "/metrics").unwrap().1, "tamada_router_held_connections_total", "read_write");

    let (transaction, held_before) = (pgbouncer.begin("app"), held());
    let switchover = cluster.start_switchover(0, 1);
    wait("PAUSE is sent", || (pgbouncer.count("PAUSE") == 1).then_some(()));
    assert_eq!(Session::open(&cluster, ports.read_write).unwrap().member(&cluster), 0);
    assert_eq!(held(), held_before, "PAUSE would count a connection that is held as a failed login");
    drop(transaction);
    ports.wait_for(&cluster, "/read-write", 503, "state stopping");
    fs::write(&gate, "").unwrap();
    assert_eq!(switchover.recv().unwrap().map(|(code, _)| code), Some(200));
    assert_eq!(cluster.wait_for_cluster(1), 1);
    load.wait_until_all_write(&cluster, 1);

    // A restart changes no key that the DCS would report.
    fs::remove_file(&gate).unwrap();
    std::thread::scope(|threads| {
        let restart = threads.spawn(|| cluster.post(1, "/restart", "{}"));
        ports.wait_for(&cluster, "/read-write", 503, "state restarting");
        fs::write(&gate, "").unwrap();
        assert_eq!(restart.join().unwrap().map(|(code, _)| code), Some(200));
    });
    load.wait_until_all_write(&cluster, 1);

    // A reload names a member that is not running, and then one that cannot read the DCS.
    drop(load);
    cluster.configure(1, &serde_json::json!({"pause": true}));
    wait("the cluster is paused", || cluster.status(1)?["pause"].as_bool());
    cluster.kill_host(0);
    cluster.dcs.kill();
    drop(router);
    fs::remove_dir_all(cluster.base.join("router")).unwrap();
    let router = Standalone::without_dcs(&cluster, &ports, &knowing(&cluster, 0));
    ports.wait_for(&cluster, "/read-write", 503, "no member answers (http://127.0.0.1:");
    router.reload(&knowing(&cluster, 1));
    ports.wait_for_routes(&cluster, "/read-write", &[1]);
}

#[test]
#[ignore = "make test-all"]
fn members_that_are_cut_off_get_no_clients_although_the_router_reaches_them() {
    with_machines(|| {
        let testbed = Testbed::separate_machines(5);
        let mut cluster = TestCluster::on(testbed, DcsKind::Embedded { witnesses: 0 }, 3, LONG_TTL);
        cluster.start_all();
        let (old, clients, ports) = (enable(&cluster, "quorum"), cluster.client_host(), Ports::new());
        let (current, stale) = ((old + 1) % 3, (old + 2) % 3);
        let router = Standalone::without_dcs(&cluster, &ports, &knowing(&cluster, old));
        let code = |path| cluster.get(stale, path).map(|(code, _)| code);
        let own_router_uses = |count| {
            wait("the member's own router has decided", || {
                let line = format!("port=\"read_only\"}} {count}");
                let page = cluster.get(stale, "/metrics")?.1;
                page.lines()
                    .any(|found| found.starts_with("tamada_router_backends") && found.ends_with(&line))
                    .then_some(())
            });
        };
        reload_member(&cluster, stale, &Ports::new().section(""));
        own_router_uses(2);
        ports.wait_for_routes(&cluster, "/read-only", &[current, stale]);

        isolate(&cluster, stale, clients);
        cluster.sql(old, "create table t ()").unwrap();
        ports.wait_for_routes(&cluster, "/read-only", &[current]);
        wait("the replica knows that it is stale", || (code("/replica?lag=16MB") == Some(503)).then_some(()));
        assert_eq!(code("/replica"), Some(200));
        own_router_uses(0);
        cluster.testbed.heal_network();
        ports.wait_for_routes(&cluster, "/read-only", &[current, stale]);
        wait("the replica is current", || (code("/replica?lag=16MB") == Some(200)).then_some(()));
        enable(&cluster, "quorum");

        // The router's only configured member goes on reporting its lease, and its last view of the cluster.
        let session = Session::open(&cluster, ports.read_write).unwrap();
        isolate(&cluster, old, clients);
        let new = successor(&cluster, old);
        session.wait_until_closed();
        assert_eq!(Session::open(&cluster, ports.read_write).unwrap().member(&cluster), new);

        drop(router);
        isolate(&cluster, old, clients + 1);
        let _router = Standalone::without_dcs(&cluster, &ports, &knowing(&cluster, old));
        ports.wait_for_routes(&cluster, "/read-write", &[new]);
    });
}
