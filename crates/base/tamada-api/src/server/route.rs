//! Maps a method and path to an endpoint.

use hyper::Method;
use tamada_wire::backup_trial::BACKUP_TRIAL_PATH;
use tamada_wire::diagnostics::{DIAGNOSTICS_PATH, SETTINGS_PATH};
use tamada_wire::equivalence::EQUIVALENCE_PATH;
use tamada_wire::events::{EVENTS_PATH, NOTIFY_TEST_PATH};

use super::Inquiry;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Route {
    Read(Read),
    Write(Write),
    /// A read that runs pgBackRest.
    Backups,
    /// `GET /tamada/diagnostics`, which is not served from the report.
    Diagnostics,
    Events,
    /// A read that waits for the DCS.
    Topology,
    /// A read that waits for a change.
    Watch,
    /// `GET /ui`, and every path below it.
    Dashboard,
    /// HEAD and OPTIONS: only the status code of the health check.
    HealthStatusOnly,
    /// 501
    Unsupported,
}

/// Read endpoints need no authentication and are served from the report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Read {
    /// Also every unknown path, which gets 503 as in Patroni.
    Health,
    Liveness,
    Readiness,
    Status,
    Progress,
    Cluster,
    History,
    Config,
    Metrics,
    Failsafe,
    Why,
    Upgrade,
    OpenApi,
}

/// Write endpoints are subject to access control.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Write {
    PatchConfig,
    PutConfig,
    Reload,
    Restart,
    CancelRestart,
    Reinitialize,
    Switchover,
    CancelSwitchover,
    Beside,
    Failover,
    /// Changes nothing, but reveals what only operators should know.
    Inquire(Inquiry),
    Failsafe,
    Citus,
    Pitr,
    Upgrade,
    MergeEvents,
    VipConnections,
    NotifyTest,
    /// Changes nothing either.
    Hba,
    BackupTrial,
    TryParameters,
    /// A read of database files.
    Manifest,
}

impl Route {
    /// Only the method and the first path segment count: `/patroni/x` is `/patroni`.
    pub fn of(method: &Method, path: &str) -> Self {
        let segment = path.trim_start_matches('/').split('/').next().unwrap_or_default();
        let write = match (method.as_str(), segment) {
            ("GET", "tamada") if path.trim_matches('/') == "tamada/why" => return Route::Read(Read::Why),
            ("GET", "tamada") if path.trim_matches('/') == "tamada/backups" => return Route::Backups,
            ("GET", _) if path == DIAGNOSTICS_PATH => return Route::Diagnostics,
            ("GET", "tamada") if path.trim_matches('/') == "tamada/progress" => return Route::Read(Read::Progress),
            ("GET", "tamada") if path.trim_matches('/') == "tamada/openapi.yaml" => return Route::Read(Read::OpenApi),
            ("GET", _) if path == EVENTS_PATH => return Route::Events,
            ("GET", "tamada") if path.trim_matches('/') == "tamada/upgrade" => return Route::Read(Read::Upgrade),
            ("GET", _) if path == "/tamada/topology" => return Route::Topology,
            ("GET", _) if path == "/tamada/watch" => return Route::Watch,
            ("GET", "ui") => return Route::Dashboard,
            ("GET", segment) => return Route::Read(Read::of(segment)),
            ("HEAD" | "OPTIONS", _) => return Route::HealthStatusOnly,
            ("PATCH", "config") => Write::PatchConfig,
            ("PUT", "config") => Write::PutConfig,
            ("POST", "reload") => Write::Reload,
            ("POST", "restart") => Write::Restart,
            ("DELETE", "restart") => Write::CancelRestart,
            ("POST", "reinitialize") => Write::Reinitialize,
            ("POST", "switchover") => Write::Switchover,
            ("DELETE", "switchover") => Write::CancelSwitchover,
            ("POST", "failover") => Write::Failover,
            ("POST", "tamada") if path.trim_matches('/') == "tamada/beside" => Write::Beside,
            ("POST", "citus" | "mpp") => Write::Citus,
            ("POST", "failsafe") => Write::Failsafe,
            ("POST", "tamada") if path.trim_matches('/') == "tamada/pitr" => Write::Pitr,
            ("POST", "tamada") if path.trim_matches('/') == "tamada/upgrade" => Write::Upgrade,
            ("POST", "tamada") if path.trim_matches('/') == "tamada/hba" => Write::Hba,
            ("POST", "tamada") if path.trim_matches('/') == "tamada/vip" => Write::VipConnections,
            ("POST", _) if path == BACKUP_TRIAL_PATH => Write::BackupTrial,
            ("POST", _) if path == DIAGNOSTICS_PATH => Write::Inquire(Inquiry::FullDiagnostics),
            ("POST", _) if path == SETTINGS_PATH => Write::Inquire(Inquiry::Settings),
            ("POST", _) if path == EQUIVALENCE_PATH => Write::Inquire(Inquiry::Equivalence),
            ("POST", _) if path == "/tamada/parameters" => Write::TryParameters,
            ("POST", _) if path == EVENTS_PATH => Write::MergeEvents,
            ("POST", _) if path == NOTIFY_TEST_PATH => Write::NotifyTest,
            ("POST", _) if path == "/tamada/upgrade/manifest" => Write::Manifest,
            _ => return Route::Unsupported,
        };
        Route::Write(write)
    }
}

impl Read {
    fn of(segment: &str) -> Self {
        match segment {
            "liveness" => Read::Liveness,
            "readiness" => Read::Readiness,
            "patroni" => Read::Status,
            "cluster" => Read::Cluster,
            "history" => Read::History,
            "config" => Read::Config,
            "metrics" => Read::Metrics,
            "failsafe" => Read::Failsafe,
            _ => Read::Health,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn method_and_first_segment_decide() {
        for (method, path, route) in [
            ("GET", "/", Route::Read(Read::Health)),
            ("GET", "/nonsense", Route::Read(Read::Health)),
            ("GET", "/patroni/x", Route::Read(Read::Status)),
            ("GET", "//cluster", Route::Read(Read::Cluster)),
            ("GET", "/switchover", Route::Read(Read::Health)),
            ("GET", "/tamada/why", Route::Read(Read::Why)),
            ("HEAD", "/liveness", Route::HealthStatusOnly),
            ("OPTIONS", "/primary", Route::HealthStatusOnly),
            ("PATCH", "/config", Route::Write(Write::PatchConfig)),
            ("DELETE", "/switchover", Route::Write(Write::CancelSwitchover)),
            ("DELETE", "/config", Route::Unsupported),
            ("POST", "/", Route::Unsupported),
            ("POST", "/patroni", Route::Unsupported),
            ("BREW", "/primary", Route::Unsupported),
        ] {
            let method = Method::from_bytes(method.as_bytes()).unwrap();
            assert_eq!(Route::of(&method, path), route, "{method} {path}");
        }
    }
}
