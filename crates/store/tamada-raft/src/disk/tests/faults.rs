//! Tests of a disk that becomes full, fails or slows down while in use.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::super::testing::{Faults, Scratch};
use super::super::{Disk, Health};
use super::{Progress, stored};

const LONG: Duration = Duration::from_secs(60);

fn open(scratch: &Scratch) -> (Disk, Arc<Faults>) {
    let faults = Arc::new(Faults::default());
    (Disk::open_with_faults(scratch.path(), Some(faults.clone())).unwrap(), faults)
}

fn found(scratch: &Scratch) -> Progress {
    Progress::found(&stored(&Disk::open(scratch.path()).unwrap()))
}

async fn until(disk: &Disk, which: impl FnMut(&Health) -> bool) -> Health {
    let mut health = disk.health();
    let health = timeout(LONG, health.wait_for(which)).await.unwrap().unwrap();
    health.clone()
}

#[tokio::test]
async fn full_disk_blocks_writes_until_there_is_space() {
    let scratch = Scratch::new();
    let (disk, faults) = open(&scratch);
    let (first, changes) = Progress::default().step(5);
    disk.save(changes).await.unwrap();

    faults.fail_writes(Some(ErrorKind::StorageFull));
    let (second, changes) = first.step(5);
    let write = tokio::spawn({
        let disk = disk.clone();
        async move { disk.save(changes).await }
    });
    until(&disk, |health| matches!(health, Health::Full { .. })).await;
    assert!(!write.is_finished());

    faults.fail_writes(None);
    timeout(LONG, write).await.unwrap().unwrap().unwrap();
    assert_eq!(until(&disk, |health| *health == Health::Ok).await, Health::Ok);
    disk.close().await;
    assert_eq!(found(&scratch), second);
}

#[tokio::test]
async fn full_disk_does_not_block_close() {
    let scratch = Scratch::new();
    let (disk, faults) = open(&scratch);
    let (first, changes) = Progress::default().step(5);
    disk.save(changes).await.unwrap();
    faults.fail_writes(Some(ErrorKind::QuotaExceeded));
    let (_, changes) = first.step(5);
    let write = tokio::spawn({
        let disk = disk.clone();
        async move { disk.save(changes).await }
    });
    until(&disk, |health| matches!(health, Health::Full { .. })).await;
    timeout(LONG, disk.close()).await.unwrap();
    assert_eq!(write.await.unwrap().unwrap_err().kind(), ErrorKind::QuotaExceeded);
    assert_eq!(found(&scratch), first);
}

#[tokio::test]
async fn failed_fsync_is_not_retried() {
    let scratch = Scratch::new();
    let (disk, faults) = open(&scratch);
    let (first, changes) = Progress::default().step(5);
    disk.save(changes).await.unwrap();
    faults.fail_syncs(Some(ErrorKind::Other));
    let (second, changes) = first.step(5);
    disk.save(changes).await.unwrap_err();
    let Health::Failed(reason) = until(&disk, |health| matches!(health, Health::Failed(_))).await else { panic!() };
    assert!(reason.contains("this node stops"), "{reason}");

    faults.fail_syncs(None);
    let (_, changes) = first.step(5);
    disk.save(changes).await.unwrap_err();
    disk.close().await;
    // The unacknowledged write may be present. The acknowledged one must be.
    let found = found(&scratch);
    assert!(found == first || found == second, "{found:?}");
}

#[tokio::test]
async fn write_error_marks_the_disk_failed() {
    let scratch = Scratch::new();
    let (disk, faults) = open(&scratch);
    let (first, changes) = Progress::default().step(5);
    disk.save(changes).await.unwrap();
    faults.fail_writes(Some(ErrorKind::Other));
    let (_, changes) = first.step(5);
    disk.save(changes).await.unwrap_err();
    until(&disk, |health| matches!(health, Health::Failed(_))).await;
    faults.fail_writes(None);
    disk.close().await;
    assert_eq!(found(&scratch), first);
}

#[tokio::test]
async fn concurrent_writes_share_an_fsync() {
    let scratch = Scratch::new();
    let (disk, faults) = open(&scratch);
    faults.slow_down(Duration::from_millis(200));
    let before = faults.syncs();
    let mut progress = Progress::default();
    let writes = (0..50).map(|_| {
        let (next, changes) = progress.step(3);
        progress = next;
        let disk = disk.clone();
        tokio::spawn(async move { disk.save(changes).await.unwrap() })
    });
    for write in writes.collect::<Vec<_>>() {
        timeout(LONG, write).await.unwrap().unwrap();
    }
    let syncs = faults.syncs() - before;
    assert!(syncs < 25, "{syncs} syncs for 50 writes");
    disk.close().await;
    assert_eq!(found(&scratch), progress);
}
