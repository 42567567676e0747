//! What the operator sees of an upgrade, on members whose tablespaces and WAL lie in different places.

use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::three_members::{NAMES, leader, wait_for_rows, with_a_past};
use crate::cluster::wait;
use crate::sql::SOCKETS;

/// Replaces the directory by a link in one step, so that its server can keep running.
fn move_out(directory: &Path, place: &Path) {
    symlink(place, place).unwrap();
    renameat_with(CWD, directory, CWD, place, RenameFlags::EXCHANGE).unwrap();
}

#[track_caller]
fn assert_has(output: &str, parts: &[&str]) {
    eprintln!("{output}");
    for part in parts {
        assert!(output.contains(part), "{part:?} is missing");
    }
}

#[test]
#[ignore = "make test-all"]
fn standbys_link_in_their_own_layout_and_every_command_explains_the_reserve() {
    with_a_past(|hosts, primary| {
        let (standby, reserve) = ((primary + 1) % 3, NAMES[(primary + 2) % 3]);
        let ctl = |words: &str| hosts.run(standby, &format!("tamadactl {words}")).unwrap_or_else(|output| output);
        let in_place = format!("PGHOST={SOCKETS} PGOPTIONS='-c allow_in_place_tablespaces=on'");
        hosts.succeeds(primary, &format!("{in_place} psql -X postgres -c \"create tablespace s location ''\""));
        hosts.wait_for_sql(primary, "create unlogged table u (n serial primary key); insert into u default values");
        hosts.wait_for_sql(primary, "alter table t set tablespace s; insert into t values (0)");
        hosts.wait_for_sql(primary, "vacuum t");
        let link = hosts.wait_for_sql(primary, "select 'pg_tblspc/' || oid from pg_tablespace where spcname = 's'");
        for host in 0..3 {
            wait_for_rows(&hosts, host, 15, 1001);
            move_out(&hosts.cluster.data_dir(host).join(&link), &hosts.home(host).join("space"));
        }
        let data_dir = hosts.cluster.data_dir(standby);
        move_out(&data_dir.join("pg_wal"), &hosts.home(standby).join("wal"));
        let inode =
            || data_dir.join(hosts.wait_for_sql(standby, "select pg_relation_filepath('t')")).metadata().unwrap().ino();
        let before = inode();

        let output = hosts.succeeds(standby, &format!("tamadactl upgrade --to 18 --reserve {reserve} --force"));
        assert_has(&output, &[&format!("Reserve:  {reserve}"), "Estimated pause", "Writes were paused", "--finalize"]);
        assert!(!output.contains("clones") && inode() == before && data_dir.join("pg_wal").is_symlink());
        assert_has(&ctl("upgrade --to 18"), &["completed since", "Writes were paused", "--rollback"]);
        assert_has(&ctl("list"), &[&format!("the reserve {reserve} stays stopped")]);
        assert_has(&ctl("why"), &["upgrade-reserve", "--finalize"]);
        wait("doctor warns only of the reserve", || {
            hosts
                .run(standby, &crate::doctor::doctor_command("--ignore upgrade-reserve"))
                .map_err(|output| eprintln!("{output}"))
                .ok()
        });
        assert_has(&ctl("doctor"), &["upgrade-reserve", "--finalize"]);
        assert_has(
            &ctl(&format!("reinit main {reserve} --force 2>&1")),
            &["is the reserve of the upgrade", "--finalize"],
        );
        assert_has(&ctl("restart --rolling --force"), &[&format!("Left out: {reserve}"), "No restart is pending"]);

        assert_has(&hosts.succeeds(standby, "echo y | tamadactl upgrade --finalize"), &["stays on version 18"]);
        let events = wait("the event", || Some(ctl("events")).filter(|events| events.contains("upgrade-finalized")));
        assert_has(&events, &["upgrade-started", "upgrade-completed"]);
        assert!(!events.contains("failover from") && !events.contains("no-leader"));
        leader(&hosts, standby, 2);
        hosts.switch_over_with(standby, "--accept lost-unlogged-rows");
        hosts.wait_for_sql(leader(&hosts, standby, 2), "insert into u default values; delete from t where n = 0");
        (0..3).for_each(|host| wait_for_rows(&hosts, host, 18, 1000));
    });
}

#[test]
#[ignore = "make test-all"]
fn the_prompts_come_before_any_change_and_a_rollback_is_no_failover() {
    with_a_past(|hosts, primary| {
        let fails = |command| hosts.run(primary, command).unwrap_err();
        let postmaster = hosts.cluster.postmaster(primary);
        assert_has(&hosts.succeeds(primary, "tamadactl upgrade"), &["No upgrade has been requested"]);
        assert_has(&fails("tamadactl upgrade --abort --check"), &["cannot be used with"]);
        assert_has(&fails("tamadactl upgrade --to 14"), &["14 is not newer"]);
        assert_has(&hosts.succeeds(primary, "tamadactl upgrade --to 15"), &["The cluster runs PostgreSQL 15"]);
        assert_has(&fails("tamadactl upgrade --to 99"), &["The check has failed", "not installed", "postgresql-99"]);
        assert_has(&hosts.succeeds(primary, "tamadactl upgrade"), &["No upgrade is in progress", "check again"]);
        assert_has(&fails("tamadactl upgrade --rollback"), &["no major upgrade is in progress"]);
        assert_has(&fails("echo n | tamadactl upgrade --to 18"), &["Estimated pause", "nothing was changed"]);
        assert_eq!(hosts.cluster.postmaster(primary), postmaster);

        let output = hosts.succeeds(primary, "echo y | tamadactl upgrade --to 18");
        assert_has(&output, &["Writes were paused"]);
        assert_eq!(output.matches("Estimated pause").count(), 1);
        assert_has(&fails("tamadactl upgrade --abort"), &["--rollback"]);
        assert_has(&fails("echo n | tamadactl upgrade --rollback"), &["discard every commit"]);
        assert_has(&hosts.succeeds(primary, "echo y | tamadactl upgrade --rollback"), &["has returned to version 15"]);
        hosts.wait_until_healthy(primary);
        let events = hosts.succeeds(primary, "tamadactl events");
        assert_has(&events, &["upgrade-rolled-back"]);
        assert!(!events.contains("failover from") && !events.contains("upgrade-aborted"));
    });
}
