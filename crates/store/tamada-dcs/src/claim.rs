//! Takes, renews and watches the claim. It needs only a compare-and-swap, so it works alike on every DCS.
//!
//! The claim has no lease in the DCS, because what a removal leaves behind must be dealt with before its claim is gone.

use std::future::ready;
use std::time::Duration;

use tamada_model::{Action, Blocker, Claims, Cluster, CommandClaim, Versioned};
use tamada_os::clock::{self, Deadline, Stopwatch};
use tamada_wire::events::one_line;
use tamada_wire::keys::{claims_json, parse_claims};

use crate::{AuxiliaryKey, Change, Dcs, DcsError, UpdateError, key, update};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A claim that is not taken yet.
pub fn new(command: &str, by: &str) -> CommandClaim {
    let (id, renewed_at) = (format!("{:016x}", fastrand::u64(..)), clock::now().wall);
    CommandClaim { id, command: one_line(command), by: one_line(by), renewed_at, ttl: CommandClaim::TTL, leaving: None }
}

/// Takes the claim if the table permits the action. A holder that `replaces` accepts does not count. The call recognizes
/// its own claim, so it can be repeated after a write of unknown outcome.
///
/// Only the claim's key is compared. That is enough, because a recovery and an upgrade begin under the claim too.
pub async fn take(
    dcs: &dyn Dcs,
    own: &CommandClaim,
    action: Action,
    replaces: impl Fn(&CommandClaim) -> bool,
    timeout: Duration,
) -> Result<(), UpdateError<Blocker>> {
    let change = |mut cluster: Cluster| {
        if let Some(key) = &mut cluster.claims {
            key.value.held.take_if(|held| held.id == own.id || replaces(held));
        }
        let blocker = cluster.blocker(action);
        let held = Some(CommandClaim { renewed_at: clock::now().wall, ..own.clone() });
        let claims = Claims { held, ..cluster.claims.map(|key| key.value).unwrap_or_default() };
        ready(blocker.map_or(Ok(Change::Write(claims, ())), Err))
    };
    update(dcs, key::Claims, Deadline::after(timeout), change).await
}

/// Changes the key, unless `edit` leaves it as it is.
pub async fn edit(dcs: &dyn Dcs, timeout: Duration, edit: impl Fn(&mut Claims)) -> Result<(), UpdateError> {
    let change = |key| {
        let before = parse(key);
        let mut after = before.clone();
        edit(&mut after);
        ready(Ok(if after == before { Change::Keep(()) } else { Change::Write(Some(claims_json(after)), ()) }))
    };
    update(dcs, AuxiliaryKey::Claim, Deadline::after(timeout), change).await
}

/// Does nothing if the claim is another's by now.
pub async fn renew(dcs: &dyn Dcs, own: &CommandClaim, timeout: Duration) -> Result<(), UpdateError> {
    let renew = |claims: &mut Claims| {
        claims.held.iter_mut().filter(|held| held.id == own.id).for_each(|held| held.renewed_at = clock::now().wall);
    };
    edit(dcs, timeout, renew).await
}

/// Removes a claim that [`stays_silent`] has watched, unless it was renewed since.
pub async fn lapse(dcs: &dyn Dcs, silent: &CommandClaim, timeout: Duration) -> Result<(), UpdateError> {
    edit(dcs, timeout, |claims| drop(claims.held.take_if(|held| held == silent))).await
}

pub async fn held(dcs: &dyn Dcs, timeout: Duration) -> Result<Option<CommandClaim>, DcsError> {
    Ok(parse(dcs.read_auxiliary(AuxiliaryKey::Claim, timeout).await?).held)
}

/// Whether the claim stays as it is for this time, by the caller's monotonic clock. A failed read ends the watch, because
/// the holder may be unable to renew meanwhile.
pub async fn stays_silent(
    dcs: &dyn Dcs,
    claim: &CommandClaim,
    time: Duration,
    timeout: Duration,
) -> Result<bool, DcsError> {
    let watched = Stopwatch::start();
    loop {
        let left = time.saturating_sub(watched.time());
        if held(dcs, timeout).await?.as_ref() != Some(claim) {
            return Ok(false);
        }
        if left.is_zero() {
            return Ok(true);
        }
        tokio::time::sleep(left.min(POLL_INTERVAL)).await;
    }
}

fn parse(key: Option<Versioned<String>>) -> Claims {
    key.map(|key| parse_claims(key.value.as_bytes())).unwrap_or_default()
}
