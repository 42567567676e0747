//! The next owner of an address ends the connections that its former owner has left behind.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Shutdown, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use tamada_vip::{Connection, Connections};

use super::owners::Owners;
use super::{READER, SECTION, V4, V6, configure, configured_cluster, start, wait_until_served};
use crate::cluster::{LIMIT, SHORT_TTL, TestCluster, Timing, clock, pg_bin, server_program, signal, wait};
use crate::dcs::DcsKind;
use crate::init::on_hosts;
use crate::testbed::Testbed;
use crate::testbed::machine::Machine;
use crate::testbed::namespaces::with_machines;

/// The value of a member's metric for one address.
fn sample(page: &str, name: &str, ip: &str) -> Option<usize> {
    let line = page.lines().find(|line| line.starts_with(name) && line.contains(&format!("address=\"{ip}/")))?;
    line.rsplit(' ').next()?.parse().ok()
}

fn wait_until_listed(cluster: &TestCluster, member: usize, ip: &str, count: usize) {
    wait(&format!("member {member} lists {count} connections to {ip}"), || {
        (sample(&cluster.get(member, "/metrics")?.1, "tamada_vip_connections", ip)? == count).then_some(())
    });
}

/// Nothing that the host's kernel sends for the killed processes reaches a client.
fn lose_host(cluster: &mut TestCluster, member: usize) {
    cluster.freeze_agent(member);
    cluster.testbed.machine(member).ip("link set net down");
    cluster.kill_host(member);
}

/// A psql with its default settings, whose statement takes an hour.
fn waiting_psql(machine: &Machine, conninfo: &str) -> Child {
    let mut psql = Command::new(pg_bin().join("psql"));
    psql.args([conninfo, "-Xwc", "select pg_sleep(3600)"]).stdin(Stdio::null()).stderr(Stdio::piped());
    machine.spawn(psql).unwrap()
}

fn wait_for_failure(mut psql: Child) {
    wait("psql ends", || psql.try_wait().unwrap());
    let message = String::from_utf8(psql.wait_with_output().unwrap().stderr).unwrap();
    assert!(message.contains("connection to server was lost"), "{message}");
}

/// Stands for a router or a pooler, which keeps its connections when PostgreSQL stops. IPv4 clients use it too.
fn listen(machine: &Machine) -> TcpListener {
    machine.run(|| TcpListener::bind("[::]:6432")).unwrap()
}

fn connect(machine: &Machine, ip: &'static str) -> TcpStream {
    let stream = machine.run_blocking(move || TcpStream::connect((ip, 6432))).unwrap();
    stream.set_read_timeout(Some(LIMIT)).unwrap();
    stream
}

fn wait_for_reset(mut stream: TcpStream) {
    assert_eq!(stream.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
}

#[test]
fn a_statement_on_a_lost_host_fails_within_two_seconds_of_the_move() {
    on_hosts(3, |mut hosts| {
        hosts.succeeds(0, "tamada init --name main db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3 --vip 10.0.0.100/24");
        let owners = Owners::watch(&hosts.cluster);
        for (host, name) in ["db1", "db2"].into_iter().enumerate() {
            hosts.succeeds(host, &format!("cp -r {}/main/{name} .", hosts.home(0).display()));
            hosts.succeeds(host, &hosts.install_command(host, name));
            let installed = std::fs::read(hosts.home(host).join("etc/tamada.yml")).unwrap();
            std::fs::write(hosts.cluster.config(host), installed).unwrap();
            start(&mut hosts.cluster, host);
        }
        hosts.set_up(2, "witness");
        let old = usize::from(hosts.wait_for_replicas(0, 1) == "db2");
        let new = 1 - old;
        hosts.succeeds(old, r#"psql -Xc "create role app login password 'app'""#);
        owners.wait_for(V4, Some(old));
        let psql = waiting_psql(hosts.cluster.client_machine(), &format!("postgresql://app:app@{V4}/postgres"));
        wait("the statement runs", || {
            hosts.succeeds(old, "psql -XAtc 'select wait_event from pg_stat_activity'").find("PgSleep")
        });
        let curl = format!("curl -s --cacert /etc/tamada/ca.crt https://10.0.0.{}:8008", new + 1);
        let metrics = format!("{curl}/metrics");
        wait("it is listed", || {
            sample(&hosts.succeeds(new, &metrics), "tamada_vip_connections", V4).filter(|n| *n == 1)
        });
        let report = format!(r#"{curl}/tamada/vip -d '{{"address": "{V4}", "list": true}}'"#);
        assert_eq!(hosts.succeeds(new, &report), "client certificate required");

        lose_host(&mut hosts.cluster, old);
        owners.wait_for_other(V4, old);
        let moved = clock();
        wait_for_failure(psql);
        eprintln!("psql failed {:?} after the move", moved.elapsed());
        assert!(moved.elapsed() < Duration::from_secs(2));
        assert_eq!(sample(&hosts.succeeds(new, &metrics), "tamada_vip_resets_total", V4), Some(1));
    });
}

#[test]
#[ignore = "make test-all"]
fn any_member_that_has_the_list_is_enough_for_any_address_and_port() {
    with_machines(|| {
        let (mut cluster, owners) = configured_cluster(DcsKind::Etcd, 3, SHORT_TTL);
        let (old, new, third) = (0, 1, 2);
        configure(&cluster, third, &format!("{SECTION}tags: {{nofailover: true}}"));
        start(&mut cluster, old);
        cluster.wait_for_cluster(0);
        for member in [new, third] {
            start(&mut cluster, member);
            cluster.wait_for_cluster(member);
            wait_until_served(&cluster, READER, new);
        }
        let listeners = [old, new].map(|member| listen(cluster.testbed.machine(member)));
        wait_until_served(&cluster, V6, old);
        let closed = (connect(cluster.client_machine(), V4), listeners[old].accept().unwrap());
        let [v4, v6, reader] = [V4, V6, READER].map(|ip| connect(cluster.client_machine(), ip));
        wait_until_listed(&cluster, new, V4, 2);
        drop(closed);
        for (member, ip) in [(new, V4), (third, V4), (new, V6), (third, V6), (third, READER)] {
            wait_until_listed(&cluster, member, ip, 1);
        }
        let impossible = format!(r#"{{"address": "{V4}", "opened": [["224.0.0.1:1", 5432]]}}"#);
        let url = format!("http://10.0.0.3:{}/tamada/vip", cluster.members[third].rest);
        for (host, expected) in [(cluster.client_host(), "Access is denied"), (old, "cannot be a client")] {
            let mut curl = Command::new("curl");
            curl.args(["-s", &url, "-d", &impossible]);
            let output = cluster.testbed.machine(host).run_blocking(move || curl.output()).unwrap();
            assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
        }

        // A restarted agent gets the list again, although no connection has changed.
        cluster.kill_agent(third);
        start(&mut cluster, third);
        wait_until_listed(&cluster, third, V4, 1);
        wait_until_listed(&cluster, third, V6, 1);
        wait_until_listed(&cluster, third, READER, 1);
        assert!(!cluster.log(old).contains("can hang"), "a member's start is no failure");

        // The guard removes the address of a dead agent, whose host keeps the connection.
        cluster.kill_agent(new);
        owners.wait_for(READER, Some(third));
        wait_for_reset(reader);

        // The next owner starts when the former one is gone, so only the third member has the list.
        let conninfo = format!("host={V6} user=postgres");
        let psql = waiting_psql(cluster.client_machine(), &conninfo);
        wait("the statement runs", || {
            cluster.sql(old, "select wait_event from pg_stat_activity").ok()?.find("PgSleep")
        });
        wait_until_listed(&cluster, third, V6, 2);
        lose_host(&mut cluster, old);
        start(&mut cluster, new);
        [v4, v6].into_iter().for_each(wait_for_reset);
        wait_for_failure(psql);
    });
}

#[test]
#[ignore = "make test-all"]
fn a_switchover_ends_the_connections_that_outlast_postgresql() {
    with_machines(|| {
        let timing = Timing { ttl: 30, loop_wait: 1, retry_timeout: 5 };
        let (cluster, owners, first) = super::cluster_of(DcsKind::Embedded { witnesses: 1 }, 2, timing);
        let _listeners = [0, 1].map(|member| listen(cluster.testbed.machine(member)));
        for (from, to) in [(first, 1 - first), (1 - first, first)] {
            cluster.wait_for_cluster(1);
            owners.wait_for(V4, Some(from));
            let stream = connect(cluster.client_machine(), V4);
            cluster.switch_over(from, to);
            wait_for_reset(stream);
        }
    });
}

#[test]
fn a_shutdown_does_not_wait_for_a_client_of_a_removed_address() {
    with_machines(|| {
        let timing = Timing { ttl: 30, loop_wait: 1, retry_timeout: 5 };
        let (mut cluster, _owners) = configured_cluster(DcsKind::Etcd, 1, timing);
        let is_released = cluster.base.join("released");
        let command = format!("until test -e {}; do sleep 0.1; done", is_released.display());
        cluster.members[0].parameters += &format!(", archive_mode: 'on', archive_command: '{command}'");
        configure(&cluster, 0, "");
        start(&mut cluster, 0);
        cluster.wait_for_cluster(0);
        // From version 18 the postmaster ends a half-open connection itself.
        let awaits_handshakes = cluster.sql(0, "select current_setting('server_version_num')::int < 180000");
        let address = |verb| cluster.testbed.machine(0).ip(format!("address {verb} {V4}/24 dev net"));
        address("add");
        // As for HAProxy. The address can then be bound after its removal.
        let allow = || std::fs::write("/proc/sys/net/ipv4/ip_nonlocal_bind", "1");
        cluster.testbed.machine(0).run_blocking(allow).unwrap();
        signal(cluster.members[0].agent_pid().unwrap(), Signal::TERM);
        wait("the sessions have ended", || cluster.log(0).find("LOG:  shutting down"));
        let _half_open = cluster.client_machine().run_blocking(|| TcpStream::connect((V4, 5432))).unwrap();
        address("del");
        std::fs::write(&is_released, "").unwrap();
        cluster.wait_for_exit(0);
        let log = cluster.log(0);
        assert!(!log.contains("the stop has waited"), "{log}");
        assert_eq!(log.contains("no longer has the address"), awaits_handshakes.unwrap().trim() == "t", "{log}");
    });
}

#[test]
#[ignore = "make test-all"]
fn in_a_cloud_the_resets_wait_until_the_provider_has_moved_the_address() {
    with_machines(|| {
        let timing = Timing { ttl: 30, loop_wait: 1, retry_timeout: 5 };
        let (mut cluster, owners) = configured_cluster(DcsKind::Embedded { witnesses: 1 }, 2, timing);
        let routes = [0, 1].map(|member| cluster.base.join(format!("routed-to-{member}")));
        for (member, route) in routes.iter().enumerate() {
            let commands = format!("claim: 'true', check: test -e {}, check_interval: 1", route.display());
            configure(&cluster, member, &format!("{SECTION}  programs: {{address: {V4}, {commands}}}\n"));
            start(&mut cluster, member);
        }
        let old = cluster.wait_for_cluster(1);
        let new = 1 - old;
        std::fs::write(&routes[old], "").unwrap();
        let _listener = listen(cluster.testbed.machine(old));
        let [routed, announced] = [V4, V6].map(|ip| {
            wait_until_served(&cluster, ip, old);
            let stream = connect(cluster.client_machine(), ip);
            wait_until_listed(&cluster, new, ip, 1);
            stream
        });

        cluster.switch_over(old, new);
        owners.wait_for(V4, Some(new));
        wait_for_reset(announced);
        wait("doctor has the failure", || cluster.ctl(new, &["doctor"]).0.find("vip-failed"));
        let metric = |name| wait(name, || sample(&cluster.get(new, "/metrics")?.1, name, V4));
        assert_eq!(["tamada_vip_up", "tamada_vip_error", "tamada_vip_resets_total"].map(metric), [0, 1, 0]);

        std::fs::rename(&routes[old], &routes[new]).unwrap();
        wait_for_reset(routed);
        assert_eq!(["tamada_vip_up", "tamada_vip_error"].map(metric), [1, 0]);
    });
}

#[test]
fn a_connection_is_known_from_its_first_segment_until_a_listing_lacks_it() {
    with_machines(|| {
        let testbed = Testbed::separate_machines(2);
        let [owner, client] = [0, 1].map(|host| testbed.machine(host));
        client.ip("address add fd00::2/64 dev net nodad");
        for (ip, options) in [(V4, "24 dev net"), (V6, "64 dev net nodad")] {
            owner.ip(format!("address add {ip}/{options}"));
            let connections = Connections::new(ip.parse().unwrap());
            let (mut changes, ledger) = (connections.ledger(), connections.ledger());
            let (sender, first) = std::sync::mpsc::channel();
            owner.start(async move { drop(sender.send(changes.wait_for(|it| it.count() > 0).await.unwrap().all())) });
            owner.start(async move { panic!("{}", connections.own().await) });
            // The port is closed, so no listing ever has the connection.
            let known = wait("the connection is known", || {
                client.run_blocking(move || TcpStream::connect((ip, 6432))).unwrap_err();
                first.try_recv().ok()
            });
            assert!(known.iter().all(|it| it.port == 6432 && it.client.port() >= 32768), "{known:?}");
            wait("it is forgotten", || (ledger.borrow().count() == 0).then_some(()));
        }
    });
}

/// What `ufw` and `firewalld` do on a client's host.
const FIREWALL: &str = "add table inet t; add chain inet t input { type filter hook input priority 0; }; \
                        add rule inet t input ct state invalid drop";

#[test]
fn prompts_pass_a_firewall_outlast_a_stale_neighbour_and_harm_no_live_connection() {
    with_machines(|| {
        let testbed = Testbed::separate_machines(3);
        let [old, new, client] = [0, 1, 2].map(|host| testbed.machine(host));
        let nft = client.run_blocking(|| Command::new(server_program("nft")).arg(FIREWALL).status());
        assert!(nft.expect("nft is installed; see make test").success());
        let ip: IpAddr = V4.parse().unwrap();
        let point_to = |host| client.ip(format!("neighbour replace {V4} lladdr 02:00:00:00:00:0{host} dev net"));
        let listeners = [old, new].map(|host| {
            host.ip(format!("address add {V4}/24 dev net"));
            listen(host)
        });
        point_to(0);
        let streams: Vec<_> = (0..200).map(|_| (connect(client, V4), listeners[0].accept().unwrap())).collect();
        point_to(1);
        let (mut live, mut server) = (connect(client, V4), listeners[1].accept().unwrap().0);
        point_to(0);

        // A client that has only closed its own direction still waits.
        streams[0].0.shutdown(Shutdown::Write).unwrap();
        assert_eq!((&streams[0].1.0).read(&mut [0]).unwrap(), 0);

        let (former, next) = (Connections::new(ip), Connections::new(ip));
        let listing = former.clone();
        old.run(move || listing.release());
        let mut listed = Vec::from_iter(former.ledger().borrow().all());
        assert_eq!(listed.len(), streams.len());
        listed.push(Connection { client: live.local_addr().unwrap(), port: 6432 });
        // These come first, and their segments wait for a MAC address that no host has.
        new.ip("address add 9.0.0.1/24 dev net");
        listed.extend((1..=500).map(|port| Connection { client: ([9, 0, 0, 2], port).into(), port: 6432 }));
        next.record(&listed, &[]).unwrap();
        let owner = next.clone();
        new.start(async move { panic!("{}", owner.own().await) });

        // The cut-off former owner gets the first answers, and takes them for its own clients'.
        let statistics = format!("/proc/self/task/{}/net/netstat", client.thread_id());
        wait("the clients have answered", || {
            let text = std::fs::read_to_string(&statistics).unwrap();
            let mut lines = text.lines().map(str::split_whitespace);
            let (_, count) = lines.next()?.zip(lines.next()?).find(|(name, _)| *name == "TCPSYNChallenge")?;
            (count.parse::<usize>().unwrap() >= streams.len()).then_some(())
        });
        assert_eq!(next.ledger().borrow().prompted(), 700, "the live connection is left out");
        point_to(1);
        streams.into_iter().for_each(|(stream, _server)| wait_for_reset(stream));
        live.write_all(b"x").unwrap();
        server.read_exact(&mut [0]).unwrap();
    });
}
