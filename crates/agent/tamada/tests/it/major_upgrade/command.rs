//! `tamadactl upgrade` from PostgreSQL 15 to 18.

use std::os::unix::fs::MetadataExt;

use crate::cluster::wait;
use crate::init::hosts::Hosts;
use crate::init::scripts::{changes, changes_once};

use super::three_members::{NAMES, leader, wait_for_phase, wait_for_rows, with_a_past, with_a_past_on};

const UPGRADE: &str = "tamadactl upgrade --to 18 --force";
const ROLLBACK_IN_BACKGROUND: &str = "tamadactl upgrade --rollback --force >rollback.log 2>&1 &";
const UNLOGGED: &str = "create unlogged table u (n serial primary key); insert into u default values";

fn assert_unlogged_is_kept(hosts: &Hosts, primary: usize) {
    assert_eq!(hosts.wait_for_sql(primary, "select n, is_called from u, u_n_seq"), "1|t");
}

/// The inode of the table's file, and its number of links.
fn table_file(hosts: &Hosts, host: usize) -> (u64, u64) {
    let path = hosts.cluster.data_dir(host).join(hosts.wait_for_sql(host, "select pg_relation_filepath('t')"));
    path.metadata().map(|file| (file.ino(), file.nlink())).unwrap()
}

/// The standby that keeps running, and the reserve.
fn standbys(primary: usize) -> [usize; 2] {
    [usize::from(primary == 0), if primary == 2 { 1 } else { 2 }]
}

#[test]
fn three_members_are_upgraded_and_finalized_and_fail_over() {
    upgrade_finalize_and_fail_over(15);
}

#[test]
#[ignore = "make test-all"]
fn three_members_go_from_17_to_18() {
    upgrade_finalize_and_fail_over(17);
}

fn upgrade_finalize_and_fail_over(from: u32) {
    with_a_past_on(from, |mut hosts, primary| {
        let [standby, reserve] = standbys(primary);
        let files = [0, 1, 2].map(|host| table_file(&hosts, host));
        hosts.wait_for_sql(primary, UNLOGGED);
        hosts.wait_for_sql(primary, "create extension pg_buffercache");
        let output = hosts.succeeds(standby, UPGRADE);
        eprintln!("{output}");
        assert!(output.contains("Note: these extensions have kept their version: pg_buffercache"), "{output}");
        assert_unlogged_is_kept(&hosts, primary);
        hosts.wait_for_sql(primary, "insert into t values (0)");
        wait_for_rows(&hosts, standby, 18, 1001);
        assert_eq!(hosts.cluster.postmaster(reserve), None);

        assert!(!changes(&hosts, "tamadactl upgrade --to 18 --force"));
        changes_once(&hosts, "tamadactl upgrade --finalize --force");
        assert!(!changes(&hosts, "tamadactl upgrade --to 18 --force"));
        for (host, before) in files.into_iter().enumerate() {
            wait_for_rows(&hosts, host, 18, 1001);
            wait("the file was not copied, and its old link is gone", || {
                (table_file(&hosts, host) == before).then_some(())
            });
        }
        assert_eq!(leader(&hosts, standby, 2), primary);
        // The standbys' data needs a cure that the key does not list, as after a REINDEX that a failover has lost.
        for host in [standby, reserve] {
            let notes = hosts.cluster.data_dir(host).join("pg_stat/tamada.upgrade.json");
            std::fs::write(notes, r#"{"warnings": ["It has odd things."]}"#).unwrap();
        }
        hosts.cluster.kill_host(primary);
        let writes = |host: &usize| hosts.try_sql(*host, "insert into t values (-1)").is_ok();
        let successor = wait("a standby takes over", || [standby, reserve].into_iter().find(writes));
        wait_for_rows(&hosts, reserve, 18, 1002);
        wait("it is reported", || hosts.run(standby, "tamadactl upgrade").ok()?.find("Warning: It has odd things."));

        // The new primary takes over what the upgrade has left.
        let notes = || hosts.run(standby, "tamadactl doctor").unwrap_or_else(|it| it).contains("pg_buffercache");
        assert!(notes());
        let update = "tamadactl upgrade --update-extensions";
        assert!(hosts.run(standby, &format!("echo n | {update}")).unwrap_err().contains("Nothing was changed"));
        hosts.wait_for_sql(successor, "update pg_extension set extversion = '0' where extname = 'plpgsql'");
        assert!(hosts.run(standby, &format!("{update} --force")).unwrap_err().contains("fails for plpgsql"));
        hosts.succeeds(standby, &format!("{update} --abort"));
        let state = || hosts.run(standby, "tamadactl upgrade").ok().filter(|it| !it.contains("fails for"));
        wait("the update is withdrawn", || state()?.find("kept their version: plpgsql"));
        hosts.wait_for_sql(successor, "update pg_extension set extversion = '1.0' where extname = 'plpgsql'");
        hosts.succeeds(standby, &format!("{update} --force"));
        assert!(!notes());
        let outdated = "select count(*) from pg_available_extensions where installed_version <> default_version";
        wait("the extension is updated", || (hosts.wait_for_sql(standby, outdated) == "0").then_some(()));
    });
}

/// The setting changes while the command asks its question. Version 18 has no adminpack.
#[test]
#[ignore = "make test-all"]
fn a_new_primary_that_admits_no_client_is_repaired_without_a_reserve() {
    with_a_past(|hosts, primary| {
        let answer = "until test -e go; do sleep 0.1; done; echo y";
        let upgrade = "tamadactl upgrade --to 18 --no-reserve --without-backup";
        hosts.succeeds(primary, &format!("({{ {answer}; }} | {upgrade}; echo ended with $?) >upgrade.log 2>&1 &"));
        let printed = |text: &str| wait(text, || hosts.succeeds(primary, "cat upgrade.log").find(text));
        printed("Are you sure");
        let set = |value| format!("tamadactl edit-config --force -p session_preload_libraries={value}");
        hosts.succeeds(primary, &set("adminpack"));
        wait("it is set", || {
            (hosts.wait_for_sql(primary, "show session_preload_libraries") == "adminpack").then_some(())
        });
        hosts.succeeds(primary, "touch go");

        printed("If the new version admits no client");
        let why = hosts.run(primary, "tamadactl why").unwrap_or_else(|it| it);
        assert!(why.contains("adminpack") && why.contains("operate/major-upgrade.md"), "{why}");
        hosts.succeeds(primary, &set("null"));
        printed("ended with 0");
        (0..3).for_each(|host| wait_for_rows(&hosts, host, 18, 1000));
    });
}

#[test]
#[ignore = "make test-all"]
fn an_aborted_upgrade_leaves_the_old_version_and_can_be_repeated() {
    with_a_past(|hosts, primary| {
        let postmaster = hosts.cluster.postmaster(primary);
        hosts.succeeds(primary, "tamadactl upgrade --to 18 --check");
        hosts.run(primary, "tamadactl upgrade --to 99 --force").expect_err("that version is not installed");
        assert_eq!(hosts.cluster.postmaster(primary), postmaster);

        hosts.wait_for_sql(primary, UNLOGGED);
        // These keep pg_upgrade busy until the abort arrives.
        hosts.wait_for_sql(
            primary,
            &(0..500).map(|n| format!("create table t{n} (n serial)")).collect::<Vec<_>>().join(";"),
        );
        hosts.succeeds(primary, &format!("{UPGRADE} >upgrade.log 2>&1 &"));
        wait_for_phase(&hosts, primary, "upgrading");
        hosts.succeeds(primary, "tamadactl upgrade --abort --force");
        assert_unlogged_is_kept(&hosts, primary);
        hosts.wait_for_sql(primary, "insert into t values (0)");
        (0..3).for_each(|host| wait_for_rows(&hosts, host, 15, 1001));

        leader(&hosts, primary, 2);
        hosts.succeeds(primary, UPGRADE);
        wait_for_rows(&hosts, standbys(primary)[0], 18, 1001);
    });
}

#[test]
fn a_rollback_promotes_the_reserve_and_clones_the_others() {
    with_a_past(|hosts, primary| {
        let [_, reserve] = standbys(primary);
        hosts.succeeds(primary, UPGRADE);
        hosts.wait_for_sql(primary, "delete from t");
        let reinit = hosts.run(primary, &format!("tamadactl reinit main {} --force", NAMES[reserve]));
        assert!(reinit.unwrap_or_else(|refusal| refusal).contains("reserve"));

        hosts.succeeds(primary, "tamadactl upgrade --rollback --force");
        hosts.wait_for_sql(reserve, "insert into t values (0)");
        (0..3).for_each(|host| wait_for_rows(&hosts, host, 15, 1001));
        assert_eq!(leader(&hosts, primary, 2), reserve);
    });
}

#[test]
#[ignore = "make test-all"]
fn a_standby_that_cannot_link_is_cloned_and_an_absent_one_keeps_its_data() {
    with_a_past(|mut hosts, primary| {
        let [standby, absent] = standbys(primary);
        hosts.cluster.stop(absent);
        leader(&hosts, primary, 1);
        wait("it is refused for want of a reserve", || hosts.run(primary, UPGRADE).unwrap_err().find("no way back"));
        [primary, standby].into_iter().for_each(|host| drop(hosts.wait_for_sql(host, "checkpoint")));
        std::fs::remove_file(
            hosts.cluster.data_dir(standby).join(hosts.wait_for_sql(standby, "select pg_relation_filepath('t_pkey')")),
        )
        .unwrap();
        let output = hosts.succeeds(primary, &format!("{UPGRADE} --without-backup"));
        assert!(output.contains("warning: no standby starts with the new data"), "{output}");
        wait_for_rows(&hosts, standby, 18, 1000);

        hosts.start(absent);
        wait("it asks for a reinit", || hosts.cluster.log(absent).find("this member has to be reinitialized"));
        assert_eq!(std::fs::read_to_string(hosts.cluster.data_dir(absent).join("PG_VERSION")).unwrap(), "15\n");
        hosts.succeeds(primary, &format!("tamadactl reinit main {} --force", NAMES[absent]));
        wait_for_rows(&hosts, absent, 18, 1000);
    });
}

#[test]
#[ignore = "make test-all"]
fn an_absent_member_sets_its_data_aside_and_returns_once_the_upgrade_is_finalized() {
    with_a_past(|mut hosts, primary| {
        let [_, absent] = standbys(primary);
        hosts.cluster.stop(absent);
        leader(&hosts, primary, 1);
        wait("its member key is gone", || hosts.run(primary, UPGRADE).unwrap_err().find("no way back"));
        hosts.succeeds(primary, &format!("{UPGRADE} --without-backup"));
        hosts.start(absent);
        wait("it waits", || hosts.cluster.log(absent).find("again when the upgrade is finalized"));
        let data_dir = hosts.cluster.data_dir(absent);
        let version = |directory: &std::path::Path| std::fs::read_to_string(directory.join("PG_VERSION")).unwrap();
        assert_eq!(version(&data_dir), "15\n");

        hosts.succeeds(primary, "tamadactl upgrade --finalize --force");
        wait_for_rows(&hosts, absent, 18, 1000);
        assert_eq!(version(&data_dir.with_added_extension("set-aside.1")), "15\n");
    });
}

/// `interrupt` starts a rollback, and kills the reserve. The cluster must end on the new version with all rows.
fn lose_the_reserve(interrupt: fn(&mut Hosts, usize, usize)) {
    with_a_past(|mut hosts, primary| {
        let [standby, reserve] = standbys(primary);
        hosts.succeeds(primary, UPGRADE);
        hosts.wait_for_sql(primary, "insert into t values (0)");
        interrupt(&mut hosts, primary, reserve);
        hosts.wait_for_sql(primary, "insert into t values (-1)");
        wait_for_rows(&hosts, standby, 18, 1002);
        hosts.start(reserve);
        wait("it is finalized", || hosts.run(primary, "tamadactl upgrade --finalize --force").ok());
        wait_for_rows(&hosts, reserve, 18, 1002);
    });
}

#[test]
#[ignore = "make test-all"]
fn a_rollback_ends_by_itself_if_the_reserve_is_lost_before_it_takes_over() {
    lose_the_reserve(|hosts, primary, reserve| {
        // The reserve cannot remove its new directory, and so stays in the phase.
        let global = format!("{}.upgrade/new/global", hosts.cluster.data_dir(reserve).display());
        hosts.succeeds(primary, &format!("chmod 500 {global}; {ROLLBACK_IN_BACKGROUND}"));
        wait("the reserve tries", || hosts.cluster.log(reserve).find("beginning undoing"));
        hosts.cluster.kill_host(reserve);
        hosts.succeeds(primary, &format!("chmod 700 {global}"));
    });
}

#[test]
#[ignore = "make test-all"]
fn a_rollback_can_be_aborted_if_the_reserve_is_lost_afterwards() {
    lose_the_reserve(|hosts, primary, reserve| {
        hosts.succeeds(primary, ROLLBACK_IN_BACKGROUND);
        wait("a clone begins", || hosts.cluster.log(standbys(primary)[0]).find("beginning a clone"));
        hosts.cluster.kill_host(reserve);
        wait("the way out is named", || hosts.run(primary, "tamadactl why").unwrap_or_else(|it| it).find("--abort"));
        eprintln!("{}", hosts.succeeds(primary, "echo y | tamadactl upgrade --abort"));
    });
}
