//! The explanation of a running configuration.

use serde_json::{Value, json};
use tamada_config::{Layers, check, check_running, load};
use tamada_model::document::scalar_text;

use crate::fixture::{TempDir, variables};

const FILE: &str = "\
name: a
scope: main
etcd3: {hosts: 'e1:2379', host: 'unused:2379', username: u, password: hush1, pasword: hush2}
restapi: {listen: '0.0.0.0:8008', connect_address: '10.0.0.1:8008', auth: 'admin:hush3'}
bootstrap: {dcs: {ttl: 60, loop_wait: '5', postgresql: {parameters: {work_mem: 1MB}}}}
postgresql:
  listen: 10.0.0.1:5433
  data_dir: /data
  authentication: {replication: {username: replicator, password: hush4}}
  create_replica_methods: [tool]
  tool: {command: 'tool --s3-key hush5 restore', cipher-pass: hush6, url: 's3://me:hush7@bucket'}
  pg_hba: ['host all all all ldap ldapbindpasswd=\"a hush8\"']
  parameters:
    max_connections: 500
    Work_Mem: 8MB
    auto_explain.log_min_duration: 1s
";

fn layers(directory: &TempDir, dynamic: Value) -> Layers {
    let file = directory.file("a.yml", FILE);
    let local = load(Some(&file), variables(&[("HOME", "/home"), ("PATRONI_LOG_LEVEL", "DEBUG")])).unwrap();
    let dynamic = dynamic.as_object().unwrap().clone();
    Layers { checked: check(&local, Some(&dynamic)).unwrap(), local, dynamic }
}

fn lines(directory: &TempDir, layers: &Layers) -> Vec<String> {
    let lines = layers.settings().into_iter().map(|setting| {
        let origin = [Some(setting.origin.layer().to_owned()), setting.origin.source(), setting.note];
        let origin = origin.into_iter().flatten().collect::<Vec<_>>().join(", ");
        directory.strip_path(&format!("{} = {} ({origin})", setting.key, scalar_text(&setting.value)))
    });
    lines.collect()
}

#[test]
fn each_value_names_the_layer_that_decided_it() {
    let directory = TempDir::new();
    let parameters = json!({"work_mem": "4MB", "max_wal_senders": 20});
    let dynamic =
        json!({"ttl": 20, "loop_wait": 5, "master_start_timeout": 9, "postgresql": {"parameters": parameters}});
    let layers = layers(&directory, dynamic);
    let lines = lines(&directory, &layers);
    for expected in [
        "ttl = 20 (dynamic)",
        "loop_wait = 1 (dynamic, adjusted from 5 for loop_wait + 2*retry_timeout <= ttl)",
        "retry_timeout = 9 (default, adjusted from 10 for loop_wait + 2*retry_timeout <= ttl)",
        "master_start_timeout = 9 (dynamic)",
        "log.level = DEBUG (environment, PATRONI_LOG_LEVEL)",
        "postgresql.config_dir = /data (derived, postgresql.data_dir)",
        "postgresql.parameters.port = 5433 (derived, postgresql.listen)",
        "postgresql.parameters.max_connections = 100 (default)",
        "postgresql.parameters.max_wal_senders = 20 (dynamic)",
        "postgresql.parameters.Work_Mem = 8MB (file, a.yml:15, overrides the dynamic configuration)",
        "postgresql.parameters.auto_explain.log_min_duration = 1s (file, a.yml:16)",
        "postgresql.tool.command = tool ******** (file, a.yml:11)",
        "etcd3.password = ******** (file, a.yml:3)",
    ] {
        assert!(lines.iter().any(|line| line == expected), "{expected} is missing from {lines:#?}");
    }
    for absent in ["etcd3.host ", "primary_start_timeout", "raft.", "standby_cluster.", "bootstrap.dcs"] {
        assert!(!lines.iter().any(|line| line.starts_with(absent)), "{absent} is in {lines:#?}");
    }
    let ignored = directory.strip_path(&layers.ignored(json!({"ttl": "30s"}).as_object()).join("\n"));
    assert!(ignored.contains("a.yml:14: postgresql.parameters.max_connections: is ignored here"), "{ignored}");
    assert!(ignored.contains("ttl=30s is not a number of seconds, ignored; the last valid value, 20"), "{ignored}");
    assert!(!(lines.join("\n") + &ignored).contains("hush"), "{lines:#?}");
    let outdated = layers.outdated_bootstrap().unwrap();
    assert!(outdated.contains("configuration in ttl, postgresql.parameters.work_mem;"), "{outdated}");
}

#[test]
fn a_parameter_that_the_agent_manages_is_not_shown_as_configured() {
    for (is_managed, value, expected) in [
        (false, Some("fixed"), "fixed (dynamic)"),
        (true, None, "(set by the agent) (derived, manage_synchronized_standby_slots, applies"),
        (true, Some("fixed"), "(set by the agent) (derived, manage_synchronized_standby_slots, overrides"),
    ] {
        let (directory, parameters) = (TempDir::new(), json!({"synchronized_standby_slots": value}));
        let dynamic = json!({
            "synchronous_mode": true,
            "manage_synchronized_standby_slots": is_managed,
            "postgresql": {"parameters": parameters},
        });
        let lines = lines(&directory, &layers(&directory, dynamic));
        let expected = format!("postgresql.parameters.synchronized_standby_slots = {expected}");
        assert!(lines.iter().any(|line| line.starts_with(&expected)), "{expected} is missing from {lines:#?}");
    }
}

#[test]
fn a_value_that_needs_an_agent_restart_is_shown_as_it_runs() {
    let directory = TempDir::new();
    let Layers { local, dynamic, checked } = layers(&directory, json!({}));
    directory.file("a.yml", &FILE.replace("/data", "/other"));
    let local = local.reload().unwrap().unwrap();
    let layers = Layers { checked: check_running(&local, &dynamic, &checked.start_values).unwrap(), local, dynamic };
    let expected = "postgresql.data_dir = /data (start, has changed since; restart the agent to apply that)";
    assert!(lines(&directory, &layers).contains(&expected.to_owned()));
    assert!(layers.ignored(None).iter().any(|line| line.starts_with("postgresql.data_dir has changed")));
}
