//! The libpq connection keywords that Tamada supports, and their `PG*` environment variables.

/// Where a keyword is accepted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Selects the server or the session. The agent always sets these itself, so only the tools read their variables.
    Session,
    /// The user and the password.
    Login,
    /// Also accepted in a user's section under `postgresql.authentication`.
    Security,
    /// Read from the environment or a service file, but not from a connection string.
    EnvironmentOnly,
}

const KEYWORDS: &[(&str, Option<&str>, Kind)] = &[
    ("host", Some("PGHOST"), Kind::Session),
    ("hostaddr", Some("PGHOSTADDR"), Kind::Session),
    ("port", Some("PGPORT"), Kind::Session),
    ("dbname", Some("PGDATABASE"), Kind::Session),
    ("user", Some("PGUSER"), Kind::Login),
    ("password", Some("PGPASSWORD"), Kind::Login),
    ("passfile", Some("PGPASSFILE"), Kind::Login),
    ("options", Some("PGOPTIONS"), Kind::Session),
    ("application_name", Some("PGAPPNAME"), Kind::Session),
    ("fallback_application_name", None, Kind::Session),
    ("connect_timeout", Some("PGCONNECT_TIMEOUT"), Kind::Session),
    ("sslmode", Some("PGSSLMODE"), Kind::Security),
    ("sslcert", Some("PGSSLCERT"), Kind::Security),
    ("sslkey", Some("PGSSLKEY"), Kind::Security),
    ("sslpassword", None, Kind::Security),
    ("sslrootcert", Some("PGSSLROOTCERT"), Kind::Security),
    ("sslcrl", Some("PGSSLCRL"), Kind::Security),
    ("sslcrldir", Some("PGSSLCRLDIR"), Kind::Security),
    ("sslnegotiation", Some("PGSSLNEGOTIATION"), Kind::Security),
    ("gssencmode", Some("PGGSSENCMODE"), Kind::Security),
    ("channel_binding", Some("PGCHANNELBINDING"), Kind::Security),
    ("sslcertmode", Some("PGSSLCERTMODE"), Kind::EnvironmentOnly),
    ("sslsni", Some("PGSSLSNI"), Kind::EnvironmentOnly),
    ("ssl_min_protocol_version", Some("PGSSLMINPROTOCOLVERSION"), Kind::EnvironmentOnly),
    ("ssl_max_protocol_version", Some("PGSSLMAXPROTOCOLVERSION"), Kind::EnvironmentOnly),
    ("require_auth", Some("PGREQUIREAUTH"), Kind::EnvironmentOnly),
    ("requirepeer", Some("PGREQUIREPEER"), Kind::EnvironmentOnly),
];

/// The keywords of the selected kinds, each with its environment variable.
pub(crate) fn select(wanted: impl Fn(Kind) -> bool) -> impl Iterator<Item = (&'static str, Option<&'static str>)> {
    KEYWORDS.iter().filter(move |(_, _, kind)| wanted(*kind)).map(|(keyword, variable, _)| (*keyword, *variable))
}
