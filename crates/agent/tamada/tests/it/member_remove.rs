//! `tamadactl member remove`, and the roster.

use std::fs;
use std::path::Path;

use serde_json::json;

use crate::cluster::{TestCluster, wait};
use crate::dcs::DcsKind;
use crate::init::hosts::Hosts;
use crate::init::on_hosts;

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

/// Whether the store and the REST API of `server` admit the certificate in this directory, with the right passwords.
fn admits(hosts: &Hosts, server: usize, directory: &Path) -> [bool; 2] {
    let (directory, address) = (directory.display(), hosts.cluster.testbed.address(server));
    let file = format!("sed -E 's|[^ ]*/host[.]|{directory}/host.|' etc/tamada.yml >other.yml");
    let tls = format!("--cacert etc/ca.crt --cert {directory}/host.crt --key {directory}/host.key");
    let curl = format!("curl -sS -m 60 --noproxy '*' {tls} -u admin:$(tamadactl password show restapi)");
    let settings = format!("{curl} --fail-with-body -X POST https://{address}:8008/tamada/settings");
    [format!("{file} && tamadactl -c other.yml show-config"), settings].map(|command| {
        wait("it is admitted, or refused for its certificate", || match hosts.run(server, &command) {
            Ok(_) => Some(true),
            Err(output) => output.contains("that of a removed or replaced host").then_some(false),
        })
    })
}

fn wait_until_revoked(hosts: &Hosts, server: usize, directory: &Path) {
    wait("the certificate is revoked", || (admits(hosts, server, directory) == [false; 2]).then_some(()));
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

        let files = [old, WITNESS].map(|host| hosts.home(host).join("etc"));
        assert_eq!(admits(&hosts, new, &files[0]), [true; 2]);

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
        wait_until_revoked(&hosts, new, &files[0]);
        assert_eq!(admits(&hosts, new, &files[1]), [true; 2]);
        remove(&hosts, new, old_name);
        assert_refused(&hosts, new, new_name, "the last running database");

        assert!(remove(&hosts, new, "main witness").contains("(1 of 1 voters"));
        let findings = hosts.succeeds(new, "tamadactl doctor || true");
        assert!(!findings.contains("invite it"), "{findings}");
        assert_exits(&mut hosts.cluster, WITNESS);
        assert_eq!(voters(&hosts, new), 1);
        wait_until_revoked(&hosts, new, &files[1]);
    });
}

/// db4 has no node in the store.
#[test]
#[ignore = "make test-all"]
fn certificates_are_revoked_with_their_last_host_and_not_by_a_renewal() {
    on_hosts(4, |mut hosts| {
        hosts.succeeds(0, "tamada init --name main db1=10.0.0.1 db2=10.0.0.2 db3=10.0.0.3");
        hosts.succeeds(0, "tamada init add main db4=10.0.0.4");
        hosts.succeeds(0, "sed -i -E '/^  (self_addr|bind_addr|join|bootstrap):/d' main/db4/tamada.yml");
        hosts.succeeds(0, "cp -r main first && tamada init renew main");
        ["db1", "db2", "db3", "db4"].into_iter().enumerate().for_each(|(host, name)| hosts.set_up(host, name));
        if hosts.wait_for_replicas(0, 3) != "db1" {
            hosts.switch_over_with(0, "--candidate db1");
        }
        let [first, renewed, db3, db4] =
            ["first/db2", "main-renewed/db2", "first/db3", "first/db4"].map(|path| hosts.home(0).join(path));
        let restart = |hosts: &mut Hosts, host: usize, preparation: &str| {
            assert_eq!(hosts.cluster.stop(host), Some(0));
            hosts.succeeds(host, preparation);
            hosts.start(host);
            let health = "curl -fs --noproxy '*' --cacert etc/ca.crt https://localhost:8008/replica";
            wait("it runs", || hosts.run(host, health).ok());
            hosts.wait_for_replicas(0, 3);
        };
        for files in [&renewed, &first] {
            restart(&mut hosts, 1, &format!("cp {}/host.* etc", files.display()));
        }
        assert_eq!([&first, &renewed].map(|files| admits(&hosts, 0, files)), [[true; 2]; 2]);
        let shared = format!("{{certfile: {0}/host.crt, keyfile: {0}/host.key}}", db3.display());
        restart(&mut hosts, 3, &format!("mkdir -p etc/tamada.yml.d && echo 'ctl: {shared}' >etc/tamada.yml.d/ctl.yml"));

        hosts.cluster.kill_host(1);
        fs::remove_dir_all(hosts.cluster.data_dir(1)).unwrap();
        hosts.succeeds(1, "rm -r postgresql etc db2");
        hosts.succeeds(0, "tamada init replace main db2");
        hosts.set_up(1, "db2");
        for (server, files) in [(0, &first), (0, &renewed), (3, &first)] {
            wait_until_revoked(&hosts, server, files);
        }
        hosts.wait_for_replicas(1, 3);

        remove(&hosts, 0, "db3");
        assert_exits(&mut hosts.cluster, 2);
        hosts.succeeds(3, "tamadactl reload main db1 --force");
        assert_eq!(admits(&hosts, 0, &db3), [true; 2]);

        // It misses its removal, and learns of it from the refusal.
        hosts.cluster.freeze_agent(3);
        remove(&hosts, 0, "db4");
        [&db3, &db4].into_iter().for_each(|files| wait_until_revoked(&hosts, 0, files));
        hosts.cluster.thaw_agent(3);
        assert_exits(&mut hosts.cluster, 3);
        assert_eq!(voters(&hosts, 1), 2);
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
