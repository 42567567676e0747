//! The commands that change the repository: they prepare the stanza, take a backup, and expire old ones.

use tamada_model::{
    Backup, Catalog, Coverage, JobEnd, Lsn, RecoveryTarget, RestoreRequest, SystemId, Uncovered, Wait, Wall,
};
use tamada_net::clock::Deadline;
use tokio::sync::watch;

use super::{Repository, TIMEOUT, command, info};
use crate::process::tool_run::run_in_background;
use crate::{CancelToken, PgError, Postgres};

impl Postgres {
    /// Makes the stanza accept the running primary, and returns its backups. It is upgraded only if it has one of the
    /// cluster's `former` system IDs, because an upgrade of another cluster's stanza would stop that one's archiving.
    pub async fn prepare_stanza(
        &self,
        system_id: Option<SystemId>,
        former: &[SystemId],
        may_create: bool,
        cancel: &CancelToken,
    ) -> Result<Vec<Backup>, PgError> {
        self.write_pgbackrest_config().await?;
        let repository = Repository { config: self.pgbackrest()?, deadline: Deadline::after(TIMEOUT) };
        let explain = |error| match error {
            PgError::TimedOut(_) => {
                PgError::Stalled(format!("the repository did not respond within {} s", TIMEOUT.as_secs()))
            }
            PgError::Misconfigured(why) => PgError::Misconfigured(format!("cannot use the repository: {why}")),
            other => other,
        };
        // The later steps are not cancelled: pgBackRest refuses a stanza that is half created.
        let info = tokio::select! {
            info = repository.json(&["info"]) => info.map_err(explain)?,
            () = cancel.cancelled() => return Err(PgError::Cancelled),
        };
        let verb = if may_create && info::lacks_stanza(&info) {
            "stanza-create"
        } else {
            let (catalog, _) = info::parse(&info, &repository.config.stanza).map_err(explain)?;
            match catalog.check_system(system_id) {
                // An upgrade that was interrupted may have changed only some of the files or repositories.
                Ok(()) if catalog.backups.is_empty() && !former.is_empty() => "stanza-upgrade",
                Ok(()) => return Ok(catalog.backups),
                Err(_) if former.contains(&catalog.system_id) => "stanza-upgrade",
                Err(foreign) => return Err(PgError::Misconfigured(foreign.to_string())),
            }
        };
        tracing::info!("running pgbackrest {verb} for the stanza {}", repository.config.stanza);
        repository.run(&[verb]).await.map(|_| Vec::new()).map_err(explain)
    }

    /// Whether unbroken WAL leads from a backup to the running primary. A gap shows only once later WAL is archived.
    pub async fn is_restorable(&self) -> Result<bool, PgError> {
        Ok(matches!(self.archive_current_wal().await?, JobEnd::Done)
            && cover_all_wal(&self.catalog_without_tails().await?, None).is_ok())
    }

    /// Expires nothing. The checkpoint is a fast one, because the wait for a spread one looks like a hung repository.
    pub async fn take_backup(
        &self,
        kind: &str,
        cancel: &CancelToken,
        percent: &watch::Sender<Option<u8>>,
    ) -> Result<(), PgError> {
        // pgBackRest refuses a primary whose pg_control still has the timeline from before the promotion.
        tokio::select! {
            done = self.checkpoint_after_promote() => done?,
            () = cancel.cancelled() => return Err(PgError::Cancelled),
        };
        let mut backup = command(&self.pgbackrest()?, "backup");
        backup.arg(format!("--type={kind}")).args(["--no-expire-auto", "--start-fast", "--log-level-console=detail"]);
        run_in_background("taking a backup", backup, &cancel.watched_by(self, Wait::Backup), percent).await
    }

    /// `false` if the operator has set `expire-auto=n`. Only pgBackRest knows all the places where that can be.
    pub async fn expires_automatically(&self) -> Result<bool, PgError> {
        let repository = Repository { config: self.pgbackrest()?, deadline: Deadline::after(TIMEOUT) };
        let help = repository.run(&["help", "backup", "expire-auto"]).await?;
        Ok(help.lines().filter_map(|line| line.strip_prefix("current: ")).all(|value| ["true", "y"].contains(&value)))
    }

    pub async fn expire_backups(&self, cancel: &CancelToken) -> Result<(), PgError> {
        let mut expire = command(&self.pgbackrest()?, "expire");
        expire.arg("--log-level-console=detail");
        run_in_background("expiring backups", expire, &cancel.watched_by(self, Wait::Backup), &Default::default()).await
    }
}

/// The newest backup in the newest timeline's history, and the end of the archive. Fails if WAL is missing between them.
pub(crate) fn cover_all_wal(catalog: &Catalog, cluster: Option<SystemId>) -> Result<(Coverage, Lsn), PgError> {
    // No archive reaches this target, so the refusal says where the WAL after the newest backup ends, and why.
    let request = RestoreRequest { target: RecoveryTarget::Lsn(Lsn::new(u64::MAX)), set: None, timeline: None };
    Err(PgError::Misconfigured(match catalog.cover(&request, cluster, Wall::default()) {
        Err(Uncovered::BeyondArchive { coverage, end, .. }) => return Ok((*coverage, end.lsn)),
        Err(Uncovered::Gap { backup, segment, .. }) => {
            format!("WAL segment {segment} is missing from the archive, after backup {backup}: take a new backup")
        }
        Err(uncovered) => uncovered.to_string(),
        Ok(_) => "the archive has an invalid WAL position".to_owned(),
    }))
}
