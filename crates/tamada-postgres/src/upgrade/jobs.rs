//! The order of the steps in each job and task, and the stage of the marker between them.

use std::time::Duration;

use tamada_model::UpgradeStage::{Building, Built, Exchanged, Exchanging, Preparing};
use tamada_model::{JobEnd, Role, SystemId, UpgradeCheck, UpgradeJob, UpgradePlan, UpgradeStage, UpgradeTask, Wait};
use tamada_net::clock::{Deadline, mono};

use super::marker::Marker;
use super::refused;
use crate::inspect::{control, data_dir};
use crate::job::Outcome;
use crate::{CancelToken, JobHandle, PgError, Postgres, markers};

const CONTROL_TIMEOUT: Duration = Duration::from_secs(5);

impl Postgres {
    pub(crate) async fn run_upgrade_job(&self, job: &UpgradeJob, handle: &JobHandle) -> Outcome {
        let (cancel, begin) = (&handle.cancel, mono());
        match job {
            UpgradeJob::Run { plan } => self.build_with_pg_upgrade(*plan, cancel).await?,
            UpgradeJob::Link { plan, api_url, new_system_id } => {
                self.build_by_linking(*plan, api_url, *new_system_id, cancel).await?
            }
            UpgradeJob::Exchange => self.exchange().await?,
            UpgradeJob::Undo => {
                self.remove_upgrade(&[Preparing, Building, Built]).await?;
                self.reread_data().await?;
            }
        }
        tracing::info!("finished the {} in {:.1} s", job.text(), mono().since(begin).as_secs_f64());
        Ok(JobEnd::Done)
    }

    pub async fn run_upgrade_task(&self, task: &UpgradeTask, handle: &JobHandle) -> Result<UpgradeCheck, PgError> {
        match task {
            UpgradeTask::Check { plan, is_leader } => {
                Box::pin(self.check_upgrade(*plan, *is_leader, &handle.cancel)).await
            }
            UpgradeTask::Finish { plan } => self.finish_upgrade(*plan, &handle.cancel).await,
            UpgradeTask::Clean => self.remove_upgrade(&[Preparing, Exchanged]).await.map(|()| UpgradeCheck::default()),
        }
    }

    /// While two clusters share the files, no other job may start, rewind or replace either of them.
    pub(crate) async fn refuse_during_upgrade(&self) -> Result<(), PgError> {
        if self.0.upgrade.may_forbid_start() {
            self.marker_at(&[Preparing, Exchanged]).await?;
        }
        Ok(())
    }

    /// The first start of the new version has ended the old one. Its files must not stay in the tablespaces until the
    /// upgrade is finalized: pg_rewind would copy over them, and so through their hard links.
    pub(crate) fn remove_old_external_files(&self) {
        if !self.0.upgrade.is_at(Exchanged) {
            return;
        }
        let postgres = self.clone();
        tokio::spawn(async move {
            let remove = postgres.files(|config| match Marker::load(&config.data_dir)? {
                Some(marker) if marker.local.stage == Exchanged => marker.remove_asides(),
                Some(_) | None => Ok(()),
            });
            if let Err(error) = remove.await {
                tracing::warn!("cannot remove the old version's WAL and tablespaces: {}", error.with_causes());
            }
        });
    }

    pub(super) async fn with_marker<T: Send + 'static>(
        &self,
        marker: &Marker,
        work: impl FnOnce(&Marker) -> Result<T, PgError> + Send + 'static,
    ) -> Result<T, PgError> {
        let marker = marker.clone();
        self.files(move |_| work(&marker)).await
    }

    /// Fails for a marker at any other stage.
    async fn marker_at(&self, stages: &[UpgradeStage]) -> Result<Option<Marker>, PgError> {
        let seen = self.0.upgrade.clone();
        let load = self.files(move |config| {
            seen.refresh(&config.data_dir);
            Marker::load(&config.data_dir)
        });
        match load.await? {
            Some(marker) if !stages.contains(&marker.local.stage) => Err(refused(format!(
                "not possible at this stage of the upgrade to version {}: see {}",
                marker.to,
                marker.path.display()
            ))),
            marker => Ok(marker),
        }
    }

    async fn enter_stage(&self, marker: &mut Marker, stage: UpgradeStage) -> Result<(), PgError> {
        marker.local.stage = stage;
        self.with_marker(marker, Marker::save).await?;
        // A probe that is under way must not report the last stage together with the old data.
        if stage.forbids_start() {
            self.marker_at(&[stage]).await?;
        }
        Ok(())
    }

    async fn require_stopped(&self) -> Result<(), PgError> {
        self.discover()
            .await?
            .map_or(Ok(()), |server| Err(refused(format!("PostgreSQL is running (pid {})", server.pid))))
    }

    async fn build_with_pg_upgrade(&self, plan: UpgradePlan, cancel: &CancelToken) -> Result<(), PgError> {
        let is_checked = |marker: &Marker| marker.local.id == plan.id && marker.install_user.is_some();
        let marker = self.marker_at(&[Preparing]).await?.filter(is_checked);
        let mut marker = marker.ok_or_else(|| refused("the check has left no new data directory"))?;
        self.require_stopped().await?;
        // The new version could not archive this WAL.
        if self.has_unarchived_wal().await?
            && let Some(command) = self.archive_command().await
        {
            self.archive_all(&command, &cancel.watched_by(self, Wait::Archiver)).await?;
        }
        // A tablespace may have been created since the check.
        let mut marker = self.files(move |config| marker.survey(config).map(|()| marker)).await?;
        self.enter_stage(&mut marker, Building).await?;
        self.upgrade_data(&marker, cancel).await?;
        // The manifest need not be durable, so it is written after the sync.
        self.with_marker(&marker, |marker| marker.enable_old().and_then(|()| marker.sync_new())).await?;
        self.build_manifest(&marker.data_dir, &marker.new_dir(), cancel).await?;
        self.end_building(marker, None).await
    }

    async fn build_by_linking(
        &self,
        plan: UpgradePlan,
        api_url: &str,
        id: SystemId,
        cancel: &CancelToken,
    ) -> Result<(), PgError> {
        self.remove_upgrade(&[Preparing, Building, Built]).await?;
        self.marker_at(&[]).await?;
        self.require_stopped().await?;
        let mut marker = self.files(move |config| Marker::begin(config, &plan)).await?;
        self.enter_stage(&mut marker, Building).await?;
        self.link_from_manifest(api_url, &marker.data_dir, &marker.new_dir(), cancel).await?;
        self.end_building(marker, Some(id)).await
    }

    async fn end_building(&self, mut marker: Marker, expected: Option<SystemId>) -> Result<(), PgError> {
        let new = control::run_pg_controldata(&self.tools().of(marker.to), &marker.new_dir(), CONTROL_TIMEOUT).await?;
        if new.system_id.is_none() || expected.is_some_and(|id| new.system_id != Some(id)) {
            return Err(refused("the new data directory does not have the system ID of this upgrade"));
        }
        marker.local.new_system_id = new.system_id;
        marker.old_control = self.with_marker(&marker, |marker| Ok(marker.old_control_checksum())).await?;
        self.enter_stage(&mut marker, Built).await
    }

    async fn exchange(&self) -> Result<(), PgError> {
        let marker = self.marker_at(&[Built, Exchanging, Exchanged]).await?;
        let mut marker = marker.ok_or_else(|| refused("this member has no new data directory"))?;
        if marker.local.stage == Exchanged {
            return Ok(());
        }
        if marker.local.stage == Built {
            self.require_stopped().await?;
            self.with_marker(&marker, Marker::check_unchanged).await?;
            self.enter_stage(&mut marker, Exchanging).await?;
        }
        self.remove_manifest().await?;
        let others = self.0.markers.clone();
        self.with_marker(&marker, move |marker| {
            others.erase(markers::Marker::RestoreCommand);
            marker.exchange()
        })
        .await?;
        self.forget_data();
        self.0.conf.with(|conf| conf.forget_version());
        self.reread_data().await?;
        self.enter_stage(&mut marker, Exchanged).await
    }

    /// An agent that has started without a `pg_control` has no role yet.
    async fn reread_data(&self) -> Result<(), PgError> {
        let read = self.files(|it| Ok((data_dir::major(&it.data_dir), data_dir::recovery_configured(&it.data_dir))));
        let (major, is_standby) = read.await?;
        self.set_data_major(major);
        match self.role() == Role::Uninitialized {
            true => self.adopt_stopped(is_standby).await,
            false => self.refresh_control(Deadline::after(CONTROL_TIMEOUT)).await,
        }
        Ok(())
    }

    /// Ends the upgrade's processes, and removes its files.
    pub(super) async fn remove_upgrade(&self, stages: &[UpgradeStage]) -> Result<(), PgError> {
        let Some(marker) = self.marker_at(stages).await? else { return Ok(()) };
        self.end_upgrade_processes(&marker).await?;
        self.remove_manifest().await?;
        self.with_marker(&marker, Marker::remove).await
    }
}
