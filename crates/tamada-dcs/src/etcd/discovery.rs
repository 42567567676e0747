//! Finds etcd nodes through DNS SRV records.

use serde_json::Value;
use tamada_dcs_http::Endpoint;
use tamada_net::clock::Deadline;
use tamada_net::dns::{Dns, SrvTarget};
use tamada_net::resolver::Resolver;
use tamada_net::tls::TlsClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::rpc::connect_stream;

/// The SRV services, in the order in which they are tried. A peer address is queried for the members' client URLs.
const SERVICES: [(&str, ServiceKind); 6] = [
    ("etcd-client-ssl", ServiceKind::Clients),
    ("etcd-client", ServiceKind::Clients),
    ("etcd-ssl", ServiceKind::Clients),
    ("etcd", ServiceKind::Clients),
    ("etcd-server-ssl", ServiceKind::Peers),
    ("etcd-server", ServiceKind::Peers),
];
/// Bounds the memory that an unexpected server's response can take.
const MAX_MEMBER_LIST_BYTES: u64 = 256 * 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
enum ServiceKind {
    Clients,
    Peers,
}

pub struct Search<'a> {
    pub dns: &'a Dns,
    pub names: &'a Resolver,
    /// For peer addresses that use TLS.
    pub tls: Option<&'a TlsClient>,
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
            match share.limit(self.members(peer, share)).await {
                Some(Ok(nodes)) => return Ok(nodes),
                Some(Err(reason)) => last_error = Err(format!("{peer}: {reason}")),
                None => last_error = Err(format!("{peer}: timed out")),
            }
        }
        last_error
    }

    /// Requests `GET /members` with HTTP/1.0, so that the response is not chunked and ends with the connection.
    async fn members(&self, peer: &Endpoint, limit: Deadline) -> Result<Vec<Endpoint>, String> {
        let tls = if peer.https { self.tls } else { None };
        let mut stream = connect_stream(peer, self.names, tls, limit).await?;
        let request = format!("GET /members HTTP/1.0\r\nHost: {}:{}\r\n\r\n", peer.host, peer.port);
        stream.write_all(request.as_bytes()).await.map_err(|e| e.to_string())?;
        let mut reply = Vec::new();
        stream.take(MAX_MEMBER_LIST_BYTES).read_to_end(&mut reply).await.map_err(|e| e.to_string())?;
        client_urls(&reply).ok_or_else(|| "the response is not a member list".to_owned())
    }
}

fn client_urls(reply: &[u8]) -> Option<Vec<Endpoint>> {
    let body = reply.windows(4).position(|window| window == b"\r\n\r\n")? + 4;
    let members: Value = serde_json::from_slice(&reply[body..]).ok()?;
    let urls = members.as_array()?.iter().filter_map(|member| member.get("clientURLs")?.as_array()).flatten();
    Some(urls.filter_map(|url| Endpoint::parse(url.as_str()?)).collect())
}
