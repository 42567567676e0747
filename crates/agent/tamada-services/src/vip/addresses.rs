//! Passes the desired state of each address to the guard and to the keeper.
//!
//! The guard gets a deadline before the keeper adds the address, and keeps it until the keeper has removed the address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use tamada_fence::guard::{Address, AddressDeadlines};
use tamada_model::VirtualIp;
use tamada_os::locked;
use tamada_process::runner::Runner;
use tamada_vip::{AddressKeeper, Desired, Status};

use super::REMOVAL_TIMEOUT;

const NAME: &str = "vip-keeper";

/// An address keeps its identity when its prefix length changes.
type Key = (IpAddr, String);

pub fn key(vip: &VirtualIp) -> Key {
    (vip.ip(), vip.interface().to_owned())
}

#[derive(Clone)]
pub struct Addresses {
    keeper: AddressKeeper,
    guard: AddressDeadlines,
    entries: Arc<Mutex<BTreeMap<Key, Entry>>>,
}

struct Entry {
    vip: VirtualIp,
    desired: Desired,
    configured: bool,
}

impl Addresses {
    pub fn start(runner: &Runner, keeper: AddressKeeper, guard: AddressDeadlines) -> Self {
        let addresses = Self { keeper, guard, entries: Arc::default() };
        let state = (addresses.clone(), addresses.keeper.attempts(), runner.clone());
        runner.spawn(NAME, state, |(addresses, attempts, runner)| {
            Box::pin(async move {
                while attempts.changed().await.is_ok() {
                    addresses.forget_removed();
                }
                // This task has a handle to the keeper, so only a panic ends the keeper's thread.
                runner.record_stop(NAME, "its thread has ended");
            })
        });
        addresses
    }

    pub fn keeper(&self) -> &AddressKeeper {
        &self.keeper
    }

    /// As of the keeper's last attempt.
    pub fn is_present(&self, vip: &VirtualIp) -> bool {
        self.keeper.status().borrow().iter().any(|status| status.present && status.vip.ip() == vip.ip())
    }

    pub fn set(&self, vip: &VirtualIp, desired: Desired) {
        let mut entries = locked(&self.entries);
        let before = entries.insert(key(vip), Entry { vip: vip.clone(), desired, configured: true });
        if before.is_some_and(|before| before.vip == *vip && before.desired == desired) {
            return;
        }
        if let Desired::Own { until } = desired {
            self.guard.set(for_guard(vip), until);
        }
        self.publish(&entries);
    }

    /// Removes an address that is no longer configured.
    pub fn forget(&self, vip: &VirtualIp) {
        let mut entries = locked(&self.entries);
        entries.insert(key(vip), Entry { vip: vip.clone(), desired: Desired::Release, configured: false });
        self.publish(&entries);
    }

    /// Starts the removal at once. The future ends when the addresses are gone, or the attempt has failed.
    ///
    /// A failure does not hold up a failover. The keeper keeps trying, and the guard and the lifetime still apply.
    pub fn remove(&self, vips: Vec<VirtualIp>) -> impl Future<Output = ()> + use<> {
        vips.iter().for_each(|vip| self.set(vip, Desired::Release));
        let addresses = self.clone();
        async move { addresses.removed(&vips).await }
    }

    /// Waits for a removal that has been started.
    pub async fn removed(&self, vips: &[VirtualIp]) {
        if let Err(error) = self.keeper.settled(REMOVAL_TIMEOUT).await {
            for vip in vips {
                tracing::error!("virtual IP {vip} may still be on {} while it moves: {error}", vip.interface());
            }
        }
    }

    /// Takes the deadlines of removed addresses from the guard, and drops those that are no longer configured.
    pub fn forget_removed(&self) {
        let mut entries = locked(&self.entries);
        let Some(statuses) = self.keeper.current_status() else { return };
        entries.retain(|key_of_entry, entry| {
            let status = statuses.iter().find(|status| key(&status.vip) == *key_of_entry);
            let is_removed = entry.desired == Desired::Release && status.is_some_and(Status::is_released);
            if is_removed {
                self.guard.set(for_guard(&entry.vip), None);
            }
            entry.configured || !is_removed
        });
        self.publish(&entries);
    }

    fn publish(&self, entries: &BTreeMap<Key, Entry>) {
        let mut list: Vec<_> = entries.values().map(|entry| (entry.vip.clone(), entry.desired)).collect();
        // An address leaves one interface before it joins another.
        list.sort_by_key(|(_, desired)| *desired != Desired::Release);
        self.keeper.set(list);
    }
}

fn for_guard(vip: &VirtualIp) -> Address {
    Address::new(vip.ip(), vip.prefix(), vip.interface())
}
