//! Conformance checks for reads and for the keys without a lease.

use std::time::Duration;

use serde_json::json;
use tamada_model::{
    Action, Cluster, Document, FailoverRequest, HistoryEntry, Initialize, Lsn, MemberName, Status, SyncState, SystemId,
    Versioned,
};

use super::{CheckResult, Fixture, LONG_TTL, TIMEOUT, conflict, done, expect, expect_eq, member_record, read_cluster};
use crate::{Renewal, UpdateError, WriteResult, claim};

const OLD_ID: &str = "7277694203142172922";
const NEW_ID: &str = "7277694203142172923";

pub async fn a_new_cluster_is_empty(fixture: Fixture) -> CheckResult {
    let a = fixture.open("a");
    expect_eq("cluster", read_cluster(&a).await?, Cluster::default())
}

pub async fn a_bootstrap_begins_once(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    done(a.begin_bootstrap(TIMEOUT).await)?;
    conflict(b.begin_bootstrap(TIMEOUT).await)?;
    let initialize = read_cluster(&b).await?.initialize.ok_or("no initialize")?;
    expect_eq("initialize", initialize.value, Initialize::InProgress)?;
    done(a.delete_initialize(&initialize.version, TIMEOUT).await)?;
    expect_eq("initialize", read_cluster(&b).await?.initialize, None)?;
    done(b.begin_bootstrap(TIMEOUT).await)?;
    conflict(a.delete_initialize(&initialize.version, TIMEOUT).await)
}

pub async fn initialize_is_compared_and_swapped(fixture: Fixture) -> CheckResult {
    let a = fixture.open("a");
    let id = |text| SystemId::parse(text).ok_or("a system identifier");
    let first = done(a.set_initialize(id(OLD_ID)?, None, TIMEOUT).await)?;
    conflict(a.set_initialize(id(NEW_ID)?, None, TIMEOUT).await)?;
    let read = |version, id| Some(Versioned { version, value: Initialize::Done(id) });
    expect_eq("initialize", read_cluster(&a).await?.initialize, read(first.clone(), id(OLD_ID)?))?;
    let second = done(a.set_initialize(id(NEW_ID)?, Some(&first), TIMEOUT).await)?;
    conflict(a.set_initialize(id(OLD_ID)?, Some(&first), TIMEOUT).await)?;
    expect_eq("initialize", read_cluster(&a).await?.initialize, read(second, id(NEW_ID)?))
}

pub async fn config_is_compared_and_swapped(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    let first = done(a.set_config(&config(1), None, TIMEOUT).await)?;
    let read = read_cluster(&b).await?.config.ok_or("no config")?;
    expect_eq("config", (read.value, read.version), (config(1).into(), first.clone()))?;
    let second = done(b.set_config(&config(2), Some(&first), TIMEOUT).await)?;
    conflict(a.set_config(&config(3), Some(&first), TIMEOUT).await)?;
    expect_eq(
        "config",
        read_cluster(&a).await?.config.map(|read| (read.value, read.version)),
        Some((config(2).into(), second)),
    )?;
    done(a.set_config(&config(4), None, TIMEOUT).await).map(drop)
}

pub async fn failover_is_compared_and_swapped_and_cleared(fixture: Fixture) -> CheckResult {
    let a = fixture.open("a");
    let request = |candidate: &str| FailoverRequest {
        leader: Some(MemberName::from("a")),
        candidate: Some(MemberName::from(candidate)),
        site: None,
        scheduled_at: None,
        cancel_for: Vec::new(),
    };
    let first = done(a.set_failover(&request("b"), None, TIMEOUT).await)?;
    let second = done(a.set_failover(&request("c"), Some(&first), TIMEOUT).await)?;
    conflict(a.set_failover(&FailoverRequest::default(), Some(&first), TIMEOUT).await)?;
    expect_eq("failover", read_cluster(&a).await?.failover.map(|read| read.value), Some(request("c")))?;
    done(a.set_failover(&FailoverRequest::default(), Some(&second), TIMEOUT).await)?;
    let cleared = read_cluster(&a).await?;
    expect_eq("failover", cleared.failover, None)?;
    expect_eq("a cleared key has a version", cleared.cleared_failover.is_some(), true)?;
    done(a.set_failover(&request("b"), cleared.cleared_failover.as_ref(), TIMEOUT).await)?;
    conflict(a.set_failover(&request("c"), cleared.cleared_failover.as_ref(), TIMEOUT).await)
}

pub async fn failover_is_created_once(fixture: Fixture) -> CheckResult {
    let a = fixture.open("a");
    let request = |candidate: &str| FailoverRequest { candidate: Some(candidate.into()), ..FailoverRequest::default() };
    done(a.create_failover(&request("b"), TIMEOUT).await)?;
    conflict(a.create_failover(&request("c"), TIMEOUT).await)?;
    expect_eq("failover", read_cluster(&a).await?.failover.map(|read| read.value), Some(request("b")))
}

pub async fn sync_is_compared_swapped_and_deleted(fixture: Fixture) -> CheckResult {
    let a = fixture.open("a");
    let sync = |standbys: &[&str]| SyncState {
        leader: Some(MemberName::from("a")),
        quorum: 0,
        standbys: standbys.iter().copied().map(MemberName::from).collect(),
        ..SyncState::default()
    };
    let first = done(a.set_sync(&sync(&[]), None, TIMEOUT).await)?;
    conflict(a.set_sync(&sync(&["c"]), None, TIMEOUT).await)?;
    let second = done(a.set_sync(&sync(&["b", "c"]), Some(&first), TIMEOUT).await)?;
    conflict(a.set_sync(&sync(&["b"]), Some(&first), TIMEOUT).await)?;
    let read = read_cluster(&a).await?.sync.ok_or("no sync")?;
    expect_eq("sync", (read.value, read.version), (sync(&["b", "c"]), second.clone()))?;
    conflict(a.delete_sync(&first, TIMEOUT).await)?;
    done(a.delete_sync(&second, TIMEOUT).await)?;
    expect_eq("sync", read_cluster(&a).await?.sync, None)
}

/// A new leader rewrites `/sync` so that a delayed write fails its version check.
pub async fn rewriting_a_value_changes_its_version(fixture: Fixture) -> CheckResult {
    let a = fixture.open("a");
    let sync = SyncState { leader: Some(MemberName::from("a")), ..SyncState::default() };
    let first = done(a.set_sync(&sync, None, TIMEOUT).await)?;
    done(a.set_sync(&sync, Some(&first), TIMEOUT).await)?;
    conflict(a.set_sync(&SyncState::default(), Some(&first), TIMEOUT).await)
}

pub async fn writing_a_key_leaves_other_versions_alone(fixture: Fixture) -> CheckResult {
    let a = fixture.open("a");
    let first = done(a.set_config(&config(1), None, TIMEOUT).await)?;
    done(a.begin_bootstrap(TIMEOUT).await)?;
    done(a.set_history(&[], TIMEOUT).await)?;
    done(a.set_config(&config(2), Some(&first), TIMEOUT).await).map(drop)
}

pub async fn of_many_swaps_at_once_only_one_wins(fixture: Fixture) -> CheckResult {
    let clients: Vec<_> = (0..4).map(|n| fixture.open(&format!("m{n}"))).collect();
    let first = done(clients[0].set_config(&config(0), None, TIMEOUT).await)?;
    let configs: Vec<_> = (1..=4).map(config).collect();
    let swaps = clients.iter().zip(&configs).map(|(dcs, config)| dcs.set_config(config, Some(&first), TIMEOUT));
    let replies = futures_util::future::join_all(swaps).await;
    let won: Vec<_> = (0..4).filter(|n| matches!(replies[*n], WriteResult::Done(_))).collect();
    expect_eq("winners", won.len(), 1)?;
    expect(
        "the others know that they lost",
        replies.iter().filter(|reply| **reply == WriteResult::Conflict).count() == 3,
    )?;
    expect_eq(
        "config",
        read_cluster(&clients[0]).await?.config.map(|read| read.value),
        won.first().map(|n| configs[*n].clone().into()),
    )
}

pub async fn history_and_status_are_overwritten(fixture: Fixture) -> CheckResult {
    let a = fixture.open("a");
    done(a.set_history(&[], TIMEOUT).await)?;
    expect_eq("history", read_cluster(&a).await?.history.map(|read| read.value), Some(Vec::new()))?;
    let entry = HistoryEntry {
        timeline: 1,
        lsn: Lsn::new(83_886_240),
        reason: "no recovery target specified".into(),
        loss: None,
        at: Some("2026-11-23T09:00:00.123456+00:00".into()),
        new_leader: Some(MemberName::from("b")),
    };
    done(a.set_history(std::slice::from_ref(&entry), TIMEOUT).await)?;
    expect_eq("history", read_cluster(&a).await?.history.map(|read| read.value), Some(vec![entry]))?;
    let status = Status { optime: Lsn::new(7), ..Status::default() };
    done(a.set_status(&status, TIMEOUT).await)?;
    expect_eq("status", read_cluster(&a).await?.status, status)
}

pub async fn deleting_a_cluster_spares_one_with_a_longer_name(fixture: Fixture) -> CheckResult {
    let a = fixture.open("a");
    let other = fixture.backend.open(&format!("{}2", fixture.scope), "a", LONG_TTL);
    for dcs in [&a, &other] {
        done(dcs.set_config(&config(1), None, TIMEOUT).await)?;
        done(dcs.touch_member(&member_record(1), TIMEOUT).await)?;
        done(dcs.acquire_leader(TIMEOUT).await)?;
    }
    done(a.delete_cluster(TIMEOUT).await)?;
    expect_eq("cluster", read_cluster(&a).await?, Cluster::default())?;
    let spared = read_cluster(&other).await?;
    expect(
        "the other cluster is untouched",
        spared.config.is_some() && spared.leader.is_some() && spared.members.len() == 1,
    )?;
    done(a.renew_leader(Renewal::default(), TIMEOUT).await)?;
    done(a.touch_member(&member_record(1), TIMEOUT).await)?;
    expect_eq("members", read_cluster(&a).await?.members.len(), 1)
}

pub async fn a_linearizable_read_sees_all_acknowledged_writes(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    for n in 1..=30 {
        done(a.set_config(&config(n), None, TIMEOUT).await)?;
        expect_eq("config", read_cluster(&b).await?.config.map(|read| read.value), Some(config(n).into()))?;
    }
    Ok(())
}

fn config(loop_wait: u64) -> Document {
    match json!({"ttl": 30, "loop_wait": loop_wait}) {
        serde_json::Value::Object(document) => document,
        _ => Document::new(),
    }
}

pub async fn one_of_two_commands_gets_the_claim(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    let (removal, upgrade) = (claim::new("member remove c", "a"), claim::new("upgrade", "b"));
    // The first round creates the key, and the second finds it released.
    for _ in 0..2 {
        let results = tokio::join!(
            claim::take(&*a, &removal, Action::RemoveMember, |_| false, TIMEOUT),
            claim::take(&*b, &upgrade, Action::Upgrade, |_| false, TIMEOUT),
        );
        let (winner, loser) = match results {
            (Ok(()), Err(UpdateError::Declined(_))) => (&removal, &upgrade),
            (Err(UpdateError::Declined(_)), Ok(())) => (&upgrade, &removal),
            other => return Err(format!("not exactly one claim: {other:?}")),
        };
        let seen = read_cluster(&b).await?.claim().cloned().ok_or("no claim")?;
        let is_silent = || claim::stays_silent(&*b, &seen, Duration::ZERO, TIMEOUT);
        expect_eq("another's renewal", claim::renew(&*b, loser, TIMEOUT).await, Ok(()))?;
        expect_eq("silence", is_silent().await, Ok(true))?;
        expect_eq("renewal", claim::renew(&*a, winner, TIMEOUT).await, Ok(()))?;
        expect_eq("silence after a renewal", is_silent().await, Ok(false))?;
        expect_eq("a late lapse", claim::lapse(&*b, &seen, TIMEOUT).await, Ok(()))?;
        expect_eq("holder", read_cluster(&a).await?.claim().map(|held| &held.id), Some(&winner.id))?;
        expect_eq("release", claim::edit(&*a, TIMEOUT, |claims| claims.release(winner)).await, Ok(()))?;
    }
    Ok(())
}
