//! The way out of a repository that has the histories of production and of a drill with release 0.3.0.

use super::backups_setup::archive_wal;
use super::hosts::Hosts;
use super::on_hosts;
use super::restore::{destroy, install, shows, start_with_a_backup};

/// On the second host, and like that release's `init --restore`: the copy archives and backs up to production's stanza.
fn drill(hosts: &Hosts, repo: &str) {
    let data = hosts.cluster.data_dir(1).display().to_string();
    let script = format!(
        "set -ef; export PGHOST=$PWD PGUSER=postgres
         printf '%s\\n' [global] repo1-path={repo} log-level-file=off lock-path=$PWD spool-path=$PWD start-fast=y \
             repo1-cipher-type=aes-256-cbc repo1-cipher-pass=$(cat ../home-0/main/ca/backup-passphrase) \
             [main] pg1-path={data} pg1-socket-path=$PWD > drill.conf
         tool=\"pgbackrest --config=$PWD/drill.conf --stanza=main\"
         $tool restore
         echo 'local all all trust' > hba.conf
         pg_ctl -D {data} -w -l drill.log start -o \"-k $PWD -h '' -c hba_file=$PWD/hba.conf \\
             -c synchronous_standby_names= -c archive_command='$tool archive-push %p'\"
         timeout 60 sh -c 'until psql -Xc \"delete from t\" -c checkpoint -v ON_ERROR_STOP=1; do sleep 0.1; done'
         $tool --type=full backup
         pg_ctl -D {data} -m immediate stop
         rm -r {data}"
    );
    hosts.succeeds(1, &script);
}

fn restore(hosts: &mut Hosts, options: &str) {
    hosts.succeeds(1, &format!("tamada init --name main new=10.0.0.2 {options}"));
    install(hosts, 1, "main/new");
}

fn restored_rows(hosts: &mut Hosts) -> String {
    hosts.wait_for_replicas(1, 0);
    let rows = hosts.sql(1, "select array_agg(n order by n) from t");
    destroy(hosts, 1);
    rows
}

#[test]
#[ignore = "make test-all"]
fn a_mixed_repository_restores_production_and_is_left_with_one_command() {
    on_hosts(2, |mut hosts| {
        let repo = start_with_a_backup(&mut hosts);
        hosts.sql(0, "create table t as select 1 as n");
        archive_wal(&hosts, 0);
        drill(&hosts, &repo);
        hosts.sql(0, "insert into t values (2)");
        archive_wal(&hosts, 0);

        // Release 0.3.0 has stored no record, so the restore asks.
        hosts.succeeds(0, &format!("cp -a {repo} {repo}-old; rm {repo}-old/archive/main/*/tamada-*.json"));
        restore(&mut hosts, &format!("--restore-from {repo}-old"));
        let why = shows(&hosts, 1, "tamadactl why", "several histories");
        assert!(why.contains("timeline 1 (last archived") && why.contains("timeline 2 (left timeline 1"), "{why}");
        destroy(&mut hosts, 1);
        restore(&mut hosts, &format!("--restore-from {repo}-old --target-timeline 1"));
        assert_eq!(restored_rows(&mut hosts), "{1,2}");

        let doctor = shows(&hosts, 0, "tamadactl doctor", "foreign-history");
        assert!(doctor.contains("tamadactl backups stanza main --new NAME"), "{doctor}");
        hosts.succeeds(0, "tamadactl backups stanza main --new main-2 --force");
        shows(&hosts, 0, "tamadactl doctor", "ok        backups:");
        shows(&hosts, 0, "tamadactl events", "foreign-history-gone");
        hosts.sql(0, "insert into t values (3)");
        archive_wal(&hosts, 0);
        hosts.cluster.kill_host(0);

        // The former stanza stays restorable, and its record says which history is production's.
        restore(&mut hosts, &format!("--restore-from {repo} --stanza main"));
        assert_eq!(restored_rows(&mut hosts), "{1,2}");
        restore(&mut hosts, &format!("--backup-repo {repo} --restore"));
        assert_eq!(restored_rows(&mut hosts), "{1,2,3}");
    });
}
