//! Tests that the data directory stays small however long the store runs.

use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::{CommittedLeaderId, EntryPayload, LogId, RaftLogReader, RaftSnapshotBuilder};

use super::super::config::{ENTRIES_KEPT, ENTRIES_PER_SNAPSHOT};
use super::super::{Batch, Entry, LogStore, StateMachine, open};
use crate::disk::Disk;
use crate::disk::testing::Scratch;
use crate::{Command, Op, Previous, Put, Txn, Update};

/// Three members that renew once a second make ten million renewals in five weeks. Set TAMADA_RENEWALS to run that
/// many.
const RENEWALS: u64 = 30_000;
const BATCH: u64 = 50;
const LARGEST: u64 = 32 * 1024 * 1024;
const LEASE: i64 = 7;

fn position(index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(1, 1), index)
}

/// A member renews its lease, and on every tenth renewal updates its member key.
fn renewal(index: u64) -> Entry {
    let mut then = vec![Op::KeepAlive(LEASE)];
    if index.is_multiple_of(10) {
        then.push(Op::Put(Put {
            key: Bytes::from(format!("/service/batman/members/{}", index / 10 % 3)),
            value: Update::Set(Bytes::from(format!("{index:0300}"))),
            lease: Update::Set(LEASE),
            previous: Previous::Omit,
        }));
    }
    entry(index, Txn { then, ..Txn::default() })
}

fn grant() -> Entry {
    let then = vec![Op::Grant { id: LEASE, ttl: Duration::from_secs(30) }];
    entry(0, Txn { then, ..Txn::default() })
}

fn entry(index: u64, txn: Txn) -> Entry {
    Entry { log_id: position(index), payload: EntryPayload::Normal(Batch(vec![Command::Txn(txn)])) }
}

/// Appends and applies entries, as openraft does when they are committed.
async fn commit(log: &mut LogStore, machine: &mut StateMachine, entries: Vec<Entry>) {
    let (first, last) = (entries[0].log_id.index, entries[entries.len() - 1].log_id);
    log.blocking_append(entries).await.unwrap();
    log.save_committed(Some(last)).await.unwrap();
    let entries = log.try_get_log_entries(first..=last.index).await.unwrap();
    for outcome in machine.apply(entries).await.unwrap().into_iter().flatten() {
        outcome.result.unwrap();
    }
}

async fn compact(log: &mut LogStore, machine: &mut StateMachine, upto: u64) {
    machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    if let Some(upto) = upto.checked_sub(ENTRIES_KEPT) {
        log.purge(position(upto)).await.unwrap();
    }
}

#[tokio::test]
async fn renewals_do_not_grow_the_directory() {
    let renewals = std::env::var("TAMADA_RENEWALS").map_or(RENEWALS, |number| number.parse().unwrap());
    let scratch = Scratch::new();
    let disk = Disk::open(scratch.path()).unwrap();
    let (mut log, mut machine) = open(&disk).unwrap();
    let began = Instant::now();
    commit(&mut log, &mut machine, vec![grant()]).await;
    let (mut largest, mut index) = (0, 1);
    while index < renewals {
        commit(&mut log, &mut machine, (index..index + BATCH).map(renewal).collect()).await;
        index += BATCH;
        if index % ENTRIES_PER_SNAPSHOT < BATCH {
            compact(&mut log, &mut machine, index).await;
        }
        largest = largest.max(disk.bytes());
        if index % (renewals / 10) < BATCH {
            println!("{index} renewals, {:.0} s, {} KiB", began.elapsed().as_secs_f32(), disk.bytes() / 1024);
        }
    }
    println!("at most {} KiB", largest / 1024);
    assert!(largest <= LARGEST, "{largest} bytes");
    let revision = machine.revision();
    disk.close().await;

    let disk = Disk::open(scratch.path()).unwrap();
    let (mut log, mut machine) = open(&disk).unwrap();
    let (applied, _) = machine.applied_state().await.unwrap();
    let entries = log.try_get_log_entries(applied.unwrap().index + 1..).await.unwrap();
    machine.apply(entries).await.unwrap();
    assert_eq!(machine.revision(), revision);
    disk.close().await;
}
