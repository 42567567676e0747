//! Resolves host names with a cache, so that a slow DNS server never blocks a connection.
//!
//! The system's resolver blocks a thread without a timeout. So at most one lookup per name is in flight, and the cached
//! addresses are used while it hangs or fails.
//!
//! Each address of a name may be a server of its own, and a server that accepts TCP may still be frozen or without a
//! quorum. So the addresses are a queue: the first is used until an attempt on it fails, and then goes to the end.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_os::clock::Deadline;
use tamada_os::locked;
use tokio::net::TcpStream;
use tokio::sync::watch;

/// How long the addresses of a name are cached, as in Patroni.
const CACHE_TTL: Duration = Duration::from_secs(600);

#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("could not resolve host {host}: {reason}")]
    Lookup { host: String, reason: String },
    #[error("could not resolve host {0}: the name lookup timed out")]
    LookupTimeout(String),
    #[error("host {0} has no address")]
    NoAddress(String),
    /// The error of the last address that was tried.
    #[error(transparent)]
    Io(std::io::Error),
    #[error("connection timed out")]
    Timeout,
}

#[derive(Clone, Default, Debug)]
pub struct Resolver(Arc<Mutex<BTreeMap<String, CacheEntry>>>);

#[derive(Default, Debug)]
struct CacheEntry {
    /// In the order in which they are tried.
    addresses: Vec<IpAddr>,
    /// `None`: the name must be resolved again.
    expires: Option<Deadline>,
    last_error: Option<String>,
    /// Closed when the lookup in flight has finished.
    in_flight: Option<watch::Receiver<()>>,
}

/// One attempt on a host. Clones share the address that it has reached, which therefore outlasts an attempt that a
/// deadline drops.
#[derive(Clone)]
pub struct Dial {
    resolver: Resolver,
    host: String,
    port: u16,
    address: Arc<Mutex<Option<IpAddr>>>,
}

impl Dial {
    /// Tries the host's addresses in turn, each with an equal share of the remaining time.
    pub async fn connect(&self, limit: Deadline) -> Result<TcpStream, ConnectError> {
        let addresses = self.resolver.addresses(&self.host, limit).await?;
        let mut last_error = ConnectError::NoAddress(self.host.clone());
        for (tried, address) in addresses.iter().enumerate() {
            let shares = u32::try_from(addresses.len() - tried).unwrap_or(u32::MAX);
            let share = Deadline::after(limit.left() / shares);
            self.set_address(Some(*address));
            match share.limit(TcpStream::connect(SocketAddr::new(*address, self.port))).await {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(reason)) => last_error = ConnectError::Io(reason),
                None => last_error = ConnectError::Timeout,
            }
            self.failed();
        }
        self.resolver.invalidate(&self.host);
        Err(last_error)
    }

    /// The address that was tried last.
    pub fn address(&self) -> Option<IpAddr> {
        *locked(&self.address)
    }

    /// For an attempt over a connection that an earlier one has made.
    pub fn set_address(&self, address: Option<IpAddr>) {
        *locked(&self.address) = address;
    }

    /// Reports that the server was of no use, so that the next attempts try the host's other addresses first.
    pub fn failed(&self) {
        if let Some(address) = self.address() {
            self.resolver.demote(&self.host, address);
        }
    }
}

impl Resolver {
    pub fn dial(&self, host: &str, port: u16) -> Dial {
        Dial { resolver: self.clone(), host: host.to_owned(), port, address: Arc::default() }
    }

    /// How many servers these hosts are known to stand for, and at least one each. Sends no query.
    pub fn count<'a>(&self, hosts: impl IntoIterator<Item = (&'a str, u16)>) -> usize {
        let (names, mut addresses, mut unresolved, mut listed) = (locked(&self.0), BTreeSet::new(), 0, 0);
        for (host, port) in hosts {
            let cached = || names.get(host).map(|entry| entry.addresses.clone()).unwrap_or_default();
            let known = host.parse().map_or_else(|_| cached(), |address| vec![address]);
            (unresolved, listed) = (unresolved + usize::from(known.is_empty()), listed + 1);
            addresses.extend(known.into_iter().map(|address| SocketAddr::new(address, port)));
        }
        (count_servers(&addresses) + unresolved).max(listed)
    }

    /// The host's addresses, in the order in which they should be tried.
    pub async fn addresses(&self, host: &str, limit: Deadline) -> Result<Vec<IpAddr>, ConnectError> {
        if let Ok(address) = host.parse() {
            return Ok(vec![address]);
        }
        let mut in_flight = {
            let mut names = locked(&self.0);
            let entry = names.entry(host.to_owned()).or_default();
            if entry.expires.is_some_and(|expires| !expires.has_passed()) {
                return Ok(entry.addresses.clone());
            }
            entry.in_flight.get_or_insert_with(|| self.look_up(host)).clone()
        };
        // Wait for half of the time only, so that the rest is left for connecting to the cached addresses.
        let half = Deadline::after(limit.left() / 2);
        let ended = half.limit(in_flight.changed()).await.is_some();
        let mut names = locked(&self.0);
        let entry = names.entry(host.to_owned()).or_default();
        match &entry.last_error {
            _ if !entry.addresses.is_empty() => Ok(entry.addresses.clone()),
            Some(reason) if ended => Err(ConnectError::Lookup { host: host.to_owned(), reason: reason.clone() }),
            Some(_) | None => Err(ConnectError::LookupTimeout(host.to_owned())),
        }
    }

    fn look_up(&self, host: &str) -> watch::Receiver<()> {
        let (ended, in_flight) = watch::channel(());
        let (names, host) = (self.clone(), host.to_owned());
        tokio::spawn(async move {
            let found = tokio::net::lookup_host((host.as_str(), 0)).await;
            let found = found.map(|addresses| addresses.map(|address| address.ip()).collect());
            names.store_result(host, found);
            drop(ended);
        });
        in_flight
    }

    fn store_result(&self, host: String, found: std::io::Result<Vec<IpAddr>>) {
        let mut names = locked(&self.0);
        let entry = names.entry(host).or_default();
        entry.in_flight = None;
        match found {
            Ok(found) => {
                let addresses = merged(&entry.addresses, found);
                *entry = CacheEntry { addresses, expires: Some(Deadline::after(CACHE_TTL)), ..CacheEntry::default() };
            }
            Err(reason) => entry.last_error = Some(reason.to_string()),
        }
    }

    /// Moves the address to the end, and looks the name up in the background, because its server may have moved.
    fn demote(&self, host: &str, address: IpAddr) {
        if let Some(entry) = locked(&self.0).get_mut(host) {
            entry.addresses.sort_by_key(|other| *other == address);
            entry.in_flight.get_or_insert_with(|| self.look_up(host));
        }
    }

    /// Forces a new lookup. Called when no address accepted a connection, because the addresses may have changed.
    fn invalidate(&self, host: &str) {
        if let Some(entry) = locked(&self.0).get_mut(host) {
            entry.expires = None;
        }
    }
}

/// New addresses come first, and the known ones keep their order, so that one that has failed stays behind.
fn merged(known: &[IpAddr], mut found: Vec<IpAddr>) -> Vec<IpAddr> {
    let mut seen = BTreeSet::new();
    found.retain(|address| seen.insert(*address));
    found.sort_by_key(|address| known.iter().position(|other| other == address));
    found
}

/// The least number of servers that have these addresses: one server may have an address of each family.
pub fn count_servers(addresses: &BTreeSet<SocketAddr>) -> usize {
    let ipv4 = addresses.iter().filter(|address| address.is_ipv4()).count();
    ipv4.max(addresses.len() - ipv4)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn addresses(list: &str) -> Vec<IpAddr> {
        list.split(' ').map(|address| address.parse().unwrap()).collect()
    }

    #[test]
    fn a_lookup_leaves_a_failed_address_at_the_end() {
        assert_eq!(merged(&addresses("::2 ::3 ::1"), addresses("::1 ::2 ::4 ::1")), addresses("::4 ::2 ::1"));
    }

    #[test]
    fn each_address_counts_as_a_server_once_and_in_one_family() {
        let names = Resolver::default();
        names.store_result("pool".into(), Ok(addresses("10.0.0.1 10.0.0.2 10.0.0.3")));
        names.store_result("dual".into(), Ok(addresses("10.0.0.4 fd00::4")));
        for (hosts, expected) in [("pool", 3), ("dual", 1), ("pool dual", 4), ("pool 10.0.0.1", 3), ("dual unknown", 2)]
        {
            assert_eq!(names.count(hosts.split(' ').map(|host| (host, 1))), expected, "{hosts}");
        }
        assert_eq!(names.count([("dual", 1), ("dual", 2)]), 2);
    }

    #[tokio::test]
    async fn addresses_are_cached() {
        let names = Resolver::default();
        let found = names.addresses("localhost", Deadline::after(SECOND * 5)).await.unwrap();
        assert!(found.iter().all(IpAddr::is_loopback) && !found.is_empty());
        assert!(locked(&names.0)["localhost"].expires.is_some());
        names.invalidate("localhost");
        assert_eq!(names.addresses("localhost", Deadline::after(SECOND * 5)).await.unwrap(), found);
    }

    #[tokio::test]
    async fn cached_addresses_are_used_while_the_resolver_hangs() {
        let names = Resolver::default();
        let (_never, in_flight) = watch::channel(());
        let address = "10.0.0.1".parse().unwrap();
        let entry =
            CacheEntry { addresses: vec![address], in_flight: Some(in_flight.clone()), ..CacheEntry::default() };
        locked(&names.0).insert("node".into(), entry);
        locked(&names.0).insert("new".into(), CacheEntry { in_flight: Some(in_flight), ..CacheEntry::default() });
        let brief = || Deadline::after(Duration::from_millis(20));
        assert_eq!(names.addresses("node", brief()).await.unwrap(), vec![address]);
        assert!(names.addresses("new", brief()).await.unwrap_err().to_string().contains("the name lookup timed out"));
    }
}
