//! `fast_failover` on a cluster from `tamada init`. The variations are in `../fast_failover.rs`.

use std::time::Duration;

use super::hosts::Hosts;
use crate::cluster::wait;
use crate::sql::Session;

/// The `ttl` is longer than the test waits, so only a takeover can replace the primary.
#[test]
fn a_cut_off_primary_is_replaced_before_its_lease_ends() {
    Hosts::with_a_past(|hosts| {
        let doctor_says = |text| {
            wait(text, || hosts.run(2, "tamadactl doctor").unwrap_or_else(|findings| findings).find(text));
        };
        let session = Session { timeout: Some(Duration::from_secs(60)), ..Session::DEFAULT };
        let sql = |host, sql: &str| hosts.try_sql_in(host, session, &[sql]);
        hosts.succeeds(2, "tamadactl edit-config --force -s fast_failover=true -s ttl=600");
        doctor_says("fast failover is in force");
        wait("why says so too", || hosts.run(2, "tamadactl why").ok()?.find("; fast failover is in force"));
        let old = usize::from(hosts.wait_for_replicas(0, 1) == "db2");
        let new = 1 - old;
        sql(old, "create table t as select 1 as n").unwrap();
        for other in [new, 2] {
            hosts.cluster.testbed.cut(old, other);
            hosts.cluster.testbed.cut(other, old);
        }
        sql(old, "insert into t values (2)").expect_err("the cut-off primary acknowledges nothing");
        wait("the standby takes writes", || sql(new, "insert into t values (3)").ok());

        hosts.cluster.testbed.heal_network();
        let rows = "select array_agg(n order by n) from t";
        wait("the former primary follows", || sql(old, rows).ok().filter(|rows| rows == "{1,3}"));
        let event = wait("the event", || {
            let events = hosts.run(new, "tamadactl events").ok()?;
            events.lines().find(|line| line.contains("went silent")).map(str::to_owned)
        });
        assert!(event.contains("lost no"), "{event}");
        hosts.succeeds(2, "tamadactl edit-config --force -s synchronous_mode=off");
        doctor_says("fast_failover is not in force: synchronous_mode is off");
        assert!(!hosts.succeeds(2, "tamadactl why").contains("fast failover is in force"));
    });
}
