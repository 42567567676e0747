//! A real subscription to a cluster from `tamada init`, whose primary is cut off from the members but not from the
//! subscriber.

use std::ffi::OsStr;
use std::path::Path;

use tamada_model::Lsn;

use super::hosts::Hosts;
use super::on_hosts;
use crate::cluster::{bin_of, pg_bin, wait};
use crate::major_upgrade::three_members::leader;
use crate::sql::Session;

const WITNESS: usize = 2;
const SUBSCRIBER: usize = 3;
const SUBSCRIBE: &str = "create subscription shop connection 'host=10.0.0.1,10.0.0.2 user=feed password=feed \
    dbname=postgres target_session_attrs=read-write connect_timeout=2' publication shop";
const MAKE_PERMANENT: &str = "tamadactl edit-config --force -s pause=null \
    -s 'slots.shop={type: logical, database: postgres, plugin: pgoutput}'";
const ROWS: &str = "select string_agg(n::text, ' ' order by n) from t";

fn with_majors(test: fn(Hosts)) {
    if tamada_testing::majors().is_some() {
        on_hosts(4, test);
    }
}

/// Runs each statement once, in a transaction of its own, and returns the output.
fn execute(hosts: &Hosts, host: usize, statements: &[&str]) -> String {
    hosts.sql_in(host, Session::DEFAULT, statements)
}

fn doctor(hosts: &Hosts, host: usize) -> String {
    hosts.run(host, "tamadactl doctor").unwrap_or_else(|findings| findings)
}

fn gaps(hosts: &Hosts, host: usize) -> Vec<String> {
    let events: Vec<serde_json::Value> =
        serde_json::from_str(&hosts.succeeds(host, "tamadactl events -f json")).unwrap();
    events.iter().filter(|event| event["kind"] == "slot-gap").map(|event| event["text"].to_string()).collect()
}

/// Subscribes with the defaults, and makes the slot permanent afterwards. Returns the leader.
fn subscribe(hosts: &mut Hosts, major: u32) -> usize {
    let primary = subscribe_in_a_pause(hosts, major);
    hosts.succeeds(primary, MAKE_PERMANENT);
    primary
}

/// Without a limit on the WAL of slots, only the pause keeps the subscription's slot, and no standby copies it.
fn subscribe_in_a_pause(hosts: &mut Hosts, major: u32) -> usize {
    let primary = publish(hosts, major, "s/max_slot_wal_keep_percent: 25/max_slot_wal_keep_percent: 0/");
    hosts.succeeds(primary, "tamadactl pause --wait");
    execute(hosts, SUBSCRIBER, &[SUBSCRIBE]);
    hosts.await_value(SUBSCRIBER, "select srsubstate from pg_subscription_rel", "r");
    wait("doctor names the slot", || doctor(hosts, primary).find("the logical slot shop exists only on"));
    primary
}

/// `edit` is a command of `sed` for the members' files. Returns the leader.
fn publish(hosts: &mut Hosts, major: u32, edit: &str) -> usize {
    let bin = bin_of(major);
    hosts.succeeds(0, "tamada init --name main db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3");
    // The primary needs time to write after it is cut off.
    let edits = "s/^    ttl: 6/    ttl: 8/; s/{password_encryption/{wal_level: logical, wal_receiver_status_interval: 1, password_encryption/";
    hosts.succeeds(0, &format!("sed -i '{edits}; {edit}' main/db*/tamada.yml"));
    for (host, name) in ["db1", "db2", "witness"].into_iter().enumerate() {
        hosts.succeeds(host, &format!("cp -r {}/main/{name} .", hosts.home(0).display()));
        hosts.succeeds(host, &hosts.install_command(host, name).replace(pg_bin().to_str().unwrap(), &bin));
        hosts.start(host);
    }
    let data = hosts.cluster.data_dir(SUBSCRIBER).display().to_string();
    hosts.succeeds(SUBSCRIBER, &format!("{bin}/initdb -N {data}"));
    let server = format!("exec {bin}/postgres -D {data} -c wal_retrieve_retry_interval=1s");
    hosts.cluster.start_program(SUBSCRIBER, Path::new("/bin/sh"), &["-c", &server].map(OsStr::new));

    let primary = leader(hosts, 0, 1);
    let table = "create table t (n int primary key)";
    let publish =
        "create publication shop for table t; create user feed replication password 'feed'; grant select on t to feed";
    execute(hosts, primary, &[table, publish, "insert into t values (1)"]);
    hosts.wait_for_sql(SUBSCRIBER, table);
    primary
}

/// How a standby shows that it has a usable copy.
#[derive(Clone, Copy)]
enum Copied {
    Logs(&'static str),
    /// It has this many slots for which the condition holds.
    Has(usize, &'static str),
}

fn await_copy(hosts: &Hosts, standby: usize, copied: Copied) {
    wait("the standby has a usable copy", || {
        // The slot's `catalog_xmin` advances only after a checkpoint's record of the running transactions.
        hosts.try_sql(1 - standby, "checkpoint").ok();
        match copied {
            Copied::Logs(message) => hosts.cluster.log(standby).find(message).map(drop),
            Copied::Has(count, condition) => {
                let query = format!("select count(*) from pg_replication_slots where {condition}");
                (hosts.try_sql(standby, &query).ok()? == count.to_string()).then_some(())
            }
        }
    });
    leader(hosts, standby, 1);
}

/// Row 2 is committed after a switchover. The cut-off primary then commits -1 without a standby, and its successor commits 3
/// below that position and 4 above it. Returns the successor, and where it has committed 3.
fn switch_over_and_fail_over(hosts: &mut Hosts, first: usize, copied: Copied) -> (usize, Lsn) {
    let second = 1 - first;
    await_copy(hosts, second, copied);
    hosts.switch_over(first);
    hosts.wait_for_sql(second, "insert into t values (2)");
    hosts.await_value(SUBSCRIBER, ROWS, "1 2");
    await_copy(hosts, first, copied);
    assert_eq!(gaps(hosts, second), [""; 0]);

    let next_segment = "select pg_logical_emit_message(false, 'filler', ''), pg_switch_wal()";
    for member in [first, WITNESS] {
        hosts.cluster.testbed.cut(second, member);
        hosts.cluster.testbed.cut(member, second);
    }
    execute(
        hosts,
        second,
        &["set synchronous_commit = local", next_segment, next_segment, "insert into t values (-1)"],
    );
    hosts.await_value(first, "select pg_is_in_recovery()", "f");
    hosts.cluster.kill_host(second);
    let committed = execute(hosts, first, &["insert into t values (3)", "select pg_current_wal_lsn()"]);
    execute(hosts, first, &[next_segment, next_segment, next_segment, "insert into t values (4)"]);
    hosts.await_value(SUBSCRIBER, "select max(n) from t", "4");
    (first, Lsn::parse(&committed).unwrap())
}

#[test]
fn a_subscription_that_waits_for_the_standby_misses_nothing() {
    with_majors(|mut hosts| {
        let first = subscribe(&mut hosts, 18);
        let is_held = "select failover from pg_replication_slots where slot_name = 'shop'";
        hosts.await_value(first, is_held, "t");
        let (primary, _) =
            switch_over_and_fail_over(&mut hosts, first, Copied::Logs("shop is safe to be used after a failover"));
        assert_eq!(hosts.wait_for_sql(SUBSCRIBER, ROWS), "1 2 3 4");
        assert_eq!(hosts.wait_for_sql(primary, "show sync_replication_slots"), "off");

        execute(
            &hosts,
            SUBSCRIBER,
            &["alter subscription shop disable", "alter subscription shop set (failover = false)"],
        );
        hosts.await_value(primary, is_held, "t");
        assert_eq!(gaps(&hosts, primary), [""; 0]);
        hosts.succeeds(primary, "tamadactl edit-config --force -s slots.shop=null");
        hosts.await_value(primary, is_held, "");
    });
}

#[test]
#[ignore = "make test-all"]
fn a_subscription_with_its_defaults_misses_nothing_and_takes_its_slot_along() {
    with_majors(|mut hosts| {
        let first = publish(&mut hosts, 18, "");
        execute(&hosts, SUBSCRIBER, &[SUBSCRIBE]);
        hosts.await_value(SUBSCRIBER, ROWS, "1");
        let copied = Copied::Has(1, "synced and not temporary");
        let (primary, _) = switch_over_and_fail_over(&mut hosts, first, copied);
        assert_eq!(hosts.wait_for_sql(SUBSCRIBER, ROWS), "1 2 3 4");

        execute(&hosts, SUBSCRIBER, &["drop subscription shop"]);
        hosts.cluster.testbed.heal_network();
        hosts.start(1 - primary);
        leader(&hosts, primary, 1);
        for host in [0, 1] {
            hosts.await_value(host, "select count(*) from pg_replication_slots where slot_name = 'shop'", "0");
        }
    });
}

#[test]
#[ignore = "make test-all"]
fn the_wal_that_a_subscription_has_missed_is_reported_until_it_is_made_again() {
    with_majors(|mut hosts| {
        let first = subscribe(&mut hosts, 15);
        wait("doctor states the limit", || doctor(&hosts, first).find("shop does not wait for the standbys"));
        let findings = doctor(&hosts, first);
        assert!(!findings.contains("setting-not-applied"), "{findings}");
        let (primary, missed) =
            switch_over_and_fail_over(&mut hosts, first, Copied::Logs("shop has a usable copy here"));
        assert_eq!(hosts.wait_for_sql(SUBSCRIBER, ROWS), "-1 1 2 4");
        let gap = wait("the gap is an event", || gaps(&hosts, primary).pop());
        let range: Vec<Lsn> = gap.split([' ', ':']).filter_map(Lsn::parse).collect();
        assert!(range[0] < missed && missed < range[1], "{gap} lacks {missed}");
        wait("doctor reports it", || doctor(&hosts, primary).find("slot-gap"));
        assert!(!hosts.cluster.log(primary).contains("is safe to be used"));

        execute(&hosts, SUBSCRIBER, &["drop subscription shop", "truncate t"]);
        hosts.await_value(
            primary,
            "select confirmed_flush_lsn is not null from pg_replication_slots where slot_name = 'shop'",
            "t",
        );
        execute(&hosts, SUBSCRIBER, &[&format!("{SUBSCRIBE} with (create_slot = false)")]);
        hosts.await_value(SUBSCRIBER, ROWS, "1 2 3 4");
        wait("the finding has ended", || (!doctor(&hosts, primary).contains("slot-gap")).then_some(()));
        assert_eq!(gaps(&hosts, primary), [gap]);
    });
}

#[test]
#[ignore = "make test-all"]
fn postgresql_copies_a_permanent_slot_beside_a_failover_slot() {
    with_majors(|mut hosts| {
        let first = subscribe_in_a_pause(&mut hosts, 17);
        // A copy from before the leader has set `failover` would get the flag only after a promotion.
        hosts.cluster.freeze_agent(1 - first);
        wait("the other voters store the change", || hosts.run(first, MAKE_PERMANENT).ok());
        hosts.await_value(first, "select failover from pg_replication_slots where slot_name = 'shop'", "t");
        hosts.cluster.thaw_agent(1 - first);
        await_copy(&hosts, 1 - first, Copied::Has(1, "failover and not synced"));
        execute(&hosts, first, &["create publication nothing"]);
        let second = SUBSCRIBE
            .replace("subscription shop", "subscription own")
            .replace("publication shop", "publication nothing");
        execute(&hosts, SUBSCRIBER, &[&format!("{second} with (failover = true)")]);
        let (primary, _) = switch_over_and_fail_over(&mut hosts, first, Copied::Has(2, "synced and not temporary"));
        assert_eq!(hosts.wait_for_sql(SUBSCRIBER, ROWS), "1 2 3 4");
        assert_eq!(gaps(&hosts, primary), [""; 0]);

        // The former primary has no copies after its rewind, and only PostgreSQL can copy a slot that it has copied before.
        execute(&hosts, SUBSCRIBER, &["drop subscription own"]);
        hosts.cluster.testbed.heal_network();
        hosts.start(1 - primary);
        await_copy(&hosts, 1 - primary, Copied::Has(1, "synced and not temporary"));
    });
}

#[test]
#[ignore = "make test-all"]
fn a_subscription_waits_for_the_standby_after_major_upgrades() {
    with_majors(|mut hosts| {
        let upgrade = |hosts: &Hosts, options: &str| {
            hosts.succeeds(0, &format!("tamadactl upgrade --force --no-reserve --without-backup {options}"));
            let primary = leader(hosts, 0, 1);
            await_copy(hosts, 1 - primary, Copied::Has(1, "failover"));
            hosts.succeeds(0, "tamadactl upgrade --force --finalize");
            primary
        };
        let first = subscribe(&mut hosts, 15);
        await_copy(&hosts, 1 - first, Copied::Logs("shop has a usable copy here"));
        let primary = upgrade(&hosts, "--to 17 --drop-logical-slots");
        // The subscription has a position only once it has applied a commit, which this one has not.
        assert_eq!(gaps(&hosts, primary), [""; 0]);
        let primary = upgrade(&hosts, "--to 18");
        let (primary, _) = switch_over_and_fail_over(&mut hosts, primary, Copied::Has(1, "failover"));
        assert_eq!(hosts.wait_for_sql(SUBSCRIBER, ROWS), "1 2 3 4");
        assert_eq!(gaps(&hosts, primary), [""; 0]);
    });
}
