//! Conformance checks for a lock that vanishes before its holder's lease has ended.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{LostLock, MemberName};

use super::{
    CheckResult, Fixture, TIMEOUT, conflict, done, expect, expect_eq, is_free, leader, member_record, read_cluster,
};
use crate::{Dcs, Renewal, WriteResult};

enum Loss {
    Key,
    Session,
    Cluster,
}

pub async fn a_deleted_lock_is_not_taken_during_its_lease(fixture: Fixture) -> CheckResult {
    lease_is_kept(fixture, Loss::Key).await
}

pub async fn the_lock_of_an_ended_session_is_not_taken_during_its_lease(fixture: Fixture) -> CheckResult {
    lease_is_kept(fixture, Loss::Session).await
}

pub async fn the_lock_of_a_deleted_cluster_is_not_taken_during_its_lease(fixture: Fixture) -> CheckResult {
    lease_is_kept(fixture, Loss::Cluster).await
}

/// The other member has not seen the last renewal. It gets the lock after that renewal's lease, and not before.
async fn lease_is_kept(fixture: Fixture, loss: Loss) -> CheckResult {
    let (a, b) = (fixture.open_with_short_ttl("a"), fixture.open_with_short_ttl("b"));
    let ttl = fixture.backend.shortest_ttl();
    done(a.acquire_leader(TIMEOUT).await)?;
    read_cluster(&b).await?;
    fixture.sleep(ttl / 3).await;
    let sent_at = fixture.backend.now();
    let end = sent_at + done(a.renew_leader(Renewal::default(), TIMEOUT).await)?.ttl.min(ttl);
    done(a.touch_member(&member_record(1), TIMEOUT).await)?;
    match loss {
        Loss::Key => fixture.backend.delete_lock(fixture.scope).await,
        Loss::Session => {
            let session = read_cluster(&a).await?.members.into_values().find_map(|member| member.session.clone());
            fixture.backend.end_session(&session.ok_or("a member shows no session")?).await;
        }
        Loss::Cluster => done(fixture.open("operator").delete_cluster(TIMEOUT).await).map(drop)?,
    }
    loop {
        let (result, now) = (b.acquire_leader(TIMEOUT).await, fixture.backend.now());
        match result {
            WriteResult::Done(_) => return expect(&format!("not {:?} early", end.saturating_sub(now)), now >= end),
            other @ (WriteResult::Conflict | WriteResult::Indeterminate(_) | WriteResult::Failed(_)) => {
                expect(&format!("the wait ends: {other:?}"), now < end + TIMEOUT)?;
                fixture.sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

pub async fn a_new_client_waits_for_a_vanished_lock_until_that_is_dismissed(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    done(a.acquire_leader(TIMEOUT).await)?;
    fixture.backend.delete_lock(fixture.scope).await;
    let lost = lost_lock(&b).await?.ok_or("the read shows no lost lock")?;
    expect_eq("holder", lost.holder.clone(), Some(MemberName::from("a")))?;
    conflict(b.acquire_leader(TIMEOUT).await)?;
    conflict(b.renew_leader(Renewal::default(), TIMEOUT).await)?;
    conflict(b.take_leader(TIMEOUT).await)?;
    b.dismiss_lost_lock(&lost);
    done(b.acquire_leader(TIMEOUT).await).map(drop)
}

/// As after a stall of its host, the former leader renews before it has read anything.
pub async fn a_former_leader_does_not_create_its_successors_vanished_lock(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open_with_short_ttl("a"), fixture.open("b"));
    done(a.acquire_leader(TIMEOUT).await)?;
    fixture.wait_until("the lock is free", &b, is_free).await?;
    done(b.acquire_leader(TIMEOUT).await)?;
    fixture.backend.delete_lock(fixture.scope).await;
    conflict(a.renew_leader(Renewal::default(), TIMEOUT).await)?;
    done(b.renew_leader(Renewal::default(), TIMEOUT).await).map(drop)
}

/// The former leader's own lease still runs, as after a fast failover, and the candidate's read is recent.
pub async fn a_lock_that_came_and_vanished_unseen_is_not_created(fixture: Fixture) -> CheckResult {
    let (a, b, c) = (fixture.open("a"), fixture.open("b"), fixture.open("c"));
    read_cluster(&c).await?;
    done(a.acquire_leader(TIMEOUT).await)?;
    read_cluster(&a).await?;
    done(b.take_leader(TIMEOUT).await)?;
    read_cluster(&b).await?;
    done(b.renew_leader(Renewal::default(), TIMEOUT).await)?;
    fixture.backend.delete_lock(fixture.scope).await;
    conflict(a.renew_leader(Renewal::default(), TIMEOUT).await)?;
    conflict(c.acquire_leader(TIMEOUT).await)?;
    done(b.renew_leader(Renewal::default(), TIMEOUT).await).map(drop)
}

/// The candidate's race was judged on keys that no longer hold.
pub async fn a_candidate_reads_again_after_a_release_or_a_loss_of_data(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    for is_wiped in [false, true] {
        read_cluster(&b).await?;
        done(a.acquire_leader(TIMEOUT).await)?;
        match is_wiped {
            false => done(a.release_leader(None, TIMEOUT).await)?,
            true => done(fixture.open("operator").delete_cluster(TIMEOUT).await)?,
        };
        conflict(b.acquire_leader(TIMEOUT).await)?;
    }
    done(a.acquire_leader(TIMEOUT).await).map(drop)
}

pub async fn the_holder_retakes_a_vanished_lock_and_releases_it(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    done(a.acquire_leader(TIMEOUT).await)?;
    for is_wiped in [false, true] {
        expect_eq("leader", leader(&b).await?, Some("a".to_owned()))?;
        match is_wiped {
            false => fixture.backend.delete_lock(fixture.scope).await,
            true => done(fixture.open("operator").delete_cluster(TIMEOUT).await).map(drop)?,
        }
        expect("the other member waits", !matches!(b.acquire_leader(TIMEOUT).await, WriteResult::Done(_)))?;
        expect_eq("the holder's wait", lost_lock(&a).await?, None)?;
        done(a.acquire_leader(TIMEOUT).await)?;
    }
    done(a.release_leader(None, TIMEOUT).await)?;
    expect_eq("the wait after a release", lost_lock(&b).await?, None)?;
    done(b.acquire_leader(TIMEOUT).await).map(drop)
}

/// A lease that counted from the next read would delay an ordinary failover by up to `loop_wait`.
pub async fn the_watch_dates_a_renewal_without_a_notification(fixture: Fixture) -> CheckResult {
    const LONGEST_DELAY: Duration = Duration::from_secs(8);
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    done(a.acquire_leader(TIMEOUT).await)?;
    done(a.renew_leader(Renewal::default(), TIMEOUT).await)?;
    let mut changes = fixture.subscribe(&b).await?;
    // A busy machine can delay the watch, so the check is repeated with more time for it.
    let (mut delay, mut has_stayed_quiet) = (Duration::from_millis(500), false);
    loop {
        let ttl = done(a.renew_leader(Renewal::default(), TIMEOUT).await)?.ttl.min(super::LONG_TTL);
        fixture.sleep(delay).await;
        // A watch on a voter that lags begins with the acquisition. One that a renewal wakes is woken each time.
        if changes.has_changed().unwrap_or(true) && !has_stayed_quiet {
            expect("a renewal wakes no HA cycle", delay < LONGEST_DELAY)?;
            changes.mark_unchanged();
            delay *= 2;
            continue;
        }
        has_stayed_quiet = true;
        let read_at = fixture.backend.now();
        fixture.backend.delete_lock(fixture.scope).await;
        let until = lost_lock(&b).await?.ok_or("the read shows no lost lock")?.until;
        if until.since_boot() < read_at + ttl {
            return Ok(());
        }
        expect("the lease counts from before the read", delay < LONGEST_DELAY)?;
        delay *= 2;
    }
}

async fn lost_lock(dcs: &Arc<dyn Dcs>) -> Result<Option<LostLock>, String> {
    Ok(read_cluster(dcs).await?.lost_lock)
}
