//! The diagnostics about client routing: what the optional parts fail to do, and the address from which this member's
//! router reaches each PostgreSQL.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use tamada_model::Report;
use tamada_postgres::Postgres;
use tamada_wire::diagnostics::{HbaRule, Problem, RouterSource, Routing};
use tokio::time::timeout;

use super::{TIMED_OUT, TIMEOUT};

/// Finds one part's current problems, within 3 s. It runs on the REST thread, so it must not block.
pub type ProblemSource = Arc<dyn Fn() -> BoxFuture<'static, Vec<Problem>> + Send + Sync>;

pub async fn collect(problems: &[ProblemSource], has_router: bool, report: &Report) -> Routing {
    let members = report.cluster.iter().flat_map(|cluster| &cluster.members).filter(|_| has_router);
    let sources = members.map(|(name, member)| async move {
        let targets = timeout(TIMEOUT, tokio::net::lookup_host(member.address()?)).await.ok()?.ok()?;
        let addresses: BTreeSet<_> = targets.filter_map(source_address).collect();
        Some(
            addresses
                .into_iter()
                .map(move |address| RouterSource { member: name.to_string(), address: address.to_string() }),
        )
    });
    let (sources, problems) = tokio::join!(join_all(sources), join_all(problems.iter().map(|source| source())));
    Routing {
        problems: problems.concat(),
        has_router,
        router_sources: sources.into_iter().flatten().flatten().collect(),
    }
}

/// Connecting a UDP socket makes the kernel choose a source address, and sends nothing.
fn source_address(target: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

pub async fn hba_rules(postgres: &Postgres) -> Result<Vec<HbaRule>, String> {
    let rules = timeout(TIMEOUT, postgres.hba_rules()).await.map_err(|_| TIMED_OUT.to_owned())?;
    let rule = |tamada_postgres::HbaRule { line, kind, databases, users, address, netmask, method }| HbaRule {
        line,
        kind,
        databases,
        users,
        address,
        netmask,
        method,
    };
    Ok(rules.map_err(|error| error.to_string())?.into_iter().map(rule).collect())
}
