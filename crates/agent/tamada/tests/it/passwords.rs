//! `tamadactl password`: rotations, and the faults that can interrupt or undo one.

use std::fs;

use rustix::process::Signal;

use crate::cluster::{TestCluster, signal, wait};
use crate::dcs::DcsKind;
use crate::init::hosts::Hosts;
use crate::testbed::pgbackrest;

const WITNESS: usize = 2;
const ROLES: [(&str, &str); 3] = [("replication", "replicator"), ("rewind", "rewinder"), ("superuser", "postgres")];

fn leader_and_replica(hosts: &Hosts) -> (usize, usize) {
    let leader = usize::from(hosts.wait_for_replicas(WITNESS, 1) == "db2");
    (leader, 1 - leader)
}

fn show(hosts: &Hosts, host: usize, name: &str) -> String {
    hosts.succeeds(host, &format!("tamadactl password show {name}")).trim().to_owned()
}

/// Returns the old password and the new one.
fn rotate(hosts: &Hosts, host: usize, name: &str) -> [String; 2] {
    let old = show(hosts, host, name);
    hosts.succeeds(host, &format!("tamadactl password rotate {name}"));
    [old, show(hosts, host, name)]
}

fn logs_in(hosts: &Hosts, host: usize, user: &str, password: &str) -> bool {
    let tls = "sslcert=/etc/tamada/host.crt sslkey=/etc/tamada/host.key";
    let target = format!("host=localhost dbname=postgres user={user} password={password} {tls}");
    hosts.run(host, &format!("psql '{target}' -c select")).is_ok()
}

fn rest_accepts(hosts: &Hosts, host: usize, password: &str) -> bool {
    let curl = "curl -fsSL -m 30 --noproxy '*' --cacert /etc/tamada/ca.crt";
    hosts.run(host, &format!("{curl} -u admin:{password} https://localhost:8008/ui")).is_ok()
}

#[track_caller]
fn refused(hosts: &Hosts, host: usize, command: &str, expected: &str) {
    let message = hosts.run(host, command).expect_err(command);
    assert!(message.contains(expected), "{command}: {message}");
}

fn rotate_everything(hosts: &Hosts) {
    let (leader, replica) = leader_and_replica(hosts);
    let receiver = || hosts.sql(replica, "select pid from pg_stat_wal_receiver");
    let (before, mut secrets) = (receiver(), Vec::new());
    for (name, user) in ROLES {
        let [old, new] = rotate(hosts, replica, name);
        assert!(logs_in(hosts, leader, user, &new) && !logs_in(hosts, leader, user, &old), "{name}");
        secrets.push(new);
    }
    assert_eq!(receiver(), before);

    let [old, new] = rotate(hosts, leader, "restapi");
    assert!((0..2).all(|host| rest_accepts(hosts, host, &new) && !rest_accepts(hosts, host, &old)));
    secrets.push(new);
    let mut visible = hosts.succeeds(WITNESS, "tamadactl show-config --effective");
    visible += &hosts.succeeds(WITNESS, "find tamada/main/raft -type f -exec cat {} +");
    visible.extend((0..3).map(|host| hosts.cluster.log(host) + &hosts.cluster.postgres_log(host)));
    assert!(visible.contains("key_id") && !secrets.iter().any(|secret| visible.contains(secret)));
    refused(hosts, WITNESS, "tamadactl password show superuser", "run this on a database host");
    refused(hosts, leader, "printf 'a\\nb' | tamadactl password rotate rewind --stdin", "must be one line");
}

/// Nothing listens on the spare host, so an attempt shows as a failure.
fn set_and_remove_the_webhook(hosts: &Hosts) {
    let set = "echo http://10.0.0.4:8065/t0ken | tamadactl notify webhook -";
    refused(hosts, 0, "echo | tamadactl notify webhook -", "is not an http or https URL");
    refused(hosts, 0, "tamadactl notify webhook chat", "is not an http or https URL");
    hosts.succeeds(WITNESS, set);
    refused(hosts, WITNESS, "tamadactl notify test", "db2: webhook failed");
    let settings = hosts.succeeds(0, "tamadactl show-config --effective");
    assert!(settings.contains("notify.webhook") && !settings.contains("t0ken"), "{settings}");
    hosts.succeeds(1, "tamadactl notify webhook --remove");
    refused(hosts, WITNESS, "tamadactl notify test", "db1: notify is not configured");
}

/// The primary dies with rotations that its standby has not received, and misses further ones.
fn lose_rotations_in_a_failover(hosts: &mut Hosts) {
    let (leader, replica) = leader_and_replica(hosts);
    signal(hosts.sql(leader, "select pid from pg_stat_replication").parse().unwrap(), Signal::STOP);
    let lost = ROLES.map(|(name, user)| (user, rotate(hosts, leader, name)));
    // A standby that confirms nothing leaves the quorum, and is then only promoted by hand.
    wait("commits wait for no standby", || {
        hosts.sql(leader, "show synchronous_standby_names").is_empty().then_some(())
    });
    hosts.cluster.kill_host(leader);
    let failover = format!("tamadactl failover --force --candidate db{}", replica + 1);
    wait("the standby is promoted", || {
        eprintln!("{:?}", hosts.run(replica, &failover));
        (hosts.sql(replica, "select pg_is_in_recovery()") == "f").then_some(())
    });
    for (user, [_, new]) in lost {
        wait("the new primary has the password", || logs_in(hosts, replica, user, &new).then_some(()));
    }
    hosts.sql(replica, "set synchronous_commit = local; alter role replicator password 'only in SQL'");
    for name in ["superuser", "superuser", "replication", "rewind", "restapi"] {
        rotate(hosts, replica, name);
    }
    hosts.start(leader);
    assert_eq!(leader_and_replica(hosts), (replica, leader));
    // The rewind's own logins have succeeded before it finds the commits that only this member has.
    assert!(hosts.cluster.data_dir(leader).with_added_extension("set-aside.1").join("global").is_dir());
    hosts.wait_until_healthy(WITNESS);
}

#[test]
fn rotations_interrupt_nothing_and_survive_a_failover() {
    Hosts::with_a_past(|mut hosts| {
        rotate_everything(&hosts);
        lose_rotations_in_a_failover(&mut hosts);
        set_and_remove_the_webhook(&hosts);
    });
}

fn a_wrong_key_is_reported_and_stops_rotations(hosts: &mut Hosts) {
    let (leader, replica) = leader_and_replica(hosts);
    let file = hosts.home(replica).join("etc/tamada.yml");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("  key: '", "  key: 'wrong")).unwrap();
    hosts.reload(replica);
    wait("doctor reports the key", || {
        hosts.run(WITNESS, "tamadactl doctor").err().filter(|findings| findings.contains("secrets-key-wrong"))
    });
    refused(hosts, leader, "tamadactl password rotate rewind", "has another secrets.key than this host");
    refused(hosts, replica, "tamadactl password show replication", "lacks the cluster's secrets.key");
    fs::write(&file, text).unwrap();
    hosts.reload(replica);
    hosts.wait_until_healthy(WITNESS);
}

#[test]
#[ignore = "make test-all"]
fn passwords_survive_a_pause_a_killed_command_and_the_loss_of_the_dcs() {
    Hosts::with_a_past(|mut hosts| {
        let (leader, replica) = leader_and_replica(&hosts);
        hosts.succeeds(leader, "tamadactl pause --wait");
        let [_, replication] = rotate(&hosts, leader, "replication");
        assert!(hosts.succeeds(replica, "cat postgresql/main/pgpass").contains(&replication));
        hosts.succeeds(leader, "tamadactl resume --wait");
        a_wrong_key_is_reported_and_stops_rotations(&mut hosts);

        // The agent's copy changes as soon as the first of the three stages is stored.
        let old = show(&hosts, leader, "restapi");
        let stored = "timeout 60 sh -c 'until grep -q restapi postgresql/main/.main.secrets; do :; done'";
        hosts.succeeds(leader, &format!("tamadactl password rotate restapi & {stored}; kill -9 $!; true"));
        hosts.cluster.kill_host(leader);
        wait("the old password is refused", || (!rest_accepts(&hosts, replica, &old)).then_some(()));
        hosts.start(leader);
        let (leader, replica) = leader_and_replica(&hosts);

        hosts.cluster.kill_host(replica);
        hosts.wait_for_replicas(leader, 0);
        let [[_, superuser], [_, rest]] = ["superuser", "restapi"].map(|name| rotate(&hosts, leader, name));
        [leader, WITNESS].into_iter().for_each(|host| hosts.cluster.kill_host(host));
        assert_eq!(show(&hosts, leader, "superuser"), superuser);
        for host in 0..3 {
            hosts.succeeds(host, "rm -r */main/raft");
            hosts.start(host);
        }
        leader_and_replica(&hosts);
        assert_eq!([show(&hosts, replica, "superuser"), show(&hosts, WITNESS, "restapi")], [superuser, rest]);
        hosts.wait_until_healthy(WITNESS);
    });
}

#[test]
#[ignore = "make test-all"]
fn an_added_host_clones_with_the_rotated_passwords() {
    Hosts::with_a_past(|mut hosts| {
        for name in ["replication", "superuser", "restapi"] {
            rotate(&hosts, 0, name);
        }
        hosts.succeeds(0, "tamada init add main db3=10.0.0.4");
        hosts.set_up(3, "db3");
        hosts.wait_for_replicas(3, 2);
    });
}

#[test]
#[ignore = "make test-all"]
fn a_recovery_to_before_a_rotation_heals_itself_on_etcd() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    pgbackrest::configure(&mut cluster);
    for index in 0..2 {
        // The agents need passwords, and the test's own sessions do not.
        cluster.write_configuration(index, &format!("  database: template1\nsecrets: {{key: {}}}", "k".repeat(32)));
        let text = fs::read_to_string(cluster.config(index)).unwrap();
        let text = text.replace("pg_hba: [", "pg_hba: ['host template1,replication all samenet scram-sha-256', ");
        let text = text.replace("restapi: {", "restapi: {authentication: {username: dba, password: secret}, ");
        fs::write(cluster.config(index), text).unwrap();
    }
    cluster.start_all();
    let primary = cluster.wait_for_cluster(1);
    let ctl = |arguments: &[&str], typed| {
        let (output, code) = cluster.ctl_with(&cluster.config(0), arguments, typed);
        assert_eq!(code, Some(0), "{output}");
    };
    pgbackrest::create_stanza(&cluster, primary);
    ctl(&["password", "rotate", "superuser"], "");
    pgbackrest::backup(&cluster, primary, "full");
    cluster.sql(primary, "select pg_create_restore_point('before')").unwrap();
    ROLES.iter().for_each(|(name, _)| ctl(&["password", "rotate", name, "--stdin"], "it's a:\\ ü\n"));
    let verifiers = |member| cluster.sql(member, "select rolpassword from pg_authid order by rolname").ok();
    let rotated = verifiers(primary).unwrap();
    pgbackrest::archive_wal(&cluster, primary);
    ctl(&["pitr", "--force", "--target-name", "before"], "");
    cluster.wait_for_cluster(1);
    (0..2).for_each(|member| drop(wait("the roles are healed", || verifiers(member).filter(|now| *now == rotated))));
}
