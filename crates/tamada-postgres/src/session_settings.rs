//! The settings of the agent's own sessions.
//!
//! They are sent in the startup packet, so they override `postgresql.conf`, `ALTER DATABASE` and `ALTER ROLE`. A default
//! that is meant for applications must not stop the agent's queries.

use tamada_model::PgMajor;

/// Each setting, with the first version that has it: an unknown name in the startup packet is fatal. So is a setting
/// that the user may not change, and the rewind user need not be a superuser.
const SETTINGS: [(&str, PgMajor); 8] = [
    ("search_path=pg_catalog", PgMajor::of(9)),
    // `ALTER ROLE … SET role` would drop the login role's privileges.
    ("role=none", PgMajor::of(9)),
    // A hot standby refuses every query under `serializable`.
    (r"default_transaction_isolation=read\ committed", PgMajor::of(9)),
    ("default_transaction_read_only=off", PgMajor::of(9)),
    ("lock_timeout=0", PgMajor::of(9)),
    // Compiling a query of the catalogs takes far longer than running it, and cannot be cancelled.
    ("jit=off", PgMajor::of(11)),
    ("idle_session_timeout=0", PgMajor::of(14)),
    ("transaction_timeout=0", PgMajor::of(17)),
];

/// No conversion: the agent compares settings and names with the bytes in its files, and a conversion fails on text
/// that is not valid in the database's encoding.
pub(crate) const CLIENT_ENCODING: &str = "SQL_ASCII";

/// The value of libpq's `options`, or of `PGOPTIONS`. A timeout of zero is no limit.
pub(crate) fn options(major: PgMajor, statement_timeout_ms: u32) -> String {
    let known = SETTINGS.iter().filter(|(_, since)| *since <= major);
    known
        .fold(format!("-c statement_timeout={statement_timeout_ms}"), |all, (setting, _)| format!("{all} -c {setting}"))
}

/// For the superuser's sessions on the local server, which also stay out of `pg_stat_statements`.
pub(crate) fn superuser_options(major: PgMajor, statement_timeout_ms: u32) -> String {
    format!("{} -c pg_stat_statements.track=none", options(major, statement_timeout_ms))
}
