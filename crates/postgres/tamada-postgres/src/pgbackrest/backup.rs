//! Prepares the stanza, and takes a backup.

use tamada_backup::Backup;
use tamada_model::{SystemId, Wait};
use tokio::sync::watch;

use super::{PgBackRest, Recheck, TIMEOUT, command, info};
use crate::watch::tool_run::run_in_background;
use crate::{CancelToken, PgError, Postgres};

/// pgBackRest's exit code for a command that must run on another host.
const WRONG_HOST: &str = "72";
/// Its exit code for a file that it has read, and cannot parse.
const BAD_FORMAT: &str = "29";

impl PgBackRest {
    /// Makes the stanza accept the running primary, and returns the cluster's backups. It is upgraded only if it has one
    /// of the cluster's `former` system IDs, because an upgrade of another cluster's stanza would stop that one's archiving.
    pub async fn prepare_stanza(
        &self,
        system_id: Option<SystemId>,
        former: &[SystemId],
        may_create: bool,
        cancel: &CancelToken,
    ) -> Result<Vec<Backup>, PgError> {
        self.write_config().await?;
        let repository = self.repository()?;
        // The later steps are not cancelled: pgBackRest refuses a stanza that is half created.
        let info = cancel.unless_cancelled(repository.json(&["info"])).await.map_err(explain)?;
        let verb = if may_create && info::lacks_stanza(&info) {
            "stanza-create"
        } else {
            let info::Stanza { catalog, has_backup_since_upgrade, .. } =
                info::parse(&info, &repository.config.stanza, repository.config.group).map_err(explain)?;
            match catalog.check_system(system_id) {
                // An upgrade that was interrupted may have changed only some of the files or repositories.
                Ok(()) if !has_backup_since_upgrade && !former.is_empty() => "stanza-upgrade",
                Ok(()) => return Ok(self.with_own_history(catalog).own_backups().cloned().collect()),
                Err(_) if former.contains(&catalog.system_id) => "stanza-upgrade",
                Err(foreign) => return Err(PgError::Misconfigured(foreign.to_string())),
            }
        };
        tracing::info!("running pgbackrest {verb} for the stanza {}", repository.config.stanza);
        let done =
            if verb == "stanza-create" { self.create_stanza(&repository).await } else { repository.run(&[verb]).await };
        done.map(|_| Vec::new()).map_err(explain)
    }

    /// Expires nothing. The checkpoint is a fast one, because the wait for a spread one looks like a hung repository.
    /// Returns pgBackRest's warnings.
    pub async fn take_backup(
        &self,
        primary: &Postgres,
        kind: &str,
        cancel: &CancelToken,
        percent: &watch::Sender<Option<u8>>,
    ) -> Result<Vec<String>, PgError> {
        // pgBackRest refuses a primary whose pg_control still has the timeline from before the promotion.
        cancel.unless_cancelled(primary.0.histories.checkpoint_after_promote()).await?;
        let kind = cancel.unless_cancelled(self.kind_with_own_base(kind)).await?;
        let prepare = async { Ok(command(&self.tool_for_backup().await?, "backup", &self.connector).await) };
        let mut backup = cancel.unless_cancelled(prepare).await?;
        backup.arg(format!("--type={kind}")).args(["--no-expire-auto", "--start-fast", "--log-level-console=detail"]);
        let cancel = cancel.watched_by(&primary.0.waits, Wait::Backup);
        let group = self.config.get().group();
        run_in_background("taking a backup", backup, group, &cancel, percent).await.map_err(|error| match error {
            // A full backup reads only the manifests of directories that pgBackRest no longer lists as backups.
            PgError::Exited { code, detail, .. }
                if kind == "full" && code == BAD_FORMAT && detail.contains("unable to load backup manifest") =>
            {
                PgError::Misconfigured(format!(
                    "remove the directory of this broken backup from the repository: {detail}"
                ))
            }
            error => error,
        })
    }

    /// `full` if a backup of this kind would depend on one that is not in the cluster's history, or is broken.
    async fn kind_with_own_base<'k>(&self, kind: &'k str) -> Result<&'k str, PgError> {
        if kind == "full" {
            return Ok(kind);
        }
        let mut repository = self.repository()?;
        let info::Stanza { catalog, references, .. } = self.read_stanza(&mut repository).await.map_err(explain)?;
        let mut catalog = self.with_own_history(catalog);
        self.inspect_backups(&repository, &mut catalog, &references, Recheck::All).await;
        let foreign = catalog.unfit_base(kind).map(|base| format!("{} is not in the cluster's history", base.label));
        let broken = || catalog.broken_base(kind)?.restorability_of_files().problem();
        let Some(why) = foreign.or_else(broken) else { return Ok(kind) };
        tracing::info!("taking a full backup instead, because {why}");
        Ok("full")
    }

    /// Whether pgBackRest has left a backup or an expiry to the host of this clone's repository, which is one of several.
    pub fn is_left_to_repository_host(&self, error: &PgError) -> bool {
        self.repo.is_some() && matches!(error, PgError::Exited { code, .. } if code == WRONG_HOST)
    }
}

pub(super) fn explain(error: PgError) -> PgError {
    match error {
        PgError::TimedOut(_) => {
            PgError::Stalled(format!("the repository did not respond within {} s", TIMEOUT.as_secs()))
        }
        PgError::Misconfigured(why) => PgError::Misconfigured(format!("cannot use the repository: {why}")),
        other => other,
    }
}
