//! The parameters of the sections for an external DCS.

use super::{Case, Kind, Range, Row, dcs_key, local, table};

/// The tables of all DCS sections, in order of precedence.
pub(super) const TABLES: [&[Row]; 11] = [
    CONSUL,
    &[section("etcd", "Use etcd's v2 API as the DCS.")],
    etcd_rows!("etcd", "PATRONI_ETCD_"),
    &[section("etcd3", "Use etcd 3.4 or later as the DCS.")],
    etcd_rows!("etcd3", "PATRONI_ETCD3_"),
    EXHIBITOR,
    zookeeper_session_rows!("exhibitor"),
    KUBERNETES,
    super::raft::ROWS,
    ZOOKEEPER,
    zookeeper_session_rows!("zookeeper"),
];

const fn section(name: &'static str, help: &'static str) -> Row {
    local(name, Kind::Section, help).one_of("dcs").restart()
}

table![
    CONSUL,
    section("consul", "Use Consul as the DCS."),
    CONSUL_HOST =
        dcs_key("consul.host", Kind::Peer, "Address of the Consul agent.").one_of("consul").default("127.0.0.1:8500"),
    dcs_key("consul.url", Kind::Text, "URL of the Consul agent. Overrides `scheme`, `host` and `port`.")
        .one_of("consul"),
    dcs_key(
        "consul.port",
        Kind::Integer(Range::from(1).to(65535)),
        "Port of the Consul agent. Overrides a port in `host`.",
    ),
    local("consul.scheme", Kind::Choice(&["http", "https"], Case::Any), "Protocol of the connection.")
        .default("http")
        .restart(),
    local("consul.token", Kind::Secret, "ACL token.").generic_env(),
    CONSUL_VERIFY =
        dcs_key("consul.verify", Kind::Bool, "Verify Consul's certificate. With `cacert` it is always verified.")
            .default("true"),
    dcs_key(
        "consul.cacert",
        Kind::Text,
        "CA certificates that verify Consul's certificate. Without it, the system's CAs are used.",
    ),
    dcs_key("consul.cert", Kind::Text, "Client certificate file."),
    dcs_key("consul.key", Kind::Text, "Private key of the client certificate, unless it is in the same file."),
    local("consul.dc", Kind::Text, "Datacenter, if it is not that of the Consul agent.").generic_env(),
    local(
        "consul.consistency",
        Kind::Choice(&["default", "consistent", "stale"], Case::Exact),
        "Consistency mode of reads.",
    )
    .default("default")
    .generic_env(),
    dcs_key(
        "consul.checks",
        Kind::Texts,
        "Health checks of the session. When one fails, the leader lock is released before its TTL has passed.",
    ),
    local("consul.register_service", Kind::Bool, "Register PostgreSQL as a service, with the member's role as a tag.")
        .default("false")
        .generic_env(),
    local("consul.service_tags", Kind::Texts, "Further tags of the service.").generic_env(),
    SERVICE_CHECK_INTERVAL =
        local("consul.service_check_interval", Kind::Text, "How often Consul checks the member's REST API.")
            .default("5s")
            .generic_env(),
    local(
        "consul.service_check_tls_server_name",
        Kind::Text,
        "Host name that Consul expects in the REST API's certificate.",
    )
    .generic_env(),
];

table![
    EXHIBITOR,
    section("exhibitor", "Use ZooKeeper as the DCS, and ask Exhibitor for its servers."),
    dcs_key("exhibitor.hosts", Kind::Names, "Hosts that run Exhibitor. They are asked for the current list.")
        .required(),
    dcs_key("exhibitor.port", Kind::Integer(Range::from(1).to(65535)), "Port of Exhibitor's HTTP API.").required(),
    POLL_INTERVAL = local(
        "exhibitor.poll_interval",
        Kind::Integer(Range::from(1)),
        "Seconds between requests for the list of ZooKeeper servers.",
    )
    .default("300")
    .restart(),
];

table![
    KUBERNETES,
    section("kubernetes", "Use the Kubernetes API as the DCS."),
    dcs_key(
        "kubernetes.labels",
        Kind::Map,
        "Labels that select the cluster's pods, and that its ConfigMaps or Endpoints get.",
    )
    .required(),
    KUBERNETES_NAMESPACE =
        dcs_key("kubernetes.namespace", Kind::Text, "Namespace of the pods. A top-level `namespace` overrides it.")
            .default("default"),
    SCOPE_LABEL =
        dcs_key("kubernetes.scope_label", Kind::Text, "Label that holds the cluster's name.").default("cluster-name"),
    ROLE_LABEL =
        dcs_key("kubernetes.role_label", Kind::Text, "Label of a pod that holds the member's role.").default("role"),
    LEADER_LABEL_VALUE =
        dcs_key("kubernetes.leader_label_value", Kind::Text, "Value of the role label on the primary.")
            .default("primary"),
    FOLLOWER_LABEL_VALUE =
        dcs_key("kubernetes.follower_label_value", Kind::Text, "Value of the role label on a replica.")
            .default("replica"),
    STANDBY_LEADER_LABEL_VALUE =
        dcs_key("kubernetes.standby_leader_label_value", Kind::Text, "Value of the role label on a standby leader.")
            .default("primary"),
    dcs_key(
        "kubernetes.tmp_role_label",
        Kind::Text,
        "A second role label, with the default values, for use while the first one is being changed.",
    ),
    dcs_key("kubernetes.bootstrap_labels", Kind::Map, "Labels that a pod has while it bootstraps or is cloned."),
    dcs_key("kubernetes.use_endpoints", Kind::Bool, "Keep the state in Endpoints instead of ConfigMaps.")
        .default("false"),
    dcs_key("kubernetes.pod_ip", Kind::Text, "Address of this pod, which the leader writes to its Endpoints object."),
    dcs_key(
        "kubernetes.ports",
        Kind::Maps,
        "Ports of the leader's Endpoints object, each with `name`, `port` and `protocol`. Without it, 5432.",
    ),
    dcs_key(
        "kubernetes.cacert",
        Kind::Text,
        "CA certificates that verify the API server, instead of the service account's.",
    ),
    dcs_key("kubernetes.context", Kind::Text, "Context in the kubeconfig file, which is used outside a pod."),
    dcs_key(
        "kubernetes.bypass_api_service",
        Kind::Bool,
        "Connect to the API servers directly, not through the `kubernetes` service.",
    )
    .default("false"),
    local(
        "kubernetes.retriable_http_codes",
        Kind::Anything,
        "HTTP status codes that are retried in addition to 500, 503 and 504: one number, or a list.",
    )
    .generic_env(),
];

const ZOOKEEPER: &[Row] = &[
    section("zookeeper", "Use ZooKeeper as the DCS."),
    dcs_key(
        "zookeeper.hosts",
        Kind::ZooKeeperHosts,
        "Addresses of the servers, as a list or separated by commas. A chroot path may follow the last one.",
    )
    .required(),
];

/// The keys that `etcd` and `etcd3` share.
macro_rules! etcd_rows {
    ($section:literal, $prefix:literal) => {
        &[
            dcs_key(
                concat!($section, ".host"),
                Kind::Peer,
                "Address of one etcd node. The others are discovered from its member list.",
            )
            .one_of("etcd"),
            dcs_key(
                concat!($section, ".hosts"),
                Kind::Peers { port: Some(2379) },
                "Addresses of several etcd nodes, as a list or separated by commas.",
            )
            .one_of("etcd"),
            dcs_key(concat!($section, ".srv"), Kind::Text, "Domain whose SRV records list the etcd nodes.")
                .one_of("etcd"),
            dcs_key(concat!($section, ".srv_suffix"), Kind::Text, "Suffix of the SRV service name.").one_of("etcd"),
            dcs_key(
                concat!($section, ".url"),
                Kind::Text,
                "URL of one etcd node. Overrides `protocol`, `host`, `hosts`, `port`, `username` and `password`.",
            )
            .one_of("etcd"),
            dcs_key(concat!($section, ".proxy"), Kind::Text, "Like `url`, but no other nodes are discovered.")
                .one_of("etcd"),
            local(concat!($section, ".discovery_srv"), Kind::Scalar, "Old name of `srv`.").restart(),
            local(concat!($section, ".srv_domain"), Kind::Scalar, "Old name of `srv`.").restart(),
            dcs_key(
                concat!($section, ".port"),
                Kind::Integer(Range::from(1).to(65535)),
                "Port for hosts that are given without one.",
            )
            .default("2379"),
            dcs_key(
                concat!($section, ".use_proxies"),
                Kind::Truthy,
                "Use only the configured endpoints, and do not discover other nodes.",
            )
            .default("false"),
            dcs_key(concat!($section, ".protocol"), Kind::Text, "`http` or `https`.").default("http"),
            local(concat!($section, ".username"), Kind::Text, "User name.")
                .restart()
                .if_section(concat!($prefix, "USERNAME")),
            local(concat!($section, ".password"), Kind::Secret, "Password.")
                .restart()
                .if_section(concat!($prefix, "PASSWORD")),
            dcs_key(
                concat!($section, ".cacert"),
                Kind::Text,
                "CA certificates that verify etcd's certificate. Without it, the system's CAs are used.",
            ),
            dcs_key(concat!($section, ".cert"), Kind::Text, "Client certificate file."),
            dcs_key(
                concat!($section, ".key"),
                Kind::Text,
                "Private key of the client certificate, unless it is in the same file.",
            ),
            local(concat!($section, ".key_password"), Kind::Secret, "Password of the private key.")
                .restart()
                .if_section(concat!($prefix, "KEY_PASSWORD")),
        ]
    };
}
use etcd_rows;

/// The keys that `zookeeper` and `exhibitor` share.
macro_rules! zookeeper_session_rows {
    ($section:literal) => {
        &[
            dcs_key(concat!($section, ".use_ssl"), Kind::Bool, "Connect to ZooKeeper with TLS.").default("false"),
            dcs_key(concat!($section, ".verify"), Kind::Bool, "Verify ZooKeeper's certificate.").default("true"),
            dcs_key(concat!($section, ".cacert"), Kind::Text, "CA certificates that verify ZooKeeper's certificate."),
            dcs_key(concat!($section, ".cert"), Kind::Text, "Client certificate file."),
            dcs_key(
                concat!($section, ".key"),
                Kind::Text,
                "Private key of the client certificate, unless it is in the same file.",
            ),
            dcs_key(concat!($section, ".key_password"), Kind::Secret, "Password of the private key."),
            dcs_key(
                concat!($section, ".set_acls"),
                Kind::Map,
                "ACL of new nodes. Maps `scheme:id`, or a certificate's subject, to a list of `CREATE`, `READ`, \
                 `WRITE`, `DELETE`, `ADMIN` or `ALL`.",
            ),
            dcs_key(
                concat!($section, ".auth_data"),
                Kind::SecretMap,
                "Credentials by scheme, such as `digest: user:password`.",
            ),
        ]
    };
}
use zookeeper_session_rows;
