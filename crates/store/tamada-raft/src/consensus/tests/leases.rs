//! Tests that a lease never expires in the store before it expires for its holder. See `consensus::leases`.

use std::time::Duration;

use openraft::storage::{RaftLogStorageExt, RaftStateMachine};
use openraft::{CommittedLeaderId, EntryPayload, LogId, RaftSnapshotBuilder};

use super::super::{Batch, Entry, LogStore, StateMachine, open};
use crate::disk::Disk;
use crate::disk::testing::Scratch;
use crate::{Command, Expiry, Op, Txn, clock};

const TTL: Duration = Duration::from_secs(1000);
const LEASE: i64 = 7;

/// The log and state machine of one voter, driven directly by the test.
struct Voter {
    _scratch: Scratch,
    disk: Disk,
    log: LogStore,
    machine: StateMachine,
}

impl Voter {
    fn new() -> Self {
        Self::on(Scratch::new())
    }

    fn on(scratch: Scratch) -> Self {
        let disk = Disk::open(scratch.path()).unwrap();
        let (log, machine) = open(&disk).unwrap();
        Self { _scratch: scratch, disk, log, machine }
    }

    async fn restarted(self) -> Self {
        self.disk.close().await;
        Self::on(self._scratch)
    }

    async fn receive(&mut self, entry: &Entry) {
        self.log.blocking_append([entry.clone()]).await.unwrap();
    }

    async fn apply(&mut self, entry: &Entry) {
        self.machine.apply([entry.clone()]).await.unwrap();
    }

    /// When the lease expires.
    fn end(&self) -> Duration {
        self.machine.next_expiry().expect("a lease")
    }
}

fn entry(index: u64, command: Command) -> Entry {
    let log_id = LogId::new(CommittedLeaderId::new(1, 1), index);
    Entry { log_id, payload: EntryPayload::Normal(Batch(vec![command])) }
}

fn txn(op: Op) -> Command {
    Command::Txn(Txn { then: vec![op], ..Txn::default() })
}

fn grant(index: u64) -> Entry {
    entry(index, txn(Op::Grant { id: LEASE, ttl: TTL }))
}

fn renewal(index: u64) -> Entry {
    entry(index, txn(Op::KeepAlive(LEASE)))
}

/// Waits until the clock has advanced.
fn later() -> Duration {
    let before = clock::boottime();
    while clock::boottime() == before {
        std::hint::spin_loop();
    }
    clock::boottime()
}

#[tokio::test]
async fn lease_counts_from_receipt_not_from_apply() {
    let mut voter = Voter::new();
    let sent = clock::boottime();
    voter.receive(&grant(0)).await;
    let received = later();
    voter.apply(&grant(0)).await;
    assert!(voter.end() >= sent + TTL);
    assert!(voter.end() < received + TTL);
}

#[tokio::test]
async fn a_renewal_counts_from_when_it_was_received() {
    let mut voter = Voter::new();
    voter.receive(&grant(0)).await;
    voter.apply(&grant(0)).await;
    let first = voter.end();
    let sent = later();
    voter.receive(&renewal(1)).await;
    assert_eq!(voter.end(), first);
    voter.apply(&renewal(1)).await;
    assert!(voter.end() >= sent + TTL);
    let due = voter.machine.expired_leases(voter.end());
    assert_eq!(due, [Expiry { lease: LEASE, renewed: 1 }]);
    assert_eq!(voter.machine.expired_leases(voter.end() - Duration::from_nanos(1)), []);
}

#[tokio::test]
async fn restart_grants_the_full_ttl() {
    let mut voter = Voter::new();
    voter.receive(&grant(0)).await;
    let mut voter = voter.restarted().await;
    let restarted = later();
    voter.apply(&grant(0)).await;
    assert!(voter.end() >= restarted + TTL);
}

#[tokio::test]
async fn lease_in_a_snapshot_counts_from_install() {
    let mut leader = Voter::new();
    leader.receive(&grant(0)).await;
    leader.apply(&grant(0)).await;
    let snapshot = leader.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();

    let mut newcomer = Voter::new();
    let sent = later();
    newcomer.machine.install_snapshot(&snapshot.meta, snapshot.snapshot.clone()).await.unwrap();
    assert!(newcomer.end() >= sent + TTL);

    // A node that received the same renewal itself keeps its timer.
    let before = leader.end();
    leader.machine.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    assert_eq!(leader.end(), before);
}

#[tokio::test]
async fn truncated_entry_does_not_date_its_replacement() {
    let mut voter = Voter::new();
    voter.receive(&grant(0)).await;
    voter.receive(&grant(1)).await;
    let sent = later();
    voter.receive(&grant(0)).await;
    voter.apply(&grant(0)).await;
    assert!(voter.end() >= sent + TTL);
}

/// The expiry was proposed before a renewal that precedes it in the log was applied.
#[tokio::test]
async fn stale_expiry_is_ignored() {
    let mut voter = Voter::new();
    voter.receive(&grant(0)).await;
    voter.apply(&grant(0)).await;
    let due = voter.machine.expired_leases(voter.end());
    voter.receive(&renewal(1)).await;
    voter.apply(&renewal(1)).await;
    voter.apply(&entry(2, Command::Expire(due))).await;
    assert_eq!(voter.machine.leases(), [LEASE]);

    let due = voter.machine.expired_leases(voter.end());
    voter.apply(&entry(3, Command::Expire(due))).await;
    assert!(voter.machine.leases().is_empty());
    assert_eq!(voter.machine.next_expiry(), None);
}
