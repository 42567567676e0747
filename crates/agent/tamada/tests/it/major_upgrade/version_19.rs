//! The README's cluster on PostgreSQL 19, which comes from another source than the other versions.

use std::fs;
use std::os::unix::fs::symlink;

use rustix::process::Signal;

use super::three_members::{leader, wait_for_rows};
use crate::cluster::{bin_of, pg_bin, signal, wait};
use crate::init::hosts::Hosts;
use crate::init::on_hosts;

/// `pg_upgrade` rewrites the multixacts for 19, and links the metadata of large objects.
const DATA: &str = "create table t (n int primary key); insert into t select generate_series(1, 1000);
    select lo_from_bytea(7, 'large'); commit;
    begin; select from t for key share; savepoint s; update t set n = n; commit";

fn start_on_18(hosts: &mut Hosts) {
    let [programs, pgbackrest] = ["TAMADA_TEST_PG19_BIN", "TAMADA_TEST_NEW_PGBACKREST_BIN"]
        .map(|name| std::env::var(name).expect("scripts/test-servers.sh sets it"));
    let base = hosts.cluster.base.clone();
    symlink(format!("{pgbackrest}/pgbackrest"), base.join("pgbackrest")).unwrap();
    hosts.succeeds(0, &format!("mkdir -p pg/18 pg/19 && ln -s {} pg/18/bin && ln -s {programs} pg/19/bin", bin_of(18)));
    hosts.succeeds(0, "tamada init --name main db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3");
    let home = hosts.home(0).display().to_string();
    for (host, name) in ["db1", "db2", "witness"].into_iter().enumerate() {
        hosts.succeeds(host, &format!("cp -r {home}/main/{name} ."));
        let install = hosts.install_command(host, name);
        hosts.succeeds(host, &install.replace(pg_bin().to_str().unwrap(), &format!("{home}/pg/18/bin")));
        hosts.start(host);
    }
    leader(hosts, 0, 1);
    hosts.succeeds(0, "tamadactl edit-config --force -p work_mem=7MB");
    hosts.succeeds(0, "mkdir repo && tamadactl backups setup --force --repo $PWD/repo");
}

/// Loses the primary with a row that only it has, and returns the new one.
fn fail_over_and_rewind(hosts: &mut Hosts, primary: usize) -> usize {
    let standby = 1 - primary;
    // Without a record since the backup's switch, this would name the next segment.
    let shared =
        hosts.wait_for_sql(primary, "select pg_walfile_name(pg_switch_wal()) from pg_create_restore_point('shared')");
    hosts.wait_for_sql(primary, "insert into t values (1001)");
    let shared = hosts.cluster.data_dir(primary).join("pg_wal").join(shared);
    let modified = || fs::metadata(&shared).unwrap().modified().unwrap();
    signal(hosts.wait_for_sql(primary, "select pid from pg_stat_replication").parse().unwrap(), Signal::STOP);
    hosts.wait_for_sql(primary, "set synchronous_commit = local; insert into t values (0)");
    hosts.cluster.kill_host(primary);
    let before = modified();
    hosts.wait_for_sql(standby, "insert into t values (1002)");
    hosts.start(primary);
    assert_eq!(leader(hosts, standby, 1), standby);
    wait_for_rows(hosts, primary, 19, 1002);
    assert!(hosts.cluster.log(primary).contains("rewinding from last common checkpoint"));
    assert_eq!(modified(), before, "pg_rewind has copied WAL from before the fork");
    standby
}

#[test]
#[ignore = "make test-all"]
fn a_cluster_is_upgraded_from_18_rewound_and_restored() {
    on_hosts(3, |mut hosts| {
        start_on_18(&mut hosts);
        hosts.wait_for_sql(leader(&hosts, 0, 1), DATA);
        let report = hosts.succeeds(0, "tamadactl upgrade --to 19 --force 2>&1");
        assert!(!report.contains("not tested"), "{report}");
        hosts.succeeds(0, "tamadactl upgrade --force --finalize");
        for host in 0..2 {
            wait_for_rows(&hosts, host, 19, 1000);
            assert_eq!(hosts.wait_for_sql(host, "select sum(n), encode(lo_get(7), 'escape') from t"), "500500|large");
        }
        let backups = || (0..2).map(|host| hosts.cluster.log(host).matches("finished the full backup").count());
        wait("the backup of version 19", || (backups().sum::<usize>() > 1).then_some(()));
        hosts.wait_until_healthy(0);

        let first = leader(&hosts, 0, 1);
        let primary = fail_over_and_rewind(&mut hosts, first);

        hosts.wait_for_sql(primary, "select pg_create_restore_point('p')");
        hosts.wait_for_sql(primary, "delete from t");
        hosts.succeeds(0, "tamadactl backups verify && tamadactl pitr main --force --target-name p");
        (0..2).for_each(|host| wait_for_rows(&hosts, host, 19, 1002));
    });
}
