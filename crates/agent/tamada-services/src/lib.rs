//! What the agent does beside its HA cycle: backups, events, secrets, the roster, virtual IPs, diagnostics and more.
//!
//! A service follows the agent's reports and its configuration, and is given what it needs in a [`Context`]. The HA
//! cycle's executor may call a service, but no service knows the executor.
//!
//! One [`Runner`] supervises every lasting task: as a [`Service`] if it works in rounds, and otherwise by its `spawn`.

pub mod backups;
pub mod certificates;
pub mod citus;
pub mod claim;
pub mod databases;
pub mod dcs;
pub mod dcs_requests;
pub mod diagnostics;
pub mod equivalence;
pub mod events;
#[cfg(test)]
mod fixture;
pub mod host;
pub mod log_rotation;
pub mod manifest_source;
pub mod metrics;
pub mod operation_requests;
pub mod pgbouncer;
pub mod planned_stop;
pub mod probe;
pub mod roster;
pub mod router;
pub mod router_reads;
mod sampled;
pub mod secrets;
pub mod service;
pub mod slots;
pub mod slow_comparison;
pub mod staleness;
pub mod subnets;
pub mod upgrade;
pub mod vip;
pub mod watched_hosts;

use std::sync::Arc;
use std::time::Duration;

use tamada_api::client::Client;
use tamada_config::Layers;
use tamada_dcs::Dcs;
use tamada_model::Report;
use tamada_postgres::Postgres;
use tamada_process::runner::Runner;
use tokio::sync::watch;

use host::HostSampler;
use service::Service;

/// What the agent shares with its services.
#[derive(Clone)]
pub struct Context {
    pub dcs: Arc<dyn Dcs>,
    pub postgres: Postgres,
    pub host: HostSampler,
    pub client: Client,
    /// The effective configuration.
    pub layers: watch::Receiver<Arc<Layers>>,
    pub reports: watch::Receiver<Arc<Report>>,
    /// Whether shutdown has been requested.
    pub shutdown: watch::Receiver<bool>,
    pub runner: Runner,
    pub periods: Periods,
}

/// Scales the time between checkups, surveys and checks of the backups, and with it the wait for their events.
/// Leases, fencing, the stanza's ownership and any time that PostgreSQL or another member needs must not use it.
#[derive(Clone, Copy)]
pub struct Periods(u32);

impl Periods {
    /// Returns the real periods, unless this is a build for tests, and the test has set a divisor.
    pub fn of_this_build() -> Self {
        let variable = cfg!(feature = "short-periods").then(|| std::env::var("TAMADA_TEST_PERIOD_DIVISOR"));
        Self(variable.and_then(|text| text.ok()?.parse::<u32>().ok()).unwrap_or(1).max(1))
    }

    fn scale(self, period: Duration) -> Duration {
        period / self.0
    }
}

impl Context {
    pub fn spawn(&self, service: impl Service) {
        service::spawn(service, &self.runner, self.reports.clone(), self.layers.clone());
    }

    pub fn layers(&self) -> Arc<Layers> {
        self.layers.borrow().clone()
    }

    pub fn report(&self) -> Arc<Report> {
        self.reports.borrow().clone()
    }
}

/// What reads a repository's records and a program's output, for the properties in `tamada-fuzz`.
pub mod readers {
    pub use crate::backups::stanza::rules::{Wait, next, recognize};
    pub use crate::vip::failure::masked;
}
