//! Drills with `tamada init --restore-from`, and the recovery of a lost cluster with `--restore`.

use std::time::Duration;

use super::backups_setup::{archive_wal, directory, leader};
use super::hosts::Hosts;
use super::on_hosts;
use super::subnets::admits;
use crate::cluster::{poll_for, wait};
use crate::doctor::doctor_command;

/// Installs and starts the directory that `init` has written on this host.
pub(super) fn install(hosts: &mut Hosts, host: usize, directory: &str) {
    hosts.succeeds(host, &hosts.install_command(host, directory));
    hosts.start(host);
}

/// Starts the cluster `main` on host 0 alone, and waits for its first backup. Returns the repository.
pub(super) fn start_with_a_backup(hosts: &mut Hosts) -> String {
    let repo = directory(hosts, "repo");
    hosts.succeeds(0, &format!("tamada init --name main db1=10.0.0.1 --backup-repo {repo}"));
    install(hosts, 0, "main/db1");
    wait("the first backup", || hosts.cluster.log(0).contains("finished the full backup").then_some(()));
    repo
}

pub(super) fn destroy(hosts: &mut Hosts, host: usize) {
    hosts.cluster.kill_host(host);
    hosts.succeeds(host, &format!("rm -rf etc postgresql main /var/run/postgresql/.s* {}*", data(hosts, host)));
}

/// The command that prints the clusters' records on the first host.
fn records(repo: &str) -> String {
    let tool = "pgbackrest --config=$HOME/postgresql/main/pgbackrest-main-db1/pgbackrest.conf --stanza=main";
    format!("cd {repo}; for file in archive/main/*/tamada-*.json; do {tool} repo-get $file; done")
}

fn data(hosts: &Hosts, host: usize) -> String {
    hosts.cluster.data_dir(host).display().to_string()
}

/// Waits for output that has `text`, whatever the exit code is.
pub(super) fn shows(hosts: &Hosts, host: usize, command: &str, text: &str) -> String {
    let mut last = String::new();
    let found = poll_for(Duration::from_secs(60), || {
        last = hosts.run(host, command).unwrap_or_else(|output| output);
        last.contains(text).then_some(())
    });
    assert!(found.is_some(), "{command} did not print {text:?}, but: {last}");
    last
}

fn wait_until_healthy_alone(hosts: &Hosts, host: usize) {
    let ignored = "--ignore failover-impossible --ignore dcs-not-redundant";
    shows(hosts, host, &doctor_command(ignored), "no problem found");
}

/// Whether the agents' superuser gets in with this password, from a member's address and with its certificate.
fn logs_in(hosts: &Hosts, host: usize, password: &str) -> bool {
    let login = "host=localhost user=postgres sslcert=/etc/tamada/host.crt sslkey=/etc/tamada/host.key";
    hosts.run(host, &format!("PGPASSWORD={} psql -Xwc '' \"{login}\"", password.trim())).is_ok()
}

fn password(hosts: &Hosts, host: usize) -> String {
    hosts.succeeds(host, "tamadactl password show superuser")
}

/// The copy on host 1 is no longer isolated, and gets production's settings.
fn stays_out_of_productions_stanza(hosts: &Hosts, repo: &str) {
    hosts.sql(1, "alter subscription s disable");
    hosts.succeeds(1, "tamadactl edit-config --force -s isolated=null -p archive_mode=on -p archive_command=null");
    let settings = format!("{{backup: {{repository: {repo}, pgbackrest: {{stanza: main}}}}}}");
    let refusal = hosts.run(1, &format!("echo '{settings}' >main.yml; tamadactl apply main.yml")).unwrap_err();
    assert!(refusal.contains("belongs to the cluster main, led by db1"), "{refusal}");

    // This way has no trial.
    hosts.succeeds(1, "tamadactl edit-config --force --apply main.yml");
    shows(hosts, 1, "tamadactl list", "archive_mode");
    hosts.succeeds(1, "tamadactl restart staging --force");
    let doctor = shows(hosts, 1, "tamadactl doctor", "stanza-conflict");
    assert!(!doctor.contains("archiving-would-fail"), "{doctor}");
    let segment = hosts.sql(1, "select pg_walfile_name(pg_switch_wal())");
    // That is its code for a stop file. A recent version writes the message to stdout, which is not kept here.
    wait("pgBackRest refuses the WAL", || {
        hosts.cluster.postgres_log(1).find("archive command failed with exit code 62")
    });
    let timeline = &segment[..8];
    assert_eq!(hosts.succeeds(0, &format!("find {repo} -name '{timeline}*'")), "");
}

#[test]
fn a_drill_leaves_the_backups_alone_even_with_the_wrong_command() {
    on_hosts(2, |mut hosts| {
        let repo = start_with_a_backup(&mut hosts);
        hosts.succeeds(0, "tamadactl edit-config --force -p work_mem=7MB -s slots.consumer.type=physical");
        hosts.succeeds(0, "tamadactl hba add 'host all barred all reject'");
        // pgBackRest records the end of a backup in whole seconds.
        hosts.sql(0, "create table t as select 1 as n from pg_sleep(1)");
        hosts.sql(0, "create subscription s connection 'host=10.0.0.1' publication p with (connect = false)");
        hosts.sql(0, "alter subscription s enable");
        let target = hosts.sql(0, "select now()");
        hosts.sql(0, "insert into t values (2)");
        archive_wal(&hosts, 0);
        for setting in ["7MB", "barred"] {
            shows(&hosts, 0, &records(&repo), setting);
        }
        let files = format!("cd {repo}; find . -name '*.history' -o -name 'tamada-*' -o -name backup.manifest | sort");
        let before = hosts.succeeds(0, &files);

        // The repository is not mounted at first.
        let init = format!("tamada init --name staging stg=10.0.0.2 --restore-from {repo}-ro --target-time '{target}'");
        hosts.succeeds(1, &format!("mkdir {repo}-ro; {init}"));
        hosts.succeeds(
            1,
            &format!("sed -i 's|/var/lib/postgresql/staging/data|{}|' staging/stg/*.yml", data(&hosts, 1)),
        );
        hosts.succeeds(1, &format!("cp -rs {repo}/. {repo}-ro"));
        let command = hosts.install_command(1, "staging/stg");
        hosts.succeeds(1, &format!("{command} && rm -r {repo}-ro/* "));
        hosts.start(1);
        shows(&hosts, 1, "tamadactl why", "has no backups");
        hosts.succeeds(1, &format!("rmdir {repo}-ro && ln -s {repo} {repo}-ro"));
        hosts.wait_for_replicas(1, 0);
        let state = "select (select array_agg(n) from t), current_setting('work_mem'), current_setting('archive_mode'), \
                     (select count(*) from pg_replication_slots)";
        assert_eq!(hosts.sql(1, state), "{1}|7MB|off|0");
        assert!(logs_in(&hosts, 1, &password(&hosts, 1)) && !logs_in(&hosts, 1, &password(&hosts, 0)));
        assert!(admits(&hosts, 0, "10.0.0.2", "app") && !admits(&hosts, 0, "10.0.0.2", "barred"));
        let doctor = shows(&hosts, 1, "tamadactl doctor", "isolated");
        assert!(!doctor.contains("CRITICAL"), "{doctor}");
        assert!(hosts.cluster.postgres_log(0).contains("logical replication apply worker"));
        assert!(!hosts.cluster.postgres_log(1).contains("logical replication apply worker"));
        assert_eq!(hosts.succeeds(0, &files), before);
        stays_out_of_productions_stanza(&hosts, &repo);
        destroy(&mut hosts, 1);

        // The command for a real recovery, while production runs and writes nothing.
        hosts.succeeds(1, &format!("tamada init --name main stg=10.0.0.2 --backup-repo {repo} --restore"));
        let gate = hosts.home(1).join("gate").display().to_string();
        let script = format!("#!/bin/sh\nuntil [ -e {gate}.open ]; do sleep 0.2; done");
        hosts.succeeds(1, &format!("echo '{script}' >{gate}; chmod +x {gate}"));
        hosts.succeeds(1, &format!("sed -i 's|^  method: repository|&\\n  post_bootstrap: {gate}|' main/stg/*.yml"));
        hosts.succeeds(1, &hosts.install_command(1, "main/stg"));
        // The cluster may have moved to a stanza that cannot be read, but not to an empty or an encrypted one.
        let others = "for name in empty sealed denied; do mkdir archive/$name backup/$name; done; \
                      echo Salted__ | tee backup/sealed/backup.info backup/denied/backup.info; chmod 0 backup/denied";
        hosts.succeeds(1, &format!("cd {repo}; {others}"));
        hosts.start(1);
        shows(&hosts, 1, "tamadactl why", "cannot read the stanza denied");
        hosts.succeeds(1, &format!("chmod 700 {repo}/backup/denied"));
        // The claim is in the DCS before the bootstrap ends, and so before any replica could be promoted.
        shows(&hosts, 1, "tamadactl doctor", "stanza-pending");
        hosts.succeeds(1, &format!("touch {gate}.open; cd {repo}; rm -r */empty */sealed */denied"));
        hosts.wait_for_replicas(1, 0);
        hosts.sql(1, "delete from t; select pg_switch_wal()");
        shows(&hosts, 1, "tamadactl doctor", "tamadactl start-jobs main");
        shows(&hosts, 1, "tamadactl doctor", "the subscription s in the database postgres may have skipped rows");
        assert_eq!(hosts.sql(1, "show max_logical_replication_workers"), "0");
        assert!(!hosts.cluster.postgres_log(1).contains("logical replication apply worker"));
        let doctor = shows(&hosts, 1, "tamadactl doctor", "stanza-conflict");
        assert!(["db1 at 10.0.0.1", "--copy", "--take-over"].iter().all(|text| doctor.contains(text)), "{doctor}");
        shows(&hosts, 1, "tamadactl events", "stanza-conflict");
        assert!(hosts.run(0, "tamadactl backups stanza --copy --force").unwrap_err().contains("may be production"));
        hosts.succeeds(1, "tamadactl backups stanza --copy --force");
        let state = "select current_setting('archive_mode'), current_setting('max_worker_processes')";
        assert_eq!(hosts.sql(1, state), "off|0");
        // WAL that this member has kept for the archive as a former primary is dropped.
        let system = hosts.sql(1, "select system_identifier from pg_control_system()");
        let (kept, file) = (format!("{}.unarchived/{system}/pg_wal", data(&hosts, 1)), "00000063.history");
        hosts.cluster.kill_agent(1);
        hosts.succeeds(
            1,
            &format!("mkdir -p {kept}/archive_status; cd {kept}; touch {file} archive_status/{file}.ready"),
        );
        hosts.start(1);
        wait("the kept WAL is gone", || (!std::path::Path::new(&kept).exists()).then_some(()));
        hosts.wait_for_replicas(1, 0);
        let refusal = hosts.run(1, &format!("tamadactl backups setup --force --repo {repo}")).unwrap_err();
        assert!(refusal.contains("belongs to the cluster main, led by db1"), "{refusal}");
        let without_records = |list: &str| list.lines().filter(|it| !it.contains("tamada-")).collect::<String>();
        assert_eq!(without_records(&hosts.succeeds(0, &files)), without_records(&before));
        wait_until_healthy_alone(&hosts, 0);
    });
}

#[test]
#[ignore = "make test-all"]
fn a_restore_waits_at_a_gap_until_the_operator_accepts_that_one() {
    on_hosts(2, |mut hosts| {
        let repo = start_with_a_backup(&mut hosts);
        hosts.sql(0, "create table t (n int)");
        let segments = [1, 2, 3].map(|n| {
            hosts.sql(0, &format!("insert into t values ({n})"));
            archive_wal(&hosts, 0)
        });
        hosts.cluster.kill_host(0);
        hosts.succeeds(1, &format!("rm {repo}/archive/main/*/*/{}-*", segments[1]));

        hosts.succeeds(1, &format!("tamada init --name main db9=10.0.0.2 --backup-repo {repo} --restore"));
        let [other, missing, _] = segments.map(|segment| format!("{}.accept-gap-{segment}", data(&hosts, 1)));
        hosts.succeeds(1, &format!("touch {other}"));
        install(&mut hosts, 1, "main/db9");
        shows(&hosts, 1, "tamadactl why", &format!("sudo touch {missing}"));
        hosts.succeeds(1, &format!("touch {missing}"));
        hosts.wait_for_replicas(1, 0);
        assert_eq!(hosts.sql(1, "select array_agg(n) from t"), "{1}");
        shows(&hosts, 1, "tamadactl events", "missing or damaged WAL");
    });
}

#[test]
fn a_lost_cluster_comes_back_whole_and_its_original_gives_way() {
    Hosts::with_a_past(|mut hosts| {
        let repo = directory(&hosts, "repo");
        hosts.succeeds(0, &format!("tamadactl backups setup --force --repo {repo}"));
        let (primary, first_password) = (leader(&hosts), password(&hosts, 0));
        // All of this is newer than the backup.
        hosts.succeeds(0, "tamadactl password rotate superuser");
        hosts.succeeds(0, "tamadactl hba add 'hostssl app app 10.7.0.0/16 scram-sha-256'");
        let settings = "-p max_connections=120 -s slots.consumer.type=physical -s 'backup.schedule.full=0 3 * * sat'";
        hosts.succeeds(0, &format!("tamadactl edit-config --force {settings}"));
        hosts.sql(primary, "create role app login; create table t as select generate_series(1, 1000) n");
        let dump = "pg_dumpall --no-role-passwords | grep -v '^.\\(un\\)\\?restrict'";
        let (dumped, configuration) = (hosts.succeeds(primary, dump), hosts.succeeds(0, "tamadactl show-config"));
        let rotated = password(&hosts, 0);
        archive_wal(&hosts, primary);
        let record = shows(&hosts, 0, &records(&repo), "0 3 * * sat");
        assert!(!record.contains(rotated.trim()) && !record.contains(first_password.trim()));
        (0..3).for_each(|host| hosts.cluster.kill_host(host));

        hosts.succeeds(3, &format!("mkdir main; cp -r {}/main/ca main", hosts.home(0).display()));
        hosts.succeeds(3, &format!("tamada init --name main db9=10.0.0.4 --backup-repo {repo} --restore"));
        install(&mut hosts, 3, "main/db9");
        hosts.wait_for_replicas(3, 0);
        assert_eq!(hosts.succeeds(3, dump), dumped);
        assert_eq!(hosts.succeeds(3, "tamadactl show-config"), configuration);
        assert_eq!(hosts.sql(3, "select current_setting('max_connections'), current_setting('work_mem')"), "120|7MB");
        hosts.succeeds(3, &format!("cmp /etc/tamada/ca.crt {}/etc/ca.crt", hosts.home(0).display()));
        assert_eq!(
            [&first_password, &rotated, &password(&hosts, 3)].map(|it| logs_in(&hosts, 3, it)),
            [false, false, true]
        );
        shows(&hosts, 3, "tamadactl doctor", "stanza-pending");
        shows(&hosts, 3, "tamadactl events", "last commit");
        hosts.sql(3, "insert into t values (0)");
        let has_backup = || hosts.cluster.log(3).contains("finished the full backup").then_some(());
        poll_for(Duration::from_secs(240), has_backup).expect("the cluster takes the stanza over");
        let log = hosts.cluster.log(3);
        assert!(!log.split("finished the full backup").next().unwrap().contains("already has the backup"));
        wait_until_healthy_alone(&hosts, 3);

        (0..3).for_each(|host| hosts.start(host));
        let primary = leader(&hosts);
        shows(&hosts, primary, "tamadactl doctor", "has taken the stanza main over");
        // `list` shows the leader already while its promotion waits for the repository.
        wait("it is promoted", || (hosts.sql(primary, "select pg_is_in_recovery()") == "f").then_some(()));
        hosts.sql(primary, "create table only_in_the_original()");
        let segment = hosts.sql(primary, "select pg_walfile_name(pg_switch_wal())");
        assert!(hosts.run(0, "tamadactl backups stanza --take-over --force").unwrap_err().contains("--new NAME"));
        hosts.succeeds(0, "tamadactl backups stanza --new main-2 --force");
        let stanzas = hosts.succeeds(0, &format!("cd {repo}/archive; ls */*/*/{segment}-* | cut -d/ -f1"));
        assert_eq!(stanzas, "main-2\n");
        assert!(!hosts.run(0, "tamadactl doctor").unwrap_or_else(|findings| findings).contains("stanza-conflict"));
    });
}
