//! A host that is too busy for the usual timeouts. The delays here are longer than those, and end by themselves.

use std::time::Duration;

use crate::cluster::{TestCluster, poll_for, wait};
use crate::dcs::DcsKind;

/// Locks a view that only the diagnostics read, until a second session waits for it. `LOCK` would also lock the view's
/// tables, which every login needs.
const DELAY_ONE_QUERY: &str = "begin;
    set allow_system_table_mods = on;
    alter view pg_stat_archiver rename to locked;
    do $$ declare seen int[] := '{}'; begin
        while cardinality(seen) < 2 loop
            perform pg_sleep(0.02);
            seen := array(select unnest(seen) union select pid from pg_locks where not granted);
        end loop;
    end $$;
    rollback";

/// A query that is under way would time out meanwhile, and the agent would then report an unknown state.
fn freeze_between_queries(cluster: &TestCluster, member: usize) {
    wait("the agent is frozen while its sessions are idle", || {
        let before = cluster.sql(member, "select now() - interval '200 ms'").ok()?;
        let all_idle = format!(
            "select bool_and(state = 'idle' and state_change < '{before}') from pg_stat_activity \
             where application_name like 'Patroni %'"
        );
        cluster.try_to_freeze_agent(member, || cluster.sql(member, &all_idle).is_ok_and(|answer| answer == "t"))
    });
}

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

    std::thread::scope(|scope| {
        scope.spawn(|| cluster.sql(leader, DELAY_ONE_QUERY).unwrap());
        let is_locked = "select 'locked' from pg_stat_activity where wait_event = 'PgSleep'";
        wait("the view is locked", || cluster.sql(leader, is_locked).ok()?.find("locked"));
        assert_eq!(unchecked(), [""; 0]);
    });

    let switch_over_slowly = |meanwhile: &dyn Fn()| {
        freeze_between_queries(&cluster, candidate);
        let response = cluster.start_switchover(leader, candidate);
        assert_eq!(poll_for(Duration::from_secs(3), || response.try_recv().ok()), None);
        meanwhile();
        cluster.thaw_agent(candidate);
        response.recv().unwrap().unwrap()
    };
    let shows = |text| wait(text, || cluster.get(leader, "/cluster")?.1.find(text));
    let (code, body) = switch_over_slowly(&|| {
        let later =
            serde_json::json!({"leader": cluster.members[leader].name, "scheduled_at": "2099-01-01T00:00+01:00"});
        assert_eq!(cluster.post(leader, "/switchover", &later.to_string()).unwrap().0, 202);
        shows("scheduled_switchover");
    });
    assert!(code == 412 && body.contains("has been requested meanwhile"), "{code} {body}");
    let (code, body) = switch_over_slowly(&|| ());
    assert_eq!((code, cluster.wait_for_cluster(1)), (200, candidate), "{body}");
}
