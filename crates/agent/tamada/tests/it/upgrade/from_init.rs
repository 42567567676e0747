//! A cluster and its backups are made with a release's own commands, and upgraded as `docs/operate/upgrades.md` says.

use std::fs;

use serde_json::Value;

use super::{ROWS_AT_RESTORE_POINT, install_old_binary, write_history};
use crate::cluster::wait;
use crate::init::backups_setup::{archive_wal, directory, leader};
use crate::init::hosts::Hosts;
use crate::init::on_hosts;
use crate::shared::copy_binary;

const NAMES: [&str; 3] = ["db1", "db2", "witness"];
const WITNESS: usize = 2;
const SPARE: usize = 3;
const PGBACKREST: &str = "pgbackrest --config=$HOME/pgbackrest.conf --stanza=main";

/// The steps in the manual of 0.2.0, which has no `backups setup`.
fn set_up_backups_by_hand(hosts: &Hosts, repository: &str) {
    for host in 0..WITNESS {
        let (file, data_dir) = (hosts.home(host).join("pgbackrest.conf"), hosts.cluster.data_dir(host));
        let global = format!("repo1-path={repository}\nrepo1-retention-full=2\nstart-fast=y\nlog-level-file=off");
        fs::write(&file, format!("[global]\n{global}\n[main]\npg1-path={}\n", data_dir.display())).unwrap();
        let section = format!("backup:\n  pgbackrest:\n    stanza: main\n    config: {}", file.display());
        hosts.succeeds(host, &format!("echo '{section}' >>etc/tamada.yml"));
        hosts.reload(host);
    }
    hosts.succeeds(leader(hosts), &format!("{PGBACKREST} stanza-create"));
    let settings =
        format!("-p archive_mode=on -p archive_timeout=60 -p archive_command='{PGBACKREST} archive-push %p'");
    hosts.succeeds(0, &format!("tamadactl edit-config --force {settings}"));
    let is_pending = "select pending_restart from pg_settings where name = 'archive_mode'";
    wait("restarts are pending", || (0..WITNESS).all(|host| hosts.sql(host, is_pending) == "t").then_some(()));
    hosts.succeeds(0, "tamadactl restart main --force");
    hosts.succeeds(leader(hosts), &format!("{PGBACKREST} --type=full backup"));
}

fn backup_labels(hosts: &Hosts) -> Vec<Value> {
    let listed: Value = serde_json::from_str(&hosts.succeeds(0, "tamadactl backups -f json")).unwrap();
    listed["backups"].as_array().unwrap().iter().map(|backup| backup["label"].clone()).collect()
}

/// Without a restart of PostgreSQL.
fn upgrade(hosts: &mut Hosts) {
    let postmasters = |hosts: &Hosts| [0, 1].map(|host| hosts.cluster.postmaster(host).unwrap());
    let before = postmasters(hosts);
    copy_binary(&hosts.cluster.base);
    hosts.succeeds(0, "tamada --validate-config --ignore-listen-port /etc/tamada/tamada.yml");
    hosts.succeeds(0, "tamadactl pause --wait");
    for host in 0..WITNESS {
        assert_eq!(hosts.cluster.stop(host), Some(0));
        hosts.start(host);
        let health = format!("curl -sf --cacert etc/ca.crt https://10.0.0.{}:8008/health", host + 1);
        wait("the new agent has found its server", || hosts.run(host, &health).ok());
        leader(hosts);
    }
    hosts.succeeds(0, "tamadactl resume --wait");
    assert_eq!(hosts.cluster.stop(WITNESS), Some(0));
    hosts.start(WITNESS);
    leader(hosts);
    for host in 0..NAMES.len() {
        eprintln!("{}", hosts.succeeds(host, "tamada init migrate --config-dir $PWD/etc"));
    }
    assert_eq!(postmasters(hosts), before, "PostgreSQL was restarted");
}

fn fail_over(hosts: &mut Hosts) {
    let lost = leader(hosts);
    hosts.sql(lost, "insert into kept values ('after the upgrade')");
    hosts.cluster.kill_host(lost);
    wait("the standby leads", || (hosts.wait_for_replicas(WITNESS, 0) != NAMES[lost]).then_some(()));
    hosts.start(lost);
    assert_eq!(leader(hosts), 1 - lost);
    hosts.sql(1 - lost, "insert into kept values ('after the failover')");
    archive_wal(hosts, 1 - lost);
}

/// The rows of a separate cluster that has replayed the whole archive.
fn rows_of_a_copy(hosts: &mut Hosts, repository: &str) -> String {
    hosts.succeeds(SPARE, &format!("tamada init --name staging stg=10.0.0.4 --restore-from {repository}"));
    hosts.succeeds(SPARE, &hosts.install_command(SPARE, "staging/stg"));
    hosts.start(SPARE);
    hosts.wait_for_replicas(SPARE, 0);
    let rows = hosts.sql(SPARE, "table kept");
    hosts.cluster.stop(SPARE);
    rows
}

#[test]
#[ignore = "make test-all"]
fn a_cluster_from_init_keeps_its_stanza_and_is_restored_from_its_old_backup() {
    on_hosts(4, |mut hosts| {
        install_old_binary(&hosts.cluster, "tamada");
        let release = hosts.succeeds(0, "tamada --version");
        if release.contains(" 0.1.") {
            return eprintln!("{} has no `tamada init`", release.trim());
        }
        // No release up to 0.6.0 encrypts by itself.
        let plain = "$(tamada init --help | grep -om1 -- --no-backup-encryption)";
        hosts.succeeds(0, &format!("tamada init --name main db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3 {plain}"));
        NAMES.into_iter().enumerate().for_each(|(host, name)| hosts.set_up(host, name));
        hosts.wait_for_replicas(0, usize::from(!release.contains(" 0.2.")));
        // A cluster of 0.2.0 is asynchronous, and may lose the last row in the failover.
        hosts.succeeds(0, "tamadactl edit-config --force -s synchronous_mode=quorum");
        let repository = directory(&hosts, "repository");
        let back_up = || match release.contains(" 0.2.") {
            true => set_up_backups_by_hand(&hosts, &repository),
            false => drop(hosts.succeeds(0, &format!("tamadactl backups setup --force --repo {repository}"))),
        };
        write_history(|statement| hosts.sql(leader(&hosts), statement), back_up);
        archive_wal(&hosts, leader(&hosts));
        let old_backups = backup_labels(&hosts);

        upgrade(&mut hosts);
        let terms = format!("grep -ohE '\"term\": ?[0-9]+' {repository}/archive/main/*/tamada-*.json | tr -cd 0-9");
        wait("the cluster has claimed its stanza", || (hosts.succeeds(0, &terms) == "1").then_some(()));
        fail_over(&mut hosts);
        let config = hosts.succeeds(0, "tamadactl show-config");
        if config.contains("repository:") && !config.contains("encrypted:") {
            let warns = |findings: &String| findings.contains("backups-unencrypted");
            wait("doctor names the plain repository", || hosts.run(0, "tamadactl doctor").err().filter(warns));
            hosts.succeeds(0, "tamadactl edit-config --force -s backup.encrypted=false");
        }
        if !config.contains("private_api") {
            let findings = hosts.run(0, "tamadactl doctor").unwrap_err();
            assert!(findings.contains("rest-api-public"), "{findings}");
            hosts.succeeds(0, "tamadactl edit-config --force -s private_api=true");
        }
        hosts.wait_until_healthy(0);

        let later_rows = "after the restore point\nafter the upgrade\nafter the failover";
        assert_eq!(rows_of_a_copy(&mut hosts, &repository), format!("{ROWS_AT_RESTORE_POINT}\n{later_rows}"));
        assert_eq!(backup_labels(&hosts), old_backups, "the copy may come from a backup of this build");

        hosts.succeeds(0, "tamadactl pitr main --target-name before_upgrade --force");
        leader(&hosts);
        (0..WITNESS).for_each(|host| assert_eq!(hosts.sql(host, "table kept"), ROWS_AT_RESTORE_POINT));
        hosts.succeeds(0, "tamadactl backup");
        assert_eq!(hosts.succeeds(0, &terms), "1");
    });
}
