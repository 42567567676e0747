//! Tests of the DCS model and its client, mostly with requests that are delivered late.

use std::sync::Arc;
use std::time::Duration;

use tamada_core::DcsWrite;
use tamada_model::{
    Cluster, Document, FailoverRequest, Lsn, Member, MemberName, Mono, ShutdownPosition, Status, Timeline, WriteOutcome,
};
use tamada_wire::keys::{self, CONFIG, HISTORY, INITIALIZE, LEADER, STATUS, SYNC};

use super::transact::Refusal;
use super::{Changed, Client, DcsModel, NextStep, Request, Response};
use crate::{Moment, Rng};
use tamada_dcs_lock::txn::{Found, version};

const TTL: Duration = Duration::from_secs(30);
const SECOND: Duration = Duration::from_secs(1);

/// A DCS and a clock that all clients share.
struct Fixture {
    dcs: DcsModel,
    now: Moment,
    members: u64,
}

impl Fixture {
    fn new() -> Self {
        Self { dcs: DcsModel::default(), now: Moment::default(), members: 0 }
    }

    fn member(&mut self, name: &str) -> Client {
        self.members += 1;
        Client::new(MemberName::new(name), TTL, self.members)
    }

    fn mono(&self) -> Mono {
        Mono::new(self.now.since(Moment::default()))
    }

    fn advance(&mut self, time: Duration) {
        self.now = self.now + time;
        self.dcs.expire(self.now);
    }

    fn build_request(&self, client: &mut Client, write: &DcsWrite) -> Request {
        client.write(write, self.mono())
    }

    /// Exchanges the operation's first message, and returns its second.
    fn next_request(&mut self, client: &mut Client, write: &DcsWrite) -> Request {
        let first = self.build_request(client, write);
        let response = self.dcs.handle(&first, self.now);
        let NextStep::Send(second) = client.on_response(&first, response, self.mono()) else {
            panic!("{write:?} ended")
        };
        second
    }

    /// Exchanges messages until the operation has a result.
    fn complete(&mut self, client: &mut Client, mut request: Request) -> WriteOutcome {
        loop {
            let response = self.dcs.handle(&request, self.now);
            match client.on_response(&request, response, self.mono()) {
                NextStep::Send(next) => request = next,
                NextStep::Written(outcome) => return outcome,
                NextStep::Cluster(_) | NextStep::Untrusted => panic!("a write was answered with a cluster"),
            }
        }
    }

    fn write(&mut self, client: &mut Client, write: &DcsWrite) -> WriteOutcome {
        let request = self.build_request(client, write);
        self.complete(client, request)
    }

    fn write_ok(&mut self, client: &mut Client, write: &DcsWrite) {
        assert_eq!(self.write(client, write), WriteOutcome::Done, "{write:?}");
    }

    fn touch(&mut self, client: &mut Client) {
        if let Some(request) = client.touch(&record(1).into(), self.mono()) {
            assert_eq!(self.complete(client, request), WriteOutcome::Done);
        }
    }

    fn read(&mut self, client: &mut Client) -> Arc<Cluster> {
        let request = client.read(self.mono());
        let response = self.dcs.handle(&request, self.now);
        expect_cluster(client.on_response(&request, response, self.mono()))
    }

    fn apply_late(&mut self, late: &Request) -> Result<bool, Refusal> {
        match self.dcs.handle(late, self.now) {
            Response::Written(outcome) => outcome.result.map(|reply| reply.succeeded),
            Response::Cluster { .. } => panic!("a write was answered with a cluster"),
        }
    }

    fn leader(&self) -> Option<&str> {
        self.dcs.leader().map(|(name, _)| name.as_str())
    }

    fn key(&self, key: &str) -> Option<Found> {
        self.dcs.entries.get(key).cloned()
    }
}

fn expect_cluster(step: NextStep) -> Arc<Cluster> {
    match step {
        NextStep::Cluster(cluster) => cluster,
        NextStep::Written(_) | NextStep::Send(_) | NextStep::Untrusted => {
            panic!("a read was not answered with a cluster")
        }
    }
}

fn record(position: u64) -> Member {
    Member { state: Some("running".into()), xlog_location: Some(Lsn::new(position)), ..Member::default() }
}

fn status(position: u64) -> Option<Status> {
    Some(Status { optime: Lsn::new(position), ..Status::default() })
}

const RENEW: DcsWrite = DcsWrite::Renew { status: None, failsafe: None };
const RELEASE: DcsWrite = DcsWrite::Release { last: None };

#[test]
fn timed_out_acquire_is_rejected_when_it_arrives_late() {
    for write in [DcsWrite::Acquire, DcsWrite::Take] {
        let mut fixture = Fixture::new();
        let mut a = fixture.member("a");
        fixture.touch(&mut a);
        let late = fixture.build_request(&mut a, &write);
        assert!(matches!(a.on_timeout(&late), WriteOutcome::Indeterminate(_)));
        fixture.touch(&mut a);
        assert_eq!(fixture.apply_late(&late), Err(Refusal::LeaseNotFound));
        assert_eq!(fixture.leader(), None);
    }
}

#[test]
fn timed_out_renewal_cannot_recreate_the_lock_late() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    fixture.touch(&mut a);
    let renewal = fixture.build_request(&mut a, &RENEW);
    let response = fixture.dcs.handle(&renewal, fixture.now);
    let NextStep::Send(late) = a.on_response(&renewal, response, fixture.mono()) else {
        panic!("the lock is free to be taken")
    };
    a.on_timeout(&late);
    fixture.write_ok(&mut a, &RENEW);
    fixture.write_ok(&mut a, &RELEASE);
    assert_eq!(fixture.apply_late(&late), Err(Refusal::LeaseNotFound));
    assert_eq!(fixture.leader(), None);
}

#[test]
fn late_acquire_is_rejected_after_its_lease_expires() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    fixture.touch(&mut a);
    let late = fixture.build_request(&mut a, &DcsWrite::Acquire);
    drop(a);
    fixture.advance(TTL);
    assert_eq!(fixture.apply_late(&late), Err(Refusal::LeaseNotFound));
}

#[test]
fn release_invalidates_earlier_requests() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    fixture.touch(&mut a);
    let late = fixture.build_request(&mut a, &DcsWrite::Acquire);
    a.on_timeout(&late);
    fixture.write_ok(&mut a, &DcsWrite::Take);
    fixture.write_ok(&mut a, &RELEASE);
    assert_eq!(fixture.apply_late(&late), Err(Refusal::LeaseNotFound));
    assert_eq!(fixture.leader(), None);
}

#[test]
fn lock_acquired_without_a_reply_moves_to_the_new_lease() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    fixture.touch(&mut a);
    let unanswered = fixture.build_request(&mut a, &DcsWrite::Acquire);
    assert_eq!(fixture.apply_late(&unanswered), Ok(true));
    a.on_timeout(&unanswered);
    let earlier_attempt = fixture.key(LEADER).expect("the acquire was applied");
    fixture.touch(&mut a);
    let after = fixture.key(LEADER).expect("the lock moved to the new lease");
    assert_eq!(after.created, earlier_attempt.created);
    assert_ne!(after.lease, earlier_attempt.lease);
    fixture.write_ok(&mut a, &RENEW);
    assert_eq!(fixture.leader(), Some("a"));
}

#[test]
fn late_release_does_not_delete_a_lock_that_was_confirmed_since() {
    for confirmation in [RENEW, DcsWrite::Acquire] {
        let mut fixture = Fixture::new();
        let mut a = fixture.member("a");
        fixture.write_ok(&mut a, &DcsWrite::Acquire);
        let late = fixture.next_request(&mut a, &RELEASE);
        a.on_timeout(&late);
        fixture.write_ok(&mut a, &confirmation);
        assert_eq!(fixture.apply_late(&late), Ok(false));
        assert_eq!(fixture.leader(), Some("a"));
    }
}

#[test]
fn release_follows_a_lock_that_moves_to_a_new_lease() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    fixture.write_ok(&mut a, &DcsWrite::Acquire);
    let release = fixture.next_request(&mut a, &RELEASE);
    a.set_ttl(TTL * 2);
    fixture.touch(&mut a);
    assert_eq!(fixture.complete(&mut a, release), WriteOutcome::Done);
    assert_eq!(fixture.leader(), None);
}

#[test]
fn late_take_does_not_overwrite_a_new_holder() {
    let mut fixture = Fixture::new();
    let (mut a, mut b) = (fixture.member("a"), fixture.member("b"));
    fixture.touch(&mut a);
    let late = fixture.build_request(&mut a, &DcsWrite::Take);
    fixture.write_ok(&mut b, &DcsWrite::Acquire);
    assert_eq!(fixture.apply_late(&late), Ok(false));
    assert_eq!(fixture.leader(), Some("b"));
}

#[test]
fn late_renewal_extends_only_a_lock_still_held() {
    let mut fixture = Fixture::new();
    let (mut a, mut b) = (fixture.member("a"), fixture.member("b"));
    fixture.write_ok(&mut a, &DcsWrite::Acquire);
    let late = fixture.build_request(&mut a, &RENEW);
    fixture.advance(TTL / 2);
    assert_eq!(fixture.apply_late(&late), Ok(true));
    assert_eq!(fixture.dcs.leader().map(|(_, end)| end), Some(fixture.now + TTL));
    fixture.advance(TTL);
    assert_eq!(fixture.apply_late(&late), Ok(false));
    assert_eq!(fixture.leader(), None);
    fixture.write_ok(&mut b, &DcsWrite::Acquire);
    assert_eq!(fixture.apply_late(&late), Ok(false));
    assert_eq!(fixture.leader(), Some("b"));
}

#[test]
fn late_renewal_restores_an_old_status_until_the_next_renewal() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    fixture.write_ok(&mut a, &DcsWrite::Acquire);
    let late = fixture.build_request(&mut a, &DcsWrite::Renew { status: status(100), failsafe: None });
    fixture.write_ok(&mut a, &DcsWrite::Renew { status: status(200), failsafe: None });
    assert_eq!(fixture.apply_late(&late), Ok(true));
    assert_eq!(fixture.read(&mut a).status.optime, Lsn::new(100));
    fixture.write_ok(&mut a, &DcsWrite::Renew { status: status(200), failsafe: None });
    assert_eq!(fixture.read(&mut a).status.optime, Lsn::new(200));
}

#[test]
fn late_release_does_not_delete_a_reacquired_lock() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    fixture.write_ok(&mut a, &DcsWrite::Acquire);
    let last = ShutdownPosition { timeline: Timeline::FIRST, checkpoint: Lsn::new(100), publish: Lsn::new(100) };
    let read = fixture.build_request(&mut a, &DcsWrite::Release { last: Some(last) });
    let response = fixture.dcs.handle(&read, fixture.now);
    let NextStep::Send(late) = a.on_response(&read, response, fixture.mono()) else {
        panic!("the lock is held, so a second request follows")
    };
    fixture.write_ok(&mut a, &RELEASE);
    fixture.write_ok(&mut a, &DcsWrite::Acquire);
    assert_eq!(fixture.apply_late(&late), Ok(false));
    assert_eq!((fixture.leader(), fixture.key(STATUS)), (Some("a"), None));
}

#[test]
fn late_compare_and_swap_fails_after_another_write() {
    let mut fixture = Fixture::new();
    let (mut a, mut operator) = (fixture.member("a"), Client::operator(100));
    fixture.dcs.put_raw(SYNC, "{}", fixture.now);
    let expected_version = version(fixture.key(SYNC).expect("it was written").modified);
    let late = a.put(SYNC, r#"{"leader":"a"}"#, Some(&expected_version), fixture.mono());
    let faster = operator.put(SYNC, r#"{"leader":"b"}"#, Some(&expected_version), fixture.mono());
    assert_eq!(fixture.complete(&mut operator, faster), WriteOutcome::Done);
    assert_eq!(fixture.apply_late(&late), Ok(false));
    assert_eq!(fixture.dcs.raw(SYNC), Some(r#"{"leader":"b"}"#));
}

#[test]
fn writes_without_a_version_apply_however_late() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    let (begin, history) = (DcsWrite::BeginBootstrap, DcsWrite::SetHistory(Vec::new()));
    let late = [fixture.build_request(&mut a, &begin), fixture.build_request(&mut a, &history)];
    fixture.advance(TTL * 10);
    assert!(late.iter().all(|late| fixture.apply_late(late) == Ok(true)));
    assert_eq!((fixture.dcs.raw(INITIALIZE), fixture.dcs.raw(HISTORY)), (Some(""), Some("[]")));
}

/// No reader sees the member key or the lock disappear.
#[test]
fn ttl_change_moves_the_keys_to_a_new_lease() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    fixture.touch(&mut a);
    fixture.write_ok(&mut a, &DcsWrite::Acquire);
    let earlier_attempt = fixture.key(LEADER).expect("the lock is taken");
    fixture.dcs.take_changes();
    a.set_ttl(TTL * 2);
    fixture.write_ok(&mut a, &RENEW);
    let (leader, member) = (fixture.key(LEADER).expect("still ours"), fixture.key("members/a").expect("still there"));
    assert_eq!((leader.created, leader.lease), (earlier_attempt.created, member.lease));
    assert_ne!(leader.lease, earlier_attempt.lease);
    assert_eq!(fixture.dcs.next_expiry(), Some(fixture.now + TTL * 2), "the old lease has ended");
    assert!(!fixture.dcs.take_changes().has(Changed::Members));
}

#[test]
fn a_lease_that_ended_is_replaced() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    fixture.touch(&mut a);
    fixture.write_ok(&mut a, &DcsWrite::Acquire);
    fixture.advance(TTL);
    assert_eq!((fixture.leader(), fixture.key("members/a")), (None, None));
    fixture.write_ok(&mut a, &RENEW);
    fixture.touch(&mut a);
    assert_eq!(fixture.leader(), Some("a"));
    assert!(fixture.key("members/a").is_some());
}

#[test]
fn lease_granted_without_a_reply_is_reused_by_the_retry() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    let begin = fixture.build_request(&mut a, &DcsWrite::Acquire);
    assert_eq!(fixture.apply_late(&begin), Ok(true));
    assert!(matches!(a.on_timeout(&begin), WriteOutcome::Failed(_)), "the lock was not asked for yet");
    assert_eq!(fixture.complete(&mut a, begin.retry()), WriteOutcome::Done);
    fixture.advance(TTL / 2);
    fixture.write_ok(&mut a, &RENEW);
    fixture.advance(TTL / 2);
    assert_eq!((fixture.leader(), fixture.dcs.leases.len()), (Some("a"), 1));
}

#[test]
fn retry_recognizes_the_first_attempt() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    fixture.touch(&mut a);
    let acquire = fixture.build_request(&mut a, &DcsWrite::Acquire);
    assert_eq!(fixture.apply_late(&acquire), Ok(true));
    assert_eq!(fixture.complete(&mut a, acquire.retry()), WriteOutcome::Done);
    fixture.dcs.put_raw(SYNC, "{}", fixture.now);
    let expected_version = version(fixture.dcs.revision());
    let swap = a.put(SYNC, r#"{"leader":"a"}"#, Some(&expected_version), fixture.mono());
    assert_eq!(fixture.apply_late(&swap), Ok(true));
    assert_eq!(fixture.complete(&mut a, swap.retry()), WriteOutcome::Done);
    let begin = fixture.build_request(&mut a, &DcsWrite::BeginBootstrap);
    assert_eq!(fixture.apply_late(&begin), Ok(true));
    assert!(
        matches!(fixture.complete(&mut a, begin.retry()), WriteOutcome::Indeterminate(_)),
        "other members write the same value"
    );
}

#[test]
fn lease_counts_from_arrival_and_ends_on_expiry() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    fixture.touch(&mut a);
    let acquire = fixture.build_request(&mut a, &DcsWrite::Acquire);
    fixture.advance(SECOND);
    assert_eq!(fixture.complete(&mut a, acquire), WriteOutcome::Done);
    let end = fixture.now + TTL;
    assert_eq!(fixture.dcs.next_expiry(), Some(end));
    fixture.dcs.expire(end - Duration::from_nanos(1));
    assert_eq!(fixture.leader(), Some("a"));
    fixture.now = end + SECOND;
    assert_eq!(fixture.leader(), Some("a"), "the DCS may expire leases late");
    fixture.dcs.expire(fixture.now);
    assert_eq!(fixture.leader(), None);
    assert!(fixture.dcs.take_changes().has(Changed::Leader));
}

#[test]
fn dcs_election_restarts_leases() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    fixture.write_ok(&mut a, &DcsWrite::Acquire);
    fixture.advance(TTL - SECOND);
    fixture.dcs.new_leader(fixture.now);
    fixture.advance(TTL - SECOND);
    assert_eq!(fixture.leader(), Some("a"));
    fixture.advance(SECOND);
    assert_eq!(fixture.leader(), None);
}

#[test]
fn rejected_transaction_changes_nothing() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    fixture.write_ok(&mut a, &DcsWrite::Acquire);
    let late = fixture.build_request(&mut a, &DcsWrite::Renew { status: status(100), failsafe: None });
    fixture.advance(TTL);
    fixture.dcs.put_raw(LEADER, "b", fixture.now);
    let earlier_attempt = (fixture.dcs.entries.clone(), fixture.dcs.revision());
    assert_eq!(fixture.apply_late(&late), Ok(false));
    let touch = a.touch(&record(1).into(), fixture.mono()).expect("there is something to write");
    assert_eq!(fixture.apply_late(&touch), Err(Refusal::LeaseNotFound));
    assert_eq!((fixture.dcs.entries.clone(), fixture.dcs.revision()), earlier_attempt);
}

#[test]
fn member_key_is_written_only_when_changed_or_due() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    fixture.touch(&mut a);
    assert!(a.touch(&record(1).into(), fixture.mono()).is_none());
    assert!(a.touch(&record(2).into(), fixture.mono()).is_some());
    fixture.advance(TTL / 3);
    let renewal = a.touch(&record(1).into(), fixture.mono()).expect("the lease is due");
    let revision = fixture.dcs.revision();
    assert_eq!(fixture.complete(&mut a, renewal), WriteOutcome::Done);
    assert_eq!(fixture.dcs.revision(), revision, "the key was as it should be");
    assert!(a.touch(&record(1).into(), fixture.mono()).is_none());
    fixture.dcs.delete_raw("members/a", fixture.now);
    fixture.read(&mut a);
    assert!(a.touch(&record(1).into(), fixture.mono()).is_some());
}

#[test]
fn renewal_without_changes_keeps_the_view() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    fixture.write_ok(&mut a, &DcsWrite::Acquire);
    fixture.write_ok(&mut a, &DcsWrite::Renew { status: status(100), failsafe: None });
    let earlier_attempt = fixture.dcs.cluster();
    fixture.dcs.take_changes();
    fixture.write_ok(&mut a, &DcsWrite::Renew { status: status(100), failsafe: None });
    assert!(Arc::ptr_eq(&earlier_attempt, &fixture.dcs.cluster()));
    let changes = fixture.dcs.take_changes();
    assert!(changes.has(Changed::Renewal) && !changes.should_notify(false));
}

#[test]
fn own_status_and_member_updates_do_not_notify() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    fixture.touch(&mut a);
    assert!(fixture.dcs.take_changes().should_notify(true));
    fixture.dcs.put_raw("members/a", "{}", fixture.now);
    assert!(!fixture.dcs.take_changes().should_notify(false));
    fixture.dcs.put_raw(STATUS, "1", fixture.now);
    let changes = fixture.dcs.take_changes();
    assert!(changes.should_notify(false) && !changes.should_notify(true));
}

/// Valid and invalid values.
const TEXTS: [&str; 6] = ["", "a", "{}", "7277694203142172922", r#"{"leader":"a","member":"b"}"#, r#"{"optime":5}"#];
const KEYS: [&str; 10] = [
    LEADER,
    CONFIG,
    STATUS,
    SYNC,
    HISTORY,
    INITIALIZE,
    keys::FAILOVER,
    keys::FAILSAFE,
    keys::LEADER_OPTIME,
    "members/a",
];

#[test]
fn incremental_view_equals_a_full_read() {
    let (mut rng, mut fixture) = (Rng::new(1), Fixture::new());
    for _ in 0..2000 {
        let key = *rng.pick(&KEYS);
        match rng.ratio(1, 3) {
            true => fixture.dcs.delete_raw(key, fixture.now),
            false => fixture.dcs.put_raw(key, rng.pick::<&str>(&TEXTS), fixture.now),
        }
        if rng.ratio(1, 2) {
            let entries = fixture.dcs.entries.iter().map(|(key, entry)| keys::Entry {
                key,
                value: entry.value.as_bytes(),
                version: version(entry.modified),
                session: None,
            });
            let all = keys::parse_cluster(entries);
            assert_eq!(*fixture.dcs.cluster(), all);
            assert_eq!(fixture.leader(), all.leader_name().map(MemberName::as_str));
        }
    }
}

#[test]
fn restored_dcs_continues_from_the_snapshot() {
    let mut fixture = Fixture::new();
    let mut a = fixture.member("a");
    fixture.write_ok(&mut a, &DcsWrite::BeginBootstrap);
    let backup = fixture.dcs.snapshot();
    fixture.touch(&mut a);
    fixture.write_ok(&mut a, &DcsWrite::Acquire);
    fixture.dcs.restore(&backup, fixture.now);
    assert!(fixture.dcs.take_changes().has(Changed::Leader));
    let cluster = fixture.dcs.cluster();
    assert_eq!((cluster.is_bootstrapping(), cluster.members.len()), (true, 0));
    assert_eq!(fixture.leader(), None);
    let read = a.read(fixture.mono());
    assert_eq!(fixture.complete(&mut a, read), WriteOutcome::Done, "the read reclaims the lock");
    assert_eq!(fixture.leader(), Some("a"));
    fixture.dcs.wipe(fixture.now);
    assert_eq!(*fixture.dcs.cluster(), Cluster::default());
    assert_eq!(fixture.dcs.revision(), 0);
}

#[test]
fn an_operator_needs_no_lease() {
    let mut fixture = Fixture::new();
    let mut operator = Client::operator(100);
    let config: Document = [("pause".to_owned(), true.into())].into_iter().collect();
    fixture.write_ok(&mut operator, &DcsWrite::SetConfig(config));
    let request = FailoverRequest { candidate: Some(MemberName::new("b")), ..FailoverRequest::default() };
    let sent_at = operator.set_failover(&request, None, fixture.mono());
    assert_eq!(fixture.complete(&mut operator, sent_at), WriteOutcome::Done);
    let cluster = fixture.read(&mut operator);
    assert_eq!(cluster.failover.as_ref().map(|failover| &failover.value), Some(&request));
    assert_eq!(fixture.dcs.next_expiry(), None);
}
