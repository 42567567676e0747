//! The servers of the ensemble, and which one to connect to next.
//!
//! A listed name may have several addresses, each of which is a server of the ensemble.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

use tamada_model::ExhibitorConfig;
use tamada_net::address::authority;
use tamada_net::resolver::{Dial, Resolver, count_servers};
use tamada_os::clock::Deadline;
use tamada_os::locked;

use crate::zookeeper::exhibitor::Discovery;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Server {
    pub host: String,
    pub port: u16,
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&authority(&self.host, self.port))
    }
}

/// A listed name, and the address at which it has answered.
pub type Peer = (Server, Option<IpAddr>);

pub struct Servers {
    source: Source,
    /// The index of the current server, modulo their number. It starts at random, to spread the clients.
    position: Mutex<usize>,
    resolver: Resolver,
}

enum Source {
    Fixed(Arc<[Server]>),
    Exhibitor(Discovery),
}

impl Servers {
    pub fn fixed(hosts: &[(String, u16)]) -> Self {
        let mut servers: Vec<_> = hosts.iter().map(|(host, port)| Server { host: host.clone(), port: *port }).collect();
        servers.sort();
        servers.dedup();
        Self::new(Source::Fixed(servers.into()))
    }

    pub fn discovered(config: &ExhibitorConfig) -> Self {
        Self::new(Source::Exhibitor(Discovery::new(config)))
    }

    fn new(source: Source) -> Self {
        Self { source, position: Mutex::new(fastrand::u16(..).into()), resolver: Resolver::default() }
    }

    pub fn all(&self) -> Arc<[Server]> {
        match &self.source {
            Source::Fixed(servers) => servers.clone(),
            Source::Exhibitor(discovery) => discovery.servers(),
        }
    }

    /// The number of servers behind the listed names.
    pub fn count(&self) -> usize {
        self.resolver.count(self.all().iter().map(|server| (server.host.as_str(), server.port)))
    }

    /// Needs most of the names and most of the addresses, because the addresses of a name may belong to one server.
    pub fn is_majority(&self, peers: &BTreeSet<Peer>) -> bool {
        let names: BTreeSet<_> = peers.iter().map(|(server, _)| server).collect();
        let addresses = peers.iter().filter_map(|(server, address)| Some(SocketAddr::new((*address)?, server.port)));
        names.len() * 2 > self.all().len() && count_servers(&addresses.collect()) * 2 > self.count()
    }

    pub fn dial(&self, server: &Server) -> Dial {
        self.resolver.dial(&server.host, server.port)
    }

    /// Waits for Exhibitor if it has not answered yet, and otherwise polls it in the background when that is due.
    pub async fn discover(&self, deadline: Deadline) -> Result<(), String> {
        match &self.source {
            Source::Fixed(_) => Ok(()),
            Source::Exhibitor(discovery) => discovery.update(deadline).await,
        }
    }

    pub fn current(&self) -> Option<Server> {
        let servers = self.all();
        servers.get(locked(&self.position).checked_rem(servers.len())?).cloned()
    }

    /// Moves on to the next name and to this one's next address, unless a concurrent call has done so.
    pub fn skip(&self, failed: &Server, dial: &Dial) {
        dial.failed();
        if self.current().as_ref() == Some(failed) {
            *locked(&self.position) += 1;
        }
    }

    /// Reports that all servers have failed, so the list may be outdated.
    pub fn all_failed(&self) {
        match &self.source {
            Source::Fixed(_) => {}
            Source::Exhibitor(discovery) => discovery.poll_soon(),
        }
    }
}
