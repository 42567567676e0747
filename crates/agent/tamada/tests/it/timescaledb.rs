//! Clusters on Debian's TimescaleDB. Each member has its own installation, whose version a test can change.

mod health;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use crate::cluster::{TestCluster, wait};
use crate::dcs::DcsKind;
use crate::maintenance::{assert_contains, ctl};
use crate::testbed::pgbackrest;

/// The other version is the packaged one under the preceding number, so an update runs TimescaleDB's real script.
#[derive(Clone, Copy, PartialEq)]
pub enum Version {
    Old,
    New,
}

impl Version {
    pub fn number(self) -> String {
        let control = fs::read_to_string(packaged().join(CONTROL)).unwrap();
        let number = control.lines().find_map(|line| line.strip_prefix("default_version = ")).unwrap();
        let (release, patch) = number.trim_matches('\'').rsplit_once('.').unwrap();
        format!("{release}.{}", patch.parse::<u32>().unwrap() - u32::from(self == Self::Old))
    }
}

const BIN: &str = "lib/postgresql/17/bin";
const CONTROL: &str = "share/postgresql/17/extension/timescaledb.control";
/// What differs between two versions of the package.
const VERSIONED: [&str; 4] = [
    CONTROL,
    "share/postgresql/17/extension/timescaledb--VERSION.sql",
    "lib/postgresql/17/lib/timescaledb.so",
    "lib/postgresql/17/lib/timescaledb-VERSION.so",
];

/// The packages' `/usr`.
fn packaged() -> PathBuf {
    let bin = std::env::var("TAMADA_TEST_TIMESCALEDB_BIN").expect("scripts/test-servers.sh sets it");
    bin.strip_suffix(BIN).expect("it has Debian's layout").into()
}

/// The member's own `/usr`.
pub fn installation(cluster: &TestCluster, index: usize) -> PathBuf {
    cluster.base.join(format!("usr-{}", cluster.members[index].name))
}

/// Replaces the member's package. As on Debian, the other version's library is gone afterwards.
pub fn install(cluster: &TestCluster, index: usize, version: Version) {
    let ([old, new], wanted) = ([Version::Old, Version::New].map(Version::number), version.number());
    for file in VERSIONED {
        let path = |root: &Path, number: &str| root.join(file.replace("VERSION", number));
        let (mut content, own) = (fs::read(path(&packaged(), &new)).unwrap(), installation(cluster, index));
        for at in 0..content.len() {
            if content[at..].starts_with(new.as_bytes()) {
                content[at..at + new.len()].copy_from_slice(wanted.as_bytes());
            }
        }
        // A running server keeps the file that it has mapped.
        let _ = [&old, &new].map(|number| fs::remove_file(path(&own, number)));
        fs::write(path(&own, &wanted), content).unwrap();
    }
}

/// Runs statements in the database `zabbix`, in a new session.
pub fn zabbix(cluster: &TestCluster, index: usize, sql: &str) -> Result<String, String> {
    let mut psql = cluster.command(&packaged().join(BIN).join("psql"));
    psql.args(["-h", &cluster.testbed.address(index), "-p", &cluster.members[index].postgres.to_string()]);
    let output = psql.args(["-U", "postgres", "-d", "zabbix", "-AtXqc", sql]).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).trim().to_owned();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// The leader `a` and the replica `b` have the old version, and archive with pgBackRest. The hypertable `history` of the
/// database `zabbix` has 1,000 rows in 8 chunks.
pub fn with_timescaledb() -> TestCluster {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    for index in 0..2 {
        let own = installation(&cluster, index);
        fs::create_dir(&own).unwrap();
        let mut copy = Command::new("cp");
        copy.current_dir(packaged()).args(["-r", "--parents", "lib/postgresql", "share/postgresql"]).arg(&own);
        assert!(copy.status().unwrap().success());
        install(&cluster, index, Version::Old);
        cluster.members[index].bin_dir = own.join(BIN);
    }
    let programs = std::env::var("TAMADA_TEST_NEW_PGBACKREST_BIN").expect("scripts/test-servers.sh sets it");
    std::os::unix::fs::symlink(format!("{programs}/pgbackrest"), cluster.base.join("pgbackrest")).unwrap();
    pgbackrest::configure(&mut cluster);
    cluster.start(0);
    cluster.wait_for_cluster(0);
    pgbackrest::create_stanza(&cluster, 0);
    let parameters = json!({"shared_preload_libraries": "timescaledb", "timescaledb.telemetry_level": "off"});
    cluster.configure_and_restart(0, &json!({"postgresql": {"parameters": parameters}}));
    cluster.sql(0, "create database zabbix").unwrap();
    zabbix(&cluster, 0, "create extension timescaledb").unwrap();
    let history = "create table history (itemid bigint, clock int, value float8, primary key (itemid, clock));
        select create_hypertable('history', 'clock', chunk_time_interval => 86400);
        insert into history select n % 10, 1700000000 + n * 600, n from generate_series(1, 1000) n";
    zabbix(&cluster, 0, history).unwrap();
    cluster.start(1);
    cluster.wait_for_cluster(1);
    cluster
}

#[test]
#[ignore = "make test-all"]
fn a_standby_with_another_version_is_no_harmless_candidate() {
    let cluster = with_timescaledb();
    install(&cluster, 1, Version::New);
    let lack = format!("b lacks the library timescaledb-{}", Version::Old.number());
    wait("b has noticed", || cluster.ctl(0, &["doctor"]).0.find(&lack));
    assert_contains(&ctl(&cluster, "switchover --force", 1), &[&lack]);
    assert_eq!(zabbix(&cluster, 0, "select count(*) from history").as_deref(), Ok("1000"));
}

/// Takes a backup, and returns a later time, after which `mistake` runs.
fn time_before(cluster: &TestCluster, mistake: impl FnOnce()) -> String {
    crate::pitr::require_password(cluster);
    pgbackrest::backup(cluster, 0, "full");
    let time = pgbackrest::now(cluster, 0).replace(' ', "T");
    mistake();
    time
}

#[test]
#[ignore = "make test-all"]
fn a_restore_to_before_an_update_names_the_library_that_it_needs() {
    let cluster = with_timescaledb();
    let (old, rows) = (Version::Old.number(), "select count(*) from history");
    let time = time_before(&cluster, || {
        // A function without its library leaves the database open.
        let stale =
            "create function stale() returns void language c as '$libdir/tsm_system_rows', 'tsm_system_rows_handler';
            update pg_proc set probin = '$libdir/gone' where proname = 'stale'";
        zabbix(&cluster, 0, stale).unwrap();
        pgbackrest::archive_wal(&cluster, 0);
        ctl(&cluster, "backups verify --member a", 0);
        zabbix(&cluster, 0, "drop function stale").unwrap();

        (0..2).for_each(|index| install(&cluster, index, Version::New));
        let output = ctl(&cluster, "backups verify --member a", 1);
        assert_contains(&output, &["the restored database zabbix does not open", &format!("timescaledb-{old}")]);
        zabbix(&cluster, 0, "alter extension timescaledb update").unwrap();
        pgbackrest::archive_wal(&cluster, 0);
        ctl(&cluster, "backups verify --member a", 0);
    });
    let lack = format!("a lacks the library timescaledb-{old}, and so cannot run the database zabbix");
    assert_contains(&ctl(&cluster, &format!("pitr --beside --strict --target-time {time}"), 1), &["is ready", &lack]);
    let library = |index| installation(&cluster, index).join(VERSIONED[3].replace("VERSION", &old));
    let provide_library = |index| {
        install(&cluster, index, Version::Old);
        let content = fs::read(library(index)).unwrap();
        install(&cluster, index, Version::New);
        fs::write(library(index), content).unwrap();
    };
    provide_library(0);
    ctl(&cluster, "pitr --beside --resume --strict", 0);
    ctl(&cluster, "pitr --discard", 0);
    fs::remove_file(library(0)).unwrap();

    let (output, code) = cluster.ctl_with(&cluster.config(0), &["pitr", "--target-time", &time], "y\nn\n");
    assert_eq!(code, Some(1), "{output}");
    assert_contains(&output, &[&format!("Warning: {lack}"), "a was not promoted"]);
    let output = ctl(&cluster, "pitr --resume --force", 1);
    assert_contains(&output, &[&format!("The recovery has ended, but {lack}")]);
    assert!(zabbix(&cluster, 0, rows).is_err() && !output.contains("is complete"), "{output}");

    (0..2).for_each(provide_library);
    assert_eq!(zabbix(&cluster, 0, rows).as_deref(), Ok("1000"));
    let output = ctl(&cluster, &format!("pitr --force --target-time {time}"), 0);
    assert!(output.contains("The recovery is complete") && !output.contains("lacks"), "{output}");
    assert_eq!(zabbix(&cluster, 0, rows).as_deref(), Ok("1000"));
}

#[test]
#[ignore = "make test-all"]
fn after_a_recovery_no_job_is_scheduled_until_the_command() {
    let cluster = with_timescaledb();
    let schedulers = "select count(*) from pg_stat_activity where datname = 'zabbix' and backend_type ~ 'Scheduler'";
    let runs_jobs = || (zabbix(&cluster, cluster.leader()?, schedulers).ok()? == "1").then_some(());
    wait("the scheduler runs", runs_jobs);
    let time =
        time_before(&cluster, || drop(zabbix(&cluster, 0, "select drop_chunks('history', 1700300000)").unwrap()));
    let output = ctl(&cluster, &format!("pitr --force --target-time {time}"), 0);
    assert_contains(&output, &["On hold: TimescaleDB's jobs.", "start-jobs test"]);
    zabbix(&cluster, 0, "insert into history values (1, 1700000001, 0)").unwrap();
    for index in 0..2 {
        let state = "select count(*), current_setting('timescaledb.max_background_workers') from history";
        wait("the member has the rows", || (zabbix(&cluster, index, state).ok()? == "1001|0").then_some(()));
    }
    assert_eq!(runs_jobs(), None);
    ctl(&cluster, "start-jobs --force", 0);
    wait("the scheduler runs again", runs_jobs);
}

#[test]
#[ignore = "make test-all"]
fn the_manuals_recipe_restores_a_hypertable() {
    let cluster = with_timescaledb();
    let digest = "select count(*), sum(value), (select count(*) from show_chunks('history')) from history";
    let before = zabbix(&cluster, 0, digest).unwrap();
    let time = time_before(&cluster, || drop(zabbix(&cluster, 0, "drop table history").unwrap()));
    ctl(&cluster, &format!("pitr --beside --strict --target-time {time}"), 0);

    let page = include_str!("../../../../../docs/operate/restore-a-table.md");
    let section = page.split("### A TimescaleDB hypertable").nth(1).unwrap().split("\n## ").next().unwrap();
    let blocks = section.split("```sh\n").skip(1).map(|block| block.split("```").next().unwrap());
    // This edition has no compression.
    let recipe: String = blocks.filter(|block| !block.contains("timescaledb.compress")).collect();
    let recipe = recipe.replace("/var/lib/postgresql/main/data", cluster.data_dir(0).to_str().unwrap());
    let script = format!("PATH={}:$PATH; sudo() {{ shift 2; \"$@\"; }}\n{recipe}", packaged().join(BIN).display());
    let run = |script: &str, counts: &[u8]| {
        let output = cluster.command("bash".as_ref()).args(["-ec", script]).output().unwrap();
        assert!(output.status.success() && output.stderr.is_empty() && output.stdout.ends_with(counts), "{output:?}");
    };
    run(&script, b"1000\n1000\n");
    assert_eq!(zabbix(&cluster, 0, digest), Ok(before));

    // The table exists, and has a late row for a dropped day.
    let retention = "select drop_chunks('history', 1700300000); insert into history values (1, 1700000001, 0)";
    zabbix(&cluster, 0, retention).unwrap();
    let creation = &script[script.find("with copy pg_dump").unwrap()..script.find("for chunk in").unwrap()];
    run(&script.replace(creation, ""), b"1000\n1001\n");
}
