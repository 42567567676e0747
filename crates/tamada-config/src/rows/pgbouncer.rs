//! The rows of the `pgbouncer` section.

use super::{Kind, Row, local};

const SECONDS: Kind = Kind::Real { min: 0.0, above: true };

pub(super) const ROWS: &[Row] = &[
    local("pgbouncer", Kind::Section, "The PgBouncers to pause during a switchover or a restart of the primary."),
    local(
        "pgbouncer.consoles",
        Kind::Texts,
        "Their admin consoles, as libpq connection strings or URIs. The user must be in `admin_users`.",
    )
    .required(),
    local("pgbouncer.databases", Kind::Names, "Pause only these databases of each PgBouncer; by default all."),
    local(
        "pgbouncer.pause_timeout",
        SECONDS,
        "The most seconds by which the consoles and open transactions may delay the stop of the primary.",
    )
    .default("3"),
    local("pgbouncer.max_pause", SECONDS, "The seconds after which PgBouncer is resumed even without a primary.")
        .default("30"),
];
