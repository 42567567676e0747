//! A cluster from `tamada init` that subscribes to a server outside it, through failovers and a point-in-time recovery.

use std::ffi::OsStr;
use std::ops::RangeInclusive;
use std::path::Path;

use super::backups_setup::{directory, leader};
use super::hosts::Hosts;
use super::on_hosts;
use super::restore::shows;
use crate::cluster::wait;
use crate::sql::Session;

const WITNESS: usize = 2;
const PUBLISHER: usize = 3;
const SUBSCRIBE: &str = "create subscription \"Feed\" connection 'host=10.0.0.4 dbname=shop user=feed' publication p with (slot_name = feed)";
const GAP: &str = "the subscription Feed in the database shop may have skipped rows";
const ROWS: &str = "select count(*) from t";

fn shop(hosts: &Hosts, host: usize, statement: &str) -> Result<String, String> {
    hosts.try_sql_in(host, Session { database: "shop", ..Session::DEFAULT }, &[statement])
}

fn await_value(hosts: &Hosts, host: usize, query: &str, expected: &str) {
    wait(&format!("{query} returns '{expected}'"), || (shop(hosts, host, query).ok()? == expected).then_some(()));
}

fn publish(hosts: &Hosts, rows: RangeInclusive<u32>) {
    shop(hosts, PUBLISHER, &format!("insert into t select generate_series({}, {})", rows.start(), rows.end())).unwrap();
}

fn doctor(hosts: &Hosts, host: usize) -> String {
    hosts.run(host, "tamadactl doctor").unwrap_or_else(|findings| findings)
}

/// Returns the leader, once both members have the publisher's first 100 rows. The database is newer than the agents.
fn subscribe(hosts: &mut Hosts, options: &str) -> usize {
    hosts.succeeds(0, &format!("tamada init --name main db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3 {options}"));
    let parameters = "wal_receiver_status_interval: 1, wal_retrieve_retry_interval: 1s";
    hosts.succeeds(
        0,
        &format!("sed -i 's/{{password_encryption/{{{parameters}, password_encryption/' main/db*/tamada.yml"),
    );
    for (host, name) in ["db1", "db2", "witness"].into_iter().enumerate() {
        hosts.set_up(host, name);
    }
    let data = hosts.cluster.data_dir(PUBLISHER).display().to_string();
    hosts.succeeds(PUBLISHER, &format!("initdb -N {data}; echo 'host all all 10.0.0.0/24 trust' >>{data}/pg_hba.conf"));
    let postgres = crate::cluster::server_program("postgres").display().to_string();
    let options = "-c wal_level=logical -c listen_addresses=10.0.0.4 -c wal_sender_timeout=10s";
    let server = format!("exec {postgres} -D {data} {options}");
    hosts.cluster.start_program(PUBLISHER, Path::new("/bin/sh"), &["-c", &server].map(OsStr::new));

    let primary = leader(hosts);
    for host in [primary, PUBLISHER] {
        wait("the server creates a database", || hosts.run(host, "createdb shop").ok());
        shop(hosts, host, "create table t (n int primary key)").unwrap();
    }
    shop(hosts, PUBLISHER, "create publication p for table t; create user feed superuser").unwrap();
    publish(hosts, 1..=100);
    shop(hosts, primary, SUBSCRIBE).unwrap();
    await_value(hosts, 1 - primary, "select count(*), (select srsubstate from pg_subscription_rel) from t", "100|r");
    shows(hosts, primary, "tamadactl show-config", "name: Feed");
    primary
}

/// The primary is cut off from the members, but not from the publisher. It applies `rows`, and is replaced.
fn fail_over(hosts: &mut Hosts, old: usize, rows: Option<RangeInclusive<u32>>) -> usize {
    let new = 1 - old;
    let applied = "select remote_lsn from pg_replication_origin_status";
    let before = shop(hosts, old, applied).unwrap();
    hosts.cluster.testbed.cut(old, new);
    hosts.cluster.testbed.cut(new, old);
    if let Some(rows) = rows {
        publish(hosts, rows);
        wait("the primary has applied them", || (shop(hosts, old, applied).ok()? != before).then_some(()));
    }
    hosts.cluster.testbed.cut(old, WITNESS);
    hosts.cluster.testbed.cut(WITNESS, old);
    await_value(hosts, new, "select pg_is_in_recovery()", "f");
    shows(hosts, new, "tamadactl events", &format!("failover from db{} to db{}", old + 1, new + 1));
    hosts.cluster.testbed.heal_network();
    new
}

/// Waits until the leader has compared the subscription with the last failover.
fn await_check(hosts: &Hosts, primary: usize) {
    let timeline = "select ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int";
    shows(hosts, primary, "tamadactl show-config", &format!("since: {}", shop(hosts, primary, timeline).unwrap()));
}

#[test]
fn a_synchronous_failover_skips_no_row() {
    on_hosts(4, |mut hosts| {
        let old = subscribe(&mut hosts, "");
        shows(&hosts, old, "tamadactl events", "Feed in the database shop now has synchronous_commit = on");
        await_value(&hosts, 1 - old, "select subsynccommit from pg_subscription", "on");
        let new = fail_over(&mut hosts, old, Some(101..=200));
        publish(&hosts, 201..=300);
        await_value(&hosts, new, "select max(n) from t", "300");
        assert_eq!(shop(&hosts, new, ROWS).unwrap(), "300");
        await_check(&hosts, new);
        assert!(!doctor(&hosts, new).contains("subscription"));
    });
}

#[test]
#[ignore = "make test-all"]
fn skipped_rows_are_reported_until_they_are_accepted() {
    on_hosts(4, |mut hosts| {
        let first = subscribe(&mut hosts, "");
        await_value(&hosts, first, "select subsynccommit from pg_subscription", "on");
        hosts.succeeds(first, "tamadactl edit-config --force -s synchronous_subscriptions=false");
        shows(&hosts, first, "tamadactl show-config --effective | grep synchronous_subscriptions", "false");
        shop(&hosts, first, "alter subscription \"Feed\" set (synchronous_commit = off)").unwrap();
        hosts.switch_over(first);
        let old = leader(&hosts);
        publish(&hosts, 101..=200);
        await_value(&hosts, first, ROWS, "200");
        assert!(!doctor(&hosts, old).contains("subscription"), "a switchover loses nothing");

        let new = fail_over(&mut hosts, old, Some(201..=300));
        publish(&hosts, 301..=400);
        await_value(&hosts, new, "select max(n) from t", "400");
        assert_eq!(
            shop(&hosts, new, "select count(*), (select subsynccommit from pg_subscription) from t").unwrap(),
            "300|off"
        );
        let findings = shows(&hosts, new, "tamadactl doctor", GAP);
        let oid = shop(&hosts, new, "select oid from pg_subscription").unwrap();
        let accept = format!("tamadactl edit-config main -s subscriptions.{oid}=null");
        assert!(findings.split_whitespace().collect::<Vec<_>>().join(" ").contains(&accept), "{findings}");
        hosts.succeeds(new, &format!("{accept} --force"));
        await_check(&hosts, new);
        assert!(!doctor(&hosts, new).contains(GAP));
    });
}

#[test]
#[ignore = "make test-all"]
fn an_asynchronous_failover_is_reported_unless_it_has_lost_no_commit() {
    on_hosts(4, |mut hosts| {
        let first = subscribe(&mut hosts, "");
        hosts.succeeds(first, "tamadactl edit-config --force -s synchronous_mode=off");
        await_value(&hosts, first, "show synchronous_standby_names", "");
        let second = fail_over(&mut hosts, first, None);
        await_check(&hosts, second);
        shows(&hosts, second, "tamadactl events -f json", "failover-loss");
        wait("the idle publisher has lost nothing", || (!doctor(&hosts, second).contains(GAP)).then_some(()));

        publish(&hosts, 101..=200);
        await_value(&hosts, first, ROWS, "200");
        shows(&hosts, second, "tamadactl list", "streaming");
        fail_over(&mut hosts, second, Some(201..=300));
        publish(&hosts, 301..=400);
        await_value(&hosts, first, "select max(n), count(*) from t", "400|300");
        shows(&hosts, first, "tamadactl doctor", GAP);
    });
}

#[test]
#[ignore = "make test-all"]
fn after_a_recovery_a_subscription_waits_for_the_command_and_is_reported_until_it_is_made_again() {
    on_hosts(4, |mut hosts| {
        let repo = directory(&hosts, "repo");
        let first = subscribe(&mut hosts, &format!("--backup-repo {repo}"));
        shop(&hosts, first, "alter system set max_logical_replication_workers = 3").unwrap();
        wait("the first backup", || hosts.cluster.log(first).find("finished the full backup"));
        hosts.succeeds(first, "tamadactl backup");
        // pgBackRest records the end of a backup in whole seconds.
        let target = shop(&hosts, first, "select clock_timestamp() from pg_sleep(1)").unwrap();
        publish(&hosts, 101..=200);
        await_value(&hosts, first, ROWS, "200");
        let confirmed = shop(&hosts, first, "select remote_lsn from pg_replication_origin_status").unwrap();
        let is_confirmed = format!("select bool_and(confirmed_flush_lsn >= '{confirmed}') from pg_replication_slots");
        await_value(&hosts, PUBLISHER, &is_confirmed, "t");

        let output = hosts.succeeds(first, &format!("tamadactl pitr --force --target-time '{target}'"));
        assert!(output.contains("tamadactl start-jobs main"), "{output}");
        publish(&hosts, 201..=300);
        let is_held = |hosts: &Hosts| {
            let primary = leader(hosts);
            shop(hosts, primary, "create table written_by_the_application(); drop table written_by_the_application")
                .unwrap();
            let state = "select count(*), current_setting('max_logical_replication_workers') from t";
            assert_eq!(shop(hosts, primary, state).unwrap(), "100|0");
            let findings = shows(hosts, primary, "tamadactl doctor", "tamadactl start-jobs main");
            assert!(findings.contains(GAP) && !findings.contains("restart-pending"), "{findings}");
            primary
        };
        is_held(&hosts);
        hosts.switch_over(first);
        let second = is_held(&hosts);
        hosts.cluster.kill_host(second);
        hosts.wait_for_replicas(first, 0);
        await_value(&hosts, first, "select pg_is_in_recovery()", "f");
        hosts.start(second);
        is_held(&hosts);

        hosts.succeeds(first, "tamadactl start-jobs --force");
        let primary = leader(&hosts);
        await_value(&hosts, primary, "select max(n), count(*) from t", "300|200");
        assert!(!shows(&hosts, primary, "tamadactl doctor", GAP).contains("start-jobs"));
        for statement in ["drop subscription \"Feed\"", "truncate t", SUBSCRIBE] {
            shop(&hosts, primary, statement).unwrap();
        }
        await_value(&hosts, primary, ROWS, "300");
        wait("the finding has ended", || (!doctor(&hosts, primary).contains(GAP)).then_some(()));
    });
}
