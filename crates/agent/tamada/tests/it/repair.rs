//! Members that repair themselves: from the archive, by another rewind, or by a new clone.

use std::fs;

use serde_json::{Value, json};

use crate::cluster::{TestCluster, pg_bin, wait};
use crate::dcs::DcsKind;
use crate::testbed::pgbackrest;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

const CLONED_AGAIN: &str = "reinitializing, because the local data cannot be used";

/// Starts a as the primary and the others as its replicas. An absent member's slot keeps no WAL.
fn start(cluster: &mut TestCluster) {
    cluster.start(A);
    cluster.wait_for_cluster(0);
    let parameters = json!({"wal_keep_size": "16MB", "max_wal_size": "32MB", "min_wal_size": "32MB"});
    cluster.configure(A, &json!({"member_slots_ttl": 0, "postgresql": {"parameters": parameters}}));
    (1..cluster.members.len()).for_each(|index| cluster.start(index));
    cluster.wait_for_cluster(cluster.members.len() - 1);
}

/// Writes WAL until the primary has removed its current segment, and then creates the table `late`.
fn remove_current_wal(cluster: &TestCluster, primary: usize) {
    let needed = cluster.sql(primary, "select pg_walfile_name(pg_current_wal_lsn())").unwrap();
    let is_kept = "select count(*) from pg_replication_slots";
    wait("the slots have expired", || (cluster.sql(primary, is_kept).ok()? == "0").then_some(()));
    wait("the primary has removed the WAL", || {
        cluster.sql(primary, "select txid_current(), pg_switch_wal(); checkpoint").unwrap();
        (!cluster.data_dir(primary).join("pg_wal").join(&needed).exists()).then_some(())
    });
    cluster.sql(primary, "create table late ()").unwrap();
}

/// Waits for a diagnosis with this code whose cause contains `part`.
fn wait_for_why(cluster: &TestCluster, index: usize, code: &str, part: &str) -> Value {
    wait(&format!("why says {code}: {part}"), || {
        let why: Value = serde_json::from_str(&cluster.get(index, "/tamada/why")?.1).ok()?;
        (why["code"] == code && why["cause"].as_str()?.contains(part)).then_some(why)
    })
}

/// b is a former primary that is rewound and then lacks the WAL to become consistent. c is a replica on b's timeline.
#[test]
fn members_that_return_after_their_wal_is_gone_use_the_archive_or_are_cloned() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 3);
    pgbackrest::configure(&mut cluster);
    let backup_section = std::mem::take(&mut cluster.members[B].sections);
    cluster.members[C].sections.clear();
    [B, C].into_iter().for_each(|index| cluster.write_configuration(index, ""));
    start(&mut cluster);
    pgbackrest::create_stanza(&cluster, A);
    pgbackrest::archive_wal(&cluster, A);
    // A candidate that lacks the new segment is beyond `maximum_lag_on_failover`.
    cluster.wait_for_replay(B, &cluster.sql(A, "select pg_current_wal_flush_lsn()").unwrap());
    wait("the leader sees b stream without lag", || {
        let listed: Value = serde_json::from_str(&cluster.get(A, "/cluster")?.1).ok()?;
        let b = listed["members"].as_array()?.iter().find(|member| member["name"] == "b")?;
        (b["state"] == "streaming" && b["lag"] == 0).then_some(())
    });
    let (output, code) = cluster.ctl(A, &["switchover", "--candidate", "b", "--force"]);
    assert_eq!(code, Some(0), "{output}");
    wait("b leads", || cluster.leader().filter(|leader| *leader == B));
    cluster.wait_for_cluster(2);
    cluster.sql(B, "create table early ()").unwrap();
    for replica in [A, C] {
        wait("the replica is on the new timeline", || cluster.sql(replica, "select from early").ok());
    }
    cluster.stop(C);
    cluster.kill_host(B);
    wait("a leads", || cluster.sql(A, "create table if not exists after_failover ()").ok());
    remove_current_wal(&cluster, A);

    cluster.start(B);
    cluster.start(C);
    for member in [B, C] {
        let why = wait_for_why(&cluster, member, "wal-removed", "there is no restore_command");
        assert!(why["hint"].as_str().unwrap().contains("tamadactl reinit"), "{why}");
    }
    assert!(cluster.sql(B, "select").is_err(), "b is still starting");
    assert_eq!(["/replica", "/health"].map(|path| cluster.get(C, path).unwrap().0), [503, 200]);

    let postmaster = cluster.postmaster(B);
    cluster.members[B].sections = backup_section;
    cluster.write_configuration(B, "");
    cluster.post(B, "/reload", "{}").unwrap();
    wait("b has caught up", || cluster.sql(B, "select from late").ok());
    assert_eq!(cluster.postmaster(B), postmaster, "a reload was enough");

    assert!(!cluster.log(C).contains(CLONED_AGAIN), "the setting is off by default");
    cluster.configure(A, &json!({"auto_reinitialize": true}));
    wait("c has caught up", || cluster.sql(C, "select from late").ok());
    assert_eq!(cluster.wait_for_cluster(2), A);
    assert!(cluster.log(C).contains(CLONED_AGAIN) && !cluster.log(B).contains(CLONED_AGAIN));
}

#[test]
#[ignore = "make test-all"]
fn diverged_data_is_kept_while_a_rewind_is_refused_and_replaced_once_one_has_ruined_it() {
    const FUNCTION: &str = "function pg_ls_dir(text, boolean, boolean)";
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    let (script, ruin) = (cluster.base.join("pg_rewind"), cluster.base.join("ruin"));
    // While `ruin` exists, it fails like a pg_rewind that loses its connection after it has emptied a file.
    let text = format!(
        "#!/bin/sh\nif [ $1 = -D -a -e {} ]; then\n  : >$2/base/1/pg_filenode.map\n  \
         echo 'pg_rewind: rewinding from last common checkpoint' >&2\n  echo 'pg_rewind: error: reset' >&2; exit 1\nfi\n\
         exec {}/pg_rewind \"$@\"\n",
        ruin.display(),
        pg_bin().display()
    );
    tamada_testing::write_script(&script, &text);
    cluster.write_configuration(A, &format!("  bin_name: {{pg_rewind: '{}'}}", script.display()));
    start(&mut cluster);
    cluster.configure(A, &json!({"auto_reinitialize": true, "member_slots_ttl": 1800}));
    cluster.sql(A, &format!("revoke execute on {FUNCTION} from rewinder; create table early ()")).unwrap();
    wait("b has the revocation", || cluster.sql(B, "select from early").ok());
    cluster.stop(B);
    cluster.sql(A, "create table only_here ()").unwrap();
    cluster.kill_host(A);
    cluster.start(B);
    wait("b leads", || cluster.sql(B, "create table if not exists late ()").ok());

    cluster.start(A);
    wait_for_why(&cluster, A, "rewind-failed", "permission denied for function pg_ls_dir");
    let postmaster = cluster.postmaster(A);
    let refusals = || cluster.log(A).matches("failed: b refuses the rewind user").count();
    wait("the rewind is retried", || (refusals() > 3).then_some(()));
    assert_eq!(cluster.get(A, "/replica").unwrap().0, 503);
    assert_eq!(cluster.postmaster(A), postmaster, "a retry that cannot succeed does not stop PostgreSQL");
    cluster.sql(A, "select from only_here").unwrap();

    fs::write(&ruin, "").unwrap();
    cluster.sql(B, &format!("grant execute on {FUNCTION} to rewinder")).unwrap();
    wait("a has caught up", || cluster.sql(A, "select from late").ok());
    assert_eq!(cluster.log(A).matches(CLONED_AGAIN).count(), 1);
    assert!(!cluster.data_dir(A).with_extension("rewind-underway").exists());
}

/// a is promoted by hand to timeline 2, commits and fails. The DCS knows nothing of that, and b takes the same ID.
#[test]
fn a_member_with_a_timeline_id_collision_sets_its_data_aside_and_returns() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start(A);
    cluster.wait_for_cluster(0);
    cluster.configure(A, &json!({"maximum_lag_on_failover": 1 << 30, "auto_reinitialize": true}));
    cluster.start(B);
    cluster.wait_for_cluster(1);
    [B, A].into_iter().for_each(|member| _ = cluster.stop(member));
    cluster.promote_by_hand(A);
    cluster.sql(A, "create table only_here ()").unwrap();
    let table = cluster.sql(A, "select pg_relation_filepath('only_here')").unwrap();
    cluster.pg_ctl(A, &["-m", "immediate", "stop"]);
    cluster.start(B);
    wait("b leads", || cluster.sql(B, "create table if not exists late ()").ok());

    cluster.start(A);
    wait("a has caught up", || cluster.sql(A, "select from late").ok());
    assert_eq!(cluster.wait_for_cluster(1), B);
    let kept = cluster.data_dir(A).with_added_extension("set-aside.1");
    assert!(kept.join(table).exists() && kept.join("pg_wal/00000002.history").exists());
    let is_reported = || cluster.ctl(B, &["doctor"]).0.contains(kept.to_str().unwrap());
    wait("doctor names the directory", || is_reported().then_some(()));
}

/// a restarts onto timeline 2 and fails. Only its history file has reached b and c.
#[test]
#[ignore = "make test-all"]
fn all_members_follow_a_standby_that_had_only_the_history_file_of_a_timeline() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 3);
    cluster.start(A);
    cluster.wait_for_cluster(0);
    [B, C].into_iter().for_each(|member| cluster.start(member));
    cluster.wait_for_cluster(2);
    cluster.configure(A, &json!({"maximum_lag_on_failover": 1 << 30}));
    cluster.sql(A, "create table t ()").unwrap();
    for member in [C, B] {
        wait("the replica has the table", || cluster.sql(member, "table t").ok());
        cluster.stop(member);
        cluster.sql(A, "create temporary table more_wal ()").unwrap();
    }
    cluster.stop(A);
    cluster.start(A);
    wait("a takes writes", || cluster.sql(A, "insert into t default values").ok());
    cluster.kill_host(A);
    let file = |cluster: &TestCluster, member, id| cluster.data_dir(member).join(format!("pg_wal/0000000{id}.history"));
    for member in [B, C] {
        fs::hard_link(file(&cluster, A, 2), file(&cluster, member, 2)).unwrap();
        cluster.start(member);
    }

    let leader = cluster.wait_for_cluster(1);
    let history = fs::read_to_string(file(&cluster, leader, 3)).unwrap();
    assert_eq!(history.lines().count(), 1, "{history}");
    cluster.start(A);
    cluster.sql(leader, "create table later ()").unwrap();
    for member in [A, B, C] {
        wait("the member follows timeline 3", || cluster.sql(member, "table later").ok());
    }
}

#[test]
#[ignore = "make test-all"]
fn a_promotion_that_cannot_check_its_timeline_warns_and_continues() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start(A);
    cluster.wait_for_cluster(0);
    cluster.write_configuration(B, "  bin_name: {pg_waldump: missing-waldump}");
    cluster.start(B);
    cluster.wait_for_cluster(1);
    cluster.configure(A, &json!({"maximum_lag_on_failover": 1 << 30}));
    cluster.kill_host(A);
    let wal = cluster.data_dir(B).join("pg_wal");
    fs::write(wal.join("000000020000000100000000"), "").unwrap();
    fs::write(wal.join("00000002.history"), "1\t1/28\tno recovery target specified\n").unwrap();

    wait("b takes writes", || cluster.sql(B, "create table t ()").ok());
    wait("b has warned", || cluster.log(B).find("cannot check that PostgreSQL has WAL of the timeline"));
}
