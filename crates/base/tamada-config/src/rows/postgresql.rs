//! The parameters of the `postgresql` section.

use super::{Kind, POSTGRES_PORT, Range, Row, both, local, table};

const SECONDS: Kind = Kind::Integer(Range::from(0));

pub(super) const CONNECTIONS: &[Row] = table![
    /// Settings of this member's PostgreSQL.
    both("postgresql", Kind::Section).required(),
    /// Sets PostgreSQL's `listen_addresses` and `port`.
    local("postgresql.listen", Kind::Listen { many: true })
        .required()
        .postgres_restart()
        .env("PATRONI_POSTGRESQL_LISTEN"),
    /// Address at which other members and clients reach this PostgreSQL.
    local("postgresql.connect_address", Kind::ConnectAddress { port: Some(POSTGRES_PORT) })
        .required()
        .default("postgresql.listen")
        .env("PATRONI_POSTGRESQL_CONNECT_ADDRESS"),
    /// Address of a connection pooler in front of this PostgreSQL. Only published, as `proxy_url` in the member key.
    local("postgresql.proxy_address", Kind::ConnectAddress { port: Some(POSTGRES_PORT) })
        .env("PATRONI_POSTGRESQL_PROXY_ADDRESS"),
    /// The PostgreSQL users that the agent logs in as.
    local("postgresql.authentication", Kind::Section).required(),
];

pub(super) const ROWS: &[Row] = table![
    /// Data directory.
    local("postgresql.data_dir", Kind::DataDir).required().restart().env("PATRONI_POSTGRESQL_DATA_DIR"),
    /// Directory of the configuration files.
    local("postgresql.config_dir", Kind::Scalar)
        .restart()
        .default("postgresql.data_dir")
        .env("PATRONI_POSTGRESQL_CONFIG_DIR"),
    /// Password file that the agent writes for PostgreSQL and its programs. An existing file is overwritten.
    local("postgresql.pgpass", Kind::Scalar).restart().default("~/pgpass").env("PATRONI_POSTGRESQL_PGPASS"),
    /// File for [PostgreSQL's log](files.md#postgresqls-log), outside the data directory. Without it, PostgreSQL writes
    /// to the agent's standard error.
    local("postgresql.log_file", Kind::Text).postgres_restart(),
    /// Size of `postgresql.log_file` and its rotated copies together.
    both("postgresql.log_max_size", Kind::Integer(Range::from(1 << 20).unit("B"))).default("200MB"),
    /// Alternative names of PostgreSQL's programs.
    both("postgresql.bin_name", Kind::Section).restart(),
    /// Name of pg_ctl.
    both("postgresql.bin_name.pg_ctl", Kind::Binary).restart().env("PATRONI_POSTGRESQL_BIN_PG_CTL"),
    /// Name of initdb.
    both("postgresql.bin_name.initdb", Kind::Binary).restart().env("PATRONI_POSTGRESQL_BIN_INITDB"),
    /// Name of pg_controldata.
    both("postgresql.bin_name.pg_controldata", Kind::Binary).restart().env("PATRONI_POSTGRESQL_BIN_PG_CONTROLDATA"),
    /// Name of pg_basebackup.
    both("postgresql.bin_name.pg_basebackup", Kind::Binary).restart().env("PATRONI_POSTGRESQL_BIN_PG_BASEBACKUP"),
    /// Name of postgres.
    both("postgresql.bin_name.postgres", Kind::Binary).restart().env("PATRONI_POSTGRESQL_BIN_POSTGRES"),
    /// Accepted for compatibility; pg_isready is not run.
    both("postgresql.bin_name.pg_isready", Kind::Binary).ignored().env("PATRONI_POSTGRESQL_BIN_PG_ISREADY"),
    /// Name of pg_rewind.
    both("postgresql.bin_name.pg_rewind", Kind::Binary).restart().env("PATRONI_POSTGRESQL_BIN_PG_REWIND"),
    /// Directory of PostgreSQL's programs; empty: search `PATH`. `{major}` stands for the data's major version.
    both("postgresql.bin_dir", Kind::BinDir).restart().env("PATRONI_POSTGRESQL_BIN_DIR"),
    /// Configuration file to include instead of `postgresql.base.conf`.
    both("postgresql.custom_conf", Kind::Scalar),
    /// Name of the configuration file without `.conf`.
    both("postgresql.config_base_name", Kind::Scalar).restart().default("postgresql"),
    /// Database that the agent connects to.
    both("postgresql.database", Kind::Scalar).default("postgres"),
    /// libpq's `krbsrvname` for replication connections.
    both("postgresql.krbsrvname", Kind::Scalar),
    /// PostgreSQL parameters. Those that must be equal on all members can only be set in the dynamic configuration.
    both("postgresql.parameters", Kind::Map),
    /// Directories of PostgreSQL's Unix sockets.
    local("postgresql.parameters.unix_socket_directories", Kind::Text).postgres_restart(),
    /// This host's values for the parameters that `parameters` leaves out, here and in the dynamic configuration.
    local("postgresql.default_parameters", Kind::Map),
    /// Overrides of `parameters` on a primary.
    both("postgresql.parameters_primary", Kind::Map),
    /// Overrides of `parameters` on a replica.
    both("postgresql.parameters_replica", Kind::Map),
    /// Overrides of `parameters` on a standby leader.
    both("postgresql.parameters_standby_leader", Kind::Map),
    /// Lines of pg_hba.conf; the address `{members}` stands for each member, and `{subnets}` for this member's subnets.
    /// If unset, the file is not changed.
    both("postgresql.pg_hba", Kind::Texts),
    /// Replaces `pg_hba` on a primary.
    both("postgresql.pg_hba_primary", Kind::Texts),
    /// Replaces `pg_hba` on a replica.
    both("postgresql.pg_hba_replica", Kind::Texts),
    /// Replaces `pg_hba` on a standby leader.
    both("postgresql.pg_hba_standby_leader", Kind::Texts),
    /// Lines of pg_ident.conf. If unset, the file is not changed.
    both("postgresql.pg_ident", Kind::Texts),
    /// Replaces `pg_ident` on a primary.
    both("postgresql.pg_ident_primary", Kind::Texts),
    /// Replaces `pg_ident` on a replica.
    both("postgresql.pg_ident_replica", Kind::Texts),
    /// Replaces `pg_ident` on a standby leader.
    both("postgresql.pg_ident_standby_leader", Kind::Texts),
    /// Accepted for compatibility; the agent does not write PostgreSQL 19's `pg_hosts.conf`.
    both("postgresql.pg_hosts", Kind::Texts).ignored(),
    /// Additional recovery settings of a replica, such as `restore_command`.
    both("postgresql.recovery_conf", Kind::Map),
    /// Methods to create a replica, tried in order: `basebackup`, or the name of a custom method's section.
    both("postgresql.create_replica_methods", Kind::Names).default("[basebackup]"),
    /// Old name of `create_replica_methods`.
    both("postgresql.create_replica_method", Kind::Names),
    /// Options of pg_basebackup.
    both("postgresql.basebackup", Kind::Options),
    /// Commands that run after events. Their arguments are the event, the role and the scope.
    both("postgresql.callbacks", Kind::Section),
    /// After PostgreSQL has started.
    both("postgresql.callbacks.on_start", Kind::Scalar),
    /// After PostgreSQL has stopped.
    both("postgresql.callbacks.on_stop", Kind::Scalar),
    /// After PostgreSQL has restarted.
    both("postgresql.callbacks.on_restart", Kind::Scalar),
    /// After PostgreSQL has reloaded its configuration.
    both("postgresql.callbacks.on_reload", Kind::Scalar),
    /// After the role has changed.
    both("postgresql.callbacks.on_role_change", Kind::Scalar),
    /// Command that runs before a promotion. If it fails, the member releases the leader lock and is not promoted.
    both("postgresql.pre_promote", Kind::Scalar),
    /// Command that runs before PostgreSQL is stopped. Its exit code is only logged.
    both("postgresql.before_stop", Kind::Scalar),
    /// Seconds to wait for PostgreSQL to start, when no other timeout applies.
    both("postgresql.pg_ctl_timeout", SECONDS).default("60"),
    /// Seconds that a tool, script or hook may go without [progress](deadlines.md) before it is terminated; 0: no
    /// limit.
    both("postgresql.progress_timeout", Kind::Integer(Range::LIMIT)).default("60"),
    /// Run pg_rewind on a member that has diverged from the leader. Needs `wal_log_hints` or data checksums.
    both("postgresql.use_pg_rewind", Kind::Bool).default("false"),
    /// Options of pg_rewind.
    both("postgresql.rewind", Kind::Options),
    /// Delete the data directory and reinitialize the member if pg_rewind fails.
    both("postgresql.remove_data_directory_on_rewind_failure", Kind::Truthy).default("false"),
    /// Delete the data directory and reinitialize a diverged member if pg_rewind cannot be used or fails.
    both("postgresql.remove_data_directory_on_diverged_timelines", Kind::Truthy).default("false"),
    /// The agent connects to the local PostgreSQL through its Unix socket.
    both("postgresql.use_unix_socket", Kind::Truthy).default("false"),
    /// The agent's replication connections to the local PostgreSQL use its Unix socket.
    both("postgresql.use_unix_socket_repl", Kind::Truthy).default("false"),
    /// A custom method to create a replica. Its keys are passed to the command as `--key=value`.
    both("postgresql.<method>", Kind::Section),
    /// Command that creates the replica, with its arguments.
    both("postgresql.<method>.command", Kind::Scalar).default("<method>"),
    /// Do not empty the data directory before the command runs or after it fails.
    both("postgresql.<method>.keep_data", Kind::Truthy).default("false"),
    /// Do not add `--scope`, `--role`, `--datadir` and `--connstring`.
    both("postgresql.<method>.no_params", Kind::Truthy).default("false"),
    /// The method works without a running leader or replica, for example from a backup.
    both("postgresql.<method>.no_leader", Kind::Truthy).default("false"),
    /// Old name of `no_leader`. It is never passed to the command.
    both("postgresql.<method>.no_master", Kind::Truthy),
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
            user!(key $user, $env, "sslpassword", "SSLPASSWORD", Kind::Secret, "Password of the key."),
            user!(key $user, $env, "sslrootcert", "SSLROOTCERT", Kind::Scalar, "CA file, or `system`."),
            user!(key $user, $env, "sslcrl", "SSLCRL", Kind::Scalar, "Certificate revocation list."),
            user!(key $user, $env, "sslcrldir", "SSLCRLDIR", Kind::Scalar, "Directory of CRLs (PostgreSQL 14+)."),
            user!(key $user, $env, "gssencmode", "GSSENCMODE", Kind::Scalar, "`disable` or `prefer`."),
            user!(key $user, $env, "channel_binding", "CHANNEL_BINDING", Kind::Scalar, "As in libpq."),
            user!(key $user, $env, "sslnegotiation", "SSLNEGOTIATION", Kind::Scalar, "As in libpq (PostgreSQL 17+)."),
        ]
    };
    (key $user:literal, $env:literal, $key:literal, $suffix:literal, $kind:expr, $help:literal) => {
        local(concat!("postgresql.authentication.", $user, ".", $key), $kind, $help)
            .env(concat!("PATRONI_", $env, "_", $suffix))
    };
}

pub(super) const REPLICATION: &[Row] =
    &user!("replication", "REPLICATION", "The user for streaming replication and base backups.", required);
pub(super) const SUPERUSER: &[Row] =
    &user!("superuser", "SUPERUSER", "The superuser, with which the agent manages PostgreSQL.", required);
pub(super) const REWIND: &[Row] =
    &user!("rewind", "REWIND", "The user for pg_rewind. If unset, the superuser is used.",);
