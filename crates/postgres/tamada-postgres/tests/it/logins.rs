//! The login check tells a server that admits no client from an obstacle that no failover cures.

use std::fs;
use std::time::Duration;

use tamada_model::*;
use tamada_postgres::{DatabaseDuty, ProbeOptions};

use crate::node::{Node, TIMEOUT, until_suspended};

/// Unlike [`Node::probe`], this accepts a monitoring query that fails.
async fn probe(node: &Node) -> PostgresFacts {
    tokio::time::sleep(Duration::from_millis(200)).await;
    node.postgres.probe(ProbeOptions { leader_timeline: None, timeout: Duration::from_secs(2) }).await
}

/// Waits for the obstacle, and fails if the server is blamed meanwhile.
async fn expect(node: &Node, obstacle: Option<LoginObstacle>) {
    let found = async {
        while node.postgres.stalls().login_obstacle(true).await.map(|(found, _)| found) != obstacle {
            assert_eq!(fault(&probe(node).await), None);
        }
    };
    tokio::time::timeout(TIMEOUT, found).await.unwrap_or_else(|_| panic!("no {obstacle:?}"));
}

fn fault(facts: &PostgresFacts) -> Option<String> {
    facts.overdue.iter().find(|check| check.awaited.may_replicate()).map(|check| check.awaited.to_string())
}

#[tokio::test]
async fn only_a_fault_of_the_whole_server_is_a_stall() {
    let node = Node::primary("a").await;
    node.sql("create database app").await;
    let session = node.connect_to("app").await;
    node.until("the agent has logged in", |facts| facts.logged_in_at.is_some()).await;
    let preload =
        |of: &str| [format!("alter {of} set session_preload_libraries = absent"), format!("alter {of} reset all")];
    for (obstacle, [cause, cure]) in [
        (LoginObstacle::Lock, ["begin; lock pg_authid".into(), "commit".into()]),
        (LoginObstacle::NotAdmitted, ["nologin", "login"].map(|it| format!("alter role postgres {it}"))),
        (LoginObstacle::Database, [false, true].map(|it| format!("alter database postgres allow_connections {it}"))),
        (LoginObstacle::Other, preload("database postgres")),
        (LoginObstacle::Other, preload("role postgres")),
    ] {
        session.simple_query(&cause).await.unwrap();
        expect(&node, Some(obstacle)).await;
        session.simple_query(&cure).await.unwrap();
        expect(&node, None).await;
    }
    let [cause, cure] = preload("role all");
    session.simple_query(&cause).await.unwrap();
    node.postgres.stalls().login_obstacle(true).await;
    node.until("it is reported", |facts| fault(facts).is_some_and(|text| text.contains("\"absent\""))).await;
    session.simple_query(&cure).await.unwrap();
    node.until("it has ended", |facts| fault(facts).is_none() && facts.logged_in_at.is_some()).await;

    // The agent cannot try the other database, which still serves its clients.
    fs::write(node.config.data_dir.join("pg_hba.conf"), "host app postgres all reject\nhost all all all md5\n")
        .unwrap();
    session.simple_query("select pg_reload_conf()").await.unwrap();
    session.simple_query(&preload("database postgres")[0]).await.unwrap();
    expect(&node, Some(LoginObstacle::Other)).await;
}

/// Waits until a check has begun and ended, which the start of the next one shows.
async fn check_databases(node: &Node) -> PostgresFacts {
    let checked = async {
        for _ in 0..2 {
            let before = Some(probe(node).await.observed_at);
            while probe(node).await.logged_in_at < before {
                node.postgres.stalls().login_obstacle(true).await;
            }
        }
    };
    tokio::time::timeout(TIMEOUT, checked).await.expect("the checks pass");
    probe(node).await
}

async fn with_application(node: &Node) -> (Option<u32>, std::path::PathBuf) {
    node.sql("create database app").await;
    node.connect_to("app").await.batch_execute("create table t (n int)").await.unwrap();
    let oid = node.sql("select oid from pg_database where datname = 'app'").await.unwrap();
    node.postgres.stalls().set_database_duty(DatabaseDuty::Leader { intact: None });
    (oid.parse().ok(), node.config.data_dir.join("base").join(oid))
}

#[tokio::test]
async fn a_damaged_database_is_a_stall_only_while_a_standby_admits_it() {
    let node = Node::primary("a").await;
    let (app, directory) = with_application(&node).await;
    let stalls = node.postgres.stalls();
    let finds = async |wanted: DatabaseLogins| {
        let found = async {
            while probe(&node).await.databases != wanted {
                stalls.login_obstacle(true).await;
            }
        };
        tokio::time::timeout(TIMEOUT, found).await.unwrap_or_else(|_| panic!("no {wanted:?}"));
    };
    let aside = node.dir().join("aside");
    for lost in [directory.join("pg_filenode.map"), directory.join("PG_VERSION"), directory.clone()] {
        fs::rename(&lost, &aside).unwrap();
        finds(DatabaseLogins { damaged: app, intact: None }).await;
        let survey = node.postgres.surveyor().survey(&Default::default(), &Default::default()).await.unwrap();
        let codes = Vec::from_iter(survey.unmet().map(|unmet| unmet.code));
        assert_eq!((codes, &survey.incomplete), (vec![Code::DataDamaged], &None), "{lost:?}");
        fs::rename(&aside, &lost).unwrap();
        finds(DatabaseLogins::default()).await;
    }
    stalls.set_database_duty(DatabaseDuty::Standby { suspect: app });
    finds(DatabaseLogins { damaged: None, intact: app }).await;
    fs::rename(&directory, &aside).unwrap();
    finds(DatabaseLogins { damaged: app, intact: None }).await;
    assert_eq!(probe(&node).await.logged_in_at, None, "this standby is no successor");

    stalls.set_database_duty(DatabaseDuty::Leader { intact: app });
    let is_stall = |text: String| text.starts_with("every login to a database in use fails");
    node.until("it is a stall", |facts| fault(facts).is_some_and(is_stall)).await;
    stalls.set_database_duty(DatabaseDuty::Leader { intact: None });
    assert_eq!(fault(&probe(&node).await), None);
}

#[tokio::test]
#[ignore = "make test-all"]
async fn what_the_operator_does_to_a_database_is_no_damage_and_is_not_blocked() {
    let node = Node::primary("a").await;
    with_application(&node).await;
    let (admin, app) = (node.connect().await, node.connect_to("app").await);
    let sessions =
        "select count(*) from pg_stat_activity where application_name like '%login check' and datname = 'app'";
    let is_harmless = async |cause: &str| {
        let facts = check_databases(&node).await;
        assert_eq!((facts.databases, fault(&facts)), (DatabaseLogins::default(), None), "{cause}");
        assert!(facts.logged_in_at.is_some(), "{cause}");
        let has_left = async { while node.sql(sessions).await.unwrap() != "0" {} };
        tokio::time::timeout(TIMEOUT, has_left).await.expect(cause);
    };
    let alter = |change: &str| format!("alter database app {change}");
    let mut causes = vec![
        (&admin, ["connection limit 0", "connection limit -1"].map(alter)),
        (&admin, ["allow_connections false", "allow_connections true"].map(alter)),
        (&admin, ["set session_preload_libraries = absent", "reset all"].map(alter)),
        (&app, ["begin; lock pg_class", "commit"].map(String::from)),
    ];
    if probe(&node).await.probe.live().unwrap().server_version.major() >= PgMajor::of(17) {
        let trigger = "create function refuse() returns event_trigger language plpgsql \
            as $$ begin raise 'closed' using errcode = 'XX001'; end $$; \
            create event trigger refuse on login execute function refuse()";
        causes.push((&app, [trigger, "drop event trigger refuse"].map(String::from)));
    }
    for (session, [cause, cure]) in causes {
        session.simple_query(&cause).await.unwrap();
        is_harmless(&cause).await;
        session.simple_query(&cure).await.unwrap();
    }
    for rule in ["host app all all reject\n", ""] {
        fs::write(node.config.data_dir.join("pg_hba.conf"), format!("{rule}host all all all md5\n")).unwrap();
        admin.simple_query("select pg_reload_conf()").await.unwrap();
        is_harmless(rule).await;
    }

    drop(app);
    let statements = async {
        for _ in 0..10 {
            let copy = ["create database copy template app", "drop database app", "alter database copy rename to app"];
            for statement in copy {
                admin.simple_query(statement).await.unwrap();
            }
            node.connect_to("app").await.batch_execute("insert into t values (1)").await.unwrap();
        }
    };
    let checks = async {
        loop {
            node.postgres.stalls().login_obstacle(true).await;
            assert_eq!(probe(&node).await.databases, DatabaseLogins::default());
        }
    };
    tokio::select! {
        () = statements => {}
        () = checks => {}
    }
}

#[tokio::test]
async fn a_server_that_does_not_answer_leaves_the_login_by_peer() {
    let node = Node::primary("a").await;
    assert!(!node.postgres.needs_peer().await);
    let session = node.connect().await;
    fs::write(node.config.data_dir.join("pg_hba.conf"), "local all all trust\nhost all all all md5\n").unwrap();
    session.simple_query("alter role postgres password 'chosen'; select pg_reload_conf()").await.unwrap();
    let by_peer = async { while !node.postgres.needs_peer().await {} };
    tokio::time::timeout(TIMEOUT, by_peer).await.expect("the socket admits the agent");

    node.signal(libc::SIGSTOP);
    until_suspended(node.pid()).await;
    let needs_peer = node.postgres.needs_peer().await;
    node.signal(libc::SIGCONT);
    assert!(needs_peer);
}

#[tokio::test]
#[ignore = "make test-all"]
async fn an_ldap_server_that_hangs_is_no_stall() {
    let node = Node::primary("a").await;
    let (ldap, session) = (std::net::TcpListener::bind("127.0.0.1:0").unwrap(), node.connect().await);
    let port = ldap.local_addr().unwrap().port();
    node.until("the agent has logged in", |facts| facts.logged_in_at.is_some()).await;
    let rule = format!("host all all all ldap ldapserver=127.0.0.1 ldapport={port} ldapprefix=\"cn=\"\n");
    fs::write(node.config.data_dir.join("pg_hba.conf"), rule).unwrap();
    session.simple_query("select pg_reload_conf()").await.unwrap();
    expect(&node, Some(LoginObstacle::Authentication)).await;
}

/// Each step of a loop takes a snapshot, so the logins queue for `ProcArrayLock` behind holders that wait for the CPU.
#[tokio::test]
#[ignore = "make test-all"]
async fn procedures_that_compete_for_a_cpu_are_no_stall() {
    use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
    let node =
        Node::primary_with("a", |config, _| drop(config.parameters.insert("max_connections".into(), 100.into())));
    let (node, mut cpus) = (node.await, CpuSet::new());
    cpus.set(sched_getcpu());
    sched_setaffinity(rustix::process::Pid::from_raw(node.pid()), &cpus).unwrap();
    node.until("the agent has logged in", |facts| facts.logged_in_at.is_some()).await;
    let mut sessions = Vec::new();
    for _ in 0..60 {
        sessions.push(node.connect().await);
    }
    let work =
        "do $$ declare stop timestamptz = now() + '30 s'; begin while clock_timestamp() < stop loop end loop; end $$";
    let load = futures_util::future::try_join_all(sessions.iter().map(|session| session.simple_query(work)));
    let checks = async {
        loop {
            node.postgres.stalls().login_obstacle(true).await;
            let overdue = probe(&node).await.overdue;
            assert!(overdue.iter().all(|check| check.waited.as_secs() < 5), "{overdue:?}");
        }
    };
    tokio::select! {
        ended = load => drop(ended.unwrap()),
        () = checks => {}
    }
}

#[tokio::test]
#[ignore = "make test-all"]
async fn logins_that_hang_are_a_stall_only_when_no_session_commits() {
    let node = Node::primary("a").await;
    let session = node.connect().await;
    session.batch_execute("create table t ()").await.unwrap();
    node.until("the agent has logged in", |facts| facts.logged_in_at.is_some()).await;
    // Each new backend opens this cache file.
    let fifo = node.dir().join("fifo");
    assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    fs::rename(&fifo, node.config.data_dir.join("global/pg_internal.init")).unwrap();
    let commits = async {
        loop {
            session.batch_execute("insert into t default values; select pg_sleep(0.1)").await.unwrap();
        }
    };
    tokio::select! {
        () = expect(&node, Some(LoginObstacle::Slow)) => {}
        () = commits => {}
    }
    let reported = async { while fault(&probe(&node).await).is_none() {} };
    tokio::time::timeout(TIMEOUT, reported).await.expect("it is a stall without the commits");
    node.postgres.process().stop_now();
}

/// The library takes `ProcArrayLock` twice. A query that needs no lock computes meanwhile.
#[tokio::test]
#[ignore = "make test-all"]
async fn an_lwlock_deadlock_is_a_stall() {
    let node = Node::primary("a").await;
    let source = "extern char *MainLWLockArray; int LWLockAcquire(void *, int); \
                  __attribute__((constructor)) void hang(void) { for (;;) LWLockAcquire(MainLWLockArray + 4 * 128, 0); }";
    fs::write(node.dir().join("hang.c"), source).unwrap();
    let mut compiler = std::process::Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-o", "hang.so", "hang.c"]).current_dir(node.dir());
    assert!(compiler.status().unwrap().success());
    let (session, load) = (node.connect().await, format!("load '{}/hang.so'", node.dir().display()));
    let computing = node.connect().await;
    tokio::spawn(async move {
        computing.simple_query("select count(*) from (select generate_series(1, 1e12::int8)) n").await
    });
    let is_running =
        "select count(*) from pg_stat_activity where query like 'select count(*) from (%' and backend_xmin is not null";
    let runs = async { while node.sql(is_running).await.unwrap() == "0" {} };
    tokio::time::timeout(TIMEOUT, runs).await.expect("the query runs");
    let has_lasted = |check: &Overdue| check.awaited.may_replicate() && check.waited.as_secs() >= 10;
    let reported = async { while !probe(&node).await.overdue.iter().any(has_lasted) {} };
    tokio::select! {
        ended = session.simple_query(&load) => panic!("{ended:?}"),
        result = tokio::time::timeout(TIMEOUT, reported) => result.unwrap(),
    }
    assert_eq!(fault(&probe(&node).await).unwrap(), "every login hangs inside PostgreSQL");
    node.postgres.process().stop_now();
}
