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
}

impl Idle {
    fn serves(&self, address: &Address) -> bool {
        self.https == address.https && self.authority == address.authority
    }
}

impl Pool {
    /// The most recently used connection. One to an address that the host name has lost is closed.
    pub(super) fn take(&self, address: &Address, resolved: &[SocketAddr]) -> Option<Connection> {
        let mut idle = locked(&self.0);
        idle.retain(|idle| {
            idle.connection.age() < LIFETIME && (!idle.serves(address) || resolved.contains(&idle.connection.peer))
        });
        let position = idle.iter().rposition(|idle| idle.serves(address))?;
        Some(idle.remove(position).connection)
    }

    pub(super) fn put(&self, address: &Address, connection: Connection) {
        let mut idle = locked(&self.0);
        if idle.iter().filter(|idle| idle.serves(address)).count() < MAX_IDLE_PER_SERVER {
            idle.push(Idle { https: address.https, authority: address.authority.clone(), connection });
        }
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pool").field(&locked(&self.0).len()).finish()
    }
}
