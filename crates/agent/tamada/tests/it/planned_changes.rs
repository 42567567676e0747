//! A planned change of the leader leaves the application no worse off.

use std::process::{Command, Stdio};

use serde_json::json;

use crate::cluster::{TestCluster, pg_bin, wait};
use crate::maintenance::{assert_contains, ctl, two_members};
use crate::testbed::pgbouncer::Client;

/// A client writes to this member without an error, and finds all its rows.
#[track_caller]
fn assert_serves(cluster: &TestCluster, index: usize, rows: u32) {
    assert_eq!(cluster.sql(index, "insert into t default values; select count(*) from t"), Ok(rows.to_string()));
}

/// `b` has received 20 MB that it does not replay while a query runs.
fn with_backlog(settings_of_b: &str) -> (TestCluster, Client) {
    let cluster = two_members(settings_of_b);
    cluster.sql(0, "create table blocker ()").unwrap();
    wait("b has the table", || cluster.sql(1, "table blocker").ok());
    let reader = client(&cluster, 1, "psql", &["-Xc", "select pg_sleep(600), (select count(*) from blocker)"]);
    let locks = "select count(*) from pg_locks where relation = 'blocker'::regclass";
    wait("the table is read", || (cluster.sql(1, locks).ok()? == "1").then_some(()));
    cluster.sql(0, "drop table blocker").unwrap();
    cluster.sql(0, "select pg_logical_emit_message(true, '', repeat('x', 20 << 20)); create table t ()").unwrap();
    let received =
        format!("select pg_last_wal_receive_lsn() >= '{}'", cluster.sql(0, "select pg_current_wal_lsn()").unwrap());
    wait("b has the WAL", || (cluster.sql(1, &received).ok()? == "t").then_some(()));
    (cluster, reader)
}

fn client(cluster: &TestCluster, index: usize, program: &str, arguments: &[&str]) -> Client {
    let mut command = Command::new(pg_bin().join(program));
    command.args(["-h", &cluster.testbed.address(index), "-p", &cluster.members[index].postgres.to_string()]);
    command.args(["-U", "postgres", "-d", "postgres"]).args(arguments);
    Client(command.stderr(Stdio::null()).spawn().unwrap())
}

#[test]
fn the_primary_serves_until_the_candidate_has_replayed_and_success_follows_the_promotion() {
    let (cluster, _reader) = with_backlog("  pre_promote: sleep 1");
    std::thread::scope(|scope| {
        let command = scope.spawn(|| ctl(&cluster, "switchover --candidate b --force", 0));
        wait("the leader waits", || cluster.log(0).contains("waiting for b to replay 20").then_some(()));
        (1..=3).for_each(|rows| assert_serves(&cluster, 0, rows));
        cluster.sql(1, "select pg_terminate_backend(pid) from pg_stat_activity where wait_event = 'PgSleep'").unwrap();
        assert_contains(&command.join().unwrap(), &["Successfully switched over"]);
    });
    assert_serves(&cluster, 1, 4);
}

#[test]
#[ignore = "make test-all"]
fn a_switchover_is_abandoned_if_the_replay_does_not_end_and_a_failover_overrides_that() {
    let (cluster, _reader) = with_backlog("");
    let postmaster = cluster.postmaster(0);
    let output = ctl(&cluster, "switchover --force", 1);
    assert_contains(&output, &["Switchover failed", "b still has 20"]);
    assert_eq!(cluster.postmaster(0), postmaster);
    assert_serves(&cluster, 0, 1);
    assert_contains(&ctl(&cluster, "failover --candidate b --force", 0), &["Successfully failed over"]);
    assert_serves(&cluster, 1, 2);
}

/// A library with an event trigger stands for TimescaleDB. The trigger never fires.
#[test]
fn a_rolling_restart_keeps_a_needed_library_and_unlogged_rows() {
    let cluster = two_members("");
    let preload =
        |libraries: &str| ctl(&cluster, &format!("edit-config --force -p shared_preload_libraries={libraries}"), 0);
    cluster.sql(0, "create unlogged table t (n int); insert into t values (1)").unwrap();
    preload("tsm_system_rows,pg_stat_statements");
    let output = ctl(&cluster, "restart test --rolling --force", 0);
    assert_contains(&output, &["unlogged table public.t", "2. restart leader a in place, to keep"]);
    // `--force` only skips the questions.
    for command in ["switchover --force", "member remove a --force"] {
        let hint = format!("run: tamadactl -c {} {command} --accept lost-unlogged-rows\n", cluster.config(0).display());
        assert_contains(&ctl(&cluster, command, 1), &["unlogged table public.t", &hint]);
    }
    assert_serves(&cluster, 0, 2);

    let needs = "create extension pg_stat_statements;
        create function hook() returns event_trigger language c as '$libdir/tsm_system_rows', 'tsm_system_rows_handler';
        create event trigger hook on table_rewrite execute function hook()";
    cluster.sql(0, needs).unwrap();
    let postmasters = [0, 1].map(|index| cluster.postmaster(index));
    preload("pg_stat_statements");
    let output = ctl(&cluster, "restart test --rolling --force", 1);
    assert_contains(&output, &["No member was restarted", "a would not preload tsm_system_rows"]);
    assert_contains(&ctl(&cluster, "restart test --force", 1), &["would not preload", "--accept broken-database"]);
    assert_eq!([0, 1].map(|index| cluster.postmaster(index)), postmasters);
    assert_serves(&cluster, 0, 3);

    // Neither a harmless library nor an empty table is in the way.
    cluster.sql(0, "truncate t").unwrap();
    preload("tsm_system_rows");
    ctl(&cluster, "restart test --rolling --force", 0);
    assert_serves(&cluster, 1, 1);
}

#[test]
#[ignore = "make test-all"]
fn a_scheduled_switchover_is_dropped_for_a_harm_that_arises_later() {
    let cluster = two_members("");
    let schedule = |options: &str| {
        let at = cluster.sql(0, "select to_json(date_trunc('second', now() + '25 s'))").unwrap();
        ctl(&cluster, &format!("switchover --force --scheduled {}{options}", at.trim_matches('"')), 0)
    };
    schedule("");
    cluster.sql(0, "create unlogged table t (n int); insert into t values (1)").unwrap();
    wait("it is dropped", || cluster.log(0).find("unlogged table public.t, switchover is not possible"));
    assert_serves(&cluster, 0, 2);

    wait("the key is gone", || (!ctl_output(&cluster, "list").contains("scheduled")).then_some(()));
    schedule(" --accept lost-unlogged-rows");
    wait("b is writable", || cluster.sql(1, "create table written ()").ok());
    assert_serves(&cluster, 1, 1);
}

#[test]
#[ignore = "make test-all"]
fn a_candidate_without_a_needed_library_stops_a_rolling_restart_also_in_place() {
    let cluster = two_members("");
    cluster.sql(0, "alter system set shared_preload_libraries = tsm_system_rows").unwrap();
    assert_eq!(cluster.post(0, "/restart", "{}").unwrap().0, 200);
    let needs = "create unlogged table t (n int); insert into t values (1);
        create function hook() returns event_trigger language c as '$libdir/tsm_system_rows', 'tsm_system_rows_handler';
        create event trigger hook on table_rewrite execute function hook()";
    cluster.sql(0, needs).unwrap();
    let harm = "b does not preload tsm_system_rows";
    wait("b has noticed", || ctl_output(&cluster, "doctor").contains(harm).then_some(()));
    let postmaster = cluster.postmaster(0);
    assert_contains(&ctl(&cluster, "restart test --rolling --all --force", 1), &[harm, "a was not touched"]);
    assert_contains(&ctl(&cluster, "switchover --force", 1), &["Cannot switch over", harm]);
    assert_eq!(cluster.postmaster(0), postmaster);
    assert_serves(&cluster, 0, 2);
}

fn ctl_output(cluster: &TestCluster, command: &str) -> String {
    cluster.ctl(0, &[command]).0
}

#[test]
#[ignore = "make test-all"]
fn unlogged_tables_and_a_slot_in_use_hold_a_switchback_and_a_switchover_names_them() {
    let cluster = two_members("");
    let parameters = json!({"parameters": {"wal_level": "logical"}});
    cluster.configure_and_restart(0, &json!({"ignore_slots": [{"type": "logical"}], "postgresql": parameters}));
    cluster.wait_for_cluster(1);
    cluster.sql(0, "create unlogged table t (n int); insert into t values (1)").unwrap();
    cluster
        .sql(0, "select pg_create_logical_replication_slot(s, 'test_decoding') from unnest('{cdc,idle}'::name[]) s")
        .unwrap();
    let _consumer = client(&cluster, 0, "pg_recvlogical", &["--slot=cdc", "--start", "--no-loop", "--file=/dev/null"]);
    let active = "select active from pg_replication_slots where slot_name = 'cdc'";
    wait("the slot is in use", || (cluster.sql(0, active).ok()? == "t").then_some(()));

    let losses = ["the contents of the unlogged table public.t", "the logical slot cdc"];
    cluster.configure(0, &json!({"preferred_leader": "b", "switchback_after": 8}));
    let held = format!("the switchback to b waits: it would lack {}", losses[0]);
    let unwrapped = |text: String| Vec::from_iter(text.split_whitespace()).join(" ");
    wait("the switchback is held", || unwrapped(ctl_output(&cluster, "why")).contains(&held).then_some(()));
    let command = "tamadactl switchover test --candidate b --accept lost-slots,lost-unlogged-rows";
    wait("why has the command", || unwrapped(ctl_output(&cluster, "why")).find(command));
    assert_contains(&ctl(&cluster, "switchover --force", 1), &losses);
    assert_contains(&ctl(&cluster, "switchover --force --accept lost-unlogged-rows", 1), &losses[1..]);
    let accept = "--accept lost-slots,lost-unlogged-rows";
    for command in ["switchover --leader a --candidate b", "member remove a"] {
        let command = format!("{command} {accept}");
        let (output, code) = cluster.ctl_with(&cluster.config(0), &Vec::from_iter(command.split(' ')), "n\n");
        assert_eq!(code, Some(1), "{output}");
        assert_contains(&output, &losses);
        assert!(!output.contains("idle"), "{output}");
    }
    assert_serves(&cluster, 0, 2);

    assert_contains(
        &ctl(&cluster, &format!("switchover --force {accept}"), 0),
        &[losses[0], losses[1], "Successfully"],
    );
    assert_serves(&cluster, 1, 1);
    let events = || Some(unwrapped(ctl_output(&cluster, "events"))).filter(|it| it.contains("switchover from a to b"));
    assert_contains(&wait("the event is recorded", events), &losses);
}
