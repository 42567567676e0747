//! `tamadactl pitr` to data whose roles are not the agents' own: before a rotation, a total loss, and an adoption.

use super::adopt::{self, ADOPT, DEBIAN, set_up_first, start_old_server};
use super::backups_setup::{archive_wal, directory, leader};
use super::hosts::Hosts;
use super::on_hosts;
use crate::cluster::wait;

const ROLES: [(&str, &str); 3] = [("superuser", "postgres"), ("replication", "replicator"), ("rewind", "rewinder")];

fn passwords(hosts: &Hosts, host: usize) -> [String; 3] {
    ROLES.map(|(name, _)| hosts.succeeds(host, &format!("tamadactl password show {name}")).trim().to_owned())
}

/// Which of the three roles get in with these passwords, from a member's address and with its certificate.
fn logins(hosts: &Hosts, host: usize, passwords: &[String; 3]) -> [bool; 3] {
    let target = "host=localhost dbname=postgres sslcert=/etc/tamada/host.crt sslkey=/etc/tamada/host.key";
    std::array::from_fn(|at| {
        let command = format!("PGPASSWORD={} psql -Xwc '' \"{target} user={}\"", passwords[at], ROLES[at].1);
        hosts.run(host, &command).is_ok()
    })
}

/// Sets backups up. Returns their repository, and a time at which the table `t` has only the row 1.
fn back_up_and_write(hosts: &Hosts, host: usize) -> (String, String) {
    let repo = directory(hosts, "repo");
    hosts.succeeds(host, &format!("tamadactl backups setup --force --repo {repo}"));
    let primary = leader(hosts);
    // pgBackRest records the end of a backup in whole seconds.
    hosts.sql(primary, "create table t as select 1 as n from pg_sleep(1)");
    let time = hosts.sql(primary, "select now()");
    hosts.sql(primary, "insert into t values (2)");
    (repo, time)
}

/// The former passwords work neither while the server is paused at the target, nor afterwards.
fn go_back(hosts: &Hosts, host: usize, time: &str, former: &[String; 3]) {
    let command = format!("printf 'y\\nn\\n' | tamadactl pitr --target-time '{time}'");
    let paused = hosts.run(host, &command).expect_err("the promotion is declined");
    assert!(paused.contains("has paused at"), "{paused}");
    assert_eq!(hosts.sql(host, "select sum(n) from t"), "1");
    assert_eq!(logins(hosts, host, former), [false; 3]);
    hosts.succeeds(host, "tamadactl pitr --resume --force");
    assert_eq!([former, &passwords(hosts, host)].map(|it| logins(hosts, host, it)), [[false; 3], [true; 3]]);
    assert!(hosts.succeeds(host, "tamadactl history").contains("; recovered, last commit 2"));
}

#[test]
#[ignore = "make test-all"]
fn a_recovery_to_before_a_rotation_keeps_the_new_passwords() {
    Hosts::with_a_past(|hosts| {
        let (_, time) = back_up_and_write(&hosts, 0);
        let (primary, former) = (leader(&hosts), passwords(&hosts, 0));
        for (name, _) in ROLES {
            hosts.succeeds(0, &format!("tamadactl password rotate {name}"));
        }
        go_back(&hosts, primary, &time, &former);
        hosts.wait_for_replicas(0, 1);
        assert_eq!(logins(&hosts, 1 - primary, &former), [false; 3]);
        hosts.wait_until_healthy(0);
    });
}

#[test]
#[ignore = "make test-all"]
fn a_rebuilt_cluster_goes_back_to_before_its_loss() {
    Hosts::with_a_past(|mut hosts| {
        let (repo, time) = back_up_and_write(&hosts, 0);
        let former = passwords(&hosts, 0);
        archive_wal(&hosts, leader(&hosts));
        (0..3).for_each(|host| hosts.cluster.kill_host(host));
        hosts.succeeds(3, &format!("tamada init --name main db9=10.0.0.4 --backup-repo {repo} --restore"));
        hosts.succeeds(3, &hosts.install_command(3, "main/db9"));
        hosts.start(3);
        hosts.wait_for_replicas(3, 0);
        assert_eq!(hosts.sql(3, "select sum(n) from t"), "3");
        let restored = "; restored from a backup, last commit 2";
        wait(restored, || hosts.run(3, "tamadactl history").ok().filter(|history| history.contains(restored)));
        go_back(&hosts, 3, &time, &former);
        hosts.sql(3, "insert into t values (4)");
    });
}

#[test]
#[ignore = "make test-all"]
fn an_adopted_cluster_goes_back_to_before_its_adoption() {
    on_hosts(3, |mut hosts| {
        let (repo, data) = (directory(&hosts, "repo"), hosts.cluster.data_dir(0).display().to_string());
        let own = format!(
            "printf '%s\\n' [global] repo1-path={repo} lock-path=$PWD/lock log-level-file=off start-fast=y [main] \
             pg1-path={data} pg1-port=5433 >own.conf"
        );
        hosts.succeeds(0, &own);
        let pgbackrest = format!("pgbackrest --config={}/own.conf --stanza=main", hosts.home(0).display());
        let archiving = format!("port = 5433\narchive_mode = on\narchive_command = '{pgbackrest} archive-push %p'");
        start_old_server(&hosts, &DEBIAN.replace("port = 5433", &archiving));
        hosts.succeeds(0, &format!("{pgbackrest} stanza-create && {pgbackrest} backup"));
        adopt::sql(&hosts, 0, "insert into t select 2 from pg_sleep(1)");
        let time = adopt::sql(&hosts, 0, "select now()");

        hosts.succeeds(0, ADOPT);
        hosts.set_up(2, "witness");
        hosts.set_up(1, "db2");
        set_up_first(&mut hosts);
        hosts.wait_for_replicas(0, 1);
        for host in 0..2 {
            let base = hosts.cluster.data_dir(host).join("postgresql.base.conf");
            hosts.succeeds(host, &format!("sed -i /^archive_command/d {}", base.display()));
            adopt::sql(&hosts, host, "select pg_reload_conf()");
        }
        hosts.succeeds(0, &format!("tamadactl backups setup --force --repo {repo}"));
        adopt::sql(&hosts, leader(&hosts), "drop table t");

        let beside = hosts.succeeds(0, &format!("tamadactl pitr --beside --member db2 --target-time '{time}'"));
        let psql = beside.lines().find(|line| line.contains("psql")).expect(&beside);
        let query = format!("sudo() {{ shift 2; \"$@\"; }}; {psql} -XAtc 'select user, sum(n) from t'");
        assert_eq!(hosts.succeeds(1, &query), "tamada_superuser|3\n");

        hosts.succeeds(0, &format!("tamadactl pitr --force --target-time '{time}'"));
        hosts.wait_for_replicas(0, 1);
        for host in 0..2 {
            assert_eq!(adopt::sql(&hosts, host, "select sum(n), current_setting('app.token') from t"), "3|it's secret");
        }
        hosts.switch_over(0);
        hosts.wait_for_replicas(0, 1);
    });
}
