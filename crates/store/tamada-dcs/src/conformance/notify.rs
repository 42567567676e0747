//! Conformance checks for change notifications.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Cluster, Document, FailoverRequest, Lsn, MemberName, Operation, Status, SyncState, Versioned};
use tamada_wire::keys::{parse_pitr, parse_upgrade};
use tokio::sync::watch::Receiver;

use super::{CheckResult, Fixture, TIMEOUT, conflict, done, expect_eq, member_record, read_cluster};
use crate::{AuxiliaryKey, Dcs, Renewal};

impl Fixture {
    /// Subscribes, and consumes the notification that is sent when the watch starts.
    pub(super) async fn subscribe(&self, of: &Arc<dyn Dcs>) -> Result<Receiver<u64>, String> {
        let mut changes = of.changed();
        self.expect_change("when the watch started", &mut changes).await?;
        Ok(changes)
    }

    async fn expect_change(&self, when: &str, changes: &mut Receiver<u64>) -> CheckResult {
        tokio::select! {
            changed = changes.changed() => changed.map_err(|_| "the notifier was dropped".to_owned()),
            () = self.backend.sleep(TIMEOUT) => Err(format!("no change notification {when}")),
        }
    }
}

pub async fn relevant_changes_are_notified(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    let mut changes = fixture.subscribe(&b).await?;
    done(a.touch_member(&member_record(1), TIMEOUT).await)?;
    fixture.expect_change("for a new member", &mut changes).await?;
    done(a.begin_bootstrap(TIMEOUT).await)?;
    fixture.expect_change("for initialize", &mut changes).await?;
    done(a.acquire_leader(TIMEOUT).await)?;
    fixture.expect_change("for a new leader", &mut changes).await?;
    done(a.set_config(&Document::new(), None, TIMEOUT).await)?;
    fixture.expect_change("for config", &mut changes).await?;
    let request = FailoverRequest { candidate: Some(MemberName::from("b")), ..FailoverRequest::default() };
    done(a.set_failover(&request, None, TIMEOUT).await)?;
    fixture.expect_change("for failover", &mut changes).await?;
    done(a.set_sync(&SyncState::default(), None, TIMEOUT).await)?;
    fixture.expect_change("for sync", &mut changes).await?;
    let status = Some(Status { optime: Lsn::new(1), ..Status::default() });
    done(a.renew_leader(Renewal { status, failsafe: None }, TIMEOUT).await)?;
    fixture.expect_change("for the leader's status", &mut changes).await?;
    done(a.delete_member(TIMEOUT).await)?;
    fixture.expect_change("for a deleted member", &mut changes).await?;
    done(a.release_leader(None, TIMEOUT).await)?;
    fixture.expect_change("for a released lock", &mut changes).await
}

pub async fn the_leaders_own_status_is_not_notified(fixture: Fixture) -> CheckResult {
    let a = fixture.open("a");
    done(a.acquire_leader(TIMEOUT).await)?;
    let mut changes = fixture.subscribe(&a).await?;
    for position in 1..=3 {
        let status = Some(Status { optime: Lsn::new(position), ..Status::default() });
        done(a.renew_leader(Renewal { status, failsafe: None }, TIMEOUT).await)?;
    }
    tokio::select! {
        _ = changes.changed() => Err("the leader was notified of its own status".to_owned()),
        () = fixture.backend.sleep(Duration::from_millis(300)) => Ok(()),
    }
}

pub async fn an_expired_lock_is_notified(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open_with_short_ttl("a"), fixture.open("b"));
    done(a.acquire_leader(TIMEOUT).await)?;
    let mut changes = fixture.subscribe(&b).await?;
    drop(a);
    fixture.expect_change("for an expired lock", &mut changes).await
}

pub async fn each_operation_is_read_back_and_notified(fixture: Fixture) -> CheckResult {
    let pitr = br#"{"id": 1, "member": "a", "phase": "archiving", "last_timeline": 1,
        "plan": {"target_name": "before", "set": "20260101-000000F", "timeline": 1}}"#;
    let upgrade = br#"{"id": 1, "from": "15", "to": "17", "phase": "stopping", "leader": "a", "members": {},
        "old_system_id": "7277694203142172922"}"#;
    let operations = [
        Operation::Pitr(parse_pitr(pitr).ok_or("the recovery is invalid")?.into()),
        Operation::Upgrade(parse_upgrade(upgrade).ok_or("the upgrade is invalid")?.into()),
    ];
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    let mut changes = fixture.subscribe(&b).await?;
    for operation in &operations {
        let version = done(a.set_operation(operation, None, TIMEOUT).await)?;
        fixture.expect_change("for a new operation", &mut changes).await?;
        expect_eq("version", operation.version_in(&read_cluster(&b).await?), Some(&version))?;
        conflict(b.set_operation(operation, None, TIMEOUT).await)?;
    }
    Ok(())
}

pub async fn an_auxiliary_key_is_compared_swapped_and_notified(fixture: Fixture) -> CheckResult {
    const KEY: AuxiliaryKey = AuxiliaryKey::PgBouncer;
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    let mut changes = fixture.subscribe(&b).await?;
    let first = done(a.set_auxiliary(KEY, "1".into(), None, TIMEOUT).await)?;
    fixture.expect_change("for a new auxiliary key", &mut changes).await?;
    conflict(b.set_auxiliary(KEY, "2".into(), None, TIMEOUT).await)?;
    let second = done(a.set_auxiliary(KEY, "3".into(), Some(&first), TIMEOUT).await)?;
    fixture.expect_change("for a changed auxiliary key", &mut changes).await?;
    conflict(b.delete_auxiliary(KEY, &first, TIMEOUT).await)?;
    let expected = Versioned { version: second.clone(), value: "3".to_owned() };
    expect_eq("auxiliary key", b.read_auxiliary(KEY, TIMEOUT).await, Ok(Some(expected)))?;
    expect_eq("cluster", read_cluster(&b).await?, Cluster::default())?;
    done(a.delete_auxiliary(KEY, &second, TIMEOUT).await)?;
    fixture.expect_change("for a deleted auxiliary key", &mut changes).await?;
    expect_eq("auxiliary key", b.read_auxiliary(KEY, TIMEOUT).await, Ok(None))
}
