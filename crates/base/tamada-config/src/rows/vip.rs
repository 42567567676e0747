//! The parameters of the `vip` section.

use tamada_model::Announcements;

use super::{Kind, Range, Row, local, table};

pub(super) const ROWS: &[Row] = table![
    /// Virtual IP addresses that follow the primary or a healthy replica. For `addresses`, the agent needs
    /// `CAP_NET_ADMIN` and `CAP_NET_RAW`.
    local("vip", Kind::Section),
    /// Up to 16 entries. Each has `address` (such as `10.0.0.10/24` or `fd00::10/64`) and `interface`. Optional are
    /// `role` (`primary`, the default, or `replica`) and, for a replica, `max_lag` (such as `16MB`).
    local("vip.addresses", Kind::Maps).one_of("vip"),
    /// How many times a new owner announces an address. Two more announcements follow after 1 s and 5 s.
    local("vip.announce_count", Kind::Integer(Range::from(1).to(100)))
        .default_of(|| Announcements::default().count.to_string()),
    /// The time between those announcements, in milliseconds.
    local("vip.announce_interval", Kind::Integer(Range::from(10).to(10_000).unit("ms")))
        .default_of(|| Announcements::default().pause.as_millis().to_string()),
    /// Shell commands with which the leader takes an address in a cloud, or a DNS name.
    local("vip.programs", Kind::Section).one_of("vip"),
    /// The IP address or DNS name that clients use.
    local("vip.programs.address", Kind::Text).required(),
    /// Leads the address to this host. It is repeated until `check` passes.
    local("vip.programs.claim", Kind::Text).required(),
    /// Exits 0 if the address leads to this host.
    local("vip.programs.check", Kind::Text).required(),
    /// Gives the address up before a planned handover. It is killed after 1 s.
    local("vip.programs.release", Kind::Text),
    /// Variables for the commands.
    local("vip.programs.environment", Kind::SecretMap),
    /// The time between checks.
    local("vip.programs.check_interval", Kind::Integer(Range::from(1).to(3600).unit("s"))).default("30"),
    /// The time after which `claim` or `check` is killed.
    local("vip.programs.timeout", Kind::Integer(Range::from(1).to(3600).unit("s"))).default("30"),
];
