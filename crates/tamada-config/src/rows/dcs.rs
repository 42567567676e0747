//! The parameters of the sections for an external DCS.

use super::{Case, Kind, Range, Row, local, table};

/// The tables of all DCS sections, in order of precedence.
pub(super) const TABLES: [&[Row]; 11] = [
    CONSUL,
    &[section("etcd", "Use etcd's v2 API as the DCS.")],
    etcd_rows!("etcd", "PATRONI_ETCD_"),
    &[section("etcd3", "Use etcd 3.4 or later as the DCS.")],
    etcd_rows!("etcd3", "PATRONI_ETCD3_"),
    EXHIBITOR,
    zookeeper_session_rows!("exhibitor", "PATRONI_EXHIBITOR_"),
    KUBERNETES,
    super::raft::ROWS,
    ZOOKEEPER,
    zookeeper_session_rows!("zookeeper", "PATRONI_ZOOKEEPER_"),
];

const fn section(name: &'static str, help: &'static str) -> Row {
    local(name, Kind::Section, help).one_of("dcs").restart()
}

table![
    CONSUL,
    section("consul", "Use Consul as the DCS."),
    CONSUL_HOST = local("consul.host", Kind::Peer, "Address of the Consul agent.")
        .one_of("consul")
        .default("127.0.0.1:8500")
        .restart()
        .generic_env("PATRONI_CONSUL_HOST"),
    local("consul.url", Kind::Text, "URL of the Consul agent. Overrides `scheme`, `host` and `port`.")
        .one_of("consul")
        .restart()
        .generic_env("PATRONI_CONSUL_URL"),
    local(
        "consul.port",
        Kind::Integer(Range::from(1).to(65535)),
        "Port of the Consul agent. Overrides a port in `host`.",
    )
    .restart()
    .generic_env("PATRONI_CONSUL_PORT"),
    local("consul.scheme", Kind::Choice(&["http", "https"], Case::Any), "Protocol of the connection.")
        .default("http")
        .restart(),
    local("consul.token", Kind::Secret, "ACL token.").generic_env("PATRONI_CONSUL_TOKEN"),
    CONSUL_VERIFY =
        local("consul.verify", Kind::Bool, "Verify Consul's certificate. With `cacert` it is always verified.")
            .default("true")
            .restart()
            .generic_env("PATRONI_CONSUL_VERIFY"),
    local(
        "consul.cacert",
        Kind::Text,
        "CA certificates that verify Consul's certificate. Without it, the system's CAs are used.",
    )
    .restart()
    .generic_env("PATRONI_CONSUL_CACERT"),
    local("consul.cert", Kind::Text, "Client certificate file.").restart().generic_env("PATRONI_CONSUL_CERT"),
    local("consul.key", Kind::Text, "Private key of the client certificate, unless it is in the same file.")
        .restart()
        .generic_env("PATRONI_CONSUL_KEY"),
    local("consul.dc", Kind::Text, "Datacenter, if it is not that of the Consul agent.")
        .generic_env("PATRONI_CONSUL_DC"),
    local(
        "consul.consistency",
        Kind::Choice(&["default", "consistent", "stale"], Case::Exact),
        "Consistency mode of reads.",
    )
    .default("default")
    .generic_env("PATRONI_CONSUL_CONSISTENCY"),
    local(
        "consul.checks",
        Kind::Texts,
        "Health checks of the session. When one fails, the leader lock is released before its TTL has passed.",
    )
    .restart()
    .generic_env("PATRONI_CONSUL_CHECKS"),
    local("consul.register_service", Kind::Bool, "Register PostgreSQL as a service, with the member's role as a tag.")
        .default("false")
        .generic_env("PATRONI_CONSUL_REGISTER_SERVICE"),
    local("consul.service_tags", Kind::Texts, "Further tags of the service.")
        .generic_env("PATRONI_CONSUL_SERVICE_TAGS"),
    SERVICE_CHECK_INTERVAL =
        local("consul.service_check_interval", Kind::Text, "How often Consul checks the member's REST API.")
            .default("5s")
            .generic_env("PATRONI_CONSUL_SERVICE_CHECK_INTERVAL"),
    local(
        "consul.service_check_tls_server_name",
        Kind::Text,
        "Host name that Consul expects in the REST API's certificate.",
    )
    .generic_env("PATRONI_CONSUL_SERVICE_CHECK_TLS_SERVER_NAME"),
];

table![
    EXHIBITOR,
    section("exhibitor", "Use ZooKeeper as the DCS, and ask Exhibitor for its servers."),
    local("exhibitor.hosts", Kind::Names, "Hosts that run Exhibitor. They are asked for the current list.")
        .required()
        .restart()
        .generic_env("PATRONI_EXHIBITOR_HOSTS"),
    local("exhibitor.port", Kind::Integer(Range::from(1).to(65535)), "Port of Exhibitor's HTTP API.")
        .required()
        .restart()
        .generic_env("PATRONI_EXHIBITOR_PORT"),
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
    local(
        "kubernetes.labels",
        Kind::Map,
        "Labels that select the cluster's pods, and that its ConfigMaps or Endpoints get.",
    )
    .required()
    .restart()
    .generic_env("PATRONI_KUBERNETES_LABELS"),
    KUBERNETES_NAMESPACE =
        local("kubernetes.namespace", Kind::Text, "Namespace of the pods. A top-level `namespace` overrides it.")
            .default("default")
            .restart()
            .generic_env("PATRONI_KUBERNETES_NAMESPACE"),
    SCOPE_LABEL = local("kubernetes.scope_label", Kind::Text, "Label that holds the cluster's name.")
        .default("cluster-name")
        .restart()
        .generic_env("PATRONI_KUBERNETES_SCOPE_LABEL"),
    ROLE_LABEL = local("kubernetes.role_label", Kind::Text, "Label of a pod that holds the member's role.")
        .default("role")
        .restart()
        .generic_env("PATRONI_KUBERNETES_ROLE_LABEL"),
    LEADER_LABEL_VALUE = local("kubernetes.leader_label_value", Kind::Text, "Value of the role label on the primary.")
        .default("primary")
        .restart()
        .generic_env("PATRONI_KUBERNETES_LEADER_LABEL_VALUE"),
    FOLLOWER_LABEL_VALUE =
        local("kubernetes.follower_label_value", Kind::Text, "Value of the role label on a replica.")
            .default("replica")
            .restart()
            .generic_env("PATRONI_KUBERNETES_FOLLOWER_LABEL_VALUE"),
    STANDBY_LEADER_LABEL_VALUE =
        local("kubernetes.standby_leader_label_value", Kind::Text, "Value of the role label on a standby leader.")
            .default("primary")
            .restart()
            .generic_env("PATRONI_KUBERNETES_STANDBY_LEADER_LABEL_VALUE"),
    local(
        "kubernetes.tmp_role_label",
        Kind::Text,
        "A second role label, with the default values, for use while the first one is being changed.",
    )
    .restart()
    .generic_env("PATRONI_KUBERNETES_TMP_ROLE_LABEL"),
    local("kubernetes.bootstrap_labels", Kind::Map, "Labels that a pod has while it bootstraps or is cloned.")
        .restart()
        .generic_env("PATRONI_KUBERNETES_BOOTSTRAP_LABELS"),
    local("kubernetes.use_endpoints", Kind::Bool, "Keep the state in Endpoints instead of ConfigMaps.")
        .default("false")
        .restart()
        .generic_env("PATRONI_KUBERNETES_USE_ENDPOINTS"),
    local("kubernetes.pod_ip", Kind::Text, "Address of this pod, which the leader writes to its Endpoints object.")
        .restart()
        .generic_env("PATRONI_KUBERNETES_POD_IP"),
    local(
        "kubernetes.ports",
        Kind::Maps,
        "Ports of the leader's Endpoints object, each with `name`, `port` and `protocol`. Without it, 5432.",
    )
    .restart()
    .generic_env("PATRONI_KUBERNETES_PORTS"),
    local(
        "kubernetes.cacert",
        Kind::Text,
        "CA certificates that verify the API server, instead of the service account's.",
    )
    .restart()
    .generic_env("PATRONI_KUBERNETES_CACERT"),
    local("kubernetes.context", Kind::Text, "Context in the kubeconfig file, which is used outside a pod.")
        .restart()
        .generic_env("PATRONI_KUBERNETES_CONTEXT"),
    local(
        "kubernetes.bypass_api_service",
        Kind::Bool,
        "Connect to the API servers directly, not through the `kubernetes` service.",
    )
    .default("false")
    .restart()
    .generic_env("PATRONI_KUBERNETES_BYPASS_API_SERVICE"),
    local(
        "kubernetes.retriable_http_codes",
        Kind::Anything,
        "HTTP status codes that are retried in addition to 500, 503 and 504: one number, or a list.",
    )
    .generic_env("PATRONI_KUBERNETES_RETRIABLE_HTTP_CODES"),
];

const ZOOKEEPER: &[Row] = &[
    section("zookeeper", "Use ZooKeeper as the DCS."),
    local(
        "zookeeper.hosts",
        Kind::ZooKeeperHosts,
        "Addresses of the servers, as a list or separated by commas. A chroot path may follow the last one.",
    )
    .required()
    .restart()
    .generic_env("PATRONI_ZOOKEEPER_HOSTS"),
];

/// The keys that `etcd` and `etcd3` share.
macro_rules! etcd_rows {
    ($section:literal, $prefix:literal) => {
        &[
            local(
                concat!($section, ".host"),
                Kind::Peer,
                "Address of one etcd node. The others are discovered from its member list.",
            )
            .one_of("etcd")
            .restart()
            .generic_env(concat!($prefix, "HOST")),
            local(
                concat!($section, ".hosts"),
                Kind::Peers { port: Some(2379) },
                "Addresses of several etcd nodes, as a list or separated by commas.",
            )
            .one_of("etcd")
            .restart()
            .generic_env(concat!($prefix, "HOSTS")),
            local(concat!($section, ".srv"), Kind::Text, "Domain whose SRV records list the etcd nodes.")
                .one_of("etcd")
                .restart()
                .generic_env(concat!($prefix, "SRV")),
            local(concat!($section, ".srv_suffix"), Kind::Text, "Suffix of the SRV service name.")
                .one_of("etcd")
                .restart()
                .generic_env(concat!($prefix, "SRV_SUFFIX")),
            local(
                concat!($section, ".url"),
                Kind::Text,
                "URL of one etcd node. Overrides `protocol`, `host`, `hosts`, `port`, `username` and `password`.",
            )
            .one_of("etcd")
            .restart()
            .generic_env(concat!($prefix, "URL")),
            local(concat!($section, ".proxy"), Kind::Text, "Like `url`, but no other nodes are discovered.")
                .one_of("etcd")
                .restart()
                .generic_env(concat!($prefix, "PROXY")),
            local(concat!($section, ".discovery_srv"), Kind::Scalar, "Old name of `srv`.").restart(),
            local(concat!($section, ".srv_domain"), Kind::Scalar, "Old name of `srv`.").restart(),
            local(
                concat!($section, ".port"),
                Kind::Integer(Range::from(1).to(65535)),
                "Port for hosts that are given without one.",
            )
            .restart()
            .default("2379")
            .generic_env(concat!($prefix, "PORT")),
            local(
                concat!($section, ".use_proxies"),
                Kind::Truthy,
                "Use only the configured endpoints, and do not discover other nodes.",
            )
            .restart()
            .default("false")
            .generic_env(concat!($prefix, "USE_PROXIES")),
            local(concat!($section, ".protocol"), Kind::Text, "`http` or `https`.")
                .restart()
                .default("http")
                .generic_env(concat!($prefix, "PROTOCOL")),
            local(concat!($section, ".username"), Kind::Text, "User name.")
                .restart()
                .if_section(concat!($prefix, "USERNAME")),
            local(concat!($section, ".password"), Kind::Secret, "Password.")
                .restart()
                .if_section(concat!($prefix, "PASSWORD")),
            local(
                concat!($section, ".cacert"),
                Kind::Text,
                "CA certificates that verify etcd's certificate. Without it, the system's CAs are used.",
            )
            .restart()
            .generic_env(concat!($prefix, "CACERT")),
            local(concat!($section, ".cert"), Kind::Text, "Client certificate file.")
                .restart()
                .generic_env(concat!($prefix, "CERT")),
            local(
                concat!($section, ".key"),
                Kind::Text,
                "Private key of the client certificate, unless it is in the same file.",
            )
            .restart()
            .generic_env(concat!($prefix, "KEY")),
            local(concat!($section, ".key_password"), Kind::Secret, "Password of the private key.")
                .restart()
                .if_section(concat!($prefix, "KEY_PASSWORD")),
        ]
    };
}
use etcd_rows;

/// The keys that `zookeeper` and `exhibitor` share.
macro_rules! zookeeper_session_rows {
    ($section:literal, $prefix:literal) => {
        &[
            local(concat!($section, ".use_ssl"), Kind::Bool, "Connect to ZooKeeper with TLS.")
                .default("false")
                .restart()
                .generic_env(concat!($prefix, "USE_SSL")),
            local(concat!($section, ".verify"), Kind::Bool, "Verify ZooKeeper's certificate.")
                .default("true")
                .restart()
                .generic_env(concat!($prefix, "VERIFY")),
            local(concat!($section, ".cacert"), Kind::Text, "CA certificates that verify ZooKeeper's certificate.")
                .restart()
                .generic_env(concat!($prefix, "CACERT")),
            local(concat!($section, ".cert"), Kind::Text, "Client certificate file.")
                .restart()
                .generic_env(concat!($prefix, "CERT")),
            local(
                concat!($section, ".key"),
                Kind::Text,
                "Private key of the client certificate, unless it is in the same file.",
            )
            .restart()
            .generic_env(concat!($prefix, "KEY")),
            local(concat!($section, ".key_password"), Kind::Secret, "Password of the private key.")
                .restart()
                .generic_env(concat!($prefix, "KEY_PASSWORD")),
            local(
                concat!($section, ".set_acls"),
                Kind::Map,
                "ACL of new nodes. Maps `scheme:id`, or a certificate's subject, to a list of `CREATE`, `READ`, \
                 `WRITE`, `DELETE`, `ADMIN` or `ALL`.",
            )
            .restart()
            .generic_env(concat!($prefix, "SET_ACLS")),
            local(
                concat!($section, ".auth_data"),
                Kind::SecretMap,
                "Credentials by scheme, such as `digest: user:password`.",
            )
            .restart()
            .generic_env(concat!($prefix, "AUTH_DATA")),
        ]
    };
}
use zookeeper_session_rows;
