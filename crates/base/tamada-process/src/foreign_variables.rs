//! The variables in the agent's environment that would change what one of its programs does.
//!
//! They are meant for an application or for a command typed by hand, and reach the agent through a shared container or
//! profile. Variables that say how to log in, or where a repository is, are part of the configuration and stay.

/// libpq applies these even to a connection string that names its server.
pub const REDIRECTING: [&str; 2] = ["PGHOSTADDR", "PGTARGETSESSIONATTRS"];

/// Would move the locks of `backup.repository` away from the stop file that withholds its stanza.
pub const LOCK_PATH: &str = "PGBACKREST_LOCK_PATH";

/// libpq sends these as the session's settings, and the server refuses a session with an invalid one.
const SESSION: [&str; 5] = ["PGOPTIONS", "PGCLIENTENCODING", "PGDATESTYLE", "PGTZ", "PGGEQO"];

/// pgBackRest reads every option from a variable too, also those that choose what a single command does. With
/// `PGBACKREST_SET`, `expire` would remove that backup.
const PGBACKREST_COMMAND: [&str; 19] = [
    "DB_EXCLUDE",
    "DB_INCLUDE",
    "DETAIL_LEVEL",
    "DRY_RUN",
    "FILTER",
    "FORCE",
    "IGNORE_MISSING",
    "OLDEST",
    "ONLINE",
    "OUTPUT",
    "RAW",
    "RECURSE",
    "SET",
    "SORT",
    "TARGET",
    "TARGET_ACTION",
    "TARGET_EXCLUSIVE",
    "TARGET_TIMELINE",
    "TYPE",
];

/// Those that are set.
pub(crate) fn inherited() -> impl Iterator<Item = String> {
    let is_foreign = |name: &String| match name.strip_prefix("PGBACKREST_") {
        Some(option) => PGBACKREST_COMMAND.contains(&option),
        None => REDIRECTING.contains(&name.as_str()) || SESSION.contains(&name.as_str()),
    };
    std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()).filter(is_foreign)
}
