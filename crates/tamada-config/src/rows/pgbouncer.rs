//! The rows of the `pgbouncer` section.

use super::{Kind, Row, local, table};

const SECONDS: Kind = Kind::Real { min: 0.0, above: true };

table![
    ROWS,
    local("pgbouncer", Kind::Section, "The PgBouncers to pause during a switchover or a restart of the primary."),
    CONSOLES = local(
        "pgbouncer.consoles",
        Kind::Texts,
        "Their admin consoles, as libpq connection strings or URIs. The user must be in `admin_users`.",
    )
    .required(),
    DATABASES =
        local("pgbouncer.databases", Kind::Names, "Pause only these databases of each PgBouncer; by default all."),
    PAUSE_TIMEOUT = local(
        "pgbouncer.pause_timeout",
        SECONDS,
        "The most seconds by which the consoles and open transactions may delay the stop of the primary.",
    )
    .default("3"),
    MAX_PAUSE =
        local("pgbouncer.max_pause", SECONDS, "The seconds after which PgBouncer is resumed even without a primary.")
            .default("30"),
];
