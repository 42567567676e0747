//! The `pgbouncer` section, and the registered poolers. `tamada-pgbouncer` parses the connection strings.

use std::collections::BTreeSet;
use std::time::Duration;

use tamada_model::document::scalar_text;
use tamada_model::{Document, Secret};

use super::required::error_at;
use crate::error::ValidationError;
use crate::local::LocalConfig;
use crate::path::{at, section, texts};
use crate::pooler::{self, Pooler};
use crate::rows::{Row, key, row};

const CONSOLES: Row = row!("pgbouncer.consoles");
const DATABASES: Row = row!("pgbouncer.databases");
const PAUSE_TIMEOUT: Row = row!("pgbouncer.pause_timeout");
const MAX_PAUSE: Row = row!("pgbouncer.max_pause");
/// `POST /switchover` waits 20 s for the result, which includes the checkpoint and the promotion.
const LONGEST_ADVISED_TIMEOUT: f64 = 15.0;

#[derive(Clone, PartialEq, Debug)]
pub struct PgBouncerConfig {
    /// Connection strings, which may hold passwords.
    pub consoles: Vec<Secret>,
    /// Of the consoles. Empty: all.
    pub databases: Vec<String>,
    pub poolers: Vec<Pooler>,
    pub pause_timeout: Duration,
    pub max_pause: Duration,
}

impl PgBouncerConfig {
    /// The limit of `max_pause`, in seconds.
    pub const LONGEST_PAUSE: f64 = 3600.0;
}

pub fn errors(local: &LocalConfig, effective: &Document) -> Vec<ValidationError> {
    if section(effective, key!("pgbouncer")).is_none() {
        return Vec::new();
    }
    let mut problems = Vec::new();
    // The times alone are for the registered poolers.
    let has = |row: Row| at(effective, row.path).is_some();
    let has_only_times = (has(PAUSE_TIMEOUT) || has(MAX_PAUSE)) && !has(CONSOLES) && !has(DATABASES);
    if consoles(effective).is_empty() && !has_only_times {
        let problem =
            "is missing or empty: list the admin consoles, for example ['host=10.0.0.5 port=6432 user=admin']";
        problems.push((CONSOLES, problem.to_owned()));
    }
    if databases(effective).iter().any(|name| name.is_empty() || name == "pgbouncer" || name == "*") {
        let problem = "must name databases that clients use; remove the key to pause all of them";
        problems.push((DATABASES, problem.to_owned()));
    }
    let (pause_timeout, max_pause) = (PAUSE_TIMEOUT.real(effective), MAX_PAUSE.real(effective));
    if max_pause > PgBouncerConfig::LONGEST_PAUSE {
        problems.push((MAX_PAUSE, format!("must not be greater than {}", PgBouncerConfig::LONGEST_PAUSE)));
    } else if pause_timeout >= max_pause {
        problems.push((PAUSE_TIMEOUT, format!("must be less than {}, which is {max_pause}", MAX_PAUSE.path)));
    }
    problems.into_iter().map(|(row, problem)| error_at(local, row.path, problem)).collect()
}

/// `None` if there is nothing to pause.
pub fn pgbouncer(effective: &Document, dynamic: &Document, warnings: &mut Vec<String>) -> Option<PgBouncerConfig> {
    let (consoles, poolers) = (consoles(effective), pooler::registered(dynamic, warnings));
    if consoles.is_empty() && poolers.is_empty() {
        if section(effective, key!("pgbouncer")).is_some() {
            warnings.push("pgbouncer has no effect: it lists no consoles, and no pooler is registered".to_owned());
        }
        return None;
    }
    let pause_timeout = PAUSE_TIMEOUT.real(effective);
    if pause_timeout > LONGEST_ADVISED_TIMEOUT {
        warnings.push(format!(
            "{} is {pause_timeout} s: a switchover that waits that long for a transaction completes, but may be \
             reported as \"status unknown\"",
            PAUSE_TIMEOUT.path
        ));
    }
    Some(PgBouncerConfig {
        consoles,
        poolers,
        databases: databases(effective),
        pause_timeout: Duration::from_secs_f64(pause_timeout),
        max_pause: Duration::from_secs_f64(MAX_PAUSE.real(effective)),
    })
}

/// A single string is one console, although it has spaces.
fn consoles(effective: &Document) -> Vec<Secret> {
    let Some(value) = at(effective, CONSOLES.path) else { return Vec::new() };
    let entries = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    entries.iter().map(|entry| Secret::new(scalar_text(entry))).collect()
}

fn databases(effective: &Document) -> Vec<String> {
    let names: BTreeSet<_> = match at(effective, DATABASES.path).and_then(|value| value.as_array()) {
        Some(names) => names.iter().map(|name| scalar_text(name).to_string()).collect(),
        None => texts(effective, DATABASES.path).into_iter().flatten().collect(),
    };
    names.into_iter().collect()
}
