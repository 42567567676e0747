//! Backups after something went wrong: a gap in the archive, and a stanza that could not be created.

use super::backups_setup::{archive_wal, directory, leader};
use super::hosts::Hosts;
use super::{on_hosts, refused};
use crate::cluster::wait;

fn wait_for_log(hosts: &Hosts, host: usize, text: &str, count: usize) {
    wait(text, || (hosts.cluster.log(host).matches(text).count() == count).then_some(()));
}

#[test]
#[ignore = "make test-all"]
fn a_gap_gets_a_backup_after_a_failover_and_after_a_failed_verification() {
    Hosts::with_a_past(|mut hosts| {
        let shared = directory(&hosts, "shared");
        hosts.succeeds(0, &format!("tamadactl backups setup --force --repo {shared}"));
        let lose_a_segment = |hosts: &Hosts, primary| {
            let [lost, _] = [(); 2].map(|()| {
                hosts.sql(primary, "select txid_current()");
                archive_wal(hosts, primary)
            });
            hosts.succeeds(2, &format!("rm {shared}/archive/main/*/*/{lost}-*"));
        };
        let first = leader(&hosts);
        lose_a_segment(&hosts, first);
        hosts.cluster.kill_host(first);
        wait_for_log(&hosts, 1 - first, "finished the incremental backup", 1);

        lose_a_segment(&hosts, 1 - first);
        assert!(hosts.run(2, "tamadactl backups verify").unwrap_err().contains("is missing from the archive"));
        assert!(hosts.succeeds(2, "tamadactl backups").contains("No backup expires until"));
        wait_for_log(&hosts, 1 - first, "finished the backup verification", 1);
        assert_eq!(hosts.succeeds(2, "tamadactl backups").matches("| incr |").count(), 2);

        // The list needs no majority.
        hosts.cluster.kill_host(2);
        assert_eq!(hosts.succeeds(1 - first, "tamadactl backups").matches("| incr |").count(), 2);
    });
}

/// The cluster has the name of a verb of `backups`.
#[test]
#[ignore = "make test-all"]
fn a_cancelled_first_backup_still_creates_the_stanza_and_a_joined_one_is_new() {
    on_hosts(1, |mut hosts| {
        let shared = directory(&hosts, "shared");
        hosts
            .succeeds(0, &format!("chmod 500 {shared}; tamada init --name verify db1=10.0.0.1 --backup-repo {shared}"));
        hosts.succeeds(0, &hosts.install_command(0, "verify/db1"));
        hosts.start(0);
        wait_for_log(&hosts, 0, "the full backup failed", 1);
        assert!(hosts.succeeds(0, "tamadactl backup --cancel").contains("still creates"));
        hosts.succeeds(0, &format!("chmod 700 {shared}"));
        wait("only the stanza exists", || {
            hosts.run(0, "tamadactl backups -f json -- verify").ok().filter(|json| !json.contains("request"))
        });
        assert!(hosts.succeeds(0, "tamadactl backups").contains("has no backup"));
        hosts.succeeds(0, "tamadactl backup verify");

        // The first request for the same repository under another name fails, and waits for its retry.
        hosts.succeeds(0, &format!("touch {shared}-2; tamadactl edit-config --force -s backup.repository={shared}-2"));
        wait("the failure", || hosts.run(0, "tamadactl doctor").err().filter(|text| text.contains("backup-fails")));
        let output = hosts.succeeds(0, &format!("ln -sf {shared} {shared}-2; tamadactl backup"));
        assert!(output.contains("was taken"), "{output}");
        assert_eq!(hosts.succeeds(0, "tamadactl backups").matches("| full |").count(), 2);
        assert!(hosts.succeeds(0, "tamadactl backups verify verify").contains("restored and checked"));
        refused(&hosts, "tamadactl edit-config --force -s 'backup.schedule.full=0 25 * * *'", "hour `25`");
    });
}

#[test]
#[ignore = "make test-all"]
fn a_repository_that_fills_up_or_is_emptied_is_reported() {
    on_hosts(1, |mut hosts| {
        hosts.cluster.shorten_periods();
        let shared = directory(&hosts, "shared");
        hosts.cluster.testbed.machine(0).mount(shared.as_ref(), 64 << 20);
        hosts.succeeds(0, &format!("tamada init --name main db1=10.0.0.1 --backup-repo {shared}"));
        hosts.succeeds(0, &hosts.install_command(0, "main/db1"));
        hosts.start(0);
        wait_for_log(&hosts, 0, "finished the expiry", 1);
        let doctor = || hosts.run(0, "tamadactl doctor").unwrap_or_else(|output| output);

        hosts.sql(0, "create table t as select generate_series(1, 5000)");
        hosts.sql(0, "checkpoint");
        let file = hosts.sql(0, "select current_setting('data_directory') || '/' || pg_relation_filepath('t')");
        hosts.succeeds(0, &format!("printf damaged | dd of={} bs=1 seek=12000 conv=notrunc", file.trim()));
        hosts.succeeds(
            0,
            &format!("fallocate -l $(($(df --output=avail {shared} | tail -1) - 4096))K {shared}/ballast"),
        );
        hosts.succeeds(0, "tamadactl backup --type incr");
        let findings = doctor();
        assert!(findings.contains("repository-filling") && findings.contains(&format!("{shared} has ")), "{findings}");

        hosts.sql(0, "drop table t");
        hosts.succeeds(0, &format!("rm -r {shared}/*"));
        wait("the loss is a finding", || doctor().find("not-restorable"));
        hosts.succeeds(0, "tamadactl backup");
        let findings = doctor();
        assert!(!["not-restorable", "backup-damaged", "filling"].iter().any(|it| findings.contains(it)), "{findings}");
    });
}

#[test]
#[ignore = "make test-all"]
fn only_the_setup_makes_a_new_repository_in_place_of_a_volume_that_is_gone() {
    on_hosts(1, |mut hosts| {
        let shared = directory(&hosts, "shared");
        hosts.succeeds(0, &format!("tamada init --name main db1=10.0.0.1 --backup-repo {shared}"));
        hosts.succeeds(0, &hosts.install_command(0, "main/db1"));
        hosts.start(0);
        wait_for_log(&hosts, 0, "finished the expiry", 1);
        hosts.succeeds(0, &format!("mv {shared} {shared}.volume && install -d -o postgres {shared}"));
        let error = hosts.run(0, "tamadactl backup").unwrap_err();
        assert!(error.contains("check that it is mounted"), "{error}");
        hosts.succeeds(0, &format!("test ! -e {shared}/backup/main/backup.info"));
        hosts.succeeds(0, &format!("tamadactl backups setup --repo {shared}"));
        hosts.succeeds(0, &format!("test -e {shared}/backup/main/backup.info"));
    });
}
