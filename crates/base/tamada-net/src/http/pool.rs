//! Keeps connections between the requests of a client that polls.
//!
//! A TLS handshake costs both sides several milliseconds. Routers poll fastest during a failover, when the new leader
//! has the least processor time to spare.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use tamada_os::clock::Stopwatch;
use tamada_os::locked;

use super::connection::Connection;
use super::url::Address;

/// After this time, the certificates are verified again.
const LIFETIME: Duration = Duration::from_secs(600);
/// The REST API keeps an idle connection for longer.
const MAX_IDLE_TIME: Duration = Duration::from_secs(60);
/// After this time, a change of the client's TLS files applies.
const FILES_INTERVAL: Duration = Duration::from_secs(60);
/// A member admits a limited number of connections.
const MAX_IDLE_PER_SERVER: usize = 2;

#[derive(Default)]
pub struct Pool {
    idle: Mutex<Vec<Idle>>,
    files_checked: Mutex<Option<Stopwatch>>,
}

struct Idle {
    https: bool,
    authority: String,
    connection: Connection,
    since: Stopwatch,
}

impl Idle {
    fn serves(&self, address: &Address) -> bool {
        self.https == address.https && self.authority == address.authority
    }
}

impl Pool {
    /// Whether the caller is to look for new TLS files now.
    pub(super) fn begin_check_of_files(&self) -> bool {
        let mut checked = locked(&self.files_checked);
        let is_due = checked.take_if(|checked| checked.time() >= FILES_INTERVAL).is_some();
        checked.get_or_insert_with(Stopwatch::start);
        is_due
    }

    /// The most recently used connection. One to an address that the host name has lost is closed, and so is one that was
    /// made with other TLS files.
    pub(super) fn take(
        &self,
        address: &Address,
        resolved: &[SocketAddr],
        tls_version: Option<u64>,
    ) -> Option<Connection> {
        let mut idle = locked(&self.idle);
        idle.retain(|idle| {
            idle.connection.age() < LIFETIME
                && idle.since.time() < MAX_IDLE_TIME
                && idle.connection.tls_version == tls_version
                && (!idle.serves(address) || resolved.contains(&idle.connection.peer))
        });
        let position = idle.iter().rposition(|idle| idle.serves(address))?;
        Some(idle.remove(position).connection)
    }

    pub(super) fn put(&self, address: &Address, connection: Connection) {
        let mut idle = locked(&self.idle);
        if idle.iter().filter(|idle| idle.serves(address)).count() < MAX_IDLE_PER_SERVER {
            idle.push(Idle {
                https: address.https,
                authority: address.authority.clone(),
                connection,
                since: Stopwatch::start(),
            });
        }
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pool").field(&locked(&self.idle).len()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_in_use_is_kept_until_it_is_old_or_the_tls_files_change() {
        let (address, peer) = (Address::parse("https://127.0.0.1:1").unwrap(), "127.0.0.1:1".parse().unwrap());
        for (pause, tls_version, expected) in [(20, None, (29, 9)), (60, None, (0, 0)), (20, Some(1), (0, 0))] {
            let (pool, mut uses, mut checks) = (Pool::default(), 0, 0);
            let mut kept = Connection::new(Box::new(tokio::io::duplex(1).0), peer).await.ok();
            while let Some(connection) = kept {
                checks += u32::from(pool.begin_check_of_files());
                pool.put(&address, connection);
                tokio::time::advance(Duration::from_secs(pause)).await;
                kept = pool.take(&address, &[peer], tls_version);
                uses += u32::from(kept.is_some());
            }
            assert_eq!((uses, checks), expected);
        }
    }
}
