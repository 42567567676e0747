//! The router on real clusters: inside a member's agent, and alone as `tamada router`.

mod members;

use std::fs;
use std::io::Read;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use tamada_testing::free_port;
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

use crate::cluster::{LIMIT, TestCluster, Timing, clock, http, in_own_session, signal, wait};
use crate::dcs::DcsKind;
use crate::testbed::Testbed;
use crate::testbed::namespaces::with_machines;

/// `tamada router` on the clients' host.
pub struct Standalone<'a> {
    process: Child,
    file: PathBuf,
    ports: &'a Ports,
}

pub struct Ports {
    pub read_write: u16,
    read_only: u16,
    http: u16,
}

impl Ports {
    pub fn new() -> Self {
        Self { read_write: free_port(), read_only: free_port(), http: free_port() }
    }

    fn section(&self, more: &str) -> String {
        let Self { read_write, read_only, http } = self;
        format!(
            "router: {{read_write: 'localhost:{read_write}', read_only: '127.0.0.1:{read_only}', \
             http_listen: '127.0.0.1:{http}', {more}}}\n"
        )
    }

    fn get(&self, cluster: &TestCluster, path: &str) -> Option<(u16, String)> {
        let (address, request) = (([127, 0, 0, 1], self.http).into(), format!("GET {path}"));
        cluster.client_machine().run_blocking(move || http(address, &request, "", LIMIT))
    }

    /// Waits until the health check has this status code, and its body contains `text`.
    fn wait_for(&self, cluster: &TestCluster, path: &str, code: u16, text: &str) {
        wait(&format!("{path} gives {code} {text:?}"), || {
            self.get(cluster, path).filter(|(status, body)| *status == code && body.contains(text))
        });
    }

    /// Waits until exactly these members get the port's new connections.
    pub fn wait_for_routes(&self, cluster: &TestCluster, path: &str, members: &[usize]) {
        let mut names: Vec<_> = members.iter().map(|index| cluster.members[*index].name.as_str()).collect();
        names.sort_unstable();
        let expected = (200, names.join(" ") + "\n");
        wait(&format!("{path} leads to {names:?}"), || self.get(cluster, path).filter(|answer| *answer == expected));
    }
}

impl<'a> Standalone<'a> {
    /// `sections` are further top-level sections, and `more` further keys of `router`.
    pub fn start(cluster: &TestCluster, ports: &'a Ports, sections: &str, more: &str) -> Self {
        Self::launch(cluster, ports, &format!("{}\n{sections}", cluster.dcs.section(&cluster.base, None)), more)
    }

    /// `more` must have `members`.
    pub fn without_dcs(cluster: &TestCluster, ports: &'a Ports, more: &str) -> Self {
        Self::launch(cluster, ports, "", more)
    }

    fn launch(cluster: &TestCluster, ports: &'a Ports, sections: &str, more: &str) -> Self {
        let file = cluster.base.join("router.yml");
        fs::write(&file, format!("scope: test\n{sections}\n{}", ports.section(more))).unwrap();
        let mut command = router_command(cluster);
        command.stderr(cluster.log_file("router"));
        in_own_session(&mut command);
        let process = cluster.client_machine().spawn(command).unwrap();
        ports.wait_for(cluster, "/liveness", 200, "");
        Self { process, file, ports }
    }

    fn reload(&self, more: &str) {
        let text = fs::read_to_string(&self.file).unwrap();
        let (before, _) = text.split_once("router: ").unwrap();
        fs::write(&self.file, format!("{before}{}", self.ports.section(more))).unwrap();
        signal(self.process.id(), Signal::HUP);
    }
}

impl Drop for Standalone<'_> {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn router_command(cluster: &TestCluster) -> Command {
    let mut command = cluster.command(&cluster.base.join("tamada"));
    command.args(["router", "router.yml"]).stdout(Stdio::null());
    command
}

/// One connection through a router.
struct Session(Arc<Client>);

fn describe(error: tokio_postgres::Error) -> String {
    error.as_db_error().map_or_else(|| format!("{error:?}"), |error| format!("{} {error}", error.code().code()))
}

impl Session {
    fn open(cluster: &TestCluster, port: u16) -> Result<Self, String> {
        cluster.client_machine().block_on(async move { connect(port).await.map(|client| Self(client.into())) })
    }

    /// The first value of the result.
    fn query(&self, cluster: &TestCluster, sql: &'static str) -> Result<String, String> {
        let client = self.0.clone();
        cluster.client_machine().block_on(async move { query(&client, sql).await })
    }

    fn member(&self, cluster: &TestCluster) -> usize {
        let port = self.query(cluster, "show port").unwrap();
        cluster.members.iter().position(|member| member.postgres.to_string() == port).unwrap()
    }

    fn wait_until_closed(&self) {
        wait("the session is closed", || self.0.is_closed().then_some(()));
    }
}

async fn connect(port: u16) -> Result<Client, String> {
    let mut config = Config::new();
    config.host("127.0.0.1").port(port).user("postgres").keepalives(false);
    let (client, connection) = config.connect(NoTls).await.map_err(describe)?;
    tokio::spawn(connection);
    Ok(client)
}

async fn query(client: &Client, sql: &str) -> Result<String, String> {
    let messages = tokio::time::timeout(LIMIT, client.simple_query(sql)).await.map_err(|_| "no response")?;
    let first = messages.map_err(describe)?.into_iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    });
    Ok(first.unwrap_or_default())
}

fn metric(page: &str, name: &str, labels: &str) -> u64 {
    let line = page.lines().find(|line| line.starts_with(&format!("{name}{{")) && line.contains(labels));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or_else(|| panic!("no {name} {labels}: {page}"))
}

fn reload_member(cluster: &TestCluster, index: usize, extra: &str) {
    cluster.write_configuration(index, extra);
    signal(cluster.members[index].agent_pid().unwrap(), Signal::HUP);
}

#[test]
fn a_router_with_a_mistyped_scope_names_the_clusters_of_the_dcs() {
    let cluster = TestCluster::new(DcsKind::Etcd, 1);
    cluster.etcdctl(&["put", "/service/tests/initialize", "1"]);
    let ports = Ports::new();
    let _router = Standalone::start(&cluster, &ports, "", "hold_timeout: 0.2");
    let wait_for_error = |port, text: &str| {
        wait(text, || Session::open(&cluster, port).err().filter(|error| error.contains(text)));
    };
    for port in [ports.read_write, ports.read_only] {
        wait_for_error(port, "the DCS has no cluster test; this namespace has: tests");
    }
    cluster.etcdctl(&["put", "/service/test/initialize", "1"]);
    wait_for_error(ports.read_write, "no member holds the leader lock");
}

#[test]
fn clients_follow_the_cluster_through_a_router_of_their_own() {
    let mut cluster = TestCluster::new(DcsKind::Embedded { witnesses: 0 }, 3);
    cluster.set_timing(Timing { ttl: 60, loop_wait: 1, retry_timeout: 5 });
    let ports = Ports::new();
    let mut router = Standalone::start(&cluster, &ports, "", "hold_timeout: 0.2");
    let error = Session::open(&cluster, ports.read_write).err().expect("there is no cluster yet");
    assert!(error.starts_with("57P03") && error.contains("the DCS cannot be read"), "{error}");
    a_second_router_on_the_same_ports_exits(&cluster);
    silent_connections_do_not_delay_a_health_check(&cluster, &ports);

    // A client that comes before the cluster is held until there is a primary.
    router.reload("hold_timeout: 120, max_lag: 1MB, max_connections: 77");
    ports.wait_for(&cluster, "/metrics", 200, "tamada_router_max_connections{scope=\"test\"} 77\n");
    let early = cluster.client_machine().start({
        let port = ports.read_write;
        async move { drop(query(&connect(port).await.unwrap(), "create table t (n int)").await.unwrap()) }
    });
    cluster.start_all();
    cluster.client_machine().block_on(early).unwrap();
    let first = cluster.wait_for_cluster(2);

    let leader = a_switchover_refuses_no_connection(&cluster, &ports, first);
    replicas_that_lag_or_are_tagged_get_no_new_connections(&cluster, &router, leader);

    let session = Session::open(&cluster, ports.read_write).unwrap();
    cluster.kill_agent(leader);
    wait("the router has noticed", || {
        let log = fs::read_to_string(cluster.base.join("router.log")).ok()?;
        log.lines().rfind(|line| line.contains("read-write"))?.contains("according to its member key").then_some(())
    });
    assert_eq!(Session::open(&cluster, ports.read_write).unwrap().member(&cluster), leader);
    cluster.start(leader);
    wait("the new agent is the leader", || cluster.leader());
    session.query(&cluster, "insert into t values (0)").expect("the session has outlived the agent");

    signal(router.process.id(), Signal::TERM);
    assert_eq!(wait("the router ends", || router.process.try_wait().unwrap()).code(), Some(0));
}

fn a_second_router_on_the_same_ports_exits(cluster: &TestCluster) {
    let mut second = router_command(cluster).stderr(Stdio::piped()).spawn().unwrap();
    assert_eq!(wait("the second router ends", || second.try_wait().unwrap()).code(), Some(1));
    let mut log = String::new();
    second.stderr.take().unwrap().read_to_string(&mut log).unwrap();
    assert!(log.contains("router.read_write: could not listen"), "{log}");
}

/// These are more than the router and its listen queue hold, and no attempt waits until the first one times out.
fn silent_connections_do_not_delay_a_health_check(cluster: &TestCluster, ports: &Ports) {
    let address = ([127, 0, 0, 1], ports.http).into();
    let connect = || std::net::TcpStream::connect_timeout(&address, std::time::Duration::from_secs(4));
    let silent: Vec<_> = (0..600).map(|_| connect().expect("the router keeps accepting")).collect();
    assert_eq!(ports.get(cluster, "/liveness").map(|(code, _)| code), Some(200));
    drop(silent);
}

/// Returns the new leader.
fn a_switchover_refuses_no_connection(cluster: &TestCluster, ports: &Ports, from: usize) -> usize {
    let (to, commits, is_over) = ((from + 1) % 3, AtomicU32::new(0), AtomicBool::new(false));
    let old_session = Session::open(cluster, ports.read_write).unwrap();
    let write = || {
        let (mut last, mut longest, start) = (clock(), Duration::ZERO, clock());
        while !is_over.load(Ordering::Relaxed) && start.elapsed() < LIMIT {
            let session = match Session::open(cluster, ports.read_write) {
                Err(error) if error.starts_with("57P01") => continue,
                opened => opened.expect("no connection is refused"),
            };
            match session.query(cluster, "insert into t values (1)") {
                Ok(_) => {
                    (longest, last) = (longest.max(last.elapsed()), clock());
                    commits.fetch_add(1, Ordering::Relaxed);
                }
                // A session that the shutdown ends is lost, but none may reach a standby.
                Err(error) => assert!(!error.starts_with("25006"), "{error}"),
            }
        }
        eprintln!("longest gap between commits: {longest:?}");
    };
    std::thread::scope(|threads| {
        let writer = threads.spawn(write);
        let more_commits = || {
            let before = commits.load(Ordering::Relaxed);
            wait("the client commits", || {
                (commits.load(Ordering::Relaxed) > before + 3 || writer.is_finished()).then_some(())
            });
        };
        more_commits();
        assert_eq!(cluster.start_switchover(from, to).recv().unwrap().unwrap().0, 200);
        more_commits();
        is_over.store(true, Ordering::Relaxed);
    });
    old_session.wait_until_closed();
    assert_eq!(Session::open(cluster, ports.read_write).unwrap().member(cluster), to);
    assert_eq!(cluster.wait_for_cluster(2), to);
    to
}

fn replicas_that_lag_or_are_tagged_get_no_new_connections(cluster: &TestCluster, router: &Standalone, leader: usize) {
    let (ports, lagging, tagged) = (router.ports, (leader + 1) % 3, (leader + 2) % 3);
    ports.wait_for_routes(cluster, "/read-only", &[lagging, tagged]);
    let sessions = [(); 2].map(|()| Session::open(cluster, ports.read_only).unwrap());
    let members = sessions.each_ref().map(|session| session.member(cluster));
    assert!(members.contains(&lagging) && members.contains(&tagged), "{members:?}");

    let wal_receiver = cluster.wal_receiver(lagging);
    signal(wal_receiver, Signal::STOP);
    cluster.sql(leader, "insert into t select generate_series(1, 50000)").unwrap();
    ports.wait_for_routes(cluster, "/read-only", &[tagged]);
    assert_eq!(Session::open(cluster, ports.read_only).unwrap().member(cluster), tagged);
    reload_member(cluster, tagged, "tags: {noloadbalance: true}");
    ports.wait_for(cluster, "/read-only", 503, "is tagged noloadbalance");
    ports.wait_for(cluster, "/read-only", 503, "behind, and max_lag is 1.0 MB");

    router.reload("hold_timeout: 120, max_lag: 1MB, fallback_to_primary: true");
    assert_eq!(Session::open(cluster, ports.read_only).unwrap().member(cluster), leader);
    assert_eq!(sessions.each_ref().map(|session| session.member(cluster)), members, "open sessions stay");
    signal(wal_receiver, Signal::CONT);
    ports.wait_for_routes(cluster, "/read-only", &[lagging]);

    let (_, page) = ports.get(cluster, "/metrics").unwrap();
    let backend = format!("port=\"read_only\",backend=\"{}\"", cluster.members[lagging].name);
    assert_eq!(metric(&page, "tamada_router_connections", &backend), 1);
    assert!(metric(&page, "tamada_router_received_bytes_total", &backend) > 0);
    assert_eq!(metric(&page, "tamada_router_rejected_connections_total", "\"read_write\",reason=\"unavailable\""), 1);
    let reference =
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/metrics.md")).unwrap();
    for (name, kind) in page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')) {
        assert!(reference.contains(&format!("| `{name}` | {kind} |")), "the reference lacks the {kind} {name}");
    }
}

/// The codes of doctor's findings about routing.
fn routing_findings(cluster: &TestCluster) -> Vec<String> {
    let (output, _) = cluster.ctl(0, &["doctor", "-f", "json"]);
    let report: Value = serde_json::from_str(output.lines().next().unwrap()).unwrap_or_else(|_| panic!("{output}"));
    let results = report["results"].as_array().unwrap().iter().filter(|result| result["check"] == "routing");
    results.filter_map(|result| Some(result["code"].as_str()?.to_owned())).collect()
}

#[test]
#[ignore = "make test-all"]
fn a_members_router_waits_for_its_port_and_outlasts_the_dcs() {
    let mut cluster = TestCluster::with_short_ttl(DcsKind::Etcd, 2);
    let ports = Ports::new();
    let squatter = TcpListener::bind(("127.0.0.1", ports.read_write)).unwrap();
    cluster.write_configuration(0, &ports.section("hold_timeout: 120"));
    for index in 0..2 {
        let text = fs::read_to_string(cluster.config(index)).unwrap();
        let with_host_name = text.replace("  connect_address: 127.0.0.1:", "  connect_address: localhost:");
        assert_ne!(text, with_host_name);
        fs::write(cluster.config(index), with_host_name).unwrap();
    }
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    assert_eq!(metric(&cluster.get(0, "/metrics").unwrap().1, "tamada_router_up", ""), 0);
    wait("doctor reports the port, and each member's trust rules", || {
        let expected = ["router-failed", "router-trusted", "router-trusted", "router-trusted", "router-trusted"];
        (routing_findings(&cluster) == expected).then_some(())
    });
    ports.wait_for(&cluster, "/read-write", 503, "does not listen");
    drop(squatter);
    let session = wait("the router listens", || Session::open(&cluster, ports.read_write).ok());
    session.query(&cluster, "create table t (n int)").unwrap();
    let (_, page) = cluster.get(0, "/metrics").unwrap();
    assert_eq!(metric(&page, "tamada_router_connections", "scope=\"test\",name=\"a\",port=\"read_write\""), 1);
    assert!(!cluster.get(1, "/metrics").unwrap().1.contains("tamada_router"));

    cluster.configure(leader, &json!({"failsafe_mode": true}));
    cluster.wait_for_failsafe_mode();
    let logged = cluster.log(0).len();
    cluster.dcs.kill();
    let gone = clock();
    wait("the outage has outlasted a lease, and the router knows of it", || {
        session.query(&cluster, "insert into t values (1)").expect("the session stays");
        assert_eq!(Session::open(&cluster, ports.read_write).unwrap().member(&cluster), leader);
        let knows = cluster.log(0)[logged..].contains("reports a valid lease, which the DCS does not confirm");
        (knows && gone.elapsed() > cluster.ttl() * 3 / 2).then_some(())
    });
    cluster.start_dcs();
    wait("the DCS is back", || cluster.log(0)[logged..].contains("router: the DCS can be read again").then_some(()));
    session.query(&cluster, "insert into t values (2)").expect("the session stays");

    reload_member(&cluster, 0, "");
    session.wait_until_closed();
    wait("without a router, the trust rules are no finding", || routing_findings(&cluster).is_empty().then_some(()));
}

#[test]
fn connections_to_a_silent_primary_are_closed() {
    with_machines(|| {
        let timing = Timing { ttl: 8, loop_wait: 1, retry_timeout: 3 };
        let mut cluster = TestCluster::on(Testbed::separate_machines(4), DcsKind::Etcd, 2, timing);
        let ports = Ports::new();
        cluster.start_all();
        let _router = Standalone::start(&cluster, &ports, "", "hold_timeout: 120");
        let (first, clients) = (cluster.wait_for_cluster(1), cluster.client_host());
        let isolate = |host: usize, from: usize| {
            cluster.testbed.cut(host, from);
            cluster.testbed.cut(from, host);
        };

        // The primary keeps its lock, and only the router cannot reach it.
        let session = Session::open(&cluster, ports.read_write).unwrap();
        isolate(first, clients);
        session.wait_until_closed();
        ports.wait_for(&cluster, "/read-write", 503, "responds neither on its REST API nor on PostgreSQL's port");
        cluster.testbed.heal_network();
        let session = Session::open(&cluster, ports.read_write).unwrap();
        assert_eq!(session.member(&cluster), first);

        // The router follows a failover although it has lost the DCS too.
        isolate(clients, cluster.dcs_host());
        (0..4).filter(|host| *host != first).for_each(|host| isolate(first, host));
        session.wait_until_closed();
        let session = Session::open(&cluster, ports.read_write).unwrap();
        assert_eq!(session.member(&cluster), 1 - first);
        session.query(&cluster, "create table t (n int)").unwrap();
    });
}
