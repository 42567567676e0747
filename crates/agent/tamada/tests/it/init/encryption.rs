//! The encrypted repository, and where its passphrase is.

use super::backups_setup::{archive_wal, directory, start_alone, wait_for_backup};
use super::hosts::Hosts;
use super::restore::{destroy, install, shows};
use super::{on_hosts, refused};
use crate::cluster::wait;

const FILE: &str = "main/ca/backup-passphrase";
const NO_PASSPHRASE: &str = "PGBACKREST_REPO1_CIPHER_PASS=";

/// Whether the repository's files alone give the row `MARKER`.
fn leaks(hosts: &Hosts, repo: &str) -> bool {
    let tool =
        format!("pgbackrest --no-config --stanza=main --repo1-path={repo} --lock-path=$PWD --log-level-file=off");
    hosts.run(0, &format!("rm -rf stolen; {tool} --pg1-path=$PWD/stolen restore && grep -rq MARKER stolen")).is_ok()
}

fn doctor_reports(hosts: &Hosts, code: &str, is_reported: bool) {
    let findings = || hosts.run(0, "tamadactl doctor").unwrap_or_else(|findings| findings);
    wait(code, || (findings().contains(code) == is_reported).then_some(()));
}

fn start_with_a_row(hosts: &mut Hosts, options: &str) {
    start_alone(hosts, 0, "", options);
    hosts.sql(0, "create table t as select 'MARKER' as word");
}

#[test]
fn a_new_repository_is_encrypted_and_restored_only_with_the_passphrase() {
    on_hosts(2, |mut hosts| {
        let repo = directory(&hosts, "repo");
        start_with_a_row(&mut hosts, "");
        let report = hosts.succeeds(0, &format!("tamadactl backups setup --force --repo {repo}"));
        assert!(report.contains("is encrypted") && !leaks(&hosts, &repo), "{report}");
        let passphrase = hosts.succeeds(0, &format!("cat {FILE}")).trim().to_owned();

        refused(&hosts, "echo guess | tamadactl backups passphrase", "not the passphrase");
        doctor_reports(&hosts, "passphrase-unconfirmed", true);
        hosts.succeeds(0, &format!("tamadactl backups passphrase <{FILE}"));
        doctor_reports(&hosts, "passphrase-unconfirmed", false);
        let commands =
            "for command in 'show-config --effective' export events 'backups -f json'; do tamadactl $command; done";
        assert!(
            ![report, hosts.succeeds(0, commands), hosts.cluster.log(0), hosts.cluster.postgres_log(0)]
                .concat()
                .contains(&passphrase)
        );
        let files = hosts
            .succeeds(0, &format!("grep -rlF {passphrase} postgresql {repo} {}", hosts.cluster.data_dir(0).display()));
        assert!(files.lines().all(|file| file.starts_with("postgresql/main/pgbackrest-main-db1/")), "{files}");
        hosts.succeeds(
            0,
            &format!("tamada init recover found --config-dir $PWD/etc && cmp {FILE} found/ca/backup-passphrase"),
        );

        let copy = format!("tamada init --name main db9=10.0.0.2 --restore-from {repo}");
        hosts.succeeds(1, &format!("{NO_PASSPHRASE} {copy}"));
        assert!(hosts.run(1, &hosts.install_command(1, "main/db9")).unwrap_err().contains("they are encrypted"));
    });
}

#[test]
#[ignore = "make test-all"]
fn a_plain_repository_stays_plain_and_an_empty_one_can_be_encrypted() {
    on_hosts(2, |mut hosts| {
        let [plain, sealed] = ["plain", "sealed"].map(|name| directory(&hosts, name));
        start_with_a_row(&mut hosts, &format!("--no-backup-encryption --backup-repo {plain}"));
        wait_for_backup(&hosts, 0);
        hosts.succeeds(0, "tamadactl backup");
        assert!(leaks(&hosts, &plain));
        doctor_reports(&hosts, "backups-unencrypted", false);
        // From here on it is like a cluster of an earlier release.
        hosts.succeeds(0, "tamadactl edit-config --force -s backup.encrypted=null");
        doctor_reports(&hosts, "backups-unencrypted", true);

        let setup = |repo: &str| format!("tamadactl backups setup --force --repo {repo}");
        hosts.succeeds(0, &format!("echo 'two words' >{FILE}; ln -s {plain} {plain}-again"));
        for repo in [plain.clone(), format!("{plain}-again")] {
            refused(&hosts, &format!("{} --encrypt <{FILE}", setup(&repo)), "only an empty repository");
        }
        hosts.succeeds(0, &format!("{} --encrypt <{FILE}", setup(&sealed)));
        assert!(!leaks(&hosts, &sealed));
        for code in ["backups-unencrypted", "passphrase-unconfirmed"] {
            doctor_reports(&hosts, code, false);
        }
        refused(&hosts, &format!("{} --no-encrypt", setup(&sealed)), "is encrypted with a passphrase");
        hosts.succeeds(
            0,
            &format!("tamada init recover found --config-dir $PWD/etc && cmp {FILE} found/ca/backup-passphrase"),
        );
        hosts.sql(0, "insert into t values ('sealed')");
        archive_wal(&hosts, 0);

        assert!(hosts.succeeds(0, &setup(&plain)).contains("is not encrypted"));
        hosts.sql(0, "insert into t values ('plain')");
        archive_wal(&hosts, 0);
        hosts.cluster.kill_host(0);

        // The kept directory alone restores either repository.
        for (repo, rows, is_plain) in [(sealed, "2", false), (plain, "3", true)] {
            hosts.succeeds(1, "mkdir main; cp -r ../home-0/main/ca main");
            hosts.succeeds(
                1,
                &format!("{NO_PASSPHRASE} tamada init --name main db9=10.0.0.2 --backup-repo {repo} --restore"),
            );
            install(&mut hosts, 1, "main/db9");
            hosts.wait_for_replicas(1, 0);
            assert_eq!(hosts.sql(1, "select count(*) from t"), rows);
            shows(&hosts, 1, "tamadactl backups", "| full |");
            assert_eq!(hosts.succeeds(1, "tamadactl show-config").contains("encrypted: false"), is_plain);
            destroy(&mut hosts, 1);
        }
    });
}
