//! The rows of the `pgbouncer` section.

use super::{Kind, Row, local, table};

const SECONDS: Kind = Kind::Real { min: 0.0, above: true };

pub(super) const ROWS: &[Row] = table![
    /// How PgBouncer is paused during a switchover or a restart of the primary.
    local("pgbouncer", Kind::Section),
    /// The admin consoles of PgBouncers that are not in `poolers`, as libpq connection strings or URIs. The user must be in `admin_users`.
    local("pgbouncer.consoles", Kind::Texts),
    /// Pause only these databases of each of `consoles`; by default all.
    local("pgbouncer.databases", Kind::Names),
    /// The most seconds by which the consoles and open transactions may delay the stop of the primary.
    local("pgbouncer.pause_timeout", SECONDS).default("3"),
    /// The seconds after which PgBouncer is resumed even without a primary.
    local("pgbouncer.max_pause", SECONDS).default("30"),
];
