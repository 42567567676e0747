//! The jobs and tasks of a major upgrade, in the order in which the core runs them.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tamada_model::*;
use tamada_pg_client::pooler::{LOOKUP_FUNCTION, PoolerAccess};
use tamada_postgres::{FetchError, JobHandle, Postgres, ProbeOptions};

use crate::node::{Node, PROMOTE, TIMEOUT, credentials, fast_stop};

fn plan(from: u32) -> UpgradePlan {
    let options = UpgradeOptions { update_extensions: true, ..UpgradeOptions::default() };
    UpgradePlan { id: 1, from: PgMajor::of(from), to: PgMajor::of(18), options }
}

fn bin_dir() -> Option<PathBuf> {
    Some(Path::new(&tamada_testing::majors()?).join("{major}/bin"))
}

/// It has a tablespace and a separate `pg_wal`, and admits no connection by socket.
async fn leader(plan: UpgradePlan, change: impl FnOnce(&mut PostgresConfig, &Path)) -> Option<Node> {
    let bin_dir = bin_dir()?;
    let node = Node::with("a", |config, dir| {
        (config.bin_dir, config.bootstrap.major) = (bin_dir, Some(plan.from));
        config.bootstrap.initdb = json!(["no-sync", {"waldir": dir.join("wal")}, {"wal-segsize": "4"}]);
        config.pg_hba = Some(config.bootstrap.pg_hba.clone());
        config.parameters.insert("shared_preload_libraries".into(), "pg_stat_statements".into());
        config.parameters.insert("wal_level".into(), "logical".into());
        change(config, dir);
    })
    .await;
    node.bootstrap().await;
    fs::create_dir(node.dir().join("space")).unwrap();
    node.sql(&format!("CREATE TABLESPACE space LOCATION '{}/space'", node.dir().display())).await;
    node.sql("ALTER SYSTEM SET work_mem = '5MB'").await;
    node.sql(
        "CREATE TABLE t (n int PRIMARY KEY) TABLESPACE space; INSERT INTO t SELECT generate_series(1, 1000);
         CREATE UNLOGGED TABLE u WITH (autovacuum_enabled = off) AS TABLE t;
         CREATE EXTENSION pg_stat_statements; SELECT lo_create(1);
         CREATE UNLOGGED TABLE empty (n serial); CREATE UNLOGGED SEQUENCE w",
    )
    .await;
    Some(node)
}

/// It has no `bootstrap.major_version`, so it starts with the newest programs.
async fn standby(leader: &Node, name: &str) -> Node {
    let node = Node::standby_with(leader, name, |config, dir| {
        let mapping = format!("{}/space={}/space", leader.dir().display(), dir.display());
        (config.bin_dir, config.config_dir) = (leader.config.bin_dir.clone(), dir.join("etc"));
        config.parameters.insert("wal_level".into(), "logical".into());
        config.basebackup =
            json!([{"checkpoint": "fast"}, "no-sync", {"tablespace-mapping": mapping}, {"waldir": dir.join("wal")}]);
    })
    .await;
    let source = leader.postgres.clone();
    node.postgres.upgrade().set_manifest_source(Box::new(move |_, offset| {
        let source = source.clone();
        Box::pin(async move {
            source
                .upgrade()
                .manifest_chunk(offset)
                .await
                .map(Into::into)
                .map_err(|error| FetchError::Refused(error.to_string()))
        })
    }));
    node
}

async fn task(node: &Node, task: UpgradeTask) -> Result<UpgradeCheck, String> {
    node.postgres.run_upgrade_task(&task, &JobHandle::new(State::Running)).await.map_err(|error| error.with_causes())
}

async fn check(node: &Node, plan: UpgradePlan) -> Result<UpgradeCheck, String> {
    task(node, UpgradeTask::Check { plan, is_leader: node.postgres.role().is_primary() }).await
}

async fn job(node: &Node, job: UpgradeJob) {
    assert_eq!(Box::pin(node.run(Job::Upgrade(Box::new(job)))).await, JobEnd::Done);
}

async fn follow(node: &Node, upstream: Upstream) -> JobEnd {
    Box::pin(node.run(Job::StartStandby { upstream, role: Role::Replica, timeout: None })).await
}

async fn lead(node: &Node) {
    assert_eq!(follow(node, Upstream::None).await, JobEnd::Done);
    assert_eq!(Box::pin(node.run(PROMOTE)).await, JobEnd::Done);
}

async fn stop(node: &Node) {
    assert!(matches!(Box::pin(node.run(Job::Stop(fast_stop()))).await, JobEnd::Stopped(_)));
}

/// Takes both members to `Built`. Returns the leader's warnings.
async fn build(a: &Node, b: &Node, plan: UpgradePlan) -> Vec<String> {
    b.sql("SELECT pg_wal_replay_pause()").await;
    assert!(Box::pin(check(b, plan)).await.unwrap_err().contains("replay is paused"));
    b.sql("SELECT pg_wal_replay_resume()").await;
    let (of_leader, of_standby) = tokio::join!(check(a, plan), check(b, plan));
    let of_leader = of_leader.unwrap();
    assert!(of_leader.estimate.is_some() && of_standby.unwrap().warnings.is_empty());
    stop(a).await;
    job(a, UpgradeJob::Run { plan }).await;
    b.until("it has replayed all", |facts| facts.probe.live().is_some_and(|live| !live.has_unreplayed_wal())).await;
    stop(b).await;
    let new_system_id = a.probe().await.upgrade.unwrap().new_system_id.unwrap();
    job(b, UpgradeJob::Link { plan, api_url: String::new(), new_system_id }).await;
    of_leader.warnings
}

/// The member runs this version with all rows and settings, and has nothing of another.
async fn assert_only(node: &Node, major: PgMajor) {
    let sql = "SELECT concat_ws(' ', left(current_setting('server_version'), 2), count(*)) FROM t";
    assert_eq!(node.sql(sql).await, Some(format!("{major} 1000")));
    assert!(node.read("postgresql.auto.conf").contains("5MB"));
    assert_eq!(fs::read_link(node.config.data_dir.join("pg_wal")).unwrap(), node.dir().join("wal"));
    let facts = node.probe().await;
    assert!(facts.upgrade.is_none() && facts.pending_restart.is_empty(), "{facts:?}");
    for directory in ["", "wal", "space"] {
        for entry in fs::read_dir(node.dir().join(directory)).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            let is_other = name.starts_with("PG_") && !name.starts_with(&format!("PG_{major}_"));
            assert!(!name.contains("upgrade") && !is_other, "{directory}/{name}");
        }
    }
}

async fn a_reserve_notices_the_removal_of_its_programs(reserve: &Node, major: PgMajor) {
    let (mut config, link) = (reserve.config.clone(), reserve.dir().join("pg_controldata"));
    std::os::unix::fs::symlink(bin_dir::fill(&config.bin_dir, major).join("pg_controldata"), &link).unwrap();
    config.bin_names.insert("pg_controldata".into(), link.display().to_string());
    let (postgres, aside) = (Postgres::open(config).await.unwrap(), link.with_extension("removed"));
    let can_read_control = async || {
        let facts = postgres.probe(ProbeOptions { leader_timeline: None, timeout: TIMEOUT }).await;
        facts.data.present().unwrap().control.is_some()
    };
    assert!(can_read_control().await);
    fs::rename(&link, &aside).unwrap();
    assert!(!can_read_control().await);
    fs::rename(&aside, &link).unwrap();
    assert!(can_read_control().await);
}

async fn upgrade(a: &Node, plan: UpgradePlan) {
    let b = &Box::pin(standby(a, "b")).await;
    Box::pin(build(a, b, plan)).await;
    Box::pin(a_reserve_notices_the_removal_of_its_programs(b, plan.from)).await;
    assert!(matches!(follow(b, a.upstream()).await, JobEnd::Failed(why) if why.contains("upgrade")));
    job(a, UpgradeJob::Exchange).await;
    job(b, UpgradeJob::Exchange).await;
    assert_eq!(Box::pin(a.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None })).await, JobEnd::Done);
    assert_eq!(a.sql("SELECT count(*) FROM u").await.as_deref(), Some("1000"));
    a.make_slot(b).await;
    assert_eq!(follow(b, a.upstream()).await, JobEnd::Done);
    assert_eq!(task(a, UpgradeTask::Finish { plan }).await.unwrap().follow_ups, FollowUps::new());
    a.sql("INSERT INTO u VALUES (1); UPDATE t SET n = -n").await;
    b.replays_all_of(a).await;
    assert_eq!(b.sql("SELECT attname FROM pg_stats WHERE tablename = 't'").await.as_deref(), Some("n"));
    assert_eq!(
        b.sql("SELECT name FROM pg_available_extensions WHERE installed_version <> default_version").await,
        None
    );
    for node in [a, b] {
        task(node, UpgradeTask::Clean).await.unwrap();
        assert_only(node, plan.to).await;
    }
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_leader_and_a_linked_standby_go_from_15_to_18() {
    let Some(a) = Box::pin(leader(plan(15), |_, _| {})).await else { return };
    let mut access = PoolerAccess::new(Arc::new(a.postgres.clone()));
    access.converge_roles(&[("app1".to_owned(), Secret::new("secret"))].into()).await.unwrap();
    access.provide_function().await.unwrap();
    a.sql(AUDIT_FUNCTIONS).await;
    Box::pin(upgrade(&a, plan(15))).await;
    let may_look_up =
        format!("SELECT has_function_privilege('tamada_pooler_app1', '{LOOKUP_FUNCTION}(text)', 'EXECUTE')");
    assert_eq!(a.sql(&may_look_up).await.as_deref(), Some("t"));
    let elsewhere = "SELECT string_agg(tag, ', ') FROM audit WHERE port <> current_setting('port')";
    assert_eq!(a.sql(elsewhere).await, None, "the standby lacks a row that the upgrade's own server has written");
    assert_eq!(a.sql("SELECT evtenabled FROM pg_event_trigger").await.as_deref(), Some("A"));
}

const AUDIT_FUNCTIONS: &str = "CREATE TABLE audit (tag text, port text); \
    CREATE FUNCTION audit() RETURNS event_trigger LANGUAGE plpgsql \
    AS 'BEGIN INSERT INTO public.audit VALUES (tg_tag, current_setting(''port'')); END'; \
    CREATE EVENT TRIGGER audit ON ddl_command_start WHEN TAG IN ('CREATE FUNCTION', 'GRANT') EXECUTE FUNCTION audit(); \
    ALTER EVENT TRIGGER audit ENABLE ALWAYS";

#[tokio::test]
#[ignore = "make test-all"]
async fn an_adopted_server_in_a_long_path_goes_from_17_to_18() {
    let long = |config: &mut PostgresConfig, dir: &Path| {
        config.data_dir = dir.join(["long"; 20].join(" "));
        config.config_dir = config.data_dir.clone();
    };
    let Some(mut a) = Box::pin(leader(plan(17), long)).await else { return };
    a.sql("CREATE USER agent SUPERUSER PASSWORD 'secret of agent'").await;
    a.sql(r#"CREATE DATABASE "a=b 'c'" OWNER agent TABLESPACE space"#).await;
    a.sql("SELECT pg_create_logical_replication_slot('kept', 'pgoutput')").await;
    a.config.superuser = credentials("agent");
    a.postgres = a.restarted_agent().await;
    Box::pin(upgrade(&a, plan(17))).await;
    assert!(a.sql("SELECT 1 FROM pg_replication_slots WHERE slot_name = 'kept'").await.is_some());
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_reserve_returns_to_the_old_version_and_is_cloned() {
    let plan = UpgradePlan { to: PgMajor::of(17), ..plan(15) };
    let Some(mut a) = Box::pin(leader(plan, |_, _| {})).await else { return };
    let b = Box::pin(standby(&a, "b")).await;
    Box::pin(build(&a, &b, plan)).await;
    job(&a, UpgradeJob::Exchange).await;
    a.config.basebackup = json!([{"checkpoint": "fast"}, "no-sync",
        {"tablespace-mapping": format!("{}/space={}/space", b.dir().display(), a.dir().display())}]);
    a.postgres = a.restarted_agent().await;
    lead(&a).await;
    task(&a, UpgradeTask::Finish { plan }).await.unwrap();
    a.sql("DELETE FROM t").await;
    stop(&a).await;
    job(&b, UpgradeJob::Undo).await;
    lead(&b).await;
    b.make_slot(&a).await;
    let source = CloneSource::Member { member: b.member(), is_leader: true };
    let reinitialize =
        Job::Reinitialize { source, then_follow: b.upstream(), only_basebackup: false, old_data: OldData::Remove };
    assert_eq!(a.run(reinitialize).await, JobEnd::Done);
    task(&a, UpgradeTask::Clean).await.unwrap();
    assert_only(&a, plan.from).await;
    assert_only(&b, plan.from).await;
}

/// Dropping the job sends SIGKILL to `pg_upgrade` and leaves its server, as the death of the agent does.
#[tokio::test]
#[ignore = "make test-all"]
async fn a_killed_pg_upgrade_is_undone_by_the_next_agent() {
    let plan = plan(15);
    let Some(mut a) = Box::pin(leader(plan, |_, _| {})).await else { return };
    for sign in ["data/postmaster.pid", "data.upgrade/new/postmaster.pid", "data/global/pg_control.old"] {
        check(&a, plan).await.unwrap();
        stop(&a).await;
        let appears = async {
            while !a.dir().join(sign).exists() {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::select! {
            () = job(&a, UpgradeJob::Run { plan }) => panic!("{sign} did not appear"),
            () = appears => {}
        }
        a.postgres = a.restarted_agent().await;
        let facts = a.probe().await;
        assert_eq!((facts.process, facts.upgrade.unwrap().stage), (Process::Absent, UpgradeStage::Building));
        job(&a, UpgradeJob::Undo).await;
        let directory = |pid| fs::read_link(format!("/proc/{pid}/cwd")).unwrap_or_default();
        assert!(!tamada_process::table::all().iter().any(|it| directory(it.pid).starts_with(a.dir())));
        assert_eq!(a.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None }).await, JobEnd::Done);
        assert_only(&a, plan.from).await;
    }
}

/// The running server reads none of these changes, as long as no probe has made the agent watch its files.
async fn refuses_what_the_next_start_reads(a: &Node, plan: UpgradePlan) {
    crate::tls::certificate(&a.config.data_dir, "server", "localhost");
    let huge = "huge_pages = on\nshared_buffers = 4TB\nssl = on\n";
    for (file, lines, expected) in [
        ("pg_hba.conf", "host replication all all reject\n", "does not admit replicator"),
        ("pg_hba.conf", "host all all all crypt\n", r#"method "crypt" CONTEXT: line 1"#),
        ("postgresql.auto.conf", "jit_provider = adminpack\n", "the parameter jit_provider"),
        ("postgresql.auto.conf", huge, "raise vm.nr_hugepages by"),
    ] {
        let (path, before) = (a.config.data_dir.join(file), a.read(file));
        fs::write(&path, format!("{lines}{before}")).unwrap();
        let error = check(a, plan).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
        fs::write(path, before).unwrap();
    }
}

/// `fails` stands for a function that the new version breaks. Unicode 16 gives U+A7CB a lower case.
const TROUBLES: &str = r"CREATE FUNCTION fails(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql
        AS 'BEGIN RETURN n / (current_setting(''server_version_num'')::int < 180000)::int; END';
    CREATE TABLE broken WITH (autovacuum_enabled = off) AS TABLE t; CREATE INDEX ON broken (fails(n));
    CREATE TABLE people (name text CONSTRAINT named CHECK (lower(name) <> ''), n int CHECK (n > 0));
    CREATE INDEX people_name ON people (lower(name)); INSERT INTO people VALUES (U&'\A7CB', 1);
    CREATE EXTENSION pg_trgm; CREATE INDEX trigrams ON people USING gin (name gin_trgm_ops);
    CREATE STATISTICS pairs ON name, n FROM people;
    CREATE MATERIALIZED VIEW lowered AS SELECT lower(name) FROM people;
    CREATE TABLE parts (name text) PARTITION BY LIST (lower(name)); CREATE TABLE part PARTITION OF parts DEFAULT;
    INSERT INTO parts VALUES ('a');
    CREATE EXTENSION file_fdw; CREATE SERVER files FOREIGN DATA WRAPPER file_fdw;
    CREATE FOREIGN TABLE far (n int) SERVER files OPTIONS (filename 'PG_VERSION');
    CREATE FOREIGN TABLE never_analyzed (n int) SERVER files OPTIONS (filename 'absent');
    ANALYZE people, parts, far; CREATE EXTENSION pg_buffercache;
    CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql
        AS 'BEGIN ASSERT current_query() <> ''ALTER EXTENSION pg_stat_statements UPDATE''; END';
    CREATE EVENT TRIGGER refuse ON ddl_command_start WHEN TAG IN ('ALTER EXTENSION') EXECUTE FUNCTION refuse()";

/// The former standby does the work, and a new agent repeats it: neither has seen `pg_upgrade`.
#[tokio::test]
#[ignore = "make test-all"]
async fn what_an_upgrade_leaves_to_do_is_reported_until_it_is_done() {
    let (plan, steps) = (plan(17), [FollowUp::Statistics, FollowUp::ExtensionUpdates, FollowUp::Rebuilds]);
    let builtin = |config: &mut PostgresConfig, _: &Path| {
        builtin_locale(config);
        config.parameters.insert("output_plugin_libraries".into(), "old_plugin".into());
    };
    let Some(a) = Box::pin(leader(plan, builtin)).await else { return };
    a.sql(TROUBLES).await;
    let mut b = Box::pin(standby(&a, "b")).await;
    Box::pin(refuses_a_plugin_of_the_primary(&a, &b, plan)).await;
    Box::pin(warns_of_an_extension_that_is_not_installed(&a, &b, plan)).await;
    let warnings = Box::pin(build(&a, &b, plan)).await.concat();
    assert!(warnings.contains("CONCURRENTLY public.people_name") && warnings.contains("Unicode"), "{warnings}");
    job(&b, UpgradeJob::Exchange).await;
    lead(&b).await;

    let left = task(&b, UpgradeTask::Finish { plan }).await.unwrap().follow_ups;
    println!("{left:#?}");
    assert!(
        left[&FollowUp::Statistics]
            .ends_with("for public.broken in the database postgres: division by zero (SQLSTATE 22012)")
    );
    let analyzed = "SELECT string_agg(relname, ' ' ORDER BY relname) FROM pg_class WHERE oid >= 16384 \
        AND relkind <> 'i' AND pg_stat_get_analyze_count(oid) > 0 AND oid IN (SELECT starelid FROM pg_statistic)";
    assert_eq!(b.sql(analyzed).await.as_deref(), Some("broken far lowered part parts people t"));
    assert_eq!(b.sql("SELECT statistics_name FROM pg_stats_ext").await.as_deref(), Some("pairs"));
    let outdated =
        "SELECT string_agg(name, ' ') FROM pg_available_extensions WHERE installed_version <> default_version";
    assert_eq!(b.sql(outdated).await.as_deref(), Some("pg_stat_statements"));

    b.sql("ALTER INDEX people_name SET TABLESPACE space").await;
    b.sql("VACUUM FULL lowered").await;
    b.sql("SET default_statistics_target = 10; ANALYZE t").await;
    b.postgres = b.restarted_agent().await;
    assert_eq!(b.postgres.repeat_follow_ups(&steps).await, left);
    let bounds = b.sql("SELECT array_length(histogram_bounds, 1) FROM pg_stats WHERE tablename = 't'").await;
    assert_eq!(bounds.as_deref(), Some("101"), "rough statistics are replaced");
    Box::pin(repeats_no_analyze_that_has_crashed(&mut b)).await;
    b.sql("ALTER MATERIALIZED VIEW lowered SET TABLESPACE space").await;
    let attach = "ALTER TABLE parts DETACH PARTITION part; ALTER TABLE parts ATTACH PARTITION part DEFAULT";
    for (object, cure) in [
        ("public.broken", "ANALYZE broken (n)"),
        ("public.lowered", "DROP FUNCTION fails CASCADE; REFRESH MATERIALIZED VIEW lowered"),
        ("pg_stat_statements", "DROP EVENT TRIGGER refuse"),
        ("public.people_name", "REINDEX INDEX CONCURRENTLY people_name"),
        ("public.trigrams", "REINDEX INDEX trigrams"),
        ("constraint named", "ALTER TABLE people DROP CONSTRAINT named, ADD CHECK (lower(name) <> '')"),
        ("partition public.part", attach),
    ] {
        let left = b.postgres.repeat_follow_ups(&steps).await;
        assert!(left.values().any(|text| text.contains(object)), "{object}: {left:?}");
        b.sql(cure).await;
    }
    assert_eq!(b.postgres.repeat_follow_ups(&steps).await, FollowUps::new());
    assert_eq!(b.sql(outdated).await, None);

    // As after the next upgrade, if another member has made the first attempt.
    b.sql("DELETE FROM pg_statistic WHERE starelid = 't'::regclass").await;
    b.postgres.repeat_follow_ups(&steps).await;
    assert_eq!(b.sql("SELECT attname FROM pg_stats WHERE tablename = 't'").await.as_deref(), Some("n"));
}

/// Unicode 16 makes U+0264 the lower case of U+A7CB, so `twins` then has a duplicate. The event trigger would write to a
/// file of the old version.
const UNIQUE: &str = r"CREATE TABLE users (name text); CREATE UNIQUE INDEX users_name ON users (lower(name));
    INSERT INTO users VALUES (U&'\A7CB');
    CREATE TABLE twins (name text); CREATE UNIQUE INDEX twins_name ON twins (lower(name));
    INSERT INTO twins VALUES (U&'\A7CB'), (U&'\0264');
    CREATE TABLE tags (name text PRIMARY KEY);
    UPDATE pg_database SET datcollversion = '0' WHERE datname = current_database();
    CREATE TABLE audit (); CREATE FUNCTION audit() RETURNS event_trigger LANGUAGE plpgsql
        AS 'BEGIN INSERT INTO public.audit DEFAULT VALUES; END';
    CREATE EVENT TRIGGER audit ON ddl_command_start WHEN TAG IN ('ALTER TABLE') EXECUTE FUNCTION audit()";

fn builtin_locale(config: &mut PostgresConfig) {
    let options =
        [json!({"encoding": "UTF8"}), json!({"locale-provider": "builtin"}), json!({"builtin-locale": "C.UTF-8"})];
    config.bootstrap.initdb.as_array_mut().unwrap().extend(options);
}

/// The former standby leads, as after the loss of the leader in the middle of the upgrade.
#[tokio::test]
#[ignore = "make test-all"]
async fn a_stale_unique_index_neither_misses_a_row_nor_admits_a_duplicate() {
    let plan = plan(17);
    let Some(a) = Box::pin(leader(plan, |config, _| builtin_locale(config))).await else { return };
    a.sql(UNIQUE).await;
    let mut b = Box::pin(standby(&a, "b")).await;
    let warnings = Box::pin(build(&a, &b, plan)).await.concat();
    assert!(warnings.contains("no writes until then: public.users_name in the database postgres"), "{warnings}");
    job(&b, UpgradeJob::Exchange).await;
    lead(&b).await;
    let client = b.connect().await;
    let insert = async |table: &str| {
        let result = client.simple_query(&format!(r"INSERT INTO {table} VALUES (U&'\0264')")).await;
        result.err().map(|error| error.code().unwrap().code().to_owned())
    };
    let count =
        |table| format!(r"SET enable_seqscan = off; SELECT count(*) FROM {table} WHERE lower(name) = U&'\0264'");
    let (refused, duplicate) = (Some("23514".to_owned()), Some("23505".to_owned()));
    assert_eq!((insert("users").await, insert("tags").await), (refused.clone(), refused.clone()));
    assert_eq!(b.sql(&count("users")).await.as_deref(), Some("1"));
    b.sql("INSERT INTO t VALUES (0)").await;

    let left = task(&b, UpgradeTask::Finish { plan }).await.unwrap().follow_ups;
    assert!(left[&FollowUp::Rebuilds].contains("index: public.twins in the database postgres: "), "{left:?}");
    assert_eq!((insert("users").await, insert("tags").await), (duplicate.clone(), None));
    assert_eq!((insert("twins").await, b.sql(&count("twins")).await.as_deref()), (refused, Some("2")));

    b.sql(r"DELETE FROM twins WHERE name = U&'\0264'; ALTER DATABASE postgres REFRESH COLLATION VERSION").await;
    b.postgres = b.restarted_agent().await;
    assert_eq!(b.postgres.repeat_follow_ups(&[FollowUp::Rebuilds]).await, FollowUps::new());
    assert_eq!((insert("twins").await, b.sql(&count("twins")).await.as_deref()), (duplicate, Some("1")));
    let traces = "SELECT (SELECT count(*) FROM audit) + count(*) FROM pg_index WHERE NOT indisvalid";
    assert_eq!(b.sql(traces).await.as_deref(), Some("0"));

    // The way back has its indexes.
    job(&a, UpgradeJob::Undo).await;
    lead(&a).await;
    assert_eq!(a.sql(&count("twins")).await.as_deref(), Some("1"));
    a.sql("INSERT INTO users VALUES ('a')").await;
}

const CRASH: &str = "CREATE FUNCTION crash() RETURNS int LANGUAGE plpgsql
        AS $$BEGIN EXECUTE format('COPY (SELECT) TO PROGRAM %L', 'kill -9 ' || pg_backend_pid()); RETURN 0; END$$;
    CREATE OR REPLACE FUNCTION fails(n int) RETURNS int IMMUTABLE RETURN crash()";

async fn repeats_no_analyze_that_has_crashed(node: &mut Node) {
    let crashes = |node: &Node| node.log().matches("all server processes terminated").count();
    node.sql(CRASH).await;
    node.postgres.repeat_follow_ups(&[FollowUp::Statistics]).await;
    node.until("it has crashed", |_| crashes(node) == 1).await;
    node.until("it has recovered", Node::is_primary).await;
    node.postgres = node.restarted_agent().await;
    let left = node.postgres.repeat_follow_ups(&[FollowUp::Statistics]).await;
    assert!(left[&FollowUp::Statistics].ends_with("run it yourself") && crashes(node) == 1, "{left:?}");
}

/// The leader's rehearsal would try them too, but a standby has none.
async fn refuses_a_dictionary_without_its_file(a: &Node, plan: UpgradePlan) {
    a.sql("CREATE EXTENSION unaccent; CREATE TEXT SEARCH DICTIONARY stems (TEMPLATE = snowball, language = english);
         CREATE TEXT SEARCH DICTIONARY terms (TEMPLATE = thesaurus, dictionary = 'public.stems', dictfile = thesaurus_sample)").await;
    let rename = |old: &str, new: &str| {
        format!("UPDATE pg_ts_dict SET dictinitoption = replace(dictinitoption, '{old}', '{new}')")
    };
    for (file, missing) in [("unaccent", "absent.rules"), ("thesaurus_sample", "absent.ths")] {
        a.sql(&rename(file, "absent")).await;
        let error = check(a, plan).await.unwrap_err();
        assert!(error.contains("cannot load the dictionary") && error.contains(missing), "{error}");
        a.sql(&rename("absent", file)).await;
    }
}

async fn warns_of_an_extension_that_is_not_installed(a: &Node, b: &Node, plan: UpgradePlan) {
    a.sql("UPDATE pg_extension SET extname = 'absent' WHERE extname = 'file_fdw'").await;
    b.replays_all_of(a).await;
    let warnings = check(b, plan).await.unwrap().warnings.concat();
    assert!(warnings.ends_with("can neither update nor create them: absent"), "{warnings}");
    a.sql("UPDATE pg_extension SET extname = 'file_fdw' WHERE extname = 'absent'").await;
    b.replays_all_of(a).await;
}

/// Only the old version can load the plugin, and only the primary has the slot.
async fn refuses_a_plugin_of_the_primary(a: &Node, b: &Node, plan: UpgradePlan) {
    let libraries = a.sql("SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'").await.unwrap();
    fs::copy(format!("{libraries}/test_decoding.so"), a.dir().join("old_plugin.so")).unwrap();
    let path = format!("SET dynamic_library_path = '{}'", a.dir().display());
    a.sql(&format!("{path}; SELECT pg_create_logical_replication_slot('s', 'old_plugin')")).await;
    let error = check(b, plan).await.unwrap_err();
    assert!(error.contains("cannot use the output plugin old_plugin of the slot s"), "{error}");
    a.sql("SELECT pg_drop_replication_slot('s')").await;
    b.replays_all_of(a).await;
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_check_names_the_obstacle_and_leaves_nothing() {
    let archives =
        |config: &mut PostgresConfig, _: &Path| drop(config.parameters.insert("archive_mode".into(), "on".into()));
    let plan = UpgradePlan { options: UpgradeOptions { check_only: true, ..Default::default() }, ..plan(15) };
    let Some(mut a) = Box::pin(leader(plan, archives)).await else { return };
    assert!(check(&a, UpgradePlan { to: PgMajor::of(98), ..plan }).await.unwrap_err().contains("is not installed"));
    Box::pin(refuses_what_the_next_start_reads(&a, plan)).await;
    let (reset, drop_slot) = ("ALTER SYSTEM RESET archive_command", "SELECT pg_drop_replication_slot('s')");
    let reset_session = "ALTER SYSTEM RESET session_preload_libraries";
    let [as_citus, as_before] = [("citus", "pg_stat_statements"), ("pg_stat_statements", "citus")]
        .map(|(new, old)| format!("UPDATE pg_extension SET extname = '{new}' WHERE extname = '{old}'"));
    let aggregate = format!(
        "{}; CREATE SCHEMA _timescaledb_internal CREATE VIEW _direct_view_2 AS SELECT",
        as_citus.replace("citus", "timescaledb")
    );
    let no_aggregate = as_before.replace("citus", "timescaledb") + "; DROP SCHEMA _timescaledb_internal CASCADE";
    let mut cases = vec![
        (aggregate.as_str(), "cannot load $libdir/timescaledb-tsl-", no_aggregate.as_str()),
        ("ALTER SYSTEM SET force_parallel_mode = off", "force_parallel_mode", "ALTER SYSTEM RESET force_parallel_mode"),
        ("ALTER SYSTEM SET archive_command = 'cp %p archive'", "cat PG_VERSION", reset),
        ("SELECT pg_create_logical_replication_slot('s', 'pgoutput')", "--drop-logical-slots: s", drop_slot),
        ("CREATE EXTENSION adminpack", "cannot load $libdir/adminpack", "DROP EXTENSION adminpack"),
        ("ALTER SYSTEM SET session_preload_libraries = adminpack", "admits no client", reset_session),
        (
            "CREATE ROLE r; ALTER ROLE r SET session_preload_libraries = auto_explain, adminpack",
            "role r: could not",
            "DROP ROLE r",
        ),
        (&as_citus, "the database postgres has Citus", &as_before),
        ("CREATE TABLE odd (f regproc)", "public.odd.f", "DROP TABLE odd"),
        ("CREATE VIEW v AS SELECT buffers_backend FROM pg_stat_bgwriter", "buffers_backend", "DROP VIEW v"),
    ];
    let version = std::process::Command::new("pgbackrest").arg("version").output();
    if version.is_ok_and(|output| output.stdout.starts_with(b"pgBackRest 2.4")) {
        cases.push(("ALTER SYSTEM SET archive_command = 'true pgbackrest'", "pgBackRest is too old", reset));
    }
    for (cause, expected, remedy) in cases {
        a.sql(cause).await;
        let error = check(&a, plan).await.unwrap_err();
        println!("{error}");
        assert!(error.contains(expected), "{error}");
        a.sql(remedy).await;
        assert_only(&a, plan.from).await;
    }
    Box::pin(refuses_a_dictionary_without_its_file(&a, plan)).await;
    a.config.role_pg_hba.insert("replica".into(), vec!["host all all all reject".into()]);
    a.postgres = a.restarted_agent().await;
    let error = check(&a, plan).await.unwrap_err();
    assert!(error.starts_with("as a replica: PostgreSQL 18 does not admit postgres"), "{error}");
    // A replica need not admit the replication user.
    a.config.role_pg_hba.insert("replica".into(), vec!["host all all {members} scram-sha-256".into()]);
    a.postgres = a.restarted_agent().await;
    fs::write(a.config.data_dir.join("pg_stat/tamada.upgrade.json"), r#"{"warnings": ["Left over."]}"#).unwrap();
    let warnings = check(&a, plan).await.unwrap().warnings.concat();
    assert!(warnings.contains("pg_stat_statements") && warnings.contains("Left over."), "{warnings}");
    assert_only(&a, plan.from).await;
}
