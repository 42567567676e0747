//! `tamadactl backups`, with a real pgBackRest repository.

use std::fs;

use serde_json::Value;
use tamada_backup::{Catalog, Uncovered};
use tamada_model::RestoreRequest;
use tamada_wire::backups::{parse_catalog, time_target};

use crate::cluster::{TestCluster, signal, wait};
use crate::dcs::DcsKind;
use crate::testbed::pgbackrest;

#[track_caller]
fn assert_backups(cluster: &TestCluster, code: i32, expected: &[&str]) {
    let (output, exit) = cluster.ctl(0, &["backups"]);
    assert!(exit == Some(code) && expected.iter().all(|text| output.contains(text)), "{exit:?}: {output}");
}

#[track_caller]
fn wait_for_metric(cluster: &TestCluster, name: &str, value: i64) {
    let is_sample = |line: &str| line.starts_with(&format!("{name}{{")) && line.ends_with(&format!("}} {value}"));
    wait(&format!("{name} is {value}"), || cluster.get(0, "/metrics")?.1.lines().any(is_sample).then_some(()));
}

fn catalog(cluster: &TestCluster) -> Catalog {
    let (output, _) = cluster.ctl(0, &["backups", "-f", "json"]);
    let json: Value = serde_json::from_str(&output).unwrap_or_else(|_| panic!("{output}"));
    parse_catalog(&json).unwrap()
}

/// The backup that is chosen for a time.
fn cover(catalog: &Catalog, time: &str) -> Result<String, Uncovered> {
    let request = RestoreRequest { target: time_target(time).unwrap(), set: None, timeline: None };
    let coverage = catalog.cover(&request, None, tamada_os::clock::now().wall)?;
    assert_eq!(coverage.caveat, None);
    Ok(coverage.plan.backup)
}

#[test]
fn backups_and_restorable_ranges_are_listed() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    pgbackrest::configure(&mut cluster);
    let config = fs::read_to_string(cluster.config(0)).unwrap();
    let with_password = config.replace("restapi: {", "restapi: {authentication: {username: u, password: p}, ");
    fs::write(cluster.config(0), with_password).unwrap();
    cluster.start(0);
    cluster.wait_for_cluster(0);
    wait_for_metric(&cluster, "tamada_backup_repository_up", 0);
    assert_backups(&cluster, 1, &["a: cannot read the pgBackRest repository: it has no stanza test"]);
    pgbackrest::create_stanza(&cluster, 0);
    assert_backups(&cluster, 0, &["stanza test has no backup"]);
    wait_for_metric(&cluster, "tamada_backup_last_timestamp_seconds", 0);
    assert_eq!(cluster.get(0, "/tamada/backups").unwrap().0, 401);
    wait("the backups are listed", || (cluster.get(0, "/tamada/backups?archive=false")?.0 == 200).then_some(()));

    let full = pgbackrest::backup(&cluster, 0, "full");
    let before_commit = pgbackrest::now(&cluster, 0);
    cluster.sql(0, "create table t()").unwrap();
    let after_commit = pgbackrest::now(&cluster, 0);
    pgbackrest::archive_wal(&cluster, 0);
    // This segment is archived after both times, and has no commit.
    let lost = pgbackrest::archive_wal(&cluster, 0);
    let listed = catalog(&cluster);
    wait_for_metric(&cluster, "tamada_backup_last_timestamp_seconds", listed.backups[0].stop.seconds());
    assert_eq!(cover(&listed, &before_commit), Ok(full.clone()));
    assert!(matches!(cover(&listed, &after_commit), Err(Uncovered::BeyondArchive { .. })), "{listed:?}");

    let incremental = pgbackrest::backup(&cluster, 0, "incr");
    fs::remove_file(pgbackrest::archived_segment(&cluster, &lost).unwrap()).unwrap();
    assert_backups(&cluster, 0, &[&format!("| {full} "), &incremental, "| incr |", &format!("{lost} is missing")]);
    assert!(matches!(cover(&catalog(&cluster), &after_commit), Err(Uncovered::Gap { segment, .. }) if segment == lost));

    let config = fs::read_to_string(pgbackrest::config(&cluster, 0)).unwrap();
    fs::write(pgbackrest::config(&cluster, 0), config.replace("/repo\n", "/a.yml\n")).unwrap();
    assert_backups(&cluster, 1, &["cannot read the pgBackRest repository: ", "/a.yml/backup"]);

    assert_eq!(cluster.ctl(0, &["edit-config", "--force", "-s", "backup.pgbackrest.stanza=test"]).1, Some(0));
    cluster.members[0].sections.clear();
    cluster.write_configuration(0, "");
    signal(cluster.members[0].agent_pid().unwrap(), rustix::process::Signal::HUP);
    wait("the dynamic configuration supplies the stanza", || {
        let settings = cluster.ctl(0, &["show-config", "--effective"]).0;
        let is_dynamic =
            |line: &str| line.starts_with("backup.pgbackrest.stanza = test") && line.ends_with("# dynamic");
        settings.lines().any(is_dynamic).then_some(())
    });
    assert_eq!(cluster.ctl(0, &["edit-config", "--force", "-s", "backup=null", "--accept=unsafe-settings"]).1, Some(0));
    wait("nothing configures pgBackRest", || (cluster.get(0, "/tamada/backups")?.0 == 409).then_some(()));
    assert_backups(&cluster, 1, &["a: no pgBackRest stanza is configured"]);
}

#[test]
#[ignore = "make test-all"]
fn the_backups_key_returns_after_the_dcs_has_lost_its_data() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    pgbackrest::configure(&mut cluster);
    for member in 0..2 {
        cluster.start(member);
        cluster.wait_for_cluster(member);
    }
    let settled = |cluster: &TestCluster| {
        wait("the key has a backup, and no request", || {
            let text = cluster.etcdctl(&["get", "--print-value-only", "/service/test/backups"]);
            let key: Value = serde_json::from_str(&text).ok().filter(|_| !text.contains("request"))?;
            key["full"]["last_success"].is_object().then(|| key["full"].clone())
        })
    };
    let wipe = |cluster: &mut TestCluster| {
        cluster.dcs.kill();
        fs::remove_dir_all(cluster.base.join("etcd")).unwrap();
        cluster.start_dcs();
    };
    assert_eq!(cluster.ctl(0, &["edit-config", "--force", "-s", "backup.schedule.full=*/30 0 29 2 *"]).1, Some(0));
    let before = settled(&cluster);
    wipe(&mut cluster);
    assert_eq!(settled(&cluster), before);

    // No agent remembers the key, so the leader finds the backup in the repository.
    (0..2).for_each(|member| cluster.kill_agent(member));
    wipe(&mut cluster);
    (0..2).for_each(|member| cluster.start(member));
    let after = settled(&cluster);
    assert_eq!(after["last_success"]["backup"], before["last_success"]["backup"]);
    assert_eq!(after["schedule"]["next"], before["schedule"]["next"]);
    assert_eq!(cluster.ctl(0, &["backup", "--type", "incr"]).1, Some(0));
}
