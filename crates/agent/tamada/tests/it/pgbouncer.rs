//! Planned stops of the primary with a real PgBouncer: clients get no error, and no PgBouncer stays paused.

use std::fs;
use std::io::Write as _;
use std::net::{Shutdown, TcpListener, TcpStream};

use rustix::process::Signal;
use tamada_testing::free_port;

use crate::cluster::{TestCluster, signal, wait};
use crate::dcs::DcsKind;
use crate::processes::children;
use crate::testbed::pgbouncer::{Client, Load, PASSWORD, PgBouncer};

/// Limits that no test waits for.
const NO_LIMITS: &str = "pause_timeout: 600, max_pause: 900";
const SHORT_LIMITS: &str = "pause_timeout: 10, max_pause: 11";

fn section(consoles: &str, more: &str) -> String {
    format!("pgbouncer: {{consoles: [{consoles}], {more}}}")
}

/// A loopback address counts as each member's own PgBouncer, but this spelling of it counts as a host name.
fn shared_console(pgbouncer: &PgBouncer) -> String {
    pgbouncer.console().replace("127.0.0.1", "127.1")
}

fn reload(cluster: &TestCluster, index: usize, consoles: &str, more: &str) {
    cluster.write_configuration(index, &section(consoles, more));
    assert_eq!(cluster.post(index, "/reload", "").map(|(code, _)| code), Some(202));
}

fn restart(cluster: &TestCluster, index: usize) {
    let (code, body) = cluster.post(index, "/restart", "{}").expect("it answers");
    assert_eq!(code, 200, "{body}");
}

fn wait_for_log(cluster: &TestCluster, index: usize, text: &str) {
    wait(text, || cluster.log(index).contains(text).then_some(()));
}

fn wait_for_doctor(cluster: &TestCluster, codes: &[&str]) {
    wait("doctor has the findings", || {
        let (findings, _) = cluster.ctl(0, &["doctor"]);
        assert!(!findings.contains(PASSWORD), "{findings}");
        codes.iter().all(|code| findings.contains(code)).then_some(())
    });
}

/// The value of the first sample that has this name and this text among its labels.
fn metric(cluster: &TestCluster, index: usize, name: &str, label: &str) -> Option<f64> {
    let (page, name) = (cluster.get(index, "/metrics")?.1, format!("tamada_pgbouncer_{name}{{"));
    page.lines().find(|line| line.starts_with(&name) && line.contains(label))?.rsplit(' ').next()?.parse().ok()
}

fn record(cluster: &TestCluster) -> String {
    cluster.etcdctl(&["get", "--print-value-only", "/service/test/pgbouncer"]).trim().to_owned()
}

/// Waits for a primary and the end of the pause.
fn settle(cluster: &TestCluster) {
    cluster.wait_for_cluster(0);
    wait("the record is deleted", || record(cluster).is_empty().then_some(()));
}

/// Starts a restart of the first member, and returns while the pause waits for a transaction.
fn begin_pause(cluster: &TestCluster, pgbouncer: &PgBouncer) -> (Client, TcpStream) {
    let (transaction, before) = (pgbouncer.begin("app"), pgbouncer.count("PAUSE"));
    let mut request = TcpStream::connect(("127.0.0.1", cluster.members[0].rest)).expect("the agent listens");
    request.write_all(b"POST /restart HTTP/1.0\r\nContent-Length: 2\r\n\r\n{}").expect("the agent reads");
    wait("PAUSE is sent", || (pgbouncer.count("PAUSE") > before).then_some(()));
    (transaction, request)
}

/// Kills the first member's agent and its holder, so that neither can react to the other's death.
fn kill_agent_and_holder(cluster: &mut TestCluster) {
    cluster.freeze_agent(0);
    let is_holder = |pid: &u32| {
        fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains("pgbouncer-pause"))
    };
    children(cluster.members[0].agent_pid().expect("it runs"))
        .into_iter()
        .filter(is_holder)
        .for_each(|pid| signal(pid, Signal::KILL));
    cluster.kill_agent(0);
}

/// Starts the first member, and a PgBouncer that connects to it directly.
fn one_primary(members: usize, limits: &str) -> (TestCluster, PgBouncer) {
    let mut cluster = TestCluster::new(DcsKind::Etcd, members);
    let pgbouncer = PgBouncer::start(&cluster, cluster.members[0].postgres, "server_login_retry = 1");
    (0..members).for_each(|index| cluster.write_configuration(index, &section(&pgbouncer.console(), limits)));
    cluster.start(0);
    cluster.wait_for_cluster(0);
    (cluster, pgbouncer)
}

#[test]
fn clients_get_no_error_from_a_switchover_a_restart_or_a_shutdown() {
    switch_under_load(2);
}

#[test]
#[ignore = "make chaos"]
fn scenario_36_clients_of_pgbouncer_get_no_error_from_twenty_switchovers() {
    switch_under_load(20);
}

fn switch_under_load(switchovers: usize) {
    let mut cluster = TestCluster::new(DcsKind::Embedded { witnesses: 1 }, 2);
    let router = free_port();
    let pgbouncer = PgBouncer::start(&cluster, router, Load::SETTINGS);
    let section = section(&pgbouncer.console(), NO_LIMITS);
    (0..2).for_each(|index| cluster.write_configuration(index, &section));
    cluster.start_all();
    let first = cluster.wait_for_cluster(1);
    // The router runs on the member whose agent is not stopped.
    let second = 1 - first;
    cluster.write_configuration(second, &format!("{section}\nrouter: {{read_write: '127.0.0.1:{router}'}}"));
    assert_eq!(cluster.post(second, "/reload", "").map(|(code, _)| code), Some(202));
    wait("the router listens", || TcpStream::connect(("127.0.0.1", router)).ok());
    let mut load = Load::start(&cluster, &pgbouncer, first);

    for (from, to) in [(first, second), (second, first)].into_iter().cycle().take(switchovers) {
        let answer = cluster.start_switchover(from, to).recv().expect("the request ends");
        assert_eq!(answer.map(|(code, _)| code), Some(200));
        assert_eq!(cluster.wait_for_cluster(1), to);
        load.wait_until_all_write(&cluster, to);
        println!("switchover: paused for {:?} s", metric(&cluster, from, "last_pause_seconds", ""));
    }
    restart(&cluster, second);
    assert_eq!(pgbouncer.count("PAUSE"), switchovers, "the restart of a replica pauses nothing");
    restart(&cluster, first);
    load.wait_until_all_write(&cluster, first);
    cluster.wait_for_cluster(1);
    wait("the replica is published as running", || {
        cluster.get(first, "/cluster").filter(|(_, members)| members.contains("streaming"))
    });
    assert_eq!(cluster.stop(first), Some(0));
    assert_eq!(cluster.wait_for_cluster(0), second);
    load.wait_until_all_write(&cluster, second);

    assert_eq!(pgbouncer.count("PAUSE"), switchovers + 2);
    assert!(!(cluster.log(0) + &cluster.log(1)).contains(PASSWORD));
}

#[test]
fn no_pgbouncer_stays_paused_when_the_agent_dies_or_freezes() {
    let (mut cluster, pgbouncer) = one_primary(2, NO_LIMITS);

    // The holder resumes, without any agent.
    let _pause = begin_pause(&cluster, &pgbouncer);
    assert!(record(&cluster).contains(&format!("127.0.0.1:{} on a", pgbouncer.port)));
    cluster.kill_agent(0);
    pgbouncer.wait_until_resumed();
    cluster.start(0);
    settle(&cluster);

    // The next agent resumes from the record.
    let _pause = begin_pause(&cluster, &pgbouncer);
    kill_agent_and_holder(&mut cluster);
    assert!(pgbouncer.is_paused());
    cluster.start(0);
    pgbouncer.wait_until_resumed();
    settle(&cluster);

    // The holder resumes after `max_pause`.
    reload(&cluster, 0, &pgbouncer.console(), SHORT_LIMITS);
    let _pause = begin_pause(&cluster, &pgbouncer);
    cluster.freeze_agent(0);
    pgbouncer.wait_until_resumed();
    cluster.thaw_agent(0);
    settle(&cluster);
}

#[test]
#[ignore = "make test-all"]
fn failovers_do_not_wait_and_any_new_primary_ends_a_pause() {
    let (mut cluster, pgbouncer) = one_primary(2, NO_LIMITS);
    let shared = shared_console(&pgbouncer);
    reload(&cluster, 0, &shared, NO_LIMITS);
    cluster.write_configuration(1, &section(&shared, NO_LIMITS));
    cluster.start(1);
    cluster.wait_for_cluster(1);

    // A failover does not contact PgBouncer.
    pgbouncer.signal(Signal::STOP);
    let (code, body) = cluster.post(0, "/failover", r#"{"candidate": "b"}"#).expect("it answers");
    assert_eq!((code, cluster.wait_for_cluster(1)), (200, 1), "{body}");
    pgbouncer.signal(Signal::CONT);

    // The new primary has no `pgbouncer` section.
    cluster.write_configuration(0, "");
    assert_eq!(cluster.post(0, "/reload", "").map(|(code, _)| code), Some(202));
    assert_eq!(cluster.start_switchover(1, 0).recv().expect("the request ends").map(|(code, _)| code), Some(200));
    settle(&cluster);
    assert_eq!((pgbouncer.count("PAUSE"), pgbouncer.is_paused(), cluster.wait_for_cluster(1)), (1, false, 0));

    // The pausing host is lost. The lock is deleted, so that the test need not wait for it to expire.
    reload(&cluster, 0, &shared, NO_LIMITS);
    let _pause = begin_pause(&cluster, &pgbouncer);
    kill_agent_and_holder(&mut cluster);
    cluster.kill_postgres(0);
    assert!(pgbouncer.is_paused());
    cluster.etcdctl(&["del", "/service/test/leader"]);
    pgbouncer.wait_until_resumed();
    assert_eq!(cluster.leader(), Some(1));
    settle(&cluster);
}

#[test]
#[ignore = "make test-all"]
fn another_member_resumes_when_the_pausing_host_and_the_dcs_are_gone() {
    let (mut cluster, pgbouncer) = one_primary(2, NO_LIMITS);
    let shared = shared_console(&pgbouncer);
    reload(&cluster, 0, &shared, SHORT_LIMITS);
    cluster.write_configuration(1, &section(&shared, SHORT_LIMITS));
    cluster.start(1);
    cluster.wait_for_cluster(1);

    let _pause = begin_pause(&cluster, &pgbouncer);
    kill_agent_and_holder(&mut cluster);
    cluster.kill_postgres(0);
    wait("b has read the record", || (metric(&cluster, 1, "paused", "")? == 1.0).then_some(()));
    cluster.dcs.kill();
    pgbouncer.wait_until_resumed();
    wait_for_log(
        &cluster,
        1,
        &format!("made sure that PgBouncer 127.1:{}, which a paused, is resumed", pgbouncer.port),
    );
}

#[test]
fn a_frozen_pgbouncer_delays_no_recovery_and_is_resumed_later() {
    let (cluster, pgbouncer) = one_primary(1, NO_LIMITS);
    let _pause = begin_pause(&cluster, &pgbouncer);
    pgbouncer.signal(Signal::STOP);
    cluster.kill_postgres(0);
    wait("the failure is shown", || (metric(&cluster, 0, "resume_failing", "")? == 1.0).then_some(()));
    assert_eq!(cluster.sql(0, "select pg_is_in_recovery()").as_deref(), Ok("f"));
    wait_for_doctor(&cluster, &["pgbouncer-paused"]);
    wait_for_log(&cluster, 0, "cannot resume PgBouncer");
    pgbouncer.signal(Signal::CONT);
    settle(&cluster);
    assert!(!pgbouncer.is_paused());
    wait("the failure is over", || (metric(&cluster, 0, "resume_failing", "")? == 0.0).then_some(()));
}

#[test]
#[ignore = "make test-all"]
fn what_cannot_be_paused_does_not_prevent_a_restart() {
    let (cluster, pgbouncer) = one_primary(1, NO_LIMITS);
    let server = cluster.members[0].postgres;

    // An operator's pause stays, of the whole PgBouncer or of a database.
    pgbouncer.admin("PAUSE");
    restart(&cluster, 0);
    settle(&cluster);
    assert!(pgbouncer.is_paused());
    wait_for_log(&cluster, 0, "is paused already; leaving it as it is");
    wait_for_doctor(&cluster, &["pgbouncer-paused"]);
    pgbouncer.admin("RESUME");
    pgbouncer.admin("PAUSE other");
    let socket = format!("'host={} port={} user=postgres password={PASSWORD}'", cluster.base.display(), pgbouncer.port);
    reload(&cluster, 0, &socket, &format!("databases: [app, other], {NO_LIMITS}"));
    restart(&cluster, 0);
    settle(&cluster);
    let commands = ["PAUSE", "PAUSE 'app'", "RESUME 'app'", "PAUSE 'other'", "RESUME 'other'"];
    assert_eq!(commands.map(|command| pgbouncer.count(command)), [1, 1, 1, 1, 0]);
    pgbouncer.admin("RESUME other");

    // A long transaction, session mode, and consoles that are frozen, down, or refuse the user.
    let (frozen, session) =
        (PgBouncer::start(&cluster, server, ""), PgBouncer::start(&cluster, server, "pool_mode = session"));
    let (_transaction, _session) = (pgbouncer.begin("app"), session.begin("app"));
    frozen.signal(Signal::STOP);
    let viewer = format!("'postgresql://viewer:{PASSWORD}@localhost:{}'", pgbouncer.port);
    let down = format!("'host=127.0.0.1 port={}'", free_port());
    let consoles = [pgbouncer.console(), session.console(), frozen.console(), viewer, down].join(", ");
    reload(&cluster, 0, &consoles, "pause_timeout: 8");
    restart(&cluster, 0);
    settle(&cluster);
    wait_for_doctor(&cluster, &["pgbouncer-unusable", "pgbouncer-session-mode"]);
    if !pgbouncer.admin("SHOW CONFIG").contains("max_prepared_statements|200") {
        wait_for_doctor(&cluster, &["pgbouncer-prepared-statements"]);
    }
    frozen.signal(Signal::CONT);
    assert!(![&pgbouncer, &session, &frozen].iter().any(|pgbouncer| pgbouncer.is_paused()));
    for text in [
        &format!("PgBouncer 127.0.0.1:{} on a has not finished its transactions", pgbouncer.port),
        "has pool_mode = session for app",
        "may get errors: no response within 4.0 s",
        "may get errors: its user is not listed in admin_users",
        "Connection refused",
    ] {
        wait_for_log(&cluster, 0, text);
    }
    let totals = ["drained", "timed_out", "skipped"].map(|result| metric(&cluster, 0, "pauses_total", result));
    assert_eq!(totals, [Some(1.0), Some(2.0), Some(5.0)]);

    // An invalid section is refused by a reload, and no output has the password.
    let (effective, _) = cluster.ctl(0, &["show-config", "--effective"]);
    assert!(effective.contains("pgbouncer.consoles") && !effective.contains(PASSWORD), "{effective}");
    reload(&cluster, 0, &format!("'user=postgres password={PASSWORD}'"), "");
    wait_for_log(&cluster, 0, "pgbouncer.consoles, entry 1: host is missing");
    assert!(!cluster.log(0).contains(PASSWORD));
}

/// A load balancer that takes the servers in turn. Returns its port.
fn balance(servers: Vec<(&'static str, u16)>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("it is bound").port();
    std::thread::spawn(move || {
        for (client, server) in listener.incoming().flatten().zip(servers.iter().cycle()) {
            let Ok(server) = TcpStream::connect(server) else { return };
            for (from, to) in [(&client, &server), (&server, &client)] {
                let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                std::thread::spawn(move || (std::io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
            }
        }
    });
    port
}

#[test]
#[ignore = "make test-all"]
fn an_address_that_several_processes_share_is_not_paused() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    let (port, hosts) = (free_port(), ["127.0.0.2", "127.0.0.3", "127.0.0.4", "127.0.0.5"]);
    let processes = hosts.map(|own| PgBouncer::start_sharing(&cluster, own, port, cluster.members[0].postgres));
    let pauses = || processes.each_ref().map(|process| process.count("PAUSE"));
    let console = |port: u16| format!("'host=127.0.0.1 port={port} user=postgres password={PASSWORD}'");
    let balancer = balance(hosts.map(|host| (host, port)).into());
    cluster.write_configuration(0, &section(&[console(port), console(balancer)].join(", "), NO_LIMITS));
    cluster.start(0);
    cluster.wait_for_cluster(0);

    restart(&cluster, 0);
    settle(&cluster);
    assert_eq!(pauses(), [0; 4]);
    assert_eq!(cluster.log(0).matches("its address leads to several PgBouncer processes").count(), 2);
    wait_for_doctor(&cluster, &["pgbouncer-unusable", "several PgBouncer processes"]);

    // An older agent has paused one process, and its host is lost.
    for (id, shared) in [(1, port), (2, balancer)] {
        processes[2].admin("PAUSE");
        let paused = [format!("127.0.0.1:{shared} on a")];
        let left = serde_json::json!({"id": id, "member": "z", "paused": paused, "max_pause": 1.0, "resume": true});
        cluster.etcdctl(&["put", "/service/test/pgbouncer", &left.to_string()]);
        settle(&cluster);
        assert!(!processes[2].is_paused());
    }

    // A process is paused by its own address, also through a proxy.
    reload(&cluster, 0, &[processes[0].console(), console(balance(vec![(hosts[1], port)]))].join(", "), NO_LIMITS);
    restart(&cluster, 0);
    settle(&cluster);
    assert_eq!(pauses(), [1, 1, 2, 0]);
    assert!(!processes.iter().any(PgBouncer::is_paused));
}
