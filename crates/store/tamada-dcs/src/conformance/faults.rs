//! The conformance check for a server that fails: no call claims success or outlasts its timeout, the fault is logged
//! once, no other member gets the lock during the lease, and the same clients work again afterwards.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Document, MemberName};

use super::log::with_warnings;
use super::{
    CheckResult, Fault, LONG_TTL, Server, TIMEOUT, done, eventually, expect, expect_eq, member_record, read_cluster,
};
use crate::{Dcs, DcsError, Renewal, WriteResult};

/// The timeout of a call during the fault.
const BRIEF: Duration = Duration::from_millis(500);
/// How often another member tries to acquire the lock. Its first attempts may fail on a connection that has died.
const ATTEMPTS: u32 = 5;
/// Longer than a server needs to accept its clients again, on a busy machine.
const RECOVERY: Duration = Duration::from_secs(90);

impl Fault {
    pub const ALL: [Self; 4] = [Self::Frozen, Self::Killed, Self::RefusingCredentials, Self::RestartedEmpty];

    pub(super) async fn check(self, server: &impl Server) -> CheckResult {
        let scope = format!("fault-{self:?}").to_lowercase();
        let (a, b) = (server.open(&scope, "a", LONG_TTL), server.open(&scope, "b", LONG_TTL));
        done(a.set_config(&Document::new(), None, TIMEOUT).await)?;
        done(a.touch_member(&member_record(1), TIMEOUT).await)?;
        let sent_at = server.now();
        let lease_ends = sent_at + done(a.acquire_leader(TIMEOUT).await)?.ttl;
        read_cluster(&a).await?;
        read_cluster(&b).await?;
        let mut changes = b.changed();

        server.begin(self).await;
        let (during, logged) = with_warnings(self.calls_fail(&a)).await;
        server.end(self).await;
        during?;
        // A server may close the connections before it refuses the first request.
        let most_lines = if self == Self::RefusingCredentials { 2 } else { 1 };
        expect(&format!("the fault is logged once: {logged:#?}"), (1..=most_lines).contains(&logged.len()))?;

        is_not_acquired(&b, || server.now() < lease_ends).await?;
        let renews = async || matches!(a.renew_leader(Renewal::default(), TIMEOUT).await, WriteResult::Done(_));
        eventually("the leader renews again", RECOVERY, renews).await?;
        eventually("the other member sees the leader and its member key", RECOVERY, async || {
            let name = MemberName::from("a");
            let _ = read_cluster(&a).await;
            a.touch_member(&member_record(1), TIMEOUT).await;
            let cluster = read_cluster(&b).await.unwrap_or_default();
            cluster.leader_name() == Some(&name) && cluster.members.contains_key(&name)
        })
        .await?;
        let has_config = read_cluster(&b).await?.config.is_some();
        expect_eq("the data has survived", has_config, self != Self::RestartedEmpty)?;

        changes.mark_unchanged();
        done(a.release_leader(None, TIMEOUT).await)?;
        eventually("the watch works again", RECOVERY, async || changes.has_changed().unwrap_or(false)).await
    }

    async fn calls_fail(self, dcs: &Arc<dyn Dcs>) -> CheckResult {
        // A refusal is immediate, and must not be mistaken for a timeout on a busy machine.
        let timeout = if self == Self::RefusingCredentials { TIMEOUT } else { BRIEF };
        let config = Document::new();
        for _ in 0..2 {
            let calls = async {
                tokio::join!(
                    dcs.read(timeout),
                    dcs.renew_leader(Renewal::default(), timeout),
                    dcs.set_config(&config, None, timeout),
                )
            };
            let results = tokio::time::timeout(timeout + TIMEOUT, calls).await;
            let (read, renewed, written) = results.map_err(|_| "a call has outlasted its timeout")?;
            match (read, self) {
                (Err(DcsError::Refused(_)), Self::RefusingCredentials)
                | (Err(DcsError::Unreachable(_)), Self::Frozen | Self::Killed | Self::RestartedEmpty) => {}
                (other, _) => return Err(format!("a read during the fault returned {other:?}")),
            }
            for result in [renewed.map(|grant| grant.version), written] {
                let has_failed = matches!(result, WriteResult::Indeterminate(_) | WriteResult::Failed(_));
                expect(&format!("a write during the fault fails: {result:?}"), has_failed)?;
            }
        }
        Ok(())
    }
}

async fn is_not_acquired(other: &Arc<dyn Dcs>, lease_runs: impl Fn() -> bool) -> CheckResult {
    for _ in 0..ATTEMPTS {
        match other.acquire_leader(BRIEF * 4).await {
            WriteResult::Done(_) if lease_runs() => return Err("another member got the lock during the lease".into()),
            WriteResult::Done(_) | WriteResult::Conflict => break,
            WriteResult::Indeterminate(_) | WriteResult::Failed(_) => tokio::time::sleep(BRIEF).await,
        }
    }
    other.release_leader(None, BRIEF * 4).await;
    Ok(())
}
