//! `tamada init add`, `replace` and `renew`, each followed by `install`.

use std::time::Duration;

use super::hosts::Hosts;
use super::{mode, on_hosts, refused};
use crate::cluster::{clock, wait};

const NAMES: [&str; 3] = ["db1", "db2", "witness"];

/// `expected` has `NAME@HOST` for each node by address, and a `?` after a learner.
pub fn wait_for_nodes(hosts: &Hosts, host: usize, expected: &str) {
    wait(&format!("the store has the nodes {expected}, and no warning"), || {
        let output = hosts.run(host, "tamadactl store status -f json 2>&1").ok()?;
        let rows: Vec<serde_json::Value> = serde_json::from_str(&output).ok()?;
        let node = |row: &serde_json::Value| {
            let (name, address) = (row["Name"].as_str()?, row["Address"].as_str()?.trim_end_matches(":2222"));
            Some(format!("{name}@{address}{}", if row["Role"] == "Copy" { "?" } else { "" }))
        };
        (rows.iter().map(node).collect::<Option<Vec<_>>>()?.join(" ") == expected).then_some(())
    });
    let table = wait("the status as TSV", || hosts.run(host, "tamadactl store status -f tsv").ok());
    assert!(table.contains("Address\tRole\tHeard\tBehind\tSize\tStore\tTerm\tRevision\n"), "{table}");
}

/// The host loses its address before its processes die, so their connections stay open at the other end.
pub fn change_address(hosts: &mut Hosts, host: usize, address: &str) {
    hosts.cluster.testbed.machine(host).ip("address flush dev net");
    hosts.cluster.kill_host(host);
    hosts.cluster.testbed.machine(host).ip(format!("address add {address}/24 dev net"));
}

#[test]
fn a_host_is_added_takes_the_vote_of_the_witness_and_a_replica_moves() {
    Hosts::with_a_past(|mut hosts| {
        hosts.succeeds(0, "tamada init add main db3=10.0.0.4");
        hosts.set_up(3, "db3");
        hosts.wait_for_replicas(3, 2);
        wait_for_nodes(&hosts, 0, "db1@10.0.0.1 db2@10.0.0.2 witness@10.0.0.3 db3@10.0.0.4?");
        hosts.succeeds(0, "tamadactl store remove --force 10.0.0.3:2222");
        hosts.cluster.kill_host(2);
        wait_for_nodes(&hosts, 0, "db1@10.0.0.1 db2@10.0.0.2 db3@10.0.0.4");

        let own_file = hosts.cluster.data_dir(3).join("not-cloned");
        hosts.succeeds(3, &format!("touch {}", own_file.display()));
        change_address(&mut hosts, 3, "10.0.0.44");
        // With its former files, it cannot be told from a copy.
        hosts.start(3);
        wait("db3 waits for its address", || hosts.cluster.log(3).find("does not have the address 10.0.0.4,"));
        assert_eq!(hosts.cluster.stop(3), Some(0));
        let moved_at = clock();
        hosts.succeeds(0, "tamada init replace main db3=10.0.0.44");
        hosts.set_up(3, "db3");
        wait_for_nodes(&hosts, 3, "db1@10.0.0.1 db2@10.0.0.2 db3@10.0.0.44");
        wait("db3 streams at its new address", || hosts.run(0, "tamadactl list | grep '10.0.0.44.*streaming'").ok());
        assert!(moved_at.elapsed() < Duration::from_secs(45), "it waited for wal_sender_timeout");
        assert!(own_file.exists());
    });
}

#[test]
#[ignore = "make test-all"]
fn the_primary_the_witness_and_then_all_hosts_move() {
    Hosts::with_a_past(|mut hosts| {
        let leader = usize::from(hosts.wait_for_replicas(0, 1) == "db2");
        hosts.sql(leader, "create table kept as select 4711");
        for host in [leader, 2] {
            let address = format!("10.0.0.2{host}");
            change_address(&mut hosts, host, &address);
            hosts.succeeds(0, &format!("tamada init replace main {}={address}", NAMES[host]));
            hosts.set_up(host, NAMES[host]);
            wait("it has moved", || hosts.run(0, &format!("tamadactl store status | grep '^| {address}'")).ok());
            hosts.wait_until_healthy(0);
        }

        (0..3).for_each(|host| change_address(&mut hosts, host, &format!("10.9.0.{}", host + 1)));
        hosts.succeeds(0, "tamada init replace main db1=10.9.0.1 db2=10.9.0.2 witness=10.9.0.3");
        (0..3).for_each(|host| hosts.set_up(host, NAMES[host]));
        wait_for_nodes(&hosts, 2, "db1@10.9.0.1 db2@10.9.0.2 witness@10.9.0.3");
        hosts.wait_until_healthy(0);
        assert!(hosts.sql(0, "table kept").contains("4711"));

        // A removed witness comes back under its name, on another machine.
        hosts.succeeds(0, "tamadactl store remove --force 10.9.0.3:2222");
        hosts.cluster.kill_host(2);
        hosts.cluster.testbed.machine(3).ip("address add 10.9.0.4/24 dev net");
        hosts.succeeds(0, "tamada init add main --witness 10.9.0.4 --forget witness");
        hosts.set_up(3, "witness");
        wait_for_nodes(&hosts, 0, "db1@10.9.0.1 db2@10.9.0.2 witness@10.9.0.4");
    });
}

#[test]
fn an_update_changes_only_addresses_and_certificates() {
    on_hosts(1, |hosts| {
        let init = "tamada init --name main db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3 --vip 10.0.0.10/24";
        hosts.succeeds(0, &format!("{init} && {init} -o other && tamada init replace other db1"));
        let install = |directory: &str| hosts.install_command(0, directory);
        hosts.succeeds(0, &install("main/db1"));
        hosts.succeeds(0, "echo 'tags: {mine: 1}  # edited' >> etc/tamada.yml && cp -r etc etc0 && cp -r main main0");

        refused(&hosts, "tamada init add main db3=10.0.0.3", "with `--forget witness`");
        refused(&hosts, "tamada init replace main db1=10.0.0.2", "with `--forget db2`");
        refused(&hosts, "tamada init replace main db1=10.0.0.7 db1", "db1 is given twice");
        refused(&hosts, "tamada init replace main db1=10.0.0.10", "is the address of db1");
        refused(&hosts, "tamada init replace main --vip 10.0.0.8 --vip 10.0.0.9", "has 1 virtual");
        hosts.succeeds(0, "diff -r main main0");

        hosts.succeeds(0, "tamada init replace main db1=10.9.0.1 --vip 10.9.0.10/24 && tamada init renew main");
        refused(&hosts, &install("main/db1"), "is for the host 10.9.0.1");
        refused(&hosts, &install("main/db2"), "is for another host");
        refused(&hosts, &install("other/db1"), "is not from the CA");
        refused(&hosts, &install("main-renewed/db1"), "does not cover 10.0.0.1");
        hosts.succeeds(0, "diff -r etc etc0");

        hosts.cluster.testbed.machine(0).ip("address add 10.9.0.1/24 dev net");
        assert!(hosts.succeeds(0, &install("main/db1")).contains("To restart"));
        assert!(hosts.succeeds(0, &install("main/db1")).contains("already installed"));
        let back = "-e s/10.9.0/10.0.0/ -e '/^  join: /d' -e '/^# Turned off/d' -e '/^# bootstrap:/,/^$/s/^# //'";
        hosts.succeeds(
            0,
            &format!("! grep ^bootstrap: etc/tamada.yml && sed {back} etc/tamada.yml | cmp - etc0/tamada.yml"),
        );
        hosts.succeeds(0, "! grep 10.0.0.1 etc/tamada.yml && cmp etc/tamada.yml.old.1 etc0/tamada.yml");
        hosts.succeeds(
            0,
            &format!("cp main-renewed/db1/host.key . && {} && cmp etc/host.key host.key", install("main-renewed/db1")),
        );
        assert_eq!(hosts.succeeds(0, "! grep -rl 'PRIVATE KEY\\|password:' main/db1 main-renewed/db1"), "");
        for (file, expected) in
            [("tamada.yml", 0o640), ("host.key", 0o600), ("host.key.old.1", 0o600), ("host.crt", 0o644)]
        {
            assert_eq!(mode(&hosts.home(0).join("etc").join(file)), expected, "{file}");
        }

        hosts.succeeds(0, "tamada init add main db3=10.0.0.3 --forget witness && tamada init add main db3=10.0.0.3");
        hosts.succeeds(0, "grep 'bootstrap: false' main/db3/tamada.yml && grep 10.9.0.1:2222 main/db3/tamada.yml");

        let grow = "tamada init --name one db1=10.0.0.1 && tamada init add one db2=10.0.0.2";
        assert!(hosts.succeeds(0, grow).contains("any earlier copy of one/db1"));
        hosts.succeeds(0, "grep 10.0.0.2:2222 one/db1/tamada.yml && ! grep 'bootstrap: false' one/db1/tamada.yml");
    });
}

#[test]
#[ignore = "make test-all"]
fn edit_config_warns_of_a_refused_parameter_even_on_a_witness() {
    Hosts::with_a_past(|hosts| {
        let edit = |options: &str| hosts.succeeds(2, &format!("tamadactl edit-config -q --force {options} 2>&1"));
        let output = edit("-p wrok_mem=1MB -s postgresql.parameters_replica.work_mem=much --accept unsafe-settings");
        assert!(output.contains("parameter \"wrok_mem\"") && output.contains("invalid value=much"), "{output}");
        assert_eq!(edit("-p work_mem=8MB -p app.own=1"), "Configuration changed\n");
    });
}
