//! The survey of what the databases use and the host lacks.

use std::collections::BTreeSet;

use tamada_postgres::{ClusterLibraries, Survey};

use crate::node::{Node, TIMEOUT};

fn texts(survey: &Survey) -> Vec<&str> {
    let texts = survey.unmet().map(|unmet| unmet.text.rsplit(", but ").next().unwrap());
    BTreeSet::from_iter(texts).into_iter().collect()
}

#[tokio::test]
async fn only_what_is_in_use_counts_and_a_locked_database_keeps_its_result() {
    let node = Node::primary("a").await;
    node.sql("CREATE DATABASE shop TEMPLATE template0 ENCODING utf8").await;
    let shop = node.connect_to("shop").await;
    let harmless = "CREATE EXTENSION citext; CREATE EXTENSION hstore; CREATE EXTENSION pg_stat_statements;
        UPDATE pg_extension SET extversion = '0.9' WHERE extname = 'hstore';
        CREATE COLLATION absent (locale = 'C.utf8'); CREATE COLLATION old (locale = 'C.utf8');
        CREATE COLLATION unused (locale = 'C.utf8');
        UPDATE pg_collation SET collversion = '3.4' WHERE collname = 'unused';
        ALTER DATABASE shop SET session_preload_libraries = auto_explain, 'plpgsql.so'";
    shop.batch_execute(harmless).await.unwrap();
    let healthy = node.postgres.surveyor().survey(&Default::default(), &Survey::default()).await.unwrap();
    assert_eq!((texts(&healthy), &healthy.incomplete), (Vec::new(), &None));

    let harmful = "CREATE TABLE t (a text COLLATE absent, b text COLLATE old);
        UPDATE pg_collation SET collversion = '1.2' WHERE collname = 'old';
        UPDATE pg_collation SET collcollate = 'yy_YY', collctype = 'yy_YY' WHERE collname = 'absent';
        UPDATE pg_extension SET extversion = '1.100' WHERE extname = 'citext';
        UPDATE pg_extension SET extname = 'gone' WHERE extname = 'hstore';
        UPDATE pg_proc SET probin = '$libdir/of_function' WHERE probin ~ 'hstore';
        ALTER DATABASE shop SET session_preload_libraries = of_session;
        UPDATE pg_database SET datcollate = 'xx_XX', datctype = 'xx_XX' WHERE datname = 'template1'";
    shop.batch_execute(harmful).await.unwrap();
    node.sql("ALTER SYSTEM SET shared_preload_libraries = of_next_start").await;
    let [plugins, leaders_preloads, preloads] =
        [["pgoutput", "of_slot"], ["auto_explain", "of_leader"], ["auto_explain", "pg_stat_statements"]]
            .map(|names| names.map(str::to_owned).into());
    let cluster = ClusterLibraries { plugins, leaders_preloads, preloads };
    let found = node.postgres.surveyor().survey(&cluster, &healthy).await.unwrap();
    let expected = [
        "does not preload pg_stat_statements, as another member does",
        "lacks the extension gone",
        "lacks the library of_function",
        "lacks the library of_leader",
        "lacks the library of_next_start",
        "lacks the library of_session",
        "lacks the library of_slot",
        "lacks the locale xx_XX",
        "lacks the locale yy_YY",
        "lacks version 1.100 of the extension citext",
        "the data was sorted with 1.2",
    ];
    assert_eq!((texts(&found), &found.incomplete), (expected.to_vec(), &None));

    shop.batch_execute("BEGIN; LOCK pg_class").await.unwrap();
    let locked = node.postgres.surveyor().survey(&cluster, &found).await.unwrap();
    assert_eq!(texts(&locked), expected);
    assert_eq!(locked.incomplete.unwrap(), "1 of 3 databases: a system catalog is locked");
    assert!(locked.has_failed);
    let waiting = shop.query_one("SELECT count(*) FROM pg_locks WHERE NOT granted", &[]).await.unwrap();
    assert_eq!(waiting.get::<_, i64>(0), 0);
    assert!(!node.log().contains("could not create locale"), "{}", node.log());

    // The version of a database's own collation needs no login to it. PostgreSQL 15 is the first to record one.
    shop.batch_execute("ROLLBACK").await.unwrap();
    let is_versioned = node.read("PG_VERSION").trim() >= "15";
    if is_versioned {
        node.sql("UPDATE pg_database SET datcollversion = '5.6' WHERE datname = 'shop'").await;
    }
    let rules = format!("local shop all reject\nhost shop all all reject\n{}", node.read("pg_hba.conf"));
    std::fs::write(node.config.data_dir.join("pg_hba.conf"), rules).unwrap();
    node.sql("SELECT pg_reload_conf()").await;
    let refused = node.postgres.surveyor().survey(&cluster, &found).await.unwrap();
    assert_eq!(texts(&refused).contains(&"the data was sorted with 5.6"), is_versioned);
    assert_eq!(refused.incomplete.unwrap(), "1 of 3 databases: PostgreSQL refuses with SQLSTATE 28000");
    assert!(!refused.has_failed);
}

/// The catalogs are those of TimescaleDB, as far as the survey reads them.
#[tokio::test]
async fn compressed_chunks_need_the_other_edition_and_a_primary_counts_only_databases_in_use() {
    let node = Node::primary("a").await;
    let survey = async || node.postgres.surveyor().survey(&Default::default(), &Survey::default()).await.unwrap();
    let fatal = |survey: &Survey, is_primary| Vec::from_iter(survey.fatal(is_primary).map(|it| it.name.clone()));
    for database in ["zabbix", "old"] {
        node.sql(&format!("CREATE DATABASE {database}")).await;
    }
    let orphan = "CREATE EXTENSION tsm_system_rows; UPDATE pg_proc SET probin = 'gone' WHERE probin ~ 'tsm_system'";
    node.connect_to("old").await.batch_execute(orphan).await.unwrap();
    let zabbix = node.connect_to("zabbix").await;
    let apache = "CREATE EXTENSION citext; UPDATE pg_extension SET extname = 'timescaledb', extversion = '2.1' \
        WHERE extname = 'citext'; CREATE SCHEMA _timescaledb_internal; \
        CREATE TYPE _timescaledb_internal.compressed_data AS (); \
        CREATE FUNCTION size(_timescaledb_internal.compressed_data) RETURNS int LANGUAGE sql AS 'SELECT 1'";
    zabbix.batch_execute(apache).await.unwrap();
    let busy = "SELECT pg_stat_get_db_xact_commit(oid) > 1000 FROM pg_database WHERE datname = 'zabbix'";
    // Each query is one of the commits that it waits for.
    let commits = async { while !zabbix.query_one(busy, &[]).await.unwrap().get::<_, bool>(0) {} };
    tokio::time::timeout(TIMEOUT, commits).await.expect("the statistics show the database in use");
    let before = survey().await;
    assert_eq!((fatal(&before, true), fatal(&before, false)), (vec![], vec!["gone".to_owned()]));

    for feature in ["TABLE chunk (value _timescaledb_internal.compressed_data)", "VIEW _direct_view_2 AS SELECT"] {
        zabbix.batch_execute(&format!("SET search_path = _timescaledb_internal; CREATE {feature}")).await.unwrap();
        assert_eq!(fatal(&survey().await, true), ["timescaledb-tsl-2.1"], "{feature}");
        zabbix.batch_execute("DROP TABLE IF EXISTS chunk").await.unwrap();
    }

    let leftover = "DROP VIEW _direct_view_2; \
        CREATE FUNCTION leftover() RETURNS void LANGUAGE c AS '$libdir/tsm_system_rows', 'tsm_system_rows_handler'; \
        UPDATE pg_proc SET probin = 'leftover' WHERE proname = 'leftover'";
    zabbix.batch_execute(leftover).await.unwrap();
    let after = survey().await;
    assert!(fatal(&after, true).is_empty() && fatal(&after, false).contains(&"leftover".to_owned()));
    node.sql("ALTER DATABASE zabbix SET session_preload_libraries = absent").await;
    assert_eq!(fatal(&survey().await, true), ["absent"]);
}
