//! A formation made from the files of `tamada init`, so with TLS and passwords everywhere, and its backups.

use super::stand_in;
use crate::cluster::wait;
use crate::init::on_hosts;

#[test]
#[ignore = "make test-all"]
fn the_groups_share_a_store_and_a_backup_repository() {
    on_hosts(3, |mut hosts| {
        let base = hosts.cluster.base.clone();
        let bin_dir = stand_in::bin_dir(&base.join("postgresql")).display().to_string();
        hosts.succeeds(0, "tamada init --name main db0=10.0.0.1 db1=10.0.0.2 db2=10.0.0.3");
        for (host, group) in [0, 1, 1].into_iter().enumerate() {
            hosts.succeeds(host, &format!("cp -r {}/main/db{host} .", hosts.home(0).display()));
            hosts.succeeds(host, &hosts.install_command(host, &format!("db{host}")));
            let edits = format!("s/{{members}}/samenet/; s,bin_dir:.*,bin_dir: {bin_dir},");
            let section = format!("citus: {{group: {group}, database: postgres}}");
            hosts.succeeds(host, &format!("sed -i -e '{edits}' -e '$a {section}' /etc/tamada/tamada.yml"));
            hosts.start(host);
        }
        let sql = |query: &str| hosts.run(0, &format!("psql -AtXqc \"{query}\""));
        wait("all members are registered", || sql("select count(*) from pg_dist_node").ok().filter(|n| n == "3\n"));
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
