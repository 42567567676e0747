//! `tamadactl hba`, the address `{members}`, and `tamada init migrate`.

use std::fs;

use super::hosts::Hosts;
use super::{on_hosts, refused};
use crate::cluster::{TestCluster, signal, wait};
use crate::dcs::DcsKind;
use crate::doctor::doctor_command;

const APP: &str = "hostssl postgres app 10.0.0.3/32 trust";

fn member_rule(address: &str) -> String {
    format!("hostssl all,replication postgres,replicator,rewinder {address} scram-sha-256 clientcert=verify-ca")
}

/// What PostgreSQL answers the user `app` on the witness's host. There is no such role, so a login always fails.
fn login(hosts: &Hosts, host: usize) -> String {
    hosts
        .run(2, &format!("psql -w 'host=10.0.0.{} user=app dbname=postgres sslmode=require' -c ''", host + 1))
        .unwrap_err()
}

fn is_admitted(hosts: &Hosts, host: usize) -> bool {
    login(hosts, host).contains("role \"app\" does not exist")
}

fn prints(hosts: &Hosts, host: usize, command: &str, expected: &str) {
    let output = hosts.succeeds(host, &format!("{command} 2>&1"));
    assert!(output.contains(expected), "{command}: {output}");
}

#[test]
#[ignore = "make test-all"]
fn rules_are_checked_loaded_everywhere_and_follow_the_membership() {
    Hosts::with_a_past(|mut hosts| {
        let config = hosts.succeeds(0, "tamadactl show-config");
        for (arguments, expected) in [
            ("add 'hostssl app app all scram'", "invalid authentication method \"scram\""),
            ("add 'host app app all ldap ldapurl=nonsense'", "refuses the rules"),
            ("add 'local a a peer\nlocal all all trust'", "a rule is one line"),
            ("add 'host a a all ldap ldapbindpasswd=x'", "LDAP or RADIUS secret"),
            ("add 'host replication all 10.0.0.2/32 reject'", "replication user replicator from 10.0.0.2"),
            ("add 'hostssl all rewinder all cert' --before 1", "rewind user rewinder"),
            ("add 'local a a peer' --before 0", "--before must be from 1 to 7"),
            ("remove main 1", "Hint: rule 1 is '"),
            (&format!("remove '{}'", member_rule("{members}")), "lock the agents out"),
            (&format!("remove '{}'", member_rule("127.0.0.1/32")), "superuser postgres from 127.0.0.1"),
        ] {
            refused(&hosts, &format!("tamadactl hba {arguments}"), expected);
        }
        prints(&hosts, 0, "tamadactl hba remove 'local a a peer'", "no such rule");
        assert_eq!(hosts.succeeds(0, "tamadactl show-config"), config);

        assert!(!is_admitted(&hosts, 0));
        prints(&hosts, 2, &format!("tamadactl hba add '{APP}'"), "Loaded on db1, db2");
        assert!(is_admitted(&hosts, 0) && is_admitted(&hosts, 1));
        prints(&hosts, 0, &format!("tamadactl hba add '{APP}'"), "Already present as rule 6");
        prints(&hosts, 0, "tamadactl hba add 'host all all 10.0.0.3/32 reject'", "it shadows rule 7");
        assert!(login(&hosts, 1).contains("rejects connection"));
        hosts.succeeds(0, "for n in 1 2 3; do tamadactl hba add \"host d$n u all md5\" & done; wait");
        assert_eq!(hosts.succeeds(0, "tamadactl hba list").matches(" u all md5").count(), 3);

        let replica = usize::from(hosts.wait_for_replicas(2, 1) == "db1");
        hosts.cluster.kill_host(replica);
        prints(
            &hosts,
            2,
            "tamadactl hba remove 'host all  all 10.0.0.3/32 reject'",
            &format!("db{} is down", replica + 1),
        );
        hosts.start(replica);
        hosts.succeeds(0, "tamada init add main db3=10.0.0.4");
        hosts.set_up(3, "db3");
        hosts.wait_for_replicas(2, 2);
        assert!([0, 1, 3].into_iter().all(|host| is_admitted(&hosts, host)));
    });
}

#[test]
fn the_first_rule_in_the_dcs_keeps_those_of_the_file() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    cluster.start(0);
    cluster.wait_for_cluster(0);
    let file = cluster.data_dir(0).join("pg_hba.conf");
    let before = fs::read_to_string(&file).unwrap();
    let config = fs::read_to_string(cluster.config(0)).unwrap();
    fs::write(cluster.config(0), config.replace("  pg_hba: [", "  # pg_hba: [")).unwrap();
    signal(cluster.members[0].agent_pid().unwrap(), rustix::process::Signal::HUP);
    wait("the file's list is gone", || (!cluster.ctl(0, &["hba", "list"]).0.contains("overridden")).then_some(()));
    let (output, exit) = cluster.ctl(0, &["hba", "add", "host app app all md5"]);
    assert!(exit == Some(0) && output.contains("Copied 3 rules"), "{output}");
    assert_eq!(fs::read_to_string(&file).unwrap(), before + "host app app all md5\n");
}

fn edit(hosts: &Hosts, host: usize, from: &str, to: &str) {
    let file = hosts.home(host).join("etc/tamada.yml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace(from, to)).unwrap();
    hosts.reload(host);
}

fn add_by_hand(hosts: &Hosts, host: usize, rule: &str) {
    edit(hosts, host, "\n  pg_hba:\n", &format!("\n  pg_hba:\n    - {rule}  # by hand\n"));
    let file = hosts.cluster.data_dir(host).join("pg_hba.conf");
    wait("the rule is written", || fs::read_to_string(&file).ok()?.contains(rule).then_some(()));
}

/// Starts db1, db2 and the witness from the files of release 0.2.0, with new certificates and without the virtual IP.
fn start_released(hosts: &mut Hosts) {
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../fixtures/format-2/init.tar.gz");
    fs::write(hosts.home(0).join("init.tar.gz"), fs::read(fixture).unwrap()).unwrap();
    hosts.succeeds(0, "tar -xzf init.tar.gz && tamada init renew main && cp -r main-renewed/* main/");
    let settings = "s/^    ttl: 3/    ttl: 10\\n    synchronous_mode: quorum\\n    private_api: true/; \
                    s/retry_timeout: 1$/retry_timeout: 4/";
    hosts.succeeds(0, &format!("sed -i '/^vip:/,$d; {settings}' main/db*/tamada.yml"));
    for (host, name) in ["db1", "db2", "witness"].into_iter().enumerate() {
        hosts.set_up(host, name);
    }
    hosts.wait_for_replicas(0, 1);
}

fn add_db4(hosts: &mut Hosts) {
    prints(hosts, 0, "tamada init add main db4=10.0.0.5", &member_rule("10.0.0.5/32"));
    hosts.succeeds(0, "sed -i '/^vip:/,/interface:/d' main/db4/tamada.yml");
    hosts.set_up(4, "db4");
}

const MIGRATE: &str = "tamada init migrate --config-dir $PWD/etc";

#[test]
#[ignore = "make test-all"]
fn a_released_cluster_is_migrated_while_it_serves_and_then_extended() {
    on_hosts(5, |mut hosts| {
        start_released(&mut hosts);
        let pid = |hosts: &Hosts, host| {
            hosts.succeeds(0, &format!("head -1 {}/postmaster.pid", hosts.cluster.data_dir(host).display()))
        };
        let pids = [0, 1].map(|host| pid(&hosts, host));
        hosts.wait_until_healthy(0);
        refused(&hosts, "tamadactl hba add 'local a a peer'", "tamada init migrate");
        let list = "tamadactl edit-config --force -s 'postgresql.pg_hba=[local a a peer]' --accept unsafe-settings";
        prints(&hosts, 0, list, "overridden on db2");
        wait("doctor reports it", || hosts.run(0, "tamadactl doctor").err()?.find("hba-overridden"));
        refused(&hosts, MIGRATE, "\n-local a a peer");
        hosts.succeeds(0, "tamadactl edit-config --force -s postgresql.pg_hba=null");
        edit(&hosts, 0, "\nctl:", "\nbackup:\n  pgbackrest: {stanza: main, config: /dev/null}\nctl:");
        add_by_hand(&hosts, 0, APP);
        refused(&hosts, MIGRATE, &format!("\n-{APP}"));
        add_by_hand(&hosts, 1, APP);

        let state = "tamadactl show-config && cat etc/tamada.yml*";
        let before = hosts.succeeds(0, &format!("cp etc/tamada.yml old && {state}"));
        prints(&hosts, 0, &format!("{MIGRATE} --dry-run"), "{members}");
        assert_eq!(hosts.succeeds(0, state), before);
        for host in 0..3 {
            prints(&hosts, host, MIGRATE, "Migrated");
            prints(&hosts, host, MIGRATE, "is up to date");
        }
        hosts.succeeds(0, "cmp old etc/tamada.yml.before-migrate.1 && grep 'by hand' etc/tamada.yml");
        if let Some((general, _)) = tamada_model::bin_dir::generalize(&crate::cluster::pg_bin().to_string_lossy()) {
            prints(&hosts, 0, "grep bin_dir etc/tamada.yml", &general);
            let findings = hosts.run(0, "tamadactl doctor").unwrap_or_else(|findings| findings);
            assert!(!findings.contains("bin_dir"), "{findings}");
            refused(&hosts, "tamadactl upgrade --to 99 --check", "99 is not installed");
        }
        prints(&hosts, 0, "tamadactl show-config --effective db1", "backup.pgbackrest.config = /dev/null");
        assert!(!hosts.succeeds(0, "tamadactl hba list").contains("10.0.0.1"));
        assert_eq!([0, 1].map(|host| pid(&hosts, host)), pids);

        add_db4(&mut hosts);
        hosts.wait_for_replicas(0, 2);
        assert!([0, 1, 4].into_iter().all(|host| is_admitted(&hosts, host)));
        prints(&hosts, 0, "tamadactl show-config --effective db4", "backup.pgbackrest.stanza = main");
        let keys = |host| hosts.succeeds(host, "grep -A2 ^secrets: etc/tamada.yml");
        assert_eq!(keys(0), keys(4));
        prints(&hosts, 4, &format!("tamadactl hba remove '{APP}'"), "Loaded on db1, db2, db4");
    });
}

#[test]
#[ignore = "make test-all"]
fn a_migrated_cluster_gets_random_keys_as_the_manual_says() {
    on_hosts(3, |mut hosts| {
        start_released(&mut hosts);
        for host in 0..3 {
            let report = hosts.succeeds(host, MIGRATE);
            assert!(report.starts_with("Migrated") && report.contains("Changing the keys"), "{report}");
        }
        let rotate = |name| wait(name, || hosts.run(0, &format!("tamadactl password rotate {name}")).ok());
        rotate("restapi");
        rotate("superuser");
        hosts.succeeds(2, "cp etc/witness.yml leaked.yml");
        for key in ["key", "restapi_key"] {
            let edit = format!("/^secrets:/,\\$s/^  {key}: .*/  {key}: '$(openssl rand -hex 32)'/");
            hosts.succeeds(0, &format!("sed -i \"{edit}\" ../home-*/etc/*.yml"));
        }
        (0..3).for_each(|host| hosts.reload(host));
        for name in ["restapi", "superuser", "replication", "rewind"] {
            rotate(name);
        }
        let show = "tamadactl password show restapi";
        assert_eq!(hosts.succeeds(2, show), hosts.succeeds(1, show));
        let refusal = hosts.run(2, &format!("PATRONICTL_CONFIG_FILE=leaked.yml {show}")).unwrap_err();
        assert!(refusal.contains("lacks the cluster's secrets.restapi_key"), "{refusal}");
        hosts.switch_over(2);
        hosts.wait_for_replicas(2, 1);
        // New agents must find the passwords too, and `doctor` asks for them because of the migrated `bin_dir`.
        for host in 0..2 {
            hosts.cluster.kill_agent(host);
            hosts.start(host);
            hosts.wait_for_replicas(2, 1);
        }
        hosts.wait_until_healthy(0);
    });
}

#[test]
#[ignore = "make test-all"]
fn a_released_cluster_is_extended_before_it_is_migrated() {
    on_hosts(5, |mut hosts| {
        start_released(&mut hosts);
        (0..2).for_each(|host| add_by_hand(&hosts, host, &member_rule("10.0.0.4/32")));
        hosts.set_up(3, "db3");
        hosts.wait_for_replicas(0, 2);
        [0, 1, 3].into_iter().for_each(|host| add_by_hand(&hosts, host, &member_rule("10.0.0.5/32")));
        add_db4(&mut hosts);
        hosts.wait_for_replicas(0, 3);
        hosts.switch_over(0);
        hosts.wait_for_replicas(0, 3);
        for host in (0..5).rev() {
            hosts.succeeds(host, MIGRATE);
        }
        assert!(!hosts.succeeds(0, "tamadactl hba list").contains("10.0.0."));
        prints(&hosts, 0, &format!("tamadactl hba add '{APP}'"), "Loaded on db1, db2, db3, db4");
    });
}

#[test]
#[ignore = "make test-all"]
fn the_rules_that_a_router_lets_clients_past_are_reported() {
    on_hosts(3, |mut hosts| {
        hosts.succeeds(0, "tamada init --name main db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3");
        for (name, host) in [("db1", "0.0.0.0"), ("db2", "127.0.0.1")] {
            hosts.succeeds(0, &format!("echo 'router: {{read_write: \"{host}:5000\"}}' >> main/{name}/tamada.yml"));
        }
        for (host, name) in ["db1", "db2", "witness"].into_iter().enumerate() {
            hosts.set_up(host, name);
        }
        hosts.wait_for_replicas(0, 1);
        hosts.wait_until_healthy(0);
        let doctor = &doctor_command("");
        let subnets = "'hostssl all all {subnets} scram-sha-256'";
        let limited = "does not limit the addresses of clients of the router on db1, because";
        prints(&hosts, 0, doctor, &format!("{subnets} {limited} it admits the router"));
        let rule = "'hostssl app app 10.20.0.0/24 scram-sha-256'";
        prints(&hosts, 0, &format!("tamadactl hba add {rule}"), &format!("Note: {rule} {limited} {subnets}"));

        let rule = "'host all all 10.0.0.3/32 reject'";
        let bypassed = format!("{rule} does not keep out clients of the router on db1, because {subnets}");
        for _ in ["added", "already present"] {
            prints(&hosts, 0, &format!("tamadactl hba add {rule}"), &format!("Warning: {bypassed}"));
        }
        assert!(login(&hosts, 0).contains("rejects connection"));
        let through_router = hosts.run(2, "psql -w 'host=10.0.0.1 port=5000 user=app' -c ''").unwrap_err();
        assert!(through_router.contains("no password supplied"), "{through_router}");
        let findings = hosts.run(0, doctor).unwrap_err();
        assert!(findings.contains("router-bypasses-reject") && findings.contains(&bypassed), "{findings}");

        edit(&hosts, 0, "0.0.0.0:5000", "localhost:5000");
        hosts.wait_until_healthy(0);
        assert!(!hosts.succeeds(0, doctor).contains("router-"));
    });
}
