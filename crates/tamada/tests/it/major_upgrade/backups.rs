//! Backups and restored copies across an upgrade and its rollback.

use super::three_members::{NAMES, leader, sql, wait_for_rows, with_a_past};
use crate::cluster::wait;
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
        sql(&hosts, primary, "select pg_create_restore_point('p')");
        hosts.succeeds(0, &format!("tamadactl pitr --beside --target-name p --member {}", NAMES[standby]));

        upgrade(&hosts, &format!("--to 18 --reserve {reserve}"));
        hosts.succeeds(0, &format!("tamadactl backups verify --member {reserve}"));
        assert!(hosts.run(0, "tamadactl backups setup").unwrap_err().contains("--finalize"));
        hosts.cluster.kill_agent(standby);
        hosts.start(standby);
        let is_ready = |output: &String| output.contains("pg_dump");
        wait("the copy runs again", || hosts.run(0, "tamadactl pitr --beside --resume").ok().filter(is_ready));

        upgrade(&hosts, "--rollback");
        (0..3).for_each(|host| wait_for_rows(&hosts, host, 15, 1000));
        hosts.succeeds(0, "tamadactl backups verify");
    });
}
