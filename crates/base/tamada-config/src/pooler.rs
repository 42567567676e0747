//! A pooler: the PgBouncer of an application host, which `tamadactl pooler add` registers in the dynamic configuration.
//!
//! The registration has no secret. The host's passwords follow from its name and `secrets.key`, which `tamada init` and
//! the members both have.

use std::net::IpAddr;
use std::num::NonZeroU16;

use tamada_model::document::scalar_text;
use tamada_model::{Document, POSTGRES_PORT, Secret};
use tamada_net::address::{authority, split, unbracket};

use crate::path::section;
use crate::redact;
use crate::rows::key;
use crate::secrets::derive_password;

/// What goes wrong without an error, and no setting of PgBouncer prevents.
pub const CAUTION: &str = "\
Caution: connect only those programs to the pooler that are fit for PgBouncer's transaction mode.
* PHP's PDO reports commits that are rolled back, unless PDO::PGSQL_ATTR_DISABLE_PREPARES is true.
* A session's SET, LISTEN, advisory locks and temporary tables do not outlast a transaction. Use SET LOCAL or ALTER ROLE.
* Run migrations, pg_dump, pg_restore and other tools on the router's port.";

/// The key of the dynamic configuration.
pub const POOLERS: &str = key!("poolers");
/// The user of the admin console. It hides a role of that name from the pooler's clients.
pub const CONSOLE_USER: &str = "tamada_console";
/// For the warning about an old PgBouncer, which `tamada init install` and the members both give.
pub const PREPARED: &str = "the prepared statements that pgJDBC, psycopg 3 and asyncpg use by default";
pub const TOO_OLD_HINT: &str = "install PgBouncer 1.24 or later (Debian 13, or apt.postgresql.org), and restart it; or \
                                turn them off with prepareThreshold=0 (pgJDBC), prepare_threshold=None (psycopg) or \
                                statement_cache_size=0 (asyncpg)";
/// For a pooler from `tamada init client --pooler`, which `tamada init install` and `doctor` both name.
pub const ON_DEFAULT_PORT: &str = "has port 5432, so every program on its host is pooled; PHP's PDO can then lose \
                                   commits without an error, and tools such as pg_restore lose their settings";
pub const MOVE_HINT: &str = "move it to port 6432 with `tamada init client --pooler-port 6432`, as in \
                             operate/application-host.md of the manual";
/// PgBouncer's default.
pub const USUAL_PORT: u16 = 6432;
/// The name becomes part of a role's, which has at most 63 bytes.
const MAX_NAME: usize = 49;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pooler {
    pub name: String,
    pub host: String,
    pub port: u16,
}

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidPooler {
    #[error("the name of a host with a pooler has 1 to {MAX_NAME} letters, digits, `-` or `_`")]
    Name,
    #[error("the address must be an IP address or a host name, with or without :PORT")]
    Address,
}

impl Pooler {
    pub fn new(name: &str, address: &str) -> Result<Self, InvalidPooler> {
        check_name(name)?;
        let (host, port) = if address.parse::<IpAddr>().is_ok() { (address, None) } else { split(address) };
        let port = port.map(str::parse::<NonZeroU16>).transpose().map_err(|_| InvalidPooler::Address)?;
        let host = match unbracket(host).parse::<IpAddr>() {
            Ok(ip) => ip.to_canonical().to_string(),
            Err(_) if host.split('.').all(is_word) && host.contains(char::is_alphabetic) => host.to_ascii_lowercase(),
            Err(_) => return Err(InvalidPooler::Address),
        };
        Ok(Self { name: name.to_owned(), host, port: port.map_or(POSTGRES_PORT, NonZeroU16::get) })
    }

    pub fn address(&self) -> String {
        authority(&self.host, self.port)
    }
}

/// PgBouncer's major and minor version.
#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
pub struct Version(pub u32, pub u32);

impl Version {
    /// Version 1.21 has prepared statements, but does not notice that a pooler's `DISCARD ALL` drops them.
    pub const WITH_PREPARED: Self = Self(1, 22);

    /// From `1.24.1` or `PgBouncer 1.24.1`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(|c: char| !c.is_ascii_digit()).filter_map(|word| word.parse().ok());
        Some(Self(numbers.next()?, numbers.next()?))
    }
}

pub fn check_name(name: &str) -> Result<(), InvalidPooler> {
    if is_word(name) && name.len() <= MAX_NAME { Ok(()) } else { Err(InvalidPooler::Name) }
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_')
}

/// The valid entries of the dynamic configuration. The others are named in the warnings.
pub fn registered(dynamic: &Document, warnings: &mut Vec<String>) -> Vec<Pooler> {
    let entries = section(dynamic, POOLERS).into_iter().flatten().filter(|(_, address)| !address.is_null());
    let valid = entries.filter_map(|(name, address)| {
        let warn = |error| warnings.push(format!("{POOLERS}.{} is ignored: {error}", redact::key(name)));
        Pooler::new(name, &scalar_text(address)).map_err(warn).ok()
    });
    valid.collect()
}

/// One host's passwords. They reveal neither the key nor another host's.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Passwords {
    /// Of [`CONSOLE_USER`].
    pub console: Secret,
    /// Of the role as which PgBouncer looks users up.
    pub lookup: Secret,
}

impl Passwords {
    /// Installed hosts have the results in their files, so the derivation must never change.
    pub fn derive(key: &str, name: &str) -> Self {
        let derive = |purpose| derive_password(key, &format!("pooler {purpose} {name}"));
        Self { console: derive("console"), lookup: derive("lookup") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_normalized_and_nothing_else_passes() {
        for (given, expected) in [
            ("10.0.0.5", "10.0.0.5:5432"),
            ("App.example:6432", "app.example:6432"),
            ("fd00:0::5", "[fd00::5]:5432"),
            ("[fd00::5]:7", "[fd00::5]:7"),
        ] {
            assert_eq!(Pooler::new("app1", given).unwrap().address(), expected);
        }
        for address in ["", "a sslmode=disable", "/run", "a:0", "a:b", "10.0.0.256", "10.0.0.5/24", "a,b"] {
            assert_eq!(Pooler::new("app1", address), Err(InvalidPooler::Address), "{address}");
        }
        for name in ["", "a\"b", "a:1", &"a".repeat(50)] {
            assert_eq!(Pooler::new(name, "10.0.0.5"), Err(InvalidPooler::Name), "{name}");
        }
    }

    #[test]
    fn the_derivation_is_stable() {
        let Passwords { console, lookup } = Passwords::derive("key", "app1");
        assert_eq!(console.expose(), "95eb31635752cf46daffee06852e02dee8fff1adc595c10fa45a13468c0f433d");
        assert_eq!(lookup.expose(), "fa94baaf3eb05ea1c0f3a99be59553599fc713fe95e0727a5bc34342ce3e5da4");
    }
}
