//! The interface through which the REST server uses the agent.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use serde_json::Value;
use tamada_model::{
    Catalog, CatalogDepth, CatalogError, Cluster, Document, Now, Progress, Reply, Report, Request, RestorePlan,
    Timeline,
};
use tamada_wire::backup_trial::{TrialRequest, TrialResponse};
use tamada_wire::hba::HbaStatus;
use tamada_wire::parameters::{ParametersRequest, ParametersResponse};
use tamada_wire::vip::ConnectionsUpdate;
use tokio::sync::watch;

use super::{DashboardReply, EventsRequest};
use crate::client::Client;
use crate::metrics::Page;

/// The agent's reply to a request.
pub type ReplyFuture = Pin<Box<dyn Future<Output = Reply> + Send>>;

pub type CatalogFuture = Pin<Box<dyn Future<Output = Result<Catalog, CatalogError>> + Send>>;

/// The error is a sentence for the operator.
pub type CheckFuture = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

/// A document that the agent collects on request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Inquiry {
    /// The diagnostics that any client may read.
    Diagnostics,
    /// The diagnostics with the facts that would help an attacker.
    FullDiagnostics,
    /// The same, without reusing earlier results.
    FreshDiagnostics,
    /// The full diagnostics with longer timeouts, for a host that was too busy for the usual ones.
    SlowDiagnostics,
    /// The effective configuration.
    Settings,
    /// A new comparison of the host with what the databases use.
    Equivalence,
}

/// The server reads the agent's published reports and submits requests to it.
pub trait AgentHandle: Clone + Send + Sync + 'static {
    /// The latest report. Never blocks.
    fn report(&self) -> Arc<Report>;

    /// A subscription to new reports.
    fn reports(&self) -> watch::Receiver<Arc<Report>>;

    /// Submits a request to the agent. Its reply goes to the client unchanged, except for `SetFailover`: there a
    /// success status means that the key was written, and the server then waits for the outcome.
    fn submit(&self, request: Request) -> ReplyFuture;

    /// Makes the agent probe PostgreSQL, and completes when a report with the result is published. The caller must
    /// limit the wait. A standby that is known to be on `leader_timeline` is not queried for its timeline again.
    fn refresh_status(&self, leader_timeline: Option<Timeline>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let _ = leader_timeline;
        Box::pin(std::future::ready(()))
    }

    /// The result of a read of the DCS that begins after this call; `None` if it fails. The caller must limit the wait.
    fn read_cluster(&self) -> Pin<Box<dyn Future<Output = Option<Arc<Cluster>>> + Send>> {
        Box::pin(std::future::ready(None))
    }

    /// Why this replica's data is old, however few bytes it is known to lack. Never blocks.
    fn staleness(&self) -> Option<&'static str> {
        None
    }

    /// Reads the pgBackRest repository, which takes up to a minute.
    fn backups(&self, _depth: CatalogDepth) -> CatalogFuture {
        Box::pin(std::future::ready(Err(CatalogError::NotConfigured)))
    }

    /// Checks that this member can carry out the plan. `primary` is the address of the cluster's primary, if one runs.
    fn check_restore(&self, _plan: RestorePlan, _primary: Option<(String, u16)>) -> CheckFuture {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Collects a document within a few seconds. `None` if this handle has none.
    fn inquire(&self, inquiry: Inquiry) -> Pin<Box<dyn Future<Output = Option<Value>> + Send>> {
        let _ = inquiry;
        Box::pin(std::future::ready(None))
    }

    /// The warnings that these PostgreSQL parameters would cause.
    fn try_parameters(&self, _request: ParametersRequest) -> Pin<Box<dyn Future<Output = ParametersResponse> + Send>> {
        Box::pin(std::future::ready(ParametersResponse::default()))
    }

    /// The state of `pg_hba.conf`, with a verdict on the proposed rules. Every step has a timeout.
    fn hba(&self, _proposed: Option<Vec<String>>) -> Pin<Box<dyn Future<Output = HbaStatus> + Send>> {
        Box::pin(std::future::ready(HbaStatus::default()))
    }

    /// Acts on this member's restored copy. Every step has a timeout.
    fn beside(&self, _request: super::BesideRequest) -> ReplyFuture {
        Box::pin(std::future::ready(Reply::page(501)))
    }

    /// Tries a backup repository, which takes up to a minute.
    fn try_repository(&self, _request: TrialRequest) -> Pin<Box<dyn Future<Output = TrialResponse> + Send>> {
        Box::pin(std::future::ready(TrialResponse::Failed { reason: CatalogError::NotConfigured.to_string() }))
    }

    /// `None` if this handle has no events.
    fn events(&self, _request: EventsRequest) -> Pin<Box<dyn Future<Output = Option<Value>> + Send>> {
        Box::pin(std::future::ready(None))
    }

    /// The part of a major upgrade's manifest that begins at this offset. It is read on another thread, with a timeout.
    fn manifest_chunk(&self, _offset: u64) -> Pin<Box<dyn Future<Output = Result<Vec<u8>, String>> + Send>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// How far a running clone or restore has come. It changes between HA cycles, so it is not part of the report.
    fn progress(&self) -> Option<Progress> {
        None
    }

    /// Why this member's voter takes no part in the embedded store. Never blocks.
    fn voter_problem(&self) -> Option<String> {
        None
    }

    /// `None` unless the member is part of a Citus formation. Never blocks.
    fn citus(&self) -> Option<super::CitusView> {
        None
    }

    /// Handles a Citus worker's event, within the event's own timeout.
    fn citus_event(&self, _body: Document) -> ReplyFuture {
        Box::pin(std::future::ready(Reply::page(501)))
    }

    /// Adds the metrics that are not part of the report. Never blocks.
    fn add_metrics(&self, _page: &mut Page) {}

    /// Updates what `add_metrics` shows and only a scrape needs. The caller must limit the wait.
    fn refresh_metrics(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(std::future::ready(()))
    }

    /// A file of the dashboard, by its path below `/ui/`. Never blocks.
    fn dashboard(&self, _path: &str) -> DashboardReply {
        DashboardReply::NotFound
    }

    /// The field `vip` of `GET /patroni`; `None` if no virtual IP is configured. Never blocks.
    fn virtual_ips(&self) -> Option<Value> {
        None
    }

    /// Records the client connections that the owner of a virtual IP reports. Never blocks.
    fn vip_connections(&self, _update: &ConnectionsUpdate) -> Reply {
        Reply::page(501)
    }

    fn now(&self) -> Now;

    /// The client for checking whether a switchover candidate is eligible.
    fn client(&self) -> Client;
}
