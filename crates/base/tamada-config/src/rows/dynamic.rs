//! The parameters of the dynamic configuration, which is stored in the DCS and shared by all members.
//!
//! The paths are those in `/config`. In a configuration file they are under `bootstrap.dcs`.

use tamada_model::{CrossSite, Settings};

use super::{Case, DefaultValue, Kind, Range, Row, Timer, dynamic, table};

const fn at_least(min: i64) -> Kind {
    Kind::Integer(Range::from(min))
}

/// A PostgreSQL parameter that is equal on all members.
const fn shared(path: &'static str, range: Range, help: &'static str) -> Row {
    Row { default: DefaultValue::Controlled, ..dynamic(path, Kind::Integer(range), help).postgres_restart() }
}

const TIMEOUT: Kind = Kind::Integer(Range::from(0).unit("s"));

pub(super) const ROWS: &[Row] = table![
    /// Time within which a lost primary is replaced. The leader lock expires after `ttl` minus 1 s, but is not
    /// shortened below 4 s.
    dynamic("ttl", Kind::Seconds(Timer::Ttl)).default_of(|| Settings::default().ttl.as_secs().to_string()),
    /// Longest time between two HA cycles. A change in the DCS or in PostgreSQL starts a cycle at once.
    dynamic("loop_wait", Kind::Seconds(Timer::LoopWait))
        .default_of(|| Settings::default().loop_wait.as_secs().to_string()),
    /// Timeout of a request to the DCS or PostgreSQL. If `loop_wait + 2*retry_timeout` exceeds `ttl`, `loop_wait` is
    /// shortened, then this.
    dynamic("retry_timeout", Kind::Seconds(Timer::RetryTimeout))
        .default_of(|| Settings::default().retry_timeout.as_secs().to_string()),
    /// Bytes of WAL that a replica may be behind the leader's last published position and still be promoted
    /// automatically.
    dynamic("maximum_lag_on_failover", at_least(0))
        .default_of(|| Settings::default().maximum_lag_on_failover.to_string()),
    /// Bytes of WAL that a synchronous standby may be behind the most advanced replica before it is replaced; 0 or -1:
    /// no limit.
    dynamic("maximum_lag_on_syncnode", at_least(-1))
        .default_of(|| Settings::default().maximum_lag_on_syncnode.to_string()),
    /// Number of entries kept in `/history`; 0: all.
    dynamic("max_timelines_history", Kind::Integer(Range::ANY))
        .default_of(|| Settings::default().max_timelines_history.to_string()),
    /// Clone a replica again if that loses no commit: it is only too far behind, or a failed pg_rewind has ruined its
    /// data. After a missed upgrade or a timeline ID collision, its data is set aside first.
    dynamic("auto_reinitialize", Kind::Bool).default("false"),
    /// Do not promote a replica whose timeline is older than the cluster's.
    dynamic("check_timeline", Kind::Truthy).default("false"),
    /// Time that a crashed primary has to restart before a failover; 0: fail over at once if a replica can be promoted.
    dynamic("primary_start_timeout", TIMEOUT)
        .default_of(|| Settings::default().primary_start_timeout.as_secs().to_string()),
    /// Old name of `primary_start_timeout`.
    dynamic("master_start_timeout", TIMEOUT),
    /// In synchronous mode, time to wait for PostgreSQL to stop before it is killed; 0: no limit.
    dynamic("primary_stop_timeout", TIMEOUT)
        .default_of(|| Settings::default().primary_stop_timeout.as_secs().to_string()),
    /// Old name of `primary_stop_timeout`.
    dynamic("master_stop_timeout", TIMEOUT),
    /// Time without progress of a disk or of PostgreSQL after which the leader hands over, if a replica can be
    /// promoted. The default is 30 or `ttl`, whichever is longer; 0: a stall is only reported.
    dynamic("primary_stall_timeout", Kind::Integer(Range::LIMIT)),
    /// Seconds that replicas delay the leader race while they still receive WAL, so that a primary that lost only the
    /// DCS can take the lock again. If it is not 0, they wait at least `loop_wait`.
    dynamic("primary_race_backoff", Kind::Integer(Range::ANY))
        .default_of(|| Settings::default().primary_race_backoff.as_secs().to_string()),
    /// Manage `synchronous_standby_names` and promote only synchronous standbys: `on` names them, `quorum` uses quorum
    /// commit.
    dynamic("synchronous_mode", Kind::SynchronousMode).default("off"),
    /// Block commits while no synchronous standby is available, instead of falling back to asynchronous replication.
    dynamic("synchronous_mode_strict", Kind::Bool).default("false"),
    /// Number of standbys that must acknowledge a commit.
    dynamic("synchronous_node_count", at_least(1))
        .default_of(|| Settings::default().synchronous_node_count.to_string()),
    /// The [sites](../setups/sites.md) from which synchronous standbys are chosen, relative to the primary's.
    dynamic("synchronous_cross_site", Kind::Choice(&CrossSite::NAMES, Case::Any)).default("any"),
    /// The member that wins a leader race unless another has more WAL.
    dynamic("preferred_leader", Kind::Text),
    /// Switch over to `preferred_leader` once it has been healthy for this long; 0: never.
    dynamic("switchback_after", TIMEOUT).default("0"),
    /// For each site, the names or hosts of the DCS voters in it that are not on a member's host. Used by `doctor`.
    dynamic("voter_sites", Kind::Map).default("{}"),
    /// In a synchronous mode, replace a primary whose host is silent in about a second, without waiting for `ttl`. Needs
    /// the embedded store or etcd v3.
    dynamic("fast_failover", Kind::Bool).default("false"),
    /// Keep the primary running while the DCS is unreachable, if all members acknowledge it. With `quorum` and quorum
    /// commit, enough members to prevent an election suffice.
    dynamic("failsafe_mode", Kind::FailsafeMode).default("false"),
    /// Maintenance mode: no automatic failover. Set by `tamadactl pause`.
    dynamic("pause", Kind::Truthy).default("false"),
    /// The cluster is a [copy](../operate/disaster-recovery.md#staging-copies) without background workers. A change needs a restart of PostgreSQL.
    dynamic("isolated", Kind::Bool).default("false"),
    /// The parameters that keep subscriptions and jobs [from running after a restore](restores.md#work-that-waits). The
    /// leader sets it, and `tamadactl start-jobs` removes it.
    dynamic("on_hold", Kind::Text),
    /// In a synchronous mode, set `synchronous_commit = on` on each subscription that would
    /// [confirm rows](slots.md#the-cluster-as-a-subscriber) before a standby has them.
    dynamic("synchronous_subscriptions", Kind::Bool).default("true"),
    /// The leader's record of each subscription, by OID. Remove an entry to accept its `subscription-gap`.
    dynamic("subscriptions", Kind::Map).default("{}"),
    /// Why no member takes a virtual IP. The leader sets it if the cluster [may have been
    /// replaced](../operate/virtual-ip.md#after-a-long-outage), and you remove it.
    dynamic("vip_withheld", Kind::Text),
    /// Only health checks, metrics and the routes for routers can be [read](rest-api.md#who-may-read) without the REST
    /// API's password or a client certificate.
    dynamic("private_api", Kind::Bool).default("false"),
    /// The [PgBouncers of application hosts](pgbouncer.md), as `name: host:port`. Set by `tamadactl pooler`.
    dynamic("poolers", Kind::Map).default("{}"),
    /// Time for which a member's replication slot is kept after its member key has expired.
    dynamic("member_slots_ttl", Kind::Integer(Range::from(0).unit("s")))
        .default_of(|| Settings::default().member_slots_ttl.as_secs().to_string()),
    /// Give up a slot that retains more WAL than this percentage of the member's disk, unless `max_slot_wal_keep_size` is
    /// set; 0: never. `tamada init` sets 25 for a new cluster.
    dynamic("max_slot_wal_keep_percent", Kind::Integer(Range::from(0).to(100))).default("0"),
    /// Permanent replication slots by name, each with `type`, `database`, `plugin` or `cluster_type`.
    dynamic("slots", Kind::Map).default("{}"),
    /// Old name of `slots`.
    dynamic("permanent_slots", Kind::Map),
    /// Old name of `slots`.
    dynamic("permanent_replication_slots", Kind::Map),
    /// Slots that are never dropped. A slot must match all of `name`, `type`, `database` and `plugin` that an entry
    /// has.
    dynamic("ignore_slots", Kind::Maps).default("[]"),
    /// In a synchronous mode on PostgreSQL 17.7, 18.1 or later, make the consumers of permanent and failover slots wait for
    /// the synchronous standbys. `tamada init` turns it on.
    dynamic("manage_synchronized_standby_slots", Kind::Bool).default("false"),
    /// Makes this a standby cluster, which replicates from another cluster. Needs `host`, `port` or `restore_command`.
    dynamic("standby_cluster", Kind::Section),
    /// Host of the remote primary, or several hosts separated by commas.
    dynamic("standby_cluster.host", Kind::Text).one_of("remote"),
    /// Port of the remote primary.
    dynamic("standby_cluster.port", Kind::Integer(Range::ANY.to(65535).typed())).one_of("remote"),
    /// Command that fetches WAL from the archive.
    dynamic("standby_cluster.restore_command", Kind::Text).one_of("remote"),
    /// Replication slot to use on the remote primary.
    dynamic("standby_cluster.primary_slot_name", Kind::Text),
    /// Methods to create a member, tried in order. Replaces `postgresql.create_replica_methods`.
    dynamic("standby_cluster.create_replica_methods", Kind::Names).default("[basebackup]"),
    /// PostgreSQL's `archive_cleanup_command`.
    dynamic("standby_cluster.archive_cleanup_command", Kind::Text),
    /// PostgreSQL's `recovery_min_apply_delay` for the standby leader.
    dynamic("standby_cluster.recovery_min_apply_delay", Kind::Text),
    /// Manage replication slots for members, and the permanent `slots`.
    dynamic("postgresql.use_slots", Kind::Bool).default_of(|| Settings::default().use_slots.to_string()),
    /// Equal on all members. A value below 25 is ignored.
    shared("postgresql.parameters.max_connections", Range::from(1).to(262_143)),
    /// Equal on all members. A value below 32 is ignored.
    shared("postgresql.parameters.max_locks_per_transaction", Range::from(10).to(2_147_483_647)),
    /// Equal on all members.
    shared("postgresql.parameters.max_prepared_transactions", Range::from(0).to(262_143)),
    /// Equal on all members. A value below 4 is ignored.
    shared("postgresql.parameters.max_replication_slots", Range::from(0).to(262_143)),
    /// Equal on all members. A value below 3 is ignored.
    shared("postgresql.parameters.max_wal_senders", Range::from(0).to(262_143)),
    /// Equal on all members. A value below 2 is ignored.
    shared("postgresql.parameters.max_worker_processes", Range::from(0).to(262_143)),
];
