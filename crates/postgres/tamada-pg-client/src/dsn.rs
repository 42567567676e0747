//! Writes and parses libpq connection strings.
//!
//! They are written for `primary_conninfo` and for PostgreSQL's programs, always in the same key order, so that two
//! strings are easy to compare. They are parsed to check which upstream a standby follows.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use tamada_model::libpq::SYSTEM_ROOTS;
use tamada_model::{Credentials, PgMajor, PostgresConfig, UpstreamMember};

use crate::client::defaults;

/// Every key that is written, in output order, with the first version that supports it.
const KEYS: [(&str, PgMajor); 20] = [
    ("dbname", PgMajor::of(9)),
    ("user", PgMajor::of(9)),
    ("passfile", PgMajor::of(10)),
    ("password", PgMajor::of(9)),
    ("host", PgMajor::of(9)),
    ("port", PgMajor::of(9)),
    ("sslmode", PgMajor::of(9)),
    ("sslcompression", PgMajor::of(9)),
    ("sslcert", PgMajor::of(9)),
    ("sslkey", PgMajor::of(9)),
    ("sslpassword", PgMajor::of(13)),
    ("sslrootcert", PgMajor::of(9)),
    ("sslcrl", PgMajor::of(9)),
    ("sslcrldir", PgMajor::of(14)),
    ("application_name", PgMajor::of(9)),
    ("krbsrvname", PgMajor::of(9)),
    ("gssencmode", PgMajor::of(12)),
    ("channel_binding", PgMajor::of(13)),
    ("target_session_attrs", PgMajor::of(10)),
    ("sslnegotiation", PgMajor::of(17)),
];

/// libpq's defaults for keys that a string omits.
pub const DEFAULTS: [(&str, &str); 4] =
    [("sslmode", "prefer"), ("gssencmode", "prefer"), ("channel_binding", "prefer"), ("sslnegotiation", "postgres")];

/// The pairs of a connection string.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Dsn(BTreeMap<String, String>);

impl Dsn {
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    pub fn set(&mut self, key: &str, value: impl Into<String>) {
        self.0.insert(key.to_owned(), value.into());
    }

    pub fn remove(&mut self, key: &str) {
        self.0.remove(key);
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// Adds the user name and TLS keys of an `authentication` section, but never the password.
    pub fn add_credentials(&mut self, credentials: &Credentials) {
        if let Some(user) = &credentials.username {
            self.set("user", user);
        }
        for (key, value) in &credentials.options {
            self.set(key, value);
        }
    }

    /// Fills in what libpq would assume, as far as `major` knows the key. A built-in default must not override what
    /// the environment, a service file or `sslrootcert=system` asks for.
    pub fn add_defaults(&mut self, major: PgMajor) {
        if defaults::service_name().is_some() {
            return;
        }
        let environment = defaults::from_environment();
        let roots = self.0.get("sslrootcert").or(environment.get("sslrootcert"));
        let has_system_roots = roots.is_some_and(|roots| roots == SYSTEM_ROOTS);
        for (key, built_in) in DEFAULTS {
            let built_in = if key == "sslmode" && has_system_roots { "verify-full" } else { built_in };
            if known(key, major) && self.get(key).is_none() {
                self.set(key, environment.get(key).map_or(built_in, String::as_str));
            }
        }
    }

    /// A copy for the log.
    pub fn redacted(&self) -> Self {
        let mut redacted = self.clone();
        redacted.remove("password");
        redacted.remove("sslpassword");
        redacted
    }

    /// The string for programs and servers of `major`. A key that is newer than `major` is left out only if it has its
    /// default value. Otherwise libpq, which may be newer than the server, obeys it or refuses it by name.
    pub fn text(&self, major: PgMajor) -> String {
        let mut text = String::new();
        for (key, since) in KEYS {
            if let Some(value) = self.get(key).filter(|value| since <= major || !DEFAULTS.contains(&(key, value))) {
                let space = if text.is_empty() { "" } else { " " };
                // Writing into a String cannot fail.
                let _ = write!(text, "{space}{key}={}", escape(value));
            }
        }
        text
    }

    /// Parses a connection string, keeping unknown keys. `None` if libpq would reject it.
    pub fn parse(text: &str) -> Option<Self> {
        let mut pairs = BTreeMap::new();
        let mut rest = text.trim_start();
        while !rest.is_empty() {
            let (key, tail) = rest.split_once('=')?;
            let key = key.trim();
            if key.contains(char::is_whitespace) {
                return None;
            }
            let (value, tail) = value(tail.trim_start_matches(is_space))?;
            pairs.insert(key.to_owned(), value);
            rest = tail.trim_start();
        }
        Some(Self(pairs))
    }
}

fn known(key: &str, major: PgMajor) -> bool {
    KEYS.iter().any(|(name, since)| *name == key && *since <= major)
}

/// What ends a value for libpq: C's `isspace`.
fn is_space(c: char) -> bool {
    c.is_ascii_whitespace() || c == '\x0b'
}

fn escape(value: &str) -> String {
    if value.is_empty() {
        return "''".to_owned();
    }
    let mut escaped = String::with_capacity(value.len());
    for c in value.chars() {
        if c == '\'' || c == '\\' || is_space(c) {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

/// The value at the beginning of `text`, and what follows it.
fn value(text: &str) -> Option<(String, &str)> {
    let (quoted, body) = text.strip_prefix('\'').map_or((false, text), |body| (true, body));
    let mut value = String::new();
    let mut chars = body.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '\\' => value.push(chars.next()?.1),
            '\'' if quoted => return Some((value, &body[at + 1..])),
            c if !quoted && is_space(c) => return Some((value, &body[at..])),
            other => value.push(other),
        }
    }
    (!quoted).then_some((value, ""))
}

/// The connection string with which a standby or a base backup reaches `member` as the replication user. Only a standby
/// adds `application_name`: a backup under the member's name would be mistaken for the member streaming, and in
/// synchronous mode for a synchronous standby.
pub fn replication(config: &PostgresConfig, member: &UpstreamMember) -> Dsn {
    let mut dsn = to_server(&member.host, member.port, &config.replication);
    if let Some(service) = &config.krbsrvname {
        dsn.set("krbsrvname", service);
    }
    dsn
}

/// Host, port and user. The caller sets the database.
pub fn to_server(host: &str, port: u16, credentials: &Credentials) -> Dsn {
    let mut dsn = Dsn::default();
    dsn.set("host", host);
    dsn.set("port", port.to_string());
    dsn.add_credentials(credentials);
    dsn
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_ordered_and_escaped() {
        let mut dsn = Dsn::default();
        dsn.set("port", "5432");
        dsn.set("host", "10.0.0.1");
        dsn.set("user", "re pl'x\\");
        dsn.set("application_name", "a");
        dsn.set("sslnegotiation", "postgres");
        assert_eq!(dsn.text(PgMajor::of(15)), r"user=re\ pl\'x\\ host=10.0.0.1 port=5432 application_name=a");
        assert!(dsn.text(PgMajor::of(17)).ends_with("sslnegotiation=postgres"));
    }

    #[test]
    fn a_security_option_is_not_dropped_for_an_older_version() {
        let dsn = Dsn::parse("sslcrldir=/crl sslnegotiation=direct").unwrap();
        assert_eq!(dsn.text(PgMajor::of(13)), "sslcrldir=/crl sslnegotiation=direct");
    }

    #[test]
    fn redacted_omits_the_key_password() {
        let dsn = Dsn::parse("sslkey=/k sslpassword=secret").unwrap();
        assert_eq!(dsn.redacted().text(PgMajor::of(15)), "sslkey=/k");
    }

    #[test]
    fn text_and_parse_round_trip() {
        let mut dsn = Dsn::default();
        dsn.set("user", "\u{a0}re pl'x\\\x0b\u{a0}");
        dsn.set("host", "h");
        assert_eq!(Dsn::parse(&dsn.text(PgMajor::of(15))), Some(dsn));
    }

    #[test]
    fn libpq_syntax_is_parsed() {
        let dsn = Dsn::parse("user = 'a b' host=x  port= 1 options='-c \\'x\\''").unwrap();
        assert_eq!(dsn.get("user"), Some("a b"));
        assert_eq!(dsn.get("port"), Some("1"));
        assert_eq!(dsn.get("options"), Some("-c 'x'"));
        assert!(Dsn::parse("user='open").is_none());
        assert!(Dsn::parse("nonsense").is_none());
        assert!(Dsn::parse("passfile=/srv/pg data/pgpass host=x").is_none());
    }

    #[test]
    fn defaults_follow_the_version() {
        let mut old = Dsn::default();
        old.add_defaults(PgMajor::of(12));
        assert_eq!(old.text(PgMajor::of(12)), "sslmode=prefer gssencmode=prefer");
        let mut system = Dsn::parse("sslrootcert=system").unwrap();
        system.add_defaults(PgMajor::of(16));
        assert_eq!(system.get("sslmode"), Some("verify-full"));
        let mut new = Dsn::default();
        new.set("sslmode", "require");
        new.add_defaults(PgMajor::of(17));
        assert_eq!(
            new.text(PgMajor::of(17)),
            "sslmode=require gssencmode=prefer channel_binding=prefer sslnegotiation=postgres"
        );
    }
}
