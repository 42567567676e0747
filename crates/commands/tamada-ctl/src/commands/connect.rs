//! `connect`: prints the connection settings for each route to the primary, and for each driver.

mod driver;
mod tls;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::{Value, json};
use tamada_diagnose::vip::PrimaryAddresses;
use tamada_model::{Cluster, Member};

use self::tls::{Servers, Tls};
use super::pooler::PreparedStatements;
use crate::cli::{Args, CLUSTER, DRIVER, Driver};
use crate::context::Context;
use crate::failure::Failure;
use crate::formation;

/// Where `tamada init client` makes the router listen, or with `--pooler` PgBouncer.
const APPLICATION_HOST: (&str, u16) = ("localhost", 5432);

/// The routes differ in what ends a connection to a lost host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RouteKind {
    /// The router on that host does.
    ApplicationHost,
    /// Likewise, behind a PgBouncer that has a port of its own.
    Pooler,
    /// The next owner of the address does, if it knows the connection.
    VirtualIp,
    /// Only the driver can.
    Members,
}

impl RouteKind {
    fn is_local(self) -> bool {
        matches!(self, Self::ApplicationHost | Self::Pooler)
    }
}

struct Route {
    kind: RouteKind,
    addresses: Vec<(String, u16)>,
    tls: Tls,
}

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let scope = ctx.scope(args.text(CLUSTER))?;
    let cluster = formation::read_for_client(ctx, args, &scope).await?;
    let target = ctx.target(&scope, None)?;
    let ca = target.credentials.and_then(|(_, ctl)| ctl.tls.ca);
    let (servers, vips, prepared) = tokio::join!(
        Servers::inspect(cluster.members.values().filter_map(|member| member.address()), ca.as_deref()),
        PrimaryAddresses::request(&target.client, cluster.members.iter().map(|(name, member)| (name, &**member))),
        PreparedStatements::request(ctx, &cluster),
    );
    let Some(servers) = servers else {
        let message = format!("No member of {scope} has a running PostgreSQL, so its TLS settings cannot be tried");
        return Err(Failure::Command(message).with_hints([format!("`{} why` shows the cause", ctx.prog)]));
    };
    let routes = routes(&cluster, &servers, &vips.all(), prepared.keys().copied());
    let drivers = args.text(DRIVER).and_then(Driver::named).map_or_else(|| Driver::ALL.to_vec(), |driver| vec![driver]);
    let objects = routes.iter().map(|route| object(route, &drivers)).collect();
    ctx.console.print_result(text(&scope, &routes, &drivers, &prepared), [("routes", objects)]);
    Ok(())
}

fn object(route: &Route, drivers: &[Driver]) -> Value {
    let kind = match route.kind {
        RouteKind::ApplicationHost => "application_host",
        RouteKind::Pooler => "pooler",
        RouteKind::VirtualIp => "virtual_ip",
        RouteKind::Members => "members",
    };
    let addresses: Value = route.addresses.iter().map(|(host, port)| json!({"host": host, "port": port})).collect();
    let settings: Value = drivers.iter().map(|driver| (driver.name(), driver.settings(route))).collect();
    json!({"kind": kind, "addresses": addresses, "settings": settings, "warning": route.tls.warning()})
}

/// The best route comes first.
fn routes(
    cluster: &Cluster,
    servers: &Servers,
    vips: &BTreeSet<&str>,
    pooler_ports: impl Iterator<Item = u16>,
) -> Vec<Route> {
    let single = |kind, host: &str, port| Route {
        kind,
        addresses: vec![(host.to_owned(), port)],
        tls: servers.tls_for(Some(host)),
    };
    // A lost member may lead again. The roster has its host, but not its port.
    let with_port = |(name, host)| {
        let port = cluster.member(&name).and_then(Member::address).map_or(servers.port(), |(_, port)| port);
        (host, port)
    };
    let members = cluster.hosts_by_member().into_iter().map(with_port).collect();
    let (local, default_port) = APPLICATION_HOST;
    let mut routes = vec![single(RouteKind::ApplicationHost, local, default_port)];
    routes.extend(pooler_ports.filter(|port| *port != default_port).map(|port| single(RouteKind::Pooler, local, port)));
    routes.extend(vips.iter().map(|ip| single(RouteKind::VirtualIp, ip, servers.port())));
    routes.push(Route { kind: RouteKind::Members, addresses: members, tls: servers.tls_for(None) });
    routes
}

fn text(scope: &str, routes: &[Route], drivers: &[Driver], prepared: &BTreeMap<u16, PreparedStatements>) -> String {
    let mut lines =
        vec![format!("Connection settings for the primary of {scope}. Add your user, password and database.")];
    lines.extend(routes.iter().find_map(|route| route.tls.ca()).map(copy_ca));
    for route in routes {
        lines.extend([String::new(), heading(route.kind, scope)]);
        lines.extend(route.tls.warning().map(|warning| format!("  Warning: {warning}")));
        let pooled = route.addresses.first().filter(|_| route.kind.is_local()).and_then(|(_, port)| prepared.get(port));
        for driver in drivers {
            let mut label = driver.name();
            let notes = pooled.map_or_else(|| Vec::from_iter(driver.note(route)), |it| driver.pooler_notes(it));
            for line in driver.settings(route).into_iter().chain(notes.iter().map(|note| format!("Note: {note}"))) {
                lines.push(format!("  {:15}{line}", std::mem::take(&mut label)));
            }
        }
    }
    lines.join("\n")
}

fn copy_ca(ca: &Path) -> String {
    format!("The application needs {}; `tamada init install` puts it there, or copy it from this host.", ca.display())
}

fn heading(kind: RouteKind, scope: &str) -> String {
    match kind {
        RouteKind::ApplicationHost => format!(
            "On an application host (recommended). Its router ends the connections to a lost host, whatever the driver.\n\
             Set it up with: tamada init client {scope} NAME=ADDRESS\n\
             With --pooler-port 6432 it also gets a PgBouncer, which hides switchovers from the clients of that port."
        ),
        RouteKind::Pooler => {
            "Through that host's pooler. A session's SET does not outlast a transaction, so run no tool or migration here."
                .to_owned()
        }
        RouteKind::VirtualIp => {
            "Through the virtual IP. Its next owner ends the connections to a lost host; the timeouts are for any that it misses."
                .to_owned()
        }
        RouteKind::Members => "Directly to the members. Only the timeouts end a connection to a lost host.".to_owned(),
    }
}
