//! `tamada init` as a script runs it: with `--strict --format json`, and more than once.

use serde_json::{Value, json};

use super::hosts::Hosts;
use super::{on_hosts, refused};

/// Also checks `changed` against the files, and `ok` against the exit code.
fn strictly(hosts: &Hosts, command: &str) -> Value {
    let files = || hosts.succeeds(0, "find . -type f -exec cksum {} + | sort");
    let before = files();
    let output = hosts.run(0, &format!("{command} --strict --format json 2>/dev/null"));
    let reply: Value = serde_json::from_str(output.as_ref().unwrap_or_else(|text| text)).unwrap();
    assert_eq!(reply["changed"], files() != before, "{command}: {reply}");
    assert!(reply["ok"] == output.is_ok() && reply["error"].is_string() == output.is_err(), "{command}: {reply}");
    reply
}

#[test]
fn a_repeated_command_succeeds_and_changes_nothing() {
    on_hosts(1, |hosts| {
        let changes = |command: &str, expected: &[bool]| {
            for expected in expected {
                let reply = strictly(&hosts, command);
                assert!(reply["ok"] == true && reply["changed"] == *expected, "{command}: {reply}");
            }
        };
        let twice = |command: &str| changes(command, &[true, false]);
        let init = "tamada init --name main db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3";
        twice(init);
        refused(&hosts, init, "main/ca/ca.key already exists");
        twice(&hosts.install_command(0, "main/db1"));
        for command in [
            "add main db3=10.0.0.4 --site x=db3",
            "add main db4=10.0.0.4 --forget db3",
            "client main app1=10.0.0.5 --pooler",
            "client main app2=10.0.0.6",
            "renew main",
            "--name citus a b c --citus-group 0=a,b,c",
            "add citus d --citus-group 1=d",
        ] {
            twice(&format!("tamada init {command}"));
        }
        twice(&hosts.install_command(0, "main-renewed/db1"));
        changes("tamada init client main app1", &[false]);
        changes("tamada init uninstall --config-dir $PWD/none", &[false]);
        changes(init, &[false]);
        assert_eq!(strictly(&hosts, &format!("{init} --async"))["ok"], false);

        twice("tamada init replace main db2=10.0.0.12");
        twice("tamada init forget main db4 app2 witness");
        let host = |name, address, kind| json!({"name": name, "address": address, "kind": kind});
        assert_eq!(
            strictly(&hosts, "tamada init show main")["hosts"],
            json!([
                host("db1", "10.0.0.1", "database"),
                host("db2", "10.0.0.12", "database"),
                host("app1", "10.0.0.5", "pooler")
            ])
        );
        hosts.succeeds(0, "cp main/db2/host.key main-renewed/db1");
        for command in
            [init, "tamada init renew main", "tamada init forget main db1 db2", "tamada init add main --wrong"]
        {
            assert_eq!(strictly(&hosts, command)["ok"], false, "{command}");
        }
        twice(&format!("{init} --backup-repo /mnt/backup --restore"));
    });
}
