//! The agent's virtual IPs, on separate machines: an address follows its owner, and is never on two hosts.

mod chaos;
mod clients;
mod fast_failover;
mod keeper;
mod owners;
mod programs;
mod recipes;
mod replaced;

use std::fs;
use std::process::Command;

use serde_json::json;

use crate::cluster::{SHORT_TTL, TestCluster, Timing, pg_bin, wait};
use crate::dcs::DcsKind;
use crate::guard::guards;
use crate::testbed::Testbed;
use crate::testbed::namespaces::with_machines;
use owners::{Owners, ip_output};

const V4: &str = "10.0.0.100";
const V6: &str = "fd00::100";
const READER: &str = "10.0.0.101";
const SECTION: &str = "vip:\n  addresses:\n  - {address: 10.0.0.100/24, interface: net}\n  \
                       - {address: 'fd00::100/64', interface: net}\n  \
                       - {address: 10.0.0.101/24, interface: net, role: replica}\n";
/// The third stands for any capability that an operator grants to PostgreSQL.
const CAPABILITIES: &str = "+net_admin,+net_raw,+net_bind_service";
const NET_BIND_SERVICE: u64 = 1 << 10;
const NET_ADMIN_AND_RAW: u64 = 1 << 12 | 1 << 13;

fn configure(cluster: &TestCluster, member: usize, sections: &str) {
    cluster.write_configuration(member, sections);
    let own = format!("  listen: {}:{}\n", cluster.testbed.address(member), cluster.members[member].postgres);
    let wildcard = format!("  listen: '*:{}'\n", cluster.members[member].postgres);
    let text = fs::read_to_string(cluster.config(member)).unwrap();
    fs::write(cluster.config(member), text.replace(&own, &wildcard)).unwrap();
}

fn reload(cluster: &TestCluster, member: usize, sections: &str) {
    configure(cluster, member, sections);
    assert_eq!(cluster.post(member, "/reload", "").unwrap().0, 202);
}

pub fn start(cluster: &mut TestCluster, member: usize) {
    cluster.start_with_capabilities(member, CAPABILITIES);
}

/// A cluster whose members all use one port. None of them is started.
pub fn configured_cluster(kind: DcsKind, members: usize, timing: Timing) -> (TestCluster, Owners) {
    let mut cluster = TestCluster::on(Testbed::separate_machines(members + 2), kind, members, timing);
    for host in 0..members + 2 {
        cluster.testbed.machine(host).ip(format!("address add fd00::{}/64 dev net nodad", host + 1));
    }
    let owners = Owners::watch(&cluster);
    for member in 0..members {
        cluster.members[member].postgres = 5432;
        configure(&cluster, member, SECTION);
    }
    (cluster, owners)
}

/// The same cluster when it runs, and its primary.
fn cluster_of(kind: DcsKind, members: usize, timing: Timing) -> (TestCluster, Owners, usize) {
    let (mut cluster, owners) = configured_cluster(kind, members, timing);
    (0..members).for_each(|member| start(&mut cluster, member));
    let primary = cluster.wait_for_cluster(members - 1);
    (cluster, owners, primary)
}

/// Waits until a client reaches this member through the address.
fn wait_until_served(cluster: &TestCluster, ip: &'static str, member: usize) {
    let data_dir = cluster.data_dir(member).display().to_string();
    wait(&format!("{ip} leads to member {member}"), || {
        let mut psql = Command::new(pg_bin().join("psql"));
        psql.env("PGPORT", cluster.members[member].postgres.to_string());
        psql.args(["-h", ip, "-U", "postgres", "-AtXc", "show data_directory"]).env("PGCONNECT_TIMEOUT", "2");
        let out = cluster.client_machine().run_blocking(move || psql.output()).unwrap();
        (String::from_utf8_lossy(&out.stdout).trim() == data_dir).then_some(())
    });
}

/// Freezes the agent while its `vip` thread sleeps. One that is frozen between checking its lease and renewing an
/// address adds the address for a moment when it continues, as `docs/reference/limits.md` says.
fn freeze_between_renewals(cluster: &TestCluster, member: usize) {
    let agent = cluster.members[member].agent_pid().unwrap();
    let mut threads = fs::read_dir(format!("/proc/{agent}/task")).unwrap().map(|thread| thread.unwrap().path());
    let keeper = threads.find(|thread| fs::read_to_string(thread.join("comm")).is_ok_and(|name| name == "vip\n"));
    let keeper = keeper.expect("the agent manages addresses");
    let read = |file| fs::read_to_string(keeper.join(file)).unwrap();
    wait("the agent is frozen between two renewals", || {
        read("stat").find(") S ")?;
        let call = read("syscall");
        cluster.try_to_freeze_agent(member, || read("syscall") == call)
    });
}

/// Leaves the removal to the guard. The agent must be dead or frozen, or it would set the lifetime again.
fn clear_lifetime(cluster: &TestCluster, member: usize, address: &str) {
    cluster.testbed.machine(member).ip(format!("address change {address} dev net valid_lft forever"));
}

/// Ignores the first `logged` bytes of the member's log.
fn wait_for_removal_by_guard(cluster: &TestCluster, member: usize, logged: usize, ip: &str) {
    let line = format!("tamada guard: removed virtual IP {ip}");
    wait(&line, || cluster.log(member)[logged..].find(&line));
}

fn capabilities(pid: u32, set: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    u64::from_str_radix(status.lines().find_map(|line| line.strip_prefix(set)).unwrap().trim(), 16).unwrap()
}

fn check_capabilities(cluster: &TestCluster, member: usize) {
    let agent = cluster.members[member].agent_pid().unwrap();
    check_capabilities_of(cluster, member, agent, cluster.postmaster(member).unwrap());
}

fn check_capabilities_of(cluster: &TestCluster, member: usize, agent: u32, postmaster: u32) {
    for set in ["CapPrm:", "CapInh:", "CapAmb:"] {
        assert_eq!(capabilities(postmaster, set), NET_BIND_SERVICE, "{set}");
    }
    // Any thread of the agent may start a child.
    for thread in fs::read_dir(format!("/proc/{agent}/task")).unwrap() {
        // A thread may have ended.
        let Ok(status) = fs::read_to_string(thread.unwrap().path().join("status")) else { continue };
        assert!(status.contains(&format!("CapAmb:\t{NET_BIND_SERVICE:016x}")), "{status}");
    }
    assert_eq!(capabilities(guards(cluster, member)[0], "CapPrm:"), NET_BIND_SERVICE | NET_ADMIN_AND_RAW);
}

#[test]
fn addresses_follow_switchovers_and_survive_restarts_and_pause() {
    with_machines(|| {
        let timing = Timing { ttl: 30, loop_wait: 1, retry_timeout: 5 };
        let (mut cluster, owners, first) = cluster_of(DcsKind::Embedded { witnesses: 1 }, 2, timing);
        let second = 1 - first;
        for (ip, member) in [(V4, first), (V6, first), (READER, second)] {
            wait_until_served(&cluster, ip, member);
        }
        check_capabilities(&cluster, first);
        let expected = json!({"address": "10.0.0.100/24", "interface": "net", "role": "primary", "up": true});
        assert_eq!(cluster.status(first).unwrap()["vip"][0], expected);
        let sample = r#"address="10.0.0.101/24",interface="net",role="replica"} 1"#;
        let metrics = cluster.get(second, "/metrics").unwrap().1;
        assert!(metrics.lines().any(|line| line.starts_with("tamada_vip_up{") && line.ends_with(sample)), "{metrics}");

        assert_eq!(cluster.start_switchover(first, second).recv().unwrap().unwrap().0, 200);
        for (ip, member) in [(V4, second), (V6, second), (READER, first)] {
            wait_until_served(&cluster, ip, member);
        }
        let log = cluster.log(first);
        assert!(log.find("removed virtual IP 10.0.0.100/24").unwrap() < log.find("Leader key released").unwrap());

        // Neither a restart of PostgreSQL or of the agent nor a pause takes the address away, even for a moment.
        owners.wait_for(V4, Some(second));
        let removals = owners.removals(V4);
        assert_eq!(cluster.post(second, "/restart", "{}").unwrap().0, 200);
        cluster.kill_agent(second);
        start(&mut cluster, second);
        assert_eq!(cluster.wait_for_cluster(1), second);
        cluster.configure(second, &json!({"pause": true}));
        let is_permanent = |cluster: &TestCluster| {
            ip_output(cluster.testbed.machine(second), &format!("address show to {V4}")).contains("valid_lft forever")
        };
        wait("the address has no lifetime", || is_permanent(&cluster).then_some(()));
        assert_eq!(cluster.stop(second), Some(0));
        wait_until_served(&cluster, V4, second);
        let logged = cluster.log(second).len();
        start(&mut cluster, second);
        wait("the agent has the lock", || cluster.log(second)[logged..].find("the leader with the lock"));
        assert_eq!(owners.removals(V4), removals);

        let names = (&cluster.members[second].name, &cluster.members[first].name);
        wait("the pause is known", || cluster.status(first)?["pause"].as_bool());
        let request = json!({"leader": names.0, "candidate": names.1}).to_string();
        let (code, body) = cluster.post(second, "/switchover", &request).unwrap();
        assert_eq!(code, 200, "{body}");
        wait_until_served(&cluster, V4, first);
        cluster.configure(first, &json!({"pause": false}));
        wait_until_served(&cluster, READER, second);

        owners.wait_for(V4, Some(first));
        let removals = owners.removals(V4);
        cluster.testbed.machine(first).ip(format!("address del {V4}/24 dev net"));
        wait("the removal is seen", || (owners.removals(V4) > removals).then_some(()));
        owners.wait_for(V4, Some(first));
        reload(&cluster, first, &SECTION.replace("  - {address: 'fd00::100/64', interface: net}\n", ""));
        owners.wait_for(V6, None);
        assert_eq!(cluster.stop(second), Some(0));
        owners.wait_for(READER, None);
        owners.assert_never_shared();

        cluster.testbed.machine(second).ip(format!("address add {V4}/16 dev net"));
        start(&mut cluster, second);
        owners.wait_for(V4, Some(first));
    });
}

#[test]
fn a_failed_owner_loses_its_address_before_the_next_one_takes_it() {
    with_machines(|| {
        let (mut cluster, owners, first) = cluster_of(DcsKind::Etcd, 3, SHORT_TTL);
        let reader = owners.wait_for_other(READER, first);
        reload(&cluster, reader, &format!("{SECTION}tags: {{noloadbalance: true}}"));
        let last = 3 - first - reader;
        owners.wait_for(READER, Some(last));
        reload(&cluster, reader, SECTION);

        freeze_between_renewals(&cluster, last);
        clear_lifetime(&cluster, last, "10.0.0.101/24");
        owners.wait_for(READER, Some(reader));
        wait_for_removal_by_guard(&cluster, last, 0, READER);
        cluster.thaw_agent(last);

        let first = cluster.wait_for_cluster(2);
        owners.wait_for(V6, Some(first));
        cluster.kill_agent(first);
        clear_lifetime(&cluster, first, "fd00::100/64");
        let second = owners.wait_for_other(V4, first);
        for ip in [V4, V6] {
            wait_until_served(&cluster, ip, second);
        }
        wait_for_removal_by_guard(&cluster, first, 0, V6);
        start(&mut cluster, first);
        let second = cluster.wait_for_cluster(2);

        // The next failure is a partition, in which the agent itself has to act.
        for other in (0..=cluster.dcs_host()).filter(|other| *other != second) {
            cluster.testbed.cut(second, other);
            cluster.testbed.cut(other, second);
        }
        wait_until_served(&cluster, V4, owners.wait_for_other(V4, second));
        owners.assert_never_shared();
    });
}

#[test]
fn without_the_dcs_the_address_stays_only_in_failsafe_mode() {
    with_machines(|| {
        let (mut cluster, owners, primary) = cluster_of(DcsKind::Etcd, 2, SHORT_TTL);
        cluster.configure(primary, &json!({"failsafe_mode": true}));
        cluster.wait_for_failsafe_mode();
        for (ip, member) in [(V4, primary), (READER, 1 - primary)] {
            owners.wait_for(ip, Some(member));
        }
        let removals = owners.removals(V4);
        cluster.dcs.kill();
        let outage = crate::cluster::clock();
        wait("the last lease from the DCS has ended", || (outage.elapsed() > cluster.ttl()).then_some(()));
        owners.wait_for(READER, None);
        wait_until_served(&cluster, V4, primary);
        assert_eq!(owners.removals(V4), removals);

        // Without the replica's acknowledgement, failsafe mode ends.
        freeze_between_renewals(&cluster, 1 - primary);
        owners.wait_for(V4, None);
        cluster.thaw_agent(1 - primary);
        cluster.start_dcs();
        let primary = cluster.wait_for_cluster(0);

        reload(&cluster, primary, &format!("{SECTION}guard: {{mode: 'off'}}"));
        wait("the guard has exited", || guards(&cluster, primary).is_empty().then_some(()));
        owners.wait_for(V6, Some(primary));
        owners.assert_never_shared();
        (0..2).for_each(|member| cluster.kill_agent(member));
        // Only the lifetime is left to remove them.
        for ip in [V4, V6] {
            owners.wait_for(ip, None);
        }
    });
}

/// The copy is on a file system of the member's own, because the test's directory may be mounted with `nosuid`.
fn copy_with_file_capabilities(cluster: &TestCluster, member: usize) -> std::path::PathBuf {
    let (original, directory) = (cluster.base.join("tamada"), cluster.base.join("capable"));
    std::fs::create_dir(&directory).unwrap();
    cluster.testbed.machine(member).mount(&directory, 4 << 30);
    cluster.testbed.machine(member).run_blocking(move || {
        let copy = directory.join("tamada");
        assert!(std::process::Command::new("cp").arg(original).arg(&copy).status().unwrap().success());
        // The attribute that `setcap cap_net_admin,cap_net_raw+ep` writes.
        let attribute = [0x0200_0001_u32, 0x3000, 0, 0, 0].map(u32::to_le_bytes).concat();
        rustix::fs::setxattr(&copy, "security.capability", &attribute, rustix::fs::XattrFlags::empty()).unwrap();
        copy
    })
}

#[test]
#[ignore = "make test-all"]
fn a_missing_capability_is_reported_and_file_capabilities_suffice() {
    with_machines(|| {
        let (mut cluster, owners) = configured_cluster(DcsKind::Etcd, 1, SHORT_TTL);
        cluster.start_with_capabilities(0, "+net_raw");
        cluster.wait_for_cluster(0);
        let hint = "lacks CAP_NET_ADMIN; add `AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW`";
        let logged = format!("could not add virtual IP 10.0.0.100/24: this process {hint}");
        wait("the error is logged", || cluster.log(0).contains(&logged).then_some(()));
        wait("the status has it", || cluster.status(0)?["vip"][0]["error"].as_str()?.find(hint));
        let finding = "virtual IP 10.0.0.101/24: this process lacks CAP_NET_ADMIN";
        wait("doctor reports it", || cluster.ctl(0, &["doctor"]).0.find(finding));
        assert_eq!(cluster.stop(0), Some(0));

        if !rustix::process::getuid().is_root() {
            return tamada_testing::skip("file capabilities need root");
        }
        let binary = copy_with_file_capabilities(&cluster, 0);
        cluster.start_program(0, &binary, &[]);
        owners.wait_for(V4, Some(0));
        wait("the guard is armed", || (cluster.status(0)?["guard"] == "armed").then_some(()));
        assert_eq!(capabilities(cluster.postmaster(0).unwrap(), "CapPrm:"), 0);
        assert_eq!(capabilities(guards(&cluster, 0)[0], "CapPrm:"), NET_ADMIN_AND_RAW);

        // A standby leader is not writable, so its guard has only the address to remove.
        cluster.configure(0, &json!({"standby_cluster": {"host": "127.0.0.1", "port": 1}}));
        wait("the member is a standby leader", || cluster.listed("/standby-leader").next());
        wait("the guard is disarmed", || (cluster.status(0)?["guard"] == "disarmed").then_some(()));
        wait_until_served(&cluster, V4, 0);
        cluster.kill_agent(0);
        clear_lifetime(&cluster, 0, "10.0.0.100/24");
        wait_for_removal_by_guard(&cluster, 0, 0, V4);
    });
}
