//! `--strict` and `--format json` on a real cluster: the second run of a command succeeds, and changes nothing.

use serde_json::Value;

use super::backups_setup::{directory, leader};
use super::hosts::Hosts;
use super::refused;

pub fn changes(hosts: &Hosts, command: &str) -> bool {
    let output = hosts.succeeds(0, &format!("{command} --strict --format json"));
    let object: Value = serde_json::from_str(&output).unwrap_or_else(|error| panic!("{command}: {error}: {output}"));
    assert_eq!(object["ok"], true, "{command}: {output}");
    object["changed"].as_bool().unwrap()
}

pub fn changes_once(hosts: &Hosts, command: &str) {
    assert_eq!([changes(hosts, command), changes(hosts, command)], [true, false], "{command}");
}

#[test]
#[ignore = "make test-all"]
fn the_second_run_changes_nothing() {
    Hosts::with_a_past(|hosts| {
        assert!(!changes(&hosts, "tamadactl notify webhook --remove"));
        for command in [
            "tamadactl pause",
            "tamadactl resume",
            "tamadactl hba add 'host app app 10.0.0.4/32 scram-sha-256'",
            "tamadactl hba remove 'host app app 10.0.0.4/32 scram-sha-256'",
            "echo http://10.0.0.4/first | tamadactl notify webhook -",
            "tamadactl notify webhook http://10.0.0.4/second",
            "tamadactl notify webhook --remove",
            "tamadactl restart main --force --scheduled 2099-01-01T00:00Z",
            "tamadactl flush main restart --force",
            "tamadactl store add 10.0.0.4:5010",
            "tamadactl store remove --force 10.0.0.4:5010",
            "tamadactl edit-config --force -p max_files_per_process=900",
            "tamadactl restart main --role replica --pending --force",
        ] {
            changes_once(&hosts, command);
        }
        assert!(changes(&hosts, "tamadactl notify silence restart-pending --for 1h"));
        changes_once(&hosts, "tamadactl notify silence restart-pending --remove");
        assert!(!changes(&hosts, "tamadactl pooler remove app"));
        refused(&hosts, "tamadactl edit-config --force --strict -p work_mem=lots", "lots");
        refused(&hosts, "tamadactl edit-config --force --strict -p work_mme=8MB", "work_mme");

        let reload = "tamadactl reload main db1 --force";
        let broken = format!(
            "cp etc/tamada.yml etc/good.yml; echo '[' >>etc/tamada.yml; PATRONICTL_CONFIG_FILE=etc/good.yml {reload} --strict"
        );
        refused(&hosts, &broken, "The reload of db1 has failed");
        assert!(changes(&hosts, &format!("cp etc/good.yml etc/tamada.yml; {reload}")));

        let former = leader(&hosts);
        let step_down = format!("tamadactl switchover --force --leader db{}", former + 1);
        hosts.succeeds(0, &format!("{step_down} --strict"));
        assert_eq!(hosts.sql(1 - former, "select pg_is_in_recovery()"), "f");
        assert!(!changes(&hosts, &step_down));
        assert!(!changes(&hosts, "tamadactl connect"));
        assert!(hosts.succeeds(0, "tamadactl why db2").starts_with("Cluster main"));
        refused(&hosts, "tamadactl remove witness", "tamadactl member remove witness");
    });
}

#[test]
#[ignore = "make test-all"]
fn the_second_run_of_a_long_command_changes_nothing() {
    Hosts::with_a_past(|hosts| {
        let setup = format!("tamadactl backups setup --force --repo {}", directory(&hosts, "shared"));
        changes_once(&hosts, &setup);
        hosts.succeeds(0, "tamadactl pause --strict");
        assert!(!changes(&hosts, &setup));
        hosts.succeeds(0, "tamadactl resume --strict");
        for command in [
            "tamadactl backups stanza --new main-2 --force",
            "echo secret | tamadactl password rotate replication --stdin",
            "tamadactl switchover --force --scheduled 2099-01-01T00:00+01:00",
            "tamadactl flush main switchover",
        ] {
            changes_once(&hosts, command);
        }
        changes_once(&hosts, "tamadactl member remove db2 --force");
    });
}
