//! The servers of the ensemble, and which one to connect to next.

use std::fmt;
use std::sync::{Arc, Mutex};

use tamada_model::ExhibitorConfig;
use tamada_net::address::authority;
use tamada_net::clock::Deadline;

use crate::exhibitor::Discovery;
use crate::locked;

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

pub struct Servers {
    source: Source,
    /// The index of the current server, modulo their number. It starts at random, to spread the clients.
    position: Mutex<usize>,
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
        Self { source, position: Mutex::new(fastrand::u16(..).into()) }
    }

    pub fn all(&self) -> Arc<[Server]> {
        match &self.source {
            Source::Fixed(servers) => servers.clone(),
            Source::Exhibitor(discovery) => discovery.servers(),
        }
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

    /// Moves on to the next server, unless a concurrent call has done so.
    pub fn skip(&self, failed: &Server) {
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
