//! psql on an application host from `tamada init client`, while the cluster changes and fails.

use super::hosts::Hosts;
use super::on_hosts;
use crate::cluster::wait;

const DB3: usize = 3;
const APP: usize = 4;

/// Nothing but TLS is configured: psql has no timeouts of its own.
fn psql(port: u16, query: &str) -> String {
    let server = format!("host=localhost port={port} sslmode=verify-full sslrootcert=/etc/tamada/ca.crt");
    format!("PGPASSWORD=secret psql -AtXq '{server} user=app dbname=postgres' -c \"{query}\"")
}

/// Writes a row, and returns the number of the host that took it.
fn write(hosts: &Hosts) -> usize {
    let address = hosts.succeeds(APP, &psql(5432, "insert into visits values (inet_server_addr()) returning *"));
    address.trim().strip_prefix("10.0.0.").unwrap().parse::<usize>().unwrap() - 1
}

#[test]
#[ignore = "make test-all"]
fn an_application_follows_a_switchover_a_new_member_and_a_lost_leader() {
    on_hosts(5, |mut hosts| {
        let init = "tamada init --name main db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3 --clients 10.9.0.0/24";
        let advice = hosts.succeeds(0, &format!("{init} >/dev/null && tamada init client main app1=10.0.0.5"));
        hosts.succeeds(0, "echo '  hold_timeout: 0' >> main/app1/router.yml");
        hosts.set_up(APP, "app1");
        let install = hosts.install_command(APP, "app1");
        wait("install gives the reason of a router without a cluster", || {
            hosts.succeeds(APP, &install).contains("lead to a primary: no primary is available").then_some(())
        });
        hosts.succeeds(APP, "sed -i /hold_timeout/d etc/router.yml");
        hosts.reload(APP);

        for (host, name) in ["db1", "db2", "witness"].into_iter().enumerate() {
            hosts.set_up(host, name);
        }
        let first = usize::from(hosts.wait_for_replicas(0, 1) == "db2");
        hosts.succeeds(first, "psql -c \"create user app password 'secret'\"");
        hosts.succeeds(first, "psql -c 'create table visits (server inet); grant all on visits to app'");

        let cure = advice.lines().last().unwrap().trim();
        let report = hosts.succeeds(APP, &install);
        assert!(report.contains("leads to the primary, which refuses this host") && report.contains(cure), "{report}");
        hosts.succeeds(0, cure);
        let report = hosts.succeeds(APP, &install);
        assert!(report.contains("localhost:5432 leads to the primary, which admits this host"), "{report}");
        assert_eq!(write(&hosts), first);
        wait("port 5433 leads to the replica", || {
            hosts.run(APP, &psql(5433, "select pg_is_in_recovery()")).ok().filter(|answer| answer == "t\n")
        });

        hosts.succeeds(0, "tamada init add main db3=10.0.0.4");
        hosts.switch_over(0);
        assert_eq!(write(&hosts), 1 - first);

        // The router's file does not name this member.
        hosts.set_up(DB3, "db3");
        hosts.wait_for_replicas(0, 2);
        hosts.switch_over_with(0, "--candidate db3");
        assert_eq!(write(&hosts), DB3);
        hosts.wait_for_replicas(0, 2);

        let statement = psql(5432, "select pg_sleep(3600)");
        hosts.succeeds(APP, &format!("({statement}; echo exit code $?) >waiting 2>&1 &"));
        let sleeping = "psql -Atc 'select wait_event from pg_stat_activity' | grep PgSleep";
        wait("the statement runs", || hosts.run(DB3, sleeping).ok());
        // Without its address, the host cannot tell any peer that its processes have died.
        hosts.cluster.testbed.machine(DB3).ip("address flush dev net");
        hosts.cluster.kill_host(DB3);
        wait("the statement ends with a lost connection", || hosts.run(APP, "grep -x 'exit code 2' waiting").ok());
        wait("a new primary is reached", || hosts.run(APP, &psql(5432, "select 1")).ok());
        assert!(write(&hosts) < 2);
        assert_eq!(hosts.succeeds(APP, &psql(5432, "select count(*) from visits")), "4\n");
    });
}
