//! The parameters of the `postgresql` section.

use super::{Kind, Range, Row, both, local, table};

const SECONDS: Kind = Kind::Integer(Range::from(0));

pub(super) const ADDRESSES: &[Row] = &[
    both("postgresql", Kind::Section, "Settings of this member's PostgreSQL.").required(),
    local("postgresql.listen", Kind::Listen { many: true }, "Sets PostgreSQL's `listen_addresses` and `port`.")
        .required()
        .postgres_restart()
        .env("PATRONI_POSTGRESQL_LISTEN"),
    local(
        "postgresql.connect_address",
        Kind::ConnectAddress { port: Some(5432) },
        "Address at which other members and clients reach this PostgreSQL.",
    )
    .required()
    .default("postgresql.listen")
    .env("PATRONI_POSTGRESQL_CONNECT_ADDRESS"),
    local(
        "postgresql.proxy_address",
        Kind::ConnectAddress { port: Some(5432) },
        "Address of a connection pooler in front of this PostgreSQL. Only published, as `proxy_url` in the member \
         key.",
    )
    .env("PATRONI_POSTGRESQL_PROXY_ADDRESS"),
];

table![
    ROWS,
    local("postgresql.data_dir", Kind::DataDir, "Data directory.")
        .required()
        .restart()
        .env("PATRONI_POSTGRESQL_DATA_DIR"),
    local("postgresql.config_dir", Kind::Scalar, "Directory of the configuration files.")
        .restart()
        .default("postgresql.data_dir")
        .env("PATRONI_POSTGRESQL_CONFIG_DIR"),
    local(
        "postgresql.pgpass",
        Kind::Scalar,
        "Password file that the agent writes for PostgreSQL and its programs. An existing file is overwritten.",
    )
    .restart()
    .default("~/pgpass")
    .env("PATRONI_POSTGRESQL_PGPASS"),
    both("postgresql.bin_name", Kind::Section, "Alternative names of PostgreSQL's programs.").restart(),
    both("postgresql.bin_name.pg_ctl", Kind::Binary, "Name of pg_ctl.").restart().env("PATRONI_POSTGRESQL_BIN_PG_CTL"),
    both("postgresql.bin_name.initdb", Kind::Binary, "Name of initdb.").restart().env("PATRONI_POSTGRESQL_BIN_INITDB"),
    both("postgresql.bin_name.pg_controldata", Kind::Binary, "Name of pg_controldata.")
        .restart()
        .env("PATRONI_POSTGRESQL_BIN_PG_CONTROLDATA"),
    both("postgresql.bin_name.pg_basebackup", Kind::Binary, "Name of pg_basebackup.")
        .restart()
        .env("PATRONI_POSTGRESQL_BIN_PG_BASEBACKUP"),
    both("postgresql.bin_name.postgres", Kind::Binary, "Name of postgres.")
        .restart()
        .env("PATRONI_POSTGRESQL_BIN_POSTGRES"),
    both("postgresql.bin_name.pg_isready", Kind::Binary, "Accepted for compatibility; pg_isready is not run.")
        .ignored()
        .env("PATRONI_POSTGRESQL_BIN_PG_ISREADY"),
    both("postgresql.bin_name.pg_rewind", Kind::Binary, "Name of pg_rewind.")
        .restart()
        .env("PATRONI_POSTGRESQL_BIN_PG_REWIND"),
    both("postgresql.bin_dir", Kind::BinDir, "Directory of PostgreSQL's programs; empty: search `PATH`.")
        .restart()
        .env("PATRONI_POSTGRESQL_BIN_DIR"),
    both("postgresql.custom_conf", Kind::Scalar, "Configuration file to include instead of `postgresql.base.conf`."),
    CONFIG_BASE_NAME =
        both("postgresql.config_base_name", Kind::Scalar, "Name of the configuration file without `.conf`.")
            .restart()
            .default("postgresql"),
    DATABASE = both("postgresql.database", Kind::Scalar, "Database that the agent connects to.").default("postgres"),
    both("postgresql.krbsrvname", Kind::Scalar, "libpq's `krbsrvname` for replication connections."),
    both(
        "postgresql.parameters",
        Kind::Map,
        "PostgreSQL parameters. Those that must be equal on all members can only be set in the dynamic configuration.",
    ),
    local("postgresql.parameters.unix_socket_directories", Kind::Text, "Directories of PostgreSQL's Unix sockets.")
        .postgres_restart(),
    both("postgresql.parameters_primary", Kind::Map, "Overrides of `parameters` on a primary."),
    both("postgresql.parameters_replica", Kind::Map, "Overrides of `parameters` on a replica."),
    both("postgresql.parameters_standby_leader", Kind::Map, "Overrides of `parameters` on a standby leader."),
    both("postgresql.pg_hba", Kind::Texts, "Lines of pg_hba.conf. If unset, the file is not changed."),
    both("postgresql.pg_hba_primary", Kind::Texts, "Replaces `pg_hba` on a primary."),
    both("postgresql.pg_hba_replica", Kind::Texts, "Replaces `pg_hba` on a replica."),
    both("postgresql.pg_hba_standby_leader", Kind::Texts, "Replaces `pg_hba` on a standby leader."),
    both("postgresql.pg_ident", Kind::Texts, "Lines of pg_ident.conf. If unset, the file is not changed."),
    both("postgresql.pg_ident_primary", Kind::Texts, "Replaces `pg_ident` on a primary."),
    both("postgresql.pg_ident_replica", Kind::Texts, "Replaces `pg_ident` on a replica."),
    both("postgresql.pg_ident_standby_leader", Kind::Texts, "Replaces `pg_ident` on a standby leader."),
    both(
        "postgresql.recovery_conf",
        Kind::Map,
        "Additional recovery settings of a replica, such as `restore_command`.",
    ),
    both(
        "postgresql.create_replica_methods",
        Kind::Names,
        "Methods to create a replica, tried in order: `basebackup`, or the name of a custom method's section.",
    )
    .default("[basebackup]"),
    both("postgresql.create_replica_method", Kind::Names, "Old name of `create_replica_methods`."),
    both("postgresql.basebackup", Kind::Options, "Options of pg_basebackup."),
    both(
        "postgresql.callbacks",
        Kind::Section,
        "Commands that run after events. Their arguments are the event, the role and the scope.",
    ),
    both("postgresql.callbacks.on_start", Kind::Scalar, "After PostgreSQL has started."),
    both("postgresql.callbacks.on_stop", Kind::Scalar, "After PostgreSQL has stopped."),
    both("postgresql.callbacks.on_restart", Kind::Scalar, "After PostgreSQL has restarted."),
    both("postgresql.callbacks.on_reload", Kind::Scalar, "After PostgreSQL has reloaded its configuration."),
    both("postgresql.callbacks.on_role_change", Kind::Scalar, "After the role has changed."),
    both(
        "postgresql.pre_promote",
        Kind::Scalar,
        "Command that runs before a promotion. If it fails, the member releases the leader lock and is not promoted.",
    ),
    both(
        "postgresql.before_stop",
        Kind::Scalar,
        "Command that runs before PostgreSQL is stopped. Its exit code is only logged.",
    ),
    PG_CTL_TIMEOUT = both(
        "postgresql.pg_ctl_timeout",
        SECONDS,
        "Seconds to wait for PostgreSQL to start, when no other timeout applies.",
    )
    .default("60"),
    PROGRESS_TIMEOUT = both(
        "postgresql.progress_timeout",
        Kind::Integer(Range::LIMIT),
        "Seconds that a tool, script or hook may go without [progress](deadlines.md) before it is terminated; \
         0: no limit.",
    )
    .default("60"),
    both(
        "postgresql.use_pg_rewind",
        Kind::Bool,
        "Run pg_rewind on a member that has diverged from the leader. Needs `wal_log_hints` or data checksums.",
    )
    .default("false"),
    both("postgresql.rewind", Kind::Options, "Options of pg_rewind."),
    both(
        "postgresql.remove_data_directory_on_rewind_failure",
        Kind::Truthy,
        "Delete the data directory and reinitialize the member if pg_rewind fails.",
    )
    .default("false"),
    both(
        "postgresql.remove_data_directory_on_diverged_timelines",
        Kind::Truthy,
        "Delete the data directory and reinitialize a diverged member if pg_rewind cannot be used or fails.",
    )
    .default("false"),
    both(
        "postgresql.use_unix_socket",
        Kind::Truthy,
        "The agent connects to the local PostgreSQL through its Unix socket.",
    )
    .default("false"),
    both(
        "postgresql.use_unix_socket_repl",
        Kind::Truthy,
        "The agent's replication connections to the local PostgreSQL use its Unix socket.",
    )
    .default("false"),
    both(
        "postgresql.<method>",
        Kind::Section,
        "A custom method to create a replica. Its keys are passed to the command as `--key=value`.",
    ),
    both("postgresql.<method>.command", Kind::Scalar, "Command that creates the replica, with its arguments.")
        .default("<method>"),
    both(
        "postgresql.<method>.keep_data",
        Kind::Truthy,
        "Do not empty the data directory before the command runs or after it fails.",
    )
    .default("false"),
    both(
        "postgresql.<method>.no_params",
        Kind::Truthy,
        "Do not add `--scope`, `--role`, `--datadir` and `--connstring`.",
    )
    .default("false"),
    both(
        "postgresql.<method>.no_leader",
        Kind::Truthy,
        "The method works without a running leader or replica, for example from a backup.",
    )
    .default("false"),
    both("postgresql.<method>.no_master", Kind::Truthy, "Old name of `no_leader`. It is never passed to the command."),
];

macro_rules! user {
    ($user:literal, $env:literal, $help:literal, $($refine:ident),*) => {
        [
            local(concat!("postgresql.authentication.", $user), Kind::Section, $help)$(.$refine())*,
            user!(key $user, $env, "username", "USERNAME", Kind::Text, "User name.").required(),
            user!(key $user, $env, "password", "PASSWORD", Kind::Secret, "Password."),
            user!(key $user, $env, "sslmode", "SSLMODE", Kind::Scalar, "libpq's `sslmode`."),
            user!(key $user, $env, "sslcert", "SSLCERT", Kind::Scalar, "Client certificate file."),
            user!(key $user, $env, "sslkey", "SSLKEY", Kind::Scalar, "Private key file."),
            user!(key $user, $env, "sslpassword", "SSLPASSWORD", Kind::Secret, "Password of the key (PostgreSQL 13+)."),
            user!(key $user, $env, "sslrootcert", "SSLROOTCERT", Kind::Scalar, "CA file, or `system`."),
            user!(key $user, $env, "sslcrl", "SSLCRL", Kind::Scalar, "Certificate revocation list."),
            user!(key $user, $env, "sslcrldir", "SSLCRLDIR", Kind::Scalar, "Directory of CRLs (PostgreSQL 14+)."),
            user!(key $user, $env, "gssencmode", "GSSENCMODE", Kind::Scalar, "`disable` or `prefer` (PostgreSQL 12+)."),
            user!(key $user, $env, "channel_binding", "CHANNEL_BINDING", Kind::Scalar, "As in libpq (PostgreSQL 13+)."),
            user!(key $user, $env, "sslnegotiation", "SSLNEGOTIATION", Kind::Scalar, "As in libpq (PostgreSQL 17+)."),
        ]
    };
    (key $user:literal, $env:literal, $key:literal, $suffix:literal, $kind:expr, $help:literal) => {
        local(concat!("postgresql.authentication.", $user, ".", $key), $kind, $help)
            .env(concat!("PATRONI_", $env, "_", $suffix))
    };
}

pub(super) const AUTHENTICATION: [&[Row]; 4] = [
    &[local("postgresql.authentication", Kind::Section, "The PostgreSQL users that the agent logs in as.").required()],
    &user!("replication", "REPLICATION", "The user for streaming replication and base backups.", required),
    &user!("superuser", "SUPERUSER", "The superuser, with which the agent manages PostgreSQL.", required),
    &user!("rewind", "REWIND", "The user for pg_rewind. If unset, the superuser is used.",),
];
