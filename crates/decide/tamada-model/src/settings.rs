//! Validated settings. `tamada-config` builds them from files, the environment and the `/config` key; no other crate
//! validates them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::{CrossSite, DcsTimeouts, Document, MemberName, RemoteMember, Secret, Site, Tags, WalBytes};

/// Every agent keeps the dynamic configuration in this file of the data directory, and starts from it.
pub const DYNAMIC_FILE: &str = "patroni.dynamic.json";

/// This member's identity. Tags, site and addresses follow a reload; the rest is fixed for the life of the process.
#[derive(Clone, PartialEq, Debug)]
pub struct Me {
    pub name: MemberName,
    pub scope: String,
    /// The Citus group, for the commands in hints.
    pub group: Option<i64>,
    /// As configured, unfiltered.
    pub tags: Tags,
    pub site: Option<Site>,
    pub conn_url: String,
    pub api_url: String,
    pub proxy_url: Option<String>,
    /// The configuration has a `bootstrap` section, so this member may create a cluster.
    pub may_bootstrap: bool,
    /// A configured replica method works without a running member.
    pub has_leaderless_method: bool,
    /// The configuration has a `backup` section.
    pub has_backups: bool,
    /// The agent runs a voter of the embedded store, which its exit would stop.
    pub is_voter: bool,
}

impl Me {
    pub fn ctl(&self) -> crate::Ctl<'_> {
        crate::Ctl::new(&self.scope, self.group)
    }
}

/// The settings that decisions depend on, from the dynamic and the local configuration.
#[derive(Clone, PartialEq, Debug)]
pub struct Settings {
    /// How long a cluster may be without a primary when a host is lost. The lock lasts up to a second less.
    pub ttl: Duration,
    pub loop_wait: Duration,
    pub retry_timeout: Duration,
    pub maximum_lag_on_failover: WalBytes,
    pub maximum_lag_on_syncnode: i64,
    pub primary_start_timeout: Duration,
    /// Zero: none.
    pub primary_stop_timeout: Duration,
    /// Zero: a stalled leader keeps the lock.
    pub primary_stall_timeout: Duration,
    pub primary_race_backoff: Duration,
    pub check_timeline: bool,
    /// Zero: unlimited.
    pub max_timelines_history: usize,
    pub pause: bool,
    pub synchronous_mode: SynchronousMode,
    pub synchronous_mode_strict: bool,
    pub synchronous_node_count: u32,
    pub synchronous_cross_site: CrossSite,
    pub preferred_leader: Option<MemberName>,
    /// Zero: no automatic switchback.
    pub switchback_after: Duration,
    /// The name or host of a DCS voter → its site.
    pub voter_sites: BTreeMap<String, Site>,
    pub failsafe_mode: FailsafeMode,
    /// The setting is on, and the DCS supports a takeover of the lock.
    pub fast_failover: bool,
    /// The setting is on, and so are a synchronous mode and `use_slots`.
    pub manage_synchronized_standby_slots: bool,
    pub member_slots_ttl: Duration,
    /// 0: no limit is derived.
    pub max_slot_wal_keep_percent: u64,
    pub standby_cluster: Option<RemoteMember>,
    pub use_slots: bool,
    pub use_pg_rewind: bool,
    pub remove_data_directory_on_rewind_failure: bool,
    pub remove_data_directory_on_diverged_timelines: bool,
    /// Replace a replica's unusable data if that loses no commit.
    pub auto_reinitialize: bool,
    /// Permanent slots by name.
    pub permanent_slots: BTreeMap<String, PermanentSlot>,
    pub ignore_slots: Vec<Document>,
    /// A local setting: whether this member may lead without a guard.
    pub guard: GuardMode,
}

impl Settings {
    /// How long the leader lock lasts without a renewal.
    ///
    /// This is one second less than `ttl`, so that a failover fits into `ttl`: etcd needs up to 0.5 s to notice the
    /// expiry, and the leader race and the promotion follow. The lock is not shortened below 4 s, because it must
    /// outlast an election within the DCS.
    pub fn lock_ttl(&self) -> Duration {
        self.ttl.saturating_sub(Duration::from_secs(1)).max(self.ttl.min(Duration::from_secs(4)))
    }

    /// The preferred leader, if the automatic switchback is on.
    pub fn switchback_target(&self) -> Option<&MemberName> {
        self.preferred_leader.as_ref().filter(|_| !self.switchback_after.is_zero())
    }

    pub fn dcs_timeouts(&self) -> DcsTimeouts {
        DcsTimeouts { ttl: self.ttl, lock_ttl: self.lock_ttl(), retry_timeout: self.retry_timeout }
    }
}

/// How long a member waits for another member's `GET /patroni` in a leader race or a switchover.
pub fn peer_timeout(ttl: Duration) -> Duration {
    (ttl / 10).clamp(Duration::from_millis(300), Duration::from_secs(2))
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            ttl: Duration::from_secs(30),
            loop_wait: Duration::from_secs(10),
            retry_timeout: Duration::from_secs(10),
            maximum_lag_on_failover: WalBytes::new(1_048_576),
            maximum_lag_on_syncnode: -1,
            primary_start_timeout: Duration::from_secs(300),
            primary_stop_timeout: Duration::ZERO,
            primary_stall_timeout: Duration::from_secs(30),
            primary_race_backoff: Duration::ZERO,
            check_timeline: false,
            max_timelines_history: 0,
            pause: false,
            synchronous_mode: SynchronousMode::Off,
            synchronous_mode_strict: false,
            synchronous_node_count: 1,
            synchronous_cross_site: CrossSite::Any,
            preferred_leader: None,
            switchback_after: Duration::ZERO,
            voter_sites: BTreeMap::new(),
            failsafe_mode: FailsafeMode::Off,
            fast_failover: false,
            manage_synchronized_standby_slots: false,
            max_slot_wal_keep_percent: 0,
            member_slots_ttl: Duration::from_secs(1800),
            standby_cluster: None,
            use_slots: true,
            use_pg_rewind: false,
            remove_data_directory_on_rewind_failure: false,
            remove_data_directory_on_diverged_timelines: false,
            auto_reinitialize: false,
            permanent_slots: BTreeMap::new(),
            ignore_slots: Vec::new(),
            guard: GuardMode::Automatic,
        }
    }
}

/// Whether a second process stops PostgreSQL when the lease ends and the agent is dead or frozen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum GuardMode {
    Off,
    /// Use a guard if one can be started.
    #[default]
    Automatic,
    /// A member without a guard does not become the leader.
    Required,
}

/// Whether a primary continues while the DCS is unreachable, and which members must acknowledge that.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum FailsafeMode {
    #[default]
    Off,
    /// All other members.
    All,
    /// With quorum commit, enough members that the rest cannot elect a leader; otherwise all.
    Quorum,
}

impl FailsafeMode {
    pub fn is_on(self) -> bool {
        self != FailsafeMode::Off
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SynchronousMode {
    #[default]
    Off,
    On,
    Quorum,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PermanentSlot {
    Physical { cluster_type: Option<String> },
    Logical { database: String, plugin: String },
}

/// How this member's PostgreSQL is run: the `postgresql` and `bootstrap` sections, with local values overriding dynamic
/// ones.
#[derive(Clone, PartialEq, Debug)]
pub struct PostgresConfig {
    pub name: MemberName,
    pub scope: String,
    pub listen_addresses: String,
    pub port: u16,
    /// Published host and port.
    pub connect_address: (String, u16),
    pub data_dir: PathBuf,
    pub config_dir: PathBuf,
    pub config_base_name: String,
    pub custom_conf: Option<PathBuf>,
    /// Empty: search `PATH`.
    /// It may contain `{major}`: see [`crate::bin_dir`].
    pub bin_dir: PathBuf,
    /// The `bin_name` section: tool → executable name.
    pub bin_names: BTreeMap<String, String>,
    pub pgpass: PathBuf,
    /// `None`: the server inherits the agent's standard output and error.
    pub log_file: Option<PathBuf>,
    pub log_max_bytes: u64,
    pub database: String,
    pub krbsrvname: Option<String>,
    pub superuser: Credentials,
    pub replication: Credentials,
    pub rewind: Option<Credentials>,
    pub use_unix_socket: bool,
    pub use_unix_socket_repl: bool,
    pub use_slots: bool,
    pub manage_synchronized_standby_slots: bool,
    pub max_slot_wal_keep_percent: u64,
    pub use_pg_rewind: bool,
    /// The wanted parameters, as configured. Local values override dynamic ones, except for parameters that must be
    /// equal on all members.
    pub parameters: Document,
    /// The lower-case names of the `parameters` that have their value from `postgresql.default_parameters`.
    pub defaulted_parameters: Vec<String>,
    /// Overlays by role class: `primary`, `replica`, `standby_leader`.
    pub role_parameters: BTreeMap<String, Document>,
    pub pg_hba: Option<Vec<String>>,
    pub role_pg_hba: BTreeMap<String, Vec<String>>,
    pub pg_ident: Option<Vec<String>>,
    pub role_pg_ident: BTreeMap<String, Vec<String>>,
    pub recovery_conf: Document,
    pub is_standby_cluster: bool,
    /// The cluster is a copy in which no background worker may start.
    pub is_isolated: bool,
    pub hold: crate::hold::Hold,
    /// A standby cluster's `restore_command` and `archive_cleanup_command`, for members that follow another member.
    pub source_archive: BTreeMap<String, String>,
    /// A standby cluster's `recovery_min_apply_delay`, for a member that currently has no upstream.
    pub source_delay: Option<String>,
    pub create_replica_methods: Vec<String>,
    /// Sections of custom replica methods, by name.
    pub methods: BTreeMap<String, Document>,
    /// List or map of options, as configured.
    pub basebackup: serde_json::Value,
    pub rewind_options: serde_json::Value,
    /// `on_start` … → command.
    pub callbacks: BTreeMap<String, String>,
    pub pre_promote: Option<String>,
    pub before_stop: Option<String>,
    pub pg_ctl_timeout: Duration,
    /// See [`crate::Limit::Setting`]. Zero: no limit.
    pub progress_timeout: Duration,
    pub retry_timeout: Duration,
    pub synchronous_mode: SynchronousMode,
    pub bootstrap: BootstrapConfig,
    pub pgbackrest: Option<PgBackRestConfig>,
    pub citus: Option<crate::citus::CitusConfig>,
}

/// The `backup.pgbackrest` section. Only the local configuration can name the program and its file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PgBackRestConfig {
    pub stanza: String,
    pub program: PathBuf,
    /// `None`: pgBackRest's default.
    pub config: Option<PathBuf>,
    /// `None`: the first repository.
    pub repo: Option<u32>,
    /// Set if the agent writes the file `config`; otherwise that is the operator's.
    pub managed: Option<Box<crate::ManagedRepository>>,
    /// The Citus group, for the commands in hints.
    pub group: Option<i64>,
}

impl PgBackRestConfig {
    /// The stanza, with `backup.repository` if there is one. The `backups` key stores this text.
    pub fn repository_name(&self) -> String {
        self.managed.as_ref().map_or_else(|| self.stanza.clone(), |managed| format!("{} {}", self.stanza, managed.url))
    }
}

impl PostgresConfig {
    /// The Citus group, for the commands in hints.
    pub fn group(&self) -> Option<i64> {
        self.citus.as_ref().map(|citus| citus.group.into())
    }

    /// Whether a replica method needs no running member. `no_master` is the name of `no_leader` before Patroni 4.
    pub fn works_without_leader(&self, method: &str) -> bool {
        let section = self.methods.get(method).filter(|_| method != "basebackup");
        let flag = section.and_then(|section| section.get("no_leader").or_else(|| section.get("no_master")));
        flag.is_some_and(crate::document::truthy)
    }
}

/// The `bootstrap` section without its `dcs` part.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct BootstrapConfig {
    /// Name of a custom method whose section has a `command`; `None`: initdb.
    pub method: Option<(String, Document)>,
    pub initdb: serde_json::Value,
    /// The version of initdb, if `bin_dir` has `{major}`; `None`: the newest.
    pub major: Option<crate::PgMajor>,
    pub pg_hba: Vec<String>,
    pub post_bootstrap: Option<String>,
    /// The unsupported `users` key is present, which is logged as an error.
    pub has_users: bool,
}

/// One of `authentication.superuser|replication|rewind`, reduced to the allowed keys.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Credentials {
    pub username: Option<String>,
    pub password: Option<Secret>,
    /// The passwords before `tamadactl password rotate`, the newest first.
    pub former_passwords: Vec<Secret>,
    /// sslmode, sslcert, … in the order of the DSN.
    pub options: BTreeMap<String, String>,
}

/// The `restapi` section.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct RestApiConfig {
    /// Host (empty or `*`: all interfaces) and port.
    pub listen: (String, u16),
    pub connect_address: (String, u16),
    pub authentication: Option<BasicAuth>,
    /// Accepted too, while the password is being rotated.
    pub second_password: Option<Secret>,
    /// `private_api` of the dynamic configuration.
    pub is_private: bool,
    /// As configured: networks, addresses or host names. Empty: all clients are allowed.
    pub allowlist: Vec<String>,
    pub allowlist_include_members: bool,
    pub http_extra_headers: Vec<(String, String)>,
    pub https_extra_headers: Vec<(String, String)>,
    pub request_queue_size: u32,
    pub server_tokens: ServerTokens,
    pub tls: TlsFiles,
    pub keyfile_password: Option<Secret>,
    pub ciphers: Option<String>,
    pub verify_client: VerifyClient,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BasicAuth {
    pub username: String,
    pub password: Secret,
}

/// Certificate files; empty where not configured.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TlsFiles {
    pub cert: Option<PathBuf>,
    /// `None`: inside the certificate file.
    pub key: Option<PathBuf>,
    pub ca: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ServerTokens {
    #[default]
    Original,
    ProductOnly,
    Minimal,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum VerifyClient {
    #[default]
    None,
    Optional,
    Required,
}

/// The `ctl` section: how the HTTP client connects to members' REST APIs.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct CtlConfig {
    /// `ctl.authentication`, else `restapi.authentication`.
    pub authentication: Option<BasicAuth>,
    /// The cluster is known not to have `private_api`, so a read need not expose the password.
    pub reads_are_public: bool,
    pub insecure: bool,
    pub tls: TlsFiles,
    pub keyfile_password: Option<Secret>,
}

/// The `log` section.
#[derive(Clone, PartialEq, Debug)]
pub struct LogConfig {
    pub json: bool,
    pub level: LogLevel,
    /// `%(asctime)s %(levelname)s: %(message)s`; for json the list of (field, name to show).
    pub format: String,
    pub json_fields: Vec<(String, String)>,
    pub dateformat: Option<String>,
    pub static_fields: Document,
    pub dir: Option<PathBuf>,
    pub mode: Option<u32>,
    pub file_num: u32,
    pub file_size: u64,
    /// Logger name → level.
    pub loggers: BTreeMap<String, LogLevel>,
    pub deduplicate_heartbeat_logs: bool,
    pub max_queue_size: usize,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            json: false,
            level: LogLevel::Info,
            format: "%(asctime)s %(levelname)s: %(message)s".into(),
            json_fields: Vec::new(),
            dateformat: None,
            static_fields: Document::new(),
            dir: None,
            mode: None,
            file_num: 4,
            file_size: 25_000_000,
            loggers: BTreeMap::new(),
            deduplicate_heartbeat_logs: false,
            max_queue_size: 1000,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LogLevel {
    Debug,
    Info,
    Warning,
    Error,
    Critical,
}

/// The `watchdog` section.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WatchdogConfig {
    pub mode: WatchdogMode,
    pub device: PathBuf,
    /// Seconds by which the watchdog's timeout is shorter than `ttl`; `None`: the largest possible margin.
    pub safety_margin_seconds: Option<u32>,
    pub driver: WatchdogDriver,
}

impl Default for WatchdogConfig {
    fn default() -> Self {
        Self {
            mode: WatchdogMode::Automatic,
            device: PathBuf::from("/dev/watchdog"),
            safety_margin_seconds: Some(5),
            driver: WatchdogDriver::Default,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum WatchdogMode {
    Off,
    #[default]
    Automatic,
    Required,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum WatchdogDriver {
    #[default]
    Default,
    Testing,
}
