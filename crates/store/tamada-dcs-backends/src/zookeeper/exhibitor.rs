//! Requests the list of ZooKeeper's servers from Exhibitor.
//!
//! Only the first request is waited for. Later ones run in the background and keep the old list if they fail, so an
//! Exhibitor that is slow or down delays no renewal.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;
use tamada_model::{ExhibitorConfig, Mono};
use tamada_net::address::{authority, host_header, unbracket};
use tamada_net::http;
use tamada_net::resolver::Resolver;
use tamada_net::tls::{ClientOptions, Reloading};
use tamada_os::clock::{Deadline, mono};
use tamada_os::locked;
use tokio::task::JoinSet;
use tracing::{debug, info, warn};

use crate::zookeeper::servers::Server;

const LIST_PATH: &str = "/exhibitor/v1/cluster/list";
/// The timeout for one address, as in Patroni.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(3100);
/// The interval while Exhibitor or ZooKeeper is unreachable, unless `poll_interval` is shorter.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub struct Discovery {
    shared: Arc<Shared>,
    /// At most one poll. It ends when the client is dropped.
    poll: Mutex<JoinSet<()>>,
}

struct Shared {
    hosts: Vec<String>,
    port: u16,
    poll_interval: Duration,
    resolver: Resolver,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Sorted; empty until the first response.
    servers: Arc<[Server]>,
    polled_at: Mono,
    has_failed: bool,
    is_urgent: bool,
}

impl Discovery {
    pub fn new(config: &ExhibitorConfig) -> Self {
        let (hosts, state) = (config.hosts.clone(), Mutex::default());
        let shared = Arc::new(Shared {
            hosts,
            port: config.port,
            poll_interval: config.poll_interval,
            resolver: Resolver::default(),
            state,
        });
        Self { shared, poll: Mutex::default() }
    }

    pub fn servers(&self) -> Arc<[Server]> {
        locked(&self.shared.state).servers.clone()
    }

    pub fn poll_soon(&self) {
        locked(&self.shared.state).is_urgent = true;
    }

    pub async fn update(&self, deadline: Deadline) -> Result<(), String> {
        if self.servers().is_empty() {
            return self.shared.request_list(Some(deadline)).await.map(|servers| self.shared.store(servers));
        }
        let mut poll = locked(&self.poll);
        poll.try_join_next();
        if poll.is_empty() && self.shared.is_due() {
            poll.spawn(self.shared.clone().poll());
        }
        Ok(())
    }
}

impl Shared {
    fn is_due(&self) -> bool {
        let state = locked(&self.state);
        let age = mono().since(state.polled_at);
        age >= self.poll_interval || (age >= RETRY_INTERVAL && (state.is_urgent || state.has_failed))
    }

    async fn poll(self: Arc<Self>) {
        match self.request_list(None).await {
            Ok(servers) => self.store(servers),
            Err(reason) => {
                let mut state = locked(&self.state);
                state.polled_at = mono();
                if !std::mem::replace(&mut state.has_failed, true) {
                    warn!("{reason}; still using the ZooKeeper servers {}", joined(&state.servers));
                }
            }
        }
    }

    fn store(&self, servers: Vec<Server>) {
        let mut state = locked(&self.state);
        if state.servers.is_empty() {
            debug!("Exhibitor lists the ZooKeeper servers {}", joined(&servers));
        } else if *state.servers != servers {
            info!("ZooKeeper connection string has changed: {} => {}", joined(&state.servers), joined(&servers));
        }
        *state = State { servers: servers.into(), polled_at: mono(), has_failed: false, is_urgent: false };
    }

    /// Tries the listed servers, each of which runs an Exhibitor, and then the configured hosts.
    async fn request_list(&self, deadline: Option<Deadline>) -> Result<Vec<Server>, String> {
        let mut hosts: Vec<_> = locked(&self.state).servers.iter().map(|server| server.host.clone()).collect();
        let mut configured: Vec<_> = self.hosts.iter().filter(|host| !hosts.contains(host)).cloned().collect();
        fastrand::shuffle(&mut hosts);
        fastrand::shuffle(&mut configured);
        hosts.append(&mut configured);
        let mut failures = Vec::new();
        for (tried, host) in hosts.iter().enumerate() {
            let host = unbracket(host);
            match self.request_from_any(host, share(deadline, hosts.len() - tried)).await {
                Ok(servers) => return Ok(servers),
                Err(reason) => failures.push(format!("{}: {reason}", authority(host, self.port))),
            }
        }
        failures.sort();
        Err(format!("could not get the server list from Exhibitor ({})", failures.join("; ")))
    }

    /// Tries each address of the host, with an equal share of the remaining time.
    async fn request_from_any(&self, host: &str, deadline: Option<Deadline>) -> Result<Vec<Server>, String> {
        let addresses =
            self.resolver.addresses(host, request_limit(deadline)).await.map_err(|error| error.to_string())?;
        let mut last_error = String::new();
        for (tried, address) in addresses.iter().enumerate() {
            let timeout = request_limit(share(deadline, addresses.len() - tried)).left();
            match request_from(host, SocketAddr::new(*address, self.port), timeout).await {
                Ok(servers) => return Ok(servers),
                Err(reason) => last_error = reason,
            }
            let dial = self.resolver.dial(host, self.port);
            dial.set_address(Some(*address));
            dial.failed();
        }
        Err(last_error)
    }
}

fn share(deadline: Option<Deadline>, shares: usize) -> Option<Deadline> {
    Some(Deadline::after(deadline?.left() / u32::try_from(shares).unwrap_or(u32::MAX)))
}

fn request_limit(deadline: Option<Deadline>) -> Deadline {
    deadline.into_iter().fold(Deadline::after(REQUEST_TIMEOUT), Deadline::min)
}

async fn request_from(host: &str, address: SocketAddr, timeout: Duration) -> Result<Vec<Server>, String> {
    let url = format!("http://{address}{LIST_PATH}");
    let name = host_header(host, address.port(), false).parse().map_err(|_| "not a host name")?;
    let headers = [(::http::header::HOST, name)].into_iter().collect();
    let request = http::Request { method: ::http::Method::GET, url, headers, body: Default::default() };
    let unused_tls = Reloading::lazy(ClientOptions::default());
    let response = http::send(request, &unused_tls, timeout).await.map_err(|error| error.to_string())?;
    if response.status != 200 {
        return Err(format!("HTTP status {} for {LIST_PATH}", response.status));
    }
    parse(&response.body).ok_or_else(|| format!("the response to {LIST_PATH} lists no servers or no port"))
}

fn parse(body: &[u8]) -> Option<Vec<Server>> {
    let list: Value = serde_json::from_slice(body).ok()?;
    let port = list.get("port")?;
    let port = u16::try_from(port.as_u64().or_else(|| port.as_str()?.parse().ok())?).ok().filter(|port| *port > 0)?;
    let server = |host: &Value| {
        let host = unbracket(host.as_str()?.trim());
        let is_host = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:".contains(c));
        is_host.then(|| Server { host: host.to_owned(), port })
    };
    let mut servers: Vec<_> = list.get("servers")?.as_array()?.iter().map(server).collect::<Option<_>>()?;
    servers.sort();
    servers.dedup();
    (!servers.is_empty()).then_some(servers)
}

fn joined(servers: &[Server]) -> String {
    servers.iter().map(Server::to_string).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_list_with_servers_and_a_port_is_accepted() {
        let parsed = |body: &str| parse(body.as_bytes()).map(|servers| joined(&servers));
        assert_eq!(parsed(r#"{"servers":["b","a","b"],"port":2181}"#).as_deref(), Some("a:2181,b:2181"));
        assert_eq!(parsed(r#"{"servers":["fd00::1"],"port":"2181"}"#).as_deref(), Some("[fd00::1]:2181"));
        for bad in [
            "<html>",
            r#"{"servers":[],"port":2181}"#,
            r#"{"servers":["a"]}"#,
            r#"{"servers":["a"],"port":70000}"#,
            r#"{"servers":["a/b"],"port":2181}"#,
            r#"{"servers":"a","port":2181}"#,
        ] {
            assert_eq!(parsed(bad), None, "{bad}");
        }
    }
}
