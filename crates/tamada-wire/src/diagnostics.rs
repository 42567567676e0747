//! The bodies of `/tamada/diagnostics` and `/tamada/settings`. They hold facts only; `tamadactl doctor` has the rules.

use serde_json::Value;
use tamada_model::Wall;

use crate::record::records;

pub const DIAGNOSTICS_PATH: &str = "/tamada/diagnostics";
pub const SETTINGS_PATH: &str = "/tamada/settings";

records! {
    /// What a member reports about itself and its host.
    struct Diagnostics {
        member: String,
        /// The member's clock when the request arrived and when the response left, so that the caller can tell clock
        /// skew from delay.
        received_at: Wall,
        sent_at: Wall,
        /// Whether the member has read the DCS within `ttl`.
        reads_dcs: bool,
        /// `raft.self_addr`, if the agent is configured to run a voter.
        voter: Option<String>,
        peers: Vec<Peer>,
        /// As in `GET /patroni`; `None` if the guard is switched off.
        guard: Option<String>,
        /// Parameters and files that could not be applied, each with the reason.
        unapplied: Vec<String>,
        /// What a step that makes no progress waits for, as in `why`.
        stalled_step: Option<String>,
        server: Result<Server, String>,
        host: Result<Host, String>,
        /// `None` from an older agent.
        routing: Option<Routing>,
        /// Only for callers that may write.
        restricted: Option<Restricted>,
    }

    /// The result of connecting to another member. `None` is success.
    struct Peer {
        member: String,
        rest_error: Option<String>,
        /// Also `None` if that member's PostgreSQL is not expected to run.
        postgres_error: Option<String>,
    }

    /// What PostgreSQL reports.
    struct Server {
        /// Whether `archive_mode` makes this server archive WAL in its present role.
        archives: bool,
        /// The WAL file of the last attempt, if that attempt failed.
        failed_archive: Option<String>,
        max_wal_bytes: u64,
        slots: Vec<Slot>,
    }

    struct Slot {
        name: String,
        active: bool,
        retained_bytes: u64,
        /// PostgreSQL has removed WAL that the slot needs.
        lost: bool,
    }

    /// What the host's file systems and devices show.
    struct Host {
        volumes: Vec<Volume>,
        certificates: Vec<Certificate>,
        watchdog: Option<Watchdog>,
        /// The entries of `create_replica_methods` whose program is missing or not executable.
        methods_without_program: Vec<String>,
        /// `None` from a version that does not check it.
        has_waldump: Option<bool>,
        archive_backlog: Result<ArchiveBacklog, String>,
    }

    struct Volume {
        path: String,
        space: Result<Space, String>,
    }

    /// Blocks that are reserved for root count as neither.
    struct Space {
        used_bytes: u64,
        free_bytes: u64,
    }

    struct Certificate {
        /// The key or parameter that names the file.
        setting: String,
        file: String,
        expires_at: Result<Wall, String>,
    }

    /// The watchdog device, unless `watchdog.mode` is `off`.
    struct Watchdog {
        device: String,
        required: bool,
        /// Why the agent cannot use the device.
        problem: Option<String>,
    }

    /// The WAL files that wait to be archived.
    struct ArchiveBacklog {
        files: u64,
        oldest_at: Option<Wall>,
    }

    /// The state of the router, the virtual IP and the pausing of PgBouncer.
    struct Routing {
        problems: Vec<Problem>,
        has_router: bool,
        has_pgbouncer: bool,
        router_sources: Vec<RouterSource>,
    }

    /// Something that the member is configured to do, and fails to do.
    struct Problem {
        /// A code of `tamadactl doctor`.
        code: String,
        message: String,
        hint: String,
    }

    /// The address from which this member's router connects to the PostgreSQL of `member`.
    struct RouterSource {
        member: String,
        address: String,
    }

    /// A TCP rule of `pg_hba.conf`. Lists are separated by commas.
    struct HbaRule {
        line: u64,
        kind: String,
        databases: String,
        users: String,
        address: String,
        netmask: Option<String>,
        method: String,
    }

    /// Facts that would help an attacker.
    struct Restricted {
        /// Write requests need no password, certificate or listed address.
        rest_is_open: bool,
        /// Why the embedded store is easy to break into.
        raft_weakness: Option<String>,
        /// The warnings about keys that have no effect.
        ignored_settings: Vec<String>,
        /// In the order in which they apply. `None` from an older agent.
        hba_rules: Option<Result<Vec<HbaRule>, String>>,
        /// Why the last reload was rejected, until a valid file is loaded.
        rejected_reload: Option<String>,
    }

    /// The configuration that a member's agent runs with.
    struct Settings {
        member: String,
        settings: Vec<Setting>,
        /// What was written and has no effect, each with the reason.
        ignored: Vec<String>,
    }

    struct Setting {
        key: String,
        /// Secrets are masked.
        value: Value,
        /// `default`, `dynamic`, `file`, `environment`, `derived` or `start`.
        layer: String,
        /// The file and line, the variable, or the key that the value is derived from.
        source: Option<String>,
        note: Option<String>,
    }
}
