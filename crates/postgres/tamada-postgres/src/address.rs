//! The host and port at which the agent connects to the local server.

use std::path::{Path, PathBuf};

use tamada_model::PostgresConfig;
use tamada_pg_client::Host;

/// Where the local server listens. This is fixed when the server starts; later configuration changes do not affect it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Addresses {
    queries: Listener,
    replication: Listener,
    pub port: u16,
}

#[derive(Clone, Copy)]
pub(crate) enum Protocol {
    Sql,
    Replication,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Listener {
    Known(Host),
    /// `unix_socket_directories` is not configured: the directory can be found only while the server runs.
    DefaultSocket,
}

impl Addresses {
    /// `sockets`: the wanted `unix_socket_directories`, if configured.
    pub fn new(config: &PostgresConfig, sockets: Option<&str>) -> Self {
        let tcp = || Host::Tcp(local_host(&config.listen_addresses));
        let listener = |use_socket| match (use_socket, sockets) {
            (false, _) => Listener::Known(tcp()),
            (true, Some(list)) => Listener::Known(socket(Some(list), config.port).unwrap_or_else(tcp)),
            (true, None) => Listener::DefaultSocket,
        };
        Self {
            queries: listener(config.use_unix_socket),
            replication: listener(config.use_unix_socket_repl),
            port: config.port,
        }
    }

    /// For a server that has nothing but a socket in this directory.
    pub fn of_socket(directory: &Path, port: u16) -> Self {
        let socket = Listener::Known(Host::Socket(directory.into()));
        Self { queries: socket.clone(), replication: socket, port }
    }

    /// The host of a server that runs on `port`.
    pub fn host(&self, protocol: Protocol, port: u16) -> Host {
        let listener = match protocol {
            Protocol::Sql => &self.queries,
            Protocol::Replication => &self.replication,
        };
        match listener {
            Listener::Known(host) => host.clone(),
            Listener::DefaultSocket => Host::default_socket(std::env::var_os("PGHOST").map(PathBuf::from), port),
        }
    }
}

pub(crate) fn local_host(listen: &str) -> String {
    let addresses: Vec<&str> = listen.split(',').map(str::trim).filter(|address| !address.is_empty()).collect();
    let local = ["*", "localhost", "0.0.0.0", "127.0.0.1"];
    if addresses.is_empty() || addresses.iter().any(|address| local.contains(address)) {
        return "localhost".to_owned();
    }
    addresses.first().map_or("localhost", |first| first).to_owned()
}

/// The first absolute directory; where nothing is configured, the one that PostgreSQL's packages were built with.
pub(crate) fn socket(configured: Option<&str>, port: u16) -> Option<Host> {
    match configured {
        Some(list) => {
            let mut directories = list.split(',').map(|directory| directory.trim().trim_matches('"'));
            directories.find(|directory| directory.starts_with('/')).map(|directory| Host::Socket(directory.into()))
        }
        None => Some(Host::default_socket(None, port)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_way_of_listening_on_this_host_is_localhost() {
        assert_eq!(local_host("10.0.0.1, 127.0.0.1"), "localhost");
        assert_eq!(local_host("*"), "localhost");
        assert_eq!(local_host("10.0.0.1,10.0.0.2"), "10.0.0.1");
    }

    #[test]
    fn the_first_absolute_directory_holds_our_socket() {
        assert_eq!(socket(Some("., /run/pg, /tmp"), 1), Some(Host::Socket("/run/pg".into())));
        assert_eq!(socket(Some("."), 1), None);
    }
}
