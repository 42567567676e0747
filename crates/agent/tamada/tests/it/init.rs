//! `tamada init`: its files, its refusals, and a cluster with a witness that is extended and gets new certificates.
//! The README's example is in `readme.rs`.

mod accidents;
pub mod adopt;
mod application;
mod application_failover;
mod backup_repair;
mod backup_schedule;
pub mod backups_setup;
mod beside;
mod changes;
mod connect;
mod copies;
mod declared;
mod drivers;
mod encryption;
mod fast_failover;
mod hba;
pub mod hosts;
mod lost_directory;
mod mixed_repository;
mod night;
pub mod pooler;
mod quiet;
mod repeated;
mod restore;
mod restored_roles;
pub mod scripts;
mod sites;
mod standby_slots;
mod store;
mod subnets;
mod subscriber;
mod subscription;
mod successor;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::cluster::wait;
use crate::testbed::namespaces::{Machines, with_machines_if_possible};
use hosts::Hosts;

pub fn on_hosts(count: usize, test: impl FnOnce(Hosts)) {
    with_machines_if_possible(|machines| match machines {
        Machines::Separate => test(Hosts::new(count)),
        Machines::Shared => panic!("this test needs network namespaces"),
    });
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

fn refused(hosts: &Hosts, command: &str, expected: &str) {
    let message = hosts.run(0, command).expect_err(command);
    assert!(message.contains(expected), "{command}: {message}");
}

#[test]
fn an_untested_postgresql_is_installed_only_on_request() {
    on_hosts(1, |hosts| {
        let packages = Path::new("/usr/lib/postgresql");
        if !packages.exists() {
            return tamada_testing::skip("PostgreSQL is not installed from Debian's packages");
        }
        hosts.cluster.testbed.machine(0).mount(packages, 1 << 20);
        let add_version = |major: u32| {
            let directory = format!("{}/{major}/bin", packages.display());
            let script = format!(r#"printf '#!/bin/sh\necho "postgres (PostgreSQL) {major}.1"'"#);
            hosts.succeeds(
                0,
                &format!("mkdir -p {directory} && cd {directory} && {script} | tee postgres initdb && chmod +x *"),
            );
            directory
        };
        hosts.succeeds(0, "tamada init --name main db1=10.0.0.1 db2=10.0.0.2 db3=10.0.0.3");
        let install = hosts.install_command(0, "main/db1");
        let install = format!("PATH=..:/usr/bin {}", install.split_once(" --bin-dir").unwrap().0);
        let untested = add_version(99);
        refused(&hosts, &install, &format!("accept this one with --bin-dir {untested}"));
        let report = hosts.succeeds(
            0,
            &format!("cp -r main/db1 . && {install} --bin-dir {untested} && rm -r etc && cp db1/* main/db1"),
        );
        assert!(report.contains("Warning: this release of Tamada is not tested with PostgreSQL 99"), "{report}");
        add_version(17);
        let (tested, report) = (add_version(19), hosts.succeeds(0, &install));
        assert!(report.contains(&tested) && !report.contains("not tested"), "{report}");
    });
}

#[test]
fn nothing_is_overwritten_or_left_half_written() {
    on_hosts(1, |hosts| {
        let home = hosts.home(0);
        let init = "tamada init --name main db1=10.0.0.1 db2=10.0.0.2";
        refused(&hosts, init, "two hosts cannot fail over");
        refused(&hosts, &format!("{init} db3 10.0.0.3"), "for one host, write db3=10.0.0.3");
        assert!(!home.join("main").exists());

        fs::write(home.join("file"), "mine").unwrap();
        hosts.succeeds(0, "mkdir -p main/db3 && cp file main/db3/tamada.yml");
        refused(&hosts, &format!("{init} db3=10.0.0.3"), "main/db3/tamada.yml already exists");
        assert_eq!(hosts.succeeds(0, "cat main/db3/* && ls main && rm -r main"), "minedb3\n");
        hosts.succeeds(0, "mkdir main && cp file main/db3");
        refused(&hosts, &format!("{init} db3=10.0.0.3"), "cannot create the directory main/db3");
        assert_eq!(hosts.succeeds(0, "ls main && rm -r main"), "db3\n");

        hosts.succeeds(0, &format!("umask 0 && {init} db3=10.0.0.3 --vip 10.0.0.10"));
        for (path, expected) in [("", 0o700), ("ca/ca.key", 0o600), ("db1/tamada.yml", 0o600), ("db1/host.key", 0o600)]
        {
            assert_eq!(mode(&home.join("main").join(path)), expected, "{path}");
        }
        assert_eq!(hosts.succeeds(0, "ls main/db1"), "ca.crt\nhost.crt\nhost.key\ntamada.yml\n");
        hosts.succeeds(0, "openssl verify -x509_strict -CAfile main/ca/ca.crt -verify_ip 10.0.0.10 main/db2/host.crt");
        refused(&hosts, "tamada init add main db2=10.0.0.4", "there is already a host named db2");
        refused(&hosts, "tamada init add db3=10.0.0.4", "comes before the hosts");
        refused(&hosts, "tamada init replace main db4", "its hosts are db1, db2, db3");
        hosts.succeeds(
            0,
            "cp -r main/db3 old && tamada init replace main db3 && cmp old/host.key main/db3/host.key.old.1",
        );
        hosts.succeeds(0, "! grep '^bootstrap:' main/db3/tamada.yml && tamada init replace main db3 --first-start");
        hosts.succeeds(0, "grep -v '^  join: ' main/db3/tamada.yml | cmp - old/tamada.yml");
        hosts.succeeds(0, r#"sed -i 's|"arguments": \[|& "--vip=10.0.0.11/24",|' main/ca/cluster.json"#);
        hosts.succeeds(0, "tamada init renew main");
        hosts.succeeds(0, "openssl verify -CAfile main/ca/ca.crt -verify_ip 10.0.0.11 main-renewed/db2/host.crt");
        refused(&hosts, "tamada init add main/db1 db4=10.0.0.4", "it has no file ca/cluster.json");

        refused(&hosts, &hosts.install_command(0, "main/db2"), "is for the host 10.0.0.2");
        refused(&hosts, "tamada init add main db4 10.0.0.4", "write db4=10.0.0.4");
        refused(&hosts, "tamada init install main", "it has no tamada.yml");
        refused(&hosts, "tamada init install db1", "db1 does not exist");
        let install = hosts.install_command(0, "main/db1");
        let taken = hosts.cluster.testbed.machine(0).run(|| std::net::TcpListener::bind("127.0.0.1:5432").unwrap());
        refused(&hosts, &install, "port 5432 (postgresql.listen) is in use");
        assert!(!home.join("etc").exists());
        drop(taken);

        hosts.succeeds(0, &format!("cp -r main/db1 kept && chmod -R a+r main/db1 && umask 77 && {install}"));
        assert_eq!(hosts.succeeds(0, "ls main/db1"), "ca.crt\nhost.crt\n");
        assert!(hosts.succeeds(0, &install).contains("already installed"));
        refused(&hosts, &format!("{install} --interface lo"), "has another bin_dir or interface");
        refused(&hosts, &install.replace("/etc", "/other"), "an installation has removed its secrets");
        // The role of Ansible tries a renewal on a copy of the installed files, below the directory itself.
        hosts.succeeds(
            0,
            &format!("cp kept/* main/db1 && {} && ls main/db1/host.key", install.replace("/etc", "/main/db1/trial")),
        );
        let install = format!("cp kept/* main/db1 && {install}");
        for (path, expected) in [("", 0o755), ("tamada.yml", 0o640), ("host.key", 0o600), ("ca.crt", 0o644)] {
            assert_eq!(mode(&home.join("etc").join(path)), expected, "{path}");
        }
        assert!(fs::read_to_string(home.join("etc/tamada.yml")).unwrap().contains("interface: 'net'\n"));
        assert!(hosts.succeeds(0, &install).contains("already installed"));
        hosts.succeeds(0, "chmod 0 etc/host.key");
        refused(&hosts, &install, "run the command with sudo");
        hosts.succeeds(0, "chmod 600 etc/host.key");
        hosts.succeeds(0, "echo '# edited' >> etc/tamada.yml");
        refused(&hosts, &install, "etc/tamada.yml already exists");
    });
}

#[test]
#[ignore = "make test-all"]
fn an_ipv6_cluster_with_a_witness_gets_a_third_member_and_new_certificates() {
    on_hosts(4, |mut hosts| {
        for host in 0..4 {
            hosts.cluster.testbed.machine(host).ip(format!("address add fd00::{}/64 dev net nodad", host + 1));
        }
        hosts.succeeds(0, "tamada init --name main db1=fd00::1 db2=fd00::2 --witness fd00::3");
        for (host, name) in ["db1", "db2", "witness"].into_iter().enumerate() {
            hosts.set_up(host, name);
        }
        hosts.wait_for_replicas(0, 1);
        hosts.wait_until_healthy(2);

        hosts.succeeds(0, "tamada init add main db3=fd00::4");
        hosts.set_up(3, "db3");
        hosts.wait_for_replicas(3, 2);

        hosts.succeeds(0, "tamada init renew main");
        for (host, name) in ["db1", "db2", "witness", "db3"].into_iter().enumerate() {
            let renewed = hosts.home(0).join("main-renewed").join(name);
            hosts.succeeds(host, &format!("cp {}/* etc/", renewed.display()));
            hosts.reload(host);
        }
        let renewed = fs::read_to_string(hosts.home(0).join("main-renewed/db1/host.crt")).unwrap();
        for server in ["[fd00::1]:8008", "[fd00::1]:5432 -starttls postgres"] {
            let shown = format!("openssl s_client -connect {server} | openssl x509");
            wait(&format!("{server} serves the new certificate"), || {
                (hosts.run(1, &shown).ok()? == renewed).then_some(())
            });
        }
        hosts.wait_until_healthy(3);
    });
}
