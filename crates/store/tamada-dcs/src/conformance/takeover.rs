//! Conformance checks for the takeover of `fast_failover`.

use std::sync::Arc;

use tamada_model::{Document, KeyVersion, Lsn, SyncState, Takeover};

use super::lock::{ended, status};
use super::{CheckResult, Fixture, TIMEOUT, conflict, done, expect, expect_eq, leader, read_cluster};
use crate::{Dcs, Renewal, WriteResult};

pub(super) fn sync_of(leader: &str) -> SyncState {
    SyncState { leader: Some(leader.into()), ..SyncState::default() }
}

/// Lets `holder` lead, and returns the takeover by `winner`.
pub(super) async fn prepare(holder: &Arc<dyn Dcs>, winner: &str) -> Result<Takeover, String> {
    let before = read_cluster(holder).await?.sync.map(|key| key.version);
    // The keys are read back: a write that is repeated may get a second version, or not recognize its own key.
    let created = holder.set_sync(&sync_of("holder"), before.as_ref(), TIMEOUT).await;
    done(holder.set_config(&Document::new(), None, TIMEOUT).await)?;
    done(holder.renew_leader(Renewal::default(), TIMEOUT).await)?;
    let cluster = read_cluster(holder).await?;
    let sync = cluster.sync.filter(|key| Some(&key.version) != before.as_ref());
    Ok(Takeover {
        leader: cluster.leader.ok_or("the lock is free")?,
        sync_version: sync.ok_or_else(|| format!("sync was not written: {created:?}"))?.version,
        config_version: cluster.config.ok_or("config was not written")?.version,
        pitr_version: None,
        upgrade_version: None,
        sync: sync_of(winner),
    })
}

pub async fn after_a_takeover_the_former_leader_changes_nothing(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    let takeover = prepare(&a, "b").await?;
    read_cluster(&b).await?;
    done(b.take_over(takeover.clone(), TIMEOUT).await)?;
    conflict(a.renew_leader(Renewal { status: Some(status(100)), failsafe: None }, TIMEOUT).await)?;
    conflict(a.set_sync(&sync_of("a"), Some(&takeover.sync_version), TIMEOUT).await)?;
    conflict(a.release_leader(Some(ended(1, 100)), TIMEOUT).await)?;
    let cluster = read_cluster(&b).await?;
    expect_eq("position", cluster.status.optime, Lsn::ZERO)?;
    expect_eq("sync", cluster.sync.map(|key| key.value), Some(takeover.sync))?;
    expect_eq("leader", leader(&a).await?.as_deref(), Some("b"))
}

pub async fn a_takeover_outlasts_the_former_leaders_session(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    done(a.touch_member(&super::member_record(1), TIMEOUT).await)?;
    done(b.take_over(prepare(&a, "b").await?, TIMEOUT).await)?;
    let session = read_cluster(&b).await?.member(&"a".into()).and_then(|key| key.session.clone());
    fixture.backend.end_session(&session.ok_or("the member key has no session")?).await;
    expect_eq("leader", leader(&b).await?.as_deref(), Some("b"))
}

pub async fn a_takeover_needs_every_key_unchanged(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    let old = prepare(&a, "b").await?;
    done(a.release_leader(None, TIMEOUT).await)?;
    conflict(b.take_over(old.clone(), TIMEOUT).await)?;
    let new = prepare(&a, "b").await?;
    for outdated in [
        Takeover { leader: old.leader, ..new.clone() },
        Takeover { sync_version: old.sync_version, ..new.clone() },
        Takeover { config_version: old.config_version, ..new.clone() },
        Takeover { pitr_version: Some(KeyVersion::new("1")), ..new.clone() },
        Takeover { upgrade_version: Some(KeyVersion::new("1")), ..new.clone() },
    ] {
        conflict(b.take_over(outdated, TIMEOUT).await)?;
    }
    done(b.take_over(new, TIMEOUT).await).map(drop)
}

pub async fn of_takeovers_and_a_cancellation_only_one_wins(fixture: Fixture) -> CheckResult {
    let (a, b, c) = (fixture.open("a"), fixture.open("b"), fixture.open("c"));
    let takeover = prepare(&a, "b").await?;
    let cancel = a.set_sync(&sync_of("a"), Some(&takeover.sync_version), TIMEOUT);
    let by_c = c.take_over(Takeover { sync: sync_of("c"), ..takeover.clone() }, TIMEOUT);
    let (by_b, by_c, cancel) = tokio::join!(b.take_over(takeover, TIMEOUT), by_c, cancel);
    let results = [by_b.map(drop), by_c.map(drop), cancel.map(drop)];
    expect_eq("winners", results.iter().filter(|result| **result == WriteResult::Done(())).count(), 1)?;
    let cluster = read_cluster(&a).await?;
    expect(
        "sync names the leader",
        cluster.sync.as_ref().and_then(|key| key.value.leader.as_ref()) == cluster.leader_name(),
    )
}

pub async fn a_repeated_takeover_keeps_a_later_sync(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    let takeover = prepare(&a, "b").await?;
    done(b.take_over(takeover.clone(), TIMEOUT).await)?;
    let written = read_cluster(&b).await?.sync_version();
    let later = done(b.set_sync(&sync_of("b"), Some(&written), TIMEOUT).await)?;
    done(b.take_over(takeover, TIMEOUT).await)?;
    expect_eq("version of sync", read_cluster(&b).await?.sync_version(), later)
}
