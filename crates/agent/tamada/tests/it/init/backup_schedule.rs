//! The backups that the agents run, with real pgBackRest behind a script that can hold or fail a backup.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use serde_json::Value;

use super::backups_setup::{directory, start_alone, wait_for_backup};
use super::hosts::Hosts;
use super::on_hosts;
use crate::cluster::{poll_for, wait};

/// The witness is never killed.
const OPERATOR: usize = 2;

/// The file `before` or `after` makes the next backup hang at that point, in a child whose pid is written to `held`.
const SCRIPT: &str = r#"#!/bin/sh
PATH=${PATH#*:}; base=${0%/*}
hold() { rm "$base/$1" 2>/dev/null && sh -c 'echo $$ >"$0/held"; exec sleep 600' "$base"; return 0; }
case " $* " in *' --no-expire-auto '*)
  [ -e "$base/refuse" ] && { echo 'ERROR: no space left'; exit 1; }
  hold before; pgbackrest "$@" && hold after; exit
esac
exec pgbackrest "$@"
"#;

/// Returns the leader's host. The repository has one full backup, and nothing is scheduled.
fn set_up(hosts: &Hosts) -> usize {
    let script = hosts.cluster.base.join("pgbackrest");
    fs::write(&script, SCRIPT).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    fails(hosts, "backup", "has no backup repository");
    hosts.succeeds(0, "mkdir repo; tamadactl backups setup --force --repo $PWD/repo");
    ctl(hosts, "edit-config --force -s backup.schedule=null --accept unsafe-settings");
    usize::from(hosts.wait_for_replicas(OPERATOR, 1) == "db2")
}

fn ctl(hosts: &Hosts, arguments: &str) -> String {
    let output = hosts.succeeds(OPERATOR, &format!("tamadactl {arguments}"));
    println!("{output}");
    output
}

fn fails(hosts: &Hosts, arguments: &str, expected: &str) {
    let output = hosts.run(OPERATOR, &format!("tamadactl {arguments}")).expect_err(arguments);
    println!("{output}");
    assert!(output.contains(expected), "{output}");
}

fn listing(hosts: &Hosts) -> Value {
    serde_json::from_str(&hosts.succeeds(OPERATOR, "tamadactl backups -f json")).unwrap()
}

fn types(hosts: &Hosts) -> Vec<Value> {
    listing(hosts)["backups"].as_array().unwrap().iter().map(|backup| backup["type"].clone()).collect()
}

fn touch(hosts: &Hosts, name: &str) {
    fs::write(hosts.cluster.base.join(name), "").unwrap();
}

fn held_process(hosts: &Hosts) -> i32 {
    let file = hosts.cluster.base.join("held");
    let pid = poll_for(Duration::from_secs(120), || fs::read_to_string(&file).ok()?.trim().parse().ok());
    fs::remove_file(file).expect("a backup is held");
    pid.unwrap()
}

fn wait_until_gone(pid: i32) {
    wait("the program has ended", || {
        fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default().is_empty().then_some(())
    });
}

/// Returns once the backup hangs at that point.
fn start_backup(hosts: &Hosts, point: &str) -> i32 {
    touch(hosts, point);
    hosts.succeeds(OPERATOR, "(tamadactl backup --type incr; echo exit $?) >output 2>&1 &");
    held_process(hosts)
}

fn expect_output(hosts: &Hosts, expected: &str) {
    let read = || fs::read_to_string(hosts.home(OPERATOR).join("output")).ok().filter(|text| text.contains("exit "));
    let output = wait("the command ends", read);
    assert!(output.contains(expected), "{output}");
}

fn wait_for_event(hosts: &Hosts, kind: &str) {
    wait(kind, || hosts.run(OPERATOR, "tamadactl events -f json").ok().filter(|events| events.contains(kind)));
}

#[test]
#[ignore = "make test-all"]
fn a_backup_is_taken_once_although_its_agent_is_killed() {
    Hosts::with_a_past(|mut hosts| {
        let leader = set_up(&hosts);
        touch(&hosts, "refuse");
        fails(&hosts, "backup --type incr", "no space left");
        fails(&hosts, "doctor", "backup-fails");
        wait_for_event(&hosts, "backup-fails");
        fs::remove_file(hosts.cluster.base.join("refuse")).unwrap();

        let pid = start_backup(&hosts, "after");
        hosts.cluster.kill_agent(leader);
        wait_until_gone(pid);
        hosts.start(leader);
        expect_output(&hosts, "exit 0");
        assert_eq!(types(&hosts), ["full", "incr"]);
        wait_for_event(&hosts, "backup-works");
    });
}

#[test]
#[ignore = "make test-all"]
fn a_scheduled_backup_survives_a_switchover_and_a_failover() {
    Hosts::with_a_past(|mut hosts| {
        let leader = set_up(&hosts);
        touch(&hosts, "before");
        ctl(&hosts, r#"edit-config --force -s "backup.schedule.diff=$(date -u -d '85 seconds' '+%-M %-H') * * *""#);
        let pid = held_process(&hosts);
        touch(&hosts, "before");
        hosts.switch_over(OPERATOR);
        wait_until_gone(pid);
        held_process(&hosts);
        hosts.wait_for_replicas(OPERATOR, 1);
        hosts.cluster.kill_host(1 - leader);
        wait("the backup ends", || hosts.cluster.log(leader).contains("finished the differential").then_some(()));
        assert_eq!(types(&hosts), ["full", "diff"]);
        assert!(ctl(&hosts, "backups").contains("Next differential backup: "));
        assert!(!ctl(&hosts, "events -f json").contains("backup-fails"));
    });
}

#[test]
fn a_backup_that_hangs_is_cancelled_or_fails_and_a_replica_verifies() {
    Hosts::with_a_past(|hosts| {
        let leader = set_up(&hosts);
        assert!(ctl(&hosts, "backups verify").contains(&format!("restored and checked on db{}", 2 - leader)));
        assert!(ctl(&hosts, "backups").contains("Last restored on "));
        let doctor = hosts.run(OPERATOR, "tamadactl doctor").unwrap_or_else(|output| output);
        assert!(doctor.contains("last restored on "), "{doctor}");
        hosts.succeeds(0, "find repo/backup -type f -size +50k ! -name 'backup.*' -exec truncate -s 9 {} +");
        fails(&hosts, "backups verify", "The backup verification on db");
        fails(&hosts, "doctor", "verification-fails");
        wait_for_event(&hosts, "verification-fails");

        let pid = start_backup(&hosts, "before");
        ctl(&hosts, "backup --cancel");
        wait_until_gone(pid);
        expect_output(&hosts, "was cancelled");
        ctl(&hosts, "edit-config --force -s postgresql.progress_timeout=1");
        let pid = start_backup(&hosts, "before");
        expect_output(&hosts, "with no progress");
        wait_until_gone(pid);
    });
}

#[test]
#[ignore = "make test-all"]
fn a_recovery_ends_the_running_backup_and_the_next_one_expires_nothing() {
    Hosts::with_a_past(|hosts| {
        let leader = set_up(&hosts);
        ctl(&hosts, "edit-config --force -s backup.retention.full=1");
        ctl(&hosts, "backup");
        assert_eq!(types(&hosts), ["full"]);
        hosts.succeeds(leader, r#"psql -Xc "select pg_create_restore_point('p')""#);
        let pid = start_backup(&hosts, "before");
        ctl(&hosts, "pitr main --target-name p --force");
        wait_until_gone(pid);
        expect_output(&hosts, "exit 0");
        assert_eq!(types(&hosts), ["full", "full"]);
        assert!(ctl(&hosts, "backups").contains("no backup expires before"));
    });
}

#[test]
#[ignore = "make test-all"]
fn the_stanza_of_another_cluster_is_left_alone() {
    Hosts::with_a_past(|hosts| {
        set_up(&hosts);
        let create = "initdb -N other && pgbackrest --no-config --stanza=other --repo1-path=$PWD/repo \
                      --pg1-path=$PWD/other --lock-path=$PWD --log-level-file=off --no-online stanza-create";
        let cipher =
            "PGBACKREST_REPO1_CIPHER_TYPE=aes-256-cbc PGBACKREST_REPO1_CIPHER_PASS=$(cat main/ca/backup-passphrase)";
        hosts.succeeds(0, &format!("export {cipher}; {create}"));
        let read = || hosts.succeeds(0, "cksum repo/*/other/*.info");
        let before = read();
        ctl(&hosts, "edit-config --force -s backup.pgbackrest.stanza=other");
        fails(&hosts, "backup", "holds backups of system ID");
        assert_eq!(read(), before);
    });
}

#[test]
#[ignore = "make test-all"]
fn only_a_scheduled_backup_expires_older_ones() {
    on_hosts(1, |mut hosts| {
        let option = format!("--backup-repo {}", directory(&hosts, "repo"));
        start_alone(&mut hosts, 0, "", &option);
        wait_for_backup(&hosts, 0);
        let fulls = || hosts.succeeds(0, "tamadactl backups -f tsv").matches("\tfull\t").count();
        hosts.succeeds(
            0,
            "tamadactl edit-config --force -s backup.retention.full=1 -s 'backup.schedule.full=0 0 29 2 *'",
        );
        hosts.sql(0, "create table t as select generate_series(1, 1000)");
        hosts.sql(0, "select pg_create_restore_point('p')");
        hosts.sql(0, "delete from t");
        let by_hand = "pgbackrest --config=$PWD/postgresql/main/pgbackrest-main-db1/pgbackrest.conf --stanza=main";
        hosts.succeeds(0, &format!("tamadactl backup && {by_hand} --type=full backup && tamadactl backup"));
        assert_eq!(fulls(), 4);
        let listed: Value = serde_json::from_str(&hosts.succeeds(0, "tamadactl backups -f json")).unwrap();
        let copy = hosts
            .succeeds(0, &format!("tamadactl pitr --beside --target-name p --set {}", listed["backups"][0]["label"]));
        let psql = copy
            .lines()
            .find_map(|line| Some(line.split_once("sudo -u postgres ")?.1))
            .unwrap()
            .replace("DATABASE", "postgres");
        assert_eq!(hosts.succeeds(0, &format!("{psql} -XAtc 'select count(*) from t'")).trim(), "1000");

        hosts.succeeds(
            0,
            r#"tamadactl edit-config --force -s "backup.schedule.full=$(date -u -d '70 seconds' '+%-M %-H') * * *""#,
        );
        poll_for(Duration::from_secs(200), || (fulls() == 1).then_some(()))
            .expect("the scheduled backup expires the others");
    });
}
