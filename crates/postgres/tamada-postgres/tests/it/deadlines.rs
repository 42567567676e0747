//! Steps that hang are ended, and steps that make progress are not.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use serde_json::json;
use tamada_model::*;

use crate::node::{Node, PROMOTE, TIMEOUT, clone_from, fast_stop};

/// Runs the job until it ends, and returns what the probes saw it wait for.
async fn run_watched(node: &Node, job: Job) -> (JobEnd, String) {
    let mut seen = String::new();
    let probing = async {
        loop {
            seen.extend(node.probe().await.waits.iter().map(|waiting| format!("{:?}: {waiting}\n", waiting.wait)));
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let end = tokio::select! {
        end = node.run(job) => end,
        never = probing => never,
    };
    (end, seen)
}

fn program(dir: &Path, name: &str, body: &str) -> String {
    tamada_testing::write_script(&dir.join(name), &format!("#!/bin/sh\n{body}\n"));
    dir.join(name).display().to_string()
}

fn message(kind: &[u8], body: &[u8]) -> Vec<u8> {
    [kind, &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

/// Streams from the slot `feed`.
fn start_consuming(dir: &Path, port: u16) -> UnixStream {
    let mut socket = UnixStream::connect(dir.join(format!(".s.PGSQL.{port}"))).unwrap();
    socket.write_all(&message(b"", b"\0\x03\0\0user\0postgres\0replication\0database\0\0")).unwrap();
    socket.write_all(&message(b"Q", b"START_REPLICATION SLOT feed LOGICAL 0/0\0")).unwrap();
    socket
}

/// Answers with keepalives that confirm nothing, until the server closes the socket.
fn consume_without_confirming(dir: &Path, port: u16) {
    let mut socket = start_consuming(dir, port);
    let keepalive = message(b"d", &[&b"r"[..], &1_u64.to_be_bytes().repeat(4), &[0]].concat());
    tokio::spawn(async move {
        while socket.write_all(&keepalive).is_ok() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    });
}

#[tokio::test]
async fn a_stop_ends_a_consumer_and_a_half_open_connection_and_the_standby_gets_all_wal() {
    let a = Node::primary_with("a", |config, _| {
        config.parameters.insert("wal_level".into(), "logical".into());
        let rules = ["local all all trust", "host all all 127.0.0.1/32 md5", "host replication all 127.0.0.1/32 md5"];
        config.pg_hba = Some(rules.map(str::to_owned).into());
    })
    .await;
    let b = Node::standby_of(&a, "b").await;
    a.sql("SELECT pg_create_logical_replication_slot('feed', 'test_decoding')").await;
    a.sql("CREATE TABLE t AS SELECT 1").await;
    consume_without_confirming(a.dir(), a.config.port);
    let consumes = |live: &Live| live.replication.iter().any(|sender| sender.is_logical);
    let facts = a.until("the consumer streams", |facts| facts.probe.live().is_some_and(consumes)).await;
    // From version 18 the postmaster ends a half-open connection itself.
    let awaits_handshakes = facts.probe.live().unwrap().server_version.major() < PgMajor::of(18);

    let connects_late = async {
        a.until("the stop waits", |facts| facts.waits.iter().any(|waiting| waiting.wait == Wait::Consumers)).await;
        std::net::TcpStream::connect(("127.0.0.1", a.config.port)).unwrap()
    };
    let ((end, seen), _half_open) = tokio::join!(run_watched(&a, Job::Stop(fast_stop())), connects_late);
    let JobEnd::Stopped(Some(position)) = end else { panic!("{end:?}\n{seen}") };
    assert!(seen.contains("for walsender postgres"), "{seen}");
    assert_eq!(seen.contains("Handshakes: the stop is in progress"), awaits_handshakes, "{seen}");
    let has_it = |live: &Live| live.wal_position() > position.checkpoint;
    b.until("it has the shutdown checkpoint", |facts| facts.probe.live().is_some_and(has_it)).await;
}

#[tokio::test]
async fn wal_that_an_archiver_in_a_retry_loop_leaves_is_archived_after_the_demotion() {
    let a = Node::primary_with("a", |config, dir| {
        std::fs::create_dir(dir.join("archive")).unwrap();
        std::fs::write(dir.join("hangs"), "").unwrap();
        let dir = dir.display();
        let command = format!(
            "while test -e {dir}/hangs; do echo retrying; sleep 1; done; test -e {dir}/works && cp %p {dir}/archive/%f"
        );
        config.parameters.extend([("archive_mode".into(), json!("on")), ("archive_command".into(), json!(command))]);
    })
    .await;
    let segment = a.sql("CREATE TABLE t (); SELECT pg_walfile_name(pg_switch_wal())").await.unwrap();
    let (end, seen) = run_watched(&a, Job::Stop(fast_stop())).await;
    assert!(matches!(end, JobEnd::Stopped(Some(_))), "{end:?}");
    assert!(seen.contains("for archiver at file 0000") && seen.contains("which runs sleep"), "{seen}");
    let written = std::fs::read(a.config.data_dir.join("pg_wal").join(&segment)).unwrap();

    std::fs::remove_file(a.dir().join("hangs")).unwrap();
    let standby = Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
    assert_eq!(a.run(standby).await, JobEnd::Done);
    let fails = |waiting: &Waiting| {
        waiting.wait == Wait::KeptWal && waiting.kept_in.is_some() && waiting.waits_for.contains("code=1")
    };
    a.until("the failure is shown", |facts| facts.waits.iter().any(fails)).await;
    std::fs::write(a.dir().join("works"), "").unwrap();
    a.until("nothing is kept", |facts| facts.waits.is_empty() && !a.dir().join("data.unarchived").exists()).await;
    assert!(std::fs::read(a.dir().join("archive").join(&segment)).unwrap() == written);
}

/// A primary with one segment that its `archive_command` refuses until the file `works` exists.
async fn primary_with_unarchived_wal(name: &str) -> (Node, String) {
    let node = Node::primary_with(name, |config, dir| {
        std::fs::create_dir(dir.join("archive")).unwrap();
        let command = format!("test -e {0}/works && cp %p {0}/archive/%f", dir.display());
        config.parameters.extend([("archive_mode".into(), json!("on")), ("archive_command".into(), json!(command))]);
    })
    .await;
    let segment = node.sql("CREATE TABLE t (); SELECT pg_walfile_name(pg_switch_wal())").await.unwrap();
    (node, segment)
}

async fn assert_archives(node: &Node, segment: &str) {
    std::fs::write(node.dir().join("works"), "").unwrap();
    let is_done = || node.dir().join("archive").join(segment).exists() && !node.dir().join("data.unarchived").exists();
    node.until("the segment is archived", |_| is_done()).await;
    let size = node.sql("SELECT setting FROM pg_settings WHERE name = 'wal_segment_size'").await.unwrap();
    assert_eq!(std::fs::metadata(node.dir().join("archive").join(segment)).unwrap().len().to_string(), size);
}

#[tokio::test]
async fn a_former_primary_that_starts_without_an_upstream_keeps_its_wal_when_it_gets_one() {
    let (mut a, segment) = primary_with_unarchived_wal("a").await;
    let b = Node::standby_of(&a, "b").await;
    assert!(matches!(a.run(Job::Stop(fast_stop())).await, JobEnd::Stopped(Some(_))));
    // As after the agent's own restart, the start is no demotion.
    a.postgres.set_role(Role::Replica);
    let standby = Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
    assert_eq!(a.run(standby).await, JobEnd::Done);
    assert!(!a.dir().join("data.unarchived").exists());
    a.postgres = a.restarted_agent().await;

    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    b.make_slot(&a).await;
    a.postgres.change_upstream_by_reload(&b.upstream(), Role::Replica).await.unwrap();
    assert_archives(&a, &segment).await;
}

#[tokio::test]
async fn crash_recovery_does_not_mark_archived_wal_as_unarchived() {
    let (a, segment) = primary_with_unarchived_wal("a").await;
    assert_archives(&a, &segment).await;
    let status = a.config.data_dir.join("pg_wal/archive_status");
    a.until("it is marked", |_| status.join(format!("{segment}.done")).exists()).await;
    a.sql("CREATE TABLE later ()").await;
    a.signal(libc::SIGQUIT);
    a.until("it has crashed", |facts| !facts.process.is_running()).await;
    assert_eq!(a.run(Job::CrashRecovery).await, JobEnd::Done);
    assert!(a.config.data_dir.join("pg_wal").join(&segment).exists());
    assert!(!status.join(format!("{segment}.ready")).exists());
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_step_that_loses_no_wal_does_not_wait_for_a_hanging_archive() {
    let a = Node::primary_with("a", |config, _| {
        let archive = [("archive_mode", "on"), ("archive_command", "sleep 600")];
        config.parameters.extend(archive.map(|(name, value)| (name.into(), json!(value))));
    })
    .await;
    let segment = a.sql("CREATE TABLE t (); SELECT pg_walfile_name(pg_switch_wal())").await.unwrap();
    for place in ["data".to_owned(), a.config.data_dir.to_string_lossy().replace('/', "_")] {
        std::fs::write(a.dir().join(place + ".unarchived"), "").unwrap();
    }
    a.signal(libc::SIGQUIT);
    a.until("it has crashed", |facts| !facts.process.is_running()).await;
    assert_eq!(a.run(Job::CrashRecovery).await, JobEnd::Done);
    a.probe().await;
    let standby = Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
    assert_eq!(a.run(standby).await, JobEnd::Done);
    let wal = a.config.data_dir.join("pg_wal");
    assert!(wal.join(&segment).exists() && wal.join(format!("archive_status/{segment}.ready")).exists());
}

/// Promotes a new standby of `a`, and returns it with the job in which `a` clones it.
async fn successor_of(a: &Node) -> (Node, Job) {
    let b = Node::standby_of(a, "b").await;
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    b.make_slot(a).await;
    let source = CloneSource::Member { member: b.member(), is_leader: true };
    let job =
        Job::Reinitialize { source, then_follow: b.upstream(), only_basebackup: false, old_data: OldData::Remove };
    (b, job)
}

#[tokio::test]
async fn a_member_that_is_reinitialized_keeps_its_unarchived_wal() {
    let (a, segment) = primary_with_unarchived_wal("a").await;
    let (_b, reinitialize) = successor_of(&a).await;
    assert_eq!(a.run(reinitialize).await, JobEnd::Done);
    assert_archives(&a, &segment).await;
}

#[tokio::test]
async fn a_former_primary_neither_follows_nor_is_cloned_while_its_wal_cannot_be_kept() {
    let (a, segment) = primary_with_unarchived_wal("a").await;
    let (b, reinitialize) = successor_of(&a).await;
    let places = ["data".to_owned(), a.config.data_dir.to_string_lossy().replace('/', "_")];
    let places = places.map(|place| a.dir().join(place + ".unarchived"));
    places.iter().for_each(|place| std::fs::write(place, "").unwrap());
    let follow = Job::StartStandby { upstream: b.upstream(), role: Role::Replica, timeout: None };
    let end = a.run(reinitialize.clone()).await;
    assert!(matches!(&end, JobEnd::Deferred(why) if why.contains("would lose WAL")), "{end:?}");
    a.until("it is down", |facts| !facts.process.is_running()).await;
    let end = a.run(follow.clone()).await;
    assert!(matches!(&end, JobEnd::Failed(why) if why.contains("would lose WAL")), "{end:?}");
    assert!(!a.probe().await.process.is_running());

    std::fs::write(a.config.data_dir.join("postgresql.auto.conf"), "archive_mode = always\n").unwrap();
    assert_eq!(a.run(follow).await, JobEnd::Done);
    places.iter().for_each(|place| std::fs::remove_file(place).unwrap());
    assert_eq!(a.run(reinitialize).await, JobEnd::Done);
    assert_archives(&a, &segment).await;
}

#[tokio::test]
async fn pg_rewind_gets_a_segment_back_that_was_moved() {
    let (a, _) = primary_with_unarchived_wal("a").await;
    let (b, _) = successor_of(&a).await;
    assert!(b.postgres.histories().checkpoint_after_promote().await.unwrap());
    let segment = a.sql("CREATE TABLE lost (); SELECT pg_walfile_name(pg_switch_wal())").await.unwrap();
    let system_id = a.sql("SELECT system_identifier FROM pg_control_system()").await.unwrap();
    assert!(matches!(a.run(Job::Stop(fast_stop())).await, JobEnd::Stopped(Some(_))));
    let kept = a.dir().join(format!("data.unarchived/{system_id}/pg_wal"));
    std::fs::create_dir_all(kept.join("archive_status")).unwrap();
    for file in [format!("archive_status/{segment}.ready"), segment.clone()] {
        std::fs::rename(a.config.data_dir.join("pg_wal").join(&file), kept.join(file)).unwrap();
    }
    let written = std::fs::read(kept.join(&segment)).unwrap();
    assert_eq!(a.run(crate::rewind::rewind_from(&b)).await, JobEnd::Done);
    assert!(a.config.data_dir.join("backup_label").exists());
    assert!(std::fs::read(kept.join(&segment)).unwrap() == written);
}

#[tokio::test]
async fn data_with_an_unreadable_archive_status_is_not_removed() {
    let (a, _) = primary_with_unarchived_wal("a").await;
    let (_b, reinitialize) = successor_of(&a).await;
    let status = a.config.data_dir.join("pg_wal/archive_status");
    std::fs::rename(&status, a.dir().join("status")).unwrap();
    std::fs::write(&status, "").unwrap();
    let end = a.run(reinitialize.clone()).await;
    assert!(matches!(&end, JobEnd::Deferred(why) if why.contains("to give that WAL up")), "{end:?}");
    std::fs::remove_file(status).unwrap();
    assert_eq!(a.run(reinitialize).await, JobEnd::Done);
}

#[tokio::test]
async fn a_standby_that_cannot_copy_its_wal_archives_it_in_spite_of_a_failure_and_a_recycled_file() {
    let (a, recycled) = primary_with_unarchived_wal("a").await;
    let segment = a.sql("CREATE TABLE u (); SELECT pg_walfile_name(pg_switch_wal())").await.unwrap();
    a.sql("CHECKPOINT").await;
    assert!(matches!(a.run(Job::Stop(fast_stop())).await, JobEnd::Stopped(Some(_))));
    let (mut config, dir) = (a.config.clone(), a.dir().display());
    let command = format!(
        "mkdir {dir}/failed && exit 1; rm -f pg_wal/{recycled}; cp %p {dir}/archive/%f && echo %p >> {dir}/paths"
    );
    config.parameters.insert("archive_command".into(), json!(command));
    a.postgres.configurator().reconfigure(config, false).await;
    a.postgres.set_role(Role::Replica);
    let standby = Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
    assert_eq!(a.run(standby).await, JobEnd::Done);
    for place in ["data".to_owned(), a.config.data_dir.to_string_lossy().replace('/', "_")] {
        std::fs::write(a.dir().join(place + ".unarchived"), "").unwrap();
    }
    a.postgres.change_upstream_by_reload(&Node::new("b").await.upstream(), Role::Replica).await.unwrap();
    let paths = || std::fs::read_to_string(a.dir().join("paths")).unwrap_or_default();
    a.until("the later segment is archived", |_| paths().contains(&segment)).await;
    assert!(paths().starts_with("pg_wal/"), "{}", paths());
}

#[tokio::test]
async fn only_the_promotion_of_a_standby_that_follows_an_archive_gets_the_long_limit() {
    let archive = Upstream::Remote(RemoteMember::default().into());
    for (upstream, wait) in [(Upstream::None, Wait::RecoveryCommand), (archive, Wait::Replay)] {
        let a = Node::primary_with("a", |config, dir| {
            let command = format!("while test -e {}/hangs; do sleep 1; done; exit 1", dir.display());
            config.recovery_conf.insert("restore_command".into(), json!(command));
        })
        .await;
        assert_eq!(a.run(Job::ChangeUpstream { upstream, role: Role::Replica }).await, JobEnd::Done);
        std::fs::write(a.dir().join("hangs"), "").unwrap();
        assert_eq!(a.run(Job::Promote { wait: Duration::ZERO, is_handed_over: false }).await, JobEnd::StillStarting);
        a.until("the limit applies", |facts| facts.waits.iter().any(|waiting| waiting.wait == wait)).await;
        std::fs::remove_file(a.dir().join("hangs")).unwrap();
    }
}

#[tokio::test]
async fn a_step_continues_only_after_the_children_of_a_terminated_script_have_exited() {
    let a = Node::primary("a").await;
    let script = program(a.dir(), "hangs", "(trap 'sleep 3; touch $0.done; exit' TERM; sleep 600 & wait) & wait");
    let config =
        PostgresConfig { before_stop: Some(script), progress_timeout: Duration::from_secs(1), ..a.config.clone() };
    a.postgres.configurator().reconfigure(config, false).await;
    assert!(matches!(a.run(Job::Stop(fast_stop())).await, JobEnd::Stopped(_)));
    assert!(a.dir().join("hangs.done").exists());
}

/// The slot `feed` has 12 MB of changes.
async fn primary_with_a_backlog() -> Node {
    let a = Node::primary_with("a", |config, _| {
        config.parameters.insert("wal_level".into(), "logical".into());
        // Only the agent may end the wait for the last confirmation.
        config.parameters.insert("wal_sender_timeout".into(), json!(0));
        config.pg_hba = Some(["local all all trust", "host all all 127.0.0.1/32 md5"].map(str::to_owned).into());
    })
    .await;
    a.sql("SELECT pg_create_logical_replication_slot('feed', 'test_decoding')").await;
    a.sql("CREATE TABLE t (v text); ALTER TABLE t ALTER v SET STORAGE PLAIN").await;
    a.sql("DO $$ BEGIN FOR i IN 1..3000 LOOP INSERT INTO t VALUES (repeat('x', 4000)); COMMIT; END LOOP; END $$").await;
    a.sql("INSERT INTO t VALUES ('the last row')").await;
    a
}

#[tokio::test]
async fn a_stop_stays_clean_if_a_consumer_has_a_full_socket() {
    let a = primary_with_a_backlog().await;
    let _never_read = start_consuming(a.dir(), a.config.port);
    let consumes = |live: &Live| live.replication.iter().any(|sender| sender.is_logical);
    a.until("the consumer streams", |facts| facts.probe.live().is_some_and(consumes)).await;
    let (end, seen) = run_watched(&a, Job::Stop(fast_stop())).await;
    assert!(matches!(end, JobEnd::Stopped(Some(_))) && seen.contains("Consumers"), "{end:?}\n{seen}");
}

#[tokio::test]
#[ignore = "make test-all"]
#[expect(clippy::disallowed_methods, reason = "the pauses make the client slow")]
async fn a_stop_waits_for_a_slow_consumer_that_reads_on() {
    let a = primary_with_a_backlog().await;
    let mut socket = start_consuming(a.dir(), a.config.port);
    // 12 MB at 1 MB/s take more than twice the limit.
    let reading = std::thread::spawn(move || {
        let mut received = Vec::new();
        while (&mut socket).take(100_000).read_to_end(&mut received).is_ok_and(|length| length > 0) {
            std::thread::sleep(Duration::from_millis(100));
        }
        String::from_utf8_lossy(&received).contains("the last row")
    });
    let consumes = |live: &Live| live.replication.iter().any(|sender| sender.is_logical);
    a.until("the consumer streams", |facts| facts.probe.live().is_some_and(consumes)).await;
    let (end, seen) = run_watched(&a, Job::Stop(fast_stop())).await;
    assert!(matches!(end, JobEnd::Stopped(Some(_))) && seen.contains("Consumers"), "{end:?}\n{seen}");
    assert!(reading.join().unwrap(), "{seen}");
}

#[tokio::test]
async fn a_promotion_ends_the_queries_in_its_way_and_overrides_a_pause_and_a_delay() {
    let a = Node::primary("a").await;
    a.sql("CREATE TABLE locked (); CREATE TABLE pruned AS SELECT generate_series(1, 100)").await;
    let b = Node::standby_with(&a, "b", |config, _| {
        config.parameters.insert("max_standby_streaming_delay".into(), json!(-1));
        config.parameters.insert("max_standby_archive_delay".into(), json!(-1));
        config.recovery_conf.insert("recovery_min_apply_delay".into(), json!("1h"));
    })
    .await;
    let (locker, reader, idle) = (b.connect().await, b.connect().await, b.connect().await);
    locker.simple_query("BEGIN; LOCK locked IN ACCESS SHARE MODE").await.unwrap();
    reader.simple_query("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await.unwrap();
    b.sql("SELECT pg_wal_replay_pause()").await;
    for statement in ["DROP TABLE locked", "DELETE FROM pruned", "VACUUM pruned", "CREATE TABLE last ()"] {
        a.sql(statement).await;
    }
    b.receives_all_of(&a).await;

    // Waiting for the limit of both conflicts would take longer.
    let (end, seen) =
        run_watched(&b, Job::Promote { wait: 2 * Wait::Conflict.fixed_limit(), is_handed_over: false }).await;
    assert_eq!(end, JobEnd::Done, "{seen}");
    assert!(locker.simple_query("SELECT 1").await.is_err() && reader.simple_query("SELECT 1").await.is_err());
    idle.simple_query("TABLE last").await.unwrap();
}

/// The name of this wait event differs between versions. Removing aborted rows conflicts with no snapshot.
#[tokio::test]
async fn a_promotion_ends_a_query_that_pins_a_buffer() {
    let a = Node::primary("a").await;
    a.sql("CREATE TABLE pinned WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 10)").await;
    a.sql("VACUUM FREEZE pinned").await;
    a.sql("BEGIN; INSERT INTO pinned VALUES (0); ROLLBACK").await;
    let b = Node::standby_with(&a, "b", |config, _| {
        config.parameters.insert("max_standby_streaming_delay".into(), json!(-1));
    })
    .await;
    let reader = b.connect().await;
    reader.simple_query("BEGIN; DECLARE open CURSOR FOR TABLE pinned; FETCH open").await.unwrap();
    a.sql("VACUUM FREEZE pinned").await;
    a.sql("CREATE TABLE last ()").await;
    b.until("replay waits for the pin", |facts| {
        let Probe::Live(live) = &facts.probe else { return false };
        live.standby().and_then(|it| it.replay_conflict.as_ref()).is_some_and(|event| event.starts_with("Buffer"))
    })
    .await;
    let (end, seen) = run_watched(&b, PROMOTE).await;
    assert_eq!(end, JobEnd::Done, "{seen}");
    assert!(reader.simple_query("SELECT 1").await.is_err());
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_standby_whose_restore_command_hangs_starts_without_it() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    assert!(matches!(b.run(Job::Stop(fast_stop())).await, JobEnd::Stopped(_)));
    let mut config = PostgresConfig { progress_timeout: Duration::from_secs(2), ..b.config.clone() };
    config.recovery_conf.insert("restore_command".into(), json!("sleep 600"));
    b.postgres.configurator().reconfigure(config, false).await;
    let start = Job::StartStandby { upstream: a.upstream(), role: Role::Replica, timeout: None };
    let (end, seen) = run_watched(&b, start.clone()).await;
    assert!(matches!(end, JobEnd::Failed(_)) && seen.contains("as restore_command"), "{end:?}\n{seen}");
    assert_eq!(b.run(start).await, JobEnd::Done);
    b.until("it streams", Node::streams).await;
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_standby_that_hangs_in_restore_command_is_stopped_so_that_it_can_stream() {
    let a = Node::primary("a").await;
    let b = Node::standby_with(&a, "b", |config, dir| {
        let command = format!("test -e {}/hangs && sleep 600; exit 1", dir.display());
        config.recovery_conf.insert("restore_command".into(), json!(command));
    })
    .await;
    b.postgres
        .configurator()
        .reconfigure(PostgresConfig { progress_timeout: Duration::from_secs(2), ..b.config.clone() }, false)
        .await;
    std::fs::write(b.dir().join("hangs"), "").unwrap();
    a.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication").await;
    b.until("the command is named", |facts| facts.waits.iter().any(|waiting| waiting.wait == Wait::Replay)).await;
    b.until("it is stopped", |facts| !facts.process.is_running()).await;
    let start = Job::StartStandby { upstream: a.upstream(), role: Role::Replica, timeout: None };
    assert_eq!(b.run(start).await, JobEnd::Done);
    b.until("it streams", Node::streams).await;
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_hook_is_terminated_only_when_it_makes_no_progress() {
    let a = Node::primary("a").await;
    let b = Node::standby_of(&a, "b").await;
    let hangs = program(b.dir(), "hangs", "while true; do sleep 0.2; done");
    let works = program(b.dir(), "works", "for i in $(seq 30); do echo $i >> $0.log; sleep 0.2; done");
    let with_hook = |hook: &str| PostgresConfig {
        pre_promote: Some(hook.to_owned()),
        before_stop: Some(hangs.clone()),
        progress_timeout: Duration::from_secs(2),
        ..b.config.clone()
    };
    b.postgres.configurator().reconfigure(with_hook(&hangs), false).await;
    assert_eq!(b.run(PROMOTE).await, JobEnd::PrePromoteRefused);
    // The limit has doubled to 4 s, and this script runs for 6 s.
    b.postgres.configurator().reconfigure(with_hook(&works), false).await;
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    assert!(matches!(b.run(Job::Stop(fast_stop())).await, JobEnd::Stopped(Some(_))));
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_callback_that_hangs_is_named_until_the_next_event_kills_it() {
    let a = Node::primary("a").await;
    let mut config = a.config.clone();
    config.callbacks.insert("on_stop".into(), program(a.dir(), "hangs", "sleep 600"));
    config.callbacks.insert("on_start".into(), "true".into());
    a.postgres.configurator().reconfigure(config, false).await;
    assert!(matches!(a.run(Job::Stop(fast_stop())).await, JobEnd::Stopped(Some(_))));
    let is_named = |waiting: &Waiting| waiting.wait == Wait::Callback && waiting.waits_for.contains("sleep");
    a.until("the callback is named", |facts| facts.waits.iter().any(is_named)).await;
    assert_eq!(a.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None }).await, JobEnd::Done);
    a.until("it is gone", |facts| facts.waits.is_empty()).await;
}

#[tokio::test]
async fn a_clone_that_hangs_fails_with_what_it_waited_for() {
    let a = Node::primary("a").await;
    let b = Node::with("b", |config, dir| {
        config.bin_names.insert("pg_basebackup".into(), program(dir, "hangs", "sleep 600"));
        config.progress_timeout = Duration::from_secs(1);
    })
    .await;
    let JobEnd::Failed(error) = b.run(clone_from(&a)).await else { panic!("the clone has not failed") };
    assert!(error.contains("which runs sleep") && error.contains("with no progress for"), "{error}");
}
