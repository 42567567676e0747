//! Access control for the dashboard and the routes that are not open: allowlist, client certificate, password.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hyper::header::AUTHORIZATION;
use hyper::{HeaderMap, StatusCode};
use subtle::ConstantTimeEq;
use tamada_net::tls::Fingerprint;
use tokio::time::timeout;

use super::AgentHandle;
use super::policy::Policy;
use super::response::ApiResponse;
use crate::routes::{self, Kind, Route};

/// Members' host names are resolved on every request. After this timeout the client counts as not a member.
const DNS_TIMEOUT: Duration = Duration::from_secs(2);

/// The client of a connection.
#[derive(Clone, Copy)]
pub struct Peer {
    pub address: SocketAddr,
    /// The certificate that it presented, which the TLS handshake verified.
    pub certificate: Option<Fingerprint>,
}

/// Checks the address, the certificate and the password, in that order, and returns the first refusal.
///
/// A member may send `POST /failsafe` from an address other than that of its `api_url`, so its address is checked only
/// if `restapi.allowlist` has entries. With `allowlist_include_members`, members need not be listed there (in Patroni
/// they must).
///
/// The connections of a virtual IP decide where this host sends packets. An API that has no access control takes them
/// only from a member's address.
pub(super) async fn check(
    policy: &Policy,
    agent: &impl AgentHandle,
    peer: Peer,
    headers: &HeaderMap,
    route: &Route,
) -> Result<(), ApiResponse> {
    match route.kind {
        Kind::Open | Kind::Filtered => return Ok(()),
        Kind::Private => return check_reader(policy, peer, headers),
        Kind::Protected | Kind::Change => {}
    }
    if *route == routes::VipConnections::ROUTE && policy.is_open() && !is_member(agent, peer.address.ip()).await {
        return Err(denied());
    }
    let checks_address =
        if *route == routes::Failsafe::ROUTE { policy.lists_addresses() } else { policy.has_allowlist() };
    check_client(policy, agent, peer, headers, checks_address).await
}

/// With `private_api`, either a certificate or the password admits a reader. Members have both, so they still read each
/// other when one has missed a rotation. An API that asks for neither stays open.
pub(super) fn check_reader(policy: &Policy, peer: Peer, headers: &HeaderMap) -> Result<(), ApiResponse> {
    if !policy.config.is_private || peer.certificate.is_some() {
        return Ok(());
    }
    if policy.expected_auth.is_none() && policy.requires_certificate() {
        return Err(certificate_required());
    }
    check_password(policy, headers).map_err(|_| {
        ApiResponse::Unauthorized(
            "with private_api, this route needs the right password; see: tamadactl password show restapi",
        )
    })
}

/// Like [`check`] for the dashboard, except that a password makes the client certificate unnecessary. A browser would present
/// its certificate with any request, and the cluster's CA is often trusted by PostgreSQL and the DCS too. With
/// `verify_client: required`, the TLS handshake still demands one.
pub(super) async fn check_dashboard(
    policy: &Policy,
    agent: &impl AgentHandle,
    peer: Peer,
    headers: &HeaderMap,
) -> Result<(), ApiResponse> {
    if policy.expected_auth.is_none() {
        return check_client(policy, agent, peer, headers, policy.has_allowlist()).await;
    }
    if policy.has_allowlist() {
        check_address(policy, agent, peer).await?;
    }
    check_password(policy, headers)
}

async fn check_address(policy: &Policy, agent: &impl AgentHandle, peer: Peer) -> Result<(), ApiResponse> {
    let ip = peer.address.ip();
    let is_allowed = policy.allows(ip) || policy.config.allowlist_include_members && is_member(agent, ip).await;
    if is_allowed { Ok(()) } else { Err(denied()) }
}

fn denied() -> ApiResponse {
    ApiResponse::text(StatusCode::FORBIDDEN, "Access is denied")
}

fn certificate_required() -> ApiResponse {
    ApiResponse::text(StatusCode::FORBIDDEN, "client certificate required")
}

async fn check_client(
    policy: &Policy,
    agent: &impl AgentHandle,
    peer: Peer,
    headers: &HeaderMap,
    checks_address: bool,
) -> Result<(), ApiResponse> {
    if checks_address {
        check_address(policy, agent, peer).await?;
    }
    if policy.requires_certificate() && peer.certificate.is_none() {
        return Err(certificate_required());
    }
    check_password(policy, headers)
}

/// Whether `peer` is the host of a member's `api_url`. The members in `/failsafe` count too: the member key of a primary
/// that cannot reach the DCS expires, and it must still be able to send `POST /failsafe`.
async fn is_member(agent: &impl AgentHandle, peer: IpAddr) -> bool {
    let report = agent.report();
    let Some(cluster) = &report.cluster else { return false };
    let known = cluster.members.values().filter_map(|member| member.api_url.as_ref());
    let in_failsafe = cluster.failsafe.iter().flat_map(|members| members.values());
    let in_formation = agent.citus().map(|citus| citus.api_urls).unwrap_or_default();
    let hosts: Vec<String> = known.chain(in_failsafe).chain(&in_formation).filter_map(|url| host(url)).collect();
    let is_literal = |host: &String| host.parse().is_ok_and(|address: IpAddr| same_address(address, peer));
    if hosts.iter().any(is_literal) {
        return true;
    }
    let resolve_members = async {
        for host in hosts.iter().filter(|host| host.parse::<IpAddr>().is_err()) {
            let addresses = resolve(host, DNS_TIMEOUT).await.unwrap_or_default();
            if addresses.into_iter().any(|address| same_address(address, peer)) {
                return true;
            }
        }
        false
    };
    timeout(DNS_TIMEOUT, resolve_members).await.unwrap_or(false)
}

fn host(url: &str) -> Option<String> {
    tamada_model::host_and_port(url).map(|(host, _)| host)
}

pub(super) async fn resolve(host: &str, limit: Duration) -> std::io::Result<Vec<IpAddr>> {
    let addresses = timeout(limit, tokio::net::lookup_host((host, 0))).await??;
    Ok(addresses.map(|address| address.ip()).collect())
}

fn check_password(policy: &Policy, headers: &HeaderMap) -> Result<(), ApiResponse> {
    let Some(expected) = &policy.expected_auth else { return Ok(()) };
    let Some(given) = headers.get(AUTHORIZATION) else {
        return Err(ApiResponse::Unauthorized("no auth header received"));
    };
    match given.as_bytes().strip_prefix(b"Basic ") {
        Some(given) if expected.iter().any(|expected| given.ct_eq(expected.as_bytes()).into()) => Ok(()),
        Some(_) | None => Err(ApiResponse::Unauthorized("not authenticated")),
    }
}

fn same_address(a: IpAddr, b: IpAddr) -> bool {
    a.to_canonical() == b.to_canonical()
}
