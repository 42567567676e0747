//! Ends the client connections that a former owner of an address has left behind.
//!
//! A client that waits for a result sends nothing, so it does not notice that its server's host is gone. The owner
//! therefore lists its connections, the caller copies that list to the other hosts, and the next owner prompts each
//! client to send a segment. The next owner's kernel knows no such connection, and answers with a reset.

mod ledger;
mod raw;
pub(crate) mod sockets;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use tamada_os::clock;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::error::{Capability, VipError};
use crate::segment::{FIN, RST, SYN};
pub use ledger::{Ledger, MAX_CONNECTIONS};

/// From a client's SYN to the end of the handshake, on a local network.
const HANDSHAKE: Duration = Duration::from_millis(5);
/// Bounds the cost of clients that connect all the time: the kernel walks its whole table for each listing.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// The same for the reports of new connections, each of which compares the list with that of every other host.
const OPENINGS_INTERVAL: Duration = Duration::from_millis(2);
const CONNECTIONS_PER_INTERVAL: usize = 250;
/// The pauses before further listings, which find the handshakes that took longer. After them, nothing runs.
const FOLLOW_UPS: [Duration; 3] = [Duration::ZERO, Duration::from_millis(500), Duration::from_secs(3)];
/// The segments for this many connections fit into the queue of a neighbour whose MAC address is not yet known.
const BURST: usize = 64;
const BURST_INTERVAL: Duration = Duration::from_millis(4);

/// A TCP connection to a virtual IP. Those of one client host sort next to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connection {
    pub client: SocketAddr,
    /// The port on the virtual IP.
    pub port: u16,
}

impl Connection {
    /// Whether a single other host can have this connection to `ip`.
    pub fn is_possible(self, ip: IpAddr) -> bool {
        let from = self.client.ip();
        let is_special = from.is_unspecified() || from.is_loopback() || from.is_multicast();
        from.to_canonical() == from
            && from.is_ipv4() == ip.is_ipv4()
            && !(is_special || from == Ipv4Addr::BROADCAST || from == ip)
            && self.client.port() != 0
            && self.port != 0
    }
}

/// What this host knows of the connections to one address. Clones share it.
#[derive(Clone)]
pub struct Connections {
    ip: IpAddr,
    ledger: watch::Sender<Ledger>,
}

impl Connections {
    pub fn new(ip: IpAddr) -> Self {
        Self { ip, ledger: watch::Sender::default() }
    }

    pub fn ip(&self) -> IpAddr {
        self.ip
    }

    /// Changes when a connection is added or removed.
    pub fn ledger(&self) -> watch::Receiver<Ledger> {
        self.ledger.subscribe()
    }

    /// Records what another host reports. If a connection is impossible, it is returned and nothing is recorded.
    pub fn record(&self, opened: &[Connection], closed: &[Connection]) -> Result<(), Connection> {
        if let Some(impossible) = opened.iter().find(|connection| !connection.is_possible(self.ip)) {
            return Err(*impossible);
        }
        self.ledger.send_if_modified(|ledger| ledger.record(opened, closed));
        Ok(())
    }

    /// Remembers the open connections for [`release`](Self::release). Without the address, the kernel cannot tell a
    /// client that it has closed one of them, and no later listing has that connection.
    pub(crate) fn before_removal(&self) {
        // A first listing may load a kernel module, for which the removal must not wait.
        let has_listed = self.ledger.borrow().has_listed();
        if has_listed && let Ok(open) = self.list() {
            self.ledger.send_modify(|ledger| ledger.leave_open(open));
        }
    }

    /// For a host that does not own the address, or no longer. Its own connections are kept for the next owner.
    pub fn release(&self) {
        // After a failure the last listing stays. `own` reports the cause.
        let _ = self.list_own();
        self.ledger.send_modify(Ledger::release);
    }

    /// For as long as this host owns the address: lists its connections, and ends all others. Returns only on failure.
    ///
    /// A listing blocks the thread for some milliseconds.
    pub async fn own(&self) -> VipError {
        let run = async {
            // The sockets come first, so that no connection falls between them and the first listing.
            let activity = raw::Segments::watch(self.ip, SYN | FIN | RST)?;
            let openings = raw::Segments::watch(self.ip, SYN)?;
            self.list_own()?;
            tokio::try_join!(self.keep_adding(&openings), self.keep_listing(&activity), self.keep_prompting())
        };
        let Err(error) = run.await;
        VipError::from_io(&error, Capability::NetRaw)
    }

    fn list(&self) -> io::Result<BTreeSet<Connection>> {
        Ok(sockets::list(self.ip)?.into_iter().filter(|connection| connection.is_possible(self.ip)).collect())
    }

    fn list_own(&self) -> io::Result<()> {
        let open = self.list()?;
        self.ledger.send_if_modified(|ledger| ledger.set_own(&open));
        Ok(())
    }

    /// A client can wait for the server as soon as its handshake ends, so the other hosts are told of its first segment.
    /// The second listing after it removes a connection that has not come about.
    async fn keep_adding(&self, openings: &raw::Segments) -> io::Result<Infallible> {
        loop {
            openings.seen().await?;
            let opened = openings.take().into_iter().filter(|connection| connection.is_possible(self.ip));
            self.ledger.send_if_modified(|ledger| ledger.add_own(opened));
            let count = self.ledger.borrow().count();
            sleep(MIN_INTERVAL.min(OPENINGS_INTERVAL * (1 + count / CONNECTIONS_PER_INTERVAL) as u32)).await;
        }
    }

    async fn keep_listing(&self, activity: &raw::Segments) -> io::Result<Infallible> {
        let mut follow_ups = FOLLOW_UPS.iter();
        loop {
            let pause = follow_ups.next().copied().unwrap_or(Duration::MAX);
            if let Ok(seen) = timeout(pause, activity.seen()).await {
                seen?;
                sleep(HANDSHAKE).await;
                activity.take();
                follow_ups = FOLLOW_UPS.iter();
            }
            self.list_own()?;
            sleep(MIN_INTERVAL).await;
        }
    }

    async fn keep_prompting(&self) -> io::Result<Infallible> {
        let mut changes = self.ledger();
        loop {
            let (mut due, mut new) = (Vec::new(), 0);
            self.ledger.send_if_modified(|ledger| {
                let (count, prompted) = (ledger.count(), ledger.prompted());
                due = ledger.take_due(clock::mono());
                new = ledger.prompted() - prompted;
                ledger.count() != count
            });
            if new > 0 {
                tracing::info!("resetting {new} client connection(s) of a former owner of virtual IP {}", self.ip);
            }
            for burst in due.chunks(BURST) {
                raw::prompt(self.ip, burst)?;
                sleep(BURST_INTERVAL).await;
            }
            let next = changes.borrow_and_update().next_due();
            let _ = timeout(next.map_or(Duration::MAX, |next| clock::mono().until(next)), changes.changed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_with_an_impossible_connection_is_refused_as_a_whole() {
        let from = |client: &str| Connection { client: client.parse().unwrap(), port: 5432 };
        let (v4, v6) = (Connections::new([10, 0, 0, 9].into()), Connections::new("fd00::9".parse().unwrap()));
        for client in ["0.0.0.0:1", "127.0.0.1:1", "224.0.0.1:1", "255.255.255.255:1", "10.0.0.9:1", "10.0.0.5:0"] {
            assert_eq!(v4.record(&[from("10.0.0.5:1"), from(client)], &[]), Err(from(client)));
        }
        for client in ["10.0.0.5:1", "[::ffff:10.0.0.5]:1", "[ff02::1]:1"] {
            assert_eq!(v6.record(&[from(client)], &[]), Err(from(client)));
        }
        assert_eq!(v6.record(&[from("[fd00::5]:1")], &[]), Ok(()));
        assert_eq!([v4, v6].map(|it| it.ledger().borrow().count()), [0, 1]);
    }
}
