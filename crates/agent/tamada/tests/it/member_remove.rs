//! `tamadactl member remove`, and the roster.

use std::fs;

use serde_json::json;

use crate::cluster::{TestCluster, wait};
use crate::dcs::DcsKind;
use crate::init::hosts::Hosts;

const SLOTS: &str = "select string_agg(slot_name, ',') from pg_replication_slots";
const WITNESS: usize = 2;

fn remove(hosts: &Hosts, host: usize, name: &str) -> String {
    hosts.succeeds(host, &format!("timeout 240 tamadactl member remove {name} --force 2>&1"))
}

fn assert_refused(hosts: &Hosts, host: usize, name: &str, cause: &str) {
    let output = hosts.run(host, &format!("tamadactl member remove {name} --force")).unwrap_err();
    assert!(output.contains(cause), "{output}");
}

fn sql(hosts: &Hosts, host: usize, query: &str) -> String {
    let config = fs::read_to_string(hosts.home(host).join("etc/tamada.yml")).unwrap();
    let password = config.split("username: postgres").nth(1).unwrap().split('\'').nth(1).unwrap();
    let (address, tls) = (hosts.cluster.testbed.address(host), "sslcert=etc/host.crt sslkey=etc/host.key");
    let server = format!("host={address} user=postgres password={password} {tls}");
    hosts.succeeds(host, &format!("timeout 60 psql '{server}' -AtXqc \"{query}\"")).trim().to_owned()
}

fn voters(hosts: &Hosts, host: usize) -> usize {
    let table = hosts.succeeds(host, "tamadactl store status");
    table.lines().filter(|line| line.contains("| Voter") || line.contains("| Leader")).count()
}

/// The exit code 0 keeps systemd from restarting the service.
fn assert_exits(cluster: &mut TestCluster, index: usize) {
    assert_eq!(cluster.wait_for_exit(index), Some(0));
    let log = cluster.log(index);
    assert!(log.contains("was removed from the cluster") && log.contains("to join again"), "{log}");
}

/// The leader's host and name, and the replica's.
fn roles(hosts: &Hosts) -> [(usize, &'static str); 2] {
    if hosts.wait_for_replicas(0, 1) == "db1" { [(0, "db1"), (1, "db2")] } else { [(1, "db2"), (0, "db1")] }
}

#[test]
fn a_running_leader_and_a_running_witness_are_removed() {
    Hosts::with_a_past(|mut hosts| {
        let [(old, old_name), (new, new_name)] = roles(&hosts);
        assert!(remove(&hosts, old, "db9").contains("the members are: db1, db2, witness"));
        assert_refused(&hosts, old, "db1 db2", "The cluster db1 does not exist");
        let declined = hosts.run(old, &format!("echo n | tamadactl member remove {old_name}")).unwrap_err();
        assert!(declined.contains("switches over first") && declined.contains("tolerates no failure"), "{declined}");
        assert_eq!(voters(&hosts, old), 3);
        sql(&hosts, old, "create table kept as select 1 as n");

        // No step for a running member waits for an expiry.
        hosts.succeeds(old, "tamadactl edit-config --force -s ttl=600 -s failsafe_mode=true");
        let output = remove(&hosts, old, old_name);
        assert!(
            output.contains("tolerates no failure (2 of 2") && output.contains("no replica can take over"),
            "{output}"
        );
        assert_exits(&mut hosts.cluster, old);
        let data_dir = hosts.cluster.data_dir(old);
        assert!(data_dir.join("PG_VERSION").exists() && !data_dir.join("postmaster.pid").exists());
        assert_eq!(sql(&hosts, new, "update kept set n = n + 1 returning n"), "2");
        wait("the slot is dropped", || sql(&hosts, new, SLOTS).is_empty().then_some(()));
        let rules = format!("select count(*) from pg_hba_file_rules where address = '10.0.0.{}'", old + 1);
        wait("the access rule is gone", || (sql(&hosts, new, &rules) == "0").then_some(()));
        remove(&hosts, new, old_name);
        assert_refused(&hosts, new, new_name, "the last running database");

        assert!(remove(&hosts, new, "main witness").contains("(1 of 1 voters"));
        let findings = hosts.succeeds(new, "tamadactl doctor || true");
        assert!(!findings.contains("invite it"), "{findings}");
        assert_exits(&mut hosts.cluster, WITNESS);
        assert_eq!(voters(&hosts, new), 1);
    });
}

#[test]
#[ignore = "make test-all"]
fn a_dead_leader_stays_out_until_its_data_is_gone() {
    Hosts::with_a_past(|mut hosts| {
        let [(old, old_name), (new, new_name)] = roles(&hosts);
        hosts.cluster.kill_host(old);
        wait("the failover", || (hosts.wait_for_replicas(new, 0) == new_name).then_some(()));
        assert_refused(&hosts, new, "witness", "would lose its majority");
        remove(&hosts, new, old_name);
        hosts.start(old);
        assert_exits(&mut hosts.cluster, old);
        assert_eq!(voters(&hosts, new), 2);

        fs::remove_dir_all(hosts.cluster.data_dir(old)).unwrap();
        hosts.succeeds(old, &format!("rm -rf postgresql/main/raft etc {old_name}"));
        hosts.succeeds(0, &format!("rm -r main/{old_name} && tamada init replace main {old_name}"));
        hosts.set_up(old, old_name);
        hosts.wait_for_replicas(new, 1);
        wait("the new member votes", || (voters(&hosts, new) == 3).then_some(()));
    });
}

#[test]
#[ignore = "make test-all"]
fn a_third_database_replaces_a_dead_witness_and_a_killed_command_is_repeated() {
    Hosts::with_a_past(|mut hosts| {
        hosts.succeeds(0, "tamada init add main db3=10.0.0.4");
        hosts.set_up(3, "db3");
        hosts.wait_for_replicas(0, 2);
        hosts.cluster.kill_host(WITNESS);
        assert!(!remove(&hosts, 0, "witness").contains("Warning"));
        hosts.start(WITNESS);
        assert_exits(&mut hosts.cluster, WITNESS);
        assert_eq!(voters(&hosts, 0), 3);

        let leader = hosts.wait_for_replicas(0, 2);
        for tenths in 1..10 {
            let _ = hosts.run(0, &format!("timeout -s KILL 0.{tenths} tamadactl member remove {leader} --force"));
        }
        remove(&hosts, 0, &leader);
        assert_ne!(hosts.wait_for_replicas(0, 1), leader);
        assert_eq!(voters(&hosts, 0), 2);
    });
}

#[test]
#[ignore = "make test-all"]
fn a_removal_keeps_an_upgrade_out_and_is_completed_when_its_claim_lapses() {
    Hosts::with_a_past(|mut hosts| {
        let [(leader, _), (leaving, name)] = roles(&hosts);
        let password = hosts.succeeds(leader, "tamadactl password show restapi");
        // With a full pipe, the command stops at its first line of output: after its claim, and before its first change.
        let full = "mkfifo held; exec 3<>held; dd if=/dev/zero of=held bs=4096 oflag=nonblock || true";
        let removal =
            hosts.spawn(leader, &format!("{full}; exec tamadactl member remove {name} --force >&3"), "removal");
        let claimed = format!("`member remove {name}` is in progress, begun by ");
        wait("the claim is taken", || hosts.succeeds(leader, "tamadactl list").contains(&claimed).then_some(()));
        let tls = "--cacert /etc/tamada/ca.crt --cert /etc/tamada/host.crt --key /etc/tamada/host.key";
        let curl = format!("curl -sS -m 60 --noproxy '*' {tls} -u admin:{}", password.trim());
        let start = r#"'{"action":"start","to":99,"without_backup":true}' https://localhost:8008/tamada/upgrade"#;
        let refusal = hosts.succeeds(leader, &format!("{curl} -w ' %{{http_code}}' -d {start}"));
        assert!(refusal.starts_with(&claimed) && refusal.ends_with(" 409"), "{refusal}");

        // The command dies between the removal of the node and the record.
        hosts.succeeds(leader, &format!("tamadactl store remove {name} --force"));
        drop(removal);
        assert_exits(&mut hosts.cluster, leaving);
        wait("the claim lapses", || (!hosts.succeeds(leader, "tamadactl list").contains(&claimed)).then_some(()));
        let log = hosts.cluster.log(leader);
        assert!(log.contains(&format!("has taken {name} out of the DCS; its removal is recorded now")), "{log}");
    });
}

/// For three members that have not been started, on any external DCS.
pub fn live_and_dead_members_are_removed(mut cluster: TestCluster) {
    cluster.start_all();
    let leader = cluster.wait_for_cluster(2);
    let settings = json!({"synchronous_mode": true, "synchronous_mode_strict": true, "failsafe_mode": true});
    cluster.configure(leader, &settings);
    let live = wait("a synchronous standby", || cluster.listed("/sync").next());
    let dead = 3 - leader - live;
    let remove = |cluster: &TestCluster, index: usize, expected: &str| {
        let (output, _) = cluster.ctl(leader, &["member", "remove", &cluster.members[index].name, "--force"]);
        assert!(output.contains(expected), "{output}");
    };
    remove(&cluster, live, "Success");
    assert_exits(&mut cluster, live);
    cluster.sql(leader, "create table confirmed ()").unwrap();
    for (index, other) in [(leader, dead), (dead, leader)] {
        wait("the slot is dropped", || (cluster.sql(index, SLOTS).ok()? == cluster.members[other].name).then_some(()));
    }
    remove(&cluster, dead, "every commit would wait");

    fs::remove_dir_all(cluster.data_dir(live)).unwrap();
    cluster.start(live);
    wait("both replicas stream", || (cluster.ctl(leader, &["list"]).0.matches("streaming").count() == 2).then_some(()));
    cluster.kill_agent(dead);
    remove(&cluster, dead, "Success");
    cluster.start(dead);
    assert_exits(&mut cluster, dead);
    assert!(cluster.sql(dead, "select").is_err());
    cluster.sql(leader, "drop table confirmed").unwrap();
}

#[test]
#[ignore = "make test-all"]
fn live_and_dead_members_are_removed_on_etcd() {
    live_and_dead_members_are_removed(TestCluster::new(DcsKind::Etcd, 3));
}

#[test]
#[ignore = "make test-all"]
fn a_member_that_takes_over_during_its_removal_switches_over() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start_all();
    let first = cluster.wait_for_cluster(1);
    cluster.configure(first, &json!({"synchronous_mode": true, "ttl": 600}));
    let removed = wait("a synchronous standby", || cluster.listed("/sync").next());
    // A frozen agent publishes no `nosync`, so the member stays in `/sync`.
    cluster.freeze_agent(removed);
    let (name, output) = (cluster.members[removed].name.clone(), cluster.base.join("removal"));
    let mut command = cluster.command(&cluster.base.join("tamada"));
    command.args(["ctl", "-c"]).arg(cluster.config(first)).args(["member", "remove", &name, "--force"]);
    command.stdout(fs::File::create(&output).unwrap());
    let mut removal = cluster.client_machine().run_blocking(move || command.spawn()).unwrap();
    let prints = |text: &str| wait(text, || fs::read_to_string(&output).unwrap().find(text));
    prints("to leave the synchronous standbys");
    cluster.stop(first);
    cluster.thaw_agent(removed);
    prints("has become the leader, and switches over");
    cluster.start(first);
    // On a busy machine the former leader may return too late for that switchover.
    if !removal.wait().unwrap().success() {
        wait("the removal is repeated", || {
            cluster.ctl(first, &["member", "remove", &name, "--force"]).0.find("Success:")
        });
    }
    assert_exits(&mut cluster, removed);
    assert_eq!(cluster.wait_for_cluster(0), first);
}
