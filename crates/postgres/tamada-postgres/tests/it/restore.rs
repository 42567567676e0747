//! Point-in-time recovery from a real pgBackRest repository.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tamada_backup::*;
use tamada_model::*;
use tamada_pg_client::pooler::PoolerAccess;
use tamada_postgres::{JobHandle, PgError, Postgres};

use crate::node::{Node, PROMOTE, TIMEOUT, credentials, document, fast_stop};

/// The name of the configuration file needs quoting for the shell and for `restore_command`.
pub fn use_repository(config: &mut PostgresConfig, dir: &Path, repository: &Path) {
    let (file, dir, repository) = (dir.join("back rest %f.conf"), dir.display(), repository.display());
    let text = format!(
        "[global]\nrepo1-path={repository}\nrepo1-bundle=y\ncompress-type=lz4\nstart-fast=y\nlog-level-file=off\n\
         lock-path={dir}/lock\nspool-path={dir}/spool\n[test]\npg1-path={dir}/data\npg1-port={}\npg1-user=postgres\n\
         pg1-socket-path={dir}\n",
        config.port
    );
    fs::write(&file, text).unwrap();
    let archive_command = format!("pgbackrest --config=\"{dir}/back rest %%f.conf\" --stanza=test archive-push %p");
    config.parameters.insert("archive_mode".into(), "on".into());
    config.parameters.insert("archive_command".into(), archive_command.into());
    let rules = ["local all all trust", "host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"];
    config.pg_hba = Some(rules.map(str::to_owned).into());
    config.pgbackrest = Some(PgBackRestConfig {
        stanza: "test".into(),
        program: "pgbackrest".into(),
        config: Some(file),
        repo: None,
        managed: None,
        group: None,
    });
}

pub fn pgbackrest(node: &Node, command: &str) {
    let config = node.config.pgbackrest.as_ref().and_then(|tool| tool.config.as_ref()).unwrap();
    let mut pgbackrest = Command::new("pgbackrest");
    pgbackrest.current_dir(node.dir()).arg(format!("--config={}", config.display())).args(["--stanza=test", command]);
    let output = pgbackrest.output().expect("pgbackrest is installed; see make test");
    assert!(output.status.success(), "{output:?}");
}

async fn now(node: &Node) -> Wall {
    let micros = node.sql("SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint").await;
    Wall::from_micros(micros.unwrap().parse().unwrap())
}

pub async fn plan(node: &Node, target: RecoveryTarget) -> RestorePlan {
    let catalog = node.postgres.pgbackrest().catalog(CatalogDepth::WithArchive).await.unwrap();
    catalog.cover(&RestoreRequest { target, set: None, timeline: None }, None, now(node).await).unwrap().plan
}

pub async fn restore(postgres: &Postgres, plan: &RestorePlan) -> Result<JobEnd, PgError> {
    let handle = JobHandle::new(State::Running);
    tokio::time::timeout(TIMEOUT, postgres.restore_to_target(plan, &handle)).await.unwrap()
}

async fn rows(node: &Node) -> String {
    node.sql("SELECT string_agg(n::text, ' ' ORDER BY n) FROM t").await.unwrap()
}

#[tokio::test]
async fn a_cluster_goes_back_in_time_and_forth_again() {
    let mut a = Node::primary_with("a", |config, dir| use_repository(config, dir, &dir.join("repo"))).await;
    let b = Node::with("b", |config, dir| use_repository(config, dir, &a.dir().join("repo"))).await;
    pgbackrest(&a, "stanza-create");
    a.probe().await;
    let without_backup = a.postgres.pgbackrest().catalog(CatalogDepth::BackupsOnly).await.unwrap();
    assert_eq!(without_backup.segment_size.bytes(), 1 << 20);
    pgbackrest(&a, "backup");
    a.sql("CREATE TABLE t AS SELECT 1 AS n FROM pg_sleep(1)").await;
    let first = now(&a).await;
    a.sql("INSERT INTO t VALUES (2)").await;
    let second = now(&a).await;
    a.sql("INSERT INTO t VALUES (3)").await;
    // This switches to the next segment and waits for the archiver.
    pgbackrest(&a, "check");
    let (to_name, to_first) =
        (plan(&a, RecoveryTarget::Name("it's missing".into())).await, plan(&a, RecoveryTarget::Time(first)).await);

    let error = restore(&a.postgres, &to_name).await.unwrap_err().to_string();
    assert!(error.starts_with("the archive ends before the recovery target \"it's missing\""), "{error}");
    assert!(a.config.data_dir.join("global/pg_control").exists());

    // Dropping the job kills pgBackRest, as the death of the agent does.
    let restoring = async {
        while a.config.data_dir.join("global/pg_control").exists() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        end = restore(&a.postgres, &to_first) => panic!("pg_control was never missing: {end:?}"),
        () = restoring => {}
    }
    a.postgres = a.restarted_agent().await;
    assert_eq!(restore(&a.postgres, &to_first).await.unwrap(), JobEnd::Done);
    assert_eq!(rows(&a).await, "1");
    assert!(a.postgres.recovery_point().await.unwrap().last_commit.is_some_and(|commit| commit < first));

    let paused = a.pid();
    a.postgres = a.restarted_agent().await;
    assert_eq!(restore(&a.postgres, &to_first).await.unwrap(), JobEnd::Done);
    assert_eq!(a.pid(), paused, "a server that is paused at the target is kept");
    assert_eq!(a.run(PROMOTE).await, JobEnd::Done);
    a.until("it is a primary", Node::is_primary).await;
    assert!(!(a.read("postgresql.conf") + &a.read("postgresql.auto.conf")).contains("\nrecovery_target"));
    a.sql("INSERT INTO t VALUES (4)").await;

    a.make_slot(&b).await;
    let (upstream, handle) = (a.upstream(), JobHandle::new(State::Stopped));
    let early = b.postgres.restore_as_standby(&to_first, &upstream, &handle).await.unwrap();
    assert!(matches!(&early, JobEnd::Deferred(why) if why.contains("segment of timeline 2")), "{early:?}");
    pgbackrest(&a, "check");
    assert_eq!(b.postgres.restore_as_standby(&to_first, &upstream, &handle).await.unwrap(), JobEnd::Done);
    a.sql("INSERT INTO t VALUES (5)").await;
    b.replays_all_of(&a).await;
    assert_eq!(rows(&b).await, "1 4 5");

    let to_second = plan(&a, RecoveryTarget::Time(second)).await;
    assert_eq!(to_second.timeline, Timeline::FIRST, "the first restore has abandoned that time");
    assert_eq!(restore(&b.postgres, &to_second).await.unwrap(), JobEnd::Done);
    assert_eq!(rows(&b).await, "1 2");
}

/// The first column of the first row, or the server's refusal.
async fn query_as(node: &Node, login: &Credentials, sql: &str) -> Result<String, String> {
    let mut config = tokio_postgres::Config::new();
    config.host("127.0.0.1").port(node.config.port).dbname("postgres").user(login.username.as_ref().unwrap());
    config.password(login.password.as_ref().unwrap().expose());
    let (client, connection) = config.connect(tokio_postgres::NoTls).await.map_err(|error| format!("{error:?}"))?;
    tokio::spawn(connection);
    let first = client.simple_query(sql).await.unwrap().into_iter().find_map(|message| match message {
        tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    });
    Ok(first.unwrap_or_default())
}

pub async fn as_superuser(node: &Node, sql: &str) -> Result<String, String> {
    query_as(node, &node.config.superuser, sql).await
}

#[tokio::test]
async fn a_recovery_to_data_with_other_roles_sets_the_agents_own() {
    let mut a = Node::primary_with("a", |config, dir| use_repository(config, dir, &dir.join("repo"))).await;
    a.sql(
        "COMMENT ON ROLE postgres IS NULL; REVOKE CONNECT ON DATABASE postgres FROM PUBLIC; \
         CREATE ROLE tamada_superuser SUPERUSER LOGIN PASSWORD 'secret of tamada_superuser'; \
         ALTER ROLE replicator NOREPLICATION CONNECTION LIMIT 0 VALID UNTIL '2000-01-01'",
    )
    .await;
    let give_pooler = async |a: &Node, password: &str| {
        let passwords = [("app1".to_owned(), Secret::new(password))].into();
        let mut access = PoolerAccess::new(Arc::new(a.postgres.clone()));
        access.converge_roles(&passwords).await.unwrap();
        access.provide_function().await.unwrap();
        Credentials { password: Some(Secret::new(password)), ..credentials("tamada_pooler_app1") }
    };
    let former_pooler = give_pooler(&a, "from the former key").await;
    pgbackrest(&a, "stanza-create");
    // As before an adoption on Debian, the backup has no configuration.
    for name in ["postgresql.base.conf", "postgresql.base.conf.backup"] {
        fs::rename(a.config.data_dir.join(name), a.dir().join(name)).unwrap();
    }
    pgbackrest(&a, "backup");
    fs::write(a.config.data_dir.join("postgresql.base.conf"), "work_mem = 5MB\n").unwrap();
    let before = now(&a).await;
    a.sql("CREATE TABLE t AS SELECT 1 AS n").await;
    let after = now(&a).await;
    // The paused server starts from this checkpoint, and so replays no commit.
    a.sql("CHECKPOINT").await;
    a.sql("SELECT pg_create_restore_point('then')").await;
    pgbackrest(&a, "check");
    let plan = plan(&a, RecoveryTarget::Name("then".into())).await;

    let rotated_away = a.config.replication.clone();
    a.config.replication.former_passwords =
        a.config.replication.password.replace(Secret::new("new")).into_iter().collect();
    (a.config.superuser, a.config.rewind) = (credentials("agent"), Some(credentials("rewinder")));
    a.config.pg_hba = Some(vec!["host all,replication all 127.0.0.1/32 scram-sha-256".into()]);
    let job = |job| Job::Pitr(Box::new(job));
    let restore = job(PitrJob::Restore { plan, last_timeline: Timeline::new(101).unwrap() });
    let assert_closed = async |a: &Node| {
        for login in [&rotated_away, &credentials("tamada_superuser")] {
            assert!(query_as(a, login, "").await.is_err(), "{:?} is open", login.username);
        }
    };
    // Each step has a new agent.
    for step in [restore.clone(), restore, PROMOTE, job(PitrJob::Finish)] {
        a.postgres = a.restarted_agent().await;
        assert_eq!(a.run(step).await, JobEnd::Done);
        assert!(a.probe().await.probe.live().is_some());
        assert_closed(&a).await;
    }

    // The files' header names tamadactl.
    assert!(!(a.read("pg_hba.conf") + &a.read("pg_ident.conf")).replace("tamadactl", "").contains("tamada"));
    assert!(query_as(&a, &former_pooler, "").await.is_err());
    query_as(&a, &give_pooler(&a, "from the present key").await, "").await.unwrap();
    let facts = "SELECT current_setting('is_superuser') || current_setting('work_mem') || n FROM t";
    assert_eq!(as_superuser(&a, facts).await.unwrap(), "on5MB1");
    let is_replicator = "SELECT rolreplication FROM pg_roles WHERE rolname = user";
    assert_eq!(query_as(&a, &a.config.replication, is_replicator).await.unwrap(), "t");
    query_as(&a, &credentials("rewinder"), "SELECT pg_read_binary_file('PG_VERSION')").await.unwrap();
    assert_eq!(rows(&a).await, "1", "a superuser that was never an agent's keeps its password");
    let (.., reason) =
        a.postgres.histories().history_file(Timeline::new(102).unwrap()).await.unwrap().lines.pop().unwrap();
    let last_commit = Recovered::split(&reason).1.and_then(|recovered| recovered.last_commit);
    assert!(last_commit.is_some_and(|at| (before.utc()..after.utc()).contains(&at)), "{reason}");
}

#[tokio::test]
async fn a_clone_without_a_leader_gets_the_agents_roles_when_it_is_promoted() {
    let source = Node::primary("a").await;
    source.run(Job::Stop(fast_stop())).await;
    let node = Node::with("b", |config, _| {
        let command = format!("cp -a {}/. {}", source.config.data_dir.display(), config.data_dir.display());
        let method = json!({"command": command, "no_params": true, "no_leader": true});
        config.create_replica_methods = vec!["backup".into()];
        config.methods.insert("backup".into(), document(method));
        config.superuser.password = Some(Secret::new("a new one"));
        config.pg_hba = Some(vec!["host all,replication all 127.0.0.1/32 scram-sha-256".into()]);
    })
    .await;
    assert_eq!(
        node.run(Job::Reinitialize {
            source: CloneSource::WithoutLeader,
            then_follow: Upstream::None,
            only_basebackup: false,
            old_data: OldData::Remove
        })
        .await,
        JobEnd::Done
    );
    node.until("the agent logs in to the standby", |facts| facts.probe.live().is_some()).await;
    assert_eq!(node.run(PROMOTE).await, JobEnd::Done);
    node.postgres.set_role(Role::Primary);
    node.until("the roles are set", |_| !node.postgres.has_restored_roles()).await;
    assert_eq!(as_superuser(&node, "SHOW is_superuser").await.unwrap(), "on");
    assert!(query_as(&node, &source.config.superuser, "").await.is_err());
    assert!(!node.read("pg_hba.conf").contains("tamada_restored"));
}

#[tokio::test]
async fn a_restored_server_that_refuses_the_agent_ends_the_recovery() {
    let a = Node::primary_with("a", |config, dir| use_repository(config, dir, &dir.join("repo"))).await;
    pgbackrest(&a, "stanza-create");
    pgbackrest(&a, "backup");
    let client = a.connect().await;
    let to = plan(&a, RecoveryTarget::Name("closed".into())).await;
    let statements =
        ["ALTER ROLE postgres NOLOGIN", "SELECT pg_create_restore_point('closed')", "ALTER ROLE postgres LOGIN"];
    for statement in statements {
        client.simple_query(statement).await.unwrap();
    }
    pgbackrest(&a, "check");
    let error = restore(&a.postgres, &to).await.unwrap_err().to_string();
    assert!(
        error.contains("cannot log in to the restored data") && error.contains("not permitted to log in"),
        "{error}"
    );
}

#[tokio::test]
async fn a_timeline_whose_history_file_is_not_archived_is_restored() {
    let a = Node::primary_with("a", |config, dir| use_repository(config, dir, &dir.join("repo"))).await;
    let b = Node::with("b", |config, dir| use_repository(config, dir, &a.dir().join("repo"))).await;
    let next_timeline = async || {
        a.run(Job::Stop(fast_stop())).await;
        a.run(Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None }).await;
        assert_eq!(a.run(PROMOTE).await, JobEnd::Done);
    };
    let restore_point = async |name: &str, row: u32| {
        a.sql(&format!("INSERT INTO t VALUES ({row})")).await;
        a.sql(&format!("SELECT pg_create_restore_point('{name}')")).await;
        pgbackrest(&a, "check");
    };
    pgbackrest(&a, "stanza-create");
    a.sql("CREATE TABLE t (n int)").await;
    pgbackrest(&a, "backup");
    next_timeline().await;
    restore_point("first", 1).await;
    let to_first = plan(&a, RecoveryTarget::Name("first".into())).await;
    pgbackrest(&a, "backup");
    restore_point("second", 2).await;
    let archive = a.dir().join("repo/archive/test").join(format!("{}-1", a.read("PG_VERSION").trim()));
    fs::remove_file(archive.join("00000002.history")).unwrap();

    // The backup is on that timeline, and b has no copy of the file either.
    let to_second = plan(&a, RecoveryTarget::Name("second".into())).await;
    assert_eq!(restore(&b.postgres, &to_second).await.unwrap(), JobEnd::Done);
    assert_eq!(rows(&b).await, "1 2");

    // The backup is on timeline 1, and only the file of timeline 3 says where timeline 2 began.
    next_timeline().await;
    pgbackrest(&a, "check");
    assert_eq!(restore(&b.postgres, &to_first).await.unwrap(), JobEnd::Done);
    assert_eq!(rows(&b).await, "1");
}

#[tokio::test]
async fn a_time_before_a_command_on_a_database_or_tablespace_undoes_it() {
    let a = Node::primary_with("a", |config, dir| use_repository(config, dir, &dir.join("repo"))).await;
    let create_tablespace = async |name: &str| {
        fs::create_dir(a.dir().join(name)).unwrap();
        a.sql(&format!("CREATE TABLESPACE {name} LOCATION '{}'", a.dir().join(name).display())).await;
    };
    pgbackrest(&a, "stanza-create");
    a.sql("CREATE DATABASE shop").await;
    create_tablespace("dropped").await;
    pgbackrest(&a, "backup");
    a.sql("SELECT pg_sleep(1)").await;
    let without_commit = now(&a).await;
    a.sql("DROP TABLESPACE dropped").await;
    a.sql("CREATE TABLE t AS SELECT 1 AS n").await;
    // The last commit is two segments before the drop.
    for _ in 0..2 {
        a.sql("SELECT pg_switch_wal() FROM pg_logical_emit_message(false, 'test', '')").await;
    }
    let before_drop = now(&a).await;
    a.sql("DROP DATABASE shop").await;
    let before_create = now(&a).await;
    create_tablespace("created").await;
    pgbackrest(&a, "check");

    let mut plans = Vec::new();
    for time in [before_create, before_drop, without_commit] {
        plans.push(plan(&a, RecoveryTarget::Time(time)).await);
    }
    let links = || fs::read_dir(a.config.data_dir.join("pg_tblspc")).unwrap().count();
    assert_eq!(restore(&a.postgres, &plans[0]).await.unwrap(), JobEnd::Done);
    assert_eq!((links(), a.sql("SELECT count(*) FROM pg_database").await.as_deref()), (0, Some("3")));
    assert_eq!(restore(&a.postgres, &plans[1]).await.unwrap(), JobEnd::Done);
    a.connect_to("shop").await.simple_query("TABLE pg_class").await.unwrap();
    assert_eq!(rows(&a).await, "1");
    assert_eq!(restore(&a.postgres, &plans[2]).await.unwrap(), JobEnd::Done);
    assert_eq!(links(), 1);
}

#[tokio::test]
#[ignore = "make test-all"]
async fn the_catalog_and_the_plans_agree_with_a_restore_of_each_backup() {
    let a = Node::primary_with("a", |config, dir| use_repository(config, dir, &dir.join("repo"))).await;
    pgbackrest(&a, "stanza-create");
    a.probe().await;
    (0..2).for_each(|_| pgbackrest(&a, "backup"));
    let catalog = async || a.postgres.pgbackrest().catalog(CatalogDepth::WithArchive).await.unwrap();
    let [full, incr]: [Backup; 2] = catalog().await.backups.try_into().unwrap();
    let target = RecoveryTarget::Lsn(incr.stop_lsn);
    let succeeds = |script: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(a.dir().join("repo/backup"));
        shell.env("F", format!("test/{}", full.label)).env("I", format!("test/{}", incr.label));
        shell.output().unwrap().status.success()
    };
    assert!(succeeds("cp -a test ../../saved"));
    for (accident, expected) in [
        ("echo > $I/backup.manifest", [true, true]),
        ("truncate -s 9000 $I/backup.manifest*", [true, false]),
        ("truncate -s 9000 $F/backup.manifest*", [false, true]),
        ("rm $F/backup.manifest*", [false, true]),
        ("rm -r $F/bundle $F/pg_data", [false, false]),
        ("rm -r $F", [false, false]),
        ("rm -r $I", [true, false]),
        ("true", [true, true]),
    ] {
        assert!(succeeds(&format!("rm -r test; cp -a ../../saved test; {accident}")));
        let catalog = catalog().await;
        for (backup, expected) in catalog.backups.iter().zip(expected) {
            let answer = catalog.restorability(backup);
            assert_eq!([answer == Restorability::Yes, !answer.is_no()], [expected; 2], "{accident}: {answer:?}");
            let restore = format!(
                "cd ../..; rm -rf trial; mkdir trial; pgbackrest --config=\"$(ls $PWD/back*.conf)\" --stanza=test \
                 --pg1-path=$PWD/trial --set={} restore",
                backup.label
            );
            assert_eq!(succeeds(&restore), expected, "{accident}: {}", backup.label);
        }
        let covered =
            catalog.cover(&RestoreRequest { target: target.clone(), set: None, timeline: None }, None, now(&a).await);
        let newest = [&full, &incr].into_iter().zip(expected).rfind(|(_, is_good)| *is_good).map(|(it, _)| &it.label);
        assert_eq!(covered.as_ref().ok().map(|it| &it.plan.backup), newest, "{accident}");
        if let Ok(Coverage { plan, .. }) = covered {
            a.postgres.check_restore(&plan, None).await.unwrap();
        }
    }

    // The answer for an older backup is kept while its manifest looks the same, but a plan does not rely on that.
    assert!(succeeds(
        "for f in $F/backup.manifest*; do sed -i s/full/fall/ $f; touch -r ../../saved/${f#test/} $f; done"
    ));
    let of_full = RestorePlan { target, backup: full.label.clone(), timeline: Timeline::FIRST };
    assert_eq!(catalog().await.backups[0].files, BackupFiles::Present);
    let why = a.postgres.check_restore(&of_full, None).await.unwrap_err().to_string();
    assert!(why.contains("invalid checksum"), "{why}");
    assert!(matches!(catalog().await.backups[0].files, BackupFiles::BadManifest(_)));

    assert!(succeeds("chmod 0 $I/backup.manifest*"));
    let catalog = catalog().await;
    assert!(
        matches!(catalog.restorability(&catalog.backups[1]), Restorability::Unknown(why) if why.contains("denied"))
    );
}
