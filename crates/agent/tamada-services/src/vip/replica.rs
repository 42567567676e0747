//! Elects one healthy replica as the owner of an address.
//!
//! Each address has a lock of its own, `vip/ADDRESS/leader` under the cluster's prefix. It works as the leader lock
//! does: its lease is counted from the request, and the address is removed before the lease ends or is released.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use tamada_core::HeldLease;
use tamada_dcs::{Dcs, DcsError, LockResult, Renewal, WriteResult};
use tamada_model::{DcsConfig, DcsScope, DcsTimeouts, MemberName, Mono, VirtualIp};
use tamada_os::clock;
use tamada_process::runner::Runner;
use tamada_vip::{Capability, Desired};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::addresses::Addresses;
use crate::dcs::Opener;

/// A lock that could not be released within this time expires by itself.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, PartialEq, Debug)]
pub struct Candidacy {
    pub vip: VirtualIp,
    pub healthy: bool,
    pub timeouts: DcsTimeouts,
    pub dcs: Arc<DcsConfig>,
}

/// The task that competes for one address. When this is dropped, the task releases the lock and ends.
pub struct Contender {
    candidacy: watch::Sender<Candidacy>,
    addresses: Addresses,
    /// `None` if the lock could not be opened.
    task: Option<JoinHandle<()>>,
}

impl Contender {
    pub fn start(runner: &Runner, first: Candidacy, addresses: Addresses, opener: &Opener, cluster: &DcsScope) -> Self {
        let (vip, name) = (first.vip.clone(), cluster.name.clone());
        let base = format!("{}/vip/{}", cluster.base, vip.ip());
        let opened = opener.open(DcsScope { base, name: name.clone(), timeouts: first.timeouts });
        let (candidacy, updates) = watch::channel(first);
        addresses.set(&vip, Desired::Unknown);
        let opened =
            opened.inspect_err(|error| tracing::error!("could not open the lock of virtual IP {vip}: {error}"));
        let task = opened.ok().map(|dcs| {
            // A restart keeps the lease, which is only replaced whole. Its deadline binds the address meanwhile.
            let (addresses, own) = (addresses.clone(), runner.clone());
            let lock = Lock { dcs, name, addresses, runner: own, updates, lease: None, may_hold: true };
            runner.spawn("vip-lock", lock, |lock| Box::pin(lock.run()))
        });
        Self { candidacy, addresses, task }
    }

    pub fn update(&self, new: Candidacy) {
        self.candidacy.send_if_modified(|old| std::mem::replace(old, new.clone()) != new);
    }

    pub async fn stop(self) {
        self.addresses.set(&self.candidacy.borrow().vip, Desired::Release);
        drop(self.candidacy);
        // After the timeout, the lock expires by itself.
        let _ = tokio::time::timeout(STOP_TIMEOUT, OptionFuture::from(self.task)).await;
    }
}

struct Lock {
    dcs: Arc<dyn Dcs>,
    name: MemberName,
    addresses: Addresses,
    runner: Runner,
    updates: watch::Receiver<Candidacy>,
    lease: Option<HeldLease>,
    /// The key may name this member: after a restart of the agent, or after a write whose outcome is unknown.
    may_hold: bool,
}

impl Lock {
    async fn run(&mut self) {
        let (mut changed, mut is_watching) = (self.dcs.changed(), true);
        let mut status = self.addresses.keeper().status();
        let mut barred_until = Mono::default();
        loop {
            let candidacy = self.updates.borrow_and_update().clone();
            self.dcs.set_times(candidacy.timeouts);
            self.dcs.reconfigure(&candidacy.dcs);
            // Some errors end when the address is released. The wait lets another replica take the lock first.
            if !self.can_own(&candidacy.vip) {
                barred_until = clock::mono() + candidacy.timeouts.lock_ttl;
            }
            let pause = match candidacy.healthy && clock::mono() >= barred_until {
                true => self.compete(&candidacy).await,
                false => {
                    self.resign(&candidacy.vip).await;
                    candidacy.timeouts.lock_ttl / 4
                }
            };
            tokio::select! {
                biased;
                updated = self.updates.changed() => if updated.is_err() { break },
                changed = changed.changed(), if is_watching => if changed.is_err() {
                    // From now on, a free lock is noticed only after the pause.
                    self.runner.record_stop("dcs-watch", "its task for a virtual IP has ended");
                    is_watching = false;
                },
                Ok(()) = status.changed() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
        // The owner of the contender has started the removal.
        let vip = self.updates.borrow().vip.clone();
        self.addresses.removed(&[vip]).await;
        self.release().await;
    }

    /// A member that cannot add the address must leave the lock to one that can.
    fn can_own(&self, vip: &VirtualIp) -> bool {
        let statuses = self.addresses.keeper().status().borrow().clone();
        let has_failed = statuses.iter().any(|status| status.vip == *vip && status.error.is_some() && !status.present);
        !has_failed && !Capability::missing().contains(&Capability::NetAdmin)
    }

    /// Takes or renews the lock if it is free or this member's. Returns the time until the next attempt.
    async fn compete(&mut self, Candidacy { vip, timeouts, .. }: &Candidacy) -> Duration {
        let ttl = self.dcs.granted_ttl().unwrap_or(Duration::MAX).min(timeouts.lock_ttl);
        let requested_at = clock::mono();
        let timeout = timeouts.retry_timeout.min(ttl / 4);
        // A request under a shorter ttl shortens the lease in the DCS, even if its response is lost.
        self.lease = self.lease.map(|lease| lease.at_most(ttl, requested_at));
        self.apply_lease(vip);
        let result = match self.lease {
            Some(_) => self.dcs.renew_leader(Renewal::default(), timeout).await,
            None => self.acquire(timeout).await,
        };
        match result {
            WriteResult::Done(grant) => {
                let lease = self.lease.insert(HeldLease::from_dcs(requested_at, grant.ttl.min(ttl)));
                let pause = clock::mono().until(lease.renew_at());
                self.apply_lease(vip);
                pause
            }
            WriteResult::Conflict => {
                (self.lease, self.may_hold) = (None, false);
                self.set(vip, Desired::Release);
                // The watch reports when the lock is free.
                ttl
            }
            WriteResult::Indeterminate(_) | WriteResult::Failed(_) => (ttl / 8).min(Duration::from_secs(1)),
        }
    }

    async fn acquire(&mut self, timeout: Duration) -> LockResult {
        let keys = match self.dcs.read(timeout).await {
            Ok(keys) => keys,
            Err(error) => return WriteResult::Failed(error),
        };
        // The former owner may still have the address. No notification announces the end of its lease.
        if let Some(lost) = &keys.lost_lock {
            tokio::time::sleep(clock::mono().until(lost.until).min(timeout)).await;
            if clock::mono() < lost.until {
                return WriteResult::Failed(DcsError::unreachable("the lock has vanished before its lease"));
            }
        }
        self.may_hold = true;
        match keys.leader_name() {
            None => self.dcs.acquire_leader(timeout).await,
            Some(owner) if *owner == self.name => self.dcs.renew_leader(Renewal::default(), timeout).await,
            Some(_) => WriteResult::Conflict,
        }
    }

    async fn resign(&mut self, vip: &VirtualIp) {
        self.set(vip, Desired::Release);
        if self.lease.take().is_some() {
            tracing::info!("leaving virtual IP {vip} to another replica: this member no longer qualifies for it");
        }
        if self.may_hold {
            self.addresses.removed(std::slice::from_ref(vip)).await;
            self.release().await;
        }
    }

    async fn release(&mut self) {
        if std::mem::take(&mut self.may_hold) {
            // The DCS client logs a failure.
            self.dcs.release_leader(None, RELEASE_TIMEOUT).await;
        }
    }

    fn apply_lease(&self, vip: &VirtualIp) {
        self.lease.inspect(|lease| self.set(vip, Desired::Own { until: Some(lease.fence_at()) }));
    }

    /// Does nothing if a reload has dropped or changed the address during a request to the DCS.
    fn set(&self, vip: &VirtualIp, desired: Desired) {
        if self.updates.has_changed().is_ok() && self.updates.borrow().vip == *vip {
            self.addresses.set(vip, desired);
        }
    }
}
