//! How each driver spells a route, its TLS settings and the timeouts that end a hang.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tamada_model::libpq::quoted;
use tamada_net::address::authority;

use super::tls::Tls;
use super::{Route, RouteKind};
use crate::cli::Driver;
use crate::commands::pooler::PreparedStatements;

/// A lost host is left for the next after this time. It is libpq's minimum.
const CONNECT_SECONDS: u32 = 2;
/// For drivers that cannot tell a lost host from a long statement.
const STATEMENT_SECONDS: u32 = 30;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');

/// A connection parameter and its value.
type Parameter = (&'static str, String);

impl Driver {
    /// `None` if the driver cannot take the route.
    pub(super) fn settings(self, route: &Route) -> Option<String> {
        let direct = |parameters: &[(&'static str, u32)]| -> Vec<Parameter> {
            let needed = parameters.iter().filter(|_| !route.kind.is_local());
            needed.map(|(name, value)| (*name, value.to_string())).collect()
        };
        let primary =
            |name, value: &str| Vec::from_iter((route.kind == RouteKind::Members).then(|| (name, value.to_owned())));
        let writable = primary("target_session_attrs", "read-write");
        match self {
            Driver::Libpq => {
                let timeouts = direct(&[
                    ("connect_timeout", CONNECT_SECONDS),
                    ("tcp_user_timeout", 5000),
                    ("keepalives_idle", 2),
                    ("keepalives_interval", 1),
                ]);
                Some(conninfo(route, &[writable, tls_parameters(&route.tls), timeouts].concat()))
            }
            Driver::Jdbc => {
                let timeouts = direct(&[("connectTimeout", CONNECT_SECONDS), ("socketTimeout", STATEMENT_SECONDS)]);
                let parameters = [primary("targetServerType", "primary"), tls_parameters(&route.tls), timeouts];
                Some(format!("jdbc:{}", url(route, &parameters.concat())))
            }
            Driver::NodePostgres => {
                let timeouts = direct(&[
                    ("connectionTimeoutMillis", CONNECT_SECONDS * 1000),
                    ("query_timeout", STATEMENT_SECONDS * 1000),
                ]);
                node_options(route, timeouts)
            }
            Driver::Asyncpg => Some(url(route, &[writable, tls_parameters(&route.tls)].concat())),
            // Both send a keyword that they do not know to the server, which then refuses the connection.
            Driver::Go => {
                let timeouts = direct(&[("connect_timeout", CONNECT_SECONDS)]);
                Some(conninfo(route, &[writable, tls_parameters(&route.tls), timeouts].concat()))
            }
        }
    }

    /// What the driver needs behind a pooler.
    pub(super) fn pooler_notes(self, prepared: &PreparedStatements) -> Vec<String> {
        let (always, unprepared) = match self {
            Driver::Libpq => (
                Some("PHP's PDO loses commits unless PDO::PGSQL_ATTR_DISABLE_PREPARES is true."),
                "give psycopg 3 prepare_threshold=None",
            ),
            Driver::Jdbc => (None, "add prepareThreshold=0"),
            Driver::NodePostgres => return Vec::new(),
            Driver::Asyncpg => (None, "pass statement_cache_size=0"),
            Driver::Go => (Some("lib/pq needs binary_parameters=yes."), "make pgx use the simple protocol"),
        };
        let prepared = match prepared {
            PreparedStatements::Work => None,
            PreparedStatements::FailOn(poolers) => {
                Some(format!("prepared statements fail in the PgBouncer of {}, so {unprepared}.", poolers.join(", ")))
            }
            PreparedStatements::UnknownOn(poolers) => Some(format!(
                "no member knows the PgBouncer version of {}. If it is older than 1.22, {unprepared}.",
                poolers.join(", ")
            )),
        };
        always.map(str::to_owned).into_iter().chain(prepared).collect()
    }

    /// What the settings cannot do on this route.
    pub(super) fn note(self, route: &Route) -> Option<String> {
        let cure = "An application host needs no timeout.";
        let limit = |setting| {
            Some(format!(
                "{setting} also ends a statement of over {STATEMENT_SECONDS} s, so set it above your longest. {cure}"
            ))
        };
        match (self, route.kind) {
            (_, RouteKind::ApplicationHost | RouteKind::Pooler) => None,
            (Driver::Libpq, RouteKind::VirtualIp | RouteKind::Members) => Some(
                "tcp_user_timeout also ends a COPY FROM that the server does not read for 5 s. Raise it for bulk loads."
                    .to_owned(),
            ),
            (Driver::Jdbc, RouteKind::VirtualIp | RouteKind::Members) => limit("socketTimeout"),
            (Driver::NodePostgres, RouteKind::Members) if route.addresses.len() > 1 => {
                Some("node-postgres takes only one host. Use an application host or a virtual IP.".to_owned())
            }
            (Driver::NodePostgres, RouteKind::VirtualIp | RouteKind::Members) => limit("query_timeout"),
            (Driver::Go, RouteKind::VirtualIp) => Some(format!("give each query a context with a deadline. {cure}")),
            (Driver::Go, RouteKind::Members) => {
                Some(format!("this is for pgx, not lib/pq. Give each query a context with a deadline. {cure}"))
            }
            (Driver::Asyncpg, RouteKind::VirtualIp) => {
                Some(format!("asyncpg has no setting that frees a connection to a lost host. {cure}"))
            }
            (Driver::Asyncpg, RouteKind::Members) => Some(
                "asyncpg has no setting that frees a connection to a lost host, or skips such a host. Use an application host."
                    .to_owned(),
            ),
        }
    }
}

/// libpq, pgJDBC, asyncpg and Go's drivers have the same names for these.
fn tls_parameters(tls: &Tls) -> Vec<Parameter> {
    let mode = tls.sslmode().map(|mode| ("sslmode", mode.to_owned()));
    mode.into_iter().chain(tls.ca().map(|ca| ("sslrootcert", ca.display().to_string()))).collect()
}

fn conninfo(route: &Route, parameters: &[Parameter]) -> String {
    let (hosts, mut ports): (Vec<_>, Vec<_>) =
        route.addresses.iter().map(|(host, port)| (host.as_str(), port.to_string())).unzip();
    if ports.iter().all(|port| *port == ports[0]) {
        ports.truncate(1);
    }
    let address = [("host", hosts.join(",")), ("port", ports.join(","))];
    let pair = |(name, value): &Parameter| match value.contains([' ', '\'', '\\']) {
        true => format!("{name}={}", quoted(value)),
        false => format!("{name}={value}"),
    };
    address.iter().chain(parameters).map(pair).collect::<Vec<_>>().join(" ")
}

fn url(route: &Route, parameters: &[Parameter]) -> String {
    let hosts: Vec<_> = route.addresses.iter().map(|(host, port)| authority(host, *port)).collect();
    let pair = |(name, value): &Parameter| format!("{name}={}", utf8_percent_encode(value, ESCAPED));
    let query: Vec<_> = parameters.iter().map(pair).collect();
    format!("postgresql://{}/DATABASE?{}", hosts.join(","), query.join("&")).trim_end_matches('?').to_owned()
}

/// JavaScript quotes a string as libpq does.
fn node_options(route: &Route, timeouts: Vec<Parameter>) -> Option<String> {
    let [(host, port)] = &route.addresses[..] else { return None };
    let host = quoted(host);
    let ca = route.tls.ca().map(|ca| format!("ca: fs.readFileSync({})", quoted(&ca.to_string_lossy())));
    let ca = ca.unwrap_or_default();
    let ssl = match route.tls {
        Tls::Off { .. } => None,
        Tls::Unverified { .. } => Some("{rejectUnauthorized: false}".to_owned()),
        Tls::VerifyCa { .. } => Some(format!("{{{ca}, checkServerIdentity: () => undefined}}")),
        // Without `host`, Node.js checks the certificate of an IP address for the name localhost.
        Tls::VerifyFull { .. } => Some(format!("{{{ca}, host: {host}}}")),
    };
    let options = [("host", host), ("port", port.to_string())].into_iter().chain(ssl.map(|ssl| ("ssl", ssl)));
    let options: Vec<_> = options.chain(timeouts).map(|(name, value)| format!("{name}: {value}")).collect();
    Some(format!("{{{}}}", options.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(kind: RouteKind, addresses: &[(&str, u16)], tls: Tls) -> [String; 5] {
        let addresses = addresses.iter().map(|(host, port)| (host.to_string(), *port)).collect();
        let route = Route { kind, addresses, tls };
        Driver::ALL.map(|driver| driver.settings(&route).unwrap_or_default())
    }

    #[test]
    fn ipv6_addresses_ports_and_odd_paths_are_spelt_for_each_driver() {
        let tls = Tls::VerifyFull { ca: "/my ca's&/ca.crt".into() };
        let [libpq, jdbc, node, asyncpg, go] = settings(RouteKind::Members, &[("fd00::1", 5432), ("db2", 5433)], tls);
        assert!(libpq.starts_with("host=fd00::1,db2 port=5432,5433 target_session_attrs=read-write "), "{libpq}");
        assert!(libpq.contains(r" sslrootcert='/my ca\'s&/ca.crt' "), "{libpq}");
        assert!(jdbc.starts_with("jdbc:postgresql://[fd00::1]:5432,db2:5433/DATABASE?targetServerType=primary&"));
        assert!(asyncpg.ends_with("&sslmode=verify-full&sslrootcert=/my%20ca%27s%26/ca.crt"), "{asyncpg}");
        assert_eq!(node, "");
        assert!(go.ends_with("ca.crt' connect_timeout=2"), "{go}");
    }

    #[test]
    fn only_the_route_through_a_pooler_in_doubt_has_the_note_on_prepared_statements() {
        let text = |kind, prepared| {
            let route = Route { kind, addresses: vec![("a".into(), 5432)], tls: Tls::Off { host: "a".into() } };
            super::super::text("main", &[route], &Driver::ALL, &[(5432, prepared)].into())
        };
        let (host, app1) = (RouteKind::ApplicationHost, || vec!["app1".to_owned()]);
        assert_eq!(text(host, PreparedStatements::FailOn(app1())).matches("fail in the PgBouncer of app1").count(), 4);
        assert_eq!(text(host, PreparedStatements::UnknownOn(app1())).matches("older than 1.22").count(), 4);
        let working = text(RouteKind::Pooler, PreparedStatements::Work);
        assert!(working.contains("PGSQL_ATTR_DISABLE_PREPARES") && !working.contains("PgBouncer"), "{working}");
        assert!(!text(RouteKind::Members, PreparedStatements::FailOn(app1())).contains("PgBouncer"));
    }

    #[test]
    fn an_application_host_gets_no_timeouts() {
        assert_eq!(
            settings(RouteKind::ApplicationHost, &[("localhost", 5432)], Tls::Off { host: "db1".into() }),
            [
                "host=localhost port=5432",
                "jdbc:postgresql://localhost:5432/DATABASE",
                "{host: 'localhost', port: 5432}",
                "postgresql://localhost:5432/DATABASE",
                "host=localhost port=5432"
            ]
        );
    }
}
