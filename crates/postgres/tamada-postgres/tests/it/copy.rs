//! Restored copies, and the verification of backups, with a real pgBackRest repository.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tamada_model::*;
use tamada_postgres::{CancelToken, RestoredCopy, Verified};
use tokio::sync::watch;

use crate::node::{Node, TIMEOUT, fast_stop};
use crate::restore::{pgbackrest, plan, use_repository};

/// The repository is neither compressed nor bundled, so that only checksums can reveal damage. pgBackRest hangs in the
/// command for which a file `hang-COMMAND` exists.
async fn primary() -> Node {
    let node = Node::primary_with("a", |config, dir| {
        use_repository(config, dir, &dir.join("repo"));
        let tool = config.pgbackrest.as_mut().unwrap();
        let file = tool.config.clone().unwrap();
        let text = fs::read_to_string(&file).unwrap().replace("lz4", "none");
        // A newer pgBackRest would report a corrupt page before pg_amcheck could.
        fs::write(file, text.replace("repo1-bundle=y", "link-all=y\njob-retry=0\nchecksum-page=n")).unwrap();
        tool.program = dir.join("wrapper");
        let script = "#!/bin/sh\ncase \"$*\" in *.copies/*) for word; do\n  [ -e \"${0%/*}/hang-$word\" ] && exec sleep 300\n\
                      done; esac\nexec pgbackrest \"$@\"\n";
        fs::write(&tool.program, script).unwrap();
        shell(dir, "chmod +x wrapper");
        config.parameters.insert("max_prepared_transactions".into(), 5.into());
        config.parameters.insert("shared_preload_libraries".into(), "pg_stat_statements".into());
    })
    .await;
    pgbackrest(&node, "stanza-create");
    node.sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS n").await;
    node
}

fn shell(directory: &Path, line: &str) -> String {
    let output = Command::new("sh").current_dir(directory).args(["-c", line]).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

fn query(copy: &RestoredCopy, database: &str, sql: &str) -> String {
    let connect = copy.connect_command();
    shell(Path::new("/"), &format!("{} -d {database} -XAtc \"{sql}\"", connect.splitn(4, ' ').last().unwrap()))
}

async fn verify(node: &Node) -> Result<Verified, String> {
    let (cancel, progress) = (CancelToken::default(), watch::Sender::default());
    let result = tokio::time::timeout(
        TIMEOUT,
        node.postgres.verify_backup(node.postgres.pgbackrest(), None, &cancel, &progress),
    )
    .await
    .unwrap();
    assert!(!node.dir().join("data.copies/verify").exists());
    result.map_err(|error| error.with_causes())
}

async fn fails(node: &Node, expected: &str) {
    let error = verify(node).await.expect_err(expected);
    println!("{error}");
    assert!(error.contains(expected), "{error}");
}

/// A second call repairs the file.
fn flip(path: &Path, at: u64) {
    let (file, mut byte) = (fs::File::options().read(true).write(true).open(path).unwrap(), [0]);
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[!byte[0]], at).unwrap();
}

/// Archives a segment. Returns its file, and the offset of a byte near its end that follows the last commit.
async fn archive_segment(node: &Node) -> (PathBuf, u64) {
    node.sql("INSERT INTO t VALUES (0)").await;
    let sql = "SELECT file_name || ' ' || file_offset FROM pg_walfile_name_offset(pg_create_restore_point('x'))";
    let position = node.sql(sql).await.unwrap();
    let (name, offset) = position.split_once(' ').unwrap();
    pgbackrest(node, "check");
    let file = shell(node.dir(), &format!("ls repo/archive/test/*/*/{name}-*"));
    (node.dir().join(file), offset.parse::<u64>().unwrap() - 16)
}

#[tokio::test]
#[ignore = "make test-all"]
async fn every_kind_of_damage_fails_the_verification() {
    let a = primary().await;
    fails(&a, "has no backup").await;
    a.sql("CREATE DATABASE closed ALLOW_CONNECTIONS false").await;
    pgbackrest(&a, "backup");
    let (middle, last) = (archive_segment(&a).await, archive_segment(&a).await);
    assert_eq!(verify(&a).await.unwrap().databases, 4);

    for (segment, offset) in [&middle, &last] {
        flip(segment, *offset);
        fails(&a, "damaged").await;
        flip(segment, *offset);
    }
    fs::rename(&middle.0, a.dir().join("aside")).unwrap();
    fails(&a, "is missing from the archive").await;
    fs::rename(a.dir().join("aside"), &middle.0).unwrap();

    let table = a.sql("SELECT pg_relation_filepath('t')").await.unwrap();
    let in_backup = a.dir().join("repo/backup/test/latest/pg_data").join(&table);
    flip(&in_backup, 8000);
    fails(&a, "checksum").await;
    flip(&in_backup, 8000);

    // The archive of a busy primary ends in the middle of a record.
    let segment = a.sql("SELECT pg_walfile_name(pg_create_restore_point('y'))").await.unwrap();
    a.sql("SELECT pg_logical_emit_message(true, 'x', repeat('x', setting::int)) FROM pg_settings WHERE name = 'wal_segment_size'").await;
    shell(
        a.dir(),
        &format!("timeout 60 sh -c 'until [ -e data/pg_wal/archive_status/{segment}.done ]; do sleep 0.1; done'"),
    );
    assert_ne!(verify(&a).await.unwrap().replayed_to.bytes() % (1 << 20), 0);

    // The first line pointer of a page that is not written again.
    a.sql("VACUUM FREEZE t").await;
    a.sql("CHECKPOINT").await;
    flip(&a.config.data_dir.join(&table), 25);
    flip(&a.config.data_dir.join(&table), 14);
    pgbackrest(&a, "backup");
    fails(&a, "postgres.public.t").await;
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_copy_touches_nothing_outside_its_directory() {
    let a = primary().await;
    let dir = a.dir().display();
    let add_tablespace = async |name: &str| {
        fs::create_dir(a.dir().join(name)).unwrap();
        a.sql(&format!("CREATE TABLESPACE {name} LOCATION '{dir}/{name}'")).await;
        a.sql(&format!("CREATE TABLE {name} TABLESPACE {name} AS TABLE t")).await;
    };
    shell(a.dir(), "mv data/pg_wal wal && ln -s $PWD/wal data/pg_wal && mkdir -p spool/archive/test/out");
    add_tablespace("early").await;
    a.sql(&format!("ALTER SYSTEM SET external_pid_file = '{dir}/external.pid'")).await;
    a.sql("CREATE DATABASE doomed").await;
    pgbackrest(&a, "backup");
    add_tablespace("late").await;
    add_tablespace("brief").await;
    for sql in [
        "DROP TABLE brief",
        "DROP TABLESPACE brief",
        &format!("CREATE SUBSCRIPTION s CONNECTION 'host={dir}/none' PUBLICATION p WITH (connect = false)"),
        "ALTER SUBSCRIPTION s ENABLE",
        "BEGIN; DROP TABLE t; PREPARE TRANSACTION 'it''s open'",
        "SELECT txid_current(), pg_sleep(1)",
    ] {
        a.sql(sql).await;
    }
    let micros = a.sql("SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint").await.unwrap();
    a.sql("DROP DATABASE doomed").await;
    pgbackrest(&a, "check");
    let plan = plan(&a, RecoveryTarget::Time(Wall::from_micros(micros.parse().unwrap()))).await;
    a.run(Job::Stop(fast_stop())).await;
    let outside = || shell(a.dir(), "find . -mindepth 1 -name data.copies -prune -o -printf '%p %s %C@\\n' | sort");
    let before = outside();

    let (mut copy, cancel) = (a.postgres.copy_beside(5433), CancelToken::default());
    assert!(copy.check_space(1 << 60).await.unwrap_err().to_string().contains("the copy needs"));
    copy.restore(&plan, &cancel, &watch::Sender::default()).await.unwrap();
    // Crash recovery reads the WAL again.
    copy.restart(&cancel).await.unwrap();
    assert_eq!(query(&copy, "postgres", "SELECT count(*) FROM t JOIN early USING (n) JOIN late USING (n)"), "1000");
    assert_eq!(query(&copy, "doomed", "SHOW shared_preload_libraries"), "pg_stat_statements");
    let workers = "SELECT count(*) FROM pg_stat_activity WHERE backend_type ~ 'logical|archiver|autovacuum'";
    assert_eq!(query(&copy, "postgres", workers), "0");
    verify(&a).await.unwrap();
    copy.remove().await.unwrap();
    assert_eq!(outside(), before);
    assert_eq!(shell(a.dir(), "ls -A data.copies"), "");
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_verification_that_hangs_ends() {
    let mut a = primary().await;
    pgbackrest(&a, "backup");
    a.config.progress_timeout = Duration::from_secs(4);
    a.postgres = a.restarted_agent().await;
    for command in ["archive-get", "restore"] {
        fs::write(a.dir().join(format!("hang-{command}")), "").unwrap();
        fails(&a, "with no progress").await;
    }
}
