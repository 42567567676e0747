//! A host that is too busy for the usual timeouts. The delays here are longer than those, and end by themselves.

use std::time::Duration;

use crate::cluster::{TestCluster, poll_for, wait};
use crate::dcs::DcsKind;
use crate::processes::is_frozen;

#[test]
fn a_switchover_and_doctor_wait_for_slow_responses() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    let candidate = 1 - leader;
    let unchecked = || {
        let report = cluster.ctl(leader, &["doctor"]).0;
        assert!(report.contains("ok        members"), "{report}");
        Vec::from_iter(report.lines().filter(|line| line.starts_with("unknown")).map(str::to_owned))
    };
    wait("the leader lists its replica", || cluster.get(leader, "/cluster")?.1.find("streaming"));
    wait("doctor checks everything", || unchecked().is_empty().then_some(()));

    // Only the diagnostics read this view. `LOCK` would also lock its tables, which every login needs.
    let lock = "begin; set allow_system_table_mods = on; alter view pg_prepared_xacts rename to locked";
    std::thread::scope(|scope| {
        scope.spawn(|| cluster.sql(leader, &format!("{lock}; select pg_sleep(3); rollback")).unwrap());
        wait("the view is locked", || {
            cluster
                .sql(leader, "select 'locked' from pg_stat_activity where wait_event = 'PgSleep'")
                .ok()?
                .find("locked")
        });
        assert_eq!(unchecked(), [""; 0]);
    });

    cluster.freeze_agent(candidate);
    wait("the agent is frozen", || is_frozen(cluster.members[candidate].agent_pid()?).then_some(()));
    let response = cluster.start_switchover(leader, candidate);
    assert_eq!(poll_for(Duration::from_secs(3), || response.try_recv().ok()), None);
    cluster.thaw_agent(candidate);
    let (code, body) = response.recv().unwrap().unwrap();
    assert_eq!((code, cluster.wait_for_cluster(1)), (200, candidate), "{body}");
}
