//! Connects the REST thread to the agent: it reads the published report, and sends requests over channels.

use std::pin::Pin;
use std::sync::Arc;

use tamada_api::client::Client;
use tamada_api::metrics::{self, Page};
use tamada_api::server::{
    AgentHandle, CatalogFuture, CheckFuture, CitusView, DashboardReply, EventsRequest, Inquiry, ReplyFuture,
};
use tamada_dashboard::Dashboard;
use tamada_model::{CatalogDepth, Cluster, Document, Now, Progress, Reply, Report, Request, RestorePlan, Timeline};
use tamada_os::clock;
use tamada_postgres::Postgres;
use tamada_services::backups::beside::Beside;
use tamada_services::diagnostics::Collector;
use tamada_services::events::Events;
use tamada_services::metrics::AgentMetrics;
use tamada_services::probe::ProbeRequest;
use tamada_services::router_reads::RouterReads;
use tamada_services::staleness::Staleness;
use tamada_services::vip::VipStatus;
use tamada_wire::backup_trial::{TrialRequest, TrialResponse};
use tamada_wire::hba::HbaStatus;
use tamada_wire::parameters::{ParametersRequest, ParametersResponse};
use tamada_wire::vip::ConnectionsUpdate;
use tokio::sync::{mpsc, oneshot, watch};

/// A request and the channel for its reply.
pub type PendingRequest = (Request, oneshot::Sender<Reply>);

#[derive(Clone)]
pub struct ChannelHandle {
    pub reports: watch::Receiver<Arc<Report>>,
    pub requests: mpsc::Sender<PendingRequest>,
    /// Requests for a new probe of PostgreSQL. Each completes when the report contains the result.
    pub probes: mpsc::Sender<ProbeRequest>,
    pub router_reads: RouterReads,
    pub staleness: Staleness,
    pub diagnostics: Arc<Collector>,
    pub events: Events,
    pub client: Client,
    pub postgres: Postgres,
    pub vip: VipStatus,
    pub embedded_store: Option<tamada_raft::Client>,
    pub beside: Beside,
    pub citus: Option<tamada_citus::Citus>,
    pub dashboard: Dashboard,
    pub agent_metrics: AgentMetrics,
    /// What the optional parts add to `GET /metrics`.
    pub metrics: Arc<[metrics::Source]>,
}

impl AgentHandle for ChannelHandle {
    fn report(&self) -> Arc<Report> {
        self.reports.borrow().clone()
    }

    fn reports(&self) -> watch::Receiver<Arc<Report>> {
        self.reports.clone()
    }

    fn submit(&self, request: Request) -> ReplyFuture {
        let requests = self.requests.clone();
        Box::pin(async move {
            let (reply, receiver) = oneshot::channel();
            if requests.try_send((request, reply)).is_err() {
                return Reply::text(503, "the agent is busy with other requests, or shutting down");
            }
            receiver.await.unwrap_or_else(|_| Reply::text(503, "the agent is shutting down").indeterminate())
        })
    }

    fn refresh_status(&self, leader_timeline: Option<Timeline>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let probes = self.probes.clone();
        Box::pin(async move {
            let (done, receiver) = oneshot::channel();
            if probes.send(ProbeRequest { leader_timeline, done }).await.is_ok() {
                // An error means that the agent is shutting down; the old report is served then.
                let _ = receiver.await;
            }
        })
    }

    fn read_cluster(&self) -> Pin<Box<dyn Future<Output = Option<Arc<Cluster>>> + Send>> {
        Box::pin(self.router_reads.clone().read())
    }

    fn staleness(&self) -> Option<&'static str> {
        *self.staleness.borrow()
    }

    fn backups(&self, depth: CatalogDepth) -> CatalogFuture {
        let (postgres, metrics) = (self.postgres.clone(), self.agent_metrics.backups.clone());
        Box::pin(async move {
            let listing = postgres.pgbackrest().catalog(depth).await;
            metrics.record(&listing);
            listing
        })
    }

    fn check_restore(&self, plan: RestorePlan, primary: Option<(String, u16)>) -> CheckFuture {
        let postgres = self.postgres.clone();
        Box::pin(async move { postgres.check_restore(&plan, primary).await.map_err(|error| error.with_causes()) })
    }

    fn inquire(&self, inquiry: Inquiry) -> Pin<Box<dyn Future<Output = Option<serde_json::Value>> + Send>> {
        if inquiry == Inquiry::FreshDiagnostics {
            self.events.note_doctor_run();
        }
        let (diagnostics, report) = (self.diagnostics.clone(), self.report());
        Box::pin(async move { Some(diagnostics.answer(inquiry, &report).await) })
    }

    fn try_parameters(&self, request: ParametersRequest) -> Pin<Box<dyn Future<Output = ParametersResponse> + Send>> {
        let diagnostics = self.diagnostics.clone();
        Box::pin(async move { diagnostics.try_parameters(request).await })
    }

    fn hba(&self, proposed: Option<Vec<String>>) -> Pin<Box<dyn Future<Output = HbaStatus> + Send>> {
        let (diagnostics, report) = (self.diagnostics.clone(), self.report());
        Box::pin(async move { diagnostics.hba(proposed, &report).await })
    }

    fn beside(&self, request: tamada_api::server::BesideRequest) -> ReplyFuture {
        Box::pin(self.beside.clone().answer(request, self.report()))
    }

    fn try_repository(&self, request: TrialRequest) -> Pin<Box<dyn Future<Output = TrialResponse> + Send>> {
        let (diagnostics, report) = (self.diagnostics.clone(), self.report());
        Box::pin(async move { diagnostics.try_repository(request, &report).await })
    }

    fn events(&self, request: EventsRequest) -> Pin<Box<dyn Future<Output = Option<serde_json::Value>> + Send>> {
        Box::pin(self.events.clone().answer(request))
    }

    fn manifest_chunk(&self, offset: u64) -> Pin<Box<dyn Future<Output = Result<Vec<u8>, String>> + Send>> {
        let postgres = self.postgres.clone();
        Box::pin(async move { postgres.upgrade().manifest_chunk(offset).await.map_err(|error| error.with_causes()) })
    }

    fn progress(&self) -> Option<Progress> {
        self.postgres.progress()
    }

    fn voter_problem(&self) -> Option<String> {
        self.embedded_store.as_ref()?.local_problem()
    }

    fn citus(&self) -> Option<CitusView> {
        self.citus.as_ref().map(tamada_services::citus::view)
    }

    fn citus_event(&self, body: Document) -> ReplyFuture {
        let Some(citus) = self.citus.clone() else { return Box::pin(std::future::ready(Reply::page(501))) };
        Box::pin(async move { citus.receive(&body).await })
    }

    fn add_metrics(&self, page: &mut Page) {
        self.agent_metrics.write(page, &self.report(), clock::now());
        let events = self.events.list().borrow().clone();
        tamada_services::metrics::conditions::write(page, &events, clock::now().wall);
        self.metrics.iter().for_each(|source| source(page));
    }

    fn refresh_metrics(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        self.agent_metrics.backups.refresh(self.postgres.clone());
        self.agent_metrics.certificates.refresh(self.diagnostics.clone());
        Box::pin(self.agent_metrics.archive.clone().refresh())
    }

    fn dashboard(&self, path: &str) -> DashboardReply {
        self.dashboard.get(path)
    }

    fn virtual_ips(&self) -> Option<serde_json::Value> {
        self.vip.document()
    }

    fn vip_connections(&self, update: &ConnectionsUpdate) -> Reply {
        self.vip.receive(update)
    }

    fn now(&self) -> Now {
        clock::now()
    }

    fn client(&self) -> Client {
        self.client.clone()
    }
}
