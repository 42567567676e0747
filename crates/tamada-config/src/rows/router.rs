//! The parameters of the `router` section.

use super::{Kind, Range, Row, local, table};

const LISTEN: Kind = Kind::Listen { many: false };
const SHORT_SECONDS: Kind = Kind::Real { min: 0.05, above: false };

table![
    ROWS,
    local(
        "router",
        Kind::Section,
        "Ports that lead to the primary and to the replicas; see [Router](../operate/router.md).",
    ),
    local("router.read_write", LISTEN, "Address whose connections go to the primary."),
    local("router.read_only", LISTEN, "Address whose connections are balanced over the replicas."),
    MAX_LAG = local(
        "router.max_lag",
        Kind::Integer(Range::from(0).unit("B")),
        "A replica whose replay is further behind the primary gets no new connections.",
    )
    .default("16MB"),
    local(
        "router.fallback_to_primary",
        Kind::Bool,
        "Send read-only connections to the primary if no replica is usable.",
    )
    .default("false"),
    local(
        "router.read_only_affinity",
        Kind::Bool,
        "Keep the encrypted read-only connections of a client address on one replica, so that an encrypted cancel \
         request reaches that replica.",
    )
    .default("false"),
    HOLD_TIMEOUT = local(
        "router.hold_timeout",
        Kind::Real { min: 0.0, above: false },
        "Seconds that a new connection waits for a server, before it gets an error.",
    )
    .default("10"),
    MAX_HELD = local(
        "router.max_held",
        Kind::Integer(Range::from(0)),
        "Number of connections that may wait for a server, on each port.",
    )
    .default("1000"),
    MAX_CONNECTIONS = local(
        "router.max_connections",
        Kind::Integer(Range::from(1)),
        "Number of client connections. It is lowered to what the limit on open files allows.",
    )
    .default("20000"),
    CONNECT_TIMEOUT =
        local("router.connect_timeout", SHORT_SECONDS, "Seconds that a server has to accept a client's connection.")
            .default("2"),
    CHECK_INTERVAL =
        local("router.check_interval", SHORT_SECONDS, "Seconds between two health checks of a member in use.")
            .default("1"),
    CHECK_TIMEOUT = local(
        "router.check_timeout",
        SHORT_SECONDS,
        "Seconds that a member's REST API, and then its PostgreSQL port, has to respond. If neither does, the \
         connections to that member are closed.",
    )
    .default("1.5"),
    THREADS =
        local("router.threads", Kind::Integer(Range::from(1).to(64)), "Number of threads that copy data.").default("1"),
    local("router.http_listen", LISTEN, "Address of the router's own `/metrics` and health checks, over plain HTTP."),
];
