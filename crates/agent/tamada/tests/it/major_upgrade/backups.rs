//! Backups and restored copies across an upgrade and its rollback.

use super::three_members::{NAMES, leader, wait_for_rows, with_a_past, with_a_past_from};
use crate::cluster::{bin_of, wait};
use crate::init::hosts::Hosts;

fn finished_backups(hosts: &Hosts) -> usize {
    (0..3).map(|host| hosts.cluster.log(host).matches("finished the full backup").count()).sum()
}

/// Returns when the agents have taken the backup that follows the command.
fn upgrade(hosts: &Hosts, options: &str) {
    let before = finished_backups(hosts);
    hosts.succeeds(0, &format!("tamadactl upgrade --force {options}"));
    wait("the next backup", || (finished_backups(hosts) > before).then_some(()));
}

#[test]
#[ignore = "make test-all"]
fn each_version_gets_a_backup_that_restores_and_a_copy_outlives_the_upgrade() {
    let programs = std::env::var("TAMADA_TEST_NEW_PGBACKREST_BIN").expect("scripts/test-servers.sh sets it");
    with_a_past(|mut hosts, _| {
        std::os::unix::fs::symlink(format!("{programs}/pgbackrest"), hosts.cluster.base.join("pgbackrest")).unwrap();
        hosts.succeeds(0, "mkdir repo && tamadactl backups setup --force --repo $PWD/repo");
        let primary = leader(&hosts, 0, 2);
        let (standby, reserve) = ((primary + 1) % 3, NAMES[(primary + 2) % 3]);
        hosts.wait_for_sql(primary, "select pg_create_restore_point('p')");
        hosts.succeeds(0, &format!("tamadactl pitr --beside --target-name p --member {}", NAMES[standby]));

        upgrade(&hosts, &format!("--to 18 --reserve {reserve}"));
        hosts.succeeds(0, &format!("tamadactl backups verify --member {reserve}"));
        assert!(hosts.succeeds(0, "tamadactl backups setup").contains("Backups are set up"));
        assert!(hosts.run(0, "tamadactl backups setup --repo $PWD/other").unwrap_err().contains("--finalize"));
        hosts.cluster.kill_agent(standby);
        hosts.start(standby);
        let is_ready = |output: &String| output.contains("pg_dump");
        wait("the copy runs again", || hosts.run(0, "tamadactl pitr --beside --resume").ok().filter(is_ready));

        upgrade(&hosts, "--rollback");
        (0..3).for_each(|host| wait_for_rows(&hosts, host, 15, 1000));
        hosts.succeeds(0, "tamadactl backups verify");
    });
}

/// `tamada init --fast-failover` chooses WAL segments of 4 MB.
#[test]
#[ignore = "make test-all"]
fn a_cluster_with_fast_failover_is_backed_up_recovered_and_upgraded() {
    let programs = std::env::var("TAMADA_TEST_NEW_PGBACKREST_BIN").expect("scripts/test-servers.sh sets it");
    with_a_past_from("--fast-failover", 17, |hosts, _| {
        std::os::unix::fs::symlink(format!("{programs}/pgbackrest"), hosts.cluster.base.join("pgbackrest")).unwrap();
        let is_in_force = || hosts.run(0, "tamadactl why").ok()?.find("fast failover is in force");
        hosts.succeeds(0, "mkdir repo && tamadactl backups setup --force --repo $PWD/repo");
        let primary = leader(&hosts, 0, 2);
        hosts.wait_for_sql(primary, "select pg_logical_emit_message(true, 'several segments', repeat('x', 10000000))");
        // pgBackRest records the end of a backup in whole seconds.
        hosts.wait_for_sql(primary, "insert into t select 1001 from pg_sleep(1)");
        let time = hosts.wait_for_sql(primary, "select now()");
        hosts.wait_for_sql(primary, "delete from t");
        hosts.succeeds(0, "tamadactl backups verify");
        hosts.succeeds(0, &format!("tamadactl pitr --beside --target-time '{time}' && tamadactl pitr --discard"));
        hosts.succeeds(0, &format!("tamadactl pitr main --force --target-time '{time}'"));
        (0..3).for_each(|host| wait_for_rows(&hosts, host, 17, 1001));
        wait("the backup after the recovery", || (finished_backups(&hosts) > 1).then_some(()));
        leader(&hosts, 0, 2);
        wait("it is in force after the recovery", is_in_force);

        upgrade(&hosts, "--to 18");
        hosts.succeeds(0, "tamadactl upgrade --force --finalize && tamadactl backups verify");
        (0..3).for_each(|host| wait_for_rows(&hosts, host, 18, 1001));
        assert_eq!(hosts.wait_for_sql(leader(&hosts, 0, 2), "show wal_segment_size"), "4MB");
        wait("it is in force after the upgrade", is_in_force);
    });
}

/// Runs the manual's commands, and returns the number of rows in the restored table.
fn restore_by_hand(hosts: &Hosts, label: &str, time: &str) -> String {
    let page = include_str!("../../../../../../docs/setups/by-hand.md");
    let recipe = page.split("```").find(|block| block.contains("--set=$label")).unwrap().strip_prefix("sh").unwrap();
    let bin = bin_of(15);
    let config = "$PWD/postgresql/main/pgbackrest-main-db1/pgbackrest.conf";
    hosts.succeeds(0, &format!("set -e; old=$PWD/old bin={bin} config={config} label={label} time='{time}'{recipe}"));
    let rows = wait("the replay ends", || {
        hosts.run(0, "psql -h $PWD/old -p 5433 -AtX postgres -c 'select count(*) from t'").ok()
    });
    hosts.succeeds(0, &format!("{bin}/pg_ctl -D old/data -m immediate stop"));
    rows
}

#[test]
#[ignore = "make test-all"]
fn a_time_before_the_upgrade_is_restored_by_hand_and_after_a_rollback_by_pitr() {
    let programs = std::env::var("TAMADA_TEST_NEW_PGBACKREST_BIN").expect("scripts/test-servers.sh sets it");
    with_a_past(|hosts, _| {
        std::os::unix::fs::symlink(format!("{programs}/pgbackrest"), hosts.cluster.base.join("pgbackrest")).unwrap();
        hosts.succeeds(0, "mkdir repo && tamadactl backups setup --force --repo $PWD/repo && tamadactl backups verify");
        let label = hosts.succeeds(0, "readlink repo/backup/main/latest").trim().to_owned();
        let primary = leader(&hosts, 0, 2);
        let time = hosts.wait_for_sql(primary, "select clock_timestamp() from pg_sleep(1)");
        hosts.wait_for_sql(primary, "delete from t where n > 10");
        let pitr = format!("tamadactl pitr main --target-time '{time}'");

        upgrade(&hosts, "--to 18");
        for output in [hosts.run(0, &format!("{pitr} --beside")).unwrap_err(), hosts.succeeds(0, "tamadactl backups")] {
            assert!(
                output.contains(&format!("{label} of PostgreSQL 15")) && !output.contains("Last restored"),
                "{output}"
            );
        }
        assert_eq!(restore_by_hand(&hosts, &label, &time), "1000\n");

        upgrade(&hosts, "--rollback");
        (0..3).for_each(|host| wait_for_rows(&hosts, host, 15, 10));
        let listing = hosts.succeeds(0, "tamadactl backups");
        assert!(listing.contains(&format!("| {label} ")) && !listing.contains("is missing"), "{listing}");
        // This replay reads the archives from before the upgrade and after the rollback.
        hosts.wait_for_sql(leader(&hosts, 0, 2), "select pg_create_restore_point('p')");
        assert!(
            hosts.succeeds(0, "tamadactl pitr --beside --target-name p && tamadactl pitr --discard").contains(&label)
        );
        hosts.succeeds(0, &format!("{pitr} --force"));
        (0..3).for_each(|host| wait_for_rows(&hosts, host, 15, 1000));
        hosts.succeeds(0, "tamadactl backup && tamadactl backups verify");
    });
}
