//! An archive into which a copy of the cluster has written too, as a drill with release 0.3.0 does.

use std::fs;

use crate::cluster::{TestCluster, wait};
use crate::dcs::DcsKind;
use crate::testbed::pgbackrest;

/// This member has no agent. The drill uses its directory and its port.
const DRILL: usize = 2;

#[track_caller]
fn ctl(cluster: &TestCluster, arguments: &[&str], expected: &[&str]) -> String {
    let (output, code) = cluster.ctl(0, arguments);
    assert!(code == Some(0) && expected.iter().all(|text| output.contains(text)), "{arguments:?}: {code:?}: {output}");
    output
}

/// The member reads the archive with a command of the operator's.
fn configure(cluster: &TestCluster, member: usize) {
    let command = format!("{} archive-get %f %p", pgbackrest::command_line(cluster, member));
    cluster.write_configuration(member, &format!("  recovery_conf: {{restore_command: '{command}'}}"));
    require_password(cluster, member);
}

/// `pitr` needs one.
fn require_password(cluster: &TestCluster, member: usize) {
    let text = fs::read_to_string(cluster.config(member)).unwrap();
    let text = text.replace("restapi: {", "restapi: {authentication: {username: u, password: p}, ");
    fs::write(cluster.config(member), text).unwrap();
}

/// Restores the archive's end, promotes to timeline 2, deletes the rows, and takes a backup, whose label it returns.
fn drill(cluster: &TestCluster) -> String {
    pgbackrest::run(cluster, DRILL, &["restore"]);
    let (port, push) = (cluster.members[DRILL].postgres, pgbackrest::command_line(cluster, DRILL));
    cluster.pg_ctl(DRILL, &["-o", &format!("-p {port} -c archive_command='{push} archive-push %p'"), "start"]);
    wait("the drill is promoted", || cluster.sql(DRILL, "delete from t; checkpoint").ok());
    let label = pgbackrest::backup(cluster, DRILL, "full");
    cluster.pg_ctl(DRILL, &["-m", "immediate", "stop"]);
    label
}

fn rows(cluster: &TestCluster, member: usize) -> Option<String> {
    cluster.sql(member, "select array_agg(n order by n) from t").ok()
}

struct Mixed {
    cluster: TestCluster,
    own_backup: String,
    foreign_backup: String,
    /// After the drill, when `t` had the rows 1 and 2.
    target: String,
}

/// `a` leads on timeline 1, and has the rows 1 to 3. `b` was stopped before the drill's fork.
fn mixed() -> Mixed {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 3);
    pgbackrest::configure(&mut cluster);
    for member in 0..2 {
        configure(&cluster, member);
        cluster.start(member);
        cluster.wait_for_cluster(member);
        if member == 0 {
            pgbackrest::create_stanza(&cluster, 0);
        }
    }
    cluster.stop(1);
    cluster.sql(0, "create table t as select 1 as n").unwrap();
    let own_backup = pgbackrest::backup(&cluster, 0, "full");
    let foreign_backup = drill(&cluster);
    cluster.sql(0, "insert into t values (2)").unwrap();
    let target = pgbackrest::now(&cluster, 0);
    cluster.sql(0, "insert into t values (3)").unwrap();
    pgbackrest::archive_wal(&cluster, 0);
    Mixed { cluster, own_backup, foreign_backup, target }
}

#[test]
#[ignore = "make test-all"]
fn a_drills_timeline_is_reported_and_never_followed() {
    let Mixed { mut cluster, own_backup, foreign_backup, target } = mixed();
    let listing = ctl(&cluster, &["backups"], &[&foreign_backup]);
    let marked: Vec<&str> = listing.lines().filter(|line| line.contains("| another cluster's")).collect();
    assert!(
        matches!(marked[..], [backup, range] if backup.contains(&foreign_backup) && range.starts_with("|  2 |")),
        "{listing}"
    );
    for place in [&[][..], &["--beside"]] {
        let plan = [&["pitr", "test", "--dry-run", "--target-time", &target], place].concat();
        ctl(&cluster, &plan, &[&own_backup, "replays timeline 1 "]);
    }
    ctl(&cluster, &["backups", "verify"], &[&own_backup]);

    ctl(&cluster, &["backup", "--type", "diff"], &["F was taken"]);
    let shows = |command: &str| {
        let output = || Some(cluster.ctl(0, &[command])).filter(|(output, _)| output.contains("foreign-history"));
        wait(&format!("{command} shows the foreign history"), output)
    };
    let (doctor, code) = shows("doctor");
    assert!(code == Some(2) && doctor.contains("timeline 2 (left timeline 1") && doctor.contains("--new"), "{doctor}");
    shows("events");

    cluster.start(1);
    wait("b has the cluster's rows", || rows(&cluster, 1).filter(|rows| rows == "{1,2,3}"));
    cluster.wait_for_cluster(1);
    ctl(&cluster, &["switchover", "--force"], &["Successfully"]);
    assert_eq!(cluster.wait_for_cluster(1), 1);
    cluster.sql(1, "insert into t values (4)").unwrap();
    assert!(pgbackrest::archive_wal(&cluster, 1).starts_with("00000003"));
    wait("a follows b", || rows(&cluster, 0).filter(|rows| rows == "{1,2,3,4}"));
}

#[test]
#[ignore = "make test-all"]
fn without_a_leader_a_recovery_follows_the_recorded_history() {
    let Mixed { mut cluster, own_backup, target, .. } = mixed();
    wait("the agent has found the drill", || cluster.ctl(0, &["doctor"]).0.contains("foreign-history").then_some(()));
    cluster.stop(0);
    // b lacks WAL, and its only source of it is gone.
    cluster.write_configuration(1, "");
    require_password(&cluster, 1);
    cluster.start(1);
    wait("b runs", || cluster.status(1).filter(|status| status["state"] == "running"));
    assert_eq!(cluster.leader(), None);
    let recovery = ["pitr", "test", "--member", "b", "--target-time", &target, "--force"];
    ctl(&cluster, &recovery, &[&own_backup, "replays timeline 1 ", "on timeline 3"]);
    assert_eq!(rows(&cluster, 1).unwrap(), "{1,2}");
}
