//! Tests of delayed writes on a real voter: a transaction is built at one point and submitted later.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tamada_dcs::WriteResult;
use tamada_dcs::conformance::times;
use tamada_dcs::kv::{Intent, KeyOps, KvBackend, LockOps, publish_member};
use tamada_dcs::local_state::PendingWrites;
use tamada_dcs_lock::{Next, Operation};
use tamada_model::{DcsScope, Lsn, MemberName, ShutdownPosition, Timeline};
use tamada_os::clock::Deadline;
use tamada_raft::transport::Security;
use tamada_raft::{Client, KeyValue, Outcome, Refusal, Submitted, Txn, Voter, VoterConfig};
use tamada_testing::free_port;

use super::backend::Embedded;
use super::ops::{range, txn};
use super::translate::request;
use crate::lock::LockTransport;

const RELEASED: &str = r#"{"holder":"a","sequence":1,"released":true}"#;
/// Only prevents a test from hanging.
const LIMIT: Duration = Duration::from_secs(60);
/// Longer than any test takes.
const TTL: Duration = Duration::from_secs(300);

struct Fixture {
    voter: Option<Voter>,
    folder: PathBuf,
}

impl Fixture {
    fn new() -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let name = format!("tamada-dcs-late-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let folder = std::env::temp_dir().join(name);
        let config = VoterConfig {
            data_dir: folder.clone(),
            self_addr: format!("127.0.0.1:{}", free_port()),
            partner_addrs: Vec::new(),
            security: Security::default(),
            ..VoterConfig::default()
        };
        Self { voter: Some(Voter::start(config).expect("a voter that starts")), folder }
    }

    fn client(&self) -> Client {
        self.voter.as_ref().expect("it runs until the end").client()
    }

    fn member(&self, name: &str) -> Embedded {
        let base = "/service/batman".to_owned();
        Embedded::new(self.client(), DcsScope { base, name: MemberName::from(name), timeouts: times(TTL) })
    }

    async fn apply(&self, late: Txn) -> Outcome {
        match self.client().submit(late, LIMIT).await {
            Submitted::Done(outcome) => outcome,
            other @ (Submitted::Indeterminate(_) | Submitted::Failed(_)) => panic!("no answer: {other:?}"),
        }
    }

    async fn key(&self, path: &str) -> Option<KeyValue> {
        let key = format!("/service/batman/{path}").into_bytes();
        let found = self.member("nobody").read_range(range(key), deadline()).await.expect("an answer");
        found.kvs.into_iter().next()
    }

    async fn leader(&self) -> Option<String> {
        self.key("leader").await.map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        drop(self.voter.take());
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

fn deadline() -> Deadline {
    Deadline::after(LIMIT)
}

fn done<T: std::fmt::Debug>(result: WriteResult<T>) {
    assert!(matches!(result, WriteResult::Done(_)), "{result:?}");
}

/// The operation's next transaction, to be applied later.
fn delayed(member: &Embedded, operation: &Operation, lease: u64) -> Txn {
    request(&member.local.keys, operation.txn(&member.holder(), lease))
}

/// Runs the read of a release, and returns its write.
async fn delayed_release(member: &Embedded, last: Option<ShutdownPosition>) -> Txn {
    let read = Operation::release(last, RELEASED.into());
    let Ok(response) = member.send(&read, deadline()).await else { panic!("the store answers") };
    let Next::Send(write) = read.on_response(&mut member.holder(), &response) else { panic!("the member leads") };
    delayed(member, &write, 0)
}

fn ended_at(position: u64) -> Option<ShutdownPosition> {
    let end = Lsn::new(position);
    Some(ShutdownPosition { timeline: Timeline::FIRST, checkpoint: end, publish: end })
}

/// Any write after a lock write without a reply replaces the lease.
async fn write_member_key(member: &Embedded) {
    done(publish_member(member, &tamada_model::Member::default(), deadline()).await.0);
}

#[tokio::test]
async fn an_abandoned_acquire_is_refused() {
    let fixture = Fixture::new();
    let a = fixture.member("a");
    let lease = a.ensure_lease(deadline()).await.expect("a lease");
    for late in [delayed(&a, &Operation::acquire(Vec::new()), lease), delayed(&a, &Operation::take(Vec::new()), lease)]
    {
        a.lease.state().mark_pending_lock_write();
        write_member_key(&a).await;
        assert_eq!(fixture.apply(late).await.result, Err(Refusal::LeaseNotFound));
        assert_eq!(fixture.leader().await, None);
    }
}

#[tokio::test]
async fn a_release_cancels_pending_acquires() {
    let fixture = Fixture::new();
    let a = fixture.member("a");
    let lease = a.ensure_lease(deadline()).await.expect("a lease");
    let late = delayed(&a, &Operation::acquire(Vec::new()), lease);
    done(a.lock(Intent::Acquire, &mut PendingWrites::default(), deadline()).await);
    a.lease.state().mark_pending_lock_write();
    done(a.release(None, RELEASED, deadline()).await);
    assert_eq!(fixture.apply(late).await.result, Err(Refusal::LeaseNotFound));
    assert_eq!(fixture.leader().await, None);
}

#[tokio::test]
async fn an_acquire_whose_reply_was_lost_moves_to_the_new_lease() {
    let fixture = Fixture::new();
    let a = fixture.member("a");
    let lease = a.ensure_lease(deadline()).await.expect("a lease");
    fixture.apply(delayed(&a, &Operation::acquire(Vec::new()), lease)).await.result.expect("the lease is there");
    a.lease.state().mark_pending_lock_write();
    write_member_key(&a).await;
    assert_eq!(fixture.leader().await.as_deref(), Some("a"));
    done(a.lock(Intent::Renew, &mut PendingWrites::default(), deadline()).await);
    assert_eq!(
        fixture.client().lease(lease.cast_signed(), LIMIT).await.expect("an answer"),
        None,
        "the old lease was revoked"
    );
}

#[tokio::test]
async fn a_delayed_take_does_not_overwrite_a_newer_holder() {
    let fixture = Fixture::new();
    let (a, b) = (fixture.member("a"), fixture.member("b"));
    let lease = a.ensure_lease(deadline()).await.expect("a lease");
    let late = delayed(&a, &Operation::take(Vec::new()), lease);
    done(b.lock(Intent::Acquire, &mut PendingWrites::default(), deadline()).await);
    assert!(!fixture.apply(late).await.result.expect("not refused").succeeded);
    assert_eq!(fixture.leader().await.as_deref(), Some("b"));
}

#[tokio::test]
async fn a_delayed_release_does_not_delete_a_newer_lock() {
    let fixture = Fixture::new();
    let a = fixture.member("a");
    done(a.lock(Intent::Acquire, &mut PendingWrites::default(), deadline()).await);
    let write = delayed_release(&a, ended_at(100)).await;
    let late = || write.clone();
    done(a.release(None, RELEASED, deadline()).await);
    done(a.lock(Intent::Acquire, &mut PendingWrites::default(), deadline()).await);
    assert!(!fixture.apply(late()).await.result.expect("not refused").succeeded);
    assert_eq!(fixture.leader().await.as_deref(), Some("a"));
    assert_eq!(fixture.key("status").await, None);

    done(a.release(ended_at(200), RELEASED, deadline()).await);
    let status = fixture.key("status").await;
    assert!(status.is_some());
    fixture.apply(late()).await.result.expect("not refused");
    assert_eq!(fixture.key("status").await, status, "the newer status is kept");
}

#[tokio::test]
async fn a_delayed_release_does_not_delete_a_lock_that_was_renewed_since() {
    let fixture = Fixture::new();
    let a = fixture.member("a");
    done(a.lock(Intent::Acquire, &mut PendingWrites::default(), deadline()).await);
    let late = delayed_release(&a, None).await;
    done(a.lock(Intent::Renew, &mut PendingWrites::default(), deadline()).await);
    assert!(!fixture.apply(late).await.result.expect("not refused").succeeded);
    assert_eq!(fixture.leader().await.as_deref(), Some("a"));
}

/// The keys are never absent, so other members see neither a free lock nor a member that leaves.
#[tokio::test]
async fn a_new_ttl_moves_the_keys_to_a_new_lease() {
    let fixture = Fixture::new();
    let a = fixture.member("a");
    write_member_key(&a).await;
    done(a.lock(Intent::Acquire, &mut PendingWrites::default(), deadline()).await);
    let old = fixture.key("leader").await.expect("the lock is taken");
    a.local().set_times(times(TTL * 2));
    done(a.lock(Intent::Renew, &mut PendingWrites::default(), deadline()).await);
    let (leader, member) = (fixture.key("leader").await, fixture.key("members/a").await);
    let (leader, member) = (leader.expect("still ours"), member.expect("still there"));
    assert_eq!((leader.created, member.version), (old.created, 2));
    assert_eq!(leader.lease, member.lease);
    assert_ne!(leader.lease, old.lease);
    let lease = fixture.client().lease(leader.lease, LIMIT).await.expect("an answer").expect("it is there");
    assert_eq!(lease.ttl, TTL * 2);
    write_member_key(&a).await;
    assert_eq!(fixture.key("members/a").await, Some(member), "nothing was to be written");
}

#[tokio::test]
async fn a_lease_that_ended_is_replaced() {
    let fixture = Fixture::new();
    let a = fixture.member("a");
    let lease = a.ensure_lease(deadline()).await.expect("a lease");
    fixture.apply(txn([], [tamada_raft::Op::Revoke(lease.cast_signed())], [])).await.result.expect("it is there");
    a.lease.state().mark_pending_lock_write();
    done(a.lock(Intent::Acquire, &mut PendingWrites::default(), deadline()).await);
    assert_ne!(a.ensure_lease(deadline()).await.expect("a lease"), lease);
}

#[tokio::test]
async fn the_watch_starts_over_when_the_revision_goes_back() {
    let fixture = Fixture::new();
    let dcs = tamada_dcs::kv::KvDcs::new(fixture.member("a"));
    let member = dcs.backend();
    // As after a restore: the member has seen a revision that the store has not reached.
    member.observe_revision(1_000_000);
    let mut changed = tamada_dcs::Dcs::changed(&dcs);
    deadline().limit(changed.changed()).await.expect("the watch begins").expect("it runs");
    member.list(deadline()).await.expect("the store answers");
    deadline().limit(changed.changed()).await.expect("the watch begins again").expect("it runs");
    assert!(matches!(
        fixture.member("b").lock(Intent::Acquire, &mut PendingWrites::default(), deadline()).await,
        WriteResult::Done(_)
    ));
    deadline().limit(changed.changed()).await.expect("the new leader is noticed").expect("it runs");
}
