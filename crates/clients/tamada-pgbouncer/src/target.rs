//! What one `PAUSE` applies to: a whole PgBouncer, or one of its databases.

use std::net::IpAddr;

use tamada_config::pooler::{CONSOLE_USER, Passwords, Pooler};
use tamada_config::{CheckedConfig, PgBouncerConfig};
use tamada_model::address::authority;
use tamada_model::libpq;
use tamada_model::{MemberName, Secret};
use tamada_pg_client::pooler::{TRIAL_DATABASE, lookup_role};
use tamada_pg_client::{ConnInfo, ConnInfoError};

const DEFAULT_PORT: &str = "6432";
pub(crate) const CONSOLE_DATABASE: &str = "pgbouncer";

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Target {
    /// Identifies it in logs, metrics and the record: `10.0.0.5:6432`, `10.0.0.5:6432/app`, `127.0.0.1:6432 on n1`, or
    /// the name of a pooler.
    pub name: String,
    pub console: Secret,
    pub database: Option<String>,
}

impl Target {
    /// Whether the console is configured with exactly this IP address and port.
    pub fn is_at(&self, address: &str, port: &str) -> bool {
        conninfo(&self.console).is_ok_and(|info| host(&info) == address && info.get("port") == Some(port))
    }
}

/// An entry of `pgbouncer.consoles` that cannot be used. The entry is not quoted, because it may hold a password.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("pgbouncer.consoles, entry {number}: {problem}")]
pub struct InvalidConsole {
    number: usize,
    problem: Problem,
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum Problem {
    #[error(transparent)]
    Syntax(#[from] ConnInfoError),
    #[error("host is missing; set it to PgBouncer's address, or to the directory of its socket")]
    NoHost,
    #[error("the host or the user seems to hold a part of the password; in a URI, write @ as %40")]
    UnescapedPassword,
    #[error("port is not a number from 1 to 65535")]
    Port,
    #[error(
        "the admin console is the database \"pgbouncer\"; remove dbname, and use pgbouncer.databases to pause less"
    )]
    OtherDatabase,
    #[error("it has the same host and port as entry {0}; remove one of them")]
    Duplicate(usize),
}

/// Checks the connection strings, without connecting.
pub fn check(config: &PgBouncerConfig) -> Result<(), InvalidConsole> {
    let mut addresses = Vec::new();
    for (console, number) in config.consoles.iter().zip(1..) {
        let invalid = |problem| InvalidConsole { number, problem };
        let address = address(&conninfo(console).map_err(invalid)?);
        if let Some(earlier) = addresses.iter().position(|earlier| *earlier == address) {
            return Err(invalid(Problem::Duplicate(earlier + 1)));
        }
        addresses.push(address);
    }
    Ok(())
}

/// The targets of a configuration that has passed [`check`].
pub(crate) fn of_consoles(config: &PgBouncerConfig, member: &MemberName) -> Vec<Target> {
    let databases: Vec<_> = match config.databases.as_slice() {
        [] => vec![None],
        names => names.iter().map(Some).collect(),
    };
    let mut targets = Vec::new();
    for console in &config.consoles {
        let Ok(info) = conninfo(console) else { continue };
        // The same local address is another PgBouncer on each host.
        let place = if is_local(host(&info)) { format!(" on {member}") } else { String::new() };
        targets.extend(databases.iter().map(|database| {
            let path = database.map(|name| format!("/{name}")).unwrap_or_default();
            let name = format!("{}{path}{place}", address(&info));
            Target { name, console: console.clone(), database: database.cloned() }
        }));
    }
    targets
}

/// `None` if this member has no `secrets.key`.
pub(crate) fn of_pooler(pooler: &Pooler, checked: &CheckedConfig) -> Option<Target> {
    let console = Secret::new(pooler_login(pooler, checked, CONSOLE_USER, &passwords(pooler, checked)?.console));
    Some(Target { name: pooler.name.clone(), console, database: None })
}

/// The login through the pooler as the role that looks users up.
pub(crate) fn lookup_login(pooler: &Pooler, checked: &CheckedConfig) -> Option<ConnInfo> {
    let login = pooler_login(pooler, checked, &lookup_role(&pooler.name), &passwords(pooler, checked)?.lookup);
    ConnInfo::parse(&format!("{login} dbname={TRIAL_DATABASE} application_name=tamada")).ok()
}

fn passwords(pooler: &Pooler, checked: &CheckedConfig) -> Option<Passwords> {
    Some(Passwords::derive(checked.secrets_keys.key()?.expose(), &pooler.name))
}

/// The pooler's certificate is from the CA of the members' REST APIs.
fn pooler_login(Pooler { host, port, .. }: &Pooler, checked: &CheckedConfig, user: &str, password: &Secret) -> String {
    let ca = checked.ctl.tls.ca.as_ref().map(|path| path.to_string_lossy()).unwrap_or_default();
    format!(
        "host={host} port={port} user={user} password={} sslmode=verify-full sslrootcert={}",
        password.expose(),
        libpq::quoted(&ca)
    )
}

/// The connection parameters, with PgBouncer's defaults in place of PostgreSQL's.
pub(crate) fn conninfo(console: &Secret) -> Result<ConnInfo, Problem> {
    let mut info = ConnInfo::parse(console.expose())?;
    for (keyword, default) in [("port", DEFAULT_PORT), ("dbname", CONSOLE_DATABASE), ("application_name", "tamada")] {
        if info.get(keyword).is_none() {
            info.set(keyword, default);
        }
    }
    if host(&info).is_empty() {
        Err(Problem::NoHost)
    } else if host(&info).trim_start_matches('@').contains('@')
        || info.get("user").is_some_and(|user| user.contains('?'))
    {
        // The host becomes a name in logs, metrics and the DCS.
        Err(Problem::UnescapedPassword)
    } else if info.get("port").and_then(|port| port.parse::<std::num::NonZeroU16>().ok()).is_none() {
        Err(Problem::Port)
    } else if info.get("dbname") != Some(CONSOLE_DATABASE) {
        Err(Problem::OtherDatabase)
    } else {
        Ok(info)
    }
}

fn host(info: &ConnInfo) -> &str {
    info.get("host").or(info.get("hostaddr")).unwrap_or_default()
}

fn address(info: &ConnInfo) -> String {
    authority(host(info), info.get("port").unwrap_or(DEFAULT_PORT))
}

fn is_local(host: &str) -> bool {
    host.starts_with(['/', '@']) || host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn config(consoles: &[&str], databases: &[&str]) -> PgBouncerConfig {
        PgBouncerConfig {
            consoles: consoles.iter().copied().map(Secret::new).collect(),
            databases: databases.iter().copied().map(str::to_owned).collect(),
            poolers: Vec::new(),
            pause_timeout: Duration::from_secs(3),
            max_pause: Duration::from_secs(30),
        }
    }

    fn names(consoles: &[&str], databases: &[&str]) -> Vec<String> {
        of_consoles(&config(consoles, databases), &MemberName::new("n1"))
            .into_iter()
            .map(|target| target.name)
            .collect()
    }

    #[test]
    fn a_name_has_no_password_and_tells_local_consoles_apart() {
        let consoles = ["host=10.0.0.5 password=x", "postgres://u:x@[fd00::5]:7/pgbouncer", "host=/run", "host=::1"];
        assert_eq!(names(&consoles, &[]), ["10.0.0.5:6432", "[fd00::5]:7", "/run:6432 on n1", "[::1]:6432 on n1"]);
        assert_eq!(names(&["host=pool"], &["app", "shop"]), ["pool:6432/app", "pool:6432/shop"]);
    }

    #[test]
    fn an_unusable_entry_is_named_by_its_number() {
        for (console, problem) in [
            ("10.0.0.5:6432", Problem::Syntax(ConnInfoError::Syntax)),
            ("user=admin", Problem::NoHost),
            ("postgresql://admin:se/cret@pool", Problem::Port),
            ("postgresql://admin:p@ss@pool", Problem::UnescapedPassword),
            ("postgresql://pool?password=p@ss", Problem::UnescapedPassword),
            ("host=pool dbname=app", Problem::OtherDatabase),
            ("postgresql://first:6432", Problem::Duplicate(1)),
        ] {
            assert_eq!(check(&config(&["host=first", console], &[])), Err(InvalidConsole { number: 2, problem }));
        }
    }
}
