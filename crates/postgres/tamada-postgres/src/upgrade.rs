//! The steps of a major upgrade on this member. `jobs.rs` has their order.

mod archive;
mod as_member;
mod check;
mod directories;
mod finish;
pub(crate) mod huge_pages;
mod inventory;
mod jobs;
pub(crate) mod manifest;
pub mod marker;
mod needs;
pub(crate) mod notes;
mod pg_upgrade;
mod programs;
mod rebuilds;
mod servers;
mod statistics;
mod trial;
mod unique_indexes;

use std::sync::OnceLock;

use tamada_model::UpgradeStage::{self, Exchanged, Preparing};
use tamada_process::disk::ThreadLimit;

use crate::connect::Connector;
use crate::disk::FileOps;
use crate::guarded::Guarded;
use crate::tools::Tools;
use crate::{CancelToken, PgError, Postgres};
use manifest::ManifestSource;
use marker::{LastSeen, Marker};

/// What an upgrade keeps beside the data directory, from one step to the next: its marker, its manifest, and the
/// processes that an earlier agent may have left.
pub struct MajorUpgrade {
    files: FileOps,
    pub(crate) seen: LastSeen,
    manifest_source: OnceLock<ManifestSource>,
    /// For the standbys' requests for the manifest.
    manifest_reads: ThreadLimit,
    /// Without it, a repetition analyzes all relations.
    unanalyzed: Guarded<statistics::Failed>,
}

/// One job or task of an upgrade.
#[derive(Clone, Copy)]
struct Step<'s> {
    upgrade: &'s MajorUpgrade,
    /// The instance whose data is upgraded. It also watches the step's programs for progress.
    member: &'s Postgres,
    tools: &'s Tools,
    files: &'s FileOps,
    connector: &'s Connector,
    cancel: &'s CancelToken,
}

impl MajorUpgrade {
    pub(crate) fn new(files: &FileOps) -> Self {
        Self {
            files: files.clone(),
            seen: LastSeen::default(),
            manifest_source: OnceLock::new(),
            manifest_reads: ThreadLimit::new(2),
            unanalyzed: Guarded::default(),
        }
    }

    /// While two clusters share the files, no other job may start, rewind or replace either of them.
    pub(crate) async fn refuse_other_jobs(&self) -> Result<(), PgError> {
        if self.seen.may_forbid_start() {
            self.marker_at(&[Preparing, Exchanged]).await?;
        }
        Ok(())
    }

    async fn with_marker<T: Send + 'static>(
        &self,
        marker: &Marker,
        work: impl FnOnce(&Marker) -> Result<T, PgError> + Send + 'static,
    ) -> Result<T, PgError> {
        let marker = marker.clone();
        self.files.run(move |_| work(&marker)).await
    }

    /// Fails for a marker at any other stage.
    async fn marker_at(&self, stages: &[UpgradeStage]) -> Result<Option<Marker>, PgError> {
        let seen = self.seen.clone();
        let load = self.files.run(move |config| {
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

    /// Ends the upgrade's processes, and removes its files.
    async fn remove(&self, stages: &[UpgradeStage]) -> Result<(), PgError> {
        let Some(marker) = self.marker_at(stages).await? else { return Ok(()) };
        self.end_processes(&marker).await?;
        self.remove_manifest().await?;
        self.with_marker(&marker, Marker::remove).await
    }
}

fn refused(why: impl Into<String>) -> PgError {
    PgError::Misconfigured(why.into())
}
