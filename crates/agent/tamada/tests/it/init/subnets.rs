//! The networks from which a new cluster admits clients.

use super::hosts::Hosts;
use super::on_hosts;
use super::restore::install;
use crate::cluster::wait;

/// Whether a rule admits a client that connects from this host to the address. PostgreSQL then asks for the password.
pub(super) fn admits(hosts: &Hosts, host: usize, address: &str, user: &str) -> bool {
    let login = format!("psql -w 'host={address} user={user} dbname=postgres sslmode=require' -c ''");
    let refusal = hosts.run(host, &login).unwrap_err();
    assert!(refusal.contains("pg_hba.conf") || refusal.contains("no password supplied"), "{refusal}");
    !refusal.contains("pg_hba.conf")
}

#[test]
fn clients_come_from_the_subnet_of_the_member_and_not_from_the_providers() {
    on_hosts(2, |mut hosts| {
        for host in 0..2 {
            hosts.cluster.testbed.machine(host).ip(format!("address add 203.0.113.{}/24 dev net", host + 1));
        }
        hosts.succeeds(0, "tamada init --name main db1=10.0.0.1");
        install(&mut hosts, 0, "main/db1");
        hosts.wait_for_replicas(0, 0);
        assert!(admits(&hosts, 1, "10.0.0.1", "app") && admits(&hosts, 0, "localhost", "app"));
        assert!(!admits(&hosts, 1, "203.0.113.1", "app"));

        // The rule of earlier releases.
        let [old, new] = ["samenet", "{subnets}"].map(|address| format!("'hostssl all all {address} scram-sha-256'"));
        hosts.succeeds(0, &format!("tamadactl hba add {old} && tamadactl hba remove {new}"));
        assert!(admits(&hosts, 1, "203.0.113.1", "app"));
        let hint = wait("doctor warns", || {
            let findings = hosts.run(0, "tamadactl doctor -f json").unwrap_or_else(|findings| findings);
            let finding = findings.split_once("203.0.113.0/24")?.1;
            Some(finding[finding.find("tamadactl hba add")?..].split('"').next()?.to_owned())
        });
        hosts.succeeds(0, &hint.replace("sudo ", ""));
        assert!(admits(&hosts, 1, "10.0.0.1", "app") && !admits(&hosts, 1, "203.0.113.1", "app"));
    });
}
