//! `connect`: prints the connection settings for each route to the primary, and for each driver.

mod driver;
mod tls;

use std::collections::BTreeSet;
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

/// Where `tamada init client` makes the router or PgBouncer listen.
const APPLICATION_HOST: (&str, u16) = ("localhost", 5432);

/// The routes differ in what ends a connection to a lost host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RouteKind {
    /// The router on that host does.
    ApplicationHost,
    /// The next owner of the address does, if it knows the connection.
    VirtualIp,
    /// Only the driver can.
    Members,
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
    let routes = routes(&cluster, &servers, &vips.all());
    let drivers = args.text(DRIVER).and_then(Driver::named).map_or_else(|| Driver::ALL.to_vec(), |driver| vec![driver]);
    let objects = routes.iter().map(|route| object(route, &drivers)).collect();
    ctx.console.print_result(text(&scope, &routes, &drivers, &prepared), [("routes", objects)]);
    Ok(())
}

fn object(route: &Route, drivers: &[Driver]) -> Value {
    let kind = match route.kind {
        RouteKind::ApplicationHost => "application_host",
        RouteKind::VirtualIp => "virtual_ip",
        RouteKind::Members => "members",
    };
    let addresses: Value = route.addresses.iter().map(|(host, port)| json!({"host": host, "port": port})).collect();
    let settings: Value = drivers.iter().map(|driver| (driver.name(), driver.settings(route))).collect();
    json!({"kind": kind, "addresses": addresses, "settings": settings, "warning": route.tls.warning()})
}

/// The best route comes first.
fn routes(cluster: &Cluster, servers: &Servers, vips: &BTreeSet<&str>) -> Vec<Route> {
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
    let mut routes = vec![single(RouteKind::ApplicationHost, APPLICATION_HOST.0, APPLICATION_HOST.1)];
    routes.extend(vips.iter().map(|ip| single(RouteKind::VirtualIp, ip, servers.port())));
    routes.push(Route { kind: RouteKind::Members, addresses: members, tls: servers.tls_for(None) });
    routes
}

fn text(scope: &str, routes: &[Route], drivers: &[Driver], prepared: &PreparedStatements) -> String {
    let mut lines =
        vec![format!("Connection settings for the primary of {scope}. Add your user, password and database.")];
    lines.extend(routes.iter().find_map(|route| route.tls.ca()).map(copy_ca));
    for route in routes {
        lines.extend([String::new(), heading(route.kind, scope)]);
        lines.extend(route.tls.warning().map(|warning| format!("  Warning: {warning}")));
        let is_pooled = route.kind == RouteKind::ApplicationHost;
        for driver in drivers {
            let mut label = driver.name();
            let note = driver.pooler_note(prepared).filter(|_| is_pooled).or_else(|| driver.note(route));
            let note = note.map(|note| format!("Note: {note}"));
            for line in driver.settings(route).into_iter().chain(note) {
                lines.push(format!("  {:15}{line}", std::mem::take(&mut label)));
            }
        }
    }
    lines.join("\n")
}

fn copy_ca(ca: &Path) -> String {
    format!("The application needs {}; `tamada init client` installs it, or copy it from this host.", ca.display())
}

fn heading(kind: RouteKind, scope: &str) -> String {
    match kind {
        RouteKind::ApplicationHost => format!(
            "On an application host (recommended). Its router ends the connections to a lost host, whatever the driver.\n\
             Set it up with: tamada init client {scope} NAME=ADDRESS"
        ),
        RouteKind::VirtualIp => {
            "Through the virtual IP. Its next owner ends the connections to a lost host; the timeouts are for any that it misses."
                .to_owned()
        }
        RouteKind::Members => "Directly to the members. Only the timeouts end a connection to a lost host.".to_owned(),
    }
}
