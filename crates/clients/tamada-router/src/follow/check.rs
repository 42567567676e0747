//! Checks one member: asks its REST API, and if that fails, whether PostgreSQL's port still accepts connections.
//!
//! The request is `GET /leader`, whose status code gives the lease and whose body gives the state. The status code of
//! `GET /primary` would not do: Patroni returns 200 there before the promotion has finished.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tamada_api::client::Client;
use tamada_model::{Lsn, Member, MemberName};
use tamada_wire::rest::MemberStatus;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use super::topology::{Health, Status};
use crate::ReplicaWal;

/// How many addresses of a host name are tried.
const MAX_ADDRESSES: usize = 4;
/// Errors of `connect` that say nothing about the member: this host is out of descriptors, memory or ports.
const LOCAL_ERRORS: [i32; 5] = [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::ENOMEM, libc::EADDRNOTAVAIL];

/// One check, with all that it needs.
pub struct Probe {
    pub client: Client,
    pub scope: Arc<str>,
    pub name: MemberName,
    pub key: Arc<Member>,
    pub address: Option<SocketAddr>,
    /// A client's connection failed, so another address of the host name may work better.
    pub is_suspect: bool,
    /// The interval of the checks, if the member may answer from a probe of that age.
    pub idle_interval: Option<Duration>,
    pub leader_position: Lsn,
    pub timeout: Duration,
}

enum RestError {
    NoResponse(String),
    /// The response came from this other member.
    OtherMember(String),
}

enum PortError {
    Local,
    Remote(String),
}

impl Probe {
    /// Also returns PostgreSQL's address. `None` if this host lacked the resources for the check.
    pub async fn run(&self) -> Option<(Health, Option<SocketAddr>)> {
        let mut request = pin!(self.request_status());
        let (early, addresses) = tokio::join!(timeout(self.timeout / 2, &mut request), self.addresses());
        let known = self.address.filter(|address| addresses.contains(address));
        let is_settled = known.is_some() && !(self.is_suspect && addresses.len() > 1);
        let (status, connected) = match early {
            Ok(Ok(status)) if is_settled => return Some((Health::Reported(status), known)),
            Ok(status) => (status, self.connect(&addresses).await),
            Err(_) => tokio::join!(request, self.connect(&addresses)),
        };
        let address = connected.as_ref().ok().copied().or(known);
        let health = match (status, connected) {
            (Ok(status), _) => Health::Reported(status),
            (Err(RestError::OtherMember(other)), _) => Health::OtherMember(other),
            (Err(RestError::NoResponse(error)), Ok(_)) => Health::AgentUnreachable(error),
            (Err(RestError::NoResponse(_)), Err(PortError::Remote(error))) => Health::Unreachable(error),
            (Err(RestError::NoResponse(_)), Err(PortError::Local)) => return None,
        };
        Some((health, address))
    }

    /// The addresses of `conn_url`. A host name is resolved in every check, because a restarted container may have taken
    /// over another member's address. The address in use comes first, because a change closes the open connections; it
    /// also stays while the lookup fails.
    async fn addresses(&self) -> Vec<SocketAddr> {
        let host_name = self.key.address().filter(|(host, _)| host.parse::<IpAddr>().is_err());
        let Some(host_name) = host_name else { return Vec::from_iter(self.address) };
        let Ok(Ok(found)) = timeout(self.timeout, lookup_host(host_name)).await else {
            return Vec::from_iter(self.address);
        };
        let mut addresses: Vec<_> = found.collect();
        addresses.sort_by_key(|address| Some(*address) != self.address);
        addresses.dedup();
        addresses.truncate(MAX_ADDRESSES);
        addresses
    }

    async fn request_status(&self) -> Result<Status, RestError> {
        let api_url = self.key.api_url.as_deref();
        let api_url = api_url.ok_or_else(|| RestError::NoResponse("it publishes no api_url".to_owned()))?;
        let query = self.idle_interval.map(|interval| format!("?interval_ms={}", interval.as_millis()));
        let url = format!("{}/leader{}", base_url(api_url), query.unwrap_or_default());
        let response = self.client.poll(&url, self.timeout).await;
        let response = response.map_err(|error| RestError::NoResponse(error.to_string()))?;
        let body = MemberStatus::parse(&response.body).unwrap_or_default();
        let scope = body.scope.as_deref().unwrap_or(&self.scope);
        let name = body.name.as_deref().unwrap_or(self.name.as_str());
        if name != self.name.as_str() || !is_same_scope(scope, &self.scope) {
            return Err(RestError::OtherMember(format!("{name} of the cluster {scope}")));
        }
        let status = parse_status(response.status, &body, self.leader_position);
        status.ok_or_else(|| RestError::NoResponse(format!("the response has status {} and no state", response.status)))
    }

    /// The first address that accepts a connection, or the error of the first address.
    async fn connect(&self, addresses: &[SocketAddr]) -> Result<SocketAddr, PortError> {
        let mut first_error = None;
        for address in addresses {
            let error = match timeout(self.timeout, TcpStream::connect(address)).await {
                Ok(Ok(_)) => return Ok(*address),
                Ok(Err(error)) => error,
                Err(_) => io::ErrorKind::TimedOut.into(),
            };
            let is_local = error.raw_os_error().is_some_and(|code| LOCAL_ERRORS.contains(&code));
            if is_local && Some(*address) == self.address {
                return Err(PortError::Local);
            }
            first_error.get_or_insert(format!("{address}: {error}"));
        }
        Err(PortError::Remote(first_error.unwrap_or_else(|| "its conn_url has no address".to_owned())))
    }
}

/// An `api_url` without the path of the status document.
pub fn base_url(api_url: &str) -> &str {
    let url = api_url.trim_end_matches('/');
    // The host may have that name too.
    url.strip_suffix("/patroni").filter(|base| !base.ends_with('/')).unwrap_or(url)
}

pub fn is_same_scope(a: &str, b: &str) -> bool {
    a.trim_matches('/') == b.trim_matches('/')
}

fn parse_status(code: u16, body: &MemberStatus, leader_position: Lsn) -> Option<Status> {
    let ReplicaWal { timeline, replayed: position, received } = ReplicaWal::of_status(body);
    Some(Status {
        has_lease: code == 200,
        state: body.state.clone()?,
        role: body.role(),
        timeline,
        position,
        received,
        lag: leader_position.since(position),
        noloadbalance: body.tags.noloadbalance(),
        nostream: body.tags.nostream(),
        is_stuck: body.stuck.is_some(),
        stale: body.stale.clone(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn an_address_that_the_host_name_no_longer_has_is_given_up_although_it_accepts() {
        let old = tokio::net::TcpListener::bind("127.0.0.2:0").await.unwrap();
        let new = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let conn_url = Some(format!("postgres://localhost:{}/postgres", new.local_addr().unwrap().port()));
        let probe = Probe {
            client: Client::default(),
            scope: "main".into(),
            name: "a".into(),
            key: Member { conn_url, ..Member::default() }.into(),
            address: old.local_addr().ok(),
            is_suspect: false,
            idle_interval: None,
            leader_position: Lsn::ZERO,
            timeout: Duration::from_secs(60),
        };
        assert_eq!(probe.run().await.unwrap().1, new.local_addr().ok());
    }

    #[test]
    fn a_patroni_leader_takes_writes_only_after_its_promotion() {
        let parse = |body| parse_status(200, &MemberStatus::of(&body), Lsn::new(100));
        let promoting =
            parse(json!({"state": "running", "role": "replica", "xlog": {"replayed_location": 60}})).unwrap();
        assert!(promoting.has_lease && !promoting.takes_writes());
        assert_eq!(promoting.lag.bytes(), 40);
        assert!(
            parse(json!({"state": "running", "role": "master", "xlog": {"location": 120}})).unwrap().takes_writes()
        );
        assert!(!parse(json!({"state": "stopping", "role": "primary"})).unwrap().takes_writes());
        assert!(parse(json!("a proxy's page")).is_none());
    }
}
