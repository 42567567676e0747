//! What the primary finds wrong in real pgBackRest repositories, and what it does about it.

use std::fs;
use std::os::unix::fs::FileExt as _;

use serde_json::{Value, json};
use tamada_wire::backup_tasks::{BackupTasks, Task};

use crate::cluster::{TestCluster, pg_bin, wait};
use crate::dcs::DcsKind;
use crate::testbed::pgbackrest;

/// One member, whose configuration has a second, encrypted repository. Each keeps one full backup.
fn with_two_repositories() -> TestCluster {
    with_two_repositories_and(|_| ())
}

fn with_two_repositories_and(prepare: fn(&mut TestCluster)) -> TestCluster {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    prepare(&mut cluster);
    pgbackrest::configure(&mut cluster);
    let options = format!(
        "repo1-retention-full=1\nrepo2-path={}/offsite\nrepo2-retention-full=1\nrepo2-bundle=y\n\
         repo2-cipher-type=aes-256-cbc\nrepo2-cipher-pass=example",
        cluster.base.display()
    );
    let file = pgbackrest::config(&cluster, 0);
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("repo1-retention-full=99", &options)).unwrap();
    cluster.start(0);
    cluster.wait_for_cluster(0);
    pgbackrest::create_stanza(&cluster, 0);
    cluster
}

#[track_caller]
fn ctl(cluster: &TestCluster, arguments: &[&str], code: i32, expected: &[&str]) -> String {
    let (output, exit) = cluster.ctl(0, arguments);
    println!("{output}");
    assert!(exit == Some(code) && expected.iter().all(|text| output.contains(text)), "{exit:?}: {output}");
    output
}

/// For each repository: whether each of its backups is damaged.
fn damage(cluster: &TestCluster) -> [Vec<bool>; 2] {
    let listed: Value = serde_json::from_str(&cluster.ctl(0, &["backups", "-f", "json"]).0).unwrap();
    [&listed, &listed["other_repos"][0]]
        .map(|repository| repository["backups"].as_array().unwrap().iter().map(|it| it["damaged"] == true).collect())
}

/// Returns the texts, the oldest first.
fn wait_for_events(cluster: &TestCluster, kind: &str, count: usize) -> Vec<String> {
    wait(&format!("{count} events {kind}"), || {
        let list: Value = serde_json::from_str(&cluster.get(0, "/tamada/events")?.1).ok()?;
        let events = list["events"].as_array()?.iter().filter(|event| event["kind"] == kind);
        Some(events.map(|event| event["text"].to_string()).collect::<Vec<_>>()).filter(|texts| texts.len() == count)
    })
}

/// A backup or an expiry that is still under way would change the damage that comes next.
fn wait_until_no_task_is_due(cluster: &TestCluster) {
    wait("no backup task is due", || {
        let key = cluster.etcdctl(&["get", "--print-value-only", "/service/test/backups"]);
        let tasks: BackupTasks = serde_json::from_str(&key).ok()?;
        Task::ALL.into_iter().all(|task| !tasks[task].is_requested()).then_some(())
    });
}

/// Takes a good backup, and then a damaged one. Returns the words that name its file.
fn back_up_a_damaged_page(cluster: &TestCluster) -> String {
    // A vacuum would write the intact page from memory over the damaged one.
    cluster.sql(0, "create table t with (autovacuum_enabled = off) as select generate_series(1, 5000)").unwrap();
    let file = cluster.sql(0, "select pg_relation_filepath('t')").unwrap();
    assert!(!ctl(cluster, &["backup"], 0, &["Repo1: 20", "repo2: 20"]).contains("WARNING"));

    fs::File::options()
        .write(true)
        .open(cluster.data_dir(0).join(&file))
        .unwrap()
        .write_all_at(&[255; 64], 12_000)
        .unwrap();
    let files = format!("has damaged pages in {file}");
    ctl(cluster, &["backup"], 0, &[&files, "expire no backup"]);
    files
}

#[test]
fn each_repository_gets_backups_and_a_damaged_one_expires_nothing() {
    let cluster = with_two_repositories();
    let files = back_up_a_damaged_page(&cluster);
    assert_eq!(damage(&cluster), [[false, true]; 2]);
    ctl(&cluster, &["backups"], 0, &["stanza test, repo1", "stanza test, repo2", "| damaged pages |", &files]);
    ctl(&cluster, &["doctor"], 2, &["backup-damaged", "expiry-held", &files]);
    assert!(wait_for_events(&cluster, "backup-damaged", 1)[0].contains(&files));
    wait_for_events(&cluster, "expiry-held", 1);
    let metrics = cluster.get(0, "/metrics").unwrap().1;
    assert!(metrics.contains("problem=\"backup-damaged\"} 1") && metrics.contains("problem=\"not-restorable\"} 0"));

    // pgBackRest writes this name into a manifest that it cannot read, and exits with 0. PostgreSQL 19 refuses it.
    if cluster.sql(0, "select current_setting('server_version_num')::int >= 190000").unwrap() == "t" {
        return;
    }
    cluster.sql(0, "drop table t").unwrap();
    cluster.sql(0, "create database \"two\nlines\"").unwrap();
    ctl(&cluster, &["backup"], 0, &["the manifest of backup", "cannot be restored, and", "expire no backup"]);
    assert_eq!(damage(&cluster), [[false, true, false]; 2]);
    ctl(&cluster, &["backups"], 0, &["| not restorable |", "The manifest of backup"]);
}

#[test]
#[ignore = "make test-all"]
fn each_repository_is_verified_expired_and_listed_without_the_other() {
    let cluster = with_two_repositories();
    let files = back_up_a_damaged_page(&cluster);
    // The good backups are restored.
    ctl(&cluster, &["backups", "verify"], 0, &["Repo1: restored backup", "repo2: restored backup", &files]);
    cluster.sql(0, "drop table t").unwrap();
    assert!(!ctl(&cluster, &["backup"], 0, &[]).contains("WARNING"));
    assert_eq!(damage(&cluster), [[false]; 2]);
    wait_for_events(&cluster, "expiry-resumed", 1);

    let bundle = cluster.base.join("offsite/backup/test/latest/bundle/1");
    fs::File::options().write(true).open(bundle).unwrap().set_len(9).unwrap();
    assert!(!ctl(&cluster, &["backups", "verify"], 1, &[": repo2: "]).contains("repo1: "));
    fs::rename(pgbackrest::repository(&cluster), cluster.base.join("unmounted")).unwrap();
    ctl(&cluster, &["backups"], 1, &["stanza test, repo2", "Cannot read repo1: it has no stanza"]);
}

#[test]
#[ignore = "make test-all"]
fn a_full_backup_that_cannot_be_restored_does_not_count_for_the_retention() {
    let cluster = with_two_repositories();
    let file = pgbackrest::config(&cluster, 0);
    let keeps_two = fs::read_to_string(&file).unwrap().replace("repo2-retention-full=1", "repo2-retention-full=2");
    fs::write(&file, keeps_two).unwrap();
    let back_up = || {
        ctl(&cluster, &["backup"], 0, &[]);
        wait_until_no_task_is_due(&cluster);
        damage(&cluster).map(|backups| backups.len())
    };
    back_up();
    cluster.sql(0, "create database \"two\nlines\"").unwrap();
    back_up();
    cluster.sql(0, "drop database \"two\nlines\"").unwrap();
    assert_eq!(back_up(), [2, 3]);
    ctl(&cluster, &["doctor"], 1, &["an older backup cannot be restored: repo1: the manifest of backup"]);
    assert_eq!(back_up(), [1, 3]);
    assert_eq!(back_up(), [1, 2]);
}

#[test]
#[ignore = "make test-all"]
fn whatever_keeps_the_newest_commit_from_being_restored_is_reported_and_cured() {
    let cluster = with_two_repositories_and(TestCluster::shorten_periods);
    cluster.configure(0, &json!({"backup": {"schedule": {"full": "0 0 29 2 *"}}}));
    wait("the first backup", || cluster.log(0).contains("finished the expiry").then_some(()));
    let mut losses = 0;
    let mut expect = |cluster: &TestCluster, why: &str, repair: &dyn Fn()| {
        losses += 1;
        let text = wait_for_events(cluster, "not-restorable", losses).pop().unwrap();
        assert!(text.contains(why), "{text}");
        repair();
        wait_for_events(cluster, "restorable", losses);
        wait_until_no_task_is_due(cluster);
    };
    let backups = |cluster: &TestCluster| cluster.log(0).matches("starting the incremental backup").count();

    // No later segment shows this gap.
    let last = pgbackrest::archive_wal(&cluster, 0);
    fs::remove_file(pgbackrest::archived_segment(&cluster, &last).unwrap()).unwrap();
    expect(&cluster, &format!("repo1: WAL segment {last} is missing"), &|| ());
    assert_eq!(backups(&cluster), 1);

    // pgBackRest drops the WAL, and reports success.
    let (file, offsite) = (pgbackrest::config(&cluster, 0), cluster.base.join("offsite"));
    let config = fs::read_to_string(&file).unwrap();
    fs::write(&file, config.replace("[global]", "[global]\narchive-push-queue-max=1B")).unwrap();
    cluster.sql(0, "select pg_switch_wal() from pg_logical_emit_message(false, 'test', '')").unwrap();
    expect(&cluster, "counts as archived is not in the repository", &|| {
        ctl(&cluster, &["doctor"], 2, &["not-restorable"]);
        assert_eq!(backups(&cluster), 1, "a backup cannot succeed yet");
        fs::write(&file, &config).unwrap();
    });

    for entry in fs::read_dir(offsite.join("backup/test")).unwrap().flatten() {
        if entry.file_name().to_string_lossy().ends_with('F') {
            fs::remove_dir_all(entry.path()).unwrap();
        }
    }
    expect(&cluster, "repo2: the files of backup", &|| ());

    let away = cluster.base.join("unmounted");
    fs::rename(&offsite, &away).unwrap();
    expect(&cluster, "repo2: cannot read the pgBackRest repository", &|| fs::rename(&away, &offsite).unwrap());
    assert_eq!(backups(&cluster), 3);

    // A load by hand leaves no gap in the archive.
    ctl(&cluster, &["pause", "--wait"], 0, &[]);
    let by_hand = |program: &str, arguments: &[&str]| {
        let mut command = cluster.command(&pg_bin().join(program));
        command.args(arguments).env("PGDATA", cluster.data_dir(0)).stdin(std::process::Stdio::null());
        assert!(command.status().unwrap().success());
        let cycles = || cluster.log(0).matches("PAUSE: ").count();
        let before = cycles();
        wait("the agent has read pg_control", || (cycles() > before + 2).then_some(()));
    };
    by_hand("pg_ctl", &["stop"]);
    by_hand("postgres", &["--single", "--wal_level=minimal", "--archive_mode=off", "--max_wal_senders=0", "postgres"]);
    // Until then it would not start as a standby, which is how the agent starts it.
    by_hand("postgres", &["--single", "postgres"]);
    ctl(&cluster, &["resume"], 0, &[]);
    expect(&cluster, "wal_level=minimal", &|| ());
    ctl(&cluster, &["backups", "verify"], 0, &[]);
}

#[test]
#[ignore = "make test-all"]
fn a_new_pgbackrest_restores_and_expires_around_a_damaged_backup() {
    let programs = std::env::var("TAMADA_TEST_NEW_PGBACKREST_BIN").expect("scripts/test-servers.sh sets it");
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    std::os::unix::fs::symlink(format!("{programs}/pgbackrest"), cluster.base.join("pgbackrest")).unwrap();
    pgbackrest::configure(&mut cluster);
    let file = pgbackrest::config(&cluster, 0);
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("retention-full=99", "retention-full=2")).unwrap();
    let config = fs::read_to_string(cluster.config(0)).unwrap();
    fs::write(cluster.config(0), config.replace("restapi: {", "restapi: {auth: 'admin:sesame', ")).unwrap();
    cluster.start(0);
    cluster.wait_for_cluster(0);
    pgbackrest::create_stanza(&cluster, 0);

    cluster.sql(0, "create table t with (autovacuum_enabled = off) as select generate_series(1, 5000)").unwrap();
    ctl(&cluster, &["backup"], 0, &[]);
    let table = cluster.data_dir(0).join(cluster.sql(0, "select pg_relation_filepath('t')").unwrap());
    fs::File::options().write(true).open(table).unwrap().write_all_at(&[255; 64], 12_000).unwrap();
    ctl(&cluster, &["backup"], 0, &["has damaged pages"]);
    cluster.sql(0, "drop table t; create table kept as select generate_series(1, 7)").unwrap();
    cluster.sql(0, "select pg_create_restore_point('p')").unwrap();
    cluster.sql(0, "delete from kept").unwrap();
    ctl(&cluster, &["backup"], 0, &[]);
    wait_until_no_task_is_due(&cluster);
    let listed: Value = serde_json::from_str(&cluster.ctl(0, &["backups", "-f", "json"]).0).unwrap();
    let [damaged, _] = &listed["backups"].as_array().unwrap()[..] else { panic!("{listed}") };
    assert_eq!(damaged["damaged"], true);

    let target = ["--target-name", "p", "--set", damaged["label"].as_str().unwrap()];
    ctl(&cluster, &[&["pitr", "test", "--beside"], &target[..]].concat(), 0, &[]);
    ctl(&cluster, &["pitr", "test", "--discard"], 0, &[]);
    ctl(&cluster, &[&["pitr", "test", "--force"], &target[..]].concat(), 0, &["damaged"]);
    assert_eq!(cluster.sql(0, "select count(*) from kept").unwrap(), "7");
}
