//! The environment of the programs that the agent runs.

use std::fs;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tamada_model::*;
use tamada_postgres::Callback;

use crate::node::{Node, TIMEOUT, document, fast_stop};

const VARIABLES: [(&str, &str); 8] = [
    ("PATRONI_SUPERUSER_PASSWORD", "hidden"),
    ("PATRONI_REPLICATION_SSLPASSWORD", "hidden"),
    ("PATRONI_RESTAPI_KEYFILE_PASSWORD", "hidden"),
    ("PATRONI_CONSUL_TOKEN", "hidden"),
    ("PATRONI_ETCD3_URL", "http://root:hidden@127.0.0.1:2379"),
    ("PATRONI_CONFIGURATION", "{raft: {password: hidden}}"),
    ("PATRONI_SCOPE", "visible"),
    ("BACKUP_PASSWORD", "visible"),
];

const DUMP: &str = "(env; echo open files: $(ulimit -Sn))";

#[tokio::test]
async fn scripts_and_postgres_inherit_no_secret_and_no_raised_limit() {
    if std::env::var("BACKUP_PASSWORD").as_deref() != Ok("visible") {
        // A process with threads cannot safely change its environment, so the test runs again in a new one.
        let output = std::process::Command::new("/proc/self/exe")
            .args(["child_environment::scripts_and_postgres_inherit_no_secret_and_no_raised_limit", "--exact"])
            .envs(VARIABLES)
            .output()
            .unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        return assert!(report.contains("1 passed"), "{report}");
    }
    let limit_files = |soft| setrlimit(Resource::Nofile, Rlimit { current: Some(soft), ..getrlimit(Resource::Nofile) });
    limit_files(500).unwrap();
    tamada_postgres::remember_file_limit();
    limit_files(1000).unwrap();
    let primary = Node::primary("a").await;
    let node = Node::standby_with(&primary, "b", |config, dir| {
        let dump = |name: &str, code: u8| {
            format!("/bin/sh -c 'cd {} && {DUMP} > {name}.new && mv {name}.new {name}; exit {code}'", dir.display())
        };
        config.create_replica_methods = vec!["own".into(), "basebackup".into()];
        config.methods.insert("own".into(), document(json!({"command": dump("method", 1)})));
        config.callbacks.insert("on_reload".into(), dump("callback", 0));
        config.pre_promote = Some(dump("pre_promote", 0));
        config.before_stop = Some(dump("before_stop", 0));
        config.bootstrap.post_bootstrap = Some(dump("post_bootstrap", 0));
    })
    .await;
    node.postgres.fire(Callback::OnReload, Role::Replica);
    assert_eq!(node.run(Job::Promote { wait: TIMEOUT }).await, JobEnd::Done);
    assert_eq!(node.run(Job::PostBootstrap).await, JobEnd::Done);
    node.sql(&format!("COPY (SELECT WHERE false) TO PROGRAM '{DUMP} > {}/postgres'", node.dir().display())).await;
    node.run(Job::Stop(fast_stop())).await;

    let started = Instant::now();
    for program in ["method", "callback", "pre_promote", "post_bootstrap", "before_stop", "postgres"] {
        let file = node.dir().join(program);
        while !file.exists() {
            assert!(started.elapsed() < TIMEOUT, "{program} did not run");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let environment = fs::read_to_string(file).unwrap();
        assert_eq!(environment.lines().last(), Some("open files: 500"), "{program}");
        for (name, value) in VARIABLES {
            let expected = value == "visible" && !(program == "postgres" && name.starts_with("PATRONI_"));
            assert_eq!(environment.contains(&format!("{name}=")), expected, "{name} in {program}");
        }
    }
}
