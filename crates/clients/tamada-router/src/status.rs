//! What a running router shows of itself: its metrics, and why it does not work.

use tamada_api::metrics::{Kind, Page};
use tokio::sync::watch;

use crate::proxy::{BackendStatistics, Meter, Port, PortStatistics, Routes, Statistics};

/// A view of a router, for any thread. Nothing here blocks.
#[derive(Clone)]
pub struct Monitor {
    pub(crate) state: watch::Receiver<State>,
    pub(crate) routes: watch::Receiver<Routes>,
}

#[derive(Clone, Default)]
pub(crate) struct State {
    /// The outcome of the last attempt to start or to apply the settings.
    pub outcome: Option<Result<(), String>>,
    pub meter: Option<Meter>,
    pub listening: Vec<Port>,
}

type PortValue = fn(&PortStatistics) -> u64;
type BackendValue = fn(&BackendStatistics) -> u64;

const PORT_METRICS: [(&str, Kind, &str, PortValue); 3] = [
    ("tamada_router_held_connections", Kind::Gauge, "Connections that wait for a server.", |port| port.held),
    ("tamada_router_held_connections_total", Kind::Counter, "Connections that had to wait.", |port| port.held_total),
    ("tamada_router_cancel_requests_total", Kind::Counter, "Query cancellations.", |port| port.cancel_requests),
];

const BACKEND_METRICS: [(&str, Kind, &str, BackendValue); 5] = [
    ("tamada_router_connections", Kind::Gauge, "Open connections to the backend.", |backend| backend.open),
    ("tamada_router_connections_total", Kind::Counter, "Connections made to the backend.", |backend| backend.total),
    ("tamada_router_failed_connects_total", Kind::Counter, "Failed attempts to connect.", |backend| {
        backend.failed_connects
    }),
    ("tamada_router_sent_bytes_total", Kind::Counter, "Bytes sent to the backend.", |backend| backend.bytes_to_server),
    ("tamada_router_received_bytes_total", Kind::Counter, "Bytes from the backend.", |backend| backend.bytes_to_client),
];

impl Monitor {
    /// Why the router does not run as configured. It keeps trying.
    pub fn failure(&self) -> Option<String> {
        if self.state.has_changed().is_err() {
            return Some("the router's thread has ended; this is a bug, please report it with the log".to_owned());
        }
        self.state.borrow().outcome.clone()?.err()
    }

    /// The outcome of the first attempt to open the DCS client and to listen.
    pub async fn started(&mut self) -> Result<(), String> {
        // An error means that the thread has ended, which `failure` reports.
        let _ = self.state.wait_for(|state| state.outcome.is_some()).await;
        self.failure().map_or(Ok(()), Err)
    }

    /// Completes when the router's thread has ended.
    pub async fn ended(&mut self) {
        while self.state.changed().await.is_ok() {}
    }

    /// The members that get the port's new connections.
    pub(crate) fn backends(&self, port: Port) -> Vec<String> {
        let routes = self.routes.borrow();
        let backends = match port {
            Port::ReadWrite => routes.primary.as_slice(),
            Port::ReadOnly if routes.replicas.is_empty() => routes.fallback.as_slice(),
            Port::ReadOnly => routes.replicas.as_slice(),
        };
        backends.iter().map(|backend| backend.name.clone()).collect()
    }

    pub fn add_up_metric(page: &mut Page, is_up: bool) {
        page.family("tamada_router_up", Kind::Gauge, "Whether the router listens as configured.")
            .sample(&[], u8::from(is_up));
    }

    pub fn add_metrics(&self, page: &mut Page) {
        let meter = self.state.borrow().meter.clone();
        let is_up = meter.is_some() && self.failure().is_none();
        Self::add_up_metric(page, is_up);
        let Some(Statistics { ports, backends, max_connections }) = meter.map(|meter| meter.statistics()) else {
            return;
        };
        page.family("tamada_router_max_connections", Kind::Gauge, "The limit in force.").sample(&[], max_connections);
        let mut family = page.family("tamada_router_backends", Kind::Gauge, "Members that get new connections.");
        ports.iter().for_each(|port| family.sample(&[("port", port.port.key())], self.backends(port.port).len()));
        for (name, kind, help, value) in PORT_METRICS {
            let mut family = page.family(name, kind, help);
            ports.iter().for_each(|port| family.sample(&[("port", port.port.key())], value(port)));
        }
        let mut family =
            page.family("tamada_router_rejected_connections_total", Kind::Counter, "Connections that got an error.");
        for port in &ports {
            family.sample(&[("port", port.port.key()), ("reason", "unavailable")], port.rejected_unavailable);
            family.sample(&[("port", port.port.key()), ("reason", "too_many")], port.rejected_too_many);
        }
        for (name, kind, help, value) in BACKEND_METRICS {
            let mut family = page.family(name, kind, help);
            for backend in &backends {
                family.sample(&[("port", backend.port.key()), ("backend", &backend.name)], value(backend));
            }
        }
    }
}
