//! The interface through which the REST server uses the agent.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use serde_json::Value;
use tamada_backup::{Catalog, CatalogDepth, CatalogError};
use tamada_model::{Cluster, Now, Progress, Reply, Report, Request, RestorePlan, Timeline};
use tamada_net::tls::Fingerprint;
use tokio::sync::watch;

use super::DashboardReply;
use crate::client::Client;
use crate::metrics::Page;
use crate::routes::ServiceRequest;

/// The agent's reply to a request.
pub type ReplyFuture = Pin<Box<dyn Future<Output = Reply> + Send>>;

pub type CatalogFuture = Pin<Box<dyn Future<Output = Result<Catalog, CatalogError>> + Send>>;

/// The error is a sentence for the operator.
pub type CheckFuture = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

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
        Box::pin(std::future::ready(Err(CatalogError::NotConfigured { group: None })))
    }

    /// Checks that this member can carry out the plan. `primary` is the address of the cluster's primary, if one runs.
    fn check_restore(&self, _plan: RestorePlan, _primary: Option<(String, u16)>) -> CheckFuture {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Answers a route that the server only parses. Every step has a timeout.
    fn answer(&self, _request: ServiceRequest) -> ReplyFuture {
        Box::pin(std::future::ready(Reply::page(501)))
    }

    /// Acts on this member's restored copy. Every step has a timeout.
    fn beside(&self, _request: super::BesideRequest) -> ReplyFuture {
        Box::pin(std::future::ready(Reply::page(501)))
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
    fn voter_problem(&self) -> Option<VoterProblem> {
        None
    }

    /// Whether this is the certificate of a removed or replaced host. Never blocks.
    fn is_revoked(&self, _certificate: Fingerprint) -> bool {
        false
    }

    /// `None` unless the member is part of a Citus formation. Never blocks.
    fn citus(&self) -> Option<super::CitusView> {
        None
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

    fn now(&self) -> Now;

    /// The client for checking whether a switchover candidate is eligible.
    fn client(&self) -> Client;
}

pub struct VoterProblem {
    pub text: String,
    pub is_of_disk: bool,
}
