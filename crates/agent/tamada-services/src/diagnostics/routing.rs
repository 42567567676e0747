//! The diagnostics about client routing: what the optional parts fail to do, the address from which this member's router
//! reaches each PostgreSQL, and the rules that it lets clients past.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tamada_config::{CheckedConfig, RouterConfig, listen_warning};
use tamada_model::{Code, MemberName, Report};
use tamada_net::address::{source_towards, unbracket};
use tamada_pg_client::hba::line;
use tamada_pgbouncer::PgBouncers;
use tamada_postgres::Postgres;
use tamada_wire::diagnostics::{PoolerStatus, Problem, RouterSource, Routing};
use tamada_wire::hba::RouterBypass;
use tokio::time::timeout;

use super::{Cache, FACT_TIMEOUT, Inquiry, REUSE};

/// Finds one part's current problems, within 3 s. It runs on the REST thread, so it must not block.
pub type ProblemSource = Arc<dyn Fn() -> BoxFuture<'static, Vec<Problem>> + Send + Sync>;

/// PgBouncer logs each inspection. For the checks that repeat themselves, the leader's is enough in between.
const REUSE_ON_REPLICA: Duration = Duration::from_secs(15 * 60);

type Inspected = (Vec<Problem>, Vec<PoolerStatus>);

pub struct Consoles {
    pgbouncers: PgBouncers,
    last: Cache<Inspected>,
}

impl Consoles {
    pub fn new(pgbouncers: PgBouncers) -> Self {
        Self { pgbouncers, last: Cache::default() }
    }

    pub async fn inspect(&self, inquiry: Inquiry, report: &Report) -> Inspected {
        let reuse = |(problems, _): &Inspected| match inquiry {
            Inquiry::FreshDiagnostics => Duration::ZERO,
            Inquiry::FullDiagnostics if report.lease_until.is_none() && problems.is_empty() => REUSE_ON_REPLICA,
            Inquiry::FullDiagnostics
            | Inquiry::SlowDiagnostics
            | Inquiry::Diagnostics
            | Inquiry::Settings
            | Inquiry::Equivalence => REUSE,
        };
        self.last.get(reuse, Box::pin(crate::pgbouncer::diagnose(&self.pgbouncers, report.ctl()))).await
    }
}

/// Without what [`Consoles`] finds.
pub async fn collect(problems: &[ProblemSource], checked: &CheckedConfig, report: &Report) -> Routing {
    let problems = join_all(problems.iter().map(|source| source()));
    let (sources, problems) = tokio::join!(router_sources(checked, report), problems);
    let source = |(name, ip): (&MemberName, IpAddr)| RouterSource { member: name.to_string(), address: ip.to_string() };
    Routing {
        problems: problems.into_iter().flatten().chain(unserved_addresses(checked)).collect(),
        has_router: checked.router.is_some(),
        has_pgbouncer: checked.pgbouncer.as_ref().is_some_and(|config| !config.consoles.is_empty()),
        poolers: None,
        router_sources: sources.into_iter().map(source).collect(),
    }
}

/// Each member, with the address from which this member's router reaches it.
async fn router_sources<'a>(checked: &CheckedConfig, report: &'a Report) -> Vec<(&'a MemberName, IpAddr)> {
    let members = report.cluster.iter().flat_map(|cluster| &cluster.members).filter(|_| checked.router.is_some());
    let sources = members.map(|(name, member)| async move {
        let targets = timeout(FACT_TIMEOUT, tokio::net::lookup_host(member.address()?)).await.ok()?.ok()?;
        let addresses: BTreeSet<_> = targets.filter_map(|target| source_towards(target).ok()).collect();
        Some(addresses.into_iter().map(move |address| (name, address)))
    });
    join_all(sources).await.into_iter().flatten().flatten().collect()
}

/// The rules that this member's router lets clients past: of the `proposed` ones, or else of its own.
pub async fn bypasses(
    postgres: &Postgres,
    checked: &CheckedConfig,
    report: &Report,
    proposed: Option<&[String]>,
) -> Vec<RouterBypass> {
    if router_hosts(checked).all(is_loopback) {
        return Vec::new();
    }
    let (sources, status) = tokio::join!(router_sources(checked, report), postgres.hba().status());
    let sources: Vec<_> = sources.into_iter().map(|(_, address)| address).collect();
    let rules = proposed.map(line::rules).or(status.rules).unwrap_or_default();
    postgres.hba().router_bypasses(&rules, &sources)
}

/// The hosts on which this member's router accepts clients.
fn router_hosts(checked: &CheckedConfig) -> impl Iterator<Item = &str> {
    let router = checked.router.iter().flat_map(|RouterConfig { read_write, read_only, .. }| [read_write, read_only]);
    router.flatten().filter_map(|address| Some(address.rsplit_once(':')?.0))
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || unbracket(host).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// The virtual IPs on which neither PostgreSQL nor this member's router would accept a connection.
fn unserved_addresses(checked: &CheckedConfig) -> impl Iterator<Item = Problem> {
    let listen = &checked.postgres.listen_addresses;
    let hosts: Vec<&str> = listen.split(',').chain(router_hosts(checked)).collect();
    let ips = checked.vip.addresses.iter().map(|address| address.vip.ip());
    ips.filter(move |ip| !is_served(*ip, &hosts, binds_absent_addresses(*ip))).filter_map(move |ip| {
        let hint = "a new postgresql.listen needs a reload and a restart of PostgreSQL; if another program serves the address, use --ignore vip-not-served";
        Some(Problem::new(Code::VipNotServed, listen_warning(ip, listen)?, hint))
    })
}

fn is_served(ip: IpAddr, hosts: &[&str], binds_absent_addresses: bool) -> bool {
    hosts.iter().map(|host| host.trim().trim_matches(['[', ']'])).any(|host| match host.parse::<IpAddr>() {
        Ok(host) if host.is_unspecified() => host.is_ipv4() == ip.is_ipv4(),
        Ok(host) => host == ip && binds_absent_addresses,
        Err(_) => host == "*",
    })
}

fn binds_absent_addresses(ip: IpAddr) -> bool {
    let family = if ip.is_ipv4() { "ipv4" } else { "ipv6" };
    std::fs::read_to_string(format!("/proc/sys/net/{family}/ip_nonlocal_bind")).is_ok_and(|value| value.trim() == "1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_served_by_a_wildcard_or_by_a_nonlocal_bind() {
        for (hosts, nonlocal_bind, expected) in [
            (["10.0.0.1", "0.0.0.0"], false, true),
            (["10.0.0.1", "*"], false, true),
            (["10.0.0.1", "[::]"], true, false),
            (["10.0.0.1", " 10.0.0.10"], false, false),
            (["10.0.0.1", " 10.0.0.10"], true, true),
        ] {
            assert_eq!(is_served("10.0.0.10".parse().unwrap(), &hosts, nonlocal_bind), expected, "{hosts:?}");
        }
    }
}
