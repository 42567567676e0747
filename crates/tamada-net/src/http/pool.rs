//! Keeps connections between the requests of a client that polls.
//!
//! A TLS handshake costs both sides several milliseconds. Routers poll fastest during a failover, when the new leader
//! has the least processor time to spare.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use super::connection::Connection;
use super::url::Address;
use crate::clock::Deadline;
use crate::locked;

/// After this time, renewed certificates apply. The REST API keeps an idle connection for longer.
const LIFETIME: Duration = Duration::from_secs(60);
/// A member admits a limited number of connections.
const MAX_IDLE_PER_SERVER: usize = 2;

#[derive(Default)]
pub struct Pool(Mutex<Vec<Idle>>);

struct Idle {
    https: bool,
    authority: String,
    connection: Connection,
    expiry: Deadline,
}

impl Idle {
    fn serves(&self, address: &Address) -> bool {
        self.https == address.https && self.authority == address.authority
    }
}

impl Pool {
    /// The most recently used connection, and its expiry. One to an address that the host name has lost is closed.
    pub(super) fn take(&self, address: &Address, resolved: &[SocketAddr]) -> Option<(Connection, Deadline)> {
        let mut idle = locked(&self.0);
        idle.retain(|idle| {
            !idle.expiry.has_passed() && (!idle.serves(address) || resolved.contains(&idle.connection.peer))
        });
        let position = idle.iter().rposition(|idle| idle.serves(address))?;
        let Idle { connection, expiry, .. } = idle.remove(position);
        Some((connection, expiry))
    }

    /// `expiry` is `None` for a connection that has served its first request.
    pub(super) fn put(&self, address: &Address, connection: Connection, expiry: Option<Deadline>) {
        let mut idle = locked(&self.0);
        if idle.iter().filter(|idle| idle.serves(address)).count() < MAX_IDLE_PER_SERVER {
            let expiry = expiry.unwrap_or_else(|| Deadline::after(LIFETIME));
            idle.push(Idle { https: address.https, authority: address.authority.clone(), connection, expiry });
        }
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pool").field(&locked(&self.0).len()).finish()
    }
}
