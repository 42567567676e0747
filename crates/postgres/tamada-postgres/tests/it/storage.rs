//! What bootstrap, clone, reinit and rewind leave of the host's storage layout and files.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tamada_model::*;
use tamada_postgres::{JobHandle, ProbeOptions};

use crate::clone::await_file;
use crate::node::{Node, PROMOTE, TIMEOUT, bin_dir, clone_from, document, fast_stop};
use crate::rewind::rewind_from;

pub fn write(path: PathBuf, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

pub fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = entries.collect();
    names.sort();
    names
}

/// A directory like the root of a file system.
fn volume(path: PathBuf) -> PathBuf {
    write(path.join("lost+found/#1"), "recovered");
    path
}

fn reinit_from(primary: &Node) -> Job {
    let source = CloneSource::Member { member: primary.member(), is_leader: true };
    Job::Reinitialize { source, then_follow: primary.upstream(), only_basebackup: false, old_data: OldData::Remove }
}

/// Makes a shell script the only replica method. It gets the data directory as `$1`.
pub async fn use_script(node: &Node, script: &str, keep_data: bool) {
    let file = node.dir().join("method.sh");
    fs::write(&file, script).unwrap();
    let command = format!("/bin/sh {} {}", file.display(), node.config.data_dir.display());
    use_method(node, json!({"command": command, "no_params": true, "keep_data": keep_data})).await;
}

pub async fn use_method(node: &Node, section: Value) {
    let mut config = node.config.clone();
    config.create_replica_methods = vec!["own".into()];
    config.methods.insert("own".into(), document(section));
    node.postgres.configurator().reconfigure(config, false).await;
}

fn basebackup_script(primary: &Node) -> String {
    let dsn = format!("host=127.0.0.1 port={} user=replicator password='secret of replicator'", primary.config.port);
    format!("{} -D $1 -c fast --no-sync -d \"{dsn}\"", bin_dir().join("pg_basebackup").display())
}

/// Stops a job where it is once `file` exists, as SIGKILL of the agent does.
pub async fn interrupt(node: &Node, job: Job, file: &Path) {
    let postgres = node.postgres.clone();
    let running = tokio::spawn(async move { postgres.run(job, JobHandle::new(State::Stopped)).await });
    await_file(file).await;
    running.abort();
    assert!(running.await.unwrap_err().is_cancelled());
}

async fn start_standby(node: &Node, primary: &Node) {
    let start = Job::StartStandby { upstream: primary.upstream(), role: Role::Replica, timeout: None };
    assert_eq!(node.run(start).await, JobEnd::Done);
    node.until("it streams", Node::streams).await;
}

pub async fn primary_with_tablespace() -> Node {
    let primary = Node::primary("a").await;
    let location = primary.dir().join("ts");
    fs::create_dir(&location).unwrap();
    primary.sql(&format!("CREATE TABLESPACE ts LOCATION '{}'", location.display())).await;
    primary.sql("CREATE TABLE t TABLESPACE ts AS SELECT generate_series(1, 10000) AS x").await;
    primary
}

/// A member whose data, WAL and tablespace are each at the root of a volume, with files of the operator.
async fn on_volumes(primary: &Node) -> Node {
    let node = Node::with("b", |config, dir| {
        symlink(volume(dir.join("volume")), &config.data_dir).unwrap();
        write(dir.join("volume/.keep"), "b's");
        write(volume(dir.join("wal")).join("README"), "b's");
        write(volume(dir.join("ts")).join("PG_9.6_201608131/1"), "b's");
        let mapping = format!("{}={}", primary.dir().join("ts").display(), dir.join("ts").display());
        let options = config.basebackup.as_array_mut().unwrap();
        options.extend([json!({"waldir": dir.join("wal")}), json!({"tablespace-mapping": mapping})]);
    })
    .await;
    primary.make_slot(&node).await;
    node
}

fn assert_host_files(node: &Node) {
    let read = |file: &str| fs::read_to_string(node.dir().join(file)).unwrap_or_else(|_| panic!("{file} is gone"));
    assert!(node.config.data_dir.is_symlink());
    for directory in ["volume", "wal", "ts"] {
        assert_eq!(read(&format!("{directory}/lost+found/#1")), "recovered");
    }
    for file in ["volume/.keep", "wal/README", "ts/PG_9.6_201608131/1"] {
        assert_eq!(read(file), "b's");
    }
}

async fn assert_runs_on_volumes(node: &Node) {
    node.until("it streams", Node::streams).await;
    assert_host_files(node);
    assert_eq!(node.sql("SELECT count(*) FROM t").await.as_deref(), Some("10000"));
    assert_eq!(fs::read_link(node.config.data_dir.join("pg_wal")).unwrap(), node.dir().join("wal"));
    let location = node.sql("SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE spcname = 'ts'").await;
    assert_eq!(location.map(PathBuf::from), Some(node.dir().join("ts")));
    for directory in [".", "volume", "wal", "ts"] {
        let is_leftover =
            |name: &String| name.starts_with(".tamada") || name.starts_with("data.") || name.contains("preserved");
        assert_eq!(names(&node.dir().join(directory)).into_iter().find(is_leftover), None, "in {directory}");
    }
}

#[tokio::test]
async fn volumes_survive_clone_failed_reinit_and_reinit() {
    let primary = primary_with_tablespace().await;
    write(primary.config.data_dir.join(".keep"), "a's");
    let node = on_volumes(&primary).await;
    assert_eq!(node.run(clone_from(&primary)).await, JobEnd::Done);
    assert_runs_on_volumes(&node).await;

    write(node.config.data_dir.join("server.key"), "b's");
    symlink(volume(node.dir().join("logs")), node.config.data_dir.join("log")).unwrap();
    use_script(&node, "test -e $1/server.key || touch $1/../saw-no-key; mkdir $1/base; exit 1", false).await;
    assert!(matches!(node.run(reinit_from(&primary)).await, JobEnd::Failed(_)));
    assert!(node.dir().join("saw-no-key").exists());
    assert_host_files(&node);
    assert_eq!(names(&node.config.data_dir), [".keep", "log", "lost+found", "pg_wal", "server.key"]);
    assert_eq!(names(&node.dir().join("wal")), ["README", "lost+found"]);
    assert_eq!(node.probe().await.data, DataDir::Empty);

    // Without the options, the links alone say where WAL and tablespace belong.
    let mut config = node.config.clone();
    config.basebackup = primary.config.basebackup.clone();
    node.postgres.configurator().reconfigure(config, false).await;
    assert_eq!(node.run(clone_from(&primary)).await, JobEnd::Done);
    assert_runs_on_volumes(&node).await;
    assert_eq!(node.read("server.key"), "b's");
    assert!(node.config.data_dir.join("log").is_symlink());
}

#[tokio::test]
async fn data_that_is_set_aside_can_be_read_beside_the_new_clone() {
    let primary = primary_with_tablespace().await;
    let node = on_volumes(&primary).await;
    assert_eq!(node.run(clone_from(&primary)).await, JobEnd::Done);
    assert_eq!(node.run(PROMOTE).await, JobEnd::Done);
    node.sql("INSERT INTO t VALUES (-7)").await;
    let source = CloneSource::Member { member: primary.member(), is_leader: true };
    let (then_follow, old_data) = (primary.upstream(), OldData::SetAside);
    let job = Job::Reinitialize { source, then_follow, only_basebackup: true, old_data };

    fs::set_permissions(node.dir(), fs::Permissions::from_mode(0o500)).unwrap();
    let end = node.run(job.clone()).await;
    fs::set_permissions(node.dir(), fs::Permissions::from_mode(0o700)).unwrap();
    assert!(matches!(&end, JobEnd::Deferred(why) if why.contains("its parent is not writable")), "{end:?}");
    assert_eq!(node.sql("SELECT min(x) FROM t").await.as_deref(), Some("-7"));

    assert_eq!(node.run(job).await, JobEnd::Done);
    assert_runs_on_volumes(&node).await;
    // A later reinitialization leaves it alone.
    assert_eq!(node.run(reinit_from(&primary)).await, JobEnd::Done);
    let [kept] = &tamada_postgres::data_set_aside(&node.config.data_dir)[..] else { panic!("there is one copy") };
    assert_eq!(kept.tablespaces, [node.dir().join("ts.set-aside.1")]);
    let read = format!("echo 'SELECT min(x) FROM t' | {}/postgres --single -D \"$0\" postgres", bin_dir().display());
    let output = std::process::Command::new("sh").args(["-c", &read]).arg(&kept.data_dir).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("min = \"-7\""), "{output:?}");
    assert_runs_on_volumes(&node).await;
}

#[tokio::test]
async fn an_interrupted_basebackup_does_not_block_the_next() {
    let primary = primary_with_tablespace().await;
    let version = names(&primary.dir().join("ts")).remove(0);
    let node = on_volumes(&primary).await;
    // An empty location, which pg_basebackup fills directly.
    fs::rename(node.dir().join("ts"), node.dir().join("ts-before")).unwrap();
    let mut slow = node.config.clone();
    slow.basebackup.as_array_mut().unwrap().push(json!({"max-rate": "32k"}));
    node.postgres.configurator().reconfigure(slow, false).await;
    interrupt(&node, clone_from(&primary), &node.dir().join("ts").join(version)).await;
    for name in names(&node.dir().join("ts-before")) {
        fs::rename(node.dir().join("ts-before").join(&name), node.dir().join("ts").join(name)).unwrap();
    }

    let successor = node.restarted_agent().await;
    assert_eq!(successor.run(clone_from(&primary), JobHandle::new(State::Stopped)).await, JobEnd::Done);
    assert_runs_on_volumes(&node).await;
}

#[tokio::test]
async fn files_of_another_cluster_are_named_and_not_removed() {
    let primary = primary_with_tablespace().await;
    let node = Node::new("b").await;
    let end = node.run(clone_from(&primary)).await;
    assert!(matches!(&end, JobEnd::Failed(why) if why.contains("/ts/PG_")), "{end:?}");

    let mut config = node.config.clone();
    config.basebackup = json!([{"waldir": primary.config.data_dir.join("pg_wal")}]);
    node.postgres.configurator().reconfigure(config, false).await;
    let end = node.run(clone_from(&primary)).await;
    assert!(matches!(&end, JobEnd::Failed(why) if why.contains("/pg_wal/0000")), "{end:?}");

    use_script(&node, "exit 1", false).await;
    assert!(matches!(node.run(clone_from(&primary)).await, JobEnd::Failed(_)));
    assert_eq!(names(&primary.dir().join("ts")).len(), 1);
}

#[tokio::test]
async fn a_script_finds_the_directory_as_the_operator_left_it() {
    let primary = Node::primary("a").await;
    let node = Node::new("b").await;
    primary.make_slot(&node).await;
    let data_dir = &node.config.data_dir;
    use_script(&node, "mkdir $1 && touch $1/PG_VERSION $1/.partial $1/../was-absent; exit 1", false).await;
    assert!(matches!(node.run(clone_from(&primary)).await, JobEnd::Failed(_)));
    assert!(node.dir().join("was-absent").exists() && !data_dir.exists());

    fs::create_dir(data_dir).unwrap();
    fs::set_permissions(data_dir, fs::Permissions::from_mode(0o755)).unwrap();
    assert!(matches!(node.run(clone_from(&primary)).await, JobEnd::Failed(_)));
    assert!(names(data_dir).is_empty());

    symlink(volume(node.dir().join("wal")), data_dir.join("pg_wal")).unwrap();
    use_script(&node, &basebackup_script(&primary), false).await;
    assert_eq!(node.run(clone_from(&primary)).await, JobEnd::Done);
    node.until("it streams", Node::streams).await;
    assert_eq!(fs::read_link(data_dir.join("pg_wal")).unwrap(), node.dir().join("wal"));
}

#[tokio::test]
async fn a_method_that_fails_with_keep_data_removes_nothing() {
    let primary = Node::primary("a").await;
    let node = Node::standby_of(&primary, "b").await;
    use_script(&node, "exit 1", true).await;
    let end = node.run(reinit_from(&primary)).await;
    assert!(matches!(&end, JobEnd::Deferred(why) if why.contains("unchanged")), "{end:?}");
    assert_eq!(node.probe().await.role, Role::Replica);

    use_method(&node, json!({"command": "/no/such/program"})).await;
    assert!(matches!(node.run(reinit_from(&primary)).await, JobEnd::Deferred(_)));
    start_standby(&node, &primary).await;

    use_script(&node, "touch $1/../started; exec sleep 600", true).await;
    interrupt(&node, reinit_from(&primary), &node.dir().join("started")).await;
    let facts = node.restarted_agent().await.probe(ProbeOptions { leader_timeline: None, timeout: TIMEOUT }).await;
    assert!(matches!(facts.data, DataDir::DataDirInfo(_)), "{facts:#?}");

    // Changed data is kept for the next attempt, but never started.
    use_script(&node, "echo torn >> $1/global/pg_filenode.map; exit 1", true).await;
    assert!(matches!(node.run(reinit_from(&primary)).await, JobEnd::Failed(_)));
    assert!(node.config.data_dir.join("base/1").exists());
    let facts = node.restarted_agent().await.probe(ProbeOptions { leader_timeline: None, timeout: TIMEOUT }).await;
    assert_eq!(facts.data, DataDir::Empty);
    node.postgres.configurator().reconfigure(node.config.clone(), false).await;
    assert_eq!(node.run(clone_from(&primary)).await, JobEnd::Done);
}

#[tokio::test]
async fn host_files_survive_a_rewind_and_its_interruption() {
    let primary = primary_with_tablespace().await;
    let mut node = on_volumes(&primary).await;
    assert_eq!(node.run(clone_from(&primary)).await, JobEnd::Done);
    // The member leaves timeline 1 first, and the primary leaves it later, twice.
    assert_eq!(node.run(PROMOTE).await, JobEnd::Done);
    node.sql("DELETE FROM t").await;
    node.run(Job::Stop(fast_stop())).await;
    for _ in 0..2 {
        primary.run(Job::Stop(fast_stop())).await;
        let alone = Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
        assert_eq!(primary.run(alone).await, JobEnd::Done);
        assert_eq!(primary.run(PROMOTE).await, JobEnd::Done);
    }
    assert!(primary.postgres.histories().checkpoint_after_promote().await.unwrap());
    write(primary.config.data_dir.join("server.key"), "a's");
    write(primary.config.data_dir.join("log/a.log"), "a's");
    write(node.config.data_dir.join("server.key"), "b's");
    write(node.config.data_dir.join("dumps/large"), &"x".repeat(2 << 20));
    symlink(volume(node.dir().join("logs")), node.config.data_dir.join("log")).unwrap();

    let hangs = node.dir().join("pg_rewind");
    tamada_testing::write_script(&hangs, "#!/bin/sh\ntouch $0.started; exec sleep 600\n");
    let mut config = node.config.clone();
    config.bin_names.insert("pg_rewind".into(), hangs.display().to_string());
    node.postgres = tamada_postgres::Postgres::open(config).await.unwrap();
    interrupt(&node, rewind_from(&primary), &node.dir().join("pg_rewind.started")).await;
    assert!(!node.config.data_dir.join("dumps").exists());
    node.postgres = node.restarted_agent().await;
    assert_host_files(&node);

    assert_eq!(node.run(rewind_from(&primary)).await, JobEnd::Done);
    start_standby(&node, &primary).await;
    node.replays_all_of(&primary).await;
    assert_runs_on_volumes(&node).await;
    assert_eq!((node.read("server.key").as_str(), node.read("dumps/large").len()), ("b's", 2 << 20));
    assert!(node.config.data_dir.join("log").is_symlink());
    assert_eq!(names(&node.dir().join("logs")), ["lost+found"]);
}

#[tokio::test]
async fn a_failed_bootstrap_leaves_the_layout_for_the_next() {
    let node = Node::with("a", |config, dir| {
        symlink(volume(dir.join("volume")), &config.data_dir).unwrap();
        write(dir.join("volume.failed/dump"), "the operator's");
        config.bootstrap.initdb.as_array_mut().unwrap().push(json!({"waldir": volume(dir.join("wal"))}));
    })
    .await;
    for _ in 0..2 {
        assert_eq!(node.run(Job::Bootstrap).await, JobEnd::Done);
        assert_eq!(fs::read_link(node.config.data_dir.join("pg_wal")).unwrap(), node.dir().join("wal"));
        assert_eq!(node.run(Job::AbandonBootstrap).await, JobEnd::Done);
        assert_eq!(names(&node.config.data_dir), ["lost+found"]);
        assert_eq!(names(&node.dir().join("wal")), ["lost+found"]);
    }
    assert_eq!(names(&node.dir().join("volume.failed")), ["dump"]);
    assert!(node.dir().join("volume.failed.1/pg_wal/archive_status").exists());
    assert!(!node.dir().join("volume.failed.2").exists());
}

#[tokio::test]
async fn a_clone_keeps_the_hosts_configuration_in_config_dir() {
    let primary = Node::primary("a").await;
    let node = Node::standby_with(&primary, "b", |config, dir| {
        config.config_dir = dir.join("etc");
        write(dir.join("etc/postgresql.conf"), "work_mem = '66MB'\n");
    })
    .await;
    assert_eq!(node.sql("SHOW work_mem").await.as_deref(), Some("66MB"));
    assert_eq!(node.run(reinit_from(&primary)).await, JobEnd::Done);
    assert_eq!(node.sql("SHOW work_mem").await.as_deref(), Some("66MB"));
}
