//! The local member as the coordinator's and the worker's tasks see it: its role, its timeouts and its database.

use std::sync::Arc;
use std::time::Duration;

use tamada_api::client::Client;
use tamada_config::Layers;
use tamada_dcs::{Dcs, DcsError};
use tamada_model::citus::{CitusConfig, Group};
use tamada_model::{DcsScope, DcsTimeouts, MemberName, Report};
use tamada_os::clock::mono;
use tamada_postgres::Postgres;
use tamada_process::runner::Runner;
use tokio::sync::watch;

use crate::status::{Status, Topic};

/// For a read of another group's keys. The last known state is used after it.
pub const DCS_TIMEOUT: Duration = Duration::from_secs(3);

type OpenDcs = Box<dyn Fn(DcsScope) -> Result<Arc<dyn Dcs>, DcsError> + Send + Sync>;

pub struct Inputs {
    pub config: CitusConfig,
    pub postgres: Postgres,
    pub client: Client,
    /// Opens a further client of the member's DCS.
    pub open_dcs: OpenDcs,
    pub configuration: watch::Receiver<Arc<Layers>>,
    pub reports: watch::Receiver<Arc<Report>>,
    pub runner: Runner,
}

pub struct LocalMember {
    pub inputs: Inputs,
    pub status: Status,
}

impl LocalMember {
    pub fn new(inputs: Inputs) -> Self {
        Self { inputs, status: Status::default() }
    }

    pub fn name(&self) -> MemberName {
        self.inputs.reports.borrow().name.clone()
    }

    pub fn timeouts(&self) -> DcsTimeouts {
        self.inputs.configuration.borrow().checked.settings.dcs_timeouts()
    }

    pub fn loop_wait(&self) -> Duration {
        self.inputs.configuration.borrow().checked.settings.loop_wait
    }

    pub fn open(&self, group: Group) -> Result<Arc<dyn Dcs>, DcsError> {
        let scope = scope_of(group, &self.inputs.configuration.borrow().checked.dcs_scope);
        (self.inputs.open_dcs)(scope)
    }

    /// Gives a client what a reload may have changed, such as Consul's token.
    pub fn reconfigure(&self, dcs: &dyn Dcs) {
        dcs.reconfigure(&self.inputs.configuration.borrow().checked.dcs.clone().without_service());
    }

    pub async fn until(&self, condition: impl Fn(&Report) -> bool) {
        let mut reports = self.inputs.reports.clone();
        let agent_is_exiting = reports.wait_for(|report| condition(report)).await.is_err();
        if agent_is_exiting {
            std::future::pending().await
        }
    }

    pub async fn until_primary(&self) {
        self.until(|report| report.probed_primary(mono()).is_some()).await;
    }

    /// A probe that fails does not end the time as the primary.
    pub async fn until_not_primary(&self) {
        self.until(|report| !report.is_working_primary(mono())).await;
    }

    /// A new cluster gets the database at its bootstrap. This covers adopted and restored data.
    pub async fn maintain_database(&self) {
        loop {
            self.until_primary().await;
            let prepare = async {
                while let Err(error) = self.inputs.postgres.prepare_citus().await {
                    let (database, error) = (&self.inputs.config.database, error.with_causes());
                    self.status
                        .set(Topic::Database, Some(format!("Citus is not set up in the database {database}: {error}")));
                    tokio::time::sleep(self.loop_wait()).await;
                }
                self.status.set(Topic::Database, None);
                std::future::pending().await
            };
            tokio::select! {
                () = self.until_not_primary() => self.status.set(Topic::Database, None),
                () = prepare => {}
            }
        }
    }
}

/// For a client that reads a group's keys, and is no member of it.
pub fn scope_of(group: Group, own: &DcsScope) -> DcsScope {
    let (formation, _) = own.base.rsplit_once('/').unwrap_or_default();
    DcsScope { base: format!("{formation}/{group}"), name: MemberName::new(""), timeouts: own.timeouts }
}
