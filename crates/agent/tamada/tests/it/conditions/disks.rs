//! Slots that retain or lose their WAL, and disks that fill.

use std::os::unix::fs::MetadataExt as _;

use super::Conditions;
use crate::cluster::{TestCluster, wait};
use crate::init::hosts::Hosts;
use crate::init::on_hosts;
use crate::major_upgrade::three_members::{NAMES, leader};

const FREE_SPACE: &str = "tamada free-space /etc/tamada/tamada.yml";
const NEXT_SEGMENT: &str = "set synchronous_commit = local; insert into t values (0); select pg_switch_wal()";

fn edit(hosts: &Hosts, options: &str) {
    wait(options, || hosts.run(0, &format!("tamadactl edit-config --force {options}")).ok());
}

/// Two members, each with its data and its store on one small disk, and a witness. The test is given the leader.
fn on_small_disks(parameters: &'static str, test: fn(Hosts, usize)) {
    on_small_disks_and(|_| (), parameters, test);
}

fn on_small_disks_and(prepare: fn(&mut TestCluster), parameters: &'static str, test: fn(Hosts, usize)) {
    on_hosts(3, move |mut hosts| {
        prepare(&mut hosts.cluster);
        hosts.succeeds(0, "tamada init --name main db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3");
        let parameters = format!("max_wal_size: 48MB, min_wal_size: 32MB, wal_keep_size: 16MB, {parameters}");
        let paths = "s|/var/lib/postgresql/main|/var/lib/disk|";
        hosts.succeeds(0, &format!("sed -i '{paths}; s|password_encryption|{parameters}&|' main/db?/tamada.yml"));
        for (host, name) in NAMES.iter().enumerate().take(2) {
            let (disk, owner) = (hosts.home(host).join("disk"), hosts.home(host).metadata().unwrap());
            std::fs::create_dir(&disk).unwrap();
            let options = format!("size=320m,nr_inodes=4000,mode=700,uid={},gid={}", owner.uid(), owner.gid());
            hosts.cluster.testbed.machine(host).mount_with(&disk, options);
            hosts.set_up(host, name);
        }
        hosts.set_up(2, "witness");
        let primary = leader(&hosts, 0, 1);
        hosts.wait_for_sql(primary, "create table t as select 1 as n");
        test(hosts, primary);
    });
}

fn fill_with_wal(hosts: &Hosts, primary: usize) {
    wait("the primary fails", || {
        hosts.try_sql(primary, NEXT_SEGMENT).and_then(|_| hosts.try_sql(primary, "checkpoint")).err()
    });
    (0..2).for_each(|host| hosts.cluster.testbed.machine(host).fill(&hosts.home(host).join("disk")));
}

fn assert_recovered(hosts: &Hosts) {
    wait("a member takes writes", || (0..2).find_map(|host| hosts.try_sql(host, "insert into t values (2)").ok()));
    (0..2).for_each(|host| hosts.await_value(host, "select sum(distinct n) from t", "3"));
}

#[test]
#[ignore = "make test-all"]
fn disks_that_a_slot_has_filled_recover_by_a_command() {
    on_small_disks_and(TestCluster::shorten_periods, "", |hosts, primary| {
        hosts.await_value(primary, "show max_slot_wal_keep_size", "80MB");
        edit(&hosts, "-p max_slot_wal_keep_size=-1 -s 'slots.backup={type: physical}'");
        for host in 0..2 {
            hosts.await_value(host, "show max_slot_wal_keep_size", "-1");
            hosts.await_value(host, "select count(*) from pg_replication_slots where slot_name = 'backup'", "1");
        }
        let free = |what: &str| -> u64 {
            hosts.succeeds(primary, &format!("df -m --output={what} disk | tail -1")).trim().parse().unwrap()
        };
        wait("the slot has nearly filled the disk", || {
            hosts.wait_for_sql(primary, NEXT_SEGMENT);
            hosts.wait_for_sql(primary, "checkpoint");
            (free("avail") <= 60).then_some(())
        });
        hosts.succeeds(primary, &format!("mkdir disk/many; cd disk/many; seq {} | xargs touch", free("iavail") - 300));
        let codes = ["slot-retains-wal", "disk-space-low", "disk-inodes-low"];
        codes.iter().for_each(|code| eprintln!("{}", hosts.begins(code)));
        hosts.succeeds(primary, "rm -r disk/many");

        fill_with_wal(&hosts, primary);
        let why =
            wait("why names the slot", || Some(hosts.output("why")).filter(|why| why.contains("slot backup retains")));
        assert!(why.contains("tamada free-space"), "{why}");
        for host in 0..2 {
            let refusal = hosts.run(host, FREE_SPACE).unwrap_err();
            assert!(refusal.contains("--give-up-slot backup"), "{refusal}");
            let output = hosts.succeeds(host, &format!("{FREE_SPACE} --give-up-slot backup"));
            eprintln!("{why}{refusal}{output}");
        }
        edit(&hosts, "-s slots.backup=null");
        assert_recovered(&hosts);
        for host in [leader(&hosts, 0, 1), 0, 1] {
            hosts.await_value(host, "select count(*) from pg_replication_slots where slot_name = 'backup'", "0");
            hosts.wait_for_sql(host, "checkpoint");
        }
        codes.iter().for_each(|code| drop(hosts.ends(code)));
    });
}

#[test]
fn unarchived_wal_leaves_a_full_disk_only_for_the_archive() {
    on_small_disks("archive_mode: \"on\", archive_command: \"cp %p ../../archive/%f\", ", |hosts, primary| {
        hosts.succeeds(1 - primary, "mkdir archive");
        fill_with_wal(&hosts, primary);
        let ready = hosts.succeeds(primary, "ls disk/data/pg_wal/archive_status | sed -n 's/.ready$//p'");
        let refusal = hosts.run(primary, FREE_SPACE).unwrap_err();
        assert!(refusal.contains("Removed 0") && refusal.contains("is not archived"), "{refusal}");
        assert!(refusal.find("Repair the archive").unwrap() < refusal.find("enlarge").unwrap(), "{refusal}");
        assert!(!refusal.contains("agent's output"), "{refusal}");
        hosts.succeeds(primary, "mkdir archive");
        let mut seconds = 0.01;
        wait("there is room, after attempts that are killed later and later", || {
            seconds *= 1.3;
            let command = format!("timeout -s KILL {seconds} {FREE_SPACE}");
            hosts.run(primary, &command).inspect_err(|error| eprintln!("{command}: {error}")).ok()
        });
        hosts.cluster.testbed.machine(1 - primary).make_room(&hosts.home(1 - primary).join("disk"));
        assert_recovered(&hosts);
        for file in ready.lines() {
            wait(file, || hosts.home(primary).join("archive").join(file).exists().then_some(()));
        }
    });
}

#[test]
#[ignore = "make test-all"]
fn a_former_primary_without_room_for_copies_moves_its_unarchived_wal() {
    assert_moves_its_wal("archive_mode: \"on\", archive_command: \"cp %p ../../archive/%f\", ");
}

#[test]
#[ignore = "make test-all"]
fn it_moves_its_unarchived_wal_also_if_the_archive_hangs() {
    assert_moves_its_wal(
        "archive_mode: \"on\", archive_command: \"test -d ../../archive \\|\\| sleep 600; cp %p ../../archive/%f\", ",
    );
}

/// The archive works once its directory exists.
fn assert_moves_its_wal(parameters: &'static str) {
    on_small_disks(parameters, |hosts, primary| {
        hosts.succeeds(1 - primary, "mkdir archive");
        // The other place for the copies is next to the password file, on a large disk.
        let pgpass = "$(grep -o '/[^ \"]*pgpass' /etc/tamada/tamada.yml)";
        hosts.succeeds(primary, &format!("touch $(dirname {pgpass})/$(echo $PWD/disk/data | tr / _).unarchived"));
        let ready = "cd disk/data/pg_wal; ls archive_status | sed -n 's/.ready$//p' | grep -v backup";
        while hosts.succeeds(primary, ready).lines().count() < 8 {
            hosts.wait_for_sql(primary, NEXT_SEGMENT);
        }
        let sums = hosts.succeeds(primary, &format!("{ready} | xargs cksum"));
        hosts.switch_over_with(0, &format!("--candidate {}", NAMES[1 - primary]));
        hosts.await_value(1 - primary, "select pg_is_in_recovery()", "f");
        assert_recovered(&hosts);
        wait("the WAL is kept", || hosts.cluster.log(primary).find("/disk/data.unarchived/"));
        hosts.succeeds(primary, "mkdir archive");
        wait("it is archived", || hosts.run(primary, "test ! -d disk/data.unarchived").ok());
        let archived = hosts.succeeds(primary, "cd archive; cksum *");
        assert!(sums.lines().all(|line| archived.contains(line)), "{sums}{archived}");
    });
}

#[test]
#[ignore = "make test-all"]
fn an_abandoned_slot_is_given_up_before_it_fills_a_disk() {
    const HAS_SLOT: &str = "select count(*) from pg_replication_slots where slot_name = 'backup'";
    on_small_disks("", |hosts, primary| {
        edit(&hosts, "-s 'slots.backup={type: physical}'");
        for host in 0..2 {
            hosts.await_value(host, "show max_slot_wal_keep_size", "80MB");
            hosts.await_value(host, HAS_SLOT, "1");
        }
        // This is more WAL than a disk holds.
        for rows in 2..26 {
            hosts.wait_for_sql(primary, NEXT_SEGMENT);
            hosts.wait_for_sql(primary, "checkpoint");
            hosts.await_value(1 - primary, "select count(*) from t", &rows.to_string());
            hosts.wait_for_sql(1 - primary, "checkpoint");
        }
        hosts.event("slot-recreated", |event| event["kind"] == "slot-recreated" && event["subject"] == "backup");
        hosts.await_value(primary, HAS_SLOT, "1");
        assert_eq!(leader(&hosts, 0, 1), primary);
        assert_recovered(&hosts);
    });
}

#[test]
#[ignore = "make test-all"]
fn a_lost_logical_slot_is_created_again_only_on_request() {
    const STATE: &str = "select wal_status from pg_replication_slots where slot_name = 'cdc'";
    Hosts::with_short_periods(|mut hosts| {
        edit(&hosts, "-p wal_level=logical -p wal_keep_size=16MB -p max_slot_wal_keep_size=48MB");
        (0..2).for_each(|host| hosts.await_value(host, "show max_slot_wal_keep_size", "48MB"));
        hosts.succeeds(0, "tamadactl restart main --force");
        (0..2).for_each(|host| hosts.await_value(host, "show wal_level", "logical"));
        let first = leader(&hosts, 0, 1);
        let second = 1 - first;
        hosts.wait_for_sql(first, "create table t (n int)");
        edit(&hosts, "-s 'slots.cdc={type: logical, database: postgres, plugin: test_decoding}'");
        hosts.await_value(first, STATE, "reserved");

        // The absent member loses its slot too, and returns as a clone without a copy of the logical slot.
        hosts.cluster.kill_host(second);
        hosts.wait_for_replicas(2, 0);
        for _ in 0..7 {
            hosts.wait_for_sql(first, NEXT_SEGMENT);
            hosts.wait_for_sql(first, "checkpoint");
        }
        hosts.await_value(first, STATE, "lost");
        hosts.start(second);
        hosts.wait_for_replicas(2, 1);
        assert_eq!(hosts.finding("slot-lost")["status"], "critical");

        hosts.cluster.kill_host(first);
        hosts.await_value(second, "select pg_is_in_recovery()", "f");
        hosts.start(first);
        hosts.wait_for_replicas(2, 1);
        hosts.begins("slot-lost");
        assert_eq!(hosts.wait_for_sql(second, STATE), "");
        let create = "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')";
        assert!(hosts.finding("slot-lost")["hint"].as_str().unwrap().contains(create));
        hosts.wait_for_sql(second, create);
        hosts.await_value(first, STATE, "reserved");
        hosts.ends("slot-lost");
    });
}
