//! The parameters of the dynamic configuration, which is stored in the DCS and shared by all members.
//!
//! The paths are those in `/config`. In a configuration file they are under `bootstrap.dcs`.

use super::{Kind, Range, Row, Timer, dynamic, table};

const fn at_least(min: i64) -> Kind {
    Kind::Integer(Range::from(min))
}

const TIMEOUT: Kind = Kind::Integer(Range::from(0).unit("s"));

table![
    ROWS,
    TTL = dynamic(
        "ttl",
        Kind::Seconds(Timer::Ttl),
        "Time within which a lost primary is replaced. The leader lock expires after `ttl` minus 1 s, but is not \
         shortened below 4 s.",
    )
    .default("30"),
    LOOP_WAIT = dynamic(
        "loop_wait",
        Kind::Seconds(Timer::LoopWait),
        "Longest time between two HA cycles. A change in the DCS or in PostgreSQL starts a cycle at once.",
    )
    .default("10"),
    RETRY_TIMEOUT = dynamic(
        "retry_timeout",
        Kind::Seconds(Timer::RetryTimeout),
        "Timeout of a request to the DCS or PostgreSQL. If `loop_wait + 2*retry_timeout` exceeds `ttl`, `loop_wait` \
         is shortened, then this.",
    )
    .default("10"),
    MAXIMUM_LAG_ON_FAILOVER = dynamic(
        "maximum_lag_on_failover",
        at_least(0),
        "Bytes of WAL that a replica may be behind the leader's last published position and still be promoted \
         automatically.",
    )
    .default("1048576"),
    MAXIMUM_LAG_ON_SYNCNODE = dynamic(
        "maximum_lag_on_syncnode",
        at_least(-1),
        "Bytes of WAL that a synchronous standby may be behind the most advanced replica before it is replaced; 0 \
         or -1: no limit.",
    )
    .default("-1"),
    MAX_TIMELINES_HISTORY =
        dynamic("max_timelines_history", Kind::Integer(Range::ANY), "Number of entries kept in `/history`; 0: all.")
            .default("0"),
    dynamic(
        "auto_reinitialize",
        Kind::Bool,
        "Clone a replica again if that loses no commit: it is only too far behind, or a failed pg_rewind has ruined \
         its data.",
    )
    .default("false"),
    dynamic("check_timeline", Kind::Truthy, "Do not promote a replica whose timeline is older than the cluster's.")
        .default("false"),
    PRIMARY_START_TIMEOUT = dynamic(
        "primary_start_timeout",
        TIMEOUT,
        "Time that a crashed primary has to restart before a failover; 0: fail over at once if a replica can be \
         promoted.",
    )
    .default("300"),
    dynamic("master_start_timeout", TIMEOUT, "Old name of `primary_start_timeout`."),
    PRIMARY_STOP_TIMEOUT = dynamic(
        "primary_stop_timeout",
        TIMEOUT,
        "In synchronous mode, time to wait for PostgreSQL to stop before it is killed; 0: no limit.",
    )
    .default("0"),
    dynamic("master_stop_timeout", TIMEOUT, "Old name of `primary_stop_timeout`."),
    dynamic(
        "primary_stall_timeout",
        Kind::Integer(Range::LIMIT),
        "Time without progress of a disk or of PostgreSQL after which the leader hands over, if a replica can be \
         promoted. The default is 30 or `ttl`, whichever is longer; 0: a stall is only reported.",
    ),
    PRIMARY_RACE_BACKOFF = dynamic(
        "primary_race_backoff",
        Kind::Integer(Range::ANY),
        "Seconds that replicas delay the leader race while they still receive WAL, so that a primary that lost only \
         the DCS can take the lock again. If it is not 0, they wait at least `loop_wait`.",
    )
    .default("0"),
    dynamic(
        "synchronous_mode",
        Kind::SynchronousMode,
        "Manage `synchronous_standby_names` and promote only synchronous standbys: `on` names them, `quorum` uses \
         quorum commit.",
    )
    .default("off"),
    dynamic(
        "synchronous_mode_strict",
        Kind::Bool,
        "Block commits while no synchronous standby is available, instead of falling back to asynchronous \
         replication.",
    )
    .default("false"),
    SYNCHRONOUS_NODE_COUNT =
        dynamic("synchronous_node_count", at_least(1), "Number of standbys that must acknowledge a commit.")
            .default("1"),
    dynamic(
        "failsafe_mode",
        Kind::FailsafeMode,
        "Keep the primary running while the DCS is unreachable, if all members acknowledge it. With `quorum` and \
         quorum commit, enough members to prevent an election suffice.",
    )
    .default("false"),
    dynamic("pause", Kind::Truthy, "Maintenance mode: no automatic failover. Set by `tamadactl pause`.")
        .default("false"),
    MEMBER_SLOTS_TTL = dynamic(
        "member_slots_ttl",
        Kind::Integer(Range::from(0).unit("s")),
        "Time for which a member's replication slot is kept after its member key has expired.",
    )
    .default("1800"),
    dynamic(
        "slots",
        Kind::Map,
        "Permanent replication slots by name, each with `type`, `database`, `plugin` or `cluster_type`.",
    )
    .default("{}"),
    dynamic("permanent_slots", Kind::Map, "Old name of `slots`."),
    dynamic("permanent_replication_slots", Kind::Map, "Old name of `slots`."),
    dynamic(
        "ignore_slots",
        Kind::Maps,
        "Slots that are never dropped. A slot must match all of `name`, `type`, `database` and `plugin` that an \
         entry has.",
    )
    .default("[]"),
    dynamic(
        "standby_cluster",
        Kind::Section,
        "Makes this a standby cluster, which replicates from another cluster. Needs `host`, `port` or \
         `restore_command`.",
    ),
    dynamic("standby_cluster.host", Kind::Text, "Host of the remote primary, or several hosts separated by commas.")
        .one_of("remote"),
    dynamic("standby_cluster.port", Kind::Integer(Range::ANY.to(65535).typed()), "Port of the remote primary.")
        .one_of("remote"),
    dynamic("standby_cluster.restore_command", Kind::Text, "Command that fetches WAL from the archive.")
        .one_of("remote"),
    dynamic("standby_cluster.primary_slot_name", Kind::Text, "Replication slot to use on the remote primary."),
    dynamic(
        "standby_cluster.create_replica_methods",
        Kind::Names,
        "Methods to create a member, tried in order. Replaces `postgresql.create_replica_methods`.",
    )
    .default("[basebackup]"),
    dynamic("standby_cluster.archive_cleanup_command", Kind::Text, "PostgreSQL's `archive_cleanup_command`."),
    dynamic(
        "standby_cluster.recovery_min_apply_delay",
        Kind::Text,
        "PostgreSQL's `recovery_min_apply_delay` for the standby leader.",
    ),
    USE_SLOTS =
        dynamic("postgresql.use_slots", Kind::Bool, "Manage replication slots for members, and the permanent `slots`.")
            .default("true"),
    dynamic(
        "postgresql.parameters.max_connections",
        Kind::Integer(Range::from(1).to(262_143)),
        "Equal on all members. A value below 25 is ignored.",
    )
    .postgres_restart()
    .default("100"),
    dynamic(
        "postgresql.parameters.max_locks_per_transaction",
        Kind::Integer(Range::from(10).to(2_147_483_647)),
        "Equal on all members. A value below 32 is ignored.",
    )
    .postgres_restart()
    .default("64"),
    dynamic(
        "postgresql.parameters.max_prepared_transactions",
        Kind::Integer(Range::from(0).to(262_143)),
        "Equal on all members.",
    )
    .postgres_restart()
    .default("0"),
    dynamic(
        "postgresql.parameters.max_replication_slots",
        Kind::Integer(Range::from(0).to(262_143)),
        "Equal on all members. A value below 4 is ignored.",
    )
    .postgres_restart()
    .default("10"),
    dynamic(
        "postgresql.parameters.max_wal_senders",
        Kind::Integer(Range::from(0).to(262_143)),
        "Equal on all members. A value below 3 is ignored.",
    )
    .postgres_restart()
    .default("10"),
    dynamic(
        "postgresql.parameters.max_worker_processes",
        Kind::Integer(Range::from(0).to(262_143)),
        "Equal on all members. A value below 2 is ignored.",
    )
    .postgres_restart()
    .default("8"),
];
