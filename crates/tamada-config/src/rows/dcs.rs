//! The parameters of the DCS sections.

use super::{Kind, Range, Row, local};

pub(super) const ROWS: &[Row] = &[
    local("consul", Kind::Section, "Consul. Not supported.").one_of("dcs").restart(),
    local("etcd", Kind::Section, "etcd's v2 API. Not supported; use `etcd3`.").one_of("dcs").restart(),
    local("etcd3", Kind::Section, "Use etcd 3.4 or later as the DCS.").one_of("dcs").restart(),
    local("etcd3.host", Kind::Peer, "Address of one etcd node. The others are discovered from its member list.")
        .one_of("etcd")
        .restart()
        .generic_env("PATRONI_ETCD3_HOST"),
    local(
        "etcd3.hosts",
        Kind::Peers { port: Some(2379) },
        "Addresses of several etcd nodes, as a list or separated by commas.",
    )
    .one_of("etcd")
    .restart()
    .generic_env("PATRONI_ETCD3_HOSTS"),
    local("etcd3.srv", Kind::Text, "Domain whose SRV records list the etcd nodes.")
        .one_of("etcd")
        .restart()
        .generic_env("PATRONI_ETCD3_SRV"),
    local("etcd3.srv_suffix", Kind::Text, "Suffix of the SRV service name.")
        .one_of("etcd")
        .restart()
        .generic_env("PATRONI_ETCD3_SRV_SUFFIX"),
    local(
        "etcd3.url",
        Kind::Text,
        "URL of one etcd node. Overrides `protocol`, `host`, `hosts`, `port`, `username` and `password`.",
    )
    .one_of("etcd")
    .restart()
    .generic_env("PATRONI_ETCD3_URL"),
    local("etcd3.proxy", Kind::Text, "Like `url`, but no other nodes are discovered.")
        .one_of("etcd")
        .restart()
        .generic_env("PATRONI_ETCD3_PROXY"),
    local("etcd3.discovery_srv", Kind::Scalar, "Old name of `srv`.").restart(),
    local("etcd3.srv_domain", Kind::Scalar, "Old name of `srv`.").restart(),
    local("etcd3.port", Kind::Integer(Range::from(1).to(65535)), "Port for hosts that are given without one.")
        .restart()
        .default("2379")
        .generic_env("PATRONI_ETCD3_PORT"),
    local("etcd3.use_proxies", Kind::Truthy, "Use only the configured endpoints, and do not discover other nodes.")
        .restart()
        .default("false")
        .generic_env("PATRONI_ETCD3_USE_PROXIES"),
    local("etcd3.protocol", Kind::Text, "`http` or `https`.")
        .restart()
        .default("http")
        .generic_env("PATRONI_ETCD3_PROTOCOL"),
    local("etcd3.username", Kind::Text, "User name.").restart().if_section("PATRONI_ETCD3_USERNAME"),
    local("etcd3.password", Kind::Secret, "Password.").restart().if_section("PATRONI_ETCD3_PASSWORD"),
    local(
        "etcd3.cacert",
        Kind::Text,
        "CA certificates that verify etcd's certificate. Without it, the system's CAs are used.",
    )
    .restart()
    .generic_env("PATRONI_ETCD3_CACERT"),
    local("etcd3.cert", Kind::Text, "Client certificate file.").restart().generic_env("PATRONI_ETCD3_CERT"),
    local("etcd3.key", Kind::Text, "Private key of the client certificate, unless it is in the same file.")
        .restart()
        .generic_env("PATRONI_ETCD3_KEY"),
    local("etcd3.key_password", Kind::Secret, "Password of the private key.")
        .restart()
        .if_section("PATRONI_ETCD3_KEY_PASSWORD"),
    local("exhibitor", Kind::Section, "Exhibitor. Not supported.").one_of("dcs").restart(),
    local("kubernetes", Kind::Section, "Kubernetes objects. Not supported.").one_of("dcs").restart(),
    local(
        "raft",
        Kind::Section,
        "Use the embedded store as the DCS: the agents form a Raft cluster, and no etcd is needed.",
    )
    .one_of("dcs")
    .restart(),
    local(
        "raft.self_addr",
        Kind::ConnectAddress { port: None },
        "Address at which the other voters reach this member's voter. Without it the member runs no voter and uses \
         those in `partner_addrs`.",
    )
    .required()
    .restart()
    .env("PATRONI_RAFT_SELF_ADDR"),
    local("raft.bind_addr", Kind::Listen { many: false }, "Address that the voter listens on.")
        .restart()
        .default("raft.self_addr")
        .env("PATRONI_RAFT_BIND_ADDR"),
    local(
        "raft.partner_addrs",
        Kind::Peers { port: None },
        "Addresses of the other voters, as a list or separated by commas. The total number of voters should be odd.",
    )
    .required()
    .restart()
    .env("PATRONI_RAFT_PARTNER_ADDRS"),
    local("raft.data_dir", Kind::Text, "Directory of the voter's data. Must be outside `postgresql.data_dir`.")
        .restart()
        .default(".")
        .env("PATRONI_RAFT_DATA_DIR"),
    local(
        "raft.password",
        Kind::Secret,
        "Shared secret that authenticates and encrypts connections to the voters. Must be equal on all members and \
         for `tamadactl`.",
    )
    .restart()
    .env("PATRONI_RAFT_PASSWORD"),
    local("raft.cacert", Kind::Text, "CA certificates that verify the voters' certificates. Enables TLS.")
        .restart()
        .generic_env("PATRONI_RAFT_CACERT"),
    local("raft.cert", Kind::Text, "Certificate that this member presents to voters and to clients of `etcd_addr`.")
        .restart()
        .generic_env("PATRONI_RAFT_CERT"),
    local("raft.key", Kind::Text, "Private key of the certificate, unless it is in the same file.")
        .restart()
        .generic_env("PATRONI_RAFT_KEY"),
    local(
        "raft.etcd_addr",
        Kind::Listen { many: false },
        "Address at which the embedded store serves etcd's v3 API, for `etcdctl` or `vip-manager`. Off if unset.",
    )
    .restart()
    .env("PATRONI_RAFT_ETCD_ADDR"),
    ignored("raft.append_entries_period", "PATRONI_RAFT_APPEND_ENTRIES_PERIOD"),
    ignored("raft.min_timeout", "PATRONI_RAFT_MIN_TIMEOUT"),
    ignored("raft.max_timeout", "PATRONI_RAFT_MAX_TIMEOUT"),
    ignored("raft.connection_timeout", "PATRONI_RAFT_CONNECTION_TIMEOUT"),
    Row {
        kind: Kind::Real { min: 0.0, above: false },
        ..ignored("raft.connection_retry_time", "PATRONI_RAFT_CONNECTION_RETRY_TIME")
    },
    ignored("raft.leader_fallback_timeout", "PATRONI_RAFT_LEADER_FALLBACK_TIMEOUT"),
    local("zookeeper", Kind::Section, "ZooKeeper. Not supported.").one_of("dcs").restart(),
];

/// A timeout of Patroni's Raft library. The embedded store does not use it.
const fn ignored(path: &'static str, variable: &'static str) -> Row {
    let seconds = Kind::Real { min: 0.0, above: true };
    local(path, seconds, "Accepted for compatibility; the embedded store sets its own timeouts.")
        .ignored()
        .env(variable)
}
