//! A formation made from the files of `tamada init`, so with TLS and passwords everywhere, and its backups.

use super::stand_in;
use crate::cluster::{pg_bin, wait};
use crate::init::on_hosts;

#[test]
#[ignore = "make test-all"]
fn the_groups_share_a_store_and_a_backup_repository() {
    on_hosts(4, |mut hosts| {
        let base = hosts.cluster.base.clone();
        let bin_dir = stand_in::bin_dir(&base.join("postgresql")).display().to_string();
        let groups = "--citus-group 0=db0 --citus-group 1=db1,db2 --citus-database postgres --clients 192.0.2.0/24";
        hosts.succeeds(0, &format!("tamada init --name main db0=10.0.0.1 db1=10.0.0.2 db2=10.0.0.3 {groups}"));
        assert!(hosts.run(0, "tamada init add main db3=10.0.0.4").unwrap_err().contains("db3 is in no Citus group"));
        hosts.succeeds(0, "tamada init add main db3=10.0.0.4 --citus-group 2=db3");
        for host in 0..4 {
            hosts.succeeds(host, &format!("cp -r {}/main/db{host} .", hosts.home(0).display()));
            let install = hosts.install_command(host, &format!("db{host}"));
            hosts.succeeds(host, &install.replace(pg_bin().to_str().unwrap(), &bin_dir));
            hosts.start(host);
        }
        let sql = |query: &str| hosts.try_sql(0, query);
        wait("all members are registered", || sql("select count(*) from pg_dist_node").ok().filter(|n| n == "4"));

        // An application's user reaches a worker as Citus connects, although the hosts are not among the clients.
        hosts.succeeds(3, "psql -Xc 'set citus.enable_ddl_propagation = off' -c \"create user app password 'x'\"");
        let login = |conninfo: &str| {
            hosts.run(0, &format!("psql -Xwc '' 'host=10.0.0.4 user=app dbname=postgres password=x {conninfo}'"))
        };
        login(&sql("show citus.node_conninfo").unwrap()).unwrap();
        assert!(login("sslmode=require").unwrap_err().contains("certificate"));

        // A rule for other clients goes before the one that asks for a certificate.
        hosts.succeeds(0, "tamadactl hba add --group 2 'host postgres app 10.0.0.0/24 scram-sha-256'");
        wait("the new rule admits TLS", || login("sslmode=require").ok());

        hosts.succeeds(0, "tamadactl notify webhook http://10.0.0.4:8065/t0ken");
        assert!(hosts.succeeds(3, "tamadactl show-config --effective").contains("notify.webhook"));
        hosts.succeeds(3, "tamadactl notify webhook --remove");
        sql("create table t (n bigint); select create_distributed_table('t', 'n')").unwrap();

        // The set-up changes a parameter, restarts each member, and switches the worker over.
        let repository = base.join("repository").display().to_string();
        hosts.succeeds(0, &format!("mkdir {repository}"));
        for group in [0, 1] {
            hosts.wait_for_replicas(0, 1);
            hosts.succeeds(0, &format!("tamadactl backups setup --group {group} --repo {repository} --force"));
            hosts.succeeds(0, &format!("tamadactl backups verify --group {group}"));
        }
        assert_eq!(hosts.succeeds(0, &format!("ls {repository}/backup")), "main-0\nmain-1\n");
        sql(super::INSERT).unwrap();
        assert!(hosts.cluster.log(0).contains(super::PAUSED));
        // Only real Citus propagates DDL.
        let amcheck = "psql -AtXqc \"select count(*) from pg_extension where extname = 'amcheck'\"";
        assert_eq!(hosts.succeeds(1, amcheck), "0\n", "the coordinator's copy has changed a live worker");
    });
}
