//! The local parameters, except for the DCS and `postgresql` sections.

use super::{Case, Kind, Range, Row, local, table};

const LEVELS: Kind = Kind::Choice(&["DEBUG", "INFO", "WARN", "WARNING", "ERROR", "FATAL", "CRITICAL"], Case::Exact);
const THREADS: Kind = Kind::Integer(Range::from(5).typed());
const ANY_INTEGER: Kind = Kind::Integer(Range::ANY.typed());

table![
    ROOT,
    local("name", Kind::Text, "Name of this member; unique in its cluster.").required().restart().env("PATRONI_NAME"),
    local("scope", Kind::Text, "Name of the cluster. Also sets PostgreSQL's `cluster_name`.")
        .required()
        .restart()
        .env("PATRONI_SCOPE"),
    NAMESPACE = local("namespace", Kind::Scalar, "Prefix of the keys in the DCS: `/<namespace>/<scope>/`.")
        .restart()
        .default("service")
        .env("PATRONI_NAMESPACE"),
    local("thread_pool_size", THREADS, "Accepted for compatibility; there is no thread pool.")
        .ignored()
        .default("5")
        .env("PATRONI_THREAD_POOL_SIZE"),
    local(
        "thread_stack_size",
        Kind::Integer(Range::from(65536).unit("B").typed().multiple_of(65536)),
        "Accepted for compatibility; there is no thread pool.",
    )
    .ignored()
    .default("524288")
    .env("PATRONI_THREAD_STACK_SIZE"),
];

table![
    LOG,
    local("log", Kind::Section, "Destination, level and format of the agent's log."),
    LOG_TYPE =
        local("log.type", Kind::Choice(&["plain", "json"], Case::Exact), "Lines of text, or one JSON object per line.")
            .default("plain")
            .env("PATRONI_LOG_TYPE"),
    LOG_LEVEL = local("log.level", LEVELS, "Lowest level that is logged.").default("INFO").env("PATRONI_LOG_LEVEL"),
    LOG_TRACEBACK_LEVEL = local(
        "log.traceback_level",
        Kind::Choice(&["DEBUG", "ERROR"], Case::Any),
        "Accepted for compatibility; the log has no tracebacks.",
    )
    .ignored()
    .default("ERROR")
    .env("PATRONI_LOG_TRACEBACK_LEVEL"),
    LOG_FORMAT = local(
        "log.format",
        Kind::LogFormat,
        "Python-style format of a line. For `json`, also a list of fields, each `field` or `{field: new_name}`.",
    )
    .default("%(asctime)s %(levelname)s: %(message)s")
    .env("PATRONI_LOG_FORMAT"),
    local("log.dateformat", Kind::Text, "`strftime` format of `asctime`.")
        .default("%Y-%m-%d %H:%M:%S,mmm")
        .env("PATRONI_LOG_DATEFORMAT"),
    local("log.static_fields", Kind::Map, "Fields added to every JSON line.")
        .default("{}")
        .env("PATRONI_LOG_STATIC_FIELDS"),
    LOG_MAX_QUEUE_SIZE = local(
        "log.max_queue_size",
        ANY_INTEGER,
        "Number of records that may wait to be written. Further records are dropped and counted.",
    )
    .default("1000")
    .env("PATRONI_LOG_MAX_QUEUE_SIZE"),
    local("log.dir", Kind::Text, "Directory of `patroni.log`. Without it the log goes to standard error.")
        .env("PATRONI_LOG_DIR"),
    LOG_FILE_NUM = local("log.file_num", ANY_INTEGER, "Number of rotated log files to keep.")
        .default("4")
        .env("PATRONI_LOG_FILE_NUM"),
    LOG_FILE_SIZE = local("log.file_size", ANY_INTEGER, "Size in bytes at which the log file is rotated.")
        .default("25000000")
        .env("PATRONI_LOG_FILE_SIZE"),
    local("log.mode", Kind::Integer(Range::from(0).to(0o777).typed()), "Permissions of the log files, such as `0640`.")
        .default("0666 & ~umask")
        .env("PATRONI_LOG_MODE"),
    local("log.loggers", Kind::Map, "Levels by logger name, such as `{patroni.dcs: DEBUG}`.")
        .default("{}")
        .env("PATRONI_LOG_LOGGERS"),
    local(
        "log.deduplicate_heartbeat_logs",
        Kind::Bool,
        "At level INFO, omit a `no action` line that repeats the previous line.",
    )
    .default("false")
    .env("PATRONI_LOG_DEDUPLICATE_HEARTBEAT_LOGS"),
];

pub(super) const CTL: &[Row] = &[
    local("ctl", Kind::Section, "How `tamadactl` and the agent connect to the members' REST API."),
    local(
        "ctl.insecure",
        Kind::Bool,
        "`tamadactl` does not verify the server's certificate. With `ctl.certfile` it still verifies the chain, but \
         not the host name. Agents always connect this way.",
    )
    .default("false")
    .env("PATRONI_CTL_INSECURE"),
    local("ctl.cacert", Kind::Text, "CA certificates that verify the REST API's certificate.")
        .default("restapi.cafile")
        .env("PATRONI_CTL_CACERT"),
    local("ctl.certfile", Kind::Text, "Client certificate file.").env("PATRONI_CTL_CERTFILE"),
    local("ctl.keyfile", Kind::Text, "Private key of the client certificate, unless it is in the same file.")
        .env("PATRONI_CTL_KEYFILE"),
    local("ctl.keyfile_password", Kind::Secret, "Password of the private key.").env("PATRONI_CTL_KEYFILE_PASSWORD"),
    local("ctl.auth", Kind::Secret, "`username:password`; `ctl.authentication` overrides it."),
    local("ctl.authentication", Kind::Section, "Credentials that are sent to the REST API. Needs both keys.")
        .default("restapi.authentication"),
    local("ctl.authentication.username", Kind::Scalar, "User name.").env("PATRONI_CTL_USERNAME"),
    local("ctl.authentication.password", Kind::Secret, "Password.").env("PATRONI_CTL_PASSWORD"),
];

table![
    RESTAPI,
    local("restapi", Kind::Section, "The REST API of this member.").required(),
    local("restapi.thread_pool_size", THREADS, "Accepted for compatibility; there is no thread pool.")
        .ignored()
        .default("5")
        .env("PATRONI_RESTAPI_THREAD_POOL_SIZE"),
    local(
        "restapi.listen",
        Kind::Listen { many: false },
        "Address to listen on. An empty host or `*` means all interfaces.",
    )
    .required()
    .env("PATRONI_RESTAPI_LISTEN"),
    local(
        "restapi.connect_address",
        Kind::ConnectAddress { port: None },
        "Address at which other members and `tamadactl` reach this REST API.",
    )
    .required()
    .default("restapi.listen")
    .env("PATRONI_RESTAPI_CONNECT_ADDRESS"),
    local("restapi.auth", Kind::Secret, "`username:password`; `restapi.authentication` overrides it."),
    local(
        "restapi.authentication",
        Kind::Section,
        "Basic authentication for requests that change something. Needs both keys.",
    ),
    local("restapi.authentication.username", Kind::Text, "User name.").required().env("PATRONI_RESTAPI_USERNAME"),
    local("restapi.authentication.password", Kind::Secret, "Password.").required().env("PATRONI_RESTAPI_PASSWORD"),
    local("restapi.certfile", Kind::Text, "Server certificate file. Enables HTTPS.").env("PATRONI_RESTAPI_CERTFILE"),
    local("restapi.keyfile", Kind::Text, "Private key of the certificate, unless it is in the same file.")
        .env("PATRONI_RESTAPI_KEYFILE"),
    local("restapi.keyfile_password", Kind::Secret, "Password of the private key.")
        .env("PATRONI_RESTAPI_KEYFILE_PASSWORD"),
    local("restapi.cafile", Kind::Text, "CA certificates that verify client certificates.")
        .env("PATRONI_RESTAPI_CAFILE"),
    local("restapi.ciphers", Kind::Text, "Allowed cipher suites, as an OpenSSL cipher list.")
        .env("PATRONI_RESTAPI_CIPHERS"),
    local(
        "restapi.verify_client",
        Kind::Choice(&["none", "optional", "required"], Case::Exact),
        "Which requests need a client certificate. `optional`: those that change something. `required`: all.",
    )
    .default("none")
    .env("PATRONI_RESTAPI_VERIFY_CLIENT"),
    local(
        "restapi.allowlist",
        Kind::Texts,
        "Hosts and networks that may send requests that change something. Empty: all, unless \
         `allowlist_include_members` is set.",
    )
    .default("[]")
    .env("PATRONI_RESTAPI_ALLOWLIST"),
    local("restapi.allowlist_include_members", Kind::Bool, "Add the members' addresses to the allowlist.")
        .default("false")
        .env("PATRONI_RESTAPI_ALLOWLIST_INCLUDE_MEMBERS"),
    local("restapi.http_extra_headers", Kind::Map, "Headers added to every response.")
        .default("{}")
        .env("PATRONI_RESTAPI_HTTP_EXTRA_HEADERS"),
    local("restapi.https_extra_headers", Kind::Map, "Headers added to every response when HTTPS is enabled.")
        .default("{}")
        .env("PATRONI_RESTAPI_HTTPS_EXTRA_HEADERS"),
    REQUEST_QUEUE_SIZE = local(
        "restapi.request_queue_size",
        Kind::Integer(Range::from(0).to(4096).typed()),
        "Backlog of the listening socket.",
    )
    .restart()
    .default("5")
    .env("PATRONI_RESTAPI_REQUEST_QUEUE_SIZE"),
    local(
        "restapi.server_tokens",
        Kind::Choice(&["minimal", "productonly", "original"], Case::Any),
        "The `Server` header: `Patroni/<version>` (minimal), `Patroni` (productonly) or `Tamada/<version>` \
         (original).",
    )
    .default("original")
    .env("PATRONI_RESTAPI_SERVER_TOKENS"),
];

pub(super) const BOOTSTRAP: &[Row] = &[
    local(
        "bootstrap",
        Kind::Section,
        "How a new cluster is created. Without this section the member only joins an existing cluster.",
    )
    .bootstrap(),
    local("bootstrap.dcs", Kind::Section, "Initial dynamic configuration of a new cluster.").required().bootstrap(),
    local("bootstrap.initdb", Kind::Options, "Options of initdb.").bootstrap(),
    local("bootstrap.method", Kind::Text, "`initdb`, or the name of a custom method's section.")
        .bootstrap()
        .default("initdb"),
    local("bootstrap.pg_hba", Kind::Texts, "Lines appended to the new pg_hba.conf, unless `postgresql.pg_hba` is set.")
        .bootstrap(),
    local(
        "bootstrap.post_bootstrap",
        Kind::Scalar,
        "Command that runs once after bootstrap, with a connection string as its last argument.",
    )
    .bootstrap(),
    local("bootstrap.post_init", Kind::Scalar, "Old name of `post_bootstrap`.").bootstrap(),
    local("bootstrap.users", Kind::Anything, "No longer supported; create users in `post_bootstrap`.").ignored(),
    local(
        "bootstrap.<method>",
        Kind::Section,
        "A custom bootstrap method. Keys not listed here are passed to the command as `--key=value`.",
    )
    .bootstrap(),
    local("bootstrap.<method>.command", Kind::Scalar, "Command that creates the data directory, with its arguments.")
        .bootstrap(),
    local(
        "bootstrap.<method>.keep_data",
        Kind::Truthy,
        "If the DCS has no cluster, run the command over existing data, once. Nothing is removed after a failure.",
    )
    .bootstrap()
    .default("false"),
    local("bootstrap.<method>.no_params", Kind::Truthy, "Do not add `--scope` and `--datadir`.")
        .bootstrap()
        .default("false"),
    local(
        "bootstrap.<method>.keep_existing_recovery_conf",
        Kind::Truthy,
        "Keep the recovery settings that the command wrote.",
    )
    .bootstrap()
    .default("false"),
    local("bootstrap.<method>.recovery_conf", Kind::Map, "Recovery settings for the first start.").bootstrap(),
];

pub(super) const CITUS: &[Row] = &[
    local("citus", Kind::Section, "Citus clusters. Not supported.").restart(),
    local("citus.database", Kind::Text, "Not supported.").required().restart().env("PATRONI_CITUS_DATABASE"),
    local("citus.group", Kind::Integer(Range::from(0).typed()), "Not supported.")
        .required()
        .restart()
        .env("PATRONI_CITUS_GROUP"),
];

table![
    BACKUP,
    local("backup", Kind::Section, "The backup tool behind `tamadactl backups` and `tamadactl pitr`."),
    local("backup.pgbackrest", Kind::Section, "pgBackRest, which runs as the agent's user."),
    local("backup.pgbackrest.stanza", Kind::Text, "The stanza of this cluster.").required(),
    PGBACKREST_PROGRAM = local("backup.pgbackrest.program", Kind::Text, "Its path, or a name to look for in `PATH`.")
        .default("pgbackrest"),
    local("backup.pgbackrest.config", Kind::Text, "pgBackRest's configuration file, if it is not the default one."),
    local(
        "backup.pgbackrest.repo",
        Kind::Integer(Range::from(1).typed()),
        "The number of the repository to list and to restore from; by default the first.",
    ),
];

table![
    GUARD,
    local(
        "guard",
        Kind::Section,
        "The guard: a second process that stops the primary when its lease ends and the agent is frozen or dead.",
    ),
    GUARD_MODE = local(
        "guard.mode",
        Kind::WatchdogMode,
        "`automatic`: use a guard if it can be started. `required`: never become leader without one.",
    )
    .default("automatic")
    .env("PATRONI_GUARD_MODE"),
];

table![
    WATCHDOG,
    local(
        "watchdog",
        Kind::Section,
        "The kernel watchdog, which resets the host if the leader's agent stops sending keepalives.",
    ),
    WATCHDOG_MODE = local(
        "watchdog.mode",
        Kind::WatchdogMode,
        "`automatic`: use the device if it is available. `required`: never become leader without it.",
    )
    .default("automatic"),
    WATCHDOG_DEVICE = local("watchdog.device", Kind::Text, "Path of the watchdog device.").default("/dev/watchdog"),
    SAFETY_MARGIN = local(
        "watchdog.safety_margin",
        Kind::Integer(Range::from(-1).typed()),
        "Seconds by which the watchdog's timeout is shorter than `ttl`; -1: the largest margin. The timeout never \
         ends before a leader without the DCS would demote.",
    )
    .default("5"),
    local(
        "watchdog.driver",
        Kind::Choice(&["default", "testing"], Case::Any),
        "`testing` writes to a named pipe instead of a device.",
    )
    .default("default"),
];

pub(super) const TAGS: &[Row] = &[
    local("tags", Kind::Section, "Properties of this member, published in its member key. Custom tags are allowed."),
    local("tags.nofailover", Kind::TagBool, "Never promote this member.").at_most_one_of("nofailover").default("false"),
    local(
        "tags.failover_priority",
        Kind::TagPriority,
        "Among replicas with the same WAL position, the one with the highest priority is promoted. 0 means \
         `nofailover`.",
    )
    .at_most_one_of("nofailover")
    .default("1"),
    local("tags.clonefrom", Kind::TagBool, "Prefer this member as the source of base backups for new replicas.")
        .default("false"),
    local(
        "tags.noloadbalance",
        Kind::TagBool,
        "`/replica` and the other replica health checks return 503, so that load balancers skip this member.",
    )
    .default("false"),
    local(
        "tags.replicatefrom",
        Kind::Text,
        "Name of the member to stream from instead of the leader (cascading replication).",
    ),
    local("tags.nosync", Kind::TagBool, "Never make this member a synchronous standby.")
        .at_most_one_of("nosync")
        .default("false"),
    local(
        "tags.sync_priority",
        Kind::TagPriority,
        "A member with a higher priority is preferred as synchronous standby. 0 means `nosync`.",
    )
    .at_most_one_of("nosync")
    .default("1"),
    local("tags.nostream", Kind::TagBool, "Do not use streaming replication; get WAL through `restore_command` only.")
        .default("false"),
];
