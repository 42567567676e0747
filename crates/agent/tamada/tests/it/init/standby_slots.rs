//! `manage_synchronized_standby_slots`, with a consumer that streams from a failover slot.

use std::fs;

use rustix::process::Signal;

use super::hosts::Hosts;
use crate::cluster::{signal, wait};
use crate::major_upgrade::three_members::{NAMES, leader, with_a_past_on};
use crate::sql::SOCKETS;

/// The consumer ends with its connection.
fn start_consumer(hosts: &Hosts, primary: usize) {
    let command = format!("pg_recvlogical -h {SOCKETS} -d postgres -S cdc --start --no-loop -s 1 -F 1 -f ../changes");
    hosts.succeeds(primary, &format!("{command} >>../consumer.log 2>&1 &"));
}

fn is_consumed(hosts: &Hosts, row: u32) -> bool {
    fs::read_to_string(hosts.cluster.base.join("changes")).is_ok_and(|text| text.contains(&format!(":{row}\n")))
}

fn insert_and_consume(hosts: &Hosts, primary: usize, row: u32) {
    hosts.wait_for_sql(primary, &format!("insert into t values ({row})"));
    wait(&format!("the consumer has row {row}"), || is_consumed(hosts, row).then_some(()));
}

fn others(primary: usize) -> Vec<usize> {
    (0..NAMES.len()).filter(|host| *host != primary).collect()
}

fn await_copies(hosts: &Hosts, primary: usize) {
    let usable = "select count(*) from pg_replication_slots where synced and not temporary";
    wait("the standbys have usable copies", || {
        hosts.wait_for_sql(primary, "select pg_log_standby_snapshot()");
        others(primary).into_iter().all(|host| hosts.wait_for_sql(host, usable) == "1").then_some(())
    });
}

#[test]
#[ignore = "make test-all"]
fn a_consumer_goes_on_after_a_switchover_a_stall_and_a_failover() {
    const SHOW: &str = "show synchronized_standby_slots";
    with_a_past_on(18, |mut hosts, _| {
        let edit =
            |hosts: &Hosts, options: &str| hosts.succeeds(0, &format!("tamadactl edit-config --force {options}"));
        let slots_of = |members: &[usize]| members.iter().map(|host| NAMES[*host]).collect::<Vec<_>>().join(",");
        let doctor = |hosts: &Hosts| hosts.run(0, "tamadactl doctor").unwrap_or_else(|findings| findings);
        edit(&hosts, "-p wal_level=logical -p work_mem=8MB -s manage_synchronized_standby_slots=false");
        (0..3).for_each(|host| hosts.await_value(host, "show work_mem", "8MB"));
        hosts.succeeds(0, "tamadactl restart main --force");
        (0..3).for_each(|host| hosts.await_value(host, "show wal_level", "logical"));

        // A fixed list names the primary's own slot sooner or later.
        let first = leader(&hosts, 0, 2);
        hosts.wait_for_sql(
            first,
            "select pg_create_logical_replication_slot('cdc', 'test_decoding', false, false, true)",
        );
        edit(&hosts, "-p synchronized_standby_slots=db1,db2,db3");
        let finding = format!("synchronized_standby_slots lists {}, which", NAMES[first]);
        wait("doctor names the slot", || doctor(&hosts).find(&finding));
        start_consumer(&hosts, first);
        edit(&hosts, "-s manage_synchronized_standby_slots=true");
        insert_and_consume(&hosts, first, 2001);
        assert!(!doctor(&hosts).contains(&finding));

        await_copies(&hosts, first);
        hosts.switch_over(0);
        let second = leader(&hosts, 0, 2);
        hosts.await_value(second, SHOW, &slots_of(&others(second)));
        start_consumer(&hosts, second);
        insert_and_consume(&hosts, second, 2002);

        // The quorum commits without the frozen standby, but the consumer waits until that has left the quorum.
        let receiver = hosts.wait_for_sql(first, "select pid from pg_stat_wal_receiver").parse().unwrap();
        signal(receiver, Signal::STOP);
        insert_and_consume(&hosts, second, 2003);
        assert!(!hosts.wait_for_sql(second, SHOW).contains(NAMES[first]));
        signal(receiver, Signal::CONT);
        hosts.await_value(second, SHOW, &slots_of(&others(second)));

        await_copies(&hosts, second);
        hosts.cluster.kill_host(second);
        let is_primary = |host: &usize| hosts.wait_for_sql(*host, "select pg_is_in_recovery()") == "f";
        let third = wait("a standby is promoted", || others(second).into_iter().find(is_primary));
        start_consumer(&hosts, third);
        insert_and_consume(&hosts, third, 2004);

        hosts.succeeds(third, "tamadactl edit-config --force -s manage_synchronized_standby_slots=false");
        hosts.await_value(third, SHOW, "db1,db2,db3");
    });
}
