//! The parameters of the `vip` section.

use super::{Kind, Range, Row, local, table};

table![
    ROWS,
    local(
        "vip",
        Kind::Section,
        "Virtual IP addresses that follow the primary or a healthy replica. The agent needs `CAP_NET_ADMIN` and \
         `CAP_NET_RAW`.",
    ),
    local(
        "vip.addresses",
        Kind::Maps,
        "Up to 16 entries. Each has `address` (such as `10.0.0.10/24` or `fd00::10/64`) and `interface`. Optional are \
         `role` (`primary`, the default, or `replica`) and, for a replica, `max_lag` (such as `16MB`).",
    )
    .required(),
    ANNOUNCE_COUNT = local(
        "vip.announce_count",
        Kind::Integer(Range::from(1).to(100)),
        "How many times a new owner announces an address. Two more announcements follow after 1 s and 5 s.",
    )
    .default("3"),
    ANNOUNCE_INTERVAL = local(
        "vip.announce_interval",
        Kind::Integer(Range::from(10).to(10_000).unit("ms")),
        "The time between those announcements, in milliseconds.",
    )
    .default("250"),
];
