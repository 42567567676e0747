//! The `basic` manager: passes the decisions to an [`AddressKeeper`], which changes the interface and announces the address.

use std::time::Duration;

use tamada_model::{Announcements, VirtualIp};
use tamada_vip::{AddressKeeper, Desired, VipError};
use tokio::sync::watch;
use tracing::warn;

use super::{HEARTBEAT, StateLog};
use crate::ownership::Verdict;
use crate::settings::{BasicSettings, Vip};

/// For one attempt of the keeper.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns only if the keeper's thread has ended.
pub async fn manage(keeper: &AddressKeeper, vip: &Vip, basic: &BasicSettings, mut verdicts: watch::Receiver<Verdict>) {
    let address = &basic.address;
    let mut log = StateLog::new(address.to_string(), address.interface());
    keeper.set_announcements(Announcements { count: vip.retries, pause: vip.retry_after });
    keeper.set(vec![(address.clone(), Desired::Unknown)]);
    let first = keeper.settled(TIMEOUT).await.unwrap_or_default();
    if first.iter().any(|status| matches!(status.error, Some(VipError::NoInterface(_) | VipError::NoCarrier(_)))) {
        warn!("waiting for interface {}", address.interface());
    }
    let (mut statuses, mut heartbeat) = (keeper.status(), tokio::time::interval(HEARTBEAT));
    let mut last_failure = None;
    loop {
        let verdict = *verdicts.borrow_and_update();
        let status = statuses.borrow_and_update().first().cloned();
        if let Some(status) = status {
            log.update(status.present, verdict.decision);
            let failure = status.error.filter(|_| status.wanted == Some(!status.present));
            if let Some(error) = failure.as_ref().filter(|_| failure != last_failure) {
                log.failed(error);
            }
            last_failure = failure;
        }
        let desired = match verdict.decision.must_be_up() {
            None => Desired::Unknown,
            Some(true) => Desired::Own { until: verdict.read_at.zip(basic.lifetime).map(|(at, life)| at + life) },
            Some(false) => Desired::Release,
        };
        keeper.set(vec![(address.clone(), desired)]);
        tokio::select! {
            Ok(()) = verdicts.changed() => {}
            changed = statuses.changed() => if changed.is_err() { return },
            _ = heartbeat.tick() => log.heartbeat(),
        }
    }
}

/// Removes the address. That it is already gone, with or without its interface, is no error.
pub async fn release(keeper: &AddressKeeper, address: &VirtualIp) -> Result<(), VipError> {
    if keeper.status().borrow().iter().any(|status| status.present) {
        StateLog::new(address.to_string(), address.interface()).removing();
    }
    keeper.set(vec![(address.clone(), Desired::Release)]);
    let statuses = match keeper.settled(TIMEOUT).await {
        Ok(statuses) => statuses,
        // The keeper's thread may be what has failed.
        Err(_) => {
            let keeper = AddressKeeper::start().map_err(|error| VipError::System(error.to_string()))?;
            keeper.set(vec![(address.clone(), Desired::Release)]);
            keeper.settled(TIMEOUT).await?
        }
    };
    match statuses.into_iter().find_map(|status| status.error) {
        None | Some(VipError::NoInterface(_) | VipError::NoCarrier(_)) => Ok(()),
        Some(error) => Err(error),
    }
}
