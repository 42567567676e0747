//! The environment of the programs that the agent runs.

use std::fs;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tamada_backup::*;
use tamada_model::*;
use tamada_postgres::{Callback, CancelToken};
use tamada_testing::wait_until_async;

use crate::node::{Node, PROMOTE, TIMEOUT, document, fast_stop};
use crate::restore::use_repository;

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

/// A process with threads cannot safely change its environment, so the test runs again in a new one.
pub fn run_again(test: &str, variables: &[(&str, &str)]) {
    let mut again = std::process::Command::new(crate::node::THIS_PROGRAM);
    again.arg(test).arg("--exact").envs(variables.iter().copied());
    let output = again.output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("1 passed"), "{report}");
}

#[tokio::test]
async fn scripts_and_postgres_inherit_no_secret_and_no_raised_limit() {
    if std::env::var("BACKUP_PASSWORD").as_deref() != Ok("visible") {
        return run_again("child_environment::scripts_and_postgres_inherit_no_secret_and_no_raised_limit", &VARIABLES);
    }
    let limit_files = |soft| setrlimit(Resource::Nofile, Rlimit { current: Some(soft), ..getrlimit(Resource::Nofile) });
    limit_files(500).unwrap();
    tamada_process::file_limit::remember_file_limit();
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
    node.postgres.callbacks().fire(Callback::OnReload, Role::Replica);
    assert_eq!(node.run(PROMOTE).await, JobEnd::Done);
    assert_eq!(node.run(Job::PostBootstrap).await, JobEnd::Done);
    node.sql(&format!("COPY (SELECT WHERE false) TO PROGRAM '{DUMP} > {}/postgres'", node.dir().display())).await;
    node.run(Job::Stop(fast_stop())).await;

    for program in ["method", "callback", "pre_promote", "post_bootstrap", "before_stop", "postgres"] {
        let file = node.dir().join(program);
        wait_until_async(TIMEOUT, &format!("{program} has run"), async || file.exists().then_some(())).await;
        let environment = fs::read_to_string(file).unwrap();
        assert_eq!(environment.lines().last(), Some("open files: 500"), "{program}");
        for (name, value) in VARIABLES {
            let expected = value == "visible" && !(program == "postgres" && name.starts_with("PATRONI_"));
            assert_eq!(environment.contains(&format!("{name}=")), expected, "{name} in {program}");
        }
    }
}

#[tokio::test]
async fn settings_and_variables_for_applications_stop_neither_a_clone_nor_a_backup() {
    let variables = [
        ("PGTARGETSESSIONATTRS", "standby"),
        ("PGBACKREST_SET", "20200101-000000F"),
        ("PGBACKREST_DRY_RUN", "y"),
        ("PGBACKREST_SERVICE_PORT", "1"),
    ];
    if std::env::var_os("PGBACKREST_SERVICE_PORT").is_none() {
        return run_again(
            "child_environment::settings_and_variables_for_applications_stop_neither_a_clone_nor_a_backup",
            &variables,
        );
    }
    let a = Node::primary_with("a", |config, dir| use_repository(config, dir, &dir.join("repo"))).await;
    let _b = Node::standby_of(&a, "b").await;
    let defaults = "CREATE ROLE app; \
        ALTER ROLE postgres SET role = app; \
        ALTER ROLE postgres SET statement_timeout = 1; \
        ALTER DATABASE postgres SET default_transaction_read_only = on; \
        DO $$ DECLARE timeout text; BEGIN \
            FOR timeout IN SELECT name FROM pg_settings WHERE name ~ '^(.*session|transaction|lock)_timeout$' LOOP \
                EXECUTE format('ALTER DATABASE postgres SET %s = 1', timeout); \
            END LOOP; \
        END $$";
    a.connect().await.batch_execute(defaults).await.unwrap();

    let cancel = CancelToken::default();
    a.postgres.pgbackrest().prepare_stanza(None, &[], true, &cancel).await.unwrap();
    a.postgres.pgbackrest().take_backup(&a.postgres, "full", &cancel, &Default::default()).await.unwrap();
    assert_eq!(a.postgres.pgbackrest().catalog(CatalogDepth::BackupsOnly).await.unwrap().backups.len(), 1);
}

#[tokio::test]
async fn a_lock_path_in_the_environment_does_not_open_a_withheld_stanza() {
    if std::env::var_os("PGBACKREST_LOCK_PATH").is_none() {
        let test = "child_environment::a_lock_path_in_the_environment_does_not_open_a_withheld_stanza";
        return run_again(test, &[("PGBACKREST_LOCK_PATH", "/proc/self/cwd/other-locks")]);
    }
    let a = Node::primary_with("a", |config, dir| {
        use_repository(config, dir, &dir.join("repo"));
        let managed = ManagedRepository {
            url: dir.join("repo").display().to_string().parse().unwrap(),
            directory: dir.join("managed"),
            archive_command: String::new(),
            retention_full: 2,
            retention_diff: None,
            has_schedule: false,
            s3_key: None,
            s3_key_secret: None,
            s3_token: None,
            options: Default::default(),
            may_encrypt: true,
            is_clone_source: false,
        };
        let command = format!("pgbackrest --config={} --stanza=test archive-push %p", managed.config_file().display());
        config.parameters.insert("archive_command".into(), command.into());
        let tool = config.pgbackrest.as_mut().unwrap();
        (tool.config, tool.managed) = (Some(managed.config_file()), Some(Box::new(managed)));
    })
    .await;
    a.postgres.pgbackrest().prepare_stanza(None, &[], true, &CancelToken::default()).await.unwrap();
    a.postgres.pgbackrest().withhold_stanza(Some(true)).await.unwrap();
    a.sql("CREATE TABLE t (); SELECT pg_switch_wal()").await;
    let archived = "SELECT archived_count FROM pg_stat_archiver WHERE archived_count + failed_count > 0";
    wait_until_async(TIMEOUT, "the archiver has made an attempt", async || a.sql(archived).await).await;
    assert_eq!(a.sql(archived).await.as_deref(), Some("0"));
    a.postgres.pgbackrest().withhold_stanza(Some(false)).await.unwrap();
    assert_eq!(a.postgres.archive_current_wal().await.unwrap(), JobEnd::Done);
}
