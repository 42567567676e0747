//! Takes over the server of `tamada init --adopt`, before the agent joins the cluster.
//!
//! Until the DCS can be read, the server stays under its old service. It needs no lease meanwhile: no other member has
//! data, or may create any.

use std::time::Duration;

use tamada_fence::data_dirs::patroni_of;
use tamada_init::Takeover;
use tamada_model::{Cluster, Job, JobEnd, State};
use tamada_postgres::{JobHandle, Postgres};
use tamada_process::systemd;
use tamada_services::dcs::OpenDcs;
use tokio::time::timeout;

use super::{DcsWait, FIRST_READ_TIMEOUT, RETRY_INTERVAL, clock};
use crate::runtime::FatalError;
use crate::signals::{Signal, Signals};

/// An attempt that failed runs statements again, so it is repeated less often than a read of the DCS.
const PREPARE_INTERVAL: Duration = Duration::from_secs(5);
const DISK_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("PostgreSQL is left as it is until all voters run: {0}")]
    NoDcs(String),
    #[error("cannot adopt PostgreSQL: the DCS already has a cluster of this name")]
    OtherCluster,
    #[error(
        "cannot adopt PostgreSQL while Patroni (pid {0}) manages it\nHint: pause that cluster, and stop and disable Patroni on all its hosts."
    )]
    Patroni(i32),
    #[error("cannot adopt PostgreSQL yet: {0}")]
    NotPrepared(String),
    #[error("a signal arrived before the restart, so PostgreSQL is not adopted yet")]
    Signalled(Signal),
    #[error(
        "the adoption failed, and PostgreSQL runs with its old configuration: {0}\n\
         Hint: correct that, and try again with: sudo systemctl restart --no-block tamada"
    )]
    Undone(String),
    #[error(
        "the adoption failed: {cause}; going back to the old configuration failed too: {undo}\n\
         Hint: correct that, start PostgreSQL's old service, and run: sudo systemctl restart --no-block tamada"
    )]
    NotUndone { cause: String, undo: String },
}

impl DcsWait<'_> {
    /// Returns at once unless an adoption is due. `None` if a signal asked the agent to exit.
    pub(super) async fn open_and_adopt(&mut self, signals: &mut Signals) -> Result<Option<OpenDcs>, FatalError> {
        let is_due = self.is_adoption_due().await?;
        self.spares_primary = is_due;
        if !self.await_own_address(signals).await {
            return Ok(None);
        }
        let mut dcs = self.open().await?;
        while is_due && let Err(obstacle) = self.adopt(&dcs, signals).await {
            let message = obstacle.to_string();
            // The reads fail on each missing voter in turn.
            let subject = if matches!(obstacle, Obstacle::NoDcs(_)) { String::new() } else { message.clone() };
            systemd::notify_status(&message.replace('\n', " "));
            if !self.was_just_logged(&subject) {
                tracing::warn!("{message}");
                self.logged = Some((subject, clock::now().mono));
            }
            let signal = match obstacle {
                Obstacle::Signalled(signal) => Ok(signal),
                Obstacle::NoDcs(_) => timeout(RETRY_INTERVAL, signals.next()).await,
                Obstacle::OtherCluster | Obstacle::Patroni(_) | Obstacle::NotPrepared(_) => {
                    timeout(PREPARE_INTERVAL, signals.next()).await
                }
                // Each attempt would restart the server.
                Obstacle::Undone(_) | Obstacle::NotUndone { .. } => Ok(signals.next().await),
            };
            match signal {
                Err(_) => {}
                Ok(Signal::Reload) => dcs = self.reload(dcs).await?,
                Ok(Signal::Stop) => {
                    if let Some(embedded) = dcs.embedded {
                        embedded.stop().await;
                    }
                    return Ok(None);
                }
            }
        }
        Ok(Some(dcs))
    }

    /// Without an answer the agent must not join: it would manage the server without its settings and the new roles.
    /// Nor may the disk delay the stop of a primary whose lease ends.
    async fn is_adoption_due(&self) -> Result<bool, FatalError> {
        let config = &self.checked().postgres;
        if !Takeover::new(config.clone()).is_possible() {
            return Ok(false);
        }
        match timeout(self.limit(DISK_TIMEOUT), self.step(|takeover| Ok(takeover.is_due()))).await {
            Ok(is_due) => is_due.map_err(FatalError::new),
            Err(_) => Err(self.fail(format!("the directory of {} does not respond", config.pgpass.display())).await),
        }
    }

    async fn adopt(&mut self, dcs: &OpenDcs, signals: &mut Signals) -> Result<(), Obstacle> {
        let read = dcs.store.read(FIRST_READ_TIMEOUT).await;
        let cluster = read.map_err(|error| Obstacle::NoDcs(error.to_string()))?;
        if cluster.system_id().is_some() || !cluster.is_unlocked() {
            return Err(Obstacle::OtherCluster);
        }
        if let Some(pid) = patroni_of(&self.checked().postgres.data_dir) {
            return Err(Obstacle::Patroni(pid));
        }
        self.step(Takeover::prepare).await.map_err(Obstacle::NotPrepared)?;
        // The checkpoint can take minutes. An agent that was stopped meanwhile would leave the server down.
        if let Ok(signal) = timeout(Duration::ZERO, signals.next()).await {
            return Err(Obstacle::Signalled(signal));
        }
        tracing::info!("adopting PostgreSQL: restarting it with the cluster's configuration");
        if let Err(cause) = self.restart(&cluster).await {
            return Err(match self.step(Takeover::undo).await {
                Ok(()) => Obstacle::Undone(cause),
                Err(undo) => Obstacle::NotUndone { cause, undo },
            });
        }
        self.step(Takeover::finish).await.map_err(Obstacle::NotPrepared)
    }

    /// The HA cycle would start stopped data as a standby and promote it, which takes longer and empties unlogged
    /// tables. It registers only a server that its own `Postgres` has not started, so this uses another.
    async fn restart(&mut self, cluster: &Cluster) -> Result<(), String> {
        let dynamic = self.step(Takeover::switch).await?;
        self.configuration.adopt(dynamic);
        let postgres = Postgres::open(self.checked().postgres.clone()).await.map_err(|error| error.to_string())?;
        postgres.standbys().record_members(cluster, self.checked().settings.ttl);
        let start = Job::StartPrimary { timeout: Duration::ZERO, sync_names: None };
        let end = postgres.run(start, JobHandle::new(State::Starting)).await;
        if let JobEnd::Failed(cause) = end { Err(cause) } else { Ok(()) }
    }

    async fn step<T: Send + 'static>(&self, step: fn(&Takeover) -> Result<T, tamada_init::Error>) -> Result<T, String> {
        let takeover = Takeover::new(self.checked().postgres.clone());
        let result = tokio::task::spawn_blocking(move || step(&takeover).map_err(|error| error.to_string())).await;
        result.map_err(|panic| panic.to_string())?
    }
}
