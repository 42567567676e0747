//! This process's lease in etcd. The leader key and the member key are attached to it.
//!
//! The lease must always end first for its holder. The holder counts from when it sent the grant or keepalive, and etcd
//! from when it received it. A fractional ttl is rounded *up* to etcd's whole seconds, which delays a failover by less
//! than a second; rounding down would free the lock while its holder still relies on it. etcd also raises a ttl to
//! its minimum, which is about 2 s.

use std::sync::Mutex;
use std::time::Duration;

use tamada_dcs::local_state::LocalState;
use tamada_etcd_proto::{LeaseGrantRequest, LeaseKeepAliveRequest};
use tamada_model::Mono;
use tamada_os::clock::{Deadline, mono};
use tamada_os::locked;
use tracing::debug;

use super::classify_error::is_lease_lost;
use super::client::{Client, RequestError};

/// Patroni's line.
pub const EXPIRED: &str = "Our lease disappeared from Etcd. Will try to get a new one and retry attempt";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseId(pub i64);

/// How recent the lease's last keepalive must be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeptAlive {
    /// Sent during this call, so the lease lasts a whole ttl from the call.
    Now,
    /// Sent at most this long ago.
    Within(Duration),
}

#[derive(Default)]
pub struct Lease {
    held: Mutex<Option<Held>>,
    /// Held while a lease is granted, so that the process never has two.
    granting: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy, Debug)]
struct Held {
    id: LeaseId,
    requested_seconds: i64,
    granted: Duration,
    /// When the last successful grant or keepalive was sent.
    confirmed: Mono,
}

impl Lease {
    /// Returns a live lease with the current ttl. Renews it or grants a new one if necessary.
    pub async fn ensure(
        &self,
        client: &Client,
        local: &LocalState,
        kept_alive: KeptAlive,
        deadline: Deadline,
    ) -> Result<LeaseId, RequestError> {
        let seconds = whole_seconds(client.times().lock_ttl);
        let enough = confirmed_since(kept_alive);
        loop {
            if let Some(held) = self.held(seconds) {
                if held.confirmed >= enough || self.keep_alive(client, held, deadline).await? {
                    return Ok(held.id);
                }
                local.log_expired_lease(EXPIRED);
            }
            self.grant(client, seconds, deadline).await?;
        }
    }

    /// The current lease if it has the current ttl, without checking that it is still alive.
    pub fn known(&self, client: &Client) -> Option<LeaseId> {
        self.held(whole_seconds(client.times().lock_ttl)).map(|held| held.id)
    }

    /// `None` if the lease has been lost or replaced.
    pub fn granted_ttl(&self, id: LeaseId) -> Option<Duration> {
        locked(&self.held).filter(|held| held.id == id).map(|held| held.granted)
    }

    /// Forgets a lease, so that it is not renewed again.
    pub fn lost(&self, id: LeaseId) {
        locked(&self.held).take_if(|held| held.id == id);
    }

    /// The current lease, if it was requested with this ttl.
    fn held(&self, seconds: i64) -> Option<Held> {
        locked(&self.held).filter(|held| held.requested_seconds == seconds)
    }

    /// Returns false if the lease has expired.
    async fn keep_alive(&self, client: &Client, held: Held, deadline: Deadline) -> Result<bool, RequestError> {
        let sent_at = mono();
        let reply = client.call_local(LeaseKeepAliveRequest { id: held.id.0 }, deadline).await;
        let alive = match reply {
            Ok(reply) => reply.ttl > 0,
            Err(RequestError::Status(status, _)) if is_lease_lost(&status) => false,
            Err(error) => return Err(error),
        };
        if alive {
            self.confirmed(held.id, sent_at);
        } else {
            self.lost(held.id);
        }
        Ok(alive)
    }

    fn confirmed(&self, id: LeaseId, sent_at: Mono) {
        if let Some(held) = locked(&self.held).as_mut().filter(|held| held.id == id) {
            held.confirmed = held.confirmed.max(sent_at);
        }
    }

    /// Grants a lease, unless a concurrent call has just done so. A grant whose reply is lost leaves an unused lease,
    /// which expires.
    async fn grant(&self, client: &Client, seconds: i64, deadline: Deadline) -> Result<(), RequestError> {
        let Some(_one_at_a_time) = deadline.limit(self.granting.lock()).await else {
            return Err(RequestError::NotSent("timed out waiting for a concurrent lease grant".into()));
        };
        if self.held(seconds).is_some() {
            return Ok(());
        }
        let confirmed = mono();
        let reply = client.call_local(LeaseGrantRequest { ttl: seconds, id: 0 }, deadline).await?;
        if !reply.error.is_empty() {
            return Err(RequestError::NotSent(format!("etcd granted no lease: {}", reply.error).into()));
        }
        debug!("etcd granted a lease of {} s, asked for {seconds} s", reply.ttl);
        let granted = Duration::from_secs(reply.ttl.try_into().unwrap_or(0));
        *locked(&self.held) = Some(Held { id: LeaseId(reply.id), requested_seconds: seconds, granted, confirmed });
        Ok(())
    }
}

fn confirmed_since(kept_alive: KeptAlive) -> Mono {
    match kept_alive {
        KeptAlive::Now => mono(),
        KeptAlive::Within(age) => mono() - age,
    }
}

fn whole_seconds(ttl: Duration) -> i64 {
    let up = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
    i64::try_from(up).unwrap_or(i64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fraction_of_a_second_counts_as_a_whole_one() {
        assert_eq!(whole_seconds(Duration::from_secs(30)), 30);
        assert_eq!(whole_seconds(Duration::from_millis(2500)), 3);
        assert_eq!(whole_seconds(Duration::from_millis(1)), 1);
        assert_eq!(whole_seconds(Duration::ZERO), 1);
    }
}
