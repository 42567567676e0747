//! Requests the list of ZooKeeper's servers from Exhibitor.
//!
//! Only the first request is waited for. Later ones run in the background and keep the old list if they fail, so an
//! Exhibitor that is slow or down delays no renewal.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;
use tamada_model::{ExhibitorConfig, Mono};
use tamada_net::address::{authority, unbracket};
use tamada_net::clock::{Deadline, mono};
use tamada_net::http;
use tamada_net::tls::{ClientOptions, Reloading};
use tokio::task::JoinSet;
use tracing::{debug, info, warn};

use crate::locked;
use crate::servers::Server;

const LIST_PATH: &str = "/exhibitor/v1/cluster/list";
/// The timeout for one host, as in Patroni.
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
        let shared = Arc::new(Shared { hosts, port: config.port, poll_interval: config.poll_interval, state });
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
        for (host, hosts_left) in hosts.iter().zip((1..=u32::try_from(hosts.len()).unwrap_or(u32::MAX)).rev()) {
            let timeout =
                deadline.map_or(REQUEST_TIMEOUT, |deadline| REQUEST_TIMEOUT.min(deadline.left() / hosts_left));
            let address = authority(unbracket(host), self.port);
            match request_from(&address, timeout).await {
                Ok(servers) => return Ok(servers),
                Err(reason) => failures.push(format!("{address}: {reason}")),
            }
        }
        failures.sort();
        Err(format!("could not get the server list from Exhibitor ({})", failures.join("; ")))
    }
}

async fn request_from(address: &str, timeout: Duration) -> Result<Vec<Server>, String> {
    let url = format!("http://{address}{LIST_PATH}");
    let request =
        http::Request { method: ::http::Method::GET, url, headers: Default::default(), body: Default::default() };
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
