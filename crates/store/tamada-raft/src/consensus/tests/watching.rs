//! Tests that a watch receives every change once and in order, or an error if it missed one.

use openraft::storage::RaftStateMachine;
use openraft::{CommittedLeaderId, EntryPayload, LogId, RaftSnapshotBuilder};

use super::super::{Batch, Entry, StateMachine, open};
use super::cluster::put;
use crate::disk::Disk;
use crate::disk::testing::Scratch;
use crate::{Changes, KeyWatch, Keys, WatchEnd};

fn machine() -> (Scratch, StateMachine) {
    let scratch = Scratch::new();
    let (_, machine) = open(&Disk::open(scratch.path()).unwrap()).unwrap();
    (scratch, machine)
}

/// The first write creates revision 2.
async fn write(machine: &mut StateMachine, index: u64, key: &str) {
    let log_id = LogId::new(CommittedLeaderId::new(1, 1), index);
    let payload = EntryPayload::Normal(Batch(vec![put(key, "x")]));
    machine.apply([Entry { log_id, payload }]).await.unwrap();
}

fn drain(watching: &mut KeyWatch) -> Vec<Result<u64, WatchEnd>> {
    let mut received = Vec::new();
    while let Ok(item) = watching.changes.try_recv() {
        received.push(item.map(|Changes { revision, .. }| revision));
    }
    received
}

#[tokio::test]
async fn watch_replays_history_then_follows() {
    let (_scratch, mut machine) = machine();
    for index in 0..4 {
        write(&mut machine, index, if index == 2 { "other" } else { "a/b" }).await;
    }
    let mut past = machine.watch(Keys::prefix(b"a/"), Some(3));
    let mut fresh = machine.watch(Keys::prefix(b"a/"), None);
    assert_eq!((past.start_revision, fresh.start_revision), (5, 5));
    write(&mut machine, 4, "other").await;
    write(&mut machine, 5, "a/b").await;
    assert_eq!(drain(&mut past), [Ok(3), Ok(5), Ok(7)]);
    assert_eq!(drain(&mut fresh), [Ok(7)]);
}

#[tokio::test]
async fn slow_watch_ends_with_an_error() {
    let (_scratch, mut machine) = machine();
    let mut slow = machine.watch(Keys::prefix(b""), None);
    for index in 0..1000 {
        write(&mut machine, index, "a").await;
    }
    let received = drain(&mut slow);
    assert!(matches!(received.last(), Some(Err(WatchEnd::Lost(_)))));
    assert!(received[..received.len() - 1].iter().zip(2..).all(|(received, revision)| *received == Ok(revision)));
}

#[tokio::test]
async fn watch_from_compacted_revision_fails() {
    let (_scratch, mut machine) = machine();
    for index in 0..1100 {
        write(&mut machine, index, "a").await;
    }
    let mut late = machine.watch(Keys::prefix(b""), Some(2));
    assert!(matches!(drain(&mut late)[..], [Err(WatchEnd::Compacted { oldest })] if oldest > 2));
}

#[tokio::test]
async fn watch_continues_across_a_snapshot() {
    let (_leaders, mut leader) = machine();
    let (_followers, mut follower) = machine();
    write(&mut leader, 0, "a").await;
    write(&mut follower, 0, "a").await;
    let mut watching = follower.watch(Keys::prefix(b""), None);
    for index in 1..4 {
        write(&mut leader, index, "a").await;
    }
    let snapshot = leader.get_snapshot_builder().await.build_snapshot().await.unwrap();
    follower.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    write(&mut follower, 4, "a").await;
    assert_eq!(drain(&mut watching), [Ok(3), Ok(4), Ok(5), Ok(6)]);
}

#[tokio::test]
async fn wait_for_revision_wakes_up() {
    let (_scratch, mut machine) = machine();
    let waiting = machine.clone();
    let waiting = tokio::spawn(async move { waiting.wait_for_revision(4).await });
    for index in 0..3 {
        assert!(!waiting.is_finished());
        write(&mut machine, index, "a").await;
    }
    waiting.await.unwrap();
}
