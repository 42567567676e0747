//! The routes of the REST API. Each is declared here once, for the server, the client and `tamadactl --strict`.
//!
//! A row reads `Name(Body) { METHOD "path" -> Reply, Kind, timeout }`, and a client sends `Name::request(&body)`. The
//! reply is JSON, unless `as` names its parser. The timeout is the client's, and [`Request::within`] replaces it. A row
//! with a query takes only the requests that have it, and stands before the row without.
//!
//! A new route usually goes under `services`. It then needs an arm in the agent's `AgentHandle::answer`, and an entry
//! in `openapi.yaml`.

mod declare;

use std::time::Duration;

use serde_json::Value;
use tamada_backup::Catalog;
use tamada_model::{self as model, Reply};
use tamada_wire::backup_trial::{TrialRequest, TrialResponse};
use tamada_wire::beside::BesideResponse;
use tamada_wire::equivalence::Comparison;
use tamada_wire::events::{EventsDocument, TestResult};
use tamada_wire::hba::{HbaRequest, HbaStatus};
use tamada_wire::keys::{parse_pitr, parse_upgrade};
use tamada_wire::parameters::{ParametersRequest, ParametersResponse};
use tamada_wire::rest::{MemberStatus, WhyDocument};
use tamada_wire::vip::{ConnectionsReply, ConnectionsUpdate};
use tamada_wire::{backups, diagnostics};

pub use crate::server::{BesideBody, ManifestBody, PitrBody, RestoreFields, UpgradeBody, UpgradeFields};
pub(crate) use declare::Handler;
pub use declare::{Body, Kind, Presence, Route};

use crate::client::Request;
use crate::server::{TOPOLOGY_TIMEOUT, WATCH_TIMEOUT};
use declare::{route, routes};

routes! {
    // `server/read.rs` answers these.
    reads {
        /// Also every other health check, and every unknown path, which gets 503 as in Patroni.
        Health { GET "/" -> MemberStatus as MemberStatus::parse, Filtered, secs(5) }
        Liveness { GET "/liveness", Open, secs(5) }
        Readiness { GET "/readiness", Open, secs(5) }
        Status { GET "/patroni" -> MemberStatus as MemberStatus::parse, Filtered, secs(5) }
        Cluster { GET "/cluster" -> Value, Private, secs(5) }
        History { GET "/history" -> Value, Private, secs(5) }
        Config { GET "/config" -> Value, Private, secs(5) }
        Metrics { GET "/metrics", Open, secs(5) }
        FailsafeMembers { GET "/failsafe" -> Value, Private, secs(5) }
        /// Also every path below it. It has access rules of its own.
        Dashboard { GET "/ui", Open, secs(5) }
        OpenApi { GET "/tamada/openapi.yaml", Private, secs(5) }
        Why { GET "/tamada/why" -> WhyDocument, Private, secs(3) }
        Progress { GET "/tamada/progress" -> Value, Private, secs(2) }
        UpgradeState { GET "/tamada/upgrade" -> model::Upgrade as parse_upgrade, Private, secs(5) }
        Topology { GET "/tamada/topology" -> Value, Open, TOPOLOGY_TIMEOUT.saturating_add(secs(1)) }
        Watch { GET "/tamada/watch" -> Value, Open, WATCH_TIMEOUT.saturating_add(secs(5)) }
        /// The repository may be an object store far away.
        BackupsOnly { GET "/tamada/backups?archive=false" -> Catalog as catalog, Private, secs(10) }
        AllRepositories { GET "/tamada/backups?repos=all" -> Catalog as catalog, Protected, PGBACKREST_TIMEOUT }
        /// Reading the archive downloads WAL, and a point-in-time recovery waits for its turn to do that.
        Backups { GET "/tamada/backups" -> Catalog as catalog, Protected, PGBACKREST_TIMEOUT }
    }
    // `server/write.rs` validates these, and submits them to the agent. Patroni's routes reply with text.
    writes {
        /// The member reads the configuration and then writes it. Each step may take `retry_timeout`, 10 s by default.
        PatchConfig(Value) { PATCH "/config", Change, secs(30) }
        PutConfig(Value) { PUT "/config", Change, secs(30) }
        /// The member responds at once and reloads later.
        Reload { POST "/reload", Change, secs(10) }
        Restart(Value) { POST "/restart", Change, FROM_SETTINGS }
        CancelRestart { DELETE "/restart", Change, secs(10) }
        /// The member responds once it has started. With `force`, it first cancels its running job.
        Reinitialize(Value) { POST "/reinitialize", Change, secs(60) }
        Switchover(Value) { POST "/switchover", Change, FROM_SETTINGS }
        CancelSwitchover { DELETE "/switchover", Change, secs(10) }
        Failover(Value) { POST "/failover", Change, FROM_SETTINGS }
        Failsafe(Value) { POST "/failsafe", Change, FROM_SETTINGS }
        Pitr(PitrBody) { POST "/tamada/pitr" -> (model::Pitr, Value) as pitr, Change, OPERATION_TIMEOUT }
        Beside(BesideBody) { POST "/tamada/beside" -> BesideResponse, Change, OPERATION_TIMEOUT }
        Upgrade(UpgradeBody) { POST "/tamada/upgrade" -> model::Upgrade as parse_upgrade, Change, OPERATION_TIMEOUT }
        Manifest(ManifestBody) { POST "/tamada/upgrade/manifest", Protected, secs(10) }
    }
    // The server only parses these, and passes them to `AgentHandle::answer`.
    services {
        /// A member needs up to 4 s for its diagnostics.
        Diagnostics { GET "/tamada/diagnostics" -> diagnostics::Diagnostics, Private, secs(6) }
        /// `FullDiagnostics` that reuse no earlier result.
        FreshDiagnostics { POST "/tamada/diagnostics?fresh=true" -> diagnostics::Diagnostics, Protected, secs(8) }
        /// For a busy member, which then waits 6 s for PostgreSQL, and as long for its disks.
        SlowDiagnostics { POST "/tamada/diagnostics?slow=true" -> diagnostics::Diagnostics, Protected, secs(15) }
        /// With the facts that would help an attacker. The member waits up to 5 s for its trials.
        FullDiagnostics { POST "/tamada/diagnostics" -> diagnostics::Diagnostics, Protected, secs(8) }
        Settings { POST "/tamada/settings" -> diagnostics::Settings, Protected, secs(5) }
        /// A member responds within 3 s, if need be with its former result.
        Equivalence { POST "/tamada/equivalence" -> Comparison, Protected, secs(4) }
        Parameters(ParametersRequest) { POST "/tamada/parameters" -> ParametersResponse, Protected, secs(45) }
        Hba(HbaRequest) { POST "/tamada/hba" -> HbaStatus, Protected, secs(30) }
        /// The member waits 10 s for the repository.
        ReplayPlan { POST "/tamada/backups/replay" -> Option<backups::ReplayPlan>, Protected, secs(12) }
        BackupTrial(TrialRequest) { POST "/tamada/backups/trial" -> TrialResponse, Protected, PGBACKREST_TIMEOUT }
        Events { GET "/tamada/events" -> EventsDocument, Private, secs(3) }
        /// Replies with the member's events, after it has merged the sender's into them.
        MergeEvents(EventsDocument) { POST "/tamada/events" -> EventsDocument, Change, secs(3) }
        /// The member gives a notification 10 s.
        NotifyTest { POST "/tamada/notify-test" -> Vec<TestResult>, Protected, secs(15) }
        VipConnections(ConnectionsUpdate) { POST "/tamada/vip" -> ConnectionsReply, Change, secs(2) }
        Citus(Value) { POST "/citus", Change, FROM_SETTINGS }
        Mpp(Value) { POST "/mpp", Change, FROM_SETTINGS }
    }
}

/// A member gives pgBackRest a minute.
const PGBACKREST_TIMEOUT: Duration = secs(70);
/// The member reads the backup repository before it responds.
const OPERATION_TIMEOUT: Duration = secs(180);
/// Only a fallback: the wait depends on the cluster's settings, so the caller gives it.
const FROM_SETTINGS: Duration = secs(60);

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn catalog(body: &[u8]) -> Option<Catalog> {
    backups::parse_catalog(&serde_json::from_slice(body).ok()?)
}

/// The key, and the whole reply, which also describes the backup.
fn pitr(body: &[u8]) -> Option<(model::Pitr, Value)> {
    parse_pitr(body).zip(serde_json::from_slice(body).ok())
}

/// The body of one of Patroni's routes. Its handler validates it as Patroni does.
impl Body for Value {
    const PRESENCE: Presence = Presence::Optional;
}

impl Body for ConnectionsUpdate {}

impl Body for ParametersRequest {
    fn refusal(_: serde_json::Error) -> Reply {
        Reply::text(400, "parameters must be an object")
    }
}

impl Body for TrialRequest {
    fn refusal(_: serde_json::Error) -> Reply {
        Reply::text(400, "repository and secrets must be strings, and mark a number")
    }
}

impl Body for HbaRequest {
    const PRESENCE: Presence = Presence::Optional;

    fn refusal(_: serde_json::Error) -> Reply {
        Reply::text(400, "rules must be a list of strings")
    }
}

impl Body for EventsDocument {
    /// Without spaces and escapes, so that a full list stays within the limit of a body.
    fn encode(&self) -> Option<String> {
        serde_json::to_string(self).ok()
    }

    fn refusal(_: serde_json::Error) -> Reply {
        Reply::page(400)
    }
}
