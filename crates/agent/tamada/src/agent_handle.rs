//! Connects the REST thread to the agent: it reads the published report, and sends requests over channels.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tamada_api::client::Client;
use tamada_api::metrics::{self, Page};
use tamada_api::routes::ServiceRequest;
use tamada_api::server::{
    AgentHandle, CatalogFuture, CheckFuture, CitusView, DashboardReply, Fingerprint, ReplyFuture, VoterProblem,
};
use tamada_backup::CatalogDepth;
use tamada_dashboard::Dashboard;
use tamada_model::{Cluster, Now, Progress, Reply, Report, Request, RestorePlan, Timeline};
use tamada_os::clock;
use tamada_postgres::Postgres;
use tamada_services::backups::beside::Beside;
use tamada_services::certificates::Revoked;
use tamada_services::diagnostics::{Collector, Inquiry};
use tamada_services::events::Events;
use tamada_services::host::HostSampler;
use tamada_services::metrics::AgentMetrics;
use tamada_services::probe::ProbeRequest;
use tamada_services::router_reads::RouterReads;
use tamada_services::staleness::Staleness;
use tamada_services::vip::VipStatus;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

/// The steps of a trial have shorter timeouts, so this one expires only if the check hangs.
const PARAMETERS_TIMEOUT: Duration = Duration::from_secs(60);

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
    pub host: HostSampler,
    pub vip: VipStatus,
    pub embedded_store: Option<tamada_raft::Client>,
    pub revoked: Option<Revoked>,
    pub beside: Beside,
    pub citus: Option<tamada_citus::Citus>,
    pub dashboard: Dashboard,
    pub agent_metrics: AgentMetrics,
    /// What the optional parts add to `GET /metrics`.
    pub metrics: Arc<[metrics::Source]>,
}

impl ChannelHandle {
    async fn ask_service(self, request: ServiceRequest) -> Reply {
        let (diagnostics, report) = (&self.diagnostics, self.report());
        let document = match request {
            ServiceRequest::Diagnostics => diagnostics.answer(Inquiry::Diagnostics, &report).await,
            ServiceRequest::FullDiagnostics => diagnostics.answer(Inquiry::FullDiagnostics, &report).await,
            ServiceRequest::SlowDiagnostics => diagnostics.answer(Inquiry::SlowDiagnostics, &report).await,
            ServiceRequest::FreshDiagnostics => {
                self.events.note_doctor_run();
                diagnostics.answer(Inquiry::FreshDiagnostics, &report).await
            }
            ServiceRequest::Settings => diagnostics.answer(Inquiry::Settings, &report).await,
            ServiceRequest::Equivalence => diagnostics.answer(Inquiry::Equivalence, &report).await,
            ServiceRequest::Parameters(body) => {
                match timeout(PARAMETERS_TIMEOUT, diagnostics.try_parameters(body)).await {
                    Ok(response) => json!(response),
                    Err(_) => return Reply::text(504, "the check timed out"),
                }
            }
            ServiceRequest::Hba(body) => json!(diagnostics.hba(body, &report).await),
            ServiceRequest::BackupTrial(body) => json!(diagnostics.try_repository(body, &report).await),
            ServiceRequest::ReplayPlan => match self.postgres.plan_replay().await {
                Ok(plan) => json!(plan),
                Err(error) => return Reply::text(502, error.with_causes()),
            },
            ServiceRequest::Events => json!(self.events.document()),
            ServiceRequest::MergeEvents(theirs) => json!(self.events.merge(&theirs)),
            ServiceRequest::NotifyTest => match self.events.test_notify().await {
                Some(results) => json!(results),
                None => return Reply::page(501),
            },
            ServiceRequest::VipConnections(update) => return self.vip.receive(&update),
            ServiceRequest::Citus(body) | ServiceRequest::Mpp(body) => {
                let Some((citus, event)) = self.citus.as_ref().zip(body.as_object()) else { return Reply::page(501) };
                return citus.receive(event).await;
            }
        };
        Reply::json(200, document)
    }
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

    fn answer(&self, request: ServiceRequest) -> ReplyFuture {
        Box::pin(self.clone().ask_service(request))
    }

    fn beside(&self, request: tamada_api::server::BesideRequest) -> ReplyFuture {
        Box::pin(self.beside.clone().answer(request, self.report()))
    }

    fn manifest_chunk(&self, offset: u64) -> Pin<Box<dyn Future<Output = Result<Vec<u8>, String>> + Send>> {
        let postgres = self.postgres.clone();
        Box::pin(async move { postgres.upgrade().manifest_chunk(offset).await.map_err(|error| error.with_causes()) })
    }

    fn progress(&self) -> Option<Progress> {
        self.postgres.waits().progress()
    }

    fn voter_problem(&self) -> Option<VoterProblem> {
        let store = self.embedded_store.as_ref()?;
        Some(VoterProblem { text: store.local_problem()?, is_of_disk: store.has_disk_problem() })
    }

    fn is_revoked(&self, certificate: Fingerprint) -> bool {
        self.revoked.as_ref().is_some_and(|revoked| revoked.contains(certificate))
    }

    fn citus(&self) -> Option<CitusView> {
        self.citus.as_ref().map(tamada_services::citus::view)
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
        Box::pin(self.agent_metrics.archive.clone().refresh(self.host.clone()))
    }

    fn dashboard(&self, path: &str) -> DashboardReply {
        self.dashboard.get(path)
    }

    fn virtual_ips(&self) -> Option<serde_json::Value> {
        self.vip.document()
    }

    fn now(&self) -> Now {
        clock::now()
    }

    fn client(&self) -> Client {
        self.client.clone()
    }
}
