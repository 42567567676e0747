//! A reload names the settings that need a restart of the agent, and leaves them as they are.

use tamada_config::check_running;
use tamada_model::Document;

use crate::fixture::{TempDir, checked, with};

#[test]
fn a_reload_applies_the_rest_and_names_what_it_cannot() {
    let started = checked(&with(""));
    let text = with("log: {level: DEBUG}\n").replace("name: a", "name: b").replace("/data", "/other");
    let local = TempDir::new().load(&text.replace("e2:2379'", "e3:2379', username: u"));
    let reloaded = check_running(&local, &Document::new(), &started.start_values).unwrap();
    let named: Vec<_> = reloaded.warnings.iter().filter_map(|line| line.split_once(" has changed")).collect();
    let named: Vec<_> = named.into_iter().map(|(key, _)| key).collect();
    assert_eq!(named, ["name", "etcd3.hosts", "etcd3.username", "postgresql.data_dir"]);
    assert_eq!((&reloaded.me, &reloaded.postgres, &reloaded.dcs), (&started.me, &started.postgres, &started.dcs));
    assert_ne!(reloaded.log, started.log);

    let undone = check_running(&TempDir::new().load(&with("")), &Document::new(), &reloaded.start_values).unwrap();
    assert_eq!(undone.warnings, Vec::<String>::new());
}
