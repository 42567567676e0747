//! The local parameters, except for the DCS and `postgresql` sections.

use tamada_model::{LogConfig, Settings, WatchdogConfig};

use super::{Case, Kind, Range, Row, both, dynamic, local, table};

const LEVELS: Kind = Kind::Choice(&["DEBUG", "INFO", "WARN", "WARNING", "ERROR", "FATAL", "CRITICAL"], Case::Exact);
const THREADS: Kind = Kind::Integer(Range::from(5).typed());
const ANY_INTEGER: Kind = Kind::Integer(Range::ANY.typed());

pub(super) const ROOT: &[Row] = table![
    /// Name of this member; unique in its cluster.
    local("name", Kind::Text).required().restart().env("PATRONI_NAME"),
    /// Name of the cluster. Also sets PostgreSQL's `cluster_name`.
    local("scope", Kind::Text).required().restart().env("PATRONI_SCOPE"),
    /// Prefix of the keys in the DCS: `/<namespace>/<scope>/`.
    local("namespace", Kind::Scalar).restart().default("service").env("PATRONI_NAMESPACE"),
    /// The data centre or availability zone of this member or router; see [Sites](../setups/sites.md).
    local("site", Kind::Text).env("PATRONI_SITE"),
    /// Accepted for compatibility; there is no thread pool.
    local("thread_pool_size", THREADS).ignored().default("5").env("PATRONI_THREAD_POOL_SIZE"),
    /// Accepted for compatibility; there is no thread pool.
    local("thread_stack_size", Kind::Integer(Range::from(65536).unit("B").typed().multiple_of(65536)))
        .ignored()
        .default("524288")
        .env("PATRONI_THREAD_STACK_SIZE"),
];

pub(super) const LOG: &[Row] = table![
    /// Destination, level and format of the agent's log.
    local("log", Kind::Section),
    /// Lines of text, or one JSON object per line.
    local("log.type", Kind::Choice(&["plain", "json"], Case::Exact)).default("plain").env("PATRONI_LOG_TYPE"),
    /// Lowest level that is logged.
    local("log.level", LEVELS)
        .default_of(|| format!("{:?}", LogConfig::default().level).to_uppercase())
        .env("PATRONI_LOG_LEVEL"),
    /// Accepted for compatibility; the log has no tracebacks.
    local("log.traceback_level", Kind::Choice(&["DEBUG", "ERROR"], Case::Any))
        .ignored()
        .default("ERROR")
        .env("PATRONI_LOG_TRACEBACK_LEVEL"),
    /// Python-style format of a line. For `json`, also a list of fields, each `field` or `{field: new_name}`.
    local("log.format", Kind::LogFormat).default_of(|| LogConfig::default().format).env("PATRONI_LOG_FORMAT"),
    /// `strftime` format of `asctime`.
    local("log.dateformat", Kind::Text).default("%Y-%m-%d %H:%M:%S,mmm").env("PATRONI_LOG_DATEFORMAT"),
    /// Fields added to every JSON line.
    local("log.static_fields", Kind::Map).default("{}").env("PATRONI_LOG_STATIC_FIELDS"),
    /// Number of records that may wait to be written. Further records are dropped and counted.
    local("log.max_queue_size", ANY_INTEGER)
        .default_of(|| LogConfig::default().max_queue_size.to_string())
        .env("PATRONI_LOG_MAX_QUEUE_SIZE"),
    /// Directory of `patroni.log`. Without it the log goes to standard error.
    local("log.dir", Kind::Text).env("PATRONI_LOG_DIR"),
    /// Number of rotated log files to keep.
    local("log.file_num", ANY_INTEGER)
        .default_of(|| LogConfig::default().file_num.to_string())
        .env("PATRONI_LOG_FILE_NUM"),
    /// Size in bytes at which the log file is rotated.
    local("log.file_size", ANY_INTEGER)
        .default_of(|| LogConfig::default().file_size.to_string())
        .env("PATRONI_LOG_FILE_SIZE"),
    /// Permissions of the log files, such as `0640`.
    local("log.mode", Kind::Integer(Range::from(0).to(0o777).typed())).default("0666 & ~umask").env("PATRONI_LOG_MODE"),
    /// Levels by logger name, such as `{patroni.dcs: DEBUG}`.
    local("log.loggers", Kind::Map).default("{}").env("PATRONI_LOG_LOGGERS"),
    /// At level INFO, omit a status line, such as `no action`, that repeats the previous line.
    local("log.deduplicate_heartbeat_logs", Kind::Bool).default("false").env("PATRONI_LOG_DEDUPLICATE_HEARTBEAT_LOGS"),
];

pub(super) const CTL: &[Row] = table![
    /// How `tamadactl` and the agent connect to the members' REST API.
    local("ctl", Kind::Section),
    /// `tamadactl` does not verify the server's certificate. With `ctl.certfile` it still verifies the chain, but not
    /// the host name. Agents always connect this way.
    local("ctl.insecure", Kind::Bool).default("false").env("PATRONI_CTL_INSECURE"),
    /// CA certificates that verify the REST API's certificate.
    local("ctl.cacert", Kind::Text).default("restapi.cafile").env("PATRONI_CTL_CACERT"),
    /// Client certificate file.
    local("ctl.certfile", Kind::Text).env("PATRONI_CTL_CERTFILE"),
    /// Private key of the client certificate, unless it is in the same file.
    local("ctl.keyfile", Kind::Text).env("PATRONI_CTL_KEYFILE"),
    /// Password of the private key.
    local("ctl.keyfile_password", Kind::Secret).env("PATRONI_CTL_KEYFILE_PASSWORD"),
    /// `username:password`; `ctl.authentication` overrides it.
    local("ctl.auth", Kind::Secret),
    /// Credentials that are sent to the REST API. Needs both keys.
    local("ctl.authentication", Kind::Section).default("restapi.authentication"),
    /// User name.
    local("ctl.authentication.username", Kind::Scalar).env("PATRONI_CTL_USERNAME"),
    /// Password.
    local("ctl.authentication.password", Kind::Secret).env("PATRONI_CTL_PASSWORD"),
];

pub(super) const RESTAPI: &[Row] = table![
    /// The REST API of this member.
    local("restapi", Kind::Section).required(),
    /// Accepted for compatibility; there is no thread pool.
    local("restapi.thread_pool_size", THREADS).ignored().default("5").env("PATRONI_RESTAPI_THREAD_POOL_SIZE"),
    /// Address to listen on. An empty host or `*` means all interfaces.
    local("restapi.listen", Kind::Listen { many: false }).required().env("PATRONI_RESTAPI_LISTEN"),
    /// Address at which other members and `tamadactl` reach this REST API.
    local("restapi.connect_address", Kind::ConnectAddress { port: None })
        .required()
        .default("restapi.listen")
        .env("PATRONI_RESTAPI_CONNECT_ADDRESS"),
    /// `username:password`; `restapi.authentication` overrides it.
    local("restapi.auth", Kind::Secret),
    /// Basic authentication for requests that change something. Needs both keys.
    local("restapi.authentication", Kind::Section),
    /// User name.
    local("restapi.authentication.username", Kind::Text).required().env("PATRONI_RESTAPI_USERNAME"),
    /// Password.
    local("restapi.authentication.password", Kind::Secret).required().env("PATRONI_RESTAPI_PASSWORD"),
    /// Server certificate file. Enables HTTPS.
    local("restapi.certfile", Kind::Text).env("PATRONI_RESTAPI_CERTFILE"),
    /// Private key of the certificate, unless it is in the same file.
    local("restapi.keyfile", Kind::Text).env("PATRONI_RESTAPI_KEYFILE"),
    /// Password of the private key.
    local("restapi.keyfile_password", Kind::Secret).env("PATRONI_RESTAPI_KEYFILE_PASSWORD"),
    /// CA certificates that verify client certificates.
    local("restapi.cafile", Kind::Text).env("PATRONI_RESTAPI_CAFILE"),
    /// Allowed cipher suites, as an OpenSSL cipher list.
    local("restapi.ciphers", Kind::Text).env("PATRONI_RESTAPI_CIPHERS"),
    /// Which requests need a client certificate. `optional`: those that change something. `required`: all.
    local("restapi.verify_client", Kind::Choice(&["none", "optional", "required"], Case::Exact))
        .default("none")
        .env("PATRONI_RESTAPI_VERIFY_CLIENT"),
    /// Hosts and networks that may send requests that change something. Empty: all, unless `allowlist_include_members`
    /// is set.
    local("restapi.allowlist", Kind::Texts).default("[]").env("PATRONI_RESTAPI_ALLOWLIST"),
    /// Add the members' addresses to the allowlist.
    local("restapi.allowlist_include_members", Kind::Bool)
        .default("false")
        .env("PATRONI_RESTAPI_ALLOWLIST_INCLUDE_MEMBERS"),
    /// Headers added to every response.
    local("restapi.http_extra_headers", Kind::Map).default("{}").env("PATRONI_RESTAPI_HTTP_EXTRA_HEADERS"),
    /// Headers added to every response when HTTPS is enabled.
    local("restapi.https_extra_headers", Kind::Map).default("{}").env("PATRONI_RESTAPI_HTTPS_EXTRA_HEADERS"),
    /// Accepted for compatibility; a client has 10 s for its handshake and first request, and holds no thread.
    local("restapi.handshake_timeout", Kind::Integer(Range::from(1).typed())).ignored().env("PATRONI_RESTAPI_HANDSHAKE_TIMEOUT"),
    /// Accepted for compatibility, like `handshake_timeout`.
    local("restapi.request_timeout", Kind::Integer(Range::from(1).typed())).ignored().env("PATRONI_RESTAPI_REQUEST_TIMEOUT"),
    /// Backlog of the listening socket. A value below 128 is raised.
    local("restapi.request_queue_size", Kind::Integer(Range::from(0).to(4096).typed()))
        .restart()
        .default("5")
        .env("PATRONI_RESTAPI_REQUEST_QUEUE_SIZE"),
    /// The `Server` header: `Patroni/<version>` (minimal), `Patroni` (productonly) or `Tamada/<version>` (original).
    local("restapi.server_tokens", Kind::Choice(&["minimal", "productonly", "original"], Case::Any))
        .default("original")
        .env("PATRONI_RESTAPI_SERVER_TOKENS"),
];

pub(super) const BOOTSTRAP: &[Row] = table![
    /// How a new cluster is created. Without this section the member only joins an existing cluster.
    local("bootstrap", Kind::Section).bootstrap(),
    /// Initial dynamic configuration of a new cluster.
    local("bootstrap.dcs", Kind::Section).required().bootstrap(),
    /// Options of initdb.
    local("bootstrap.initdb", Kind::Options).bootstrap(),
    /// Major version of a new cluster, if `postgresql.bin_dir` has `{major}`; unset: the newest tested one on the host.
    local("bootstrap.major_version", Kind::Integer(Range::from(13).to(99))).bootstrap(),
    /// `initdb`, or the name of a custom method's section.
    local("bootstrap.method", Kind::Text).bootstrap().default("initdb"),
    /// Lines appended to the new pg_hba.conf, unless `postgresql.pg_hba` is set.
    local("bootstrap.pg_hba", Kind::Texts).bootstrap(),
    /// Command that runs once after bootstrap, with a connection string as its last argument.
    local("bootstrap.post_bootstrap", Kind::Scalar).bootstrap(),
    /// Old name of `post_bootstrap`.
    local("bootstrap.post_init", Kind::Scalar).bootstrap(),
    /// No longer supported; create users in `post_bootstrap`.
    local("bootstrap.users", Kind::Anything).ignored(),
    /// A custom bootstrap method. Keys not listed here are passed to the command as `--key=value`.
    local("bootstrap.<method>", Kind::Section).bootstrap(),
    /// Command that creates the data directory, with its arguments.
    local("bootstrap.<method>.command", Kind::Scalar).bootstrap(),
    /// If the DCS has no cluster, run the command over existing data, once. Nothing is removed after a failure.
    local("bootstrap.<method>.keep_data", Kind::Truthy).bootstrap().default("false"),
    /// Do not add `--scope` and `--datadir`.
    local("bootstrap.<method>.no_params", Kind::Truthy).bootstrap().default("false"),
    /// Keep the recovery settings that the command wrote.
    local("bootstrap.<method>.keep_existing_recovery_conf", Kind::Truthy).bootstrap().default("false"),
    /// Recovery settings for the first start.
    local("bootstrap.<method>.recovery_conf", Kind::Map).bootstrap(),
    /// Instead of `command`: restore the data and the settings from this [repository](../operate/disaster-recovery.md).
    /// The other keys are then `stanza`, `target_time`, `timeline`, and `copy` for a [drill](../operate/disaster-recovery.md#staging-copies).
    local("bootstrap.<method>.url", Kind::Scalar).bootstrap(),
];

pub(super) const CITUS: &[Row] = table![
    /// Makes the member part of a Citus formation. All groups have the same `scope`.
    local("citus", Kind::Section).restart(),
    /// The database with the extension, the same in all groups. The primary creates both.
    local("citus.database", Kind::Text).required().restart().env("PATRONI_CITUS_DATABASE"),
    /// The member's group: 0 for the coordinator, any other number for a worker.
    local("citus.group", Kind::Integer(Range::from(0).typed())).required().restart().env("PATRONI_CITUS_GROUP"),
];

pub(super) const BACKUP: &[Row] = table![
    /// The backup tool behind `tamadactl backups` and `tamadactl pitr`.
    both("backup", Kind::Section),
    /// When the agents take and verify backups, in UTC.
    dynamic("backup.schedule", Kind::Section),
    /// When to take a full backup, for example `0 2 * * sun`.
    dynamic("backup.schedule.full", Kind::Cron).default("off"),
    /// When to take a differential backup, which has the changes since the last full one.
    dynamic("backup.schedule.diff", Kind::Cron).default("off"),
    /// When to take an incremental backup, which has the changes since the last one of any type.
    dynamic("backup.schedule.incr", Kind::Cron).default("off"),
    /// When to restore the latest backup into a temporary copy, and check it.
    dynamic("backup.schedule.verify", Kind::Cron).default("off"),
    /// `/DIR` or `s3://BUCKET/PATH?region=NAME`. Each agent writes a pgBackRest configuration for it, and archives to it.
    dynamic("backup.repository", Kind::Text),
    /// Whether the [passphrase](backups.md#encryption) applies to `backup.repository`. `tamadactl backups setup` sets it.
    dynamic("backup.encrypted", Kind::Bool).default("true"),
    /// How many backups `backup.repository` keeps.
    dynamic("backup.retention", Kind::Section),
    /// Full backups, with the WAL and the backups that depend on them.
    dynamic("backup.retention.full", Kind::Integer(Range::from(1).to(9_999_999).typed())).default("2"),
    /// Differential backups; by default all that have their full backup.
    dynamic("backup.retention.diff", Kind::Integer(Range::from(1).to(9_999_999).typed())),
    /// The access key for `backup.repository`, unless `tamadactl backups setup` has stored one.
    local("backup.s3_key", Kind::Secret),
    /// Its secret. Without any keys, pgBackRest uses the host's instance role.
    local("backup.s3_key_secret", Kind::Secret),
    /// Its session token, if the key is a temporary one.
    local("backup.s3_token", Kind::Secret),
    /// pgBackRest, which runs as the agent's user.
    both("backup.pgbackrest", Kind::Section),
    /// The stanza of this cluster; without one, the section has no effect.
    both("backup.pgbackrest.stanza", Kind::Text),
    /// Its path, or a name to look for in `PATH`.
    local("backup.pgbackrest.program", Kind::Text).default("pgbackrest"),
    /// pgBackRest's configuration file, if it is not the default one.
    local("backup.pgbackrest.config", Kind::Text),
    /// More options for the configuration file that the agent writes, such as `process-max`.
    local("backup.pgbackrest.options", Kind::SecretMap),
    /// The number of the repository to list and to restore from; by default the first.
    both("backup.pgbackrest.repo", Kind::Integer(Range::from(1).typed())),
];

pub(super) const GUARD: &[Row] = table![
    /// The guard: a second process that stops the primary when its lease ends and the agent is frozen or dead.
    local("guard", Kind::Section),
    /// `automatic`: use a guard if it can be started. `required`: never become leader without one.
    local("guard.mode", Kind::WatchdogMode)
        .default_of(|| format!("{:?}", Settings::default().guard).to_lowercase())
        .env("PATRONI_GUARD_MODE"),
];

pub(super) const WATCHDOG: &[Row] = table![
    /// The kernel watchdog, which resets the host if the leader's agent stops sending keepalives.
    local("watchdog", Kind::Section),
    /// `automatic`: use the device if it is available. `required`: never become leader without it.
    local("watchdog.mode", Kind::WatchdogMode)
        .default_of(|| format!("{:?}", WatchdogConfig::default().mode).to_lowercase()),
    /// Path of the watchdog device.
    local("watchdog.device", Kind::Text).default_of(|| WatchdogConfig::default().device.display().to_string()),
    /// Seconds by which the watchdog's timeout is shorter than `ttl`; -1: the largest margin. The timeout never ends
    /// before a leader without the DCS would demote.
    local("watchdog.safety_margin", Kind::Integer(Range::from(-1).typed()))
        .default_of(|| WatchdogConfig::default().safety_margin_seconds.map_or(-1, i64::from).to_string()),
    /// `testing` writes to a named pipe instead of a device.
    local("watchdog.driver", Kind::Choice(&["default", "testing"], Case::Any)).default("default"),
];

pub(super) const TAGS: &[Row] = table![
    /// Properties of this member, published in its member key. Custom tags are allowed.
    local("tags", Kind::Section),
    /// Never promote this member.
    local("tags.nofailover", Kind::TagBool).at_most_one_of("nofailover").default("false"),
    /// Among replicas with the same WAL position, the one with the highest priority is promoted. 0 means `nofailover`.
    local("tags.failover_priority", Kind::TagPriority).at_most_one_of("nofailover").default("1"),
    /// Prefer this member as the source of base backups for new replicas.
    local("tags.clonefrom", Kind::TagBool).default("false"),
    /// `/replica` and the other replica health checks return 503, so that load balancers skip this member.
    local("tags.noloadbalance", Kind::TagBool).default("false"),
    /// Name of the member to stream from instead of the leader (cascading replication).
    local("tags.replicatefrom", Kind::Text),
    /// Never make this member a synchronous standby.
    local("tags.nosync", Kind::TagBool).at_most_one_of("nosync").default("false"),
    /// A member with a higher priority is preferred as synchronous standby. 0 means `nosync`.
    local("tags.sync_priority", Kind::TagPriority).at_most_one_of("nosync").default("1"),
    /// Do not use streaming replication; get WAL through `restore_command` only.
    local("tags.nostream", Kind::TagBool).default("false"),
];
