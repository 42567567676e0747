//! Finds etcd nodes through DNS SRV records.

use serde_json::Value;
use tamada_net::dns::{Dns, SrvTarget};
use tamada_os::clock::Deadline;

use crate::http::{Client, Endpoint, Request};

/// The SRV services, in the order in which they are tried. A peer address is queried for the members' client URLs.
const SERVICES: [(&str, ServiceKind); 6] = [
    ("etcd-client-ssl", ServiceKind::Clients),
    ("etcd-client", ServiceKind::Clients),
    ("etcd-ssl", ServiceKind::Clients),
    ("etcd", ServiceKind::Clients),
    ("etcd-server-ssl", ServiceKind::Peers),
    ("etcd-server", ServiceKind::Peers),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum ServiceKind {
    Clients,
    Peers,
}

pub struct Search<'a> {
    pub dns: &'a Dns,
    /// For the member list of a peer address.
    pub client: &'a Client,
    pub limit: Deadline,
}

impl Search<'_> {
    /// The nodes of the first service that has any.
    pub async fn nodes(&self, domain: &str, suffix: Option<&str>) -> Result<Vec<Endpoint>, String> {
        let mut last_error = format!("no SRV records of etcd under _tcp.{domain}");
        for (service, kind) in SERVICES {
            let name = match suffix {
                Some(suffix) => format!("_{service}-{suffix}._tcp.{domain}"),
                None => format!("_{service}._tcp.{domain}"),
            };
            let found = self.dns.srv(&name, self.limit).await.map_err(|e| e.to_string())?;
            let https = service.ends_with("-ssl");
            let named: Vec<_> =
                found.into_iter().map(|SrvTarget { host, port }| Endpoint { https, host, port }).collect();
            let nodes = match kind {
                ServiceKind::Clients => named,
                ServiceKind::Peers => self.clients_of(&named).await.unwrap_or_else(|reason| {
                    last_error = reason;
                    Vec::new()
                }),
            };
            if !nodes.is_empty() {
                return Ok(nodes);
            }
        }
        Err(last_error)
    }

    async fn clients_of(&self, peers: &[Endpoint]) -> Result<Vec<Endpoint>, String> {
        let mut last_error = Ok(Vec::new());
        for (tried, peer) in peers.iter().enumerate() {
            let shares = u32::try_from(peers.len() - tried).unwrap_or(u32::MAX);
            let share = Deadline::after(self.limit.left() / shares);
            match self.members(peer, share).await {
                Ok(nodes) => return Ok(nodes),
                Err(reason) => last_error = Err(reason),
            }
        }
        last_error
    }

    async fn members(&self, peer: &Endpoint, limit: Deadline) -> Result<Vec<Endpoint>, String> {
        let response = self.client.send_to(peer, &Request::get("/members"), limit).await.map_err(|e| e.to_string())?;
        let members: Vec<Value> =
            serde_json::from_slice(&response.body).map_err(|_| format!("{peer}: the response is not a member list"))?;
        Ok(members.iter().flat_map(client_urls).collect())
    }
}

/// The endpoints of one entry of etcd's member list in JSON.
pub fn client_urls(member: &Value) -> impl Iterator<Item = Endpoint> {
    member["clientURLs"].as_array().into_iter().flatten().filter_map(|url| Endpoint::parse(url.as_str()?))
}
