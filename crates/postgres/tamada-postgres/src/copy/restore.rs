//! Restores a backup into the copy's directory, whatever paths the backup and `pgbackrest.conf` name.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use tamada_model::{Lsn, RestorePlan, SegmentSize, Wait};
use tamada_pg_client::Client;
use tokio::process::Command;
use tokio::sync::watch;

use super::wal_filter::WalFilter;
use super::{CopyProgress, RestoredCopy};
use crate::configure::files;
use crate::connect::StatementTimeout;
use crate::inspect::history;
use crate::pgbackrest::Manifest;
use crate::roles::{self, access::RestoredAccess};
use crate::{CancelToken, PgError};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Overrides the options in an operator's `pgbackrest.conf` that would write elsewhere, or leave data out.
const ISOLATION: [&str; 7] = [
    "--no-link-all",
    "--reset-link-map",
    "--reset-tablespace-map-all",
    "--reset-db-include",
    "--reset-db-exclude",
    "--no-delta",
    "--log-level-file=off",
];

const PREPARED: &str = "SELECT database, format('ROLLBACK PREPARED %L', gid) FROM pg_prepared_xacts";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplayEnd {
    /// The plan's target. PostgreSQL fails if the WAL ends before it.
    Target,
    /// The end of a segment. Later segments are withheld, so that a busy primary cannot prolong the replay.
    Archive(Lsn, SegmentSize),
}

impl RestoredCopy {
    /// Returns the filter that has seen the replayed WAL.
    pub(super) async fn restore_and_promote(
        &mut self,
        plan: &RestorePlan,
        end: ReplayEnd,
        progress: &watch::Sender<CopyProgress>,
    ) -> Result<WalFilter, PgError> {
        self.remove().await?;
        let (manifest, archived) = self.repository.read_backup(plan).await?;
        self.own.files(|config| create(&config.data_dir).map_err(PgError::file("creating", &config.data_dir))).await?;
        self.run_restore(self.restore_command(plan, &manifest).await?, progress).await?;
        let directory = self.directory.clone();
        self.own.files(move |config| detach(&config.data_dir, &directory)).await?;
        // The reserve of a major upgrade has another version than the backup.
        self.own.reread_version().await?;
        if let Some(text) = archived.substitute(plan.timeline) {
            self.write(self.own.data_dir().join("pg_wal").join(history::file_name(plan.timeline)), text).await?;
        }
        self.write_settings(plan, end).await?;
        let filter = self.start(end, progress).await?;
        self.fit_roles().await?;
        Ok(filter)
    }

    /// The backup may lack the superuser that the agent and the printed commands use. The copy's private socket admits
    /// every role.
    async fn fit_roles(&self) -> Result<(), PgError> {
        let access = self.own.files(|config| Ok(RestoredAccess::of(config))).await?;
        self.own.0.connector.restored_access.set(Some(access));
        let client = self.own.connect_for_roles().await;
        self.own.0.connector.restored_access.set(None);
        roles::fit(&mut client?, &self.member.config()).await
    }

    async fn restore_command(&self, plan: &RestorePlan, manifest: &Manifest) -> Result<Command, PgError> {
        let directory = self.directory.display();
        let mut options = Vec::from(ISOLATION.map(String::from));
        // A restore empties the spool directory, which the member's archiver may be using.
        let paths = [("pg1", "data"), ("spool", "spool"), ("lock", "lock")];
        options.extend(paths.map(|(option, name)| format!("--{option}-path={directory}/{name}")));
        let oids = manifest.tablespaces.iter().map(|(oid, _)| oid);
        options.extend(oids.map(|oid| format!("--tablespace-map={oid}={directory}/tablespace-{oid}")));
        options.extend(manifest.tablespaces.is_empty().then(|| "--reset-tablespace-map".to_owned()));
        self.repository.restore(plan, options).await
    }

    async fn run_restore(&self, command: Command, progress: &watch::Sender<CopyProgress>) -> Result<(), PgError> {
        let watched = CancelToken::default().watched_by(&self.own.0.waits, Wait::Copy);
        let mut restore = std::pin::pin!(self.own.0.waits.run_tool("restoring a copy", command, &watched, |_| {}));
        loop {
            let percent = self.own.0.waits.progress().and_then(|progress| progress.percent).unwrap_or_default();
            progress.send_replace(CopyProgress::Restoring { percent });
            if let Ok(exit) = tokio::time::timeout(PROGRESS_INTERVAL, &mut restore).await {
                return exit?.into_result();
            }
        }
    }

    /// They were not committed at the target, and would hold their locks for ever.
    pub(super) async fn roll_back_prepared_transactions(&self) -> Result<(), PgError> {
        for row in self.connect(None).await?.query(PREPARED).await?.concat() {
            self.connect(row.get(0)).await?.query(&row.text(1)).await?;
        }
        Ok(())
    }

    pub(super) async fn connect(&self, database: Option<&str>) -> Result<Client, PgError> {
        let mut client =
            self.own.0.connector.connect_to_database("copy", StatementTimeout::Unlimited, database).await?;
        client.timeout = Some(QUERY_TIMEOUT);
        Ok(client)
    }
}

/// The mode is what keeps other users from the socket.
fn create(directory: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

/// Removes what ties the restored files to the cluster, and checks that no link leads out of `directory`.
fn detach(data_dir: &Path, directory: &Path) -> Result<(), PgError> {
    if let Some(link) = link_to_outside(data_dir, directory).map_err(PgError::file("reading", data_dir))? {
        return Err(PgError::Misconfigured(format!("the restored link {link:?} leads out of the copy")));
    }
    for name in ["postgresql.auto.conf", "standby.signal", "tablespace_map"] {
        files::remove(&data_dir.join(name))?;
    }
    // With `archive-copy`, a backup has WAL of its own, which would bypass the filter.
    let wal = data_dir.join("pg_wal");
    fs::remove_dir_all(&wal).and_then(|()| create(&wal)).map_err(PgError::file("emptying", &wal))
}

fn link_to_outside(data_dir: &Path, directory: &Path) -> io::Result<Option<PathBuf>> {
    let directory = directory.canonicalize()?;
    for entry in fs::read_dir(data_dir)?.chain(fs::read_dir(data_dir.join("pg_tblspc"))?) {
        let path = entry?.path();
        if !path.canonicalize()?.starts_with(&directory) {
            return Ok(Some(path));
        }
    }
    Ok(None)
}
