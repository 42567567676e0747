//! Files that another server or the operator puts where the agent cleans up.

use std::fs;
use std::os::unix::fs::symlink;

use tamada_model::*;

use crate::node::{Node, clone_from, fast_stop};
use crate::rewind::{diverged, rewind_from};
use crate::storage::{interrupt, names, primary_with_tablespace, use_script, write};

#[tokio::test]
async fn links_copied_from_a_running_server_are_not_followed() {
    let primary = primary_with_tablespace().await;
    let (wal, location) = (primary.config.data_dir.join("pg_wal"), primary.dir().join("ts"));
    let node = Node::new("b").await;
    let links = format!("ln -s {} $1/pg_wal && ln -s {} $1/pg_tblspc/1", wal.display(), location.display());
    use_script(&node, &format!("mkdir -p $1/pg_tblspc && {links} && touch $1/../linked; exit 1"), false).await;
    assert!(matches!(node.run(clone_from(&primary)).await, JobEnd::Failed(_)));
    assert!(node.dir().join("linked").exists() && !node.config.data_dir.exists());
    assert!(wal.join("archive_status").exists());
    assert_eq!(names(&location).len(), 1);
}

#[tokio::test]
async fn a_tablespace_location_of_a_running_server_is_not_rewound() {
    let (a, b) = diverged().await;
    a.run(Job::Stop(fast_stop())).await;
    let location = b.dir().join("ts");
    fs::create_dir(&location).unwrap();
    b.sql(&format!("CREATE TABLESPACE ts LOCATION '{}'", location.display())).await;
    symlink(&location, a.config.data_dir.join("pg_tblspc/1")).unwrap();
    let end = a.run(rewind_from(&b)).await;
    assert!(matches!(&end, JobEnd::Deferred(why) if why.contains("also used by the server")), "{end:?}");
    assert_eq!(names(&location).len(), 1);
}

/// A former primary with a file `notes`, whose agent was killed during pg_rewind, and the new primary.
async fn interrupted_rewind() -> (Node, Node) {
    let (mut a, b) = diverged().await;
    a.run(Job::Stop(fast_stop())).await;
    write(a.config.data_dir.join("notes"), "before");
    let hangs = a.dir().join("pg_rewind");
    tamada_testing::write_script(&hangs, "#!/bin/sh\ntouch $0.started; exec sleep 600\n");
    let mut config = a.config.clone();
    config.bin_names.insert("pg_rewind".into(), hangs.display().to_string());
    a.postgres = tamada_postgres::Postgres::open(config).await.unwrap();
    interrupt(&a, rewind_from(&b), &a.dir().join("pg_rewind.started")).await;
    (a, b)
}

#[tokio::test]
async fn a_file_written_after_an_interrupted_rewind_is_kept() {
    let (mut a, _b) = interrupted_rewind().await;
    write(a.config.data_dir.join("notes"), "written by hand");
    a.postgres = a.restarted_agent().await;
    assert_eq!(a.read("notes"), "before");
    let preserved = a.dir().join("data.preserved");
    let contents: Vec<String> =
        names(&preserved).iter().map(|name| fs::read_to_string(preserved.join(name)).unwrap()).collect();
    assert_eq!(contents, ["written by hand"]);
}

#[tokio::test]
async fn a_directory_removed_after_an_interrupted_rewind_is_cloned() {
    let (mut a, b) = interrupted_rewind().await;
    fs::remove_dir_all(&a.config.data_dir).unwrap();
    a.postgres = a.restarted_agent().await;
    assert_eq!(a.probe().await.data, DataDir::Empty);
    assert_eq!(a.run(clone_from(&b)).await, JobEnd::Done);
    a.until("it streams", Node::streams).await;
    assert_eq!(a.read("notes"), "before");
}
