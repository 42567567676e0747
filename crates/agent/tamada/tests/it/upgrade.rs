//! A running cluster moves to this build member by member, under writes, and loses no acknowledged row. Afterwards it
//! fails over, and is restored from what it archived before.
//!
//! `make upgrade-test` names the binary of each release in `TAMADA_TEST_UPGRADE_FROM`. Without that variable the
//! cluster starts on a copy of this build, which still tests the procedure.

mod from_init;

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::chaos::checker::Loss;
use crate::chaos::harness::{ASYNC_LOSS, Harness, MEMBERS};
use crate::chaos::scenario::STEADY;
use crate::cluster::{TestCluster, wait};
use crate::dcs::DcsKind;
use crate::pitr::require_password;
use crate::testbed::{Testbed, pgbackrest};

/// The rounds belong to none of the numbered chaos scenarios.
const NO_SCENARIO: u32 = 0;
const ROWS_AT_RESTORE_POINT: &str = "in the backup\nonly in the WAL";

fn install_old_binary(cluster: &TestCluster, path: &str) -> PathBuf {
    let source = std::env::var_os("TAMADA_TEST_UPGRADE_FROM").unwrap_or_else(|| env!("CARGO_BIN_EXE_tamada").into());
    let installed = cluster.base.join(path);
    let status = Command::new("install").arg("-D").arg(source).arg(&installed).status().unwrap();
    assert!(status.success(), "the old binary is missing");
    installed
}

/// `binary` lists all members, whichever version they run.
fn assert_lists_all(cluster: &TestCluster, binary: &Path) {
    let mut list = cluster.command(binary);
    let output = list.args(["ctl", "-c"]).arg(cluster.config(0)).args(["list", "-f", "json"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let members: Vec<serde_json::Value> = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(members.len(), MEMBERS);
}

fn restart_on_new_binary(harness: &mut Harness, member: usize) {
    assert_eq!(harness.cluster.stop(member), Some(0));
    harness.cluster.start(member);
    harness.cluster.wait_for_cluster(MEMBERS - 1);
    harness.wait_for_writes();
}

/// Takes a backup, and writes rows around it and around the restore point `before_upgrade`.
fn write_history<T>(sql: impl Fn(&str) -> String, back_up: impl FnOnce() -> T) -> T {
    sql("create table kept as select 'in the backup' as row");
    let backup = back_up();
    sql("insert into kept values ('only in the WAL')");
    sql("select pg_create_restore_point('before_upgrade')");
    sql("insert into kept values ('after the restore point')");
    backup
}

fn rolling_upgrade(dcs: DcsKind) {
    let mut harness = Harness::new(NO_SCENARIO, Testbed::loopback(), dcs, STEADY);
    let old_binary = install_old_binary(&harness.cluster, "old/tamada");
    pgbackrest::configure(&mut harness.cluster);
    harness.all().for_each(|member| harness.cluster.start_program(member, &old_binary, &[]));
    let primary = wait("there is a primary", || harness.cluster.leader());
    pgbackrest::create_stanza(&harness.cluster, primary);
    harness.prepare();
    let cluster = &harness.cluster;
    let backup =
        write_history(|sql| cluster.sql(primary, sql).unwrap(), || pgbackrest::backup(cluster, primary, "full"));
    pgbackrest::archive_wal(cluster, primary);

    harness.round("rolling upgrade", Loss::Nothing, |harness, old_leader| {
        let [first, second] = harness.others(old_leader)[..] else { panic!("three members have two replicas") };
        restart_on_new_binary(harness, first);
        assert_lists_all(&harness.cluster, &old_binary);
        assert_lists_all(&harness.cluster, &harness.cluster.base.join("tamada"));

        // Each version switches over to the other one, and an old replica follows a new leader.
        for leader in [first, old_leader] {
            harness.switch_over_to(leader);
            harness.wait_for_writes();
        }
        restart_on_new_binary(harness, second);

        // The leader's agent is replaced under its running primary, and the new guard takes over from the old one.
        let postmaster = harness.cluster.postmaster(old_leader);
        harness.cluster.kill_agent(old_leader);
        harness.cluster.start(old_leader);
        wait("the new guard is armed", || (harness.cluster.status(old_leader)?["guard"] == "armed").then_some(()));
        harness.hold_for_ttls(1.1);
        assert_eq!(harness.cluster.leader(), Some(old_leader));
        assert_eq!(harness.cluster.postmaster(old_leader), postmaster, "the primary was restarted");
    });

    harness.round("failover after the upgrade", ASYNC_LOSS, |harness, leader| {
        harness.cluster.kill_host(leader);
        harness.wait_for_other_writer(leader);
    });

    let cluster = &harness.cluster;
    require_password(cluster);
    let (report, code) = cluster.ctl(0, &["pitr", "test", "--target-name", "before_upgrade", "--force"]);
    assert!(code == Some(0) && report.contains(&backup), "{report}");
    let primary = cluster.wait_for_cluster(MEMBERS - 1);
    for member in harness.all() {
        assert_eq!(cluster.sql(member, "table kept").as_deref(), Ok(ROWS_AT_RESTORE_POINT));
        assert_eq!(cluster.sql(member, "select count(*) from chaos").as_deref(), Ok("0"));
    }
    pgbackrest::archive_wal(cluster, primary);
}

#[test]
#[ignore = "make test-all"]
fn a_cluster_on_the_embedded_store_is_upgraded_member_by_member() {
    rolling_upgrade(DcsKind::Embedded { witnesses: 0 });
}

#[test]
#[ignore = "make test-all"]
fn a_cluster_on_etcd_is_upgraded_member_by_member() {
    rolling_upgrade(DcsKind::Etcd);
}
