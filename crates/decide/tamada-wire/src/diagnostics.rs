//! The bodies of `/tamada/diagnostics` and `/tamada/settings`. They hold facts only; `tamadactl doctor` has the rules.
//!
//! Unknown keys are ignored and a missing `Option` is `None`, so a later version may add fields. A new fact is
//! only in the response to `POST`, until [`crate::public`] declares it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tamada_model::{Code, Wall};

use crate::adapters::or_error;
use crate::code::ReportedCode;
use crate::integrity::{Checksums, Wraparound};

/// How long a member waits for each other member, for PostgreSQL and for the host's files. A response takes at most
/// twice as long.
pub const FACT_TIMEOUT: Duration = Duration::from_secs(2);

/// What a member reports about itself and its host.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Diagnostics {
    pub member: String,
    /// The member's clock when the request arrived and when the response left, so that the caller can tell clock
    /// skew from delay.
    pub received_at: Wall,
    pub sent_at: Wall,
    /// Whether the member has read the DCS within `ttl`.
    pub reads_dcs: bool,
    /// `raft.self_addr`, if the agent is configured to run a voter.
    pub voter: Option<String>,
    /// Why that voter does not run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voter_failure: Option<String>,
    /// That voter's links to the others. Empty from an older agent, and for a caller that may not write.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub voter_links: Vec<VoterLink>,
    pub peers: Vec<Peer>,
    /// As in `GET /patroni`; `None` if the guard is switched off.
    pub guard: Option<String>,
    /// Parameters and files that could not be applied, each with the reason.
    pub unapplied: Vec<String>,
    /// The same, as the reason by the name. Empty from an older agent.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unapplied_items: BTreeMap<String, String>,
    /// `None` from an older agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secrets: Option<SecretsStatus>,
    /// `None` from an older agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub equivalence: Option<crate::equivalence::Comparison>,
    /// What a step that makes no progress waits for, as in `why`.
    pub stalled_step: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login: Option<LoginProblem>,
    /// The cause, if PostgreSQL keeps crashing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub crash_loop: Option<String>,
    /// Empty from an older agent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<ServiceStatus>,
    #[serde(with = "or_error")]
    pub server: Result<Server, Unread>,
    #[serde(with = "or_error")]
    pub host: Result<Host, String>,
    /// `None` from an older agent.
    pub routing: Option<Routing>,
    /// `None` from an older agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preconditions: Option<Preconditions>,
    /// Only for callers that may write.
    pub restricted: Option<Restricted>,
}

/// Why a fact could not be read.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Unread {
    pub error: String,
    /// PostgreSQL's error proves that files of the data are damaged or missing. `None` if the error is not PostgreSQL's,
    /// and from an older agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proves_damage: Option<bool>,
}

impl From<String> for Unread {
    fn from(error: String) -> Self {
        Self { error, proves_damage: None }
    }
}

impl From<Unread> for String {
    fn from(unread: Unread) -> Self {
        unread.error
    }
}

/// Settings outside PostgreSQL that the guarantees depend on.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Preconditions {
    pub uses_pg_rewind: bool,
    /// Of the systemd service whose main process the agent is.
    pub kill_mode: Option<String>,
    /// systemd-logind's `RemoveIPC` applies to the agent's user.
    pub removes_ipc: bool,
    /// The member's Consul agent has `leave_on_terminate`.
    pub consul_leaves: bool,
    pub etcd_used_percent: Option<u8>,
    /// What could not be read, each with the reason.
    pub unread: Vec<String>,
    /// The same without the reasons, which may quote files and programs. Empty from an older agent.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub public_unread: Vec<String>,
}

/// What the member's last login check has found, other than a stall.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LoginProblem {
    pub obstacle: tamada_model::LoginObstacle,
    pub detail: String,
}

/// The link to another voter of the embedded store.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct VoterLink {
    pub address: String,
    /// The median of some requests. `None` if most of them got no answer.
    pub round_trip_seconds: Option<f64>,
}

/// The result of connecting to another member. `None` is success.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Peer {
    pub member: String,
    pub rest_error: Option<String>,
    /// Also `None` if that member's PostgreSQL is not expected to run.
    pub postgres_error: Option<String>,
}

/// One of the agent's lasting tasks.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct ServiceStatus {
    pub name: String,
    /// Since the agent started. Each is a bug.
    pub failures: u32,
    pub seconds_since_failure: Option<u64>,
    /// It has failed, and is not restarted.
    pub has_stopped: bool,
    /// Since the end of its last round. `None` for one that does not work in rounds.
    pub seconds_since_round: Option<u64>,
    /// How long the present round has lasted, if that is too long.
    pub overdue_round_seconds: Option<u64>,
    /// What its last round failed to do. Only for callers that may write, because the texts may name files.
    pub problems: Vec<String>,
}

/// How far a member has applied the cluster's secrets. It contains none of them.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct SecretsStatus {
    /// The IDs of its keys, by the name of the setting.
    pub key_ids: BTreeMap<String, String>,
    /// The revision of each secret that it uses.
    pub revisions: BTreeMap<String, u64>,
    /// It is the leader and a primary, so the roles have the passwords of those revisions.
    pub is_primary: bool,
    /// What it keeps trying. Each text follows the member's name.
    pub pending: Vec<String>,
    /// Whether it encrypts `backup.repository`. `None` without such a repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encrypts_backups: Option<bool>,
}

impl SecretsStatus {
    /// Whether the member uses this revision of the secret, or a later one.
    pub fn uses(&self, secret: &str, revision: u64) -> bool {
        self.revisions.get(secret).is_some_and(|own| *own >= revision)
    }
}

/// What PostgreSQL reports.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Server {
    /// Whether `archive_mode` makes this server archive WAL in its present role.
    pub archives: bool,
    /// The WAL file of the last attempt, if that attempt failed.
    pub failed_archive: Option<String>,
    pub max_wal_bytes: u64,
    /// The server-wide values of a few parameters that the guarantees depend on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, String>,
    /// `None` from an older agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wal_keep_bytes: Option<u64>,
    /// `max_slot_wal_keep_size`, if there is a limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_slot_wal_bytes: Option<u64>,
    /// In bytes, on a primary whose last complete checkpoint began more than three `checkpoint_timeout`s ago.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wal_since_old_checkpoint: Option<u64>,
    pub slots: Vec<Slot>,
    /// The slots in `synchronized_standby_slots` that no standby uses, on a primary that has a failover slot.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocking_slots: Vec<String>,
    /// `None` from an older agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wraparound: Option<Wraparound>,
    /// `None` from an older agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checksums: Option<Checksums>,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Slot {
    pub name: String,
    pub active: bool,
    pub retained_bytes: u64,
    /// PostgreSQL has removed WAL that the slot needs.
    pub lost: bool,
    /// For a primary's logical slot: whether its consumer waits for the standbys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held: Option<bool>,
    /// The text of the slot's open `slot-gap` event.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gap: Option<String>,
}

/// What the host's file systems and devices show.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Host {
    pub volumes: Vec<Volume>,
    pub certificates: Vec<Certificate>,
    pub watchdog: Option<Watchdog>,
    /// The entries of `create_replica_methods` whose program is missing or not executable.
    pub methods_without_program: Vec<String>,
    /// `None` from a version that does not check it.
    pub has_waldump: Option<bool>,
    /// Debian's clusters, such as `15/main`, whose removal would delete this member's data or configuration.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub debian_clusters: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub set_aside: Vec<SetAside>,
    /// The names of the program and the libraries that the process runs on, and that have been replaced since.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub replaced_in_agent: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub replaced_in_postgres: BTreeSet<String>,
    /// The lines that a systemd unit needs to give the agent the protections that it lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_protections: Vec<String>,
    #[serde(with = "or_error")]
    pub archive_backlog: Result<ArchiveBacklog, String>,
}

/// Data that `auto_reinitialize` has replaced, and kept.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SetAside {
    pub data_dir: String,
    /// The major version of PostgreSQL; `None` while the files are being moved.
    pub version: Option<String>,
    pub tablespaces: Vec<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Volume {
    pub path: String,
    #[serde(with = "or_error")]
    pub space: Result<Space, String>,
    /// `None` from an older agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contents: Option<Contents>,
    /// One entry for each period that has enough samples.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub growth: Vec<Growth>,
}

/// Replaces a path in the public diagnostics.
pub const HIDDEN_PATH: &str = "(path hidden)";

/// What a file system holds besides the data.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Contents {
    pub wal_bytes: u64,
    /// The part of `wal_bytes` that waits for the archiver.
    pub unarchived_bytes: u64,
    /// The bytes of WAL before the last checkpoint that each slot retains.
    pub slots: BTreeMap<String, u64>,
    /// What the agent of a former primary has kept for the archive.
    pub kept_wal_bytes: u64,
    pub log_bytes: u64,
}

/// The rates at which a file system has filled throughout the last `seconds`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Growth {
    pub seconds: u64,
    pub bytes_per_hour: u64,
    pub inodes_per_hour: u64,
}

/// Blocks that are reserved for root count as neither.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Space {
    pub used_bytes: u64,
    pub free_bytes: u64,
    /// `None` if their number has no limit, or from an older agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inodes: Option<Inodes>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Inodes {
    pub used: u64,
    pub free: u64,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Certificate {
    /// The key or parameter that names the file.
    pub setting: String,
    pub file: String,
    #[serde(with = "or_error")]
    pub expires_at: Result<Wall, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub valid_from: Option<Wall>,
    /// For a host's certificate from `tamada init`: the ID of its CA's key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
}

/// The watchdog device, unless `watchdog.mode` is `off`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Watchdog {
    pub device: String,
    pub required: bool,
    /// Why the agent cannot use the device.
    pub problem: Option<String>,
}

/// The WAL files that wait to be archived.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ArchiveBacklog {
    pub files: u64,
    pub oldest_at: Option<Wall>,
}

/// The state of the router, the virtual IP and the pausing of PgBouncer.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Routing {
    pub problems: Vec<Problem>,
    pub has_router: bool,
    /// Whether the member has `pgbouncer.consoles`.
    pub has_pgbouncer: bool,
    /// `None` if the agent knows no registered poolers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub poolers: Option<Vec<PoolerStatus>>,
    pub router_sources: Vec<RouterSource>,
}

/// What the member has found when it tried a pooler.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PoolerStatus {
    pub name: String,
    /// `None` if it is no longer registered, but the leader has not dropped its role yet.
    pub address: Option<String>,
    pub version: Option<String>,
    /// They are among [`Routing::problems`] too.
    pub problems: Vec<Problem>,
}

/// Something that the member is configured to do, and fails to do.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Problem {
    pub code: ReportedCode,
    pub message: String,
    /// What any client may read, for a code whose message may quote a program. `None` from an older agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public_message: Option<String>,
    pub hint: String,
}

impl Problem {
    pub fn new(code: Code, message: String, hint: &str) -> Self {
        Self { code: ReportedCode::Known(code), message, public_message: None, hint: hint.to_owned() }
    }
}

/// The address from which this member's router connects to the PostgreSQL of `member`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RouterSource {
    pub member: String,
    pub address: String,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct HbaRules(#[serde(with = "or_error")] pub Result<Vec<HbaRule>, Unread>);

/// A TCP rule of `pg_hba.conf`. Lists are separated by commas.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct HbaRule {
    pub line: u64,
    pub kind: String,
    pub databases: String,
    pub users: String,
    pub address: String,
    pub netmask: Option<String>,
    pub method: String,
}

/// Facts that would help an attacker.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Restricted {
    /// Write requests need no password, certificate or listed address.
    pub rest_is_open: bool,
    /// Reads need no credentials although writes do, and the operator has not chosen that with `private_api`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub api_is_public: bool,
    /// Why the embedded store is easy to break into.
    pub raft_weakness: Option<String>,
    /// The warnings about keys that have no effect.
    pub ignored_settings: Vec<String>,
    /// The parameters among those keys that are Tamada's settings. Empty from an older agent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub misplaced_settings: Vec<String>,
    /// In the order in which they apply. `None` from an older agent.
    pub hba_rules: Option<HbaRules>,
    /// `None` from an older agent.
    pub router_bypasses: Option<Vec<crate::hba::RouterBypass>>,
    /// Why the last reload was rejected, until a valid file is loaded.
    pub rejected_reload: Option<String>,
    /// `None` from an older agent.
    pub hba_source: Option<HbaSource>,
    /// `None` from an older agent.
    pub trials: Option<Trials>,
}

/// How the member's configuration sets `pg_hba.conf`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct HbaSource {
    /// The host's file has `postgresql.pg_hba`.
    pub is_local: bool,
    /// That list lacks a rule of the one in the dynamic configuration.
    pub hides_dynamic: bool,
    /// A promotion changes the rules.
    pub depends_on_role: bool,
    /// The users of `postgresql.authentication`.
    pub own_users: Vec<String>,
    /// The host's subnets that `samenet` admits, and `{subnets}` does not. `None` from an agent that lacks that address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub other_subnets: Option<Vec<String>>,
}

/// What the member found when it tried what a failover needs.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Trials {
    pub logins: Vec<Login>,
    /// Whether it could archive as the primary.
    pub archiving: Trial,
    /// `pg_hba.conf` was modified after PostgreSQL last loaded it.
    pub hba_needs_reload: bool,
    /// Whether its PostgreSQL would start again. `None` from an older agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<Trial>,
    /// Its own server refuses the superuser's password, and admits the agent by `peer`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uses_peer: bool,
}

/// A login to the PostgreSQL of `member`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Login {
    pub member: String,
    /// The section of `postgresql.authentication`.
    pub purpose: String,
    pub trial: Trial,
    /// The SQL that gives the user the privilege that it lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grant: Option<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Trial {
    pub verdict: Verdict,
    /// Empty if the trial has passed.
    pub detail: String,
}

impl Trial {
    pub fn new(verdict: Verdict, detail: impl Into<String>) -> Self {
        Self { verdict, detail: detail.into() }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Passed,
    WrongPassword,
    /// `pg_hba.conf` or the role's attributes refuse the login.
    NotAdmitted,
    NotPrivileged,
    /// The server has answered with an error that no credentials can cure.
    ServerError,
    /// For any other cause.
    Failed,
    Off,
    /// It cannot be tried with this configuration.
    Unsupported,
    /// There was no result this time, or one that only a later version knows.
    #[serde(other)]
    Unknown,
}

/// The configuration that a member's agent runs with.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Settings {
    pub member: String,
    pub settings: Vec<Setting>,
    /// What was written and has no effect, each with the reason.
    pub ignored: Vec<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Setting {
    pub key: String,
    /// Secrets are masked.
    #[serde(default)]
    pub value: Value,
    /// `default`, `dynamic`, `file`, `environment`, `derived` or `start`.
    pub layer: String,
    /// The file and line, the variable, or the key that the value is derived from.
    pub source: Option<String>,
    pub note: Option<String>,
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::json;

    use super::*;
    use crate::json::spaced;

    const DIAGNOSTICS: &str = include_str!("../samples/diagnostics.json");
    const SETTINGS: &str = include_str!("../samples/settings.json");

    /// Sets or removes one field of a sample, and returns that field after the body was parsed and written again.
    fn round_trip<T: Serialize + DeserializeOwned>(sample: &str, pointer: &str, value: Option<Value>) -> Option<Value> {
        let mut body: Value = serde_json::from_str(sample).unwrap();
        let (parent, key) = pointer.rsplit_once('/').unwrap();
        let parent = body.pointer_mut(parent).unwrap().as_object_mut().unwrap();
        parent.remove(key).unwrap();
        parent.extend(value.map(|value| (key.to_owned(), value)));
        let parsed: T = serde_json::from_value(body).ok()?;
        Some(json!(parsed).pointer(pointer).unwrap().clone())
    }

    #[test]
    fn bodies_keep_their_bytes_and_unknown_keys_are_ignored() {
        let later_version = DIAGNOSTICS.replace('{', r#"{"added": 1, "#);
        assert_eq!(spaced(&json!(serde_json::from_str::<Diagnostics>(&later_version).unwrap())), DIAGNOSTICS);
        assert_eq!(spaced(&json!(serde_json::from_str::<Settings>(SETTINGS).unwrap())), SETTINGS);
    }

    #[test]
    fn an_optional_field_may_be_missing_but_not_malformed() {
        for pointer in ["/routing", "/host/has_waldump", "/host/archive_backlog/oldest_at", "/restricted/hba_rules"] {
            let with = |value| round_trip::<Diagnostics>(DIAGNOSTICS, pointer, value);
            let found = [None, Some(Value::Null), Some(json!("text"))].map(with);
            assert_eq!(found, [Some(Value::Null), Some(Value::Null), None], "{pointer}");
        }
        assert_eq!(round_trip::<Settings>(SETTINGS, "/settings/0/value", None), Some(Value::Null));
        assert_eq!(round_trip::<Diagnostics>(DIAGNOSTICS, "/server", None), None);
    }

    #[test]
    fn a_fact_may_be_an_error() {
        let error = Some(json!({"error": "no disk"}));
        let of_host = ["/host/volumes/0/space", "/host/certificates/0/expires_at", "/host/archive_backlog"];
        for pointer in ["/server", "/host", "/restricted/hba_rules"].into_iter().chain(of_host) {
            assert_eq!(round_trip::<Diagnostics>(DIAGNOSTICS, pointer, error.clone()), error, "{pointer}");
        }
        let damage = Some(json!({"error": "invalid page", "proves_damage": true}));
        assert_eq!(round_trip::<Diagnostics>(DIAGNOSTICS, "/server", damage.clone()), damage);
    }
}
