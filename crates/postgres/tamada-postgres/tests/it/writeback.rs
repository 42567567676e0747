//! What a clone or a rewind writes reaches the disk while its program runs. These tests flush the disk of `/var/tmp`.

use std::path::PathBuf;
use std::process::Command;

use tamada_model::*;

use crate::node::{Node, become_postgres, bin_dir, clone_from, fast_stop};
use crate::rewind::{diverged, rewind_from};

/// A directory on a real disk, unlike the nodes' own.
struct OnDisk(PathBuf);

impl OnDisk {
    fn new(name: &str) -> Self {
        become_postgres();
        let path = PathBuf::from(format!("/var/tmp/tamada-writeback-{}-{name}", std::process::id()));
        std::fs::create_dir(&path).unwrap();
        Self(path)
    }

    /// Lets the real program be followed by a write, which must reach the disk. The kernel by itself would take 30 s.
    async fn observe(&self, node: &mut Node, program: &str) {
        let (script, real, probe) = (node.dir().join(program), bin_dir().join(program), self.0.join("probe"));
        let (real, probe) = (real.display(), probe.display());
        let text = format!(
            r#"#!/bin/sh
{real} "$@" || exit
case "$1" in --help | --version) exit ;; esac
is_in_memory() {{ /usr/sbin/filefrag -v {probe} | grep -q delalloc; }}
# A flush can come between the write and the first look.
for try in $(seq 20); do rm -f {probe}; echo data >{probe}; is_in_memory && break; done
[ $try -lt 20 ] || {{ echo "/var/tmp does not delay its writes" >&2; exit 1; }}
for try in $(seq 200); do is_in_memory || exit 0; sleep 0.1; done
echo "nothing was flushed" >&2; exit 1
"#
        );
        tamada_testing::write_script(&script, &text);
        node.config.bin_names.insert(program.into(), script.display().to_string());
        node.postgres = node.restarted_agent().await;
    }
}

impl Drop for OnDisk {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_clone_is_flushed_as_it_is_written() {
    let disk = OnDisk::new("clone");
    let primary = Node::primary("a").await;
    let mut node = Node::with("b", |config, _| config.data_dir = disk.0.join("data")).await;
    disk.observe(&mut node, "pg_basebackup").await;
    primary.make_slot(&node).await;
    assert_eq!(node.run(clone_from(&primary)).await, JobEnd::Done);
    assert!(disk.0.join("probe").exists());
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_rewind_is_flushed_also_behind_the_link_to_its_wal() {
    let disk = OnDisk::new("rewind");
    let (mut a, b) = diverged().await;
    a.run(Job::Stop(fast_stop())).await;
    let wal = a.config.data_dir.join("pg_wal");
    assert!(Command::new("mv").arg(&wal).arg(&disk.0).status().unwrap().success());
    std::os::unix::fs::symlink(disk.0.join("pg_wal"), wal).unwrap();
    disk.observe(&mut a, "pg_rewind").await;
    assert_eq!(a.run(rewind_from(&b)).await, JobEnd::Done);
    assert!(disk.0.join("probe").exists());
}
