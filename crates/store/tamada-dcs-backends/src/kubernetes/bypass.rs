//! `bypass_api_service`: connects to the API servers that the `kubernetes` service lists, and not through its proxy.

use std::sync::Mutex;
use std::time::Duration;

use serde_json::Value;
use tamada_model::Mono;
use tamada_os::clock::mono;
use tamada_os::locked;
use tracing::{debug, warn};

use crate::http::{Deadline, Endpoint, Request};
use crate::kubernetes::api::Api;

const PATH: &str = "/api/v1/namespaces/default/endpoints/kubernetes";
/// The service remains as the last endpoint, so an outdated list costs only some failed attempts.
const INTERVAL: Duration = Duration::from_secs(30);

pub struct Bypass(Mutex<Discovery>);

struct Discovery {
    /// When the list is read next; `None` if the service is not bypassed.
    due: Option<Mono>,
    servers: Vec<Endpoint>,
}

impl Bypass {
    pub fn new(is_enabled: bool) -> Self {
        Self(Mutex::new(Discovery { due: is_enabled.then(Mono::default), servers: Vec::new() }))
    }

    pub async fn wait_until_due(&self) {
        let Some(due) = locked(&self.0).due else { return std::future::pending().await };
        tokio::time::sleep(mono().until(due)).await;
    }

    /// Reads the list of API servers if that is due.
    pub async fn discover(&self, api: &Api, deadline: Deadline) {
        {
            let (mut discovery, now) = (locked(&self.0), mono());
            let Some(due) = discovery.due.as_mut().filter(|due| **due <= now) else { return };
            *due = now + INTERVAL;
        }
        match api.send(Request::get(PATH), deadline).await {
            Ok(reply) => self.switch_to(api, servers(&reply.body)),
            Err(error) if error.status == Some(403) => {
                warn!(
                    "Kubernetes RBAC doesn't allow GET access to the 'kubernetes' endpoint in the 'default' namespace. \
                     Disabling 'bypass_api_service'."
                );
                locked(&self.0).due = None;
            }
            Err(error) => debug!("could not list the Kubernetes API servers: {}", error.error),
        }
    }

    /// An unchanged list changes nothing, so that a client that cannot reach the servers stays with the service.
    fn switch_to(&self, api: &Api, mut servers: Vec<Endpoint>) {
        if servers.is_empty() || std::mem::replace(&mut locked(&self.0).servers, servers.clone()) == servers {
            return;
        }
        fastrand::shuffle(&mut servers);
        let mut endpoints = api.client.endpoints();
        endpoints.set_members(servers);
        endpoints.failed(&api.endpoint);
    }
}

fn servers(endpoints: &Value) -> Vec<Endpoint> {
    fn items(list: &Value) -> impl Iterator<Item = &Value> {
        list.as_array().into_iter().flatten()
    }
    let mut servers = Vec::new();
    for subset in items(&endpoints["subsets"]) {
        let https = items(&subset["ports"]).find(|port| port["name"] == "https" && port["protocol"] == "TCP");
        let Some(port) = https.and_then(|port| u16::try_from(port["port"].as_u64()?).ok()) else { continue };
        let hosts = items(&subset["addresses"]).filter_map(|address| address["ip"].as_str());
        servers.extend(hosts.map(|host| Endpoint { https: true, host: host.to_owned(), port }));
    }
    servers
}
