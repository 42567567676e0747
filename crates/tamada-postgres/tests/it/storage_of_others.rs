//! Files that another server or the operator puts where the agent cleans up.

use std::fs;
use std::os::unix::fs::symlink;

use tamada_model::*;

use crate::node::{Node, clone_from, fast_stop};
use crate::rewind::{diverged, rewind_from};
use crate::storage::{names, primary_with_tablespace, use_script};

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
    assert!(matches!(&end, JobEnd::NotNow(why) if why.contains("also used by the server")), "{end:?}");
    assert_eq!(names(&location).len(), 1);
}
