//! PostgreSQL parameters that must be equal on all members, and that only the dynamic configuration may set.
//!
//! For example, a standby refuses to start with a lower `max_connections` than its primary, and the agent cannot query
//! a standby without `hot_standby`. Each parameter has a check and a default, and a value that fails the check is never
//! passed to PostgreSQL.

use serde_json::Value;

use crate::Document;
use crate::document::scalar_text;
use crate::units;

pub struct Controlled {
    pub name: &'static str,
    /// `None` if the parameter has no default.
    pub default: Option<&'static str>,
    check: Check,
}

enum Check {
    /// Derived from `postgresql.listen` or `scope`; it cannot be set directly.
    NotSettable,
    WalLevel,
    True,
    Bool,
    AtLeast(i64, Option<&'static str>),
}

const fn controlled(name: &'static str, default: Option<&'static str>, check: Check) -> Controlled {
    Controlled { name, default, check }
}

/// In the order of the postmaster's command line.
pub const CONTROLLED: [Controlled; 15] = [
    controlled("listen_addresses", None, Check::NotSettable),
    controlled("port", None, Check::NotSettable),
    controlled("cluster_name", None, Check::NotSettable),
    controlled("wal_level", Some("hot_standby"), Check::WalLevel),
    controlled("hot_standby", Some("on"), Check::True),
    controlled("max_connections", Some("100"), Check::AtLeast(25, None)),
    controlled("max_wal_senders", Some("10"), Check::AtLeast(3, None)),
    controlled("wal_keep_segments", Some("8"), Check::AtLeast(1, None)),
    controlled("wal_keep_size", Some("128MB"), Check::AtLeast(16, Some("MB"))),
    controlled("max_prepared_transactions", Some("0"), Check::AtLeast(0, None)),
    controlled("max_locks_per_transaction", Some("64"), Check::AtLeast(32, None)),
    controlled("track_commit_timestamp", Some("off"), Check::Bool),
    controlled("max_replication_slots", Some("10"), Check::AtLeast(4, None)),
    controlled("max_worker_processes", Some("8"), Check::AtLeast(2, None)),
    controlled("wal_log_hints", Some("on"), Check::Bool),
];

/// The defaults that apply to every PostgreSQL version. `wal_keep_size` and `wal_keep_segments` are left out, because
/// the version decides which of them exists.
pub fn defaults() -> Document {
    let set = CONTROLLED.iter().filter(|parameter| !parameter.name.starts_with("wal_keep_"));
    set.filter_map(|parameter| Some((parameter.name.to_owned(), parameter.default_value()?))).collect()
}

pub fn find(name: &str) -> Option<&'static Controlled> {
    CONTROLLED.iter().find(|parameter| parameter.name.eq_ignore_ascii_case(name))
}

impl Controlled {
    /// The default, as a JSON number if it is an integer.
    pub fn default_value(&self) -> Option<Value> {
        let text = self.default?;
        Some(text.parse::<i64>().map_or_else(|_| Value::from(text), Value::from))
    }

    /// The value to use, or `None` if it fails the check. A string that holds an integer becomes a number.
    pub fn accept(&self, value: &Value) -> Option<Value> {
        let text = scalar_text(value);
        match self.check {
            Check::NotSettable => None,
            Check::WalLevel => {
                let level = text.to_lowercase();
                (value.is_string() && ["archive", "hot_standby", "replica", "logical"].contains(&level.as_str()))
                    .then(|| value.clone())
            }
            Check::True => (units::boolean(&text) == Some(true)).then(|| value.clone()),
            Check::Bool => units::boolean(&text).map(|_| value.clone()),
            Check::AtLeast(min, unit) => {
                units::integer(&text, unit).filter(|number| *number >= min)?;
                Some(units::integer(&text, None).map_or_else(|| value.clone(), Value::from))
            }
        }
    }

    pub fn refusal(&self, value: &Value) -> String {
        format!(
            "postgresql parameter {}={} failed validation, defaulting to {}",
            self.name,
            scalar_text(value),
            self.default.unwrap_or("None")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn values_are_checked_and_converted() {
        let table = [
            ("max_connections", json!("200"), Some(json!(200))),
            ("max_connections", json!(25), Some(json!(25))),
            ("MAX_CONNECTIONS", json!(24), None),
            ("max_connections", json!("many"), None),
            ("wal_keep_size", json!("64MB"), Some(json!("64MB"))),
            ("wal_keep_size", json!("8MB"), None),
            ("wal_keep_size", json!("1GB"), Some(json!("1GB"))),
            ("wal_level", json!("Logical"), Some(json!("Logical"))),
            ("wal_level", json!("minimal"), None),
            ("hot_standby", json!(true), Some(json!(true))),
            ("hot_standby", json!("off"), None),
            ("wal_log_hints", json!("no"), Some(json!("no"))),
            ("track_commit_timestamp", json!("maybe"), None),
            ("track_commit_timestamp", json!("t"), Some(json!("t"))),
            ("max_connections", json!("0100"), Some(json!(64))),
            ("listen_addresses", json!("*"), None),
        ];
        for (name, value, expected) in table {
            assert_eq!(find(name).unwrap().accept(&value), expected, "{name}={value}");
        }
    }

    #[test]
    fn refusals_name_the_default() {
        assert_eq!(
            find("max_connections").unwrap().refusal(&json!(5)),
            "postgresql parameter max_connections=5 failed validation, defaulting to 100"
        );
    }
}
