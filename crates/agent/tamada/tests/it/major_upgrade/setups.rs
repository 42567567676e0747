//! Upgrades of clusters that differ from what `tamada init` sets up.

use std::fs;

use super::three_members::{NAMES, leader, wait_for_rows, with_a_past};
use crate::cluster::{bin_of, pg_bin, wait};
use crate::init::adopt::{ADOPT, DEBIAN};
use crate::init::on_hosts;
use crate::sql::SOCKETS;

const UPGRADE: &str = "tamadactl upgrade --to 18 --force --without-backup";

#[test]
#[ignore = "make test-all"]
fn a_strict_cluster_in_failsafe_mode_is_upgraded_fails_over_and_rolls_back() {
    strict("true");
}

#[test]
#[ignore = "make test-all"]
fn a_strict_cluster_in_quorum_failsafe_mode_is_upgraded_fails_over_and_rolls_back() {
    strict("quorum");
}

fn strict(failsafe: &'static str) {
    with_a_past(|mut hosts, primary| {
        let (standby, reserve) = ((primary + 1) % 3, (primary + 2) % 3);
        let settings = format!("-s synchronous_mode_strict=true -s failsafe_mode={failsafe}");
        hosts.succeeds(primary, &format!("tamadactl edit-config --force {settings}"));
        hosts.wait_for_sql(primary, "create unlogged table u as select 1");
        eprintln!("{}", hosts.succeeds(primary, &format!("{UPGRADE} --reserve {}", NAMES[reserve])));
        assert_eq!(hosts.wait_for_sql(primary, "insert into t values (0); table u"), "1");

        hosts.cluster.kill_host(primary);
        wait("the standby leads", || hosts.try_sql(standby, "select pg_current_wal_lsn()").ok());
        hosts.start(primary);
        hosts.wait_for_sql(standby, "insert into t values (-1)");
        wait_for_rows(&hosts, primary, 18, 1002);

        eprintln!("{}", hosts.succeeds(standby, "tamadactl upgrade --rollback --force"));
        hosts.wait_for_sql(reserve, "insert into t values (0)");
        (0..3).for_each(|host| wait_for_rows(&hosts, host, 15, 1001));
    });
}

#[test]
#[ignore = "make test-all"]
fn an_adopted_debian_server_is_upgraded() {
    let old = bin_of(15);
    on_hosts(3, |mut hosts| {
        let data = hosts.cluster.data_dir(0).display().to_string();
        let layout = DEBIAN.replace("port = 5433", &format!("unix_socket_directories = '{SOCKETS}'"));
        let initdb = format!("set -e; PATH={old}:$PATH DATA={data}; initdb -N $DATA; ln -s $DATA data");
        hosts.succeeds(0, &format!("{initdb}; {layout}"));
        hosts.wait_for_sql(0, "create table t as select 1 as n; create unlogged table u as table t");
        hosts.succeeds(0, ADOPT);
        for (host, name) in NAMES.into_iter().enumerate().take(2) {
            hosts.succeeds(host, &format!("cp -r ../home-0/main/{name} ."));
            hosts.succeeds(host, &hosts.install_command(host, name).replace(pg_bin().to_str().unwrap(), &old));
            hosts.start(host);
        }
        hosts.set_up(2, "witness");
        assert_eq!(leader(&hosts, 0, 1), 0);

        let output = hosts.succeeds(0, &format!("{UPGRADE} && tamadactl upgrade --finalize --force"));
        assert!(!output.contains("clones"), "{output}");
        assert_eq!(hosts.wait_for_sql(0, "table u"), "1");
        hosts.switch_over_with(0, "--accept lost-unlogged-rows");
        let query = "select version() like 'PostgreSQL 18%', current_setting('app.token'), n from t";
        assert_eq!([0, 1].map(|host| hosts.wait_for_sql(host, query)), ["t|it's secret|1"; 2]);
        hosts.wait_until_healthy(0);
    });
}

/// As Debian's packages and Patroni's leave it: the files lie elsewhere, and name the data directory.
#[test]
#[ignore = "make test-all"]
fn members_with_a_config_dir_are_upgraded_and_rolled_back() {
    with_a_past(|mut hosts, _| {
        for host in 0..3 {
            hosts.cluster.stop(host);
            let (data, home) = (hosts.cluster.data_dir(host).display().to_string(), hosts.home(host));
            let settings = format!("data_directory = '{data}'\nexternal_pid_file = '$PWD/pid'\ninclude_dir = 'conf.d'");
            let moved = format!("mkdir -p conf/conf.d && mv {data}/*.conf* conf && mv conf/*.auto.conf {data}");
            hosts.succeeds(host, &format!("{moved} && echo \"{settings}\" >>conf/postgresql.base.conf"));
            let (file, key) = (home.join("etc/tamada.yml"), "\npostgresql:\n");
            let with_dir = format!("{key}  config_dir: {}/conf\n", home.display());
            fs::write(&file, fs::read_to_string(&file).unwrap().replace(key, &with_dir)).unwrap();
            hosts.start(host);
            wait_for_rows(&hosts, host, 15, 1000);
            leader(&hosts, host, 2);
        }
        let primary = leader(&hosts, 0, 2);
        let output = hosts.succeeds(0, &format!("{UPGRADE} --reserve {}", NAMES[(primary + 2) % 3]));
        assert!(!output.contains("clones"), "{output}");
        hosts.wait_for_sql(primary, "insert into t values (0)");
        for host in [primary, (primary + 1) % 3] {
            wait_for_rows(&hosts, host, 18, 1001);
            assert!(hosts.wait_for_sql(host, "show hba_file").ends_with("/conf/pg_hba.conf"));
        }
        hosts.succeeds(0, "tamadactl upgrade --rollback --force");
        (0..3).for_each(|host| wait_for_rows(&hosts, host, 15, 1000));
    });
}
