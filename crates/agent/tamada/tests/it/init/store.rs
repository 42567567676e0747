//! Hosts that lose their disk, their address or their partners, and a witness that comes and goes.

use std::fs;
use std::time::Duration;

use rustix::process::Signal;

use super::changes::wait_for_nodes;
use super::hosts::Hosts;
use super::on_hosts;
use crate::cluster::{clock, signal, wait};
use crate::events::webhook;

const NODES: &str = "db1@10.0.0.1 db2@10.0.0.2 witness@10.0.0.3";
const WITNESS: usize = 2;

fn wait_for_line(hosts: &Hosts, host: usize, words: &str) {
    wait(words, || hosts.cluster.log(host).contains(words).then_some(()));
}

fn lose_disk_of_db1(hosts: &mut Hosts) {
    hosts.cluster.kill_host(0);
    fs::remove_dir_all(hosts.cluster.data_dir(0)).unwrap();
    hosts.succeeds(0, "rm -r postgresql");
    wait("db2 leads", || (hosts.wait_for_replicas(1, 0) == "db2").then_some(()));
}

fn wait_until_db1_is_back(hosts: &Hosts) {
    hosts.cluster.testbed.heal_network();
    assert_eq!(hosts.wait_for_replicas(1, 1), "db2");
    wait_for_nodes(hosts, 1, NODES);
}

#[test]
#[ignore = "make test-all"]
fn the_host_from_which_a_cluster_grew_bootstraps_no_second_store() {
    on_hosts(3, |mut hosts| {
        hosts.succeeds(0, "tamada init --name main db1=10.0.0.1 && cp -r main/db1 outdated");
        hosts.set_up(0, "db1");
        hosts.wait_for_replicas(0, 0);
        hosts.succeeds(0, "tamada init add main db2=10.0.0.2 --witness 10.0.0.3");
        hosts.set_up(WITNESS, "witness");
        wait_for_line(&hosts, WITNESS, "is a learner");
        assert!(!hosts.cluster.log(WITNESS).contains("voting"));
        hosts.set_up(1, "db2");
        wait_for_line(&hosts, WITNESS, "voting");
        hosts.wait_for_replicas(1, 1);
        wait_for_nodes(&hosts, 1, NODES);
        let isolate = |hosts: &Hosts| {
            [(0, 1), (1, 0), (0, 2), (2, 0)].into_iter().for_each(|(from, to)| hosts.cluster.testbed.cut(from, to))
        };

        lose_disk_of_db1(&mut hosts);
        isolate(&hosts);
        hosts.succeeds(0, "cp outdated/* db1");
        hosts.succeeds(0, &hosts.install_command(0, "db1"));
        hosts.start(0);
        wait_for_line(&hosts, 0, "no other node has connected");
        wait_until_db1_is_back(&hosts);

        lose_disk_of_db1(&mut hosts);
        isolate(&hosts);
        hosts.succeeds(0, "rm -r etc db1");
        hosts.set_up(0, "db1");
        wait_for_line(&hosts, 0, "when all of raft.partner_addrs are reachable");
        wait_until_db1_is_back(&hosts);

        lose_disk_of_db1(&mut hosts);
        // The first certificate may have been revoked with the first disk.
        hosts.succeeds(0, "cp etc/host.* outdated");
        hosts.succeeds(0, &format!("rm -r etc && {}", hosts.install_command(0, "outdated")));
        hosts.start(0);
        wait_until_db1_is_back(&hosts);
    });
}

#[test]
#[ignore = "make test-all"]
fn a_leader_that_has_lost_its_address_stops_at_once_and_leaves_an_event() {
    Hosts::with_a_past(|mut hosts| {
        let name = hosts.wait_for_replicas(0, 1);
        let leader = usize::from(name == "db2");
        let outages = |hosts: &Hosts| {
            let list = wait("the events", || hosts.run(1 - leader, "tamadactl events -f json").ok());
            list.matches("\"kind\": \"failover\"").count() + list.matches("\"leader-interrupted\"").count()
        };
        let before = outages(&hosts);
        hosts.succeeds(0, &format!("tamada init replace main {name}=10.0.0.44"));
        hosts.cluster.testbed.machine(leader).ip("address flush dev net");
        hosts.cluster.testbed.machine(leader).ip("address add 10.0.0.44/24 dev net");
        wait("a setting changes", || hosts.run(1 - leader, "tamadactl edit-config --force -p work_mem=9MB").ok());
        let has_read = format!("grep 9MB {}/patroni.dynamic.json", hosts.cluster.data_dir(leader).display());
        wait("the agent reads the store from its new address", || hosts.run(leader, &has_read).ok());
        let stopped_at = clock();
        signal(hosts.cluster.members[leader].agent_pid().unwrap(), Signal::TERM);
        hosts.cluster.wait_for_exit(leader);
        assert!(stopped_at.elapsed() < Duration::from_secs(12), "it waited for its walsender");
        hosts.set_up(leader, &name);
        hosts.wait_for_replicas(leader, 1);
        eprintln!("healthy {:?} after the stop\n{}", stopped_at.elapsed(), hosts.cluster.log(leader));
        wait("the outage is an event", || (outages(&hosts) > before).then_some(()));
    });
}

#[test]
#[ignore = "make test-all"]
fn a_witness_reports_that_all_databases_are_gone() {
    Hosts::with_a_past(|mut hosts| {
        let posted = webhook(&hosts);
        let of_kind = |kind: &str| wait(kind, || posted.lock().unwrap().iter().find(|it| it["kind"] == kind).cloned());
        hosts.succeeds(0, "tamadactl notify webhook http://10.0.0.4:8065/t0ken");
        hosts.wait_until_healthy(WITNESS);
        // After a power failure, only the witness comes back.
        (0..3).for_each(|host| hosts.cluster.kill_host(host));
        hosts.succeeds(WITNESS, "echo \"notify: {command: 'cat >> ~/mail'}\" >> etc/witness.yml");
        hosts.start(WITNESS);
        let lost = of_kind("databases-lost");
        wait("the command runs", || hosts.run(WITNESS, "grep 'witness sees no working database' mail").ok());
        hosts.start(0);
        assert_eq!(of_kind("databases-back")["ends"][0], lost["id"]);
        assert!(!hosts.cluster.log(WITNESS).contains("t0ken"));
    });
}

#[test]
#[ignore = "make test-all"]
fn a_witness_is_removed_again_after_each_return() {
    Hosts::with_a_past(|mut hosts| {
        let remove = |hosts: &mut Hosts, times: usize| {
            wait_for_nodes(hosts, 0, NODES);
            hosts.succeeds(0, "tamadactl member remove witness --force");
            assert_eq!(hosts.cluster.wait_for_exit(WITNESS), Some(0));
            assert!(!hosts.cluster.log(WITNESS).contains("invite it"));
            wait("each removal is an event", || {
                let list = hosts.run(0, "tamadactl events -f json").ok()?;
                (list.matches("\"member-removed\"").count() == times).then_some(())
            });
        };
        remove(&mut hosts, 1);
        for (times, preparation) in [(2, "true"), (3, "rm -r tamada/main/raft")] {
            hosts.succeeds(WITNESS, preparation);
            hosts.succeeds(0, "tamada init replace main witness");
            hosts.set_up(WITNESS, "witness");
            remove(&mut hosts, times);
        }
    });
}

#[test]
#[ignore = "make test-all"]
fn after_a_lost_majority_replacing_or_removing_a_host_ends_its_invitation() {
    Hosts::with_a_past(|mut hosts| {
        hosts.wait_for_replicas(0, 1);
        let lose_majority = |hosts: &mut Hosts| {
            [0, WITNESS].into_iter().for_each(|host| hosts.cluster.kill_host(host));
            hosts.cluster.stop(1);
            hosts.succeeds(1, "printf 'main\\nYes I am aware\\n' | tamadactl store recover");
            hosts.start(1);
            wait("a commit", || hosts.run(1, "timeout 60 psql -Xc 'create table if not exists back ()'").ok());
        };
        lose_majority(&mut hosts);
        fs::remove_dir_all(hosts.cluster.data_dir(0)).unwrap();
        hosts.succeeds(0, "rm -r postgresql etc && tamada init replace main db1 witness");
        hosts.succeeds(WITNESS, "rm -r tamada etc");
        hosts.set_up(0, "db1");
        hosts.set_up(WITNESS, "witness");
        wait_until_db1_is_back(&hosts);
        hosts.wait_until_healthy(1);

        lose_majority(&mut hosts);
        for (name, invitations) in [("witness", 1), ("db1", 0)] {
            hosts.succeeds(1, &format!("tamadactl member remove {name} --force"));
            assert_eq!(hosts.succeeds(1, "tamadactl store status").matches("Invited").count(), invitations);
        }
    });
}
