//! The users under `postgresql.authentication`, and their libpq connection options.

use tamada_model::libpq::{SYSTEM_ROOTS, Security, SslMode};
use tamada_model::{Credentials, Document, Secret};

use super::required::error_at;
use crate::directory::absolute;
use crate::error::ValidationError;
use crate::local::LocalConfig;
use crate::path::{section, text};

const SECTION: &str = "postgresql.authentication";
const USERS: [&str; 3] = ["superuser", "replication", "rewind"];

/// The keys that are passed to libpq as they are. A key that is in neither list is not passed on.
const PLAIN_OPTIONS: [&str; 5] = ["sslmode", "sslpassword", "gssencmode", "channel_binding", "sslnegotiation"];
/// These are made absolute, because the WAL receiver's working directory is the data directory.
const PATH_OPTIONS: [&str; 5] = ["sslcert", "sslkey", "sslrootcert", "sslcrl", "sslcrldir"];

pub fn credentials(effective: &Document, user: &str) -> Option<Credentials> {
    let given = section(effective, &format!("{SECTION}.{user}"))?;
    let option = |key: &str| Some((key.to_owned(), text(given, key)?));
    let paths = PATH_OPTIONS.into_iter().filter_map(option).map(|(key, path)| {
        let is_keyword = key == "sslrootcert" && path == SYSTEM_ROOTS;
        (key, if is_keyword { path } else { absolute(path.as_ref()).display().to_string() })
    });
    Some(Credentials {
        username: text(given, "username"),
        password: text(given, "password").map(Secret::new),
        former_passwords: Vec::new(),
        options: PLAIN_OPTIONS.into_iter().filter_map(option).chain(paths).collect(),
    })
}

fn users(effective: &Document) -> impl Iterator<Item = (&'static str, Credentials)> {
    USERS.into_iter().filter_map(|user| Some((user, credentials(effective, user)?)))
}

/// Options that libpq refuses, or that the agent cannot obey.
pub fn errors(local: &LocalConfig, effective: &Document) -> Vec<ValidationError> {
    let error = |(user, credentials): (&str, Credentials)| {
        let invalid = Security::parse(&credentials.options).err()?;
        Some(error_at(local, &format!("{SECTION}.{user}.{}", invalid.key), invalid.problem))
    };
    users(effective).filter_map(error).collect()
}

/// Options that libpq accepts, but that do not have the effect that their names suggest.
pub fn warnings(effective: &Document) -> Vec<String> {
    let mut warnings = Vec::new();
    for (user, credentials) in users(effective) {
        let options = &credentials.options;
        let tls_is_optional = Security::parse(options).is_ok_and(|security| security.sslmode < SslMode::Require);
        let unenforced = ["sslrootcert", "sslcrl", "sslcrldir"].into_iter().filter(|key| options.contains_key(*key));
        warnings.extend(unenforced.filter(|_| tls_is_optional).map(|key| {
            format!(
                "{SECTION}.{user}.{key} is not enforced, because sslmode allows a connection without TLS; set sslmode \
                 to verify-ca or verify-full"
            )
        }));
        if credentials.password.is_some_and(|password| password.expose().contains(['\n', '\r'])) {
            warnings.push(format!(
                "{SECTION}.{user}.password contains a line break, which a password file cannot hold: PostgreSQL's \
                 programs cannot log in with it"
            ));
        }
    }
    warnings
}
