//! What `tamada init` writes and checks for a restore: the kept `ca`, the former hosts, and the keys of the repository.
//! The restores themselves are in `restore.rs`.

use std::fs;

use super::backups_setup::{
    SECRET, archive_wal, directory, leader, serve_instance_metadata, start_alone, start_s3, temporary_keys,
    wait_for_backup,
};
use super::hosts::Hosts;
use super::{on_hosts, refused};
use crate::cluster::wait;

const REPOSITORY: &[u8] = include_bytes!("../../../../../../fixtures/format-3/operations/repository.tar.xz");
const THREE: &str = "db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3";

fn lose_data(hosts: &mut Hosts, host: usize) {
    hosts.cluster.kill_host(host);
    hosts.succeeds(host, &format!("rm -rf postgresql tamada {}", hosts.cluster.data_dir(host).display()));
}

/// The command that installs a directory of the first host.
fn copied(hosts: &Hosts, host: usize, name: &str) -> String {
    hosts.succeeds(host, &format!("rm -rf {name}; cp -r {}/main/{name} .", hosts.home(0).display()));
    hosts.install_command(host, name)
}

#[test]
fn a_successor_keeps_the_ca_the_virtual_ip_and_the_passphrase_and_no_other_secret() {
    on_hosts(1, |hosts| {
        let restore = "tamada init --name main db1=10.0.0.1 --backup-repo /mnt/backup --restore";
        let report = hosts.succeeds(0, &format!("{restore} -o unkept"));
        assert!(report.contains("need the new unkept/ca/ca.crt") && report.contains("with --vip"), "{report}");

        hosts.succeeds(0, &format!("tamada init --name main {THREE} --vip 10.0.0.10/24 --port 6000"));
        hosts.succeeds(0, "tamada init client main app1=10.0.0.5 app2=10.0.0.6 --pooler && cp -r main before");
        hosts.succeeds(0, &copied(&hosts, 0, "db1"));
        refused(&hosts, "tamada init --name main db1=10.0.0.1 --restore-from /mnt/backup", "with --output");
        refused(&hosts, &restore.replace("main", "other -o main"), "with another name");
        refused(&hosts, &format!("{restore} db2=10.0.0.10 db3=10.0.0.3"), "is the address of db2");
        hosts.succeeds(0, "diff -r before main");

        let report = hosts.succeeds(0, &format!("{restore} witness=10.0.0.6 db3=10.0.0.7"));
        for text in ["--port=6000 --vip=10.0.0.10/24", "app2 is no longer", "scp -r main/app1", "cluster.json.old.2"] {
            assert!(report.contains(text), "{report}");
        }
        for name in ["db1", "db2", "witness", "app1", "app2"] {
            hosts.succeeds(0, &format!("diff -r before/{name} main/{name}.old.1"));
        }
        hosts
            .succeeds(0, "tamada init add main db4=10.0.0.8 && tamada init replace main db1 && tamada init renew main");
        hosts.succeeds(0, "cmp before/ca/cluster.json main/ca/cluster.json.old.2");
        hosts.succeeds(0, "cmp before/ca/ca.key main/ca/ca.key && ! ls main/db2 && ! ls main/witness/witness.yml");
        for host in ["main/witness", "main/db4", "main-renewed/db3"] {
            hosts.succeeds(0, &format!("openssl verify -CAfile before/ca/ca.crt -verify_ip 10.0.0.10 {host}/host.crt"));
        }
        hosts.succeeds(0, "grep 10.0.0.7:8008 main/app1/router.yml");
        let secrets = |files: &str| hosts.succeeds(0, &format!("grep -ohE '[0-9a-f]{{40}}' {files} | sort -u"));
        let former = secrets("before/ca/cluster.json");
        let new = secrets("main/db3/tamada.yml");
        assert_eq!([secrets("main/db4/tamada.yml"), secrets("main/ca/cluster.json")], [new.as_str(); 2]);
        let kept: Vec<_> = former.lines().filter(|secret| new.contains(secret)).collect();
        assert_eq!((new.lines().count(), kept), (8, vec![secrets("before/ca/backup-passphrase").trim()]));
        hosts.succeeds(0, "! grep -xFf before/app1/pgbouncer.users main/app1/pgbouncer.users");
        refused(&hosts, &copied(&hosts, 0, "db1"), "is for the successor of the cluster that is installed here");
    });
}

#[test]
fn install_tries_what_a_restore_needs() {
    on_hosts(1, |hosts| {
        fs::write(hosts.home(0).join("repository.tar.xz"), REPOSITORY).unwrap();
        hosts.succeeds(0, "tar -xJf repository.tar.xz && mkdir empty && ln -s repository alias");
        let install = |environment: &str, options: &str| {
            hosts.succeeds(0, &format!("rm -rf new etc; {environment} tamada init -o new db1=10.0.0.1 {options}"));
            hosts.install_command(0, "new/db1")
        };
        let copy = "--name staging --restore-from $PWD/repository";
        for (environment, options, expected) in [
            ("", "--name staging --restore-from $PWD/empty", "empty has no backups"),
            ("", &format!("{copy} --stanza other"), "no backups in the stanza other, only in: main"),
            ("", "--name main --restore-from $PWD/repository --backup-repo $PWD/alias", "are the same directory"),
        ] {
            refused(&hosts, &install(environment, options), expected);
        }
        let command = install("", copy);
        refused(&hosts, &format!("PATH=.. {command}"), "pgbackrest is not installed");
        hosts.succeeds(0, "chmod 0 repository/backup");
        refused(&hosts, &command, "Permission denied");
        hosts.succeeds(
            0,
            "chmod 700 repository/backup && mkdir -p postgresql/staging/raft && touch postgresql/staging/raft/log",
        );
        refused(&hosts, &command, "staging/raft has files of an earlier cluster");
        hosts.succeeds(0, "! ls etc && rm -r postgresql");
        assert!(!hosts.succeeds(0, &command).contains("Warning"));
        for (options, expected) in [("--name staging --restore", "only in: main"), ("--name main", "EMPTY database")] {
            let report = hosts.succeeds(0, &install("", &format!("{options} --backup-repo $PWD/repository")));
            assert!(report.contains(expected), "{report}");
        }
    });
}

#[test]
#[ignore = "make test-all"]
fn replaced_hosts_create_a_database_only_on_request() {
    on_hosts(3, |mut hosts| {
        let names = ["db1", "db2", "witness"];
        hosts.succeeds(0, &format!("tamada init --name main {THREE}"));
        // The first host keeps its configuration, and the others are new machines.
        hosts.succeeds(0, &copied(&hosts, 0, "db1"));
        for (host, name) in names.into_iter().enumerate() {
            let report = hosts.succeeds(0, &format!("tamada init replace main {name}"));
            assert!(!report.contains("--restore"), "{report}");
            hosts.set_up(host, name);
        }
        for (host, name) in names[..2].iter().enumerate() {
            let why = format!("tamadactl why | grep -A3 ^{name} | grep 'tamada init --restore'");
            wait("the member waits for data", || hosts.run(host, &why).ok());
            assert!(!hosts.cluster.data_dir(host).join("PG_VERSION").exists());
        }
        assert!(hosts.succeeds(0, "tamada init replace main db1 db2").contains("run `tamada init --restore`"));

        hosts.cluster.kill_host(0);
        hosts.succeeds(0, "tamada init replace main db1 --first-start");
        hosts.set_up(0, "db1");
        assert_eq!(hosts.wait_for_replicas(0, 1), "db1");
    });
}

#[test]
#[ignore = "make test-all"]
fn a_former_host_stays_out_of_the_successor_until_it_is_added() {
    on_hosts(3, |mut hosts| {
        let option = format!("--backup-repo {}", directory(&hosts, "repo"));
        hosts.succeeds(0, &format!("tamada init --name main {THREE} {option}"));
        for (host, name) in ["db1", "db2", "witness"].into_iter().enumerate() {
            hosts.set_up(host, name);
        }
        let primary = leader(&hosts);
        wait_for_backup(&hosts, 0);
        hosts.sql(primary, "create table t as select 1 as n");
        archive_wal(&hosts, primary);
        let former = |name: &str| hosts.succeeds(1, &format!("tamadactl password show {name}")).trim().to_owned();
        let (superuser, rest) = (former("superuser"), former("restapi"));
        (1..3).for_each(|host| hosts.cluster.kill_host(host));
        lose_data(&mut hosts, 0);

        hosts.succeeds(0, &format!("rm -r etc db1; tamada init --name main db1=10.0.0.1 {option} --restore"));
        hosts.set_up(0, "db1");
        hosts.wait_for_replicas(0, 0);
        hosts.start(2);
        wait("the former witness is refused", || hosts.cluster.log(2).contains("raft.password").then_some(()));
        hosts.run(2, "timeout 20 tamadactl list").unwrap_err();
        let certificate = "--cacert etc/ca.crt --cert etc/host.crt --key etc/host.key";
        let request =
            format!("curl -s --noproxy '*' {certificate} -o /dev/null -w '%{{http_code}}' -u admin:{rest} -X POST");
        assert_eq!(hosts.succeeds(1, &format!("{request} https://10.0.0.1:8008/reload")), "401");
        let login = "host=localhost user=postgres sslcert=FORMER/host.crt sslkey=FORMER/host.key";
        let login = login.replace("FORMER", &format!("{}/etc", hosts.home(1).display()));
        refused(&hosts, &format!("psql -Xwc '' '{login} password={superuser}'"), "password authentication failed");

        hosts.succeeds(0, "tamada init add main db2=10.0.0.2");
        assert!(hosts.run(1, &copied(&hosts, 1, "db2")).unwrap_err().contains("its passwords differ"));
        hosts.succeeds(1, &format!("rm -r etc db2 postgresql {}", hosts.cluster.data_dir(1).display()));
        hosts.set_up(1, "db2");
        hosts.wait_for_replicas(1, 1);
        assert_eq!(hosts.sql(1, "table t"), "1");
    });
}

#[test]
#[ignore = "make test-all"]
fn an_encrypted_repository_in_s3_is_restored_with_temporary_keys_or_an_instance_role() {
    let Ok(programs) = std::env::var("TAMADA_TEST_S3_BIN") else {
        return tamada_testing::skip("TAMADA_TEST_S3_BIN is not set");
    };
    on_hosts(3, |mut hosts| {
        let role = serve_instance_metadata(hosts.cluster.testbed.machine(2));
        let url = start_s3(&mut hosts, 1, &programs)("one");
        let [key, secret, token] = temporary_keys(&hosts);
        let keys = format!("AWS_ACCESS_KEY_ID={key} AWS_SECRET_ACCESS_KEY={secret} AWS_SESSION_TOKEN={token}");
        let passphrase = "PGBACKREST_REPO1_CIPHER_PASS='two words'";
        start_alone(&mut hosts, 0, &format!("{keys} {passphrase}"), &format!("--backup-repo {url}"));
        wait_for_backup(&hosts, 0);
        hosts.sql(0, "create table t as select 1 as n");
        archive_wal(&hosts, 0);

        let no_keys = "AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY= AWS_SESSION_TOKEN=";
        let copy = format!("--restore-from {url}");
        let refusal = |environment: &str, expected: &str| {
            hosts.succeeds(2, &format!("{environment} tamada init --name main db1=10.0.0.3 {copy}"));
            let refusal = hosts.run(2, &hosts.install_command(2, "main/db1")).unwrap_err();
            hosts.succeeds(2, "rm -r main");
            assert!(refusal.contains(expected) && !refusal.contains(&secret), "{refusal}");
        };
        refusal(&format!("{no_keys} {passphrase}"), "IAM role");
        refusal(&format!("{keys} PGBACKREST_REPO1_CIPHER_PASS="), "they are encrypted");
        refusal(&format!("{keys} PGBACKREST_REPO1_CIPHER_PASS=wrong"), "does not fit them");
        refusal(&format!("{keys} AWS_SECRET_ACCESS_KEY=wrong {passphrase}"), "403");
        role.set(temporary_keys(&hosts)).unwrap();
        start_alone(&mut hosts, 2, &format!("{no_keys} {passphrase}"), &copy);
        assert_eq!(hosts.sql(2, "table t"), "1");

        // The kept directory has the passphrase.
        lose_data(&mut hosts, 0);
        let keys = format!(
            "rm -r etc; PGBACKREST_REPO1_CIPHER_PASS= AWS_ACCESS_KEY_ID=tester AWS_SECRET_ACCESS_KEY={SECRET} AWS_SESSION_TOKEN="
        );
        start_alone(&mut hosts, 0, &keys, &format!("--backup-repo {url} --restore"));
        assert_eq!(hosts.sql(0, "table t"), "1");
    });
}
