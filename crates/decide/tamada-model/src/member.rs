//! The content of a member key: addresses, role, state and tags.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::document::{boolean, scalar_text, truthy};
use crate::named::named_enum;
use crate::{
    AgentId, AgentVersion, Discarded, Document, Lsn, MemberName, Obstacle, Site, Timeline, TimelineFingerprint, Wall,
};

/// PostgreSQL's default port.
pub const POSTGRES_PORT: u16 = 5432;

/// A `members/<name>` record as read. Fields that were absent or malformed are `None`.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Member {
    pub conn_url: Option<String>,
    pub api_url: Option<String>,
    pub proxy_url: Option<String>,
    /// Kept as text, because other versions may publish other states.
    pub state: Option<String>,
    pub role: Option<Role>,
    pub version: Option<String>,
    pub tags: Tags,
    pub site: Option<Site>,
    pub checkpoint_after_promote: Option<bool>,
    pub pending_restart: bool,
    pub pending_restart_reason: PendingRestart,
    pub xlog_location: Option<Lsn>,
    pub receive_lsn: Option<Lsn>,
    pub replay_lsn: Option<Lsn>,
    pub replication_state: Option<String>,
    pub timeline: Option<Timeline>,
    pub scheduled_restart: Option<ScheduledRestart>,
    pub pause: bool,
    /// The member runs with `failsafe_mode: quorum`, and does not vote in a leader race while its acknowledgement of a
    /// primary's `POST /failsafe` is valid.
    pub supports_quorum_failsafe: bool,
    /// The WAL that it lost in a failover. Patroni ignores this field.
    pub discarded: Option<Discarded>,
    /// Its timeline's fingerprint, published while that timeline may differ from the leader's. Patroni ignores this
    /// field.
    pub fingerprint: Option<TimelineFingerprint>,
    /// Why the standby can never catch up by itself. Patroni ignores this field.
    pub stuck: Option<String>,
    /// What makes no progress on a stalled member. Patroni ignores this field.
    pub stalled: Option<String>,
    /// It is stalled only because new logins fail, so it may still confirm WAL.
    pub logins_fail: bool,
    /// PostgreSQL shows `streaming`, but the leader's WAL does not arrive. For display only; Patroni ignores this field.
    pub wal_stopped: bool,
    /// Patroni ignores these fields.
    pub databases: crate::DatabaseLogins,
    /// Why its agent has stopped the primary, until PostgreSQL is a primary again or streams. Patroni ignores this field.
    pub agent_stop: Option<crate::AgentStop>,
    /// Its required watchdog or guard cannot be used. Patroni reports that only in `GET /patroni`.
    pub watchdog_failed: bool,
    /// What its data is worth. Patroni and releases up to 0.3.0 publish none, so read [`crate::Cluster::data_state`].
    pub data: Option<crate::DataState>,
    /// See [`crate::Cluster::differences`]. Patroni ignores this field.
    pub equivalence: Option<std::sync::Arc<crate::Equivalence>>,
    /// The member knows the `pitr` key, and has a `backup` section.
    pub supports_pitr: bool,
    /// The point-in-time recovery for which the member has stopped PostgreSQL.
    pub stopped_for_pitr: Option<u64>,
    /// With `stopped_for_pitr`: the member has all WAL up to here.
    pub stopped_at: Option<crate::WalPoint>,
    /// The member knows the `upgrade` key.
    pub supports_upgrade: bool,
    /// The member runs with `fast_failover`, on a DCS that supports it.
    pub supports_fast_failover: bool,
    /// The member runs a node of the embedded store, and asks the voters for an extension before it takes a free lock.
    pub waits_for_extensions: bool,
    /// The member runs with `switchback_after`, and keeps [`crate::Status::switchback`] when it is the leader.
    pub supports_switchback: bool,
    /// The member runs with `manage_synchronized_standby_slots`, and copies a permanent slot that has `failover`.
    pub supports_held_slots: bool,
    /// The standby is about to restart for copies of undeclared slots, or does not stream again yet. The others wait.
    pub copies_slots: bool,
    /// The [`crate::Cluster::sync_version`] that this member found after the DCS had lost data. It informs the members
    /// that could not notice the loss.
    pub outdated_sync: Option<crate::KeyVersion>,
    /// The agent process that wrote the key. Patroni and releases up to 0.2.0 publish none.
    pub agent: Option<AgentId>,
    /// The DCS session or lease that keeps the key alive, if the DCS has one.
    pub session: Option<String>,
}

impl Member {
    /// Whether the member reports that it is streaming.
    pub fn is_streaming(&self) -> bool {
        self.replication_state.as_deref() == Some("streaming")
    }

    pub fn agent_version(&self) -> Option<AgentVersion> {
        self.version.as_deref().and_then(AgentVersion::parse)
    }

    pub fn is_running(&self) -> bool {
        self.is_in(State::Running)
    }

    pub fn is_in(&self, state: State) -> bool {
        self.state.as_deref() == Some(state.text())
    }

    /// Host and port of `conn_url`.
    pub fn address(&self) -> Option<(String, u16)> {
        self.conn_url.as_deref().and_then(host_and_port)
    }
}

/// `postgres://[user@]host:port[,…]/database` → the first host (brackets of IPv6 removed) and its port, 5432 if absent.
pub fn host_and_port(url: &str) -> Option<(String, u16)> {
    let rest = url.match_indices(':').find_map(|(at, _)| url[at..].strip_prefix("://"))?;
    let authority = rest.split_once(['/', '?']).map_or(rest, |(authority, _)| authority);
    let hosts = authority.rsplit_once('@').map_or(authority, |(_, hosts)| hosts);
    let first = hosts.split_once(',').map_or(hosts, |(first, _)| first);
    let (host, port) = match first.strip_prefix('[') {
        Some(v6) => {
            let (host, tail) = v6.split_once(']')?;
            (host, tail.strip_prefix(':'))
        }
        None => match first.rsplit_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => (first, None),
        },
    };
    if host.is_empty() {
        return None;
    }
    Some((host.to_owned(), port.map_or(Some(POSTGRES_PORT), |port| port.parse().ok())?))
}

/// A member's role in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Role {
    Primary,
    Replica,
    StandbyLeader,
    /// `pg_ctl promote` was issued; PostgreSQL is not writable yet.
    Promoted,
    /// The former leader, stopped or stopping.
    Demoted,
    /// No data.
    Uninitialized,
}

impl Role {
    pub fn text(self) -> &'static str {
        match self {
            Role::Primary => "primary",
            Role::Replica => "replica",
            Role::StandbyLeader => "standby_leader",
            Role::Promoted => "promoted",
            Role::Demoted => "demoted",
            Role::Uninitialized => "uninitialized",
        }
    }

    /// `master` is the old spelling of primary: accepted on reading, never written.
    pub fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "primary" | "master" => Role::Primary,
            "replica" => Role::Replica,
            "standby_leader" => Role::StandbyLeader,
            "promoted" => Role::Promoted,
            "demoted" => Role::Demoted,
            "uninitialized" => Role::Uninitialized,
            _ => return None,
        })
    }

    /// Primary, or about to be one.
    pub fn is_primary(self) -> bool {
        match self {
            Role::Primary | Role::Promoted => true,
            Role::Replica | Role::StandbyLeader | Role::Demoted | Role::Uninitialized => false,
        }
    }
}

named_enum! {
    /// The state of a member's PostgreSQL. The texts and numbers are part of the REST API.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum State {
        InitDb = "initializing new cluster",
        InitDbFailed = "initdb failed",
        CustomBootstrap = "running custom bootstrap script",
        CustomBootstrapFailed = "custom bootstrap failed",
        CreatingReplica = "creating replica",
        Running = "running",
        Starting = "starting",
        BootstrapStarting = "starting after custom bootstrap",
        StartFailed = "start failed",
        Restarting = "restarting",
        RestartFailed = "restart failed",
        Stopping = "stopping",
        Stopped = "stopped",
        StopFailed = "stop failed",
        Crashed = "crashed",
    }
}

impl State {
    /// The label in the metrics' comment line.
    pub fn label(self) -> &'static str {
        match self {
            State::InitDb => "initdb",
            State::InitDbFailed => "initdb_failed",
            State::CustomBootstrap => "custom_bootstrap",
            State::CustomBootstrapFailed => "custom_bootstrap_failed",
            State::CreatingReplica => "creating_replica",
            State::Running => "running",
            State::Starting => "starting",
            State::BootstrapStarting => "bootstrap_starting",
            State::StartFailed => "start_failed",
            State::Restarting => "restarting",
            State::RestartFailed => "restart_failed",
            State::Stopping => "stopping",
            State::Stopped => "stopped",
            State::StopFailed => "stop_failed",
            State::Crashed => "crashed",
        }
    }

    /// The number in `patroni_postgres_state`.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// PostgreSQL was started and does not accept connections yet. `Restarting` is excluded, because the restart job
    /// handles it.
    pub fn is_starting(self) -> bool {
        match self {
            State::Starting | State::BootstrapStarting => true,
            State::InitDb
            | State::InitDbFailed
            | State::CustomBootstrap
            | State::CustomBootstrapFailed
            | State::CreatingReplica
            | State::Running
            | State::StartFailed
            | State::Restarting
            | State::RestartFailed
            | State::Stopping
            | State::Stopped
            | State::StopFailed
            | State::Crashed => false,
        }
    }
}

/// A member's tags. Custom tags are opaque; the known ones are read through the methods.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Tags(pub Document);

impl Tags {
    fn truthy(&self, key: &str) -> bool {
        self.0.get(key).is_some_and(truthy)
    }

    fn integer(&self, key: &str) -> Option<i64> {
        self.0.get(key).map(|value| scalar_text(value).trim().parse::<i64>().unwrap_or(1))
    }

    /// Whether a tag like `nofailover` applies: its own value if it is set, else whether the priority is 0 or less.
    fn excluded(&self, boolean_key: &str, priority_key: &str) -> bool {
        match self.0.get(boolean_key) {
            Some(value) => truthy(value),
            None => self.integer(priority_key).is_some_and(|priority| priority <= 0),
        }
    }

    fn priority(&self, boolean_key: &str, priority_key: &str) -> i64 {
        if self.excluded(boolean_key, priority_key) { 0 } else { self.integer(priority_key).unwrap_or(1) }
    }

    pub fn nofailover(&self) -> bool {
        self.excluded("nofailover", "failover_priority")
    }

    /// The value of `nofailover` that a member publishes when its data has diverged, as opposed to a configured tag.
    pub const NEEDS_REINITIALIZE: &str = "needs a new copy";

    /// Why an operator may not name this member as the candidate. Without a leader, even diverged data may be chosen,
    /// which loses the commits that only other members have.
    pub fn promotion_obstacle(&self, leaderless: bool) -> Option<Obstacle> {
        if self.0.get("nofailover").is_some_and(|value| value == Self::NEEDS_REINITIALIZE) {
            return (!leaderless).then_some(Obstacle::NeedsReinitialize);
        }
        self.nofailover().then_some(Obstacle::NoFailover)
    }

    /// 0 for `nofailover`; 1 unless configured.
    pub fn failover_priority(&self) -> i64 {
        self.priority("nofailover", "failover_priority")
    }

    pub fn nosync(&self) -> bool {
        self.excluded("nosync", "sync_priority")
    }

    pub fn sync_priority(&self) -> i64 {
        self.priority("nosync", "sync_priority")
    }

    pub fn noloadbalance(&self) -> bool {
        self.truthy("noloadbalance")
    }

    pub fn clonefrom(&self) -> bool {
        self.truthy("clonefrom")
    }

    pub fn nostream(&self) -> bool {
        self.0.get("nostream").and_then(boolean).unwrap_or(false)
    }

    pub fn replicatefrom(&self) -> Option<MemberName> {
        match self.0.get("replicatefrom") {
            Some(value) if truthy(value) => Some(MemberName::new(scalar_text(value))),
            Some(_) | None => None,
        }
    }

    /// The tags to publish: custom tags as given, and booleans only if they are true or the matching priority is
    /// configured.
    pub fn published(&self) -> Document {
        let keep = |key: &str, value: &Value| match key {
            "nofailover" => truthy(value) || self.0.contains_key("failover_priority"),
            "nosync" => truthy(value) || self.0.contains_key("sync_priority"),
            "clonefrom" | "noloadbalance" | "nostream" => truthy(value),
            _ => true,
        };
        self.0.iter().filter(|(key, value)| keep(key, value)).map(|(k, v)| (k.clone(), v.clone())).collect()
    }

    /// Pairs that contradict each other: (boolean key, its value, priority key, its value).
    pub fn contradictions(&self) -> Vec<(&'static str, bool, &'static str, i64)> {
        [("nofailover", "failover_priority"), ("nosync", "sync_priority")]
            .into_iter()
            .filter_map(|(boolean_key, priority_key)| {
                let excluded = truthy(self.0.get(boolean_key)?);
                let priority = self.integer(priority_key)?;
                (excluded != (priority <= 0)).then_some((boolean_key, excluded, priority_key, priority))
            })
            .collect()
    }
}

/// Parameters that wait for a restart: name → (value in force, value wanted).
pub type PendingRestart = BTreeMap<String, ChangedValue>;

/// Configuration that could not be applied, apart from pending restarts: parameter or file name → reason.
pub type PendingConfiguration = BTreeMap<String, String>;

/// The name under which both list a log file that is not in use.
pub const LOG_FILE_SETTING: &str = "postgresql.log_file";
pub const LOG_FILE_HINT: &str = "let the agent's user write that path, or correct it in the member's configuration file \
    and reload; then restart PostgreSQL if a restart is pending";

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ChangedValue {
    pub old: String,
    pub new: String,
}

/// A scheduled restart and its conditions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScheduledRestart {
    pub schedule: Schedule,
    pub conditions: RestartConditions,
    /// The postmaster's start time when the restart was scheduled. Any restart in between cancels the scheduled one.
    pub postmaster_start_time: Option<Wall>,
}

pub use crate::cluster::Schedule;

/// The conditions under which a requested restart happens.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RestartConditions {
    pub role: Option<Role>,
    /// Restart only if the running version is lower; text as given.
    pub postgres_version: Option<String>,
    /// Present, with any value: only if a restart is pending.
    pub restart_pending: Option<Value>,
    /// Seconds to wait for the start.
    pub timeout_seconds: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn tags(value: Value) -> Tags {
        match value {
            Value::Object(map) => Tags(map),
            other => panic!("not an object: {other}"),
        }
    }

    #[test]
    fn an_explicit_nofailover_wins_over_the_priority() {
        assert!(tags(json!({"nofailover": true, "failover_priority": 5})).nofailover());
        assert!(!tags(json!({"nofailover": false, "failover_priority": 0})).nofailover());
        assert_eq!(tags(json!({"nofailover": false, "failover_priority": 0})).failover_priority(), 0);
        assert!(tags(json!({"failover_priority": "0"})).nofailover());
        assert_eq!(tags(json!({})).failover_priority(), 1);
    }

    #[test]
    fn false_booleans_are_published_only_with_their_priority() {
        let published = tags(json!({"nofailover": false, "failover_priority": "1", "clonefrom": false, "dc": "x"}));
        assert_eq!(
            Value::Object(published.published()),
            json!({"nofailover": false, "failover_priority": "1", "dc": "x"})
        );
    }

    #[test]
    fn addresses_come_out_of_conn_urls() {
        assert_eq!(host_and_port("postgres://10.0.0.2:5433/postgres"), Some(("10.0.0.2".into(), 5433)));
        assert_eq!(host_and_port("postgres://[::1]:5432/postgres"), Some(("::1".into(), 5432)));
        assert_eq!(host_and_port("postgres://h/postgres"), Some(("h".into(), 5432)));
    }
}
