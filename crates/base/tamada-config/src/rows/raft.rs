//! The parameters of the `raft` section.

use super::{Kind, Row, dcs_key, local, table};

pub(super) const ROWS: &[Row] = table![
    /// Use the embedded store as the DCS: the agents form a Raft cluster, and no etcd is needed.
    local("raft", Kind::Section).one_of("dcs").restart(),
    /// Address at which the other voters reach this member's voter. Without it the member runs no voter and uses those
    /// in `partner_addrs`.
    local("raft.self_addr", Kind::ConnectAddress { port: None }).required().restart().env("PATRONI_RAFT_SELF_ADDR"),
    /// Address that the voter listens on.
    local("raft.bind_addr", Kind::Listen { many: false })
        .restart()
        .default("raft.self_addr")
        .env("PATRONI_RAFT_BIND_ADDR"),
    /// Addresses of the other voters, as a list or separated by commas. They bootstrap the store together, so their total
    /// should be odd. Afterwards the list serves only for the first contact.
    local("raft.partner_addrs", Kind::Peers { port: None }).required().restart().env("PATRONI_RAFT_PARTNER_ADDRS"),
    /// Any text that no other node has used. The node joins without `tamadactl store add`, and is promoted when that
    /// makes the store safer. After its removal it needs a new text.
    local("raft.join", Kind::Text).restart(),
    /// Whether a node without data may bootstrap a new store with its partners. Otherwise it only joins one.
    local("raft.bootstrap", Kind::Bool).restart().default("true"),
    /// Directory of the voter's data. Must be outside `postgresql.data_dir`.
    /// Without `self_addr`, it holds only the addresses of the store's nodes.
    local("raft.data_dir", Kind::Text).restart().default(".").env("PATRONI_RAFT_DATA_DIR"),
    /// Shared secret that authenticates and encrypts connections to the voters. Must be equal on all members and for
    /// `tamadactl`.
    local("raft.password", Kind::Secret).restart().env("PATRONI_RAFT_PASSWORD"),
    /// CA certificates that verify the voters' certificates. Enables TLS.
    dcs_key("raft.cacert", Kind::Text),
    /// Certificate that this member presents to voters and to clients of `etcd_addr`.
    dcs_key("raft.cert", Kind::Text),
    /// Private key of the certificate, unless it is in the same file.
    dcs_key("raft.key", Kind::Text),
    /// Address at which the embedded store serves etcd's v3 API, for `etcdctl` or `vip-manager`. Off if unset.
    local("raft.etcd_addr", Kind::Listen { many: false }).restart().env("PATRONI_RAFT_ETCD_ADDR"),
];

pub(super) const IGNORED: &[Row] = &[
    ignored("raft.append_entries_period", "PATRONI_RAFT_APPEND_ENTRIES_PERIOD"),
    ignored("raft.min_timeout", "PATRONI_RAFT_MIN_TIMEOUT"),
    ignored("raft.max_timeout", "PATRONI_RAFT_MAX_TIMEOUT"),
    ignored("raft.connection_timeout", "PATRONI_RAFT_CONNECTION_TIMEOUT"),
    Row {
        kind: Kind::Real { min: 0.0, above: false },
        ..ignored("raft.connection_retry_time", "PATRONI_RAFT_CONNECTION_RETRY_TIME")
    },
    ignored("raft.leader_fallback_timeout", "PATRONI_RAFT_LEADER_FALLBACK_TIMEOUT"),
];

/// A timeout of Patroni's Raft library. The embedded store does not use it.
const fn ignored(path: &'static str, variable: &'static str) -> Row {
    let seconds = Kind::Real { min: 0.0, above: true };
    local(path, seconds, "Accepted for compatibility; the embedded store sets its own timeouts.")
        .ignored()
        .env(variable)
}
