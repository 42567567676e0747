//! Conformance checks for writes that reach the server after their sender has given up.
//!
//! An operation may take several requests. Each check therefore runs once for each of them, and holds that one back.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Lsn, MemberName, SyncState};

use super::lock::{ended, status};
use super::proxy::HoldingProxy;
use super::takeover::{prepare, sync_of};
use super::{CheckResult, LONG_TTL, Server, TIMEOUT, done, eventually, expect, expect_eq, leader, read_cluster};
use crate::{Dcs, LockResult, Renewal, WriteResult};

/// No operation takes this many requests.
const MOST_ROUNDS: usize = 20;
/// The timeout of the operation that is held back. It doubles if the machine is too busy for it.
const BRIEF: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub enum Late {
    Acquire,
    Take,
    /// A renewal that re-creates the lock.
    Recreation,
    Renewal,
    ReleaseAfterAcquiring,
    ReleaseAfterRenewing,
    ReleaseAfterAnotherLeader,
    Sync,
    Takeover,
}

impl Late {
    pub const ALL: [Self; 9] = [
        Self::Acquire,
        Self::Take,
        Self::Recreation,
        Self::Renewal,
        Self::ReleaseAfterAcquiring,
        Self::ReleaseAfterRenewing,
        Self::ReleaseAfterAnotherLeader,
        Self::Sync,
        Self::Takeover,
    ];

    pub async fn check(self, server: Arc<impl Server>) -> CheckResult {
        if matches!(self, Self::Takeover) && !server.guarantees().takeover {
            return Ok(());
        }
        let (mut passed, mut timeout) = (0, BRIEF);
        for number in 0..MOST_ROUNDS {
            match self.round(&*server, number, passed, timeout).await? {
                Ending::Held => passed += 1,
                Ending::TimedOut => timeout = (timeout * 2).min(TIMEOUT),
                Ending::Completed => return expect("a request was held back", passed > 0),
            }
        }
        Err(format!("the operation has not completed after {passed} requests"))
    }

    async fn round(
        self,
        server: &impl Server,
        number: usize,
        passed: usize,
        timeout: Duration,
    ) -> Result<Ending, String> {
        let scope = format!("late-{self:?}-{number}").to_lowercase();
        let proxy = HoldingProxy::to(server.address()).await.map_err(|error| error.to_string())?;
        let (a, b) = (server.open_through(proxy.address, &scope, "a", LONG_TTL), server.open(&scope, "b", LONG_TTL));
        let mut round = Round { proxy, passed, timeout, ending: Ending::TimedOut, a, b };
        round.connect().await?;
        let guarantees = server.guarantees();
        let result = match self {
            Self::Acquire => round.create(async |a, timeout| a.acquire_leader(timeout).await).await,
            Self::Take => round.create(async |a, timeout| a.take_leader(timeout).await).await,
            Self::Recreation => {
                round.create(async |a, timeout| a.renew_leader(Renewal::default(), timeout).await).await
            }
            Self::Renewal => round.renewal(guarantees.atomic_renewal).await,
            Self::ReleaseAfterAcquiring => round.release_after_acquiring(guarantees.late_release_is_harmless).await,
            Self::ReleaseAfterRenewing => round.release_after_renewing(guarantees.late_release_is_harmless).await,
            Self::ReleaseAfterAnotherLeader => round.release_after_another_leader(guarantees.atomic_release).await,
            Self::Sync => round.sync().await,
            Self::Takeover => round.takeover().await,
        };
        result.map(|()| round.ending).map_err(|reason| format!("with request {} held: {reason}", passed + 1))
    }
}

/// What became of the operation whose request was to be held.
#[derive(Clone, Copy)]
enum Ending {
    Held,
    /// It needed fewer requests.
    Completed,
    /// Its timeout passed before it sent that request.
    TimedOut,
}

/// Member a is behind the proxy, and member b is not.
struct Round {
    proxy: HoldingProxy,
    passed: usize,
    timeout: Duration,
    ending: Ending,
    a: Arc<dyn Dcs>,
    b: Arc<dyn Dcs>,
}

impl Round {
    async fn hold<T>(
        &mut self,
        operation: impl AsyncFnOnce(Arc<dyn Dcs>, Duration) -> WriteResult<T>,
    ) -> WriteResult<T> {
        self.proxy.hold_after(self.passed);
        let result = operation(self.a.clone(), self.timeout).await;
        self.ending = match (self.proxy.reopen().await, &result) {
            (true, _) => Ending::Held,
            (false, WriteResult::Done(_) | WriteResult::Conflict) => Ending::Completed,
            (false, WriteResult::Indeterminate(_) | WriteResult::Failed(_)) => Ending::TimedOut,
        };
        result
    }

    /// A client may give up at once on a connection that is slow to open, or that the proxy has closed.
    async fn connect(&self) -> CheckResult {
        let both_read = async || read_cluster(&self.a).await.is_ok() && read_cluster(&self.b).await.is_ok();
        eventually("both members connect", TIMEOUT, both_read).await
    }

    async fn free_the_lock(&self) -> CheckResult {
        eventually("a releases the lock", TIMEOUT, async || {
            self.a.release_leader(None, TIMEOUT).await;
            leader(&self.b).await == Ok(None)
        })
        .await
    }

    async fn lead_as_b(&self, position: u64) -> CheckResult {
        self.free_the_lock().await?;
        done(self.b.acquire_leader(TIMEOUT).await)?;
        done(self.b.renew_leader(Renewal { status: Some(status(position)), failsafe: None }, TIMEOUT).await).map(drop)
    }

    async fn expect_leader(&self, name: &str) -> CheckResult {
        expect_eq("leader", leader(&self.b).await?.as_deref(), Some(name))
    }

    async fn expect_position(&self, position: u64) -> CheckResult {
        expect_eq("position", read_cluster(&self.b).await?.status.optime, Lsn::new(position))
    }

    /// On every DCS, a late write of a free lock does not take it from a later leader.
    async fn create(&mut self, operation: impl AsyncFnOnce(Arc<dyn Dcs>, Duration) -> LockResult) -> CheckResult {
        done(self.a.acquire_leader(TIMEOUT).await)?;
        self.free_the_lock().await?;
        self.hold(operation).await;
        self.lead_as_b(200).await?;
        self.proxy.deliver().await;
        self.expect_leader("b").await
    }

    /// A takeover that the leader has cancelled stays cancelled.
    async fn takeover(&mut self) -> CheckResult {
        let takeover = prepare(&self.b, "a").await?;
        let marked = takeover.sync_version.clone();
        self.hold(async |a, timeout| a.take_over(takeover, timeout).await).await;
        let cancelled = self.b.set_sync(&sync_of("b"), Some(&marked), TIMEOUT).await;
        self.proxy.deliver().await;
        self.expect_leader(if cancelled == WriteResult::Conflict { "a" } else { "b" }).await
    }

    async fn renewal(&mut self, is_atomic: bool) -> CheckResult {
        done(self.a.acquire_leader(TIMEOUT).await)?;
        self.hold(async |a, timeout| {
            a.renew_leader(Renewal { status: Some(status(100)), failsafe: None }, timeout).await
        })
        .await;
        self.lead_as_b(200).await?;
        self.proxy.deliver().await;
        self.expect_leader("b").await?;
        if !is_atomic {
            // The leader repairs `/status` in its next HA cycle.
            read_cluster(&self.b).await?;
            done(self.b.renew_leader(Renewal { status: Some(status(200)), failsafe: None }, TIMEOUT).await)?;
        }
        self.expect_position(200).await
    }

    async fn release_after_acquiring(&mut self, is_harmless: bool) -> CheckResult {
        done(self.a.acquire_leader(TIMEOUT).await)?;
        self.hold(async |a, timeout| a.release_leader(None, timeout).await).await;
        self.free_the_lock().await?;
        done(self.a.acquire_leader(TIMEOUT).await)?;
        self.deliver_release_to_own_lock(is_harmless).await
    }

    async fn release_after_renewing(&mut self, is_harmless: bool) -> CheckResult {
        done(self.a.acquire_leader(TIMEOUT).await)?;
        self.hold(async |a, timeout| a.release_leader(None, timeout).await).await;
        let renews = async || matches!(self.a.renew_leader(Renewal::default(), TIMEOUT).await, WriteResult::Done(_));
        eventually("a renews the lock", TIMEOUT, renews).await?;
        self.deliver_release_to_own_lock(is_harmless).await
    }

    async fn deliver_release_to_own_lock(&self, is_harmless: bool) -> CheckResult {
        self.proxy.deliver().await;
        if !is_harmless {
            done(self.a.renew_leader(Renewal::default(), TIMEOUT).await)?;
        }
        self.expect_leader("a").await
    }

    /// On every DCS, a late release neither frees another member's lock nor overwrites its `/status`.
    async fn release_after_another_leader(&mut self, is_atomic: bool) -> CheckResult {
        done(self.a.acquire_leader(TIMEOUT).await)?;
        self.hold(async |a, timeout| a.release_leader(Some(ended(2, 100)), timeout).await).await;
        if is_atomic {
            let cluster = read_cluster(&self.b).await?;
            expect_eq("the lock is free with the last position", cluster.leader.is_none(), cluster.status.ended)?;
        }
        self.lead_as_b(200).await?;
        self.proxy.deliver().await;
        self.expect_leader("b").await?;
        self.expect_position(200).await
    }

    /// On every DCS, rewriting `/sync` with its own value makes a late write fail.
    async fn sync(&mut self) -> CheckResult {
        let sync = |leader: &str| SyncState { leader: Some(MemberName::from(leader)), ..SyncState::default() };
        let first = done(self.a.set_sync(&sync("b"), None, TIMEOUT).await)?;
        let late = self.hold(async |a, timeout| a.set_sync(&sync("a"), Some(&first), timeout).await).await;
        let read = read_cluster(&self.b).await?.sync.ok_or("no sync")?;
        let claims_failure = matches!(late, WriteResult::Failed(_) | WriteResult::Conflict);
        expect("a write that was applied is not reported as failed", !claims_failure || read.value == sync("b"))?;
        done(self.b.set_sync(&sync("b"), Some(&read.version), TIMEOUT).await)?;
        self.proxy.deliver().await;
        expect_eq("sync", read_cluster(&self.b).await?.sync.map(|read| read.value), Some(sync("b")))
    }
}
