//! Resolves host names with a cache, so that a slow DNS server never blocks a connection.
//!
//! The system's resolver blocks a thread without a timeout. So at most one lookup per name is in flight, and the cached
//! addresses are used while it hangs or fails.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::clock::Deadline;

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

#[derive(Clone, Default)]
pub struct Resolver(Arc<Mutex<BTreeMap<String, CacheEntry>>>);

#[derive(Default)]
struct CacheEntry {
    addresses: Vec<IpAddr>,
    /// `None`: the name must be resolved again.
    expires: Option<Deadline>,
    last_error: Option<String>,
    /// Closed when the lookup in flight has finished.
    in_flight: Option<watch::Receiver<()>>,
}

impl Resolver {
    /// Tries the host's addresses in turn, each with an equal share of the remaining time.
    pub async fn connect(&self, host: &str, port: u16, limit: Deadline) -> Result<TcpStream, ConnectError> {
        let addresses = self.addresses(host, limit).await?;
        let mut last_error = ConnectError::NoAddress(host.to_owned());
        for (tried, address) in addresses.iter().enumerate() {
            let shares = u32::try_from(addresses.len() - tried).unwrap_or(u32::MAX);
            let share = Deadline::after(limit.left() / shares);
            match share.limit(TcpStream::connect(SocketAddr::new(*address, port))).await {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(reason)) => last_error = ConnectError::Io(reason),
                None => last_error = ConnectError::Timeout,
            }
        }
        self.invalidate(host);
        Err(last_error)
    }

    async fn addresses(&self, host: &str, limit: Deadline) -> Result<Vec<IpAddr>, ConnectError> {
        if let Ok(address) = host.parse() {
            return Ok(vec![address]);
        }
        let mut in_flight = {
            let mut names = self.lock();
            let entry = names.entry(host.to_owned()).or_default();
            if entry.expires.is_some_and(|expires| !expires.has_passed()) {
                return Ok(entry.addresses.clone());
            }
            entry.in_flight.get_or_insert_with(|| self.look_up(host)).clone()
        };
        // Wait for half of the time only, so that the rest is left for connecting to the cached addresses.
        let half = Deadline::after(limit.left() / 2);
        let ended = half.limit(in_flight.changed()).await.is_some();
        let mut names = self.lock();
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
        let mut names = self.lock();
        let entry = names.entry(host).or_default();
        entry.in_flight = None;
        match found {
            Ok(addresses) => {
                *entry = CacheEntry { addresses, expires: Some(Deadline::after(CACHE_TTL)), ..CacheEntry::default() };
                entry.addresses.dedup();
            }
            Err(reason) => entry.last_error = Some(reason.to_string()),
        }
    }

    /// Forces a new lookup. Called when no address accepted a connection, because the addresses may have changed.
    fn invalidate(&self, host: &str) {
        if let Some(entry) = self.lock().get_mut(host) {
            entry.expires = None;
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, CacheEntry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test]
    async fn addresses_are_cached() {
        let names = Resolver::default();
        let found = names.addresses("localhost", Deadline::after(SECOND * 5)).await.unwrap();
        assert!(found.iter().all(IpAddr::is_loopback) && !found.is_empty());
        assert!(names.lock()["localhost"].expires.is_some());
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
        names.lock().insert("node".into(), entry);
        names.lock().insert("new".into(), CacheEntry { in_flight: Some(in_flight), ..CacheEntry::default() });
        let brief = || Deadline::after(Duration::from_millis(20));
        assert_eq!(names.addresses("node", brief()).await.unwrap(), vec![address]);
        assert!(names.addresses("new", brief()).await.unwrap_err().to_string().contains("the name lookup timed out"));
    }
}
