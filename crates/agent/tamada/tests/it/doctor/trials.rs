//! States in which a cluster runs well until its next failover. Each must be one finding, with a cure that works.

use std::collections::BTreeSet;
use std::fs;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{DOCTOR, doctor_command, edit_file, reload, well_set_up_cluster};
use crate::cluster::{TestCluster, signal, wait};
use crate::init::hosts::Hosts;
use crate::testbed::pgbackrest;

const PSQL: &str = "PGPASSWORD=$(grep -A1 'username: postgres' /etc/tamada/tamada.yml | cut -sd\\' -f2) \
                    psql 'host=127.0.0.1 user=postgres sslcert=/etc/tamada/host.crt sslkey=/etc/tamada/host.key'";

/// Waits until the results that fail `doctor` are as many as `expected`, and each has all texts of its entry.
fn wait_for_only(doctor: impl Fn() -> String, expected: &[&[&str]]) {
    let mut last = BTreeSet::new();
    wait(&format!("doctor reports only {expected:?}"), || {
        let report: Value = serde_json::from_str(doctor().lines().next()?).ok()?;
        let fails = |result: &&Value| matches!(result["status"].as_str(), Some("critical" | "warning" | "unknown"));
        let line =
            |result: &Value| ["code", "message", "hint"].map(|key| result[key].as_str().unwrap_or("")).join(": ");
        let found: BTreeSet<_> = report["results"].as_array()?.iter().filter(fails).map(line).collect();
        if found != last {
            eprintln!("{found:#?}");
            last = found;
        }
        let is_found = |texts: &&[&str]| last.iter().any(|line| texts.iter().all(|text| line.contains(text)));
        (last.len() == expected.len() && expected.iter().all(is_found)).then_some(())
    });
}

fn doctor_on(hosts: &Hosts, host: usize) -> String {
    hosts.run(host, &doctor_command("-f json")).unwrap_or_else(|findings| findings)
}

fn finds(cluster: &TestCluster, expected: &[&[&str]]) {
    wait_for_only(|| cluster.ctl(0, &[&DOCTOR[..], &["-f", "json"]].concat()).0, expected);
}

#[test]
#[ignore = "make test-all"]
fn wrong_credentials_and_a_lost_member_are_found() {
    Hosts::with_a_past(|mut hosts| {
        hosts.wait_until_healthy(2);
        let leader = usize::from(hosts.wait_for_replicas(0, 1) == "db2");
        let sql = |sql: &str| hosts.succeeds(leader, &format!("{PSQL} -c \"{sql}\""));
        let finds = |expected: &[&[&str]]| wait_for_only(|| doctor_on(&hosts, 2), expected);

        sql("revoke execute on function pg_read_binary_file(text) from rewinder");
        finds(&[&["login-fails", "permission denied for function pg_read_binary_file", "GRANT EXECUTE"]]);
        sql("grant execute on function pg_read_binary_file(text) to rewinder");
        sql("revoke connect on database postgres from public");
        finds(&[]);
        sql("revoke connect on database postgres from rewinder");
        finds(&[&["login-fails", "permission denied for database", "GRANT CONNECT ON DATABASE"]]);
        sql("grant connect on database postgres to rewinder");

        sql("alter user replicator password 'x' valid until '2001-01-01'; alter user rewinder password 'x'");
        let cure = "tamadactl password rotate replication; tamadactl password rotate rewind";
        finds(&[&["login-fails", "db1 to db2, db2 to db1", cure]]);
        hosts.succeeds(leader, cure);
        finds(&[]);

        let leader = usize::from(hosts.wait_for_replicas(0, 1) == "db2");
        hosts.succeeds(leader, "tamadactl edit-config --force -s member_slots_ttl=0");
        hosts.cluster.kill_host(1 - leader);
        let cure = format!("tamadactl member remove db{}", 2 - leader);
        let expected: [&[&str]; 3] =
            [&["member-absent", "Replace a dead host"], &["dcs-node-down"], &["failover-impossible"]];
        wait_for_only(|| doctor_on(&hosts, 2), &expected);
        hosts.succeeds(leader, &format!("{cure} --force"));
        wait_for_only(|| doctor_on(&hosts, 2), &[&["dcs-not-redundant", "2 voters"], &["failover-impossible"]]);
    });
}

#[test]
#[ignore = "make test-all"]
fn expired_certificates_are_named_with_and_without_the_dcs() {
    Hosts::with_a_past(|hosts| certificates_expire(&hosts));
}

fn certificates_expire(hosts: &Hosts) {
    let home = hosts.home(0).display().to_string();
    let expire = |host| {
        let request = "openssl x509 -x509toreq -copy_extensions copy -in etc/host.crt -key etc/host.key";
        let ca = format!("-CA {home}/main/ca/ca.crt -CAkey {home}/main/ca/ca.key");
        let sign = format!("openssl x509 -req -copy_extensions copy {ca} -set_serial 7 -days 0 -out old.crt");
        hosts.succeeds(host, &format!("{request} | {sign} && mv old.crt etc/host.crt"));
    };
    expire(2);
    wait_for_only(
        || doctor_on(hosts, 0),
        &[&["dcs-node-down", "expired on", "GMT", "tamada init renew"], &["failover-imp"]],
    );
    expire(1);
    wait("the member is named", || doctor_on(hosts, 0).find("the certificate of the REST API of db2 has expired"));
    expire(0);
    let expired =
        ["dcs-unreachable", "certificate-expiring"].map(|code| [code, "has expired (20", "tamada init renew"]);
    wait_for_only(|| doctor_on(hosts, 0), &[&expired[0], &expired[1], &["not checked: the DCS cannot be read"]]);
    hosts.succeeds(0, "tamada init renew main");
    for (host, name) in ["db1", "db2", "witness"].into_iter().enumerate() {
        hosts.succeeds(host, &format!("cp {home}/main-renewed/{name}/host.* /etc/tamada/"));
    }
    (0..2).for_each(|host| hosts.reload(host));
    hosts.wait_until_healthy(0);
}

/// Also returns the leader and a replica.
fn cluster_with_a_backup() -> (TestCluster, usize, usize) {
    let cluster = well_set_up_cluster();
    let leader = cluster.wait_for_cluster(2);
    pgbackrest::create_stanza(&cluster, leader);
    pgbackrest::backup(&cluster, leader, "full");
    finds(&cluster, &[]);
    (cluster, leader, (leader + 1) % 3)
}

#[test]
#[ignore = "make test-all"]
fn a_replica_that_could_not_archive_or_admits_other_clients_is_found() {
    let (cluster, leader, replica) = cluster_with_a_backup();
    let edit = |index, from: &str, to: &str| {
        edit_file(&cluster, index, from, to);
        reload(&cluster, index);
    };
    let (name, path) = (&cluster.members[replica].name, pgbackrest::config(&cluster, replica));
    let (good, cannot) = (fs::read_to_string(&path).unwrap(), format!("archiving-would-fail: {name} could not"));
    fs::write(&path, good.replace(&format!("/pg-{name}"), "/pg-wrong")).unwrap();
    finds(&cluster, &[&[&cannot, "pg-wrong", "pg1-path"]]);

    let repository = pgbackrest::repository(&cluster).display().to_string();
    let (archive, copy) = (format!("archive/{}", pgbackrest::STANZA), format!("{repository}-read-only"));
    let script = format!(
        "mkdir -p {copy}/{archive} && cd {copy} && ln -s {repository}/backup . && cd {archive} && \
         cp {repository}/{archive}/archive.info . && mkdir -m 555 $(basename {repository}/{archive}/*-1)"
    );
    assert!(cluster.command("sh".as_ref()).args(["-c", &script]).status().unwrap().success());
    fs::write(&path, good.replace(&repository, &copy)).unwrap();
    finds(&cluster, &[&[&cannot, "is not writable", "write access"]]);

    fs::remove_file(&path).unwrap();
    edit(replica, "\nbackup:", "\n#backup:");
    finds(&cluster, &[&[&cannot, "sudo tamada init migrate"]]);
    fs::write(&path, good).unwrap();
    finds(&cluster, &[&["backup-section-missing", "sudo tamada init migrate"]]);
    edit(replica, "\n#backup:", "\nbackup:");
    let files = pgbackrest::run(&cluster, leader, &["repo-ls", "--recurse", "archive"]);
    assert!(files.contains("archive.info") && !files.contains("/0000000000000000"), "{files}");

    let rule = "host all all 10.20.0.0/24 scram-sha-256";
    let allow = |index| edit(index, "pg_hba: [", &format!("pg_hba: ['{rule}', "));
    let configure = |rules: Value| {
        // The removal needs no flag, because a hint gives that command.
        let accept = if rules.is_null() { "--force" } else { "--accept=unsafe-settings" };
        let setting = format!("postgresql.pg_hba={rules}");
        let (output, code) = cluster.ctl(0, &["edit-config", "--force", accept, "-s", &setting]);
        assert_eq!(code, Some(0), "{output}");
    };
    configure(json!([rule]));
    finds(&cluster, &[&["hba-overridden", "a, b, c", "sudo tamada init migrate"]]);
    configure(Value::Null);
    (0..3).filter(|index| *index != replica).for_each(allow);
    finds(&cluster, &[&["hba-differs", &format!("{name} lacks \"{rule}\""), "tamadactl hba add"]]);
    allow(replica);
    fs::remove_file(cluster.base.join("bin/pg_waldump")).unwrap();
    finds(&cluster, &[&["pg-waldump-missing", "a, b, c", "install it"]]);
}

#[test]
#[ignore = "make test-all"]
fn what_hangs_costs_only_its_check_and_results_are_reused() {
    let (cluster, leader, replica) = cluster_with_a_backup();
    let path = pgbackrest::config(&cluster, replica);
    let good = fs::read(&path).unwrap();
    fs::remove_file(&path).unwrap();
    assert!(cluster.command("mkfifo".as_ref()).arg(&path).status().unwrap().success());
    finds(&cluster, &[&["not-checked", "the trial of archive_command: timed out"], &["not-checked"]]);

    let frozen = cluster.postmaster((leader + 2) % 3).unwrap();
    signal(frozen, Signal::STOP);
    // The member comes to count as stalled meanwhile, and the logins must be unknown before and after.
    wait("doctor names the stall as the cause", || {
        let output = cluster.ctl(0, &DOCTOR).0;
        assert!(output.contains("unknown   logins: ") && output.contains("ok        disks"), "{output}");
        output.contains("the replication login was not tried from").then_some(())
    });
    signal(frozen, Signal::CONT);
    fs::remove_file(&path).unwrap();
    fs::write(&path, good).unwrap();

    edit_file(&cluster, replica, super::REST_PASSWORD, "");
    reload(&cluster, replica);
    let trials = |query: &str| {
        let (_, body) = cluster.post(replica, &format!("/tamada/diagnostics{query}"), "")?;
        Some(serde_json::from_str::<Value>(&body).ok()?["restricted"]["trials"].to_string())
    };
    let passed = wait("all trials pass", || trials("?fresh=true").filter(|all| all.matches("passed").count() == 6));
    cluster.sql(leader, "alter user rewinder nologin").unwrap();
    let seen = || cluster.status(replica).map(|status| status["dcs_last_seen"].clone());
    let before = seen();
    wait("an HA cycle has passed", || (seen() != before).then_some(()));
    assert_eq!(trials(""), Some(passed));
    assert!(trials("?fresh=true").unwrap().contains("not_admitted"));

    let has_waldump =
        |(_, body): (_, String)| serde_json::from_str::<Value>(&body).unwrap()["host"]["has_waldump"].as_bool();
    assert_eq!(cluster.get(replica, "/tamada/diagnostics").and_then(has_waldump), Some(true));
    fs::remove_file(cluster.base.join("bin/pg_waldump")).unwrap();
    assert_eq!(cluster.post(replica, "/tamada/diagnostics?fresh=true", "").and_then(has_waldump), Some(false));
}
