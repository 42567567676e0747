//! Conformance checks for the leader lock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Lsn, MemberName, ShutdownPosition, Status, Timeline, TimelineFingerprint};

use super::{
    CheckResult, Expiry, Fixture, LONG_TTL, TIMEOUT, conflict, done, expect, expect_eq, is_free, leader, member_record,
    read_cluster, times,
};
use crate::{BoxFuture, Dcs, LockResult, Renewal, WriteResult};

pub async fn only_one_acquires(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    let version = done(a.acquire_leader(TIMEOUT).await)?.version;
    conflict(b.acquire_leader(TIMEOUT).await)?;
    let cluster = read_cluster(&b).await?;
    expect_eq("leader", cluster.leader_name(), Some(&MemberName::from("a")))?;
    expect_eq("version", cluster.leader.map(|leader| leader.version), Some(version))
}

pub async fn of_many_at_once_only_one_acquires(fixture: Fixture) -> CheckResult {
    let clients: Vec<_> = (0..5).map(|n| fixture.open(&format!("m{n}"))).collect();
    let attempts = clients.iter().map(|dcs| dcs.acquire_leader(TIMEOUT));
    let replies = futures_util::future::join_all(attempts).await;
    let won = replies.iter().filter(|reply| matches!(reply, WriteResult::Done(_))).count();
    let lost = replies.iter().filter(|reply| matches!(reply, WriteResult::Conflict)).count();
    expect_eq("winners and losers", (won, lost), (1, 4))
}

/// A renewal re-creates a missing lock, so it competes with acquisitions.
pub async fn renewing_and_acquiring_at_once_have_one_winner(fixture: Fixture) -> CheckResult {
    let (a, b, c) = (fixture.open("a"), fixture.open("b"), fixture.open("c"));
    for round in 0..20 {
        let renewed = a.renew_leader(Renewal::default(), TIMEOUT);
        let (a_has, b_has, c_has) = tokio::join!(renewed, b.acquire_leader(TIMEOUT), c.acquire_leader(TIMEOUT));
        let won = [&a_has, &b_has, &c_has].iter().filter(|reply| matches!(reply, WriteResult::Done(_))).count();
        expect_eq(&format!("winners of round {round}"), won, 1)?;
        for dcs in [&a, &b, &c] {
            dcs.release_leader(None, TIMEOUT).await;
        }
    }
    Ok(())
}

pub async fn acquiring_twice_succeeds(fixture: Fixture) -> CheckResult {
    let a = fixture.open("a");
    let first = done(a.acquire_leader(TIMEOUT).await)?;
    let second = done(a.acquire_leader(TIMEOUT).await)?;
    // Without sessions, renewing the lock means writing it again.
    if fixture.backend.guarantees().sessions { expect_eq("grant", second, first) } else { Ok(()) }
}

/// A second process with the same member name can take the lock over only by renewing it.
pub async fn another_process_with_the_same_name_does_not_acquire(fixture: Fixture) -> CheckResult {
    let (a, other) = (fixture.open("a"), fixture.open("a"));
    done(a.acquire_leader(TIMEOUT).await)?;
    conflict(other.acquire_leader(TIMEOUT).await)
}

pub async fn renewing_keeps_the_lock_beyond_its_ttl(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open_with_short_ttl("a"), fixture.open("b"));
    let ttl = fixture.backend.shortest_ttl();
    done(a.acquire_leader(TIMEOUT).await)?;
    let started = fixture.backend.now();
    while fixture.backend.now() < started + ttl * 2 + fixture.backend.expiry_delay() {
        fixture.sleep(ttl / 3).await;
        done(a.renew_leader(Renewal::default(), TIMEOUT).await)?;
        expect_eq("leader", leader(&b).await?, Some("a".to_owned()))?;
    }
    conflict(b.acquire_leader(TIMEOUT).await)
}

pub async fn an_unrenewed_lock_expires_after_its_ttl_and_not_before(fixture: Fixture) -> CheckResult {
    let a = fixture.open_with_short_ttl("a");
    done(a.touch_member(&member_record(1), TIMEOUT).await)?;
    lasts_as_granted(fixture, a, |a| a.acquire_leader(TIMEOUT)).await
}

pub async fn a_renewed_lock_expires_after_its_ttl_and_not_before(fixture: Fixture) -> CheckResult {
    let a = fixture.open_with_short_ttl("a");
    done(a.acquire_leader(TIMEOUT).await)?;
    lasts_as_granted(fixture, a, |a| a.renew_leader(Renewal::default(), TIMEOUT)).await
}

pub async fn a_taken_lock_expires_after_its_ttl_and_not_before(fixture: Fixture) -> CheckResult {
    let a = fixture.open_with_short_ttl("a");
    done(a.touch_member(&member_record(1), TIMEOUT).await)?;
    lasts_as_granted(fixture, a, |a| a.take_leader(TIMEOUT)).await
}

/// The holder counts the ttl from the moment it sent the request. Fencing depends on this guarantee. Half of the
/// session has passed by then, so the operation must renew it.
async fn lasts_as_granted(
    fixture: Fixture,
    a: Arc<dyn Dcs>,
    operation: fn(&dyn Dcs) -> BoxFuture<'_, LockResult>,
) -> CheckResult {
    let b = fixture.open("b");
    fixture.sleep(fixture.backend.shortest_ttl() / 2).await;
    let sent_at = fixture.backend.now();
    let end = sent_at + done(operation(&*a).await)?.ttl;
    drop(a);
    loop {
        let reply = b.acquire_leader(TIMEOUT).await;
        let now = fixture.backend.now();
        match reply {
            WriteResult::Done(_) if now < end => return Err(format!("lost {:?} too early", end - now)),
            WriteResult::Done(_) => return Ok(()),
            WriteResult::Conflict if now < end + fixture.backend.expiry_delay() + TIMEOUT => {
                fixture.sleep(Duration::from_millis(50)).await
            }
            other @ (WriteResult::Conflict | WriteResult::Indeterminate(_) | WriteResult::Failed(_)) => {
                return Err(format!("{:?} after its end: {other:?}", now.saturating_sub(end)));
            }
        }
    }
}

pub async fn renewing_never_overwrites_another_holder(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open_with_short_ttl("a"), fixture.open("b"));
    done(a.acquire_leader(TIMEOUT).await)?;
    fixture.wait_until("the lock is free", &b, is_free).await?;
    done(b.acquire_leader(TIMEOUT).await)?;
    let renewal = Renewal { status: Some(status(77)), failsafe: None };
    conflict(a.renew_leader(renewal, TIMEOUT).await)?;
    let cluster = read_cluster(&a).await?;
    expect_eq("leader", cluster.leader_name(), Some(&MemberName::from("b")))?;
    expect_eq("status", cluster.status, Status::default())
}

pub async fn renewing_recreates_a_lock_that_vanished(fixture: Fixture) -> CheckResult {
    let a = fixture.open_with_short_ttl("a");
    done(a.acquire_leader(TIMEOUT).await)?;
    fixture.wait_until("the lock is free", &a, |cluster| cluster.leader.is_none()).await?;
    let version = done(a.renew_leader(Renewal::default(), TIMEOUT).await)?.version;
    expect_eq("version", read_cluster(&a).await?.leader.map(|leader| leader.version), Some(version))
}

/// The lease of the previous process expires, and must not take the key with it.
pub async fn a_restarted_holder_keeps_its_lock(fixture: Fixture) -> CheckResult {
    let before = fixture.open_with_short_ttl("a");
    done(before.acquire_leader(TIMEOUT).await)?;
    drop(before);
    let after = fixture.open("a");
    done(after.renew_leader(Renewal::default(), TIMEOUT).await)?;
    fixture.wait_for_expiry().await;
    expect_eq("leader", leader(&after).await?, Some("a".to_owned()))
}

pub async fn taking_overwrites(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    done(a.take_leader(TIMEOUT).await)?;
    done(b.take_leader(TIMEOUT).await)?;
    expect_eq("leader", leader(&a).await?, Some("b".to_owned()))?;
    conflict(a.renew_leader(Renewal::default(), TIMEOUT).await)
}

pub async fn releasing_frees_the_lock_and_publishes_the_last_position(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    done(a.acquire_leader(TIMEOUT).await)?;
    done(a.renew_leader(Renewal { status: Some(status(100)), failsafe: None }, TIMEOUT).await)?;
    done(a.release_leader(Some(ended(2, 200)), TIMEOUT).await)?;
    let cluster = read_cluster(&b).await?;
    expect_eq("leader", cluster.leader, None)?;
    expect_eq("status", cluster.status, Status { optime: Lsn::new(200), ended: true, ..status(100) })?;
    done(b.acquire_leader(TIMEOUT).await)?;
    done(b.release_leader(Some(ended(3, 300)), TIMEOUT).await)?;
    let on_another = Status { timeline: Timeline::new(3), ended: true, ..status(300) };
    expect_eq("status", read_cluster(&a).await?.status, on_another)?;
    done(b.acquire_leader(TIMEOUT).await)?;
    done(b.release_leader(None, TIMEOUT).await)?;
    expect_eq("position", read_cluster(&a).await?.status.optime, Lsn::new(300))
}

pub async fn releasing_another_members_lock_changes_nothing(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    conflict(b.release_leader(None, TIMEOUT).await)?;
    done(a.acquire_leader(TIMEOUT).await)?;
    conflict(b.release_leader(Some(ended(1, 5)), TIMEOUT).await)?;
    let cluster = read_cluster(&a).await?;
    expect_eq("leader", cluster.leader_name(), Some(&MemberName::from("a")))?;
    expect_eq("position", cluster.status.optime, Lsn::ZERO)
}

pub async fn renewing_also_writes_status_and_failsafe(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    done(a.acquire_leader(TIMEOUT).await)?;
    let members = [("a".to_owned(), "http://10.0.0.1:8008/patroni".into())].into_iter().collect();
    done(a.renew_leader(Renewal { status: Some(status(100)), failsafe: Some(members) }, TIMEOUT).await)?;
    let cluster = read_cluster(&b).await?;
    expect_eq("status", cluster.status, status(100))?;
    let expected = BTreeMap::from([(MemberName::from("a"), "http://10.0.0.1:8008/patroni".to_owned())]);
    expect_eq("failsafe", cluster.failsafe, Some(expected))?;
    done(a.renew_leader(Renewal { status: Some(status(101)), failsafe: None }, TIMEOUT).await)?;
    let cluster = read_cluster(&b).await?;
    expect_eq("position", cluster.status.optime, Lsn::new(101))?;
    expect("a renewal without a topology keeps /failsafe", cluster.failsafe.is_some())
}

/// Another leader may have overwritten `/status` meanwhile, so the cache of the last write must not suppress the write.
pub async fn status_is_written_again_after_reacquiring(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    for (dcs, position) in [(&a, 100), (&b, 200), (&a, 100)] {
        done(dcs.acquire_leader(TIMEOUT).await)?;
        done(dcs.renew_leader(Renewal { status: Some(status(position)), failsafe: None }, TIMEOUT).await)?;
        expect_eq("status", read_cluster(&b).await?.status, status(position))?;
        done(dcs.release_leader(None, TIMEOUT).await)?;
    }
    Ok(())
}

pub async fn a_new_ttl_holds_from_the_next_renewal(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    done(a.touch_member(&member_record(1), TIMEOUT).await)?;
    done(a.acquire_leader(TIMEOUT).await)?;
    let ttl = fixture.backend.shortest_ttl();
    a.set_times(times(ttl));
    done(a.renew_leader(Renewal::default(), TIMEOUT).await)?;
    done(a.touch_member(&member_record(1), TIMEOUT).await)?;
    drop(a);
    fixture.wait_until("the lock is free", &b, is_free).await?;
    if fixture.backend.guarantees().expiry == Expiry::ByServer {
        fixture.wait_until("the member is gone", &b, |cluster| cluster.members.is_empty()).await?;
    }
    b.set_times(times(LONG_TTL));
    done(b.acquire_leader(TIMEOUT).await).map(drop)
}

pub async fn a_lock_survives_the_loss_of_its_session(fixture: Fixture) -> CheckResult {
    let a = fixture.open("a");
    done(a.touch_member(&member_record(1), TIMEOUT).await)?;
    done(a.acquire_leader(TIMEOUT).await)?;
    let session = read_cluster(&a).await?.members.into_values().find_map(|member| member.session.clone());
    fixture.backend.end_session(&session.ok_or("a member shows no session")?).await;
    expect_eq("leader", leader(&a).await?, None)?;
    done(a.renew_leader(Renewal::default(), TIMEOUT).await)?;
    expect_eq("leader", leader(&a).await?, Some("a".to_owned()))
}

pub fn status(position: u64) -> Status {
    Status {
        optime: Lsn::new(position),
        slots: BTreeMap::from([("b".to_owned(), Lsn::new(90))]),
        retain_slots: vec!["b".to_owned()],
        undeclared_slots: BTreeMap::from([
            ("barman".to_owned(), tamada_model::PermanentSlot::Physical { cluster_type: None }),
            (
                "cdc".to_owned(),
                tamada_model::PermanentSlot::Logical { database: "shop".into(), plugin: "pgoutput".into() },
            ),
        ]),
        logical_slots: vec!["cdc".to_owned()],
        lost_slots: vec!["etl".to_owned()],
        timeline: Timeline::new(2),
        fingerprint: Some(TimelineFingerprint { timeline: Timeline::FIRST.next(), checksum: 0xC0FFEE }),
        ended: false,
        current_site: tamada_model::Site::new("dc1"),
        switchback: Some("b".into()),
        recovered: false,
        archived_timeline: Some(Timeline::FIRST.next()),
    }
}

pub fn ended(timeline: u32, position: u64) -> ShutdownPosition {
    let timeline = Timeline::new(timeline).expect("timelines begin with 1");
    ShutdownPosition { timeline, checkpoint: Lsn::new(position), publish: Lsn::new(position) }
}
